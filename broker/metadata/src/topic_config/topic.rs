//! The topic configurations: all of Kafka 4.4, and varve's own.

use super::definition::{ConfigDefinition, ConfigKind, ConfigScope, Support, Validator};

/// Kafka's hidden key for segments below 1 MiB. DescribeConfigs returns it only if it is set.
pub const INTERNAL_SEGMENT_BYTES: &str = "internal.segment.bytes";

/// Returns the definition of a topic configuration, including the hidden one.
#[must_use]
pub fn topic_config(name: &str) -> Option<&'static ConfigDefinition> {
    if name == INTERNAL_SEGMENT_BYTES {
        return Some(&INTERNAL_SEGMENT);
    }
    TOPIC_CONFIGS
        .binary_search_by(|definition| definition.name.cmp(name))
        .ok()
        .map(|index| &TOPIC_CONFIGS[index])
}

/// Whether the brokers reject operations that remove records of a topic.
pub const DELETION_PROTECTION: &str = "deletion.protection";
/// Whether a topic rejects new records.
pub const READ_ONLY: &str = "read.only";
/// Whether a topic is tiered.
pub const REMOTE_ENABLE: &str = "remote.storage.enable";
/// Whether the bucket gets a copy of a topic that is not tiered.
pub const BACKUP_ENABLE: &str = "backup.enable";
/// The default of [`BACKUP_ENABLE`] in the cluster.
pub const BACKUP_DEFAULT: &str = "log.backup.enable";
/// Whether a tiered topic has stopped its uploads.
pub const REMOTE_COPY_DISABLE: &str = "remote.log.copy.disable";
/// Whether uploads and loads give up corrupt or missing data.
pub const REMOTE_SKIP_DAMAGED: &str = "remote.skip.damaged.enable";
/// The key that keeps retention from deleting the records of a topic.
pub const RETENTION_PAUSED: &str = "retention.paused";
/// How long an operation can be undone.
pub const UNDO_RETENTION: &str = "undo.retention.ms";

const ALWAYS_SYNCED: Support =
    Support::Ignored("every group commit is synced unless write.caching is set");
const NO_UPLOAD_DELAY: Support = Support::Ignored("varve does not delay uploads");
const LONG_MAX: &str = "9223372036854775807";

const fn long(
    name: &'static str,
    default: &'static str,
    least: i64,
    synonym: Option<&'static str>,
    documentation: &'static str,
) -> ConfigDefinition {
    ConfigDefinition {
        name,
        kind: ConfigKind::Long,
        default: Some(default),
        validator: Validator::AtLeast(least),
        synonym,
        scope: ConfigScope::Topic,
        support: Support::Applied,
        is_sensitive: false,
        documentation,
    }
}

const fn int(
    name: &'static str,
    default: &'static str,
    least: i64,
    synonym: Option<&'static str>,
    documentation: &'static str,
) -> ConfigDefinition {
    let definition = long(name, default, least, synonym, documentation);
    ConfigDefinition { kind: ConfigKind::Int, ..definition }
}

const fn boolean(
    name: &'static str,
    default: &'static str,
    synonym: Option<&'static str>,
    documentation: &'static str,
) -> ConfigDefinition {
    let definition = long(name, default, 0, synonym, documentation);
    ConfigDefinition { kind: ConfigKind::Boolean, validator: Validator::Any, ..definition }
}

const fn text(
    name: &'static str,
    default: &'static str,
    words: &'static [&'static str],
    synonym: Option<&'static str>,
    documentation: &'static str,
) -> ConfigDefinition {
    let definition = long(name, default, 0, synonym, documentation);
    ConfigDefinition { kind: ConfigKind::String, validator: Validator::OneOf(words), ..definition }
}

const fn ignored(definition: ConfigDefinition, support: Support) -> ConfigDefinition {
    ConfigDefinition { support, ..definition }
}

const INTERNAL_SEGMENT: ConfigDefinition = int(
    INTERNAL_SEGMENT_BYTES,
    "1073741824",
    1_024,
    None,
    "Segment size in bytes, for tests. It can be lower than the minimum of segment.bytes.",
);

