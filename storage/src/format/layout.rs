//! The names of files and directories. FORMAT.md describes them.

use varve_protocol::vocabulary::{Offset, PartitionIndex, TopicIdPartition};

use crate::config::ShardId;
use crate::format::fields::{GENERATION_MAX, topic_bytes, topic_from};

/// The directory with the partitions of all shards.
pub(crate) const PARTITIONS_DIR: &str = "p";
/// Contains the format version of the data directory.
pub const FORMAT_FILE: &str = "varve.format";
/// Contains the checkpoints of all shards while their number changes.
pub(crate) const RESHARD_FILE: &str = "reshard";
/// Locked while a process uses the data directory.
pub(crate) const LOCK_FILE: &str = "lock";
/// The suffix of a deleted partition's directory, until its files are removed.
pub(crate) const DELETED_SUFFIX: &str = ".deleted";
/// The suffix of a segment that has left its log, until no reader uses it.
pub(crate) const DISCARDED_SUFFIX: &str = ".void";
/// Contains the log start and the leader epochs of a partition.
pub(crate) const STATE_FILE: &str = "partition.state";
/// Contains what has changed in the producers of a partition since their last snapshot.
pub(crate) const PRODUCER_CHANGES_FILE: &str = "producers.changes";
/// Names the topic of a partition, and its settings.
pub(crate) const LABEL_FILE: &str = "label";
/// The directory with the data that was set aside; see [`SetAside`](crate::SetAside).
pub const SET_ASIDE_DIR: &str = "set-aside";
/// An empty file in the directory of an entry log: an operator has restored the log from a backup.
pub const RESTORED_FILE: &str = "restored";
/// An empty file in the data directory: a broker with another data directory has taken over.
pub const REPLACED_FILE: &str = "replaced";
/// The names of the two copies of a shard's checkpoint.
pub(crate) const CHECKPOINT_FILES: [&str; 2] = ["checkpoint", "checkpoint-copy"];

pub(crate) fn shard_dir(shard: ShardId) -> String {
    format!("shard-{shard}")
}

pub(crate) fn parse_shard_dir(name: &str) -> Option<ShardId> {
    name.strip_prefix("shard-")?.parse().ok().map(ShardId)
}

pub(crate) fn journal_file(shard: ShardId, number: usize) -> String {
    format!("shard-{shard}/journal-{number}")
}

pub(crate) fn is_journal_name(name: &str) -> bool {
    name.starts_with("journal-")
}

pub(crate) fn checkpoint_files(shard: ShardId) -> [String; 2] {
    CHECKPOINT_FILES.map(|name| format!("shard-{shard}/{name}"))
}

/// The name of a partition's directory, without `p/`.
pub(crate) fn partition_name(tp: &TopicIdPartition) -> String {
    partition_dir(tp).split_off(PARTITIONS_DIR.len() + 1)
}

pub(crate) fn partition_dir(tp: &TopicIdPartition) -> String {
    use std::fmt::Write;
    let mut name = String::with_capacity(48);
    name.push_str(PARTITIONS_DIR);
    name.push('/');
    for byte in topic_bytes(tp.topic_id) {
        write!(name, "{byte:02x}").expect("writing to a string cannot fail");
    }
    write!(name, "-{}", tp.partition.0).expect("writing to a string cannot fail");
    name
}

/// The partition that a directory name (without `p/`) belongs to.
pub(crate) fn parse_partition_dir(name: &str) -> Option<TopicIdPartition> {
    let (topic, partition) = name.split_once('-')?;
    if topic.len() != 32 || !topic.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return None;
    }
    let topic = u128::from_str_radix(topic, 16).ok()?;
    let partition: i32 = partition.parse().ok()?;
    let tp = TopicIdPartition {
        topic_id: topic_from(topic.to_be_bytes()),
        partition: PartitionIndex(partition),
    };
    (partition_dir(&tp).strip_prefix("p/") == Some(name)).then_some(tp)
}

/// The log and the generation in the name of a deleted log's directory.
pub(crate) fn parse_deleted_dir(name: &str) -> Option<(TopicIdPartition, u32)> {
    let (log, rest) = name.split_at(name.find('.')?);
    let generation = rest.strip_prefix(DELETED_SUFFIX)?;
    let generation = generation.trim_start_matches('-').parse().unwrap_or(0);
    let generation = if generation > GENERATION_MAX { 0 } else { generation };
    Some((parse_partition_dir(log)?, generation))
}

/// The partition whose log is in `dir`. `None` for other directories.
pub(crate) fn partition_of_dir(dir: &str) -> Option<TopicIdPartition> {
    parse_partition_dir(dir.rsplit('/').next()?)
}

pub(crate) fn segment_name(base_offset: i64) -> String {
    format!("{base_offset:020}.log")
}

/// The base offset in the name of a segment, also of a discarded or an unfinished one.
pub(crate) fn parse_segment_copy(name: &str) -> Option<Offset> {
    name.split_once(".log")?.0.parse().ok().map(Offset)
}

/// The index file that belongs to a segment file.
pub(crate) fn index_path(segment_path: &str) -> String {
    format!("{}.index", segment_path.strip_suffix(".log").unwrap_or(segment_path))
}

/// The file with space for the next segment. Its name contains the log's first generation. So a job
/// for a deleted log does not change the file of the partition's next log.
pub(crate) fn prepared_name(first_generation: u32) -> String {
    format!("segment-{first_generation}.prepared")
}

pub(crate) fn snapshot_name(offset: i64) -> String {
    format!("{offset:020}.snapshot")
}

/// The offset in a file name such as `00000000000000000042.log`.
pub(crate) fn parse_offset_name(name: &str, extension: &str) -> Option<i64> {
    let digits = name.strip_suffix(extension)?.strip_suffix('.')?;
    if digits.len() != 20 || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    digits.parse().ok()
}

/// The shard that a partition's log belongs to. Partitions of one topic spread evenly.
pub(crate) fn shard_of(tp: &TopicIdPartition, shard_count: u32) -> ShardId {
    // FNV-1a of the topic id. This must never change, because it determines the journal of each
    // log.
    let mut hash: u64 = 0xcbf2_9ce4_8422_2325;
    for byte in topic_bytes(tp.topic_id) {
        hash = (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    }
    let partition = u64::from(tp.partition.0.unsigned_abs());
    let shard = (hash >> 32).wrapping_add(partition) % u64::from(shard_count.max(1));
    ShardId(u32::try_from(shard).expect("smaller than a 32-bit count"))
}
