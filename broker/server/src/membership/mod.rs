//! Cluster membership: how a broker finds the others, registers, sends heartbeats and reaches the controller,
//! and the requests between brokers.
//!
//! - `member`: starts and stops all of this. `join`: registers this broker, with a
//!   request of `registration`. `heartbeats`: sends heartbeats. `sampling`: measures what they
//!   report. `host`: events from connections to other brokers.
//! - `service`: handles the requests on the internal listener; `incoming`: such a request. `decide`: how the
//!   controller responds to brokers. `transaction_requests`: the requests between leaders and
//!   coordinators.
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
pub(crate) mod decide;
mod heartbeats;
mod host;
mod incoming;
mod join;
mod log_sizes;
mod member;
mod registration;
mod sampling;
pub(crate) mod service;
mod share_requests;
#[cfg(test)]
mod tests;
mod transaction_requests;

pub(crate) use host::PeersTransport;
pub(crate) use member::{Membership, until_true};
