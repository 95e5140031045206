//! The properties of a consumer.

use super::Effect::{Bytes32, Flag, Ignored, Millis, Only, Parsed, Rejected};
use super::{Properties, Row};
use crate::config::consumer::COMMIT_INTERVAL;
use crate::config::property::{parse_duration, parse_flag};
use crate::config::{
    AssignmentStrategy, CommitPolicy, ConsumerConfig, GroupProtocol, IsolationLevel, OffsetReset,
};

impl Properties for ConsumerConfig {
    const TABLE: &'static [Row<Self>] = &[
        Row(
            &["auto.offset.reset"],
            Parsed("earliest, latest or none", |config, value| {
                config.auto_offset_reset = match value {
                    "earliest" | "smallest" | "beginning" => OffsetReset::Earliest,
                    "latest" | "largest" | "end" => OffsetReset::Latest,
                    "none" | "error" => OffsetReset::Error,
                    _ => return None,
                };
                Some(())
            }),
        ),
        Row(
            &["enable.auto.commit", "auto.commit.enable"],
            Parsed("true or false", |config, value| {
                let every = config.commit.every().unwrap_or(COMMIT_INTERVAL);
                config.commit = if parse_flag(value)? {
                    CommitPolicy::Polled { every }
                } else {
                    CommitPolicy::Manual
                };
                Some(())
            }),
        ),
        Row(
            &["auto.commit.interval.ms"],
            Parsed("milliseconds, 1 or more", |config, value| {
                let interval = parse_duration(value).filter(|interval| !interval.is_zero())?;
                match &mut config.commit {
                    CommitPolicy::Manual => {}
                    CommitPolicy::Marked { every } | CommitPolicy::Polled { every } => {
                        *every = interval;
                    }
                }
                Some(())
            }),
        ),
        // librdkafka's way to commit only records that the application has marked.
        Row(
            &["enable.auto.offset.store"],
            Parsed("true, or false to commit only marked records", |config, value| {
                let stores_polled = parse_flag(value)?;
                if let Some(every) = config.commit.every() {
                    config.commit = if stores_polled {
                        CommitPolicy::Polled { every }
                    } else {
                        CommitPolicy::Marked { every }
                    };
                }
                Some(())
            }),
        ),
        Row(
            &["partition.assignment.strategy"],
            Parsed(
                "a list of range, roundrobin, sticky and cooperative-sticky",
                |config, value| {
                    let strategies = value.split(',').map(str::trim);
                    config.assignment_strategies =
                        strategies.map(AssignmentStrategy::from_property).collect::<Option<_>>()?;
                    Some(())
                },
            ),
        ),
        Row(
            &["group.instance.id"],
            Parsed("text", |config, value| {
                config.group_instance_id = text(value);
                Some(())
            }),
        ),
        Row(&["session.timeout.ms"], Millis(1, |config| &mut config.session_timeout)),
        Row(&["heartbeat.interval.ms"], Millis(1, |config| &mut config.heartbeat_interval)),
        Row(&["max.poll.interval.ms"], Millis(1, |config| &mut config.max_poll_interval)),
        Row(
            &["fetch.max.wait.ms", "fetch.wait.max.ms"],
            Millis(0, |config| &mut config.fetch_max_wait),
        ),
        Row(&["fetch.min.bytes"], Bytes32(0, |config| &mut config.fetch_min_bytes)),
        Row(&["fetch.max.bytes"], Bytes32(1, |config| &mut config.fetch_max_bytes)),
        Row(
            &["max.partition.fetch.bytes", "fetch.message.max.bytes"],
            Bytes32(1, |config| &mut config.max_partition_fetch_bytes),
        ),
        Row(
            &["queued.max.messages.kbytes"],
            Parsed("a number of KiB", |config, value| {
                config.prefetch_bytes_max = value.parse::<usize>().ok()?.checked_mul(1024)?;
                Some(())
            }),
        ),
        Row(
            &["isolation.level"],
            Parsed("read_uncommitted or read_committed", |config, value| {
                config.isolation_level = match value {
                    "read_uncommitted" => IsolationLevel::ReadUncommitted,
                    "read_committed" => IsolationLevel::ReadCommitted,
                    _ => return None,
                };
                Some(())
            }),
        ),
        Row(&["check.crcs"], Flag(|config| &mut config.check_crcs)),
        Row(
            &["client.rack"],
            Parsed("text", |config, value| {
                config.client_rack = text(value);
                Some(())
            }),
        ),
        Row(&["allow.auto.create.topics"], Flag(|config| &mut config.allow_auto_create_topics)),
        Row(&["group.id"], Ignored("the group is the argument of `Client::consumer`")),
        Row(&["key.deserializer", "value.deserializer"], Ignored("records contain bytes")),
        Row(
            &["max.poll.records", "consume.callback.max.messages"],
            Ignored(
                "`recv_batch` has an argument for it, and `exactly_once` limits transactions by time",
            ),
        ),
        Row(
            &["queued.min.messages"],
            Ignored("`queued.max.messages.kbytes` limits bytes, not records"),
        ),
        Row(
            &["fetch.error.backoff.ms", "fetch.queue.backoff.ms"],
            Ignored("`retry.backoff.ms` applies"),
        ),
        Row(
            &["coordinator.query.interval.ms"],
            Ignored("the client looks for the coordinator when it has moved"),
        ),
        Row(
            &["exclude.internal.topics"],
            Ignored("a subscription names its topics, so it contains no others"),
        ),
        Row(
            &["offset.store.path", "offset.store.sync.interval.ms"],
            Ignored("the broker stores offsets"),
        ),
        Row(&["offset.store.method"], Only("broker", "the broker stores offsets")),
        Row(
            &["enable.partition.eof"],
            Only("false", "compare `Consumer::position` with `Consumer::high_watermark`"),
        ),
        Row(
            &["group.protocol"],
            Parsed("auto, classic or consumer", |config, value| {
                config.group_protocol = match value.to_ascii_lowercase().as_str() {
                    "auto" => GroupProtocol::Auto,
                    "classic" => GroupProtocol::Classic,
                    "consumer" => GroupProtocol::Consumer,
                    _ => return None,
                };
                Some(())
            }),
        ),
        Row(&["group.protocol.type"], Only("consumer", "other types of groups are not supported")),
        Row(
            &["group.remote.assignor"],
            Parsed("uniform or range", |config, value| {
                config.remote_assignor = text(value);
                Some(())
            }),
        ),
        Row(&["share.*"], Rejected("use `Client::share_consumer`, and the settings of the group")),
    ];
}

fn text(value: &str) -> Option<String> {
    (!value.is_empty()).then(|| value.to_owned())
}
