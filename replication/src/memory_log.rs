//! A log in memory, for the scripts and the search of [`Replica`](crate::Replica).
//!
//! A record is only its offset and its leader epoch, because no two records share both. A batch is
//! one record, and takes one byte for each of the two numbers.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use varve_protocol::vocabulary::{Disposal, LeaderEpoch, LogPart, Offset, Proof};

use crate::{CopiedBatches, LogChange, LogError, LogFacts, LogState, ReplicaLog};

/// A test injects faults through the public fields.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct MemoryLog {
    /// The facts as they are without `unreadable`.
    pub stored: LogFacts,
    pub unreadable: BTreeSet<Offset>,
    pub compacted_end: Offset,
    /// From the first record of a transaction to the end of its marker.
    pub transaction: Option<Range<Offset>>,
    pub is_disk_full: bool,
    records: BTreeMap<Offset, LeaderEpoch>,
    /// By their first offsets.
    epochs: BTreeMap<Offset, LeaderEpoch>,
    /// The confirmed epoch after the next flush.
    confirming_epoch: Option<LeaderEpoch>,
}

impl MemoryLog {
    #[must_use]
    pub fn starting_at(start: Offset) -> Self {
        Self {
            stored: LogFacts {
                start,
                durable_end: start,
                end: start,
                state: LogState::Intact,
                confirmed_epoch: None,
                has_unreadable_range: false,
                transactions_unknown_from: None,
                producers_start: Offset(0),
                cleaned_end: Offset(0),
                expired_end: Offset(0),
                is_space_low: false,
            },
            unreadable: BTreeSet::new(),
            compacted_end: Offset(0),
            transaction: None,
            is_disk_full: false,
            records: BTreeMap::new(),
            epochs: BTreeMap::new(),
            confirming_epoch: None,
        }
    }

    /// Encodes one record for each epoch, from `first` on.
    ///
    /// # Panics
    /// If an offset or an epoch is above 255.
    #[must_use]
    pub fn batches(first: Offset, epochs: &[LeaderEpoch]) -> CopiedBatches {
        let numbers = (first.0..).zip(epochs).flat_map(|(offset, epoch)| [offset, epoch.0.into()]);
        CopiedBatches {
            bytes: numbers
                .map(|number| u8::try_from(number).expect("tests use small numbers"))
                .collect(),
            first: epochs.first().map(|_| first..first + 1),
            newest_epoch: epochs.iter().max().copied(),
        }
    }

    /// The record at an offset, even if it is unreadable.
    #[must_use]
    pub fn record(&self, offset: Offset) -> Option<LeaderEpoch> {
        self.records.get(&offset).copied()
    }

    /// The batch at an offset, if it is readable.
    #[must_use]
    pub fn read(&self, offset: Offset) -> CopiedBatches {
        Self::batches(
            offset,
            self.record(offset).filter(|_| !self.unreadable.contains(&offset)).as_slice(),
        )
    }

    /// Appends one record.
    pub fn push(&mut self, epoch: LeaderEpoch) {
        self.begin_epoch(epoch);
        self.records.insert(self.stored.end, epoch);
        self.stored.end = self.stored.end + 1;
    }

    pub fn flush(&mut self) {
        self.stored.durable_end = self.stored.end;
        self.stored.confirmed_epoch = self.stored.confirmed_epoch.max(self.confirming_epoch.take());
    }

    /// Removes the records from `end` on, and a confirmation that is not flushed.
    pub fn truncate(&mut self, end: Offset) {
        assert!((self.stored.start..=self.stored.end).contains(&end), "a log ends within itself");
        self.records.split_off(&end);
        self.epochs.split_off(&end);
        self.unreadable.split_off(&end);
        self.stored.end = end;
        self.stored.durable_end = end;
        self.confirming_epoch = None;
    }

    fn latest_epoch(&self) -> Option<LeaderEpoch> {
        self.epochs.values().next_back().copied()
    }

    fn begin_epoch(&mut self, epoch: LeaderEpoch) {
        if Some(epoch) > self.latest_epoch() {
            self.epochs.insert(self.stored.end, epoch);
        }
    }

    fn remove(&mut self, part: LogPart) {
        match part {
            LogPart::From(end) if end == self.stored.end => drop(self.epochs.split_off(&end)),
            LogPart::From(end) => self.truncate(end),
            LogPart::Before(start) | LogPart::Expired { before: start } => {
                assert!(start <= self.stored.end, "a log starts within itself");
                let start = start.max(self.stored.start);
                self.epochs.extend(self.epoch_at(start).map(|epoch| (start, epoch)));
                self.epochs = self.epochs.split_off(&start);
                self.records = self.records.split_off(&start);
                self.unreadable = self.unreadable.split_off(&start);
                self.stored.start = start;
                self.stored.durable_end = self.stored.durable_end.max(start);
            }
            LogPart::All { start, expires_producers } => {
                self.truncate(self.stored.start);
                let producers_start = if expires_producers { Offset(0) } else { start };
                self.stored = LogFacts {
                    start,
                    durable_end: start,
                    end: start,
                    producers_start,
                    ..self.stored
                };
            }
        }
    }

