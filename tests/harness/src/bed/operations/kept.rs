//! Topics from which no rule allows a record to disappear. One has old records and
//! `retention.ms=-1`. The other has records without a timestamp under the default retention, which
//! then counts from the time of the write.

use varve_client::{Client, ProducerRecord};

use super::partition::{Writer, Written, content, create, read_all};
use super::retry::repeat;
use crate::clock::wall_ms;

/// Enough for several segments of 1 MiB.
const RECORDS: usize = 2_500;
const RECORD_BYTES: usize = 1_000;
const MONTH_MS: i64 = 30 * 24 * 60 * 60 * 1_000;

/// A topic that is filled once.
#[derive(Debug)]
pub(super) struct KeptTopic {
    name: &'static str,
    configs: &'static [(&'static str, &'static str)],
    timestamp_ms: i64,
}

impl KeptTopic {
    /// Records that are a month old, in a topic that keeps everything.
    pub(super) fn old_records() -> Self {
        let timestamp_ms = wall_ms() - MONTH_MS;
        Self { name: "kept-forever", configs: &[("retention.ms", "-1")], timestamp_ms }
    }

    /// Records without a timestamp, in a topic that keeps them for seven days.
    pub(super) fn records_without_time() -> Self {
        Self { name: "kept-without-time", configs: &[], timestamp_ms: -1 }
    }

    /// Creates and fills the topic.
    pub(super) async fn create(&self, client: &Client) -> Result<(), String> {
        create(client, self.name, self.configs).await?;
        let mut writer = Writer::default();
        for first in (0..RECORDS).step_by(100) {
            let records = (first..first + 100).map(|number| self.record(number)).collect();
            let written = writer.write(client, records).await;
            let expected = (first..).map(|number| Written::PartitionName(number as i64));
            if !written.iter().copied().eq(expected.take(100)) {
                return Err(format!("{} could not be filled: {written:?}", self.name));
            }
        }
        repeat(async || read_all(client, self.name).await).await.map(|_| ())
    }

    fn record(&self, number: usize) -> ProducerRecord {
        ProducerRecord::new(self.name, content(number as u64, RECORD_BYTES))
            .partition(0)
            .timestamp_ms(self.timestamp_ms)
    }

    /// Returns what is missing.
    pub(super) async fn check(&self, client: &Client) -> Result<Vec<String>, String> {
        let records = read_all(client, self.name).await?;
        let intact = records.iter().enumerate().take_while(|(number, record)| {
            record.offset == *number as i64
                && record.value.as_deref() == Some(&content(*number as u64, RECORD_BYTES)[..])
        });
        let intact = intact.count();
        if intact == RECORDS && records.len() == RECORDS {
            return Ok(Vec::new());
        }
        let first = records.first().map(|record| record.offset);
        Ok(vec![format!(
            "{}: {} of {RECORDS} records are left, the first at offset {first:?}, {intact} in order",
            self.name,
            records.len(),
        )])
    }
}
