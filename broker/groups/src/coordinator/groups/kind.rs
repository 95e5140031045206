//! Consumer groups as a kind of coordinator: their topic, log messages and metrics.

use std::sync::Arc;

use varve_budget::Budget;
use varve_cluster::metadata_log::InternalTopic;
use varve_coordinator::groups::{Coordinator, GroupEvent, GroupSettings};
use varve_protocol::vocabulary::PartitionIndex;
use varve_runtime::clock;
use varve_runtime::log_rate_limit::LogRateLimit;
use varve_runtime::metrics::Metrics;

use crate::coordinator::kind::{CoordinatorKind, LogEvent};

/// How many events of one kind are logged in 10 s. Kafka logs all.
const LOGGED_EVENTS_MAX: u32 = 1_000;

/// What the coordinators of consumer groups share.
#[derive(Debug)]
pub(super) struct ConsumerGroups {
    settings: Arc<GroupSettings>,
    metrics: Arc<Metrics>,
    log_limit: LogRateLimit<GroupEvent>,
}

impl ConsumerGroups {
    pub(super) fn new(settings: GroupSettings, metrics: Arc<Metrics>) -> Self {
        Self {
            settings: Arc::new(settings),
            metrics,
            log_limit: LogRateLimit::new(LOGGED_EVENTS_MAX),
        }
    }
}

impl CoordinatorKind for ConsumerGroups {
    type Machine = Coordinator;
    const TOPIC: InternalTopic = InternalTopic::ConsumerOffsets;
    const TASK: &'static str = "group coordinator";

    fn new_machine(&self) -> Coordinator {
        Coordinator::new(Arc::clone(&self.settings))
    }

    fn budgets(&self) -> Vec<&Budget> {
        vec![&self.settings.bytes, &self.settings.count, &self.settings.transaction_count]
    }

    fn on_event(&self, event: GroupEvent) {
        let counts = &self.metrics.groups;
        match &event {
            GroupEvent::OffsetsCommitted { count } => {
                return counts.offsets_committed.add(*count as u64);
            }
            GroupEvent::OffsetsExpired { count, .. } => counts.offsets_expired.add(*count as u64),
            GroupEvent::MemberExpired { .. } => counts.members_expired.increment(),
            _ => {}
        }
        if let Some(suppressed) = self.log_limit.check(&event, clock::monotonic()) {
            log(event, (suppressed > 0).then_some(suppressed));
        }
    }

    fn on_log_event(&self, PartitionIndex(partition): PartitionIndex, event: &LogEvent) {
        let topic = Self::TOPIC.name();
        match event {
            LogEvent::Loaded { records: 0, .. } => {}
            LogEvent::Loaded { entries: groups, records, duration_ms } => {
                tracing::info!(
                    topic,
                    partition,
                    groups,
                    records,
                    duration_ms,
                    "loaded consumer groups"
                );
            }
            LogEvent::LoadFailed(error) => {
                tracing::error!(
                    topic, partition, %error,
                    "failed to load consumer groups, clients cannot use them until a retry \
                     succeeds; check the log with `varve storage check`"
                );
            }
            LogEvent::AppendFailed(error) => {
                tracing::warn!(
                    topic,
                    partition,
                    error = error.message(),
                    "failed to write committed offsets or group metadata"
                );
            }
        }
    }
}

fn log(event: GroupEvent, suppressed: Option<u64>) {
    match event {
        GroupEvent::RebalanceStarted { group, reason } => {
            tracing::info!(%group, reason, suppressed, "group rebalance started");
        }
        GroupEvent::RebalanceCompleted { group, generation, members } => {
            tracing::info!(%group, generation, members, suppressed, "group rebalance completed");
        }
        GroupEvent::GroupEmptied { group, generation } => {
            tracing::info!(%group, generation, suppressed, "group is now empty");
        }
        GroupEvent::MemberExpired { group, member, is_early } => {
            let reason = match is_early {
                true => "its connection closed; see groups.remove_disconnected_members",
                false => "no heartbeat within its session timeout",
            };
            tracing::info!(%group, %member, reason, suppressed, "group member timed out");
        }
        GroupEvent::OffsetsExpired { group, count } => {
            tracing::info!(%group, offsets = count, suppressed, "committed offsets expired");
        }
        GroupEvent::OffsetsCommitted { .. } => {}
    }
}
