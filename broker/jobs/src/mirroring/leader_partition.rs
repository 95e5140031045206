//! A partition of a mirror that this broker leads, within one leader epoch.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use varve_metadata::TopicImage;
use varve_mirror::{Local, PartitionMirror};
use varve_partition::shard::{PartitionHandle, ReplicaRole};
use varve_protocol::ErrorCode;
use varve_protocol::backoff::Backoff;
use varve_protocol::codec::Text;
use varve_protocol::messages::alter_mirrors::MirrorEdit;
use varve_protocol::mirror::{MirrorReport, MirrorSource};
use varve_protocol::vocabulary::{LeaderEpoch, MonotonicMs, Offset, TopicIdPartition};
use varve_runtime::clock;

use super::scope::Mirroring;
use super::scope::Status;
use crate::failures::{Attempts, Failure};

pub(super) const ACTIVITY: &str = "follow the source of a mirror";
const TRIMMING: &str = "delete the records of a mirror that its source has deleted";
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(2));

/// Invariant: the broker has a status for the partition exactly while this value exists.
pub(super) struct LeaderPartition {
    mirroring: Arc<Mirroring>,
    pub(super) handle: PartitionHandle,
    pub(super) epoch: LeaderEpoch,
    name: Arc<str>,
    pub(super) source: Arc<MirrorSource>,
    partition_count: i32,
    mirror: PartitionMirror,
    pub(super) retry_at: MonotonicMs,
    /// The next fetch waits until this is committed. So at most two responses are not.
    pub(super) awaited_end: Offset,
    pub(super) appended_at: MonotonicMs,
    attempts: Attempts,
    trims: Attempts,
}

impl LeaderPartition {
    /// `None` if the partition needs no such value, or has one.
    pub(super) fn new(
        mirroring: &Arc<Mirroring>,
        topic: &TopicImage,
        name: TopicIdPartition,
    ) -> Option<Self> {
        let handle = mirroring.partitions.get(&name)?;
        let epoch = following_epoch(&handle)?;
        let source = topic.source.clone()?;
        let mut statuses = mirroring.state.statuses.lock();
        if statuses.contains_key(&name) {
            return None;
        }
        statuses.insert(name, Status::default());
        Some(Self {
            mirroring: Arc::clone(mirroring),
            handle,
            epoch,
            name: Arc::clone(&topic.name),
            source,
            partition_count: topic.partition_count(),
            mirror: PartitionMirror::default(),
            retry_at: MonotonicMs(0),
            awaited_end: Offset(0),
            appended_at: MonotonicMs(0),
            attempts: Attempts::new(&mirroring.runner.failures, ACTIVITY, BACKOFF),
            trims: Attempts::new(&mirroring.runner.failures, TRIMMING, BACKOFF),
        })
    }

    /// Takes the latest metadata. Returns whether the partition still follows in this epoch.
    pub(super) fn refresh(&mut self) -> bool {
        let image = self.mirroring.metadata.committed();
        let Some(topic) = image.topic_by_id(self.handle.partition().topic_id) else { return false };
        let Some(source) = topic.source.clone() else { return false };
        self.source = source;
        self.partition_count = topic.partition_count();
        following_epoch(&self.handle) == Some(self.epoch)
    }

    pub(super) fn mirror(&self) -> &PartitionMirror {
        &self.mirror
    }

    /// Gives the state machine an input, with the present positions.
    pub(super) fn input<T>(
        &mut self,
        input: impl FnOnce(&mut PartitionMirror, &Local<'_>) -> T,
    ) -> T {
        let local = Local {
            source: &self.source,
            state: self.handle.mirror().unwrap_or_default(),
            partition: self.handle.partition().partition,
            partition_count: self.partition_count,
            leader_epoch: self.epoch,
            first_offset: self.handle.first_offset(),
            high_watermark: self.handle.high_watermark(),
            log_end: self.handle.log_end(),
            is_space_low: self.mirroring.vitals.is_space_low(),
        };
        input(&mut self.mirror, &local)
    }

    pub(super) fn on_source_range(&mut self, start: Offset, end: Offset) {
        self.mirror.on_source_range(start, end);
        let own_end = self.handle.high_watermark();
        self.with_status(|status| status.lag.on_source_end(end, own_end, clock::monotonic()));
    }

    /// The source has responded to a fetch. That ends a failure only if the partition has advanced, or
    /// has all records. `had_room` says that no earlier partition has taken the room of the response.
    pub(super) fn on_response(&mut self, has_appended: bool, had_room: bool) {
        let own_end = self.handle.log_end();
        let has_progress = self.with_status(|status| {
            let has_progress = has_appended || status.lag.source_end() <= Some(own_end);
            status.failure.take_if(|_| has_progress);
            has_progress
        });
        if has_progress {
            self.attempts.on_progress();
        } else if had_room {
            let cause = "the source has newer records, but returns none";
            let now = clock::monotonic();
            self.with_status(|status| _ = status.failure.get_or_insert((now, Text::new(cause))));
            self.attempts.on_failure(self.failure(cause).into_stall());
        }
    }

    /// The partition begins again with its checks, after a backoff.
    pub(super) fn on_failure(&mut self, error: &dyn Display) {
        let now = clock::monotonic();
        self.with_status(|status| {
            let since = status.failure.as_ref().map_or(now, |(since, _)| *since);
            status.failure = Some((since, Text::new(error)));
        });
        self.mirror.reset();
        let pause = self.attempts.on_failure(self.failure(error));
        self.retry_at = now.after(pause.as_millis() as i64);
    }

    /// `Ok` also if no trim is due.
    pub(super) fn on_trimmed(&mut self, result: Result<(), ErrorCode>) {
        match result {
            Ok(()) => self.trims.on_progress(),
            Err(code) => _ = self.trims.on_failure(self.failure(code.message())),
        }
    }

    fn failure(&self, error: impl ToString) -> Failure {
        Failure::of_partition(&self.name, self.handle.partition().partition, error)
    }

    pub(super) fn warn(&self, message: &str, cause: &dyn Display) {
        let partition = self.handle.partition().partition.0;
        let offset = self.handle.log_end().0;
        tracing::warn!(topic = &*self.name, partition, offset, source = self.source.name, %cause, "{message}");
    }

    fn with_status<T>(&self, change: impl FnOnce(&mut Status) -> T) -> T {
        let mut statuses = self.mirroring.state.statuses.lock();
        change(statuses.get_mut(&self.handle.partition()).expect("a led partition has a status"))
    }
}

impl Drop for LeaderPartition {
    fn drop(&mut self) {
        self.mirroring.state.statuses.lock().remove(&self.handle.partition());
    }
}

/// The leader epoch, if this broker leads the partition of a mirror that is neither halted nor promoted.
pub(super) fn following_epoch(handle: &PartitionHandle) -> Option<LeaderEpoch> {
    let role = handle.role();
    (role.name == ReplicaRole::Leader && role.mirror?.is_following()).then_some(role.leader_epoch)
}

pub(super) fn edit(
    handle: &PartitionHandle,
    leader_epoch: LeaderEpoch,
    report: MirrorReport,
) -> MirrorEdit {
    let TopicIdPartition { topic_id, partition } = handle.partition();
    MirrorEdit::Report { topic_id, partition, leader_epoch, report }
}
