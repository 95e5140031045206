//! The metadata records of cluster versions 4 to 7 that differ from those of version 9.

use bytes::Bytes;
use varve_metadata::record::{BucketRecord, RemoteLogRecord, StoredRecord};
use varve_metadata::{ApplyError, MetadataImage, batch_version, decode_batch};
use varve_protocol::codec::{DecodeError, Message, NEVER, Reader, Writer, message};
use varve_protocol::messages::commit_remote_logs::{ObjectId, RemoteLog};
use varve_protocol::release::{ClusterVersion, NewerVersion};
use varve_protocol::vocabulary::{LeaderEpoch, Offset, PartitionIndex, TimestampMs, TopicId};
use varve_storage::MIGRATED_VERSIONS;

message! {
    /// The same in all versions.
    pub struct Batch, versions 0..=0, flexible NEVER {
        version: ClusterVersion = ClusterVersion::FIRST, 0..;
        records: Vec<StoredRecord> = Vec::new(), 0..;
    }

    /// Kind 26.
    pub struct FormerPointer, versions 0..=0, flexible NEVER {
        topic_id: TopicId = TopicId::ZERO, 0..;
        partition: PartitionIndex = PartitionIndex(0), 0..;
        manifest_version: u64 = 0, 0..;
        manifest_nonce: u64 = 0, 0..;
        log_start: Offset = Offset(0), 0..;
        end: Offset = Offset(0), 0..;
        end_epoch: LeaderEpoch = LeaderEpoch(-1), 0..;
        size_bytes: u64 = 0, 0..;
        lost_start: Offset = Offset(0), 0..;
        lost_end: Offset = Offset(0), 0..;
        marker_count: i32 = 0, 0..;
        is_copy: bool = false, 0..;
        replaced_at: TimestampMs = TimestampMs(0), 0..;
    }

    /// Kind 27.
    pub struct FormerBucket, versions 0..=0, flexible NEVER {
        sequence: u64 = 0, 0..;
        owned_url: String = String::new(), 0..;
        problem: String = String::new(), 0..;
        upload_requests: u64 = 0, 0..;
        restored_from: u64 = 0, 0..;
        newest_backup: u64 = 0, 0..;
    }
}

