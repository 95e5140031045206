//! Records that are kept for an undo outgrow the disks, while the records that clients see stay small.
//!
//! - No producer is rejected, and no disk is low on space.
//! - Routine trims do not push out a deleted topic.

use varve_metadata::topic_config::UNDO_RETENTION;
use varve_protocol::history::Action;
use varve_protocol::vocabulary::TopicIdPartition;
use varve_storage::{AppendOrigin, Disk};
use varve_test::coverage::Branch;
use varve_test::invariants::{CheckResult, Violation, violated};
use varve_test::machine::Machine;

use super::Remedy;
use crate::world::World;
use crate::world::workloads::administrator::requests::new_topic;

/// Its records are removed again and again.
const CHURNING_TOPIC: &str = "churning";
/// It is deleted once, before all that.
const MISTAKEN_TOPIC: &str = "mistaken";
const CONFIGS: [(&str, &str); 5] = [
    ("internal.segment.bytes", "16384"),
    ("message.timestamp.before.max.ms", "9223372036854775807"),
    ("retention.ms", "-1"),
    ("retention.bytes", "-1"),
    (UNDO_RETENTION, "864000000"),
];
/// Each check of the cluster writes one such record.
const VALUE_BYTES: usize = 6 << 10;
/// What each disk has beyond its alert. A broker wants room for 20 seconds of writes, which is less.
const ROOM_BYTES: u64 = 896 << 10;
/// These records need more than that room.
const RECORDS: usize = 176;
/// With jobs this slow, maintenance falls behind the two segments that this stage fills each second.
const SLOW_MAINTENANCE_US: u64 = 300_000;
/// The records of the topic when it is deleted.
const TOPIC_RECORDS: i64 = 12;

/// The state of this stage.
#[derive(Debug, Default)]
pub(super) struct Progress {
    has_deleted: bool,
    is_limited: bool,
    sent_count: usize,
    /// The moves before the disks were limited.
    move_count: u64,
}

impl World {
    /// Returns whether the stage is complete.
    pub(super) fn outgrow_disks(&mut self, remedy: Remedy) -> Result<bool, Violation> {
        if !self.full_disks.kept.is_limited {
            if self.delete_mistaken_topic() {
                self.limit_disks();
            }
            return Ok(false);
        }
        if self.trace.is_read() {
            let used: Vec<_> =
                self.machines.iter().map(|machine| machine.disk.bytes_used()).collect();
            self.trace.line(self.now_us, format_args!("full disks: {used:?} bytes used"));
        }
        if let Err(violation) = self.check_room() {
            // The stage ends in a violation if the files are never removed.
            return if self.awaits_stalled_removal() { Ok(false) } else { Err(violation) };
        }
        if self.full_disks.kept.sent_count == RECORDS {
            if remedy == Remedy::DeleteRecords && !self.may_fill_without_undo() {
                self.check_mistaken_topic()?;
            }
            self.coverage.hit(Branch::KeptRecordsGaveWay);
            return Ok(true);
        }
        let Some(tp) = self.ensure_topic(CHURNING_TOPIC) else { return Ok(false) };
        self.full_disks.since_us = self.now_us;
        self.full_disks.kept.sent_count += 1;
        let end = self.invariants.committed.end(tp);
        match remedy {
            Remedy::DeleteTopic if end >= TOPIC_RECORDS => {
                self.delete_topics(vec![CHURNING_TOPIC.to_owned()]);
            }
            Remedy::DeleteTopic => {}
            Remedy::DeleteRecords => self.request_deletion(tp, end),
            Remedy::LowerRetention => {
                self.set_topic_config(CHURNING_TOPIC, "retention.bytes", "16384")
            }
        }
        self.probe(tp, VALUE_BYTES);
        Ok(false)
    }

