//! The data that the HTTP port reads from the broker.

use std::sync::Arc;

use axum::extract::State;
use varve_runtime::metrics::{Exposition, Metrics};

use super::health::Health;
use crate::overview::ClusterOverview;

/// Which metrics a scrape requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Detail {
    /// Metrics by topic and by group.
    Topics,
    /// Metrics by partition.
    Partitions,
}

/// The data source of the HTTP port. The broker implements it.
pub trait MonitoredBroker: Send + Sync + 'static {
    /// The counted metrics.
    fn metrics(&self) -> &Metrics;

    /// The health of this broker.
    fn health(&self) -> &Health;

    /// The current time of the clock that `runtime_heartbeat_ms` uses, in milliseconds.
    fn monotonic_ms(&self) -> u64;

    /// Why the broker may be fenced. `None` if it is not. Must not block.
    fn fenced(&self) -> Option<&'static str>;

    /// The state of the cluster according to this broker. `None` while it starts. May take long.
    fn overview(&self) -> Option<ClusterOverview>;

    /// Asks the unfenced brokers for their warnings, and adds them to `overview`. Called on a
    /// blocking thread of a runtime.
    fn add_warnings(&self, overview: &mut ClusterOverview);

    /// Metrics that are read from their owners: offsets, sizes, group states. May block on the disk
    /// and the shards. Called on a blocking thread of a runtime.
    fn gauges(&self, detail: Detail) -> Exposition;
}

/// The broker, as an argument of a request handler.
pub(super) type BrokerState = State<Arc<dyn MonitoredBroker>>;
