//! The names and the encodings of objects. FORMAT.md describes every byte.

use bytes::Bytes;
use varve_protocol::codec::{Message, Reader, Writer, message};
use varve_protocol::messages::commit_remote_logs::ObjectId;
use varve_protocol::vocabulary::{
    LeaderEpoch, Offset, PartitionIndex, ProducerEpoch, ProducerId, TimestampMs, TopicId,
    TopicIdPartition,
};
use varve_storage::{open_envelope, seal_envelope};

pub(crate) const PARTITIONS: &str = "p";
pub(crate) const BACKUPS: &str = "backup";
/// Backups that an operator has given up. Nothing reads or deletes them.
pub(crate) const RETIRED: &str = "retired";
/// See [`crate::ownership`].
pub(crate) const MARK: &str = "owner";
/// See [`crate::origins`].
pub(crate) const ORIGINS: &str = "origins";
pub(crate) const SEGMENT: &str = "segment";
pub(crate) const PAGE: &str = "page";
pub(crate) const MANIFEST: &str = "manifest";
const VERSION: u32 = 1;

message! {
    /// The segments of a partition, oldest first. A page is a manifest with nothing but segments.
    pub struct Manifest, versions 0..=0, flexible 0 {
        id: ObjectId = ObjectId::default(), 0..;
        /// They list the segments before `segments`.
        pages: Vec<Extent> = Vec::new(), 0..;
        /// Invariant: each starts where the one before it ends.
        segments: Vec<Extent> = Vec::new(), 0..;
        epochs: Vec<EpochStart> = Vec::new(), 0..;
        /// The transactions whose markers come after the last segment.
        open: Vec<OpenTransaction> = Vec::new(), 0..;
        /// Of a copy: it may lack the tombstones and markers below this offset, and needs none of them.
        cleaned_end: Offset = Offset(0), 0..;
    } tagged {
        // Encoded `ProducerHistory` of all segments. A copy has none.
        0 => producers: Bytes = Bytes::new(), 0..;
    }

    #[derive(Copy, Eq)]
    pub struct OpenTransaction, versions 0..=0, flexible 0 {
        producer_id: ProducerId = ProducerId(-1), 0..;
        producer_epoch: ProducerEpoch = ProducerEpoch(0), 0..;
        is_commit: bool = false, 0..;
    }

    /// Describes a segment, or all segments of a page.
    #[derive(Copy, Eq)]
    pub struct Extent, versions 0..=0, flexible 0 {
        id: ObjectId = ObjectId::default(), 0..;
        start: Offset = Offset(0), 0..;
        end: Offset = Offset(0), 0..;
        /// The size of the batches. The index of a segment follows them.
        size_bytes: u64 = 0, 0..;
        index_bytes: u64 = 0, 0..;
        /// The latest timestamp of a record; the lowest number if there is no record.
        max_timestamp: TimestampMs = TimestampMs(i64::MIN), 0..;
        /// The time from which retention counts.
        newest: TimestampMs = TimestampMs(0), 0..;
    }

    #[derive(Copy, Eq)]
    pub struct EpochStart, versions 0..=0, flexible 0 {
        epoch: LeaderEpoch = LeaderEpoch(0), 0..;
        start: Offset = Offset(0), 0..;
    }

    /// The end of a segment.
    pub struct Index, versions 0..=0, flexible 0 {
        id: ObjectId = ObjectId::default(), 0..;
        /// Invariant: they cover the offsets and the batches of the segment.
        blocks: Vec<BlockEntry> = Vec::new(), 0..;
        /// All aborted transactions with a record or their marker in the segment.
        aborted: Vec<AbortedEntry> = Vec::new(), 0..;
    }

    /// Whole batches that are downloaded together.
    #[derive(Copy, Eq)]
    pub struct BlockEntry, versions 0..=0, flexible 0 {
        start: Offset = Offset(0), 0..;
        end: Offset = Offset(0), 0..;
        position: u64 = 0, 0..;
        size_bytes: u64 = 0, 0..;
        max_timestamp: TimestampMs = TimestampMs(i64::MIN), 0..;
        /// CRC-32C. It also covers the bytes that the checksum of a batch leaves out.
        crc: i32 = 0, 0..;
    }

    #[derive(Copy, Eq)]
    pub struct AbortedEntry, versions 0..=0, flexible 0 {
        producer_id: ProducerId = ProducerId(-1), 0..;
        first_offset: Offset = Offset(0), 0..;
        marker_offset: Offset = Offset(0), 0..;
    }

    /// The metadata of a cluster at one moment, with the pointers of all partitions.
    pub struct Backup, versions 0..=0, flexible 0 {
        /// As in its name. The first backup has 1.
        number: u64 = 0, 0..;
        cluster_id: String = String::new(), 0..;
        /// See [`varve_metadata::record::BucketRecord::sequence`].
        sequence: u64 = 0, 0..;
        written_at: TimestampMs = TimestampMs(0), 0..;
        snapshot: Bytes = Bytes::new(), 0..;
        /// If a restore has written it to take over the bucket: the backup whose time and snapshot it has. Otherwise 0.
        copy_of: u64 = 0, 0..;
    }
}

