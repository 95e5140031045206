//! Damaged disks: empty ones, old copies, and damage to files of every kind.
//!
//! There is one restriction: only `Profile::damaged_disks_max` disks are damaged at a time, until
//! their damage is repaired. Damage occurs at any moment, and all other faults continue.
//!
//! ```text
//! intact ── damage ──► damaged ── complete, restarted, and complete again ──► intact
//!                       │    ▲
//!                       └────┘ more damage
//! ```

pub(crate) mod files;
mod injection;
mod last_copies;
mod loss;
mod repair;
mod replacement;

use std::collections::{BTreeMap, BTreeSet};

use varve_protocol::vocabulary::TopicIdPartition;
use varve_storage::SimDisk;

/// The damage of all disks.
#[derive(Debug, Default)]
pub(crate) struct Damages {
    /// The disks that are not repaired yet, by machine.
    disks: BTreeMap<usize, Damage>,
    /// By machine, oldest first.
    backups: BTreeMap<usize, Vec<Backup>>,
    /// More disks are damaged than the topics tolerate, and no intact disk is sure to have
    /// everything. The cluster may stop, or lose records.
    is_exposed: bool,
    /// The partitions for which that is so.
    exposed: BTreeSet<TopicIdPartition>,
    /// The last time at which a link between two brokers is stalled or reset, or a name has an old address.
    disconnected_us: u64,
    pub(crate) last_copies: LastCopies,
    /// The process that was replaced, until it exits.
    replaced: Option<replacement::Replaced>,
    /// Whether a partition has had an excused loss.
    has_lost_records: bool,
    /// The time of an excused loss of metadata.
    metadata_lost_us: Option<u64>,
}

/// The damage of one disk.
#[derive(Debug, Default)]
pub(crate) struct Damage {
    /// The run of the process at the last damage. Most files are read only at a start.
    run: u64,
    /// Until this time, the page cache may hide the damage.
    cached_until_us: u64,
    /// The newest records may be gone without a trace.
    may_hide_records: bool,
    /// One of the two files that stand for doubt is gone.
    has_lost_marker: bool,
    /// The number of copies of the quorum's state that may be outdated without a trace.
    outdated_quorum_copies: u32,
    /// The disk was replaced, so that the broker must be in doubt about all its logs.
    is_recognisable: bool,
    /// An operator has marked the disk as restored.
    is_marked: bool,
}

#[derive(Debug)]
struct Backup {
    disk: SimDisk,
    /// The run of the process at the time of the backup.
    run: u64,
}

impl Damages {
    pub(crate) fn on_disconnected(&mut self, until_us: u64) {
        self.disconnected_us = self.disconnected_us.max(until_us);
    }

    /// Whether the disk of a machine is damaged.
    pub(crate) fn has(&self, index: usize) -> bool {
        self.disks.contains_key(&index)
    }

    /// Whether the cluster has lost records or metadata in a way that no design can prevent.
    pub(crate) fn has_lost(&self) -> bool {
        self.has_lost_records || self.has_lost_metadata()
    }

    /// Whether that loss includes committed metadata, on which all invariants rest.
    pub(crate) fn has_lost_metadata(&self) -> bool {
        self.metadata_lost_us.is_some()
    }
}

/// The base offset, the leader epoch and the CRC.
type BatchId = (i64, i32, u32);

/// The committed batches that the disks had after the last damage.
#[derive(Debug, Default)]
pub(crate) struct LastCopies {
    batches: BTreeMap<TopicIdPartition, BTreeSet<BatchId>>,
}

impl LastCopies {
    /// Brokers may remove copies: a disk is full, a day has passed, or replicas have moved.
    pub(crate) fn on_expiry(&mut self) {
        self.batches.clear();
    }
}
