//! The checkpoint of a shard. It contains, for each log, the position up to which its segments are
//! synced.
//!
//! It limits what a restart reads: the journal after `sequence`, and the batches of each log after
//! its recorded position. It also contains state that would otherwise have to be rebuilt from older
//! batches: the producers, and epochs that are not in the partition's state file.
//!
//! No other broker can supply it, so there are two copies. A checkpoint is durable once both are
//! written. Until then the previous one stays valid, so a start can use either copy.

use std::io;

use varve_protocol::vocabulary::{BrokerEpoch, LeaderEpoch, TopicIdPartition};

use crate::config::ShardId;
use crate::disk::{Disk, is_unreadable, read_file, replace_unsynced};
use crate::format::doubt::Doubt;
use crate::format::epochs::{EpochCache, EpochStart};
use crate::format::fields::{
    EnvelopeError, FieldError, FieldReader, FieldWriter, open_envelope, seal_envelope,
};
use crate::format::layout::{checkpoint_files, shard_dir};
use crate::format::max_timestamp::MaxTimestamp;
use crate::producers::ProducerStates;

const MAGIC: [u8; 8] = *b"VRVCHKPT";
const VERSION: u32 = 5;
/// The value in the file if a log has no high watermark.
const NO_HIGH_WATERMARK: i64 = -1;
/// The maximum size of a checkpoint file.
pub(crate) const FILE_BYTES_MAX: u64 = 1 << 30;

/// The location of a log's producer states.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum RecordedProducers {
    /// In the checkpoint, as of the record's end offset.
    Inline(ProducerStates),
    /// In the snapshot file of the record's end offset.
    Snapshot,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LogRecord {
    pub(crate) tp: TopicIdPartition,
    pub(crate) generation: u32,
    pub(crate) log_start: i64,
    /// The base offset of the active segment.
    pub(crate) active_base: i64,
    /// The active segment is synced up to this position, and all older segments are synced
    /// completely.
    pub(crate) position: u64,
    /// The offset at `position`.
    pub(crate) end_offset: i64,
    /// Everything below this offset is known to be durable. In the file, it is the end offset.
    pub(crate) durable_end: i64,
    /// The last high watermark that the log received, if any. It may have advanced since.
    pub(crate) high_watermark: Option<i64>,
    /// The checksum of the headers before `position`.
    pub(crate) headers_crc: u32,
    pub(crate) max_timestamp: MaxTimestamp,
    /// See [`Seal::first_append_ms`](crate::format::segment_header::Seal::first_append_ms).
    pub(crate) first_append_ms: Option<i64>,
    /// See [`Seal::newest_ms`](crate::format::segment_header::Seal::newest_ms).
    pub(crate) newest_ms: Option<i64>,
    pub(crate) doubt: Option<Doubt>,
    pub(crate) confirmed_epoch: Option<LeaderEpoch>,
    /// The newest epoch that only the partition's state file contains. It shows that the file is
    /// missing or out of date.
    pub(crate) saved_epoch: Option<EpochStart>,
    /// Epochs that are not in the partition's state file.
    pub(crate) epochs: Vec<EpochStart>,
    pub(crate) producers: RecordedProducers,
}

/// The content of the file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Checkpoint {
    /// The checkpoint covers journal entries up to this sequence.
    pub(crate) sequence: u64,
    /// Higher than every generation that was ever assigned.
    pub(crate) next_generation: u32,
    /// The number of shards in the data directory.
    pub(crate) shard_count: u32,
    pub(crate) lineage: Lineage,
    /// The doubt that a log gets if it is not in `logs`.
    pub(crate) doubt: Option<Doubt>,
    pub(crate) logs: Vec<LogRecord>,
}

/// Tells a checkpoint from older ones, and from those of other shards.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Lineage {
    pub(crate) shard: ShardId,
    /// Higher than in every earlier checkpoint of the shard.
    pub(crate) number: u64,
    /// The epoch of the broker that wrote it.
    pub(crate) broker_epoch: Option<BrokerEpoch>,
}

/// What the two files of a shard contain.
#[derive(Debug)]
pub(crate) struct CheckpointCopies {
    pub(crate) newest: Option<Checkpoint>,
    /// The files that cannot be used, and why.
    pub(crate) faults: Vec<(String, CheckpointError)>,
    /// Both files contain `newest`.
    pub(crate) are_equal: bool,
}

