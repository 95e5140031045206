//! One fetch from one partition, for tools that look at records without consuming them.

use varve_protocol::messages::FetchRequest;
use varve_protocol::messages::fetch::{FetchPartition, FetchTopic, PartitionData};
use varve_protocol::records::Batches;

use super::chunk::{Chunk, ReadError, Reading};
use super::partition_index::PartitionIndex;
use crate::admin::{ResponseOutcome, again_or, check};
use crate::client::Client;
use crate::error::{AdminError, ErrorContext};
use crate::net::Target;
use crate::record::{ConsumerRecord, TopicPartition};

const WHAT: &str = "reading records";
const READ_UNCOMMITTED: i8 = 0;
const READ_COMMITTED: i8 = 1;
/// A page ends after the batch with which this much has been decompressed.
const DECOMPRESSED_BYTES_MAX: usize = 16 << 20;

/// The committed records of one fetch. It decompresses one batch at a time.
#[derive(Debug)]
pub struct RecordPage {
    reading: Reading,
    size_bytes: usize,
}

impl RecordPage {
    /// A record of a page lacks its further headers, so that a hostile one cannot fill the memory.
    pub const HEADERS_MAX: usize = 1_000;

    /// The offset after the records that were returned or skipped so far.
    #[must_use]
    pub fn next_offset(&self) -> i64 {
        self.reading.position()
    }

    /// The size of the fetched batches.
    #[must_use]
    pub fn size_bytes(&self) -> usize {
        self.size_bytes
    }

    /// The next record; `None` at the end of the page.
    ///
    /// # Errors
    /// If a batch cannot be decoded.
    pub fn next_record(&mut self) -> Result<Option<ConsumerRecord>, AdminError> {
        self.reading.next().map_err(|error| AdminError::Rejected {
            what: WHAT,
            code: match &error {
                ReadError::Corrupt(_) => varve_protocol::ErrorCode::CorruptMessage,
                ReadError::OldFormat(_) => varve_protocol::ErrorCode::UnsupportedForMessageFormat,
            },
            message: Some(error.to_string()),
            context: Box::default(),
        })
    }
}

impl Client {
    /// Reads about `bytes_max` from an offset, and at least one batch. It does not wait for new
    /// records, and leaves out those of aborted and of open transactions.
    ///
    /// # Errors
    /// The leader's rejection, such as `OffsetOutOfRange`, or a failed request.
    pub async fn read_records(
        &self,
        at: &TopicPartition,
        offset: i64,
        bytes_max: i32,
    ) -> Result<RecordPage, AdminError> {
        let data = self.fetch_once(at, offset, bytes_max, READ_COMMITTED).await?;
        let aborted = data.aborted_transactions.iter().flatten();
        let mut aborted: Vec<_> = aborted.map(|one| (one.producer_id, one.first_offset)).collect();
        aborted.sort_by_key(|(_, first_offset)| *first_offset);
        let chunk = Chunk {
            topic: at.topic.clone(),
            partition: at.partition,
            index: PartitionIndex(0),
            token: 0,
            from: offset,
            bytes: data.records.to_bytes().expect("a response is in memory"),
            aborted: aborted.into(),
            is_read_committed: true,
        };
        let size_bytes = chunk.bytes.len();
        let reading =
            Reading::new(chunk, true).limited(RecordPage::HEADERS_MAX, DECOMPRESSED_BYTES_MAX);
        Ok(RecordPage { size_bytes, reading })
    }

    /// Lets the leader verify about `bytes_max` from an offset, also in open and aborted
    /// transactions. Returns the offset after these records.
    ///
    /// # Errors
    /// As [`Self::read_records`]. The code is `CorruptMessage` if the first batch is corrupt, and no
    /// other replica is in sync.
    pub async fn verify_records(
        &self,
        at: &TopicPartition,
        offset: i64,
        bytes_max: i32,
    ) -> Result<i64, AdminError> {
        let data = self.fetch_once(at, offset, bytes_max, READ_UNCOMMITTED).await?;
        let batches = Batches::new(data.records.to_bytes().expect("a response is in memory"));
        let last = batches.map_while(Result::ok).last();
        Ok(last.map_or(offset, |batch| batch.header().next_offset().0))
    }

    async fn fetch_once(
        &self,
        at: &TopicPartition,
        offset: i64,
        bytes_max: i32,
        isolation_level: i8,
    ) -> Result<PartitionData, AdminError> {
        let request = |_version| {
            let partition = FetchPartition {
                partition: at.partition,
                fetch_offset: offset,
                partition_max_bytes: bytes_max,
                ..Default::default()
            };
            let topic_id = self.cluster().metadata().topic(&at.topic).map(|topic| topic.id);
            let topic = FetchTopic {
                topic: at.topic.to_string(),
                topic_id: topic_id.unwrap_or_default(),
                partitions: vec![partition],
            };
            FetchRequest { isolation_level, topics: vec![topic], ..Default::default() }
        };
        let target = Target::Leader { topic: &at.topic, partition: at.partition };
        let admin = self.admin();
        let fetched = admin.call(WHAT, target, request, |response, _| {
            let mut partitions = response.responses.into_iter().flat_map(|topic| topic.partitions);
            let data = partitions.next().unwrap_or_default();
            let code = if response.error_code == 0 { data.error_code } else { response.error_code };
            let topic = Some(at.topic.to_string());
            let partition = Some(at.partition);
            match check(WHAT, code, None, ErrorContext { topic, partition, ..Default::default() }) {
                Ok(()) => Ok(ResponseOutcome::Done(data)),
                Err(error) => again_or(error, code),
            }
        });
        fetched.await
    }
}
