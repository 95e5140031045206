//! The disk of a leader reaches a quota of bytes or of inodes, and still reports free space.
//!
//! - Another replica takes over, and accepts records.
//! - Once the quota is lifted, the broker accepts records again.

use varve_protocol::vocabulary::{BrokerId, TopicIdPartition};
use varve_storage::{AppendOrigin, Disk};
use varve_test::coverage::Branch;
use varve_test::invariants::{CheckResult, Violation, violated};

use crate::world::workloads::administrator::requests::new_topic;
use crate::world::{World, index_of};

const TOPIC: &str = "quota";
const CONFIGS: [(&str, &str); 5] = [
    ("internal.segment.bytes", "16384"),
    ("message.timestamp.before.max.ms", "9223372036854775807"),
    ("retention.ms", "-1"),
    ("min.insync.replicas", "2"),
    ("min.insync.domains", "1"),
];
/// Every second record needs a new segment, and so an inode.
const VALUE_BYTES: usize = 6 << 10;
/// The time limit for a takeover, and for the return of the broker.
const WAIT_US_MAX: u64 = 20_000_000;

/// The state of this stage.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum Progress {
    #[default]
    Preparing,
    Limited(BrokerId, Quota),
    /// With the time at which the quota was lifted.
    Lifted(BrokerId, u64),
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Quota {
    Bytes,
    Inodes,
}

impl World {
    /// Returns whether the stage is complete.
    pub(super) fn reach_quota(&mut self) -> Result<bool, Violation> {
        let Some(tp) = self.partitions_of(TOPIC).first().copied() else {
            self.create_topics(vec![new_topic(TOPIC, 1, &CONFIGS)]);
            return Ok(false);
        };
        let Some(partition) = self.invariants.newest.image.partition(&tp) else { return Ok(false) };
        let is_whole = partition.isr.len() == partition.replicas.len();
        let leader = partition.leader;
        match self.full_disks.quota {
            Progress::Preparing => match leader {
                Some(leader) if is_whole && self.full_disks.accepted.contains(&tp) => {
                    let quota = if self.random.one_in(2) { Quota::Bytes } else { Quota::Inodes };
                    self.advance_quota(Progress::Limited(leader, quota));
                }
                _ => self.probe(tp, 1),
            },
            Progress::Limited(id, quota) => self.await_takeover(tp, id, quota, leader)?,
            Progress::Lifted(id, lifted_us) => {
                let guard = self.machines[index_of(id)].disk.space_guard();
                let has_room = !guard.refuses(AppendOrigin::Client);
                if is_whole && has_room {
                    return Ok(true);
                }
                let known = self.invariants.newest.image.broker(id);
                let is_ejected = known.is_some_and(|broker| broker.ejected_for.is_some());
                if has_room && is_ejected && self.may_be_quiet_since(lifted_us) {
                    self.full_disks.since_us = self.now_us;
                }
                self.check_wait("a broker returns once its disk has room", id)?;
            }
        }
        Ok(false)
    }

    fn await_takeover(
        &mut self,
        tp: TopicIdPartition,
        id: BrokerId,
        quota: Quota,
        leader: Option<BrokerId>,
    ) -> CheckResult {
        let disk = self.machines[index_of(id)].disk.clone();
        if leader == Some(id) {
            self.full_disks.accepted.clear();
        } else if self.full_disks.accepted.contains(&tp) {
            self.coverage.hit(Branch::QuotaReached);
            disk.set_capacity(None);
            disk.set_inodes_max(None);
            disk.hide_limits(false);
            self.advance_quota(Progress::Lifted(id, self.now_us));
            return Ok(());
        }
        // Other users of the quota take what the broker frees.
        disk.hide_limits(true);
        match quota {
            Quota::Bytes => disk.set_capacity(Some(disk.bytes_used())),
            Quota::Inodes => disk.set_inodes_max(Some(disk.inodes_used())),
        }
        self.probe(tp, VALUE_BYTES);
        self.check_wait("a leader whose writes fail for space is replaced", id)
    }

    fn advance_quota(&mut self, next: Progress) {
        self.trace.line(self.now_us, format_args!("full disks: {next:?}"));
        self.full_disks.quota = next;
        self.full_disks.since_us = self.now_us;
    }

    fn check_wait(&self, invariant: &'static str, id: BrokerId) -> CheckResult {
        if self.now_us <= self.full_disks.since_us + WAIT_US_MAX {
            return Ok(());
        }
        let space = self.machines[index_of(id)].disk.space();
        violated(invariant, format!("broker {id} reports {space:?}"))
    }
}
