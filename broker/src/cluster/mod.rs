//! Cluster membership: how a broker finds the others, registers, sends heartbeats and reaches the controller,
//! and the requests between brokers.
//!
//! - `membership`: starts and stops all of this. `join`: registers this broker, with a
//!   request of `registration`. `join_error`: why that failed. `heartbeats`: sends
//!   heartbeats. `host`: events from connections to other brokers.
//! - `service`: answers the requests on the internal listener; `incoming`: such a request. `decide`: how the
//!   controller answers brokers. `transaction_requests`: how leaders and coordinators answer each other.
//! - `forward`: forwards clients' requests to the controller. `controller`: sends the requests of partition
//!   leaders to it.
//!
//! | task | what it does | ends |
//! |---|---|---|
//! | internal listener | serves the other brokers | with the stop signal |
//! | addresses | updates the connections when brokers or their addresses change | with the metadata |
//! | heartbeats | sends heartbeats to the controller | with the stop signal |
//! | in-sync sets | sends the leaders' ISR proposals to the controller | with the runtime |

mod controller;
pub(crate) mod decide;
pub(crate) mod forward;
mod heartbeats;
mod host;
mod incoming;
mod join;
mod join_error;
mod membership;
mod registration;
pub(crate) mod service;
mod transaction_requests;

pub(crate) use host::PeersTransport;
pub use join_error::JoinError;
pub(crate) use membership::{Membership, until_true};
