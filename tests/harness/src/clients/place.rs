//! The brokers and the topic that a client uses.

use std::path::PathBuf;
use std::sync::Arc;

use crate::clients::Observations;

/// Where a client connects, and where it records what it sees.
#[derive(Clone, Debug)]
pub struct Place {
    /// The addresses of the brokers.
    pub bootstrap: String,
    /// The CA of the brokers' certificates, for clients that use QUIC.
    pub ca: Option<PathBuf>,
    /// A topic of one partition.
    pub topic: String,
    /// Records what the clients see.
    pub observations: Arc<Observations>,
}
