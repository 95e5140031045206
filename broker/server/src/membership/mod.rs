//! Cluster membership: how a broker finds the others, registers, sends heartbeats and reaches the controller,
//! and the requests between brokers.
//!
//! - `member`: starts and stops all of this. `join`: registers this broker, with a
//!   request of `registration`. `heartbeats`: sends heartbeats. `sampling`: measures what they
//!   report. `host`: events from connections to other brokers.
//! - `service`: serves the internal listener. `session`: one of its connections. `handshake`: its
//!   first request. `incoming`: any request. The modules `*_requests` handle one subject each.
//! - `decide`: how the controller responds to brokers.
//! - `controller`: sends the requests of partition leaders to the controller.
//!
//! | task | what it does | ends |
//! |---|---|---|
//! | internal listener | serves the other brokers | with the stop signal |
//! | addresses | updates the connections when brokers or their addresses change | with the metadata |
//! | heartbeats | sends heartbeats to the controller | with the stop signal |
//! | health samples | measures syncs, and pings other brokers | with the stop signal |
//! | in-sync sets | sends the leaders' ISR proposals to the controller | with the runtime |

mod controller;
mod controller_requests;
mod decide;
mod forwarded_requests;
mod handshake;
mod heartbeats;
mod host;
mod incoming;
mod join;
mod log_sizes;
mod member;
mod offset_requests;
mod registration;
mod replica_requests;
mod sampling;
mod service;
mod session;
mod share_requests;
#[cfg(test)]
mod tests;
mod transaction_requests;

pub(crate) use host::PeersTransport;
pub(crate) use member::{Membership, until_true};