/// Encodes the file log by log, so that the state is not copied a second time.
pub(crate) struct CheckpointEncoder {
    body: FieldWriter,
    count_at: usize,
    count: usize,
}

impl CheckpointEncoder {
    /// Encodes all fields of `head` except for its logs.
    pub(crate) fn new(head: &Checkpoint) -> Self {
        let Lineage { shard, number, broker_epoch } = head.lineage;
        let mut body = FieldWriter::default();
        body.u64(head.sequence).u32(head.next_generation).u32(head.shard_count);
        body.u32(shard.0)
            .u64(number)
            .i64(BrokerEpoch::to_wire(broker_epoch))
            .u8(Doubt::encode(head.doubt));
        let count_at = body.bytes.len();
        body.u32(0);
        Self { body, count_at, count: 0 }
    }

    pub(crate) fn push(&mut self, log: &LogRecord) {
        self.count += 1;
        let body = &mut self.body;
        body.partition(&log.tp).u32(log.generation).i64(log.log_start);
        body.i64(log.active_base).u64(log.position).i64(log.end_offset);
        body.i64(log.durable_end).i64(log.high_watermark.unwrap_or(NO_HIGH_WATERMARK));
        body.u32(log.headers_crc).i64(log.max_timestamp.stored());
        body.optional_i64(log.first_append_ms).optional_i64(log.newest_ms);
        body.u8(Doubt::encode(log.doubt)).i32(log.confirmed_epoch.map_or(-1, |epoch| epoch.0));
        EpochCache::encode(log.saved_epoch.as_slice(), body);
        EpochCache::encode(&log.epochs, body);
        match &log.producers {
            RecordedProducers::Inline(producers) => {
                body.u8(3);
                producers.encode_body(body);
            }
            RecordedProducers::Snapshot => {
                body.u8(2);
            }
        }
    }

    pub(crate) fn finish(mut self) -> Vec<u8> {
        let count = u32::try_from(self.count).expect("a shard has fewer than 2^32 logs");
        self.body.bytes[self.count_at..self.count_at + 4].copy_from_slice(&count.to_be_bytes());
        seal_envelope(MAGIC, VERSION, &self.body.bytes)
    }
}

/// Why a copy of the checkpoint cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CheckpointError {
    #[error("the file is missing")]
    Missing,
    #[error("the file belongs to shard {0}")]
    OtherShard(ShardId),
    #[error("the file is from a time with {0} shards")]
    OtherShardCount(u32),
    /// The file is intact.
    #[error("a newer version of varve wrote the file, in version {0}")]
    Newer(u32),
    #[error(transparent)]
    Envelope(#[from] EnvelopeError),
    #[error(transparent)]
    Unreadable(io::Error),
}

impl From<FieldError> for CheckpointError {
    fn from(error: FieldError) -> Self {
        Self::Envelope(error.into())
    }
}

