//! Decides whether a produced batch may be appended, within the limits for decompression.

use std::cell::Cell;
use std::cmp::Ordering;

use bytes::Bytes;
use varve_metadata::TopicImage;
use varve_partition::leadership::leader_partition;
use varve_partition::shard::error_codes::batch_error;
use varve_partition::shard::{PartitionHandle, ProduceError};
use varve_protocol::acl::{Operation, Resource};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::produce::ProduceRequest;
use varve_protocol::records::{
    BatchError, BatchHeader, BatchOrigin, Compression, DecompressError, DecompressLimits,
    TimestampType, ValidatedBatch, ValidationLimits, validate_batch,
};
use varve_protocol::vocabulary::{Acks, PartitionIndex, TimestampMs, TopicIdPartition};
use varve_runtime::clock;
use varve_runtime::metrics::CrcSource;
use varve_security::Denial;
use varve_storage::config::{CompactionMemory, LogConfig};

use crate::broker::Broker;
use crate::handlers::RequestContext;

/// The first version whose clients support zstd.
const ZSTD_VERSION_MIN: i16 = 7;
/// Kafka's admin client may write to internal topics.
const ADMIN_CLIENT_ID: &str = "__admin_client";
/// A request with at least this many bytes of records can keep a network worker busy for long, if
/// they are compressed. Smaller ones are faster without a change of threads.
pub(super) const LARGE_REQUEST_BYTES: usize = 128 << 10;
/// All batches of a request together may decompress to this many times its size, plus free bytes.
const BYTES_PER_REQUEST_BYTE: usize = 32;
/// The free bytes of a request without a turn for memory.
pub(super) const QUICK_FREE_BYTES: usize = 1 << 20;
/// What a batch may expand to without a turn for memory: as much as a whole small request. Clients
/// send at most 1 MiB by default.
pub(super) const ORDINARY_BATCH_BYTES_MAX: usize =
    LARGE_REQUEST_BYTES * BYTES_PER_REQUEST_BYTE + QUICK_FREE_BYTES;
/// The free bytes of a request with a turn for memory.
pub(super) const FREE_BYTES: usize = 256 << 20;
/// A request that has decompressed to this size begins no further batch. Kafka has no limit.
pub(super) const DECOMPRESSED_BYTES_MAX: usize = 1 << 30;

/// Validates batches before they are queued.
pub(super) struct ProduceValidator<'a> {
    pub(super) broker: &'a Broker,
    pub(super) context: &'a RequestContext,
    pub(super) limits: SharedLimits,
    pub(super) effort: Effort,
    /// Whether the batch results from a split. One of its records may exceed the topic's limit for
    /// the expansion.
    pub(super) is_part: bool,
}

/// How much a validator decompresses.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Effort {
    None,
    Quick,
    /// With a turn for a processor.
    Ordinary,
    /// With a turn for a processor, and one for memory.
    Full,
}

/// The limits that the batches of one request share.
pub(super) struct SharedLimits {
    /// Limits the work.
    decompressed_left: Cell<usize>,
    /// The size of the batches that got another codec. They stay in memory until they are written.
    recompressed: Cell<usize>,
}

pub(super) fn shared_limits(request: &ProduceRequest, free_bytes: usize) -> SharedLimits {
    let size: usize = batches(request).map(Bytes::len).sum();
    let allowed = size.saturating_mul(BYTES_PER_REQUEST_BYTE).saturating_add(free_bytes);
    SharedLimits {
        decompressed_left: Cell::new(allowed.min(DECOMPRESSED_BYTES_MAX)),
        recompressed: Cell::new(0),
    }
}

pub(in crate::handlers::records) fn batches(
    request: &ProduceRequest,
) -> impl Iterator<Item = &Bytes> {
    let partitions = request.topic_data.iter().flat_map(|topic| &topic.partition_data);
    partitions.filter_map(|partition| partition.records.as_ref())
}

