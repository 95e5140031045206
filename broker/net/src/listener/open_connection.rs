//! An open connection: its count in the metrics, and its slot below `limits.connections_max`.

use std::sync::Arc;

use tokio::sync::OwnedSemaphorePermit;
use varve_runtime::metrics::{Metrics, TransportKind};

/// A connection that the metrics count as open, and its slot.
pub(super) struct OpenConnection {
    metrics: Arc<Metrics>,
    transport: TransportKind,
    _slot: OwnedSemaphorePermit,
}

impl OpenConnection {
    pub(super) fn new(
        metrics: &Arc<Metrics>,
        transport: TransportKind,
        slot: OwnedSemaphorePermit,
    ) -> OpenConnection {
        let counts = metrics.connections.of(transport);
        counts.accepted.increment();
        counts.open.add(1);
        OpenConnection { metrics: Arc::clone(metrics), transport, _slot: slot }
    }
}

impl Drop for OpenConnection {
    fn drop(&mut self) {
        self.metrics.connections.of(self.transport).open.subtract(1);
    }
}
