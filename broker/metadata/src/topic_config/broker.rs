//! The broker configurations with Kafka's names. DescribeConfigs returns them, and they provide the
//! defaults of topics and groups.
//!
//! The broker's configuration file uses varve's own names (see `varve-config`). This
//! table exists for Kafka tools. It omits keys that have no meaning in varve.

use super::definition::{ConfigDefinition, ConfigKind, ConfigScope, Support, Validator};
use super::group::GROUP_CONFIGS;
use super::topic::TOPIC_CONFIGS;

/// Returns the definition of a broker configuration.
#[must_use]
pub fn broker_config(name: &str) -> Option<&'static ConfigDefinition> {
    BROKER_CONFIGS
        .binary_search_by(|definition| definition.name.cmp(name))
        .ok()
        .map(|index| &BROKER_CONFIGS[index])
}

/// Whether a broker configuration applies to the whole cluster. All defaults of topics do.
#[must_use]
pub fn is_cluster_setting(name: &str) -> bool {
    broker_config(name).is_some_and(|definition| definition.scope == ConfigScope::Cluster)
        || TOPIC_CONFIGS.iter().any(|definition| definition.synonym == Some(name))
}

/// All broker configurations, sorted by name: the defaults of topics and groups, and the broker's
/// own keys.
pub static BROKER_CONFIGS: std::sync::LazyLock<Vec<ConfigDefinition>> =
    std::sync::LazyLock::new(|| {
        let defaults = TOPIC_CONFIGS.iter().chain(GROUP_CONFIGS).filter_map(default_setting);
        let mut definitions: Vec<_> = defaults.chain(OWN).collect();
        definitions.sort_by_key(|definition| definition.name);
        definitions
    });

/// Creates the broker configuration that is the default of a key of topics or groups.
fn default_setting(key: &ConfigDefinition) -> Option<ConfigDefinition> {
    let scope = match key.scope {
        // The coordinator of a group and the leaders of its partitions must agree.
        ConfigScope::Group => ConfigScope::Cluster,
        _ => ConfigScope::Dynamic,
    };
    Some(ConfigDefinition { name: key.synonym?, synonym: None, scope, ..*key })
}

const fn read_only(
    name: &'static str,
    kind: ConfigKind,
    default: Option<&'static str>,
    documentation: &'static str,
) -> ConfigDefinition {
    ConfigDefinition {
        name,
        kind,
        default,
        validator: Validator::Any,
        synonym: None,
        scope: ConfigScope::ReadOnly,
        support: Support::Applied,
        is_sensitive: false,
        documentation,
    }
}

const fn cluster_wide(
    name: &'static str,
    kind: ConfigKind,
    default: Option<&'static str>,
    validator: Validator,
    documentation: &'static str,
) -> ConfigDefinition {
    ConfigDefinition {
        scope: ConfigScope::Cluster,
        validator,
        ..read_only(name, kind, default, documentation)
    }
}

const fn dynamic_without_effect(
    name: &'static str,
    kind: ConfigKind,
    default: &'static str,
    why: &'static str,
    documentation: &'static str,
) -> ConfigDefinition {
    ConfigDefinition {
        scope: ConfigScope::Dynamic,
        support: Support::Ignored(why),
        ..read_only(name, kind, Some(default), documentation)
    }
}

const fn throttle(name: &'static str, documentation: &'static str) -> ConfigDefinition {
    ConfigDefinition {
        scope: ConfigScope::Dynamic,
        validator: Validator::AtLeast(0),
        ..read_only(name, Long, Some("9223372036854775807"), documentation)
    }
}

use ConfigKind::{Boolean, Int, List, Long, String as Text};

/// The key that puts a broker into maintenance.
pub const MAINTENANCE: &str = "varve.maintenance";
/// The backoff of compaction when there is nothing to compact.
pub(super) const COMPACTION_BACKOFF: &str = "log.cleaner.backoff.ms";
/// The maximum rate at which a leader sends records to throttled followers, in bytes per second.
pub const LEADER_THROTTLE: &str = "leader.replication.throttled.rate";
/// The maximum rate at which a follower receives records for throttled replicas, in bytes per
/// second.
pub const FOLLOWER_THROTTLE: &str = "follower.replication.throttled.rate";

/// Whether retention and compaction are paused in all logs.
pub const CLEANUP_PAUSED: &str = "log.cleanup.paused";
/// A broker that sends no heartbeat for this long is fenced.
pub const SESSION_TIMEOUT: &str = "broker.session.timeout.ms";
/// Whether the controller ejects sick brokers.
pub const EJECTION_ENABLE: &str = "broker.ejection.enable";
/// A ping that takes longer is late.
pub const EJECTION_ROUND_TRIP: &str = "broker.ejection.round.trip.ms";
/// Shorter syncs are never slow.
pub const EJECTION_SYNC: &str = "broker.ejection.sync.ms";

