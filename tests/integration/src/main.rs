//! The integration tests. They are one binary, and use real broker processes and external clients.
#![forbid(unsafe_code)]
#![expect(clippy::unwrap_used, reason = "a test stops at the first surprise")]

mod addresses;
mod bench;
mod bucket_repair;
mod cluster;
mod command_line;
mod console;
mod control;
mod crash;
mod examples;
mod files;
mod forged;
mod full_volume;
mod kcat;
mod layers;
mod load;
mod memory;
mod metrics;
mod migration;
mod mirrors;
mod odd;
mod producer_state;
mod protection;
mod purge;
mod quorum;
mod readme;
mod rejected;
mod security;
mod settings;
mod signals;
mod simulation;
mod sites;
mod slow_clients;
mod tools;
mod transactions;
mod transports;
mod versions;
mod why;
