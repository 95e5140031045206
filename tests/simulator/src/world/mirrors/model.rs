//! What the clients have written, and what the clusters have acknowledged.

use std::collections::{BTreeMap, BTreeSet};

use varve_client::ProducerRecord;
use varve_protocol::vocabulary::LeaderEpoch;

use super::log::Entry;
use crate::profile::{SiteId, TopicDamage};

pub(super) type Partition = (&'static str, i32);

/// The names of all these topics begin with it.
pub(in crate::world) const PREFIX: &str = "mirrored-";
/// A group copies this partition to [`OUTPUT`], and a consumer reads it.
pub(super) const INPUT: Partition = ("mirrored-orders", 0);
pub(super) const TRIMMED: Partition = ("mirrored-orders", 1);
/// The source adds it in some runs.
pub(super) const ADDED: Partition = ("mirrored-orders", 2);
pub(super) const OUTPUT: Partition = ("mirrored-copies", 0);
pub(super) const COMPACTED: Partition = ("mirrored-keys", 0);
/// The source loses its records, deletes it, or creates it again.
pub(super) const FRAGILE: Partition = ("mirrored-fragile", 0);
pub(super) const PARTITIONS: [Partition; 6] = [INPUT, TRIMMED, ADDED, OUTPUT, COMPACTED, FRAGILE];
pub(super) const TOPICS: [&str; 4] = [INPUT.0, OUTPUT.0, COMPACTED.0, FRAGILE.0];

/// Of each record that is no tombstone. A header has the number of its write.
pub(super) const VALUE: &str = "a value";

#[derive(Debug, Default)]
pub(super) struct Model {
    /// By their numbers.
    pub(super) writes: Vec<Write>,
    /// The cut of each promotion, by its leader epoch. The writable site changes at each.
    pub(super) cuts: BTreeMap<Partition, BTreeMap<LeaderEpoch, i64>>,
    /// The source was asked to delete the records of [`TRIMMED`] below this offset.
    pub(super) trim: i64,
    /// Records of [`TRIMMED`] whose output was acknowledged before their trim.
    pub(super) trimmed_inputs: Vec<Entry>,
    /// All gaps that a mirror of [`COMPACTED`] has copied are below this offset. A reversal resets its own record of them.
    pub(super) gaps_end: i64,
    /// What has happened to [`FRAGILE`].
    pub(super) damage: Option<TopicDamage>,
    pub(super) has_failed_over: bool,
    /// The partitions for which the failover has warned that they may differ from their source.
    pub(super) doubtful: BTreeSet<Partition>,
    /// Whether it has warned that groups may skip input.
    pub(super) may_lack_output: bool,
    /// The last offset that the group which copies has committed at each site, while that took records.
    pub(super) committed: BTreeMap<SiteId, i64>,
    pub(super) has_consumer_moved: bool,
    pub(super) has_east_stopped_writing: bool,
    /// The writes that the running consumer has received.
    pub(super) consumed: BTreeSet<usize>,
}

/// One record that a client has sent.
#[derive(Clone, Copy, Debug)]
pub(super) struct Write {
    pub(super) site: SiteId,
    pub(super) partition: Partition,
    pub(super) key: u8,
    pub(super) is_tombstone: bool,
    /// The write that it is the output of.
    pub(super) copy_of: Option<usize>,
    /// Set once it is acknowledged.
    pub(super) offset: Option<i64>,
    pub(super) end: End,
    pub(super) history: History,
}

/// Of a transaction. Other records count as committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    /// The producer has not asked for a commit.
    Aborted,
    Unknown,
    Committed,
}

/// A loss at the source divides the history of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum History {
    Common,
    Lost,
    AfterLoss,
}

impl Model {
    /// With their numbers and offsets.
    pub(super) fn acknowledged(&self) -> impl Iterator<Item = (usize, i64, &Write)> {
        let numbered = self.writes.iter().enumerate();
        numbered.filter_map(|(number, write)| Some((number, write.offset?, write)))
    }

    /// The site whose clients may have written this offset.
    pub(super) fn writer(&self, partition: Partition, offset: i64) -> SiteId {
        let cuts = self.cuts.get(&partition).into_iter().flat_map(BTreeMap::values);
        [SiteId::East, SiteId::West][cuts.filter(|cut| **cut <= offset).count() % 2]
    }

    pub(super) fn first_cut(&self, partition: Partition) -> Option<i64> {
        self.cuts.get(&partition)?.values().next().copied()
    }

    /// The site that takes records now.
    pub(super) fn owner(&self, partition: Partition) -> SiteId {
        self.writer(partition, i64::MAX)
    }

    /// Marks the acknowledged writes of east from this offset on.
    pub(super) fn lose(&mut self, partition: Partition, start: i64) {
        for write in &mut self.writes {
            if (write.site, write.partition) == (SiteId::East, partition)
                && write.offset >= Some(start)
            {
                write.history = History::Lost;
            }
        }
    }
}

impl Write {
    pub(super) fn new(site: SiteId, partition: Partition) -> Self {
        Self {
            site,
            partition,
            key: 0,
            is_tombstone: false,
            copy_of: None,
            offset: None,
            end: End::Committed,
            history: History::Common,
        }
    }

    pub(super) fn to_record(self, number: usize) -> ProducerRecord {
        let (topic, index) = self.partition;
        let record = ProducerRecord::new(topic, VALUE).partition(index).key(vec![self.key]);
        let record = record.header("number", number.to_string());
        if self.is_tombstone { record.null_value() } else { record }
    }
}
