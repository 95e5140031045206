//! The part of a history that one process writes.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::json;
use varve_client::{ConsumerRecord, ProduceError, ProducerRecord, RecordMetadata};

use super::context::TestTopic;
use super::payload;
use crate::checker::{Event, Found, PartitionName, value};
use crate::clock::monotonic_ns;
use crate::recorder::HistoryRecorder;

/// Numbers the values of a process, and records its events. The process retires when this is
/// dropped.
pub(super) struct ProcessHistory {
    process: u32,
    /// `None` in a child process, which prints its lines for its parent.
    recorder: Option<Arc<HistoryRecorder>>,
    sent: Cell<u64>,
}

impl ProcessHistory {
    /// Opens a new process of this client.
    pub(super) fn open(recorder: &Arc<HistoryRecorder>, client: &str) -> Self {
        let process = recorder.open(client);
        Self { process, recorder: Some(Arc::clone(recorder)), sent: Cell::new(0) }
    }

    /// Continues a process that the parent of this program has opened.
    pub(super) const fn of_child(process: u32) -> Self {
        Self { process, recorder: None, sent: Cell::new(0) }
    }

    pub(super) const fn process(&self) -> u32 {
        self.process
    }

    /// The number of values that were sent.
    pub(super) fn sent(&self) -> u64 {
        self.sent.get()
    }

    pub(super) fn note(&self, event: Event) {
        match &self.recorder {
            Some(recorder) => recorder.note(self.process, event),
            None => println!("{}", json!({ "ns": monotonic_ns(), "event": event })),
        }
    }

    /// Records that the next value is sent to a partition, and returns it.
    pub(super) fn send(&self, at: PartitionName, since_ns: Option<u64>) -> u64 {
        let value = value(self.process, self.sent.replace(self.sent() + 1));
        self.note(Event::Send { at, value, since_ns });
        value
    }

    /// As [`Self::send`], and also returns the record for the client crate.
    pub(super) fn send_record(&self, at: &PartitionName, padding: usize) -> (u64, ProducerRecord) {
        let value = self.send(at.clone(), None);
        let record = ProducerRecord::new(&at.topic, payload::write(value, at, padding));
        (value, record.partition(at.partition))
    }

    /// Where the next value goes in a topic: its partitions take turns.
    pub(super) fn next_partition(&self, topic: &TestTopic) -> PartitionName {
        let index = self.sent() % u64::from(topic.partition_count.unsigned_abs());
        PartitionName::new(
            &topic.name,
            i32::try_from(index).expect("it is below the number of partitions"),
        )
    }

    /// Records an acknowledgement. A negative offset is unknown.
    pub(super) fn acked(&self, value: u64, offset: i64) {
        self.note(Event::Acked { value, offset: (offset >= 0).then_some(offset) });
    }

    /// Records the result of a send. An error says whether the value may have been written.
    pub(super) fn result(&self, value: u64, result: Result<&RecordMetadata, &ProduceError>) {
        match result {
            Ok(written) => self.acked(value, written.offset),
            Err(error) if error.possibly_written() => {
                self.note(Event::Unknown { value, error: error.to_string() });
            }
            Err(error) => self.note(Event::Failed { value, error: error.to_string() }),
        }
    }

    /// Records the result of a poll. Returns the next offset to read for each partition.
    pub(super) fn poll(
        &self,
        since_ns: u64,
        records: &[ConsumerRecord],
    ) -> BTreeMap<PartitionName, i64> {
        let mut found: Vec<Found> = Vec::new();
        let mut reached = BTreeMap::new();
        for record in records {
            let at = PartitionName::new(&*record.topic, record.partition);
            let value = payload::read(record.value.as_deref().unwrap_or_default(), &at);
            match found.iter_mut().find(|found| found.at == at) {
                Some(found) => found.records.push((record.offset, value)),
                None => found.push(Found { at: at.clone(), records: vec![(record.offset, value)] }),
            }
            reached.insert(at, record.offset + 1);
        }
        if !found.is_empty() {
            self.note(Event::Poll { since_ns, found });
        }
        reached
    }
}

impl Drop for ProcessHistory {
    fn drop(&mut self) {
        if let Some(recorder) = &self.recorder {
            recorder.retire(self.process);
        }
    }
}
