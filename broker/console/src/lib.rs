//! The web console that each broker serves at `/ui`.
//!
//! The broker renders each page, with data from an ordinary client that acts as the user of the
//! request. Its connections stay inside the cluster (`ConsoleUser::connect`), so the brokers apply the
//! same ACLs and quotas as to any other client. Templates escape all text.
//!
//! ```text
//! server    checks the origin and the login, and runs pages on the console's thread
//! routes    overview, topics, records, download, groups, cluster, mirrors, security
//! visit     the user and the client of one request
//! page      the frame of all pages; widgets, listing, chart and content are their parts
//! ```
#![forbid(unsafe_code)]

mod chart;
mod cluster;
mod content;
mod download;
mod events;
mod groups;
mod history;
mod impact;
mod listing;
mod login;
mod mirrors;
mod overview;
mod page;
mod records;
mod reset;
mod routes;
mod scan;
mod security;
mod server;
mod sessions;
mod topic;
mod topics;
mod visit;
mod widgets;

pub use server::pages;
