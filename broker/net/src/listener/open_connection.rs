//! An open connection: its count in the metrics.

use std::sync::Arc;

use varve_runtime::metrics::{ConnectionMetrics, TransportKind};

/// A connection that the metrics count as open.
pub(super) struct OpenConnection {
    metrics: Arc<ConnectionMetrics>,
    transport: TransportKind,
}

impl OpenConnection {
    pub(super) fn new(
        metrics: &Arc<ConnectionMetrics>,
        transport: TransportKind,
    ) -> OpenConnection {
        let counts = metrics.of(transport);
        counts.accepted.increment();
        counts.open.add(1);
        OpenConnection { metrics: Arc::clone(metrics), transport }
    }
}

impl Drop for OpenConnection {
    fn drop(&mut self) {
        self.metrics.of(self.transport).open.subtract(1);
    }
}
