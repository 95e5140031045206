//! What the producer and the consumers of one topic see.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::clock::now;
use crate::history::{Event, RecordId};

/// Everything that is known about one topic with one producer. All client threads add to it.
#[derive(Debug, Default)]
pub struct Observations {
    /// Guards the lists below. It is held only for a short read or write.
    seen: Mutex<Seen>,
}

#[derive(Debug, Default)]
struct Seen {
    events: Vec<Event>,
    /// When each acknowledgement arrived.
    acks: Vec<Instant>,
    /// The highest acknowledged offset plus 1.
    acked_end: i64,
    /// The highest offset that was read, plus 1.
    read_end: i64,
    reads: u64,
}

impl Observations {
    /// Records that records were passed to the client for the first time.
    pub fn sent(&self, id: RecordId, count: u64) {
        self.seen.lock().events.push(Event::Sent { first: id, count });
    }

    /// Records an acknowledgement. A negative offset means that it is unknown.
    pub fn acked(&self, id: RecordId, offset: i64) {
        let mut seen = self.seen.lock();
        seen.acks.push(now());
        seen.acked_end = seen.acked_end.max(offset + 1);
        let base_offset = (offset >= 0).then_some(offset);
        seen.events.push(Event::Acked { first: id, count: 1, base_offset });
    }

    /// Records that the client gave up a record.
    pub fn refused(&self, id: RecordId, error_code: i16, words: &str) {
        eprintln!("{id} is not delivered: {words}");
        self.seen.lock().events.push(Event::Refused { first: id, error_code });
    }

    /// Records that a consumer read a record.
    pub fn read(&self, id: RecordId, offset: i64) {
        let mut seen = self.seen.lock();
        seen.reads += 1;
        seen.read_end = seen.read_end.max(offset + 1);
        seen.events.push(Event::Read { offset, record: id });
    }

    /// The number of acknowledged records.
    pub fn acked_count(&self) -> usize {
        self.seen.lock().acks.len()
    }

    /// The highest acknowledged offset plus 1.
    pub fn acked_end(&self) -> i64 {
        self.seen.lock().acked_end
    }

    /// The number of records that were read, including repeated reads.
    pub fn read_count(&self) -> u64 {
        self.seen.lock().reads
    }

    /// The highest offset that was read, plus 1.
    pub fn read_end(&self) -> i64 {
        self.seen.lock().read_end
    }

    /// The number of offsets below `end` that were never read.
    pub fn unread_below(&self, end: i64) -> usize {
        let seen = self.seen.lock();
        let read: BTreeSet<i64> = seen
            .events
            .iter()
            .filter_map(|event| match event {
                Event::Read { offset, .. } => Some(*offset),
                _ => None,
            })
            .collect();
        (0..end).filter(|offset| !read.contains(offset)).count()
    }

    /// The longest time between two acknowledgements, of which the second arrived after `began`.
    pub fn longest_silence(&self, began: Instant) -> Duration {
        let seen = self.seen.lock();
        let pairs = seen.acks.windows(2).filter(|pair| pair[1] >= began);
        pairs.map(|pair| pair[1] - pair[0]).max().unwrap_or_default()
    }

    /// All events, in the order in which they were recorded.
    pub fn events(&self) -> Vec<Event> {
        self.seen.lock().events.clone()
    }
}

/// Parses the id of a record from its value. The partition is 0.
pub fn parse_text_id(value: &[u8]) -> Option<RecordId> {
    let text = str::from_utf8(value).ok()?;
    let (producer, number) = text.split(' ').next()?.split_once('.')?;
    Some(RecordId { producer: producer.parse().ok()?, partition: 0, number: number.parse().ok()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_read_from_the_texts_that_clients_write() {
        let id = |producer, number| Some(RecordId { producer, partition: 0, number });
        assert_eq!(parse_text_id(b"3.14"), id(3, 14));
        assert_eq!(parse_text_id(b"0.0 and more. Or less"), id(0, 0));
        for wrong in [&b"3"[..], b"3.", b".1", b"x.1", b"", b"1.2.3", b"\xff.1"] {
            assert_eq!(parse_text_id(wrong), None);
        }
    }
}