impl Index {
    /// The blocks with records from `offset` on.
    pub(crate) fn blocks_from(&self, offset: Offset) -> &[BlockEntry] {
        &self.blocks[self.blocks.partition_point(|block| block.end <= offset)..]
    }
}

/// An object, or a part of one, in the envelope of varve's small files.
pub(crate) trait Sealed: Message {
    const MAGIC: [u8; 8];

    fn seal(&self) -> Bytes {
        let mut body = Writer::new();
        Message::encode(self, &mut body, 0).expect("its only string is the ID of a cluster");
        seal_envelope(Self::MAGIC, VERSION, &body.into_bytes()).into()
    }

    fn open(bytes: &Bytes) -> Result<Self, String> {
        let body = open_envelope(Self::MAGIC, VERSION, bytes).map_err(|error| error.to_string())?;
        Message::decode(&mut Reader::new(bytes.slice_ref(body)), 0)
            .map_err(|error| error.to_string())
    }
}

impl Sealed for Manifest {
    const MAGIC: [u8; 8] = *b"VRVRMANI";
}

impl Sealed for Index {
    const MAGIC: [u8; 8] = *b"VRVRINDX";
}

impl Sealed for Backup {
    const MAGIC: [u8; 8] = *b"VRVBCKUP";
}

/// The directory with the objects of a partition.
#[must_use]
pub fn directory_of(name: &TopicIdPartition) -> String {
    format!("{PARTITIONS}/{:032x}-{}", name.topic_id.0, name.partition.0)
}

/// `None` for a name that varve does not create.
pub(crate) fn parse_directory(text: &str) -> Option<TopicIdPartition> {
    let (topic, partition) = text.split_once('-')?;
    let topic_id = TopicId(u128::from_str_radix(topic, 16).ok()?);
    let name = TopicIdPartition { topic_id, partition: PartitionIndex(partition.parse().ok()?) };
    (directory_of(&name) == format!("{PARTITIONS}/{text}")).then_some(name)
}

pub(crate) fn object_path(name: &TopicIdPartition, id: ObjectId, kind: &str) -> String {
    format!("{}/{:020}-{:016x}.{kind}", directory_of(name), id.version, id.nonce)
}

/// `None` for a name that varve does not create.
pub(crate) fn parse_object(text: &str) -> Option<ObjectId> {
    let ((version, nonce), kind) =
        text.split_once('.').and_then(|(id, kind)| Some((id.split_once('-')?, kind)))?;
    let id =
        ObjectId { version: version.parse().ok()?, nonce: u64::from_str_radix(nonce, 16).ok()? };
    [SEGMENT, PAGE, MANIFEST].contains(&kind).then_some(id)
}

pub(crate) fn backup_path(number: u64) -> String {
    format!("{BACKUPS}/{number:020}")
}

/// The extents with records from `offset` on.
pub(crate) fn from_offset(extents: &[Extent], offset: Offset) -> &[Extent] {
    &extents[extents.partition_point(|extent| extent.end <= offset)..]
}
