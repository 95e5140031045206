//! The producers of batches outside a log. A log that has lost its snapshots completes its states with them.

use std::borrow::Cow;

use bytes::Bytes;
use varve_protocol::records::BatchHeader;
use varve_protocol::vocabulary::{TimestampMs, TopicIdPartition};

use super::{LastMarker, ProducerEntry, ProducerStates, marker_in};
use crate::format::fields::EnvelopeError;

/// The epoch, the last batches and the last marker of each producer in a range of stable batches.
#[derive(Debug, Default)]
pub struct ProducerHistory(ProducerStates);

impl ProducerHistory {
    /// Adds the next batch of the range.
    pub fn apply(&mut self, header: &BatchHeader, batch: &Bytes, now: TimestampMs) {
        self.0.apply(header, marker_in(header, batch), now.0);
    }

    /// Adds the producers of another range of the same log. The ranges can overlap.
    pub fn merge(&mut self, other: &Self) {
        self.0.merge(&other.0, i64::MAX);
    }

    /// Removes producers as a log does.
    pub fn expire(&mut self, now: TimestampMs, expiration_ms: i64, producers_max: usize) {
        self.0.expire(now.0, expiration_ms, producers_max);
    }

    /// A snapshot file with offset 0, or nothing if there are no producers.
    #[must_use]
    pub fn encode(&self, tp: &TopicIdPartition) -> Vec<u8> {
        if self.0.len() == 0 { Vec::new() } else { self.0.encode_snapshot(tp, 0, 0) }
    }

    /// # Errors
    /// Unless the bytes are a result of [`Self::encode`] for this partition.
    pub fn decode(bytes: &[u8], tp: &TopicIdPartition) -> Result<Self, EnvelopeError> {
        if bytes.is_empty() {
            return Ok(Self::default());
        }
        Ok(Self(ProducerStates::decode_snapshot(bytes, Some(*tp), 0)?.0))
    }
}

impl ProducerStates {
    /// Adds the batches before [`Self::start`]. The log has the later ones, or gets them before it leads.
    pub(crate) fn complete(&mut self, history: &ProducerHistory) {
        self.merge(&history.0, self.start());
        self.complete_end = self.complete_end.max(0);
    }

    /// Adds the batches and markers before an offset. Opens no transaction, because stable ones have ended.
    fn merge(&mut self, other: &Self, end: i64) {
        for (id, entry) in other.producers.iter() {
            let Some(entry) = entry.before(end) else { continue };
            let merged = match self.producers.get(id).map(Cow::into_owned) {
                Some(mut own) => {
                    own.merge(&entry);
                    own
                }
                None => entry,
            };
            self.producers.insert(id, merged);
        }
    }
}

impl ProducerEntry {
    /// The entry with only its batches and its marker before an offset. `None` if it has none.
    fn before(&self, offset: i64) -> Option<Self> {
        let last_marker = self.last_marker.filter(|last| last.offset < offset);
        let last_marker = last_marker.map(|last| LastMarker { first_offset: -1, ..last });
        let mut entry = Self { count: 0, open_transaction: -1, last_marker, ..self.clone() };
        let batches = self.batches().iter().filter(|batch| batch.last_offset < offset);
        batches.for_each(|batch| entry.add_batch(*batch));
        // If all batches come after the offset, their epoch may be newer than that of the marker.
        (entry.count > 0 || (self.count == 0 && last_marker.is_some())).then_some(entry)
    }

    fn merge(&mut self, other: &Self) {
        if self.last_offset() < other.last_offset() {
            self.last_timestamp = other.last_timestamp;
        }
        if self.last_marker.map(|marker| marker.offset)
            < other.last_marker.map(|marker| marker.offset)
        {
            self.last_marker = other.last_marker;
        }
        self.last_write_ms = self.last_write_ms.max(other.last_write_ms);
        let epoch = self.epoch.max(other.epoch);
        let current = [&*self, other].into_iter().filter(|producer| producer.epoch == epoch);
        let mut batches: Vec<_> = current.flat_map(Self::batches).copied().collect();
        batches.sort_by_key(|batch| batch.base_offset);
        batches.dedup_by_key(|batch| batch.base_offset);
        self.epoch = epoch;
        self.count = 0;
        batches.into_iter().for_each(|batch| self.add_batch(batch));
    }

    pub(super) fn last_offset(&self) -> Option<i64> {
        self.batches()
            .last()
            .map(|batch| batch.last_offset)
            .max(self.last_marker.map(|marker| marker.offset))
    }
}