    /// Returns whether the topic is deleted, with some records.
    fn delete_mistaken_topic(&mut self) -> bool {
        if self.full_disks.kept.has_deleted && self.partitions_of(MISTAKEN_TOPIC).is_empty() {
            return true;
        }
        let Some(tp) = self.ensure_topic(MISTAKEN_TOPIC) else { return false };
        if self.invariants.committed.end(tp) == 0 {
            self.probe(tp, VALUE_BYTES);
        } else {
            self.full_disks.kept.has_deleted = true;
            self.delete_topics(vec![MISTAKEN_TOPIC.to_owned()]);
        }
        false
    }

    fn ensure_topic(&mut self, name: &str) -> Option<TopicIdPartition> {
        let tp = self.partitions_of(name).first().copied();
        if tp.is_none() {
            self.create_topics(vec![new_topic(name, 1, &CONFIGS)]);
        }
        tp
    }

    fn limit_disks(&mut self) {
        self.full_disks.kept.is_limited = true;
        self.full_disks.kept.move_count = self.invariants.newest.move_count;
        for machine in &self.machines {
            // The alert begins at a twentieth of the disk.
            machine.disk.set_capacity(Some((machine.disk.bytes_used() + ROOM_BYTES) / 19 * 20));
        }
    }

    fn check_room(&self) -> CheckResult {
        for machine in &self.machines {
            let Ok(space) = machine.disk.space() else { continue };
            let is_low = space.free_bytes < space.total_bytes / 20;
            let is_short = is_low || machine.disk.space_guard().refuses(AppendOrigin::Client);
            if is_short && !self.has_other_cause(machine) {
                let what = format!("broker {} has {space:?}", machine.id);
                return violated(
                    "kept records cost no producer its room, and cause no alert",
                    what,
                );
            }
        }
        Ok(())
    }

    /// Whether a disk really needs its room: it removes files more slowly than this stage writes
    /// them, or replicas of other topics have moved.
    fn may_fill_without_undo(&self) -> bool {
        let has_moves = self.invariants.newest.move_count != self.full_disks.kept.move_count;
        self.profile.maintain_us >= SLOW_MAINTENANCE_US || has_moves
    }

    /// Whether a broker has given the records up, but its disk would also fill without any undo.
    fn has_other_cause(&self, machine: &Machine) -> bool {
        let topics = self.invariants.newest.image.stored_topics();
        let own = topics.filter(|topic| {
            [CHURNING_TOPIC, MISTAKEN_TOPIC].contains(&&*topic.name)
                && (topic.deleted_by.is_some()
                    || topic.partitions.iter().any(|partition| !partition.trims.is_empty())
                    || !topic.former_retentions.is_empty())
        });
        let views = own
            .flat_map(|topic| topic.topic_id_partitions())
            .filter_map(|tp| machine.broker.as_ref()?.replica(&tp));
        let kept_bytes: u64 = views.map(|view| view.size_bytes).sum();
        self.may_fill_without_undo() && kept_bytes < ROOM_BYTES / 4
    }

    /// Whether the cluster has given the records up, while a slow job of maintenance can take 14 s to
    /// remove them from a log.
    fn awaits_stalled_removal(&self) -> bool {
        let mut kept_bytes = 0;
        let topics = self.invariants.newest.image.stored_topics();
        for topic in topics.filter(|topic| &*topic.name == CHURNING_TOPIC) {
            if topic.deleted_by.is_some() {
                kept_bytes += TOPIC_RECORDS.unsigned_abs() * VALUE_BYTES as u64;
            }
            let trims = topic.partitions.iter().flat_map(|partition| &partition.trims);
            kept_bytes += trims.map(|trim| trim.bytes).sum::<u64>();
        }
        self.profile.maintain_us >= SLOW_MAINTENANCE_US && kept_bytes < ROOM_BYTES / 4
    }

    fn check_mistaken_topic(&self) -> CheckResult {
        let deletion = self.invariants.newest.image.history().iter().rfind(|operation| {
            matches!(&operation.action, Action::DeleteTopic { name, .. } if name == MISTAKEN_TOPIC)
        });
        if deletion.is_some_and(|deletion| deletion.is_kept()) {
            return Ok(());
        }
        violated("routine trims do not push out a deleted topic", format!("{deletion:?}"))
    }
}