/// Why a batch is rejected before it is appended.
#[derive(Clone)]
pub(super) struct PartitionError {
    pub(super) code: ErrorCode,
    pub(super) message: String,
    /// The indexes of the invalid records, if the error concerns single records.
    pub(super) records: Vec<i32>,
    /// The batch has exceeded the limits for decompression.
    pub(super) is_too_costly: bool,
}

impl From<Denial> for PartitionError {
    fn from(Denial { code, message }: Denial) -> Self {
        let is_unknown =
            matches!(code, ErrorCode::UnknownTopicId | ErrorCode::UnknownTopicOrPartition);
        Self::new(
            code,
            message.unwrap_or_else(|| {
                if is_unknown { "unknown topic" } else { code.message() }.to_owned()
            }),
        )
    }
}

impl From<BatchError> for PartitionError {
    fn from(error: BatchError) -> Self {
        Self::new(batch_error(&error), error.to_string())
    }
}

impl PartitionError {
    pub(super) fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), records: Vec::new(), is_too_costly: false }
    }
}

impl ProduceValidator<'_> {
    pub(super) fn check(
        &self,
        request: &ProduceRequest,
        topic: &TopicImage,
        index: i32,
        records: Option<Bytes>,
    ) -> Result<(PartitionHandle, ValidatedBatch), PartitionError> {
        if Acks::from_wire(request.acks).is_none() {
            let message = format!("invalid acks {}, must be -1, 0 or 1", request.acks);
            return Err(PartitionError::new(ErrorCode::InvalidRequiredAcks, message));
        }
        if topic.is_internal && self.context.client_id != ADMIN_CLIENT_ID {
            let message = format!("clients cannot write to the internal topic {}", topic.name);
            return Err(PartitionError::new(ErrorCode::InvalidTopicException, message));
        }
        if topic.is_internal {
            self.context.gate.check(Operation::ClusterAction, Resource::CLUSTER)?;
        }
        let partition = PartitionIndex(index);
        let name = TopicIdPartition { topic_id: topic.id, partition };
        let image = self.broker.metadata.load();
        let handle = leader_partition(&image, &self.broker.partitions, &name, -1).map_err(
            |code| match code {
                ErrorCode::NotLeaderOrFollower => {
                    self.note_rejection(&name, records.as_deref());
                    PartitionError::new(code, "this broker does not lead the partition")
                }
                code => PartitionError::new(code, "unknown partition"),
            },
        )?;
        let config = handle.config().ok_or_else(|| {
            self.note_rejection(&name, records.as_deref());
            let message = "this broker is starting and has not loaded the topic's configuration \
                           yet";
            PartitionError::new(ErrorCode::NotLeaderOrFollower, message)
        })?;
        if self.context.is_overdue {
            self.note_rejection(&name, records.as_deref());
            let message = "the batch was not written, because the user is far above its quota \
                           producer_byte_rate; send it again, or raise the quota";
            return Err(PartitionError::new(ErrorCode::RequestTimedOut, message));
        }
        if self.effort == Effort::Full && self.limits.decompressed_left.get() == 0 {
            // The batch may be valid, so the error is retriable. Each request makes progress.
            self.note_rejection(&name, records.as_deref());
            let message = "the earlier batches of the request decompress to too many bytes; send \
                           this batch again, and use smaller requests";
            return Err(PartitionError::new(ErrorCode::RequestTimedOut, message));
        }
        let batch = self.validate(request, records.unwrap_or_default(), &config)?;
        if topic.is_internal && batch.header.attributes.is_transactional() {
            // The coordinator of the partition would not know these records when their marker comes.
            let message =
                format!("clients cannot write transactions to the internal topic {}", topic.name);
            return Err(PartitionError::new(ErrorCode::InvalidTopicException, message));
        }
        Ok((handle, batch))
    }

    /// Reports a retriable rejection to the shard, so that later batches cannot pass this one.
    fn note_rejection(&self, partition: &TopicIdPartition, records: Option<&[u8]>) {
        if let Some(handle) = self.broker.partitions.get(partition)
            && let Some(Ok(header)) = records.map(BatchHeader::parse)
        {
            handle.note_rejection(
                header,
                self.context.gate.caller.owner(),
                ProduceError::NotLeader,
            );
        }
    }

    fn validate(
        &self,
        request: &ProduceRequest,
        records: Bytes,
        config: &LogConfig,
    ) -> Result<ValidatedBatch, PartitionError> {
        // Compression at a high level takes a hundred times as long as decompression.
        let received = BatchHeader::parse(&records).ok().and_then(|header| header.compression());
        let is_recompressed = config.compression.is_some_and(|own| Some(own) != received);
        let is_compressed = received.is_some_and(|codec| codec != Compression::None);
        if (is_recompressed && matches!(self.effort, Effort::None | Effort::Quick))
            || (is_compressed && self.effort == Effort::None)
        {
            return Err(PartitionError {
                is_too_costly: true,
                ..PartitionError::new(ErrorCode::RequestTimedOut, "")
            });
        }
        if records.is_empty() {
            let message = "a partition needs exactly one record batch, found none";
            return Err(PartitionError::new(ErrorCode::InvalidRecord, message));
        }
        let batch = self.decode(records, is_compressed, config).map_err(|error| match error {
            BatchError::Decompress(DecompressError::TooLarge { .. }) => {
                self.expansion_error(config)
            }
            error => error.into(),
        })?;
        let is_old = self.context.api_version < ZSTD_VERSION_MIN;
        if is_old && batch.compression() == Compression::Zstd {
            let message = "zstd needs version 7 of Produce";
            return Err(PartitionError::new(ErrorCode::UnsupportedCompressionType, message));
        }
        if batch.header.attributes.is_transactional() {
            check_transactional(request, &batch)?;
        }
        check_records(&batch, config, self.broker)?;
        let batch = match config.compression {
            Some(compression) if compression != batch.compression() => {
                self.recompress(&batch, compression, config)?
            }
            _ => batch,
        };
        // As in Kafka, the limit applies to the stored size, not to the received size.
        let size = batch.bytes.len();
        let size_max = config.max_message_bytes as usize;
        if size > size_max {
            let message =
                format!("the batch has {size} bytes, more than max.message.bytes of {size_max}");
            return Err(PartitionError::new(ErrorCode::MessageTooLarge, message));
        }
        Ok(batch)
    }

    /// The size to which a stored batch may expand, and the keys that raise it. Every reader of the
    /// batch needs this memory, so the owner of a topic cannot exceed what the broker allows.
    fn expansion_limit(&self, config: &LogConfig) -> (usize, &'static str) {
        let of_broker = broker_expansion_limit(self.broker);
        let of_topic = if self.is_part {
            usize::MAX
        } else {
            (config.max_message_bytes as usize).max(CompactionMemory::EXPANDED_BYTES_MIN)
        };
        match of_topic.cmp(&of_broker) {
            Ordering::Less => (of_topic, "max.message.bytes of the topic"),
            Ordering::Equal => (of_topic, "max.message.bytes and storage.compaction_bytes_max"),
            Ordering::Greater => (of_broker, "storage.compaction_bytes_max of the brokers"),
        }
    }

    /// The size to which this validator expands a batch.
    fn batch_bytes_max(&self, config: &LogConfig) -> usize {
        let (bytes_max, _) = self.expansion_limit(config);
        if self.effort == Effort::Full {
            bytes_max
        } else {
            bytes_max.min(ORDINARY_BATCH_BYTES_MAX)
        }
    }

    fn expansion_error(&self, config: &LogConfig) -> PartitionError {
        let (bytes_max, keys) = self.expansion_limit(config);
        let message = format!(
            "the batch decompresses to more than {bytes_max} bytes; send smaller batches, or \
             raise {keys}"
        );
        PartitionError {
            is_too_costly: true,
            ..PartitionError::new(ErrorCode::MessageTooLarge, message)
        }
    }

    /// Validates the format of a batch, and charges its decompression to the request.
    fn decode(
        &self,
        records: Bytes,
        is_compressed: bool,
        config: &LogConfig,
    ) -> Result<ValidatedBatch, BatchError> {
        let left = self.limits.decompressed_left.get();
        let batch_max = self.batch_bytes_max(config);
        // With a full effort, only its own size rejects a batch finally.
        let output_max = if self.effort == Effort::Full { batch_max } else { batch_max.min(left) };
        let decompress = DecompressLimits { output_max, ..DecompressLimits::STORED };
        let limits = ValidationLimits { decompress, origin: BatchOrigin::Client };
        let validated = validate_batch(records, &limits);
        let used = match &validated {
            Err(BatchError::Crc { .. }) => {
                self.broker.metrics.storage.crc_failed(CrcSource::Produce, 1);
                0
            }
            _ if !is_compressed => 0,
            Ok(batch) => batch.expanded_bytes,
            // The fault may be in the last byte.
            Err(_) => output_max,
        };
        self.limits.decompressed_left.set(left.saturating_sub(used));
        validated
    }

    fn recompress(
        &self,
        batch: &ValidatedBatch,
        compression: Compression,
        config: &LogConfig,
    ) -> Result<ValidatedBatch, PartitionError> {
        // A batch that arrives without compression has not met this limit yet.
        if batch.expanded_bytes > self.batch_bytes_max(config) {
            return Err(self.expansion_error(config));
        }
        let held = self.limits.recompressed.get();
        if held >= self.broker.config.limits.request_bytes_max.as_usize() {
            let message = "with the compression.type of its topics, the request exceeds \
                           limits.request_bytes_max; send smaller requests";
            return Err(PartitionError::new(ErrorCode::MessageTooLarge, message));
        }
        let mut batch = batch.recompressed(compression, config.compression_level, &limits())?;
        self.limits.recompressed.set(held + batch.bytes.len());
        batch.bytes = self.broker.memory.requests.hold_bytes(batch.bytes);
        Ok(batch)
    }
}