/// Whether the controller balances replicas and leaders.
pub const BALANCER_ENABLE: &str = "balancer.enable";
/// How long the brokers must be stable before the controller balances them.
pub const BALANCER_DELAY: &str = "balancer.delay.ms";
/// Whether moves slow down when acknowledgements get slower.
pub const MOVE_THROTTLE_ENABLE: &str = "move.throttle.enable";
/// A broker that is down for this long is replaced.
pub const REPLACEMENT_DELAY: &str = "broker.replacement.delay.ms";
/// Whether the controller chooses the voters.
pub const VOTERS_AUTO: &str = "quorum.auto.voters.enable";
/// The number of voters that the controller keeps.
pub const VOTER_COUNT: &str = "quorum.voter.count";

/// The bucket of tiered topics and backups.
pub const REMOTE_URL: &str = "remote.storage.url";
/// The longest wait of a record for its upload.
pub const REMOTE_UPLOAD_INTERVAL: &str = "remote.upload.interval.ms";
/// The time between two backups of the metadata.
pub const REMOTE_BACKUP_INTERVAL: &str = "remote.backup.interval.ms";

/// The bytes per second that each broker uploads, and that it downloads (KIP-956).
pub const REMOTE_UPLOAD_RATE: &str = "remote.log.manager.copy.max.bytes.per.second";
pub const REMOTE_DOWNLOAD_RATE: &str = "remote.log.manager.fetch.max.bytes.per.second";

