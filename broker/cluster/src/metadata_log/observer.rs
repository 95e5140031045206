//! Shows the metadata of a broker to a simulator.

use std::fmt::Debug;

use varve_protocol::vocabulary::IncarnationId;
use varve_replication::quorum::RecoveredQuorum;

use super::handle::MetadataHandle;
use super::store::QuorumLog;

/// Is called while the broker starts.
pub trait MetadataObserver: Debug + Send + Sync {
    /// Returns the log that the quorum uses in place of `log`.
    fn on_opened(&self, log: Box<dyn QuorumLog>, content: &RecoveredQuorum) -> Box<dyn QuorumLog>;

    /// `incarnation` identifies the process in its registration.
    fn on_started(&self, metadata: &MetadataHandle, incarnation: IncarnationId);
}
