//! The invariants of health.
//!
//! - What has failed for a minute through a fault of the cluster makes it unhealthy, and is named. That is a
//!   partition that cannot be written or read, a job, a bucket that refuses requests, or a mirror without a source.
//! - A cluster without faults becomes healthy.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::{sleep, timeout};
use varve_client::ConnectError;
use varve_controller::QUIET_MS_MAX;
use varve_controller::overview::{ClusterHealth, ClusterOverview, Problem, Warning};
use varve_inspect::gather::gather;
use varve_protocol::condition::Condition;
use varve_test::ClusterHandle;
use varve_test::invariants::{CheckResult, violated};
use varve_test::simulation::KAFKA_PORT;

use super::probes::find_failures;
use crate::world::link::Run;

pub(super) const PATIENCE: Duration = Duration::from_mins(1);
const INTERVAL: Duration = Duration::from_secs(4);
const REPORT_TIMEOUT: Duration = Duration::from_secs(30);
/// An ejected broker returns after a quiet period.
const RECOVERY_TIME_MAX: Duration =
    PATIENCE.saturating_add(Duration::from_millis(QUIET_MS_MAX.unsigned_abs()));

/// When a watch ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Goal {
    /// Health names all that fails.
    Named,
    /// It also has no problem.
    Healthy,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Resource {
    Partition(String, i32),
    Job(&'static str),
    Bucket,
    /// The other site has ended before the watch.
    Source,
}

/// What `varve cluster health` prints.
enum Report {
    Gathered(ClusterOverview, Box<ClusterHealth>),
    /// No broker serves clients, and they have said why.
    BrokerFaults,
    /// It is not green, but names nothing.
    Failed(String),
}

pub(super) async fn watch(run: Run, goal: Goal, time_min: Duration) -> CheckResult {
    let cluster = &run.cluster;
    let began = cluster.now();
    let mut failing_since = BTreeMap::new();
    let mut unnamed = BTreeSet::new();
    loop {
        // A failure counts only if it was there before and after the report.
        let report = Report::of(cluster).await;
        let reported_at = cluster.now();
        let failures = failures(&run).await;
        failing_since.retain(|resource, _| failures.contains_key(resource));
        let mut is_reached = goal == Goal::Named || report.is_healthy();
        let unnamed_before = std::mem::take(&mut unnamed);
        for (resource, error) in failures {
            let since = *failing_since.entry(resource.clone()).or_insert(cluster.now());
            if report.names(&resource) {
                continue;
            }
            is_reached = false;
            if reported_at < since + PATIENCE {
                continue;
            }
            // Writes can fail again briefly after a repair, so a single green report may be right.
            if unnamed_before.contains(&resource) {
                let what = format!("{resource:?}: {error}; health: {}", report.summary());
                return violated("health names what has failed for a minute", what);
            }
            unnamed.insert(resource);
        }
        if is_reached && reported_at >= began + time_min {
            return Ok(());
        }
        if goal == Goal::Healthy && reported_at >= began + RECOVERY_TIME_MAX {
            return violated("a cluster without faults becomes healthy", report.summary());
        }
        sleep(INTERVAL).await;
    }
}

async fn failures(run: &Run) -> BTreeMap<Resource, String> {
    let cluster = &run.cluster;
    let partitions = find_failures(run).await.into_iter();
    let partitions =
        partitions.map(|((topic, index), error)| (Resource::Partition(topic, index), error));
    let image = cluster.newest_image().unwrap_or_default();
    let mirrors = image.topics().filter(|topic| topic.is_mirror());
    let mut states = mirrors.flat_map(|topic| topic.mirror_states());
    let others = [
        cluster.jobs().failed().map(Resource::Job),
        cluster.bucket().has_refused().then_some(Resource::Bucket),
        states.any(|(_, state)| state.halt.is_none()).then_some(Resource::Source),
    ];
    partitions.chain(others.into_iter().flatten().map(|it| (it, "it fails".to_owned()))).collect()
}

impl Report {
    async fn of(cluster: &ClusterHandle) -> Self {
        let asking = async {
            let client = match cluster.client_at(KAFKA_PORT).build().await {
                Ok(client) => client,
                Err(ConnectError::BrokerFaults { .. }) => return Self::BrokerFaults,
                Err(error) => return Self::Failed(error.to_string()),
            };
            match gather(&client.admin()).await {
                Ok(gathered) => {
                    let health = gathered.overview.health();
                    Self::Gathered(gathered.overview, Box::new(health))
                }
                Err(error) => Self::Failed(error.to_string()),
            }
        };
        let report = timeout(REPORT_TIMEOUT, asking).await;
        let report = report.unwrap_or_else(|_| Self::Failed("it does not end".to_owned()));
        tracing::info!("RUN health: {}", report.summary());
        report
    }

    fn is_healthy(&self) -> bool {
        matches!(self, Self::Gathered(_, health) if health.is_healthy())
    }

    fn names(&self, resource: &Resource) -> bool {
        let (overview, health) = match self {
            Self::Gathered(overview, health) => (overview, health),
            Self::BrokerFaults => return true,
            Self::Failed(_) => return false,
        };
        let has_failed_job = |is_wanted: &dyn Fn(&str) -> bool| {
            health.problems.iter().any(|problem| {
                matches!(problem, Problem::FailedJob { activity, .. } if is_wanted(&activity.to_string()))
            })
        };
        match resource {
            Resource::Partition(topic, index) => names_partition(overview, health, topic, *index),
            // It stands for the jobs that it makes fail.
            _ if health.problems.contains(&Problem::UnusableBucket) => true,
            Resource::Job(activity) => has_failed_job(&|named| named == *activity),
            Resource::Bucket => has_failed_job(&|_| true) || !health.unavailable.is_empty(),
            Resource::Source => {
                let names_source = |warning: &Warning| {
                    let Warning::Broker { condition, .. } = warning else { return false };
                    matches!(condition, Condition::FailedPartitionJob { is_fault: true, .. })
                };
                // The leaders of the mirrors report them.
                health.warnings.iter().any(names_source) || !health.leaderless.is_empty()
            }
        }
    }

    fn summary(&self) -> String {
        match self {
            Self::Gathered(_, health) => health.json().to_string(),
            Self::BrokerFaults => "no broker serves clients".to_owned(),
            Self::Failed(error) => format!("failed: {error}"),
        }
    }
}

/// By its own name, or by that of its leader.
fn names_partition(
    overview: &ClusterOverview,
    health: &ClusterHealth,
    topic: &str,
    index: i32,
) -> bool {
    let mut partitions = overview.partitions.iter();
    let Some(partition) = partitions.find(|it| it.topic == topic && it.partition == index) else {
        return false;
    };
    let lists = [&health.leaderless, &health.unavailable, &health.under_min_isr];
    let names_leader = |problem: &Problem| match *problem {
        Problem::SickBroker { broker, .. } | Problem::SilentBroker(broker) => {
            partition.leader == Some(broker)
        }
        // Nobody can replace a leader, or change an in-sync set.
        Problem::NoController | Problem::NoHealthyMajority => true,
        _ => false,
    };
    lists.iter().any(|list| list.contains(&partition.name()))
        || health.problems.iter().any(names_leader)
        || partition.leader.is_some_and(|leader| health.nodes_down.contains(&leader))
}