static OWN: [ConfigDefinition; 66] = [
    cluster_wide(
        REMOTE_URL,
        Text,
        None,
        Validator::BucketUrl,
        "The bucket for tiered topics and for backups of the metadata: s3://BUCKET/PREFIX, \
         gs://BUCKET/PREFIX, az://CONTAINER/PREFIX or file:///DIRECTORY.",
    ),
    cluster_wide(
        REMOTE_UPLOAD_INTERVAL,
        Long,
        Some("900000"),
        Validator::AtLeast(100),
        "How long the records of a tiered partition wait for enough others to fill a remote \
         segment, in milliseconds.",
    ),
    cluster_wide(
        REMOTE_BACKUP_INTERVAL,
        Long,
        Some("300000"),
        Validator::AtLeast(100),
        "How often the controller writes the metadata to the bucket, in milliseconds. Objects are \
         deleted after twelve backups without them.",
    ),
    cluster_wide(
        REMOTE_UPLOAD_RATE,
        Long,
        Some("9223372036854775807"),
        Validator::AtLeast(1),
        "The bytes of records that each broker uploads to the bucket in a second, on average.",
    ),
    cluster_wide(
        REMOTE_DOWNLOAD_RATE,
        Long,
        Some("9223372036854775807"),
        Validator::AtLeast(1),
        "The bytes of records that each broker downloads from the bucket in a second, on average.",
    ),
    cluster_wide(
        BALANCER_DELAY,
        Long,
        Some("30000"),
        Validator::AtLeast(0),
        "How long no broker may have started, stopped or failed before the controller balances \
         replicas, leaders or voters, in milliseconds.",
    ),
    cluster_wide(
        BALANCER_ENABLE,
        Boolean,
        Some("true"),
        Validator::Any,
        "Spreads replicas and leaders evenly over racks and brokers, by bytes, traffic and number.",
    ),
    cluster_wide(
        MOVE_THROTTLE_ENABLE,
        Boolean,
        Some("true"),
        Validator::Any,
        "Slows down the copying of moved replicas while it delays acknowledgements.",
    ),
    cluster_wide(
        REPLACEMENT_DELAY,
        Long,
        Some("900000"),
        Validator::AtLeast(-1),
        "Other brokers take over the replicas and the vote of a broker that has been down for this \
         many milliseconds; -1 for never.",
    ),
    cluster_wide(
        VOTERS_AUTO,
        Boolean,
        Some("true"),
        Validator::Any,
        "Keeps quorum.voter.count voters in different racks, as brokers come and go.",
    ),
    cluster_wide(
        VOTER_COUNT,
        Text,
        None,
        Validator::OneOf(&["1", "3", "5"]),
        "The number of voters: 1, 3 or 5. If unset, a cluster with five voters keeps five, and \
         any other gets three.",
    ),
    read_only("advertised.listeners", List, None, "Addresses that clients connect to."),
    cluster_wide(
        "auto.create.topics.enable",
        Boolean,
        Some("true"),
        Validator::Any,
        "Creates an unknown topic when a client requests it.",
    ),
    cluster_wide(
        CLEANUP_PAUSED,
        Boolean,
        Some("false"),
        Validator::Any,
        "Pauses retention and compaction in all topics. A recovery sets it, because its settings \
         may be old.",
    ),
    cluster_wide(
        SESSION_TIMEOUT,
        Int,
        Some("1000"),
        Validator::Between(1_000, 30_000),
        "A broker that sends no heartbeat for this many milliseconds loses its partitions. Raise it \
         for overloaded machines or distant brokers. A broker whose process exits is replaced at once.",
    ),
    cluster_wide(
        EJECTION_ENABLE,
        Boolean,
        Some("true"),
        Validator::Any,
        "Moves leaderships and in-sync replicas away from a broker with a hung, full or slow disk, \
         or with a slow link to other brokers.",
    ),
    cluster_wide(
        EJECTION_ROUND_TRIP,
        Int,
        Some("100"),
        Validator::Between(1, 10_000),
        "A link between two brokers is slow if round trips often take this many milliseconds \
         longer than its fastest one.",
    ),
    cluster_wide(
        EJECTION_SYNC,
        Int,
        Some("50"),
        Validator::AtLeast(1),
        "A disk is slow if its syncs take at least this many milliseconds, and eight times as long \
         as those of brokers with a similar load.",
    ),
    read_only("broker.id", Int, None, "The broker id, the same as node.id."),
    read_only("broker.rack", Text, None, "The failure domain of this broker."),
    read_only(
        "connections.max.idle.ms",
        Long,
        Some("600000"),
        "Closes a connection that has sent no request for this time, in milliseconds.",
    ),
    cluster_wide(
        "default.replication.factor",
        Int,
        None,
        Validator::Between(1, 32_767),
        "Default number of replicas of a topic. If unset, the number of voters, but at most 3.",
    ),
    cluster_wide(
        "delete.topic.enable",
        Boolean,
        Some("true"),
        Validator::Any,
        "Allows clients to delete topics.",
    ),
    read_only(
        "fetch.max.bytes",
        Int,
        Some("57671680"),
        "Maximum size of a fetch response, in bytes.",
    ),
    throttle(
        FOLLOWER_THROTTLE,
        "Maximum replication rate from each leader to this broker, in bytes per second, for the \
         replicas in the topics' follower.replication.throttled.replicas.",
    ),
    read_only(
        "group.initial.rebalance.delay.ms",
        Int,
        Some("3000"),
        "How long an empty group waits for more members before its first rebalance, in \
         milliseconds.",
    ),
    read_only(
        "group.max.session.timeout.ms",
        Int,
        Some("1800000"),
        "Maximum session timeout of group members, in milliseconds.",
    ),
    read_only("group.max.size", Int, Some("2147483647"), "Maximum number of members in a group."),
    read_only(
        "group.min.session.timeout.ms",
        Int,
        Some("6000"),
        "Minimum session timeout of group members, in milliseconds.",
    ),
    throttle(
        LEADER_THROTTLE,
        "Maximum replication rate from this broker to out-of-sync replicas, in bytes per second, \
         for the replicas in the topics' leader.replication.throttled.replicas.",
    ),
    read_only("listeners", List, None, "Addresses that the broker listens on."),
    ConfigDefinition {
        scope: ConfigScope::Dynamic,
        validator: Validator::AtLeast(0),
        ..read_only(
            COMPACTION_BACKOFF,
            Long,
            Some("1000"),
            "How long a log shard waits after it has found nothing to compact, in milliseconds.",
        )
    },
    read_only("log.cleaner.enable", Boolean, Some("true"), "Enables compaction."),
    dynamic_without_effect(
        "log.cleaner.threads",
        Int,
        "1",
        "one thread compacts for all log shards",
        "Number of compaction threads. No effect: one thread compacts for all log shards.",
    ),
    read_only("log.dir", List, None, "The data directory, the same as log.dirs."),
    read_only("log.dirs", List, None, "The data directory."),
    read_only(
        "log.retention.check.interval.ms",
        Long,
        Some("1000"),
        "How often retention checks for segments to delete, in milliseconds.",
    ),
    read_only(
        "log.retention.hours",
        Int,
        Some("168"),
        "Retention time in hours. Shown for compatibility; log.retention.ms applies.",
    ),
    read_only(
        "log.retention.minutes",
        Int,
        None,
        "Retention time in minutes. If unset, log.retention.ms applies.",
    ),
    read_only(
        "log.roll.hours",
        Int,
        Some("168"),
        "Maximum age of the active segment in hours. Shown for compatibility; log.roll.ms applies.",
    ),
    read_only("max.connections", Int, Some("2147483647"), "Maximum number of open connections."),
    read_only(
        "max.incremental.fetch.session.cache.slots",
        Int,
        Some("1000"),
        "Maximum number of fetch sessions.",
    ),
    read_only("node.id", Int, None, "The broker id."),
    dynamic_without_effect(
        "num.io.threads",
        Int,
        "8",
        "the number of log shards is set in the broker's file",
        "Number of request threads. No effect: `shards` in the broker's file sets the number of \
         log shards.",
    ),
    dynamic_without_effect(
        "num.network.threads",
        Int,
        "3",
        "the runtime has one network thread per core",
        "Number of network threads. No effect: there is one per core.",
    ),
    cluster_wide(
        "num.partitions",
        Int,
        Some("1"),
        Validator::AtLeast(1),
        "Default number of partitions of a topic.",
    ),
    read_only(
        "offset.metadata.max.bytes",
        Int,
        Some("4096"),
        "Maximum size of the metadata of a committed offset, in bytes.",
    ),
    read_only(
        "offsets.retention.check.interval.ms",
        Long,
        Some("600000"),
        "How often the broker checks for expired committed offsets, in milliseconds.",
    ),
    read_only(
        "offsets.retention.minutes",
        Int,
        None,
        "Retention of committed offsets in minutes. Shown for compatibility; offsets.retention.ms \
         applies.",
    ),
    cluster_wide(
        "offsets.retention.ms",
        Long,
        Some("604800000"),
        Validator::AtLeast(1),
        "How long committed offsets are kept after a group has become empty, in milliseconds.",
    ),
    cluster_wide(
        "offsets.topic.num.partitions",
        Int,
        Some("50"),
        Validator::Between(1, 1_000),
        "Number of partitions of the topic for committed offsets.",
    ),
    read_only(
        "offsets.topic.replication.factor",
        Int,
        None,
        "Number of replicas of the topic for committed offsets: the number of voters \
         or default.replication.factor, whichever is higher, but at most 3.",
    ),
    read_only(
        "offsets.topic.segment.bytes",
        Int,
        Some("104857600"),
        "Segment size of the topic for committed offsets, in bytes.",
    ),
    read_only(
        "process.roles",
        List,
        Some("broker,controller"),
        "Roles of this process in the cluster.",
    ),
    cluster_wide(
        "producer.id.expiration.ms",
        Long,
        Some("86400000"),
        Validator::AtLeast(1),
        "How long the state of an inactive idempotent producer is kept, in milliseconds.",
    ),
    read_only(
        "replica.lag.time.max.ms",
        Long,
        Some("30000"),
        "How long a follower may lag before it leaves the ISR, in milliseconds.",
    ),
    dynamic_without_effect(
        "sasl.kerberos.min.time.before.relogin",
        Long,
        "60000",
        "Kerberos is not supported",
        "Time between Kerberos logins. No effect: Kerberos is not supported. Tests of clients use \
         this key as an example of a dynamic configuration.",
    ),
    read_only(
        "socket.request.max.bytes",
        Int,
        Some("104857600"),
        "Maximum size of a request, in bytes.",
    ),
    read_only(
        "transaction.max.timeout.ms",
        Int,
        Some("3600000"),
        "Maximum transaction timeout of a producer, in milliseconds.",
    ),
    read_only(
        "transaction.state.log.min.isr",
        Int,
        None,
        "Minimum number of in-sync replicas to change the state of a transaction.",
    ),
    cluster_wide(
        "transaction.state.log.num.partitions",
        Int,
        Some("50"),
        Validator::Between(1, 1_000),
        "Number of partitions of the topic for the state of transactions.",
    ),
    read_only(
        "transaction.state.log.replication.factor",
        Int,
        None,
        "Number of replicas of the topic for the state of transactions: the number of voters \
         or default.replication.factor, whichever is higher, but at most 3.",
    ),
    read_only(
        "transaction.state.log.segment.bytes",
        Int,
        Some("104857600"),
        "Segment size of the topic for the state of transactions, in bytes.",
    ),
    cluster_wide(
        "transactional.id.expiration.ms",
        Long,
        Some("604800000"),
        Validator::AtLeast(1),
        "How long an unused transactional id is kept, in milliseconds.",
    ),
    ConfigDefinition {
        scope: ConfigScope::Dynamic,
        ..read_only(
            MAINTENANCE,
            Boolean,
            Some("false"),
            "Maintenance mode: other brokers lead this broker's partitions, its replicas stay in \
             sync, and new replicas go to other brokers. It persists across restarts.",
        )
    },
    read_only(
        "varve.version",
        Text,
        Some(env!("CARGO_PKG_VERSION")),
        "The version of this broker.",
    ),
];