/// All topic configurations except the hidden one, sorted by name.
pub static TOPIC_CONFIGS: &[ConfigDefinition] = &[
    boolean(
        BACKUP_ENABLE,
        "true",
        Some(BACKUP_DEFAULT),
        "Only in varve: copies the records to the bucket in remote.storage.url, if the cluster has one. \
         A tiered topic is always in the backups.",
    ),
    ConfigDefinition {
        kind: ConfigKind::List,
        validator: Validator::EachOf(&["compact", "delete"]),
        ..text(
            "cleanup.policy",
            "delete",
            &[],
            Some("log.cleanup.policy"),
            "What happens to old segments: delete removes them by age and size, compact keeps the \
             latest record of every key. Both can be set, separated by a comma.",
        )
    },
    ConfigDefinition {
        validator: Validator::GzipLevel,
        ..int(
            "compression.gzip.level",
            "-1",
            0,
            Some("compression.gzip.level"),
            "Compression level for compression.type=gzip; -1 is gzip's default.",
        )
    },
    ConfigDefinition {
        validator: Validator::Between(1, 17),
        ..ignored(
            int(
                "compression.lz4.level",
                "9",
                0,
                Some("compression.lz4.level"),
                "Compression level for compression.type=lz4. No effect: varve supports one lz4 \
                 level.",
            ),
            Support::Ignored("varve supports one lz4 level"),
        )
    },
    text(
        "compression.type",
        "producer",
        &["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"],
        Some("compression.type"),
        "Compression type of stored batches. With producer, batches are stored as the producer \
         sent them. With another type, the broker recompresses batches that have a different \
         type.",
    ),
    ConfigDefinition {
        validator: Validator::Between(-131_072, 22),
        ..int(
            "compression.zstd.level",
            "3",
            0,
            Some("compression.zstd.level"),
            "Compression level for compression.type=zstd.",
        )
    },
    long(
        "delete.retention.ms",
        "86400000",
        0,
        Some("log.cleaner.delete.retention.ms"),
        "How long tombstones of a compacted topic are kept, in milliseconds. A consumer that \
         starts at the beginning must reach the end within this time to see every deletion.",
    ),
    boolean(
        DELETION_PROTECTION,
        "false",
        None,
        "Only in varve: rejects the deletion of the topic, trims, and changes of any settings \
         that would shorten its retention, change its cleanup policy or turn its tiering off. \
         The present retention still applies.",
    ),
    boolean(
        "errors.deadletterqueue.group.enable",
        "false",
        None,
        "Whether share groups may write their dead letters to this topic.",
    ),
    ignored(
        long(
            "file.delete.delay.ms",
            "60000",
            0,
            Some("log.segment.delete.delay.ms"),
            "How long the file of a deleted segment is kept, in milliseconds. No effect: the file \
             is deleted when no reader uses it.",
        ),
        Support::Ignored("the file of a deleted segment is deleted when no reader uses it"),
    ),
    ignored(
        long(
            "flush.messages",
            LONG_MAX,
            1,
            Some("log.flush.interval.messages"),
            "Number of records after which a log is synced. No effect: every group commit is \
             synced unless write.caching is set.",
        ),
        ALWAYS_SYNCED,
    ),
    ignored(
        long(
            "flush.ms",
            LONG_MAX,
            0,
            Some("log.flush.interval.ms"),
            "Time after which a log is synced, in milliseconds. No effect: every group commit is \
             synced unless write.caching is set.",
        ),
        ALWAYS_SYNCED,
    ),
    ConfigDefinition {
        kind: ConfigKind::List,
        validator: Validator::ThrottledReplicas,
        ..text(
            "follower.replication.throttled.replicas",
            "",
            &[],
            None,
            "Follower replicas that follower.replication.throttled.rate limits while they are out \
             of sync, as a list of partition:broker, or * for all.",
        )
    },
    int(
        "index.interval.bytes",
        "4096",
        0,
        Some("log.index.interval.bytes"),
        "Number of bytes between entries of the offset index.",
    ),
    long(
        "leader.election.wait.ms",
        "10000",
        -1,
        Some("leader.election.wait.ms"),
        "After all in-sync replicas have restarted: how long a single intact replica waits for a \
         second one before it leads, in milliseconds; -1 is for ever. A single replica cannot \
         always tell that its disk is an old copy.",
    ),
    ConfigDefinition {
        kind: ConfigKind::List,
        validator: Validator::ThrottledReplicas,
        ..text(
            "leader.replication.throttled.replicas",
            "",
            &[],
            None,
            "Leader replicas that leader.replication.throttled.rate limits while they send to \
             out-of-sync replicas, as a list of partition:broker, or * for all.",
        )
    },
    long(
        "local.retention.bytes",
        "-2",
        -2,
        Some("log.local.retention.bytes"),
        "Maximum size of a tiered partition on local disks, in bytes; -2 means \
             retention.bytes.",
    ),
    long(
        "local.retention.ms",
        "-2",
        -2,
        Some("log.local.retention.ms"),
        "How long segments of a tiered partition are kept on local disks, in milliseconds; -2 \
             means retention.ms.",
    ),
    long(
        "max.compaction.lag.ms",
        LONG_MAX,
        1,
        Some("log.cleaner.max.compaction.lag.ms"),
        "Maximum time before a record of a compacted topic is compacted, in milliseconds.",
    ),
    ignored(
        int(
            "max.decompressed.message.bytes",
            "2147483639",
            1,
            None,
            "Maximum size of a record after decompression, in bytes. No effect: \
             varve has its own limit for each batch.",
        ),
        Support::Ignored("varve has its own limit for each batch"),
    ),
    int(
        "max.message.bytes",
        "1048588",
        0,
        Some("message.max.bytes"),
        "Maximum size of a record batch after compression, in bytes.",
    ),
    long(
        "message.timestamp.after.max.ms",
        "3600000",
        0,
        Some("log.message.timestamp.after.max.ms"),
        "Maximum time that a record's timestamp can be ahead of the broker's clock, in \
         milliseconds, with message.timestamp.type=CreateTime.",
    ),
    long(
        "message.timestamp.before.max.ms",
        LONG_MAX,
        0,
        Some("log.message.timestamp.before.max.ms"),
        "Maximum time that a record's timestamp can be behind the broker's clock, in \
         milliseconds, with message.timestamp.type=CreateTime.",
    ),
    text(
        "message.timestamp.type",
        "CreateTime",
        &["CreateTime", "LogAppendTime"],
        Some("log.message.timestamp.type"),
        "Whether a record's timestamp is set by the producer (CreateTime) or by the broker when \
         it appends the record (LogAppendTime).",
    ),
    ConfigDefinition {
        kind: ConfigKind::Double,
        validator: Validator::Ratio,
        ..long(
            "min.cleanable.dirty.ratio",
            "0.5",
            0,
            Some("log.cleaner.min.cleanable.ratio"),
            "Minimum share of uncompacted data in a log before the log is compacted again.",
        )
    },
    long(
        "min.compaction.lag.ms",
        "0",
        0,
        Some("log.cleaner.min.compaction.lag.ms"),
        "Minimum time before a record of a compacted topic is compacted, in milliseconds.",
    ),
    int(
        "min.insync.domains",
        "1",
        1,
        Some("min.insync.domains"),
        "Minimum number of failure domains (racks) that must have an in-sync replica for a write \
         with acks=all. Brokers without a rack count as one domain.",
    ),
    ConfigDefinition {
        default: None,
        ..int(
            "min.insync.replicas",
            "",
            1,
            Some("min.insync.replicas"),
            "Minimum number of in-sync replicas for a write with acks=all. If unset, 2 for \
             partitions with three or more replicas, otherwise 1.",
        )
    },
    ignored(
        boolean(
            "preallocate",
            "false",
            Some("log.preallocate"),
            "Preallocates segment files. No effect: varve always preallocates, depending on the \
             partition's write rate.",
        ),
        Support::Ignored(
            "varve always preallocates segment files, depending on the partition's write rate",
        ),
    ),
    boolean(
        READ_ONLY,
        "false",
        None,
        "Only in varve: rejects new records with POLICY_VIOLATION. Open transactions can still \
         end, and retention and compaction still apply.",
    ),
    ignored(
        long(
            "remote.copy.lag.bytes",
            "-1",
            -1,
            None,
            "How many newer bytes a segment waits for before its upload. No effect: \
             varve does not delay uploads.",
        ),
        NO_UPLOAD_DELAY,
    ),
    ignored(
        long(
            "remote.copy.lag.ms",
            "0",
            -1,
            None,
            "How long a segment waits before its upload, in milliseconds. No effect: \
             varve does not delay uploads.",
        ),
        NO_UPLOAD_DELAY,
    ),
    boolean(
        "remote.log.copy.disable",
        "false",
        None,
        "Stops the uploads of a tiered topic. What is in the bucket stays readable.",
    ),
    boolean(
        "remote.log.delete.on.disable",
        "false",
        None,
        "Allows turning remote.storage.enable off, which deletes the uploaded records, unless every replica has them on its disk.",
    ),
    boolean(
        REMOTE_SKIP_DAMAGED,
        "false",
        None,
        "Gives up damaged records: uploads skip corrupt batches of a single replica, and a leader that loads from the bucket skips corrupt or missing objects. Set it only during a repair.",
    ),
    boolean(
        "remote.storage.enable",
        "false",
        None,
        "Uploads records to the bucket in remote.storage.url, and keeps only recent ones on the brokers.",
    ),
    ConfigDefinition {
        validator: Validator::Any,
        ..long(
            "retention.bytes",
            "-1",
            -1,
            Some("log.retention.bytes"),
            "Maximum size of a partition before its oldest segments are deleted, in bytes; -1 for \
             no limit.",
        )
    },
    long(
        "retention.ms",
        "604800000",
        -1,
        Some("log.retention.ms"),
        "How long records are kept before their segments are deleted, in milliseconds; -1 for no \
         limit.",
    ),
    boolean(
        RETENTION_PAUSED,
        "false",
        None,
        "Only in varve: keeps the records beyond retention.ms and retention.bytes. A restore sets it \
         for topics that would lose records within a day.",
    ),
    int(
        "segment.bytes",
        "1073741824",
        1_048_576,
        Some("log.segment.bytes"),
        "Maximum segment size, in bytes. Retention and compaction work on whole segments.",
    ),
    int(
        "segment.index.bytes",
        "10485760",
        4,
        Some("log.index.size.max.bytes"),
        "Maximum size of a segment's index, in bytes. A new segment starts when the index is full.",
    ),
    ignored(
        long(
            "segment.jitter.ms",
            "0",
            0,
            Some("log.roll.jitter.ms"),
            "Maximum random time subtracted from segment.ms, in milliseconds. No effect: closing \
             many segments at once causes no load peak in varve.",
        ),
        Support::Ignored("closing many segments at once causes no load peak"),
    ),
    long(
        "segment.ms",
        "604800000",
        1,
        Some("log.roll.ms"),
        "Maximum age of the active segment, in milliseconds. After that a new segment starts, so \
         that retention and compaction can process the old one.",
    ),
    boolean(
        "unclean.leader.election.enable",
        "false",
        Some("unclean.leader.election.enable"),
        "Allows a replica outside the ISR to become the leader when no in-sync replica is \
         available. The partition is available again at once, but records that this replica does \
         not have are lost.",
    ),
    long(
        UNDO_RETENTION,
        "86400000",
        0,
        Some(UNDO_RETENTION),
        "Only in varve: how long a deletion, a trim or a change of settings can be undone, in \
         milliseconds. Until then, the disks keep the removed records if they have room. 0 keeps nothing.",
    ),
    boolean(
        "write.caching",
        "false",
        Some("write.caching"),
        "Only in varve: acknowledges writes with acks=all when the records are in the page cache \
         of every in-sync replica. This is faster, but a power failure of all replicas at the \
         same time can lose the latest records.",
    ),
];
