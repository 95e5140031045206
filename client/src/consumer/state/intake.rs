//! Processes the responses of brokers for single partitions.

use super::super::chunk::{Chunk, ReadError};
use super::super::partition::Phase;
use super::fetching::RequestedPartition;
use super::{PositionRequest, State};
use crate::clock::Instant;
use crate::error::{ConsumeError, ErrorContext};
use std::sync::Arc;
use std::time::Duration;
use varve_protocol::backoff::Backoff;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::fetch::PartitionData;
use varve_protocol::messages::offset_for_leader_epoch::EpochEndOffset;
use varve_protocol::records::{BatchError, BatchHeader};

/// The wait before a partition is fetched again whose leader may have changed. A new leader epoch ends it early.
const LEADER_BACKOFF: Duration = Duration::from_millis(20);

/// The broker that has responded, and the settings that apply to its response.
#[derive(Debug, Clone)]
pub(in crate::consumer) struct FetchContext {
    pub(in crate::consumer) broker: i32,
    /// Whether the broker leads the partition according to the metadata.
    pub(in crate::consumer) is_leader: bool,
    pub(in crate::consumer) is_read_committed: bool,
    /// How long a preferred replica is used.
    pub(in crate::consumer) preference: Duration,
    /// The shortest and the longest wait after an error.
    pub(in crate::consumer) backoff: Backoff,
}

impl State {
    /// Processes the response to a fetch of one partition, unless it is obsolete.
    pub(in crate::consumer) fn on_fetch_response(
        &mut self,
        asked: &RequestedPartition,
        data: PartitionData,
        context: FetchContext,
        now: Instant,
    ) {
        let at = &asked.at;
        let FetchContext { broker, is_leader, is_read_committed, preference, backoff } = context;
        let context = || {
            Box::new(ErrorContext {
                broker: Some(broker),
                ..ErrorContext::partition(&at.topic, at.partition).at(asked.offset)
            })
        };
        let Some(partition) = self.partitions.current_mut(asked.index, asked.token) else { return };
        if partition.phase != Phase::Fetching {
            return;
        }
        // An error concerns the requested offset. The records before it are returned first.
        let is_ahead = partition.consumed < partition.fetch_offset;
        match ErrorCode::from_code(data.error_code) {
            ErrorCode::None => {
                partition.high_watermark = data.high_watermark;
                partition.last_stable = data.last_stable_offset;
                partition.log_start = data.log_start_offset;
                partition.retry_at = None;
                if data.preferred_read_replica >= 0 {
                    partition.preferred_replica =
                        Some((data.preferred_read_replica, now + preference));
                    self.must_notify = true;
                }
                if partition.fetch_offset >= data.high_watermark {
                    // The consumer has reached the end of the log: this is no stall.
                    partition.progress_at = now;
                }
                match self.add_records(asked, data, is_read_committed, now) {
                    Err(_) if is_ahead => self.retry_later(asked, backoff.initial(), now),
                    Err(error) => self.fail(at, asked.token, error.at(context())),
                    Ok(()) => {}
                }
            }
            // A follower may lag. The leader knows the range of offsets.
            ErrorCode::OffsetOutOfRange if !is_leader => {
                self.on_wrong_broker(asked, backoff.initial(), now);
            }
            ErrorCode::OffsetOutOfRange if partition.fetch_offset != asked.offset => {}
            ErrorCode::OffsetOutOfRange
            | ErrorCode::TopicAuthorizationFailed
            | ErrorCode::CorruptMessage
                if is_ahead =>
            {
                self.retry_later(asked, backoff.initial(), now);
            }
            ErrorCode::OffsetOutOfRange => {
                self.on_out_of_range(at, asked.token);
                self.must_notify = true;
            }
            code @ ErrorCode::TopicAuthorizationFailed => {
                let error = ConsumeError::Unauthorised { code, context: context() };
                self.fail(at, asked.token, error);
            }
            ErrorCode::CorruptMessage => {
                let reason =
                    "the broker reports corrupt data on its disk or in its bucket".to_owned();
                let error = ConsumeError::Corrupt { reason, context: context() };
                self.fail(at, asked.token, error);
            }
            code if code.is_retriable() => self.on_wrong_broker(asked, backoff.initial(), now),
            code => {
                self.report_error(ConsumeError::Rejected { code, context: context() });
                self.retry_later(asked, backoff.max(), now);
            }
        }
    }

    /// The partition may have another leader. Refreshes the metadata, and fetches from the leader.
    fn on_wrong_broker(&mut self, asked: &RequestedPartition, backoff: Duration, now: Instant) {
        if let Some(partition) = self.partitions.current_mut(asked.index, asked.token) {
            partition.preferred_replica = None;
        }
        self.must_refresh = true;
        self.must_notify = true;
        self.retry_later(asked, LEADER_BACKOFF.min(backoff), now);
    }

    fn retry_later(&mut self, asked: &RequestedPartition, wait: Duration, now: Instant) {
        if let Some(partition) = self.partitions.current_mut(asked.index, asked.token) {
            partition.retry_at = Some(now + wait);
        }
    }

    fn add_records(
        &mut self,
        asked: &RequestedPartition,
        data: PartitionData,
        is_read_committed: bool,
        now: Instant,
    ) -> Result<(), ReadError> {
        let at = &asked.at;
        let bytes = data.records.to_bytes().map_err(|error| error.to_string())?;
        if bytes.is_empty() {
            return Ok(());
        }
        let aborted = data.aborted_transactions.unwrap_or_default();
        let mut aborted: Vec<(i64, i64)> =
            aborted.into_iter().map(|one| (one.producer_id, one.first_offset)).collect();
        // Some brokers do not sort them.
        aborted.sort_by_key(|(_, first_offset)| *first_offset);
        let chunk = Chunk {
            topic: Arc::clone(&at.topic),
            partition: at.partition,
            index: asked.index,
            token: asked.token,
            from: asked.offset,
            bytes,
            aborted: aborted.into(),
            is_read_committed,
        };
        let len = chunk.bytes.len();
        let end = chunk.end().ok_or_else(|| match BatchHeader::parse(&chunk.bytes) {
            Err(BatchError::OldMagic { magic }) => ReadError::OldFormat(magic),
            _ => ReadError::Corrupt(format!("no complete record batch in {len} bytes")),
        })?;
        self.on_fetched(asked, chunk, end, now);
        Ok(())
    }

    /// The coordinator has returned the committed offset and its epoch, or that there is none.
    pub(in crate::consumer) fn on_committed_found(
        &mut self,
        one: &PositionRequest,
        found: Option<(i64, i32)>,
        now: Instant,
    ) {
        let Some((offset, epoch)) = found else { return self.on_uncommitted(&one.at, one.token) };
        if let Some(partition) = self.current(&one.at, one.token) {
            partition.set_position(offset, epoch, now);
            partition.on_committed(offset);
        }
    }

    /// The leader of `leader_epoch` has returned the end offset of the position's epoch (KIP-320). Returns the old
    /// position if the log was truncated below it.
    pub(in crate::consumer) fn on_epoch_end(
        &mut self,
        one: &PositionRequest,
        leader_epoch: i32,
        end: &EpochEndOffset,
        now: Instant,
    ) -> Option<i64> {
        if end.leader_epoch < 0 || end.end_offset < one.offset {
            return self.on_truncated(&one.at, one.token, end.end_offset, now);
        }
        let partition = self.current(&one.at, one.token)?;
        partition.phase = Phase::Fetching;
        partition.validated_under = leader_epoch;
        None
    }
}