/// The size to which a stored batch of any topic may expand.
pub(super) fn broker_expansion_limit(broker: &Broker) -> usize {
    CompactionMemory::expanded_bytes_max(broker.config.storage.compaction_bytes_max.0)
}

fn check_transactional(
    request: &ProduceRequest,
    batch: &ValidatedBatch,
) -> Result<(), PartitionError> {
    if request.transactional_id.is_none() {
        let message = "transactional records need a transactional id";
        return Err(PartitionError::new(ErrorCode::TransactionalIdAuthorizationFailed, message));
    }
    if !batch.header.has_producer() {
        let message = "transactional records need a producer id";
        return Err(PartitionError::new(ErrorCode::InvalidRecord, message));
    }
    Ok(())
}

/// Checks the requirements of the topic for single records.
fn check_records(
    batch: &ValidatedBatch,
    config: &LogConfig,
    broker: &Broker,
) -> Result<(), PartitionError> {
    if config.cleanup.compact && batch.has_keyless {
        let message = "records of a compacted topic must have a key";
        let records = batch.keyless_indexes(&limits());
        return Err(PartitionError {
            records,
            ..PartitionError::new(ErrorCode::InvalidRecord, message)
        });
    }
    if config.message_timestamp_type == TimestampType::CreateTime {
        let range_at = |now: TimestampMs| {
            (
                TimestampMs(now.0.saturating_sub(config.message_timestamp_before_max_ms)),
                TimestampMs(now.0.saturating_add(config.message_timestamp_after_max_ms)),
            )
        };
        // The error is final, so both clocks must reject a record. After a machine was suspended, its
        // cluster time is the wrong one until the next heartbeat.
        let (least, most) = range_at(clock::wall());
        if batch.min_timestamp < least || batch.max_timestamp > most {
            let (least, most) = range_at(broker.metadata.now().wall);
            let records = batch.indexes_outside(&limits(), least, most);
            if !records.is_empty() {
                let message =
                    format!("a record's timestamp is outside the allowed range, {least} to {most}");
                return Err(PartitionError {
                    records,
                    ..PartitionError::new(ErrorCode::InvalidTimestamp, message)
                });
            }
        }
    }
    Ok(())
}

/// The limits for a batch that has passed validation.
fn limits() -> DecompressLimits {
    DecompressLimits::STORED
}