impl Checkpoint {
    /// Reads both copies of the shard's checkpoint.
    ///
    /// # Errors
    /// An error of the disk that does not show damage.
    pub(crate) fn load<D: Disk>(disk: &D, shard: ShardId) -> io::Result<CheckpointCopies> {
        let mut valid = Vec::new();
        let mut faults = Vec::new();
        for path in checkpoint_files(shard) {
            let copy = match read_file(disk, &path, FILE_BYTES_MAX) {
                Ok(file) => Self::decode(&file).and_then(|copy| match copy.lineage.shard {
                    other if other != shard => Err(CheckpointError::OtherShard(other)),
                    _ => Ok(copy),
                }),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    Err(CheckpointError::Missing)
                }
                Err(error) if is_unreadable(&error) => Err(CheckpointError::Unreadable(error)),
                Err(error) => return Err(error),
            };
            match copy {
                Ok(copy) => valid.push(copy),
                Err(error) => faults.push((path, error)),
            }
        }
        let are_equal = matches!(&valid[..], [one, other] if one.lineage == other.lineage);
        let newest = valid.into_iter().max_by_key(|copy| copy.lineage.number);
        Ok(CheckpointCopies { newest, faults, are_equal })
    }

    /// Writes both copies of an encoded checkpoint. They are durable on return.
    pub(crate) fn store<D: Disk>(disk: &D, shard: ShardId, encoded: &[u8]) -> io::Result<()> {
        for path in checkpoint_files(shard) {
            replace_unsynced(disk, &path, &[encoded])?;
        }
        disk.sync_dir(&shard_dir(shard))
    }

    pub(crate) fn decode(file: &[u8]) -> Result<Self, CheckpointError> {
        let body = match open_envelope(MAGIC, VERSION, file) {
            Err(EnvelopeError::Version { found, .. }) if found > VERSION => {
                // A flipped bit in the version is corruption.
                open_envelope(MAGIC, found, file)?;
                return Err(CheckpointError::Newer(found));
            }
            body => body?,
        };
        let mut reader = FieldReader::new(body);
        let sequence = reader.counter()?;
        let next_generation = reader.generation()?;
        let shard_count = reader.u32()?;
        let lineage = Lineage {
            shard: ShardId(reader.u32()?),
            number: reader.counter()?,
            broker_epoch: BrokerEpoch::from_wire(reader.i64()?),
        };
        let doubt = Doubt::decode(&mut reader)?;
        let count = reader.count(20 + 4 + 8 + 8 + 8 + 8 + 8 + 8 + 4 + 8 + 8 + 4 + 1)?;
        let mut logs = Vec::with_capacity(count);
        for _ in 0..count {
            logs.push(decode_log(&mut reader)?);
        }
        reader.end()?;
        Ok(Self { sequence, next_generation, shard_count, lineage, doubt, logs })
    }
}

fn decode_log(reader: &mut FieldReader<'_>) -> Result<LogRecord, FieldError> {
    Ok(LogRecord {
        tp: reader.partition()?,
        generation: reader.generation()?,
        log_start: reader.i64()?,
        active_base: reader.i64()?,
        position: reader.u64()?,
        end_offset: reader.i64()?,
        durable_end: reader.i64()?,
        high_watermark: Some(reader.i64()?).filter(|offset| *offset != NO_HIGH_WATERMARK),
        headers_crc: reader.u32()?,
        max_timestamp: MaxTimestamp::from_stored(reader.i64()?),
        first_append_ms: reader.optional_i64()?,
        newest_ms: reader.optional_i64()?,
        doubt: Doubt::decode(reader)?,
        confirmed_epoch: Some(LeaderEpoch(reader.i32()?)).filter(|epoch| epoch.0 >= 0),
        saved_epoch: EpochCache::decode(reader)?.pop(),
        epochs: EpochCache::decode(reader)?,
        producers: match reader.u8()? {
            2 => RecordedProducers::Snapshot,
            3 => RecordedProducers::Inline(ProducerStates::decode_body(reader)?),
            _ => return Err(reader.error()),
        },
    })
}

#[cfg(test)]
mod tests {
    use varve_protocol::vocabulary::{PartitionIndex, TopicId};

    use super::*;

    #[test]
    fn a_checkpoint_is_read_unless_its_version_is_newer() {
        let tp = TopicIdPartition { topic_id: TopicId(5), partition: PartitionIndex(2) };
        let record = LogRecord {
            tp,
            generation: 3,
            log_start: 10,
            active_base: 20,
            position: 5_000,
            end_offset: 30,
            durable_end: 30,
            high_watermark: Some(25),
            headers_crc: 77,
            max_timestamp: MaxTimestamp::from_stored(-1),
            first_append_ms: Some(1_000),
            newest_ms: Some(2_000),
            doubt: None,
            confirmed_epoch: None,
            saved_epoch: None,
            epochs: Vec::new(),
            producers: RecordedProducers::Snapshot,
        };
        let mut encoder = CheckpointEncoder::new(&Checkpoint {
            sequence: 9,
            next_generation: 4,
            shard_count: 1,
            lineage: Lineage { shard: ShardId(0), number: 1, broker_epoch: Some(BrokerEpoch(3)) },
            doubt: None,
            logs: Vec::new(),
        });
        encoder.push(&record);
        let file = encoder.finish();
        assert_eq!(Checkpoint::decode(&file).unwrap().logs, [record]);
        let newer = seal_envelope(MAGIC, VERSION + 1, &[]);
        assert!(matches!(Checkpoint::decode(&newer), Err(CheckpointError::Newer(_))));
    }
}