/// Why a batch of metadata records cannot be converted.
#[derive(Debug, thiserror::Error)]
pub enum BatchError {
    #[error("no release has written cluster version {0}; use the build that wrote it")]
    Unreleased(ClusterVersion),
    #[error(transparent)]
    Newer(#[from] NewerVersion),
    #[error("{0}; the metadata is damaged, or an unreleased build wrote it")]
    Invalid(#[from] varve_metadata::DecodeError),
    #[error("the metadata log is inconsistent: {0}")]
    Apply(#[from] ApplyError),
}

/// Returns a batch of metadata records in a layout that a broker reads, and applies it to `image`.
/// A batch that has such a layout stays as it is.
pub(crate) fn convert_batch(batch: &Bytes, image: &mut MetadataImage) -> Result<Bytes, BatchError> {
    let version = batch_version(batch).unwrap_or_default();
    version.check(ClusterVersion::NEWEST)?;
    let converted = if version >= ClusterVersion::FIRST {
        batch.clone()
    } else if MIGRATED_VERSIONS.contains(&version) {
        let Batch { records, .. } = decode(batch, varve_metadata::DecodeError::Batch)?;
        let records = records.into_iter().map(convert_record).collect::<Result<_, _>>()?;
        encode(&Batch { version: ClusterVersion::FIRST, records })
    } else {
        return Err(BatchError::Unreleased(version));
    };
    image.apply_all(&decode_batch(&converted)?)?;
    Ok(converted)
}

fn convert_record(record: StoredRecord) -> Result<StoredRecord, varve_metadata::DecodeError> {
    const FALSE: &[u8] = &[0];
    const ABSENT_FLAG: &[u8] = &[0xff];
    const EMPTY_STRING: &[u8] = &[0; 2];
    const EMPTY_LIST: &[u8] = &[0; 4];
    const ABSENT_LIST: &[u8] = &[0xff; 4];
    let StoredRecord { kind, version, body } = record;
    let invalid = |source| varve_metadata::DecodeError::Record { kind, source };
    let append = |fields: &[&[u8]]| Bytes::from([&body[..], &fields.concat()].concat());
    let body = match (kind, version) {
        // A partition, and a change of one: the user's choice of replicas, and a due handover.
        (4, 0) => append(&[EMPTY_LIST, FALSE]),
        (5, 0) => append(&[ABSENT_LIST, ABSENT_FLAG]),
        // A change of a broker: whether a failed disk causes its shutdown.
        (10, 0) => append(&[FALSE]),
        // A cause: the principal and the address of the client.
        (14, 0) => append(&[EMPTY_STRING, EMPTY_STRING]),
        // A setting of a group: its owner.
        (25, 0) => append(&[EMPTY_STRING]),
        (26, 0) => encode(&convert_pointer(&decode(&body, invalid)?)),
        (27, 0) => encode(&convert_bucket(decode(&body, invalid)?)),
        (1..=24, 0) => body,
        _ => return Err(varve_metadata::DecodeError::UnknownRecord { kind, version }),
    };
    Ok(StoredRecord { kind, version, body })
}

/// Only tiered topics had pointers, so none is a backup.
fn convert_pointer(former: &FormerPointer) -> RemoteLogRecord {
    let log = RemoteLog {
        manifest: ObjectId { version: former.manifest_version, nonce: former.manifest_nonce },
        log_start: former.log_start,
        end: former.end,
        end_epoch: (former.end_epoch.0 >= 0).then_some(former.end_epoch),
        size_bytes: former.size_bytes,
        lost_start: former.lost_start,
        lost_end: former.lost_end,
        marker_count: former.marker_count,
        replaced_at: former.replaced_at,
        ..RemoteLog::default()
    };
    let log = if former.is_copy { log.into_copy() } else { log.into_tier() };
    RemoteLogRecord { topic_id: former.topic_id, partition: former.partition, log }
}

/// Without a cut, the uploaded offsets of groups stand for the first one.
fn convert_bucket(former: FormerBucket) -> BucketRecord {
    BucketRecord {
        sequence: former.sequence,
        owned_url: former.owned_url,
        problem: former.problem,
        upload_requests: former.upload_requests,
        restored_from: former.restored_from,
        newest_backup: former.newest_backup,
        ..BucketRecord::default()
    }
}

fn decode<M: Message>(
    bytes: &Bytes,
    invalid: impl FnOnce(DecodeError) -> varve_metadata::DecodeError,
) -> Result<M, varve_metadata::DecodeError> {
    let mut reader = Reader::new(bytes.clone());
    let message = Message::decode(&mut reader, 0).map_err(invalid)?;
    match reader.remaining() {
        0 => Ok(message),
        count => Err(varve_metadata::DecodeError::TrailingBytes(count)),
    }
}

fn encode(message: &impl Message) -> Bytes {
    let mut writer = Writer::new();
    Message::encode(message, &mut writer, 0).expect("each field was decoded from such bytes");
    writer.into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_that_no_release_has_written_is_rejected() {
        let convert = |version, kind, body: &'static [u8]| {
            let records = vec![StoredRecord { kind, version: 0, body: Bytes::from_static(body) }];
            let batch = encode(&Batch { version: ClusterVersion(version), records });
            convert_batch(&batch, &mut MetadataImage::default())
        };
        // A time and an empty reason, and the same with an empty principal and address.
        assert_eq!(convert(7, 14, &[0; 10]).unwrap(), convert(9, 14, &[0; 14]).unwrap());
        assert!(matches!(convert(7, 14, &[0; 14]), Err(BatchError::Invalid(_))));
        assert!(matches!(convert(7, 14, &[0; 9]), Err(BatchError::Invalid(_))));
        assert!(matches!(convert(7, 28, &[0; 8]), Err(BatchError::Invalid(_))));
        assert!(matches!(convert(8, 14, &[0; 10]), Err(BatchError::Unreleased(_))));
        assert!(matches!(convert(i16::MAX, 14, &[0; 14]), Err(BatchError::Newer(_))));
    }
}
