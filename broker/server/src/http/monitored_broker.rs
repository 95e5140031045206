//! The data that the HTTP port reads from the broker.

use std::sync::Arc;

use axum::extract::State;
use varve_controller::overview::{BrokerOverview, ClusterOverview};
use varve_partition::shard::FollowerLag;
use varve_protocol::condition::Condition;
use varve_protocol::vocabulary::MonotonicMs;
use varve_runtime::BoxFuture;
use varve_runtime::metrics::{Exposition, Metrics};
use varve_runtime::vitals::Vitals;

use super::access::{Rejection, Viewer, Visitor};
use super::health::Health;
use crate::broker::Broker;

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
    fn metrics(&self) -> &Metrics;

    fn vitals(&self) -> &Vitals;

    /// Whether a write or a sync has failed.
    fn has_failed_disk(&self) -> bool {
        self.broker().is_some_and(|broker| broker.has_failed_disk())
    }

    /// Decides what a client may see beyond the probes.
    fn admit(&self, visitor: Visitor) -> BoxFuture<Result<Viewer, Rejection>>;

    /// The health of this broker.
    fn health(&self) -> &Health;

    fn now(&self) -> MonotonicMs;

    /// Why the broker may be fenced. `None` if it is not. Must not block.
    fn fenced(&self) -> Option<&'static str>;

    /// `None` while it starts.
    fn broker(&self) -> Option<Arc<Broker>>;

    /// The state of the cluster according to this broker. `None` while it starts. May take long.
    fn overview(&self) -> Option<ClusterOverview>;

    /// Starts to ask a broker about itself. A fenced broker is not asked.
    fn conditions(&self, broker: &BrokerOverview) -> BoxFuture<Vec<Condition>>;

    /// The lag of this broker's followers, if a scrape needs it.
    fn follower_lags(&self, detail: Detail) -> BoxFuture<Vec<FollowerLag>>;

    /// Metrics that are read from their owners: offsets, sizes, group states. May block on the disk
    /// and on locks.
    fn write_gauges(&self, detail: Detail, lags: Vec<FollowerLag>, out: &mut Exposition);
}

/// The broker, as an argument of a request handler.
pub(super) type BrokerState = State<Arc<dyn MonitoredBroker>>;