    fn append(&mut self, batches: &Bytes) -> Result<(), LogError> {
        for (offset, epoch) in decode(batches) {
            if offset < self.stored.end {
                return Err(LogError::Mismatch(format!("the log already has offset {offset}")));
            }
            if Some(epoch) < self.latest_epoch() {
                return Err(LogError::StaleEpoch);
            }
            self.stored.end = offset;
            self.push(epoch);
        }
        Ok(())
    }
}

impl ReplicaLog for MemoryLog {
    fn facts(&self) -> LogFacts {
        match self.unreadable.is_empty() {
            true => self.stored,
            false => {
                LogFacts { state: LogState::Damaged, has_unreadable_range: true, ..self.stored }
            }
        }
    }

    fn epochs(&self) -> Vec<(LeaderEpoch, Offset)> {
        self.epochs.iter().map(|(start, epoch)| (*epoch, *start)).collect()
    }

    fn epoch_at(&self, offset: Offset) -> Option<LeaderEpoch> {
        self.epochs.range(..=offset).next_back().map(|(_, epoch)| *epoch)
    }

    fn end_of_epoch(&self, epoch: LeaderEpoch) -> Option<(LeaderEpoch, Offset)> {
        if Some(epoch) == self.latest_epoch() {
            return Some((epoch, self.stored.end));
        }
        let (&end, _) = self.epochs.iter().find(|(_, later)| **later > epoch)?;
        Some((self.epoch_at(Offset(end.0 - 1)).unwrap_or(epoch), end))
    }

    fn first_unstable(&self, high_watermark: Offset) -> Option<Offset> {
        self.transaction
            .as_ref()
            .filter(|offsets| high_watermark < offsets.end)
            .map(|offsets| offsets.start)
    }

    fn first_unreadable(&self, from: Offset) -> Option<Offset> {
        self.unreadable.range(from..).next().copied()
    }

    fn wanted_copies(&self) -> Vec<Offset> {
        self.unreadable.iter().copied().collect()
    }

    fn compacted_end(&self) -> Offset {
        self.compacted_end.max(self.stored.cleaned_end)
    }

    fn confirm_epoch(&mut self, epoch: LeaderEpoch, start: Offset) -> bool {
        let is_confirmed = self.stored.confirmed_epoch >= Some(epoch) || start <= self.stored.start;
        if !is_confirmed && self.stored.durable_end >= start {
            self.confirming_epoch = self.confirming_epoch.max(Some(epoch));
        }
        is_confirmed
    }

    fn apply(&mut self, change: LogChange<'_>) -> Result<(), LogError> {
        match change {
            LogChange::BeginEpoch(epoch) => self.begin_epoch(epoch),
            LogChange::ClearDoubt => self.stored.state = LogState::Intact,
            LogChange::SetCleanup { .. } | LogChange::SkipLostOffsets(_) => {}
            _ if self.is_disk_full => return Err(LogError::DiskFull),
            LogChange::Append(batches) => self.append(batches)?,
            LogChange::Remove(part, disposal) => {
                let count = self.records.len();
                self.remove(part);
                assert!(
                    disposal != Disposal::Destroy(Proof::Empty) || self.records.len() == count,
                    "an empty part has no records"
                );
            }
            LogChange::RaiseDoubt => self.stored.state = LogState::Damaged,
            LogChange::SetCleanedEnd(end) => self.stored.cleaned_end = end,
            LogChange::InstallProducers(_) if self.stored.is_empty() => {
                self.stored.producers_start = Offset(0)
            }
            LogChange::InstallProducers(_) => {}
            LogChange::AddCopies(offset, batches) => {
                let fits =
                    decode(batches).next() == self.record(offset).map(|epoch| (offset, epoch));
                if !fits || !self.unreadable.remove(&offset) {
                    return Err(LogError::Mismatch(format!("unusable copies for offset {offset}")));
                }
            }
        }
        Ok(())
    }
}

fn decode(batches: &[u8]) -> impl Iterator<Item = (Offset, LeaderEpoch)> {
    batches.chunks(2).map(|batch| (Offset(batch[0].into()), LeaderEpoch(batch[1].into())))
}
