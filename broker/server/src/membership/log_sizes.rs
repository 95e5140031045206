//! Which sizes of logs the next heartbeat reports.

use varve_partition::shard::{PartitionHandle, Partitions};
use varve_protocol::messages::broker_heartbeat::LogSize;
use varve_protocol::vocabulary::{MonotonicMs, TopicIdPartition};

/// The shortest time between two reports of the same log.
const ROUND_INTERVAL_MS: i64 = 2_000;
/// The logs in one heartbeat, which must stay small.
const LOGS_MAX: usize = 1_000;

/// Reports the logs of all partitions that this broker leads, in rounds.
#[derive(Debug, Default)]
pub(super) struct LogSizes {
    /// The rest of the current round.
    waiting: Vec<TopicIdPartition>,
    began_at: Option<MonotonicMs>,
}

impl LogSizes {
    /// The next round repeats what a lost heartbeat has reported.
    pub(super) fn next(&mut self, partitions: &Partitions, now: MonotonicMs) -> Vec<LogSize> {
        if self.waiting.is_empty() && self.began_at.is_none_or(|at| now - at >= ROUND_INTERVAL_MS) {
            let led = partitions.all().into_iter().filter(PartitionHandle::is_leader);
            *self = Self {
                waiting: led.map(|handle| handle.partition()).collect(),
                began_at: Some(now),
            };
        }
        let next = self.waiting.drain(self.waiting.len().saturating_sub(LOGS_MAX)..);
        let size_of = |handle: PartitionHandle| LogSize {
            topic_id: handle.partition().topic_id,
            partition: handle.partition().partition.0,
            bytes: handle.reader().size_bytes(),
            log_start: handle.log_start().0,
            log_end: handle.log_end().0,
        };
        next.filter_map(|name| partitions.get(&name)).map(size_of).collect()
    }
}
