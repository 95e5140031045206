//! The properties of a producer.

use super::Effect::{Bytes, Flag, Ignored, Millis, Only, Parsed, Rejected};
use super::{Properties, Row};
use crate::config::producer::acks_from_text;
use crate::config::property::{NO_LIMIT, parse_duration};
use crate::config::{Partitioner, ProducerConfig};
use std::time::Duration;
use varve_protocol::records::Compression;
use varve_protocol::vocabulary::Acks;

impl Properties for ProducerConfig {
    const TABLE: &'static [Row<Self>] = &[
        Row(
            &["acks", "request.required.acks"],
            Parsed("0, 1 or all", |config, value| {
                config.acks = acks_from_text(value)?;
                config.idempotence &= config.acks == Acks::All;
                Some(())
            }),
        ),
        Row(
            &["max.in.flight.requests.per.connection", "max.in.flight"],
            Parsed("a number, 1 or more", |config, value| {
                let requests = value.parse::<usize>().ok().filter(|requests| *requests > 0)?;
                config.max_in_flight = requests;
                config.idempotence &= requests <= 5;
                Some(())
            }),
        ),
        // The rows above turn idempotence off, as Kafka's Java client does. If a file still enables
        // it, building the producer fails.
        Row(&["enable.idempotence"], Flag(|config| &mut config.idempotence)),
        Row(
            &["retries", "message.send.max.retries"],
            Parsed("a number, 0 or more", |config, value| {
                config.retries = value.parse().ok()?;
                Some(())
            }),
        ),
        Row(
            &["linger.ms", "queue.buffering.max.ms"],
            Parsed("milliseconds, 0 or more", |config, value| {
                config.linger = parse_duration(value).or_else(|| part_of_millisecond(value))?;
                raise_delivery_timeout(config);
                Some(())
            }),
        ),
        Row(
            &["request.timeout.ms", "socket.timeout.ms"],
            Parsed("milliseconds, 1 or more", |config, value| {
                let timeout = parse_duration(value).filter(|timeout| !timeout.is_zero())?;
                config.request_timeout = timeout;
                raise_delivery_timeout(config);
                Some(())
            }),
        ),
        Row(&["delivery.timeout.ms"], Millis(1, |config| &mut config.delivery_timeout)),
        // In librdkafka this also bounds each request.
        Row(
            &["message.timeout.ms"],
            Parsed("milliseconds, or 0 for no limit", |config, value| {
                let timeout = Some(parse_duration(value)?).filter(|timeout| !timeout.is_zero());
                config.delivery_timeout = timeout.unwrap_or(NO_LIMIT);
                let request_timeout_max = config.delivery_timeout.saturating_sub(config.linger);
                config.request_timeout = config.request_timeout.min(request_timeout_max);
                Some(())
            }),
        ),
        Row(&["max.block.ms"], Millis(0, |config| &mut config.max_block)),
        Row(&["batch.size"], Bytes(0, |config| &mut config.batch_size)),
        Row(&["buffer.memory"], Bytes(0, |config| &mut config.buffer_memory)),
        Row(
            &["queue.buffering.max.kbytes"],
            Parsed("a number of KiB", |config, value| {
                config.buffer_memory = value.parse::<usize>().ok()?.checked_mul(1024)?;
                Some(())
            }),
        ),
        Row(
            &["max.request.size", "message.max.bytes"],
            Bytes(512, |config| &mut config.max_request_size),
        ),
        Row(
            &["compression.type", "compression.codec"],
            Parsed("none, gzip, snappy, lz4 or zstd", |config, value| {
                config.compression = value.parse().ok()?;
                Some(())
            }),
        ),
        Row(
            &["compression.level"],
            Parsed("a level of the codec, or -1 for its default", |config, value| {
                let level = value.parse::<i32>().ok()?;
                config.compression_level = (level != -1).then_some(level);
                Some(())
            }),
        ),
        Row(
            &["compression.gzip.level"],
            Parsed("1 to 9, or -1 for the default", |config, value| {
                let level =
                    value.parse::<i32>().ok().filter(|level| matches!(*level, -1 | 1..=9))?;
                set_level(config, Compression::Gzip, (level != -1).then_some(level));
                Some(())
            }),
        ),
        Row(
            &["compression.zstd.level"],
            Parsed("-131072 to 22", |config, value| {
                let level = value.parse::<i32>().ok()?;
                if !(-131_072..=22).contains(&level) {
                    return None;
                }
                set_level(config, Compression::Zstd, Some(level));
                Some(())
            }),
        ),
        Row(
            &["partitioner", "partitioner.class"],
            Parsed(
                "murmur2, murmur2_random, consistent, consistent_random, random, fnv1a or \
                 fnv1a_random; otherwise set the partition of each record",
                |config, value| {
                    config.partitioner = partitioner(value)?;
                    Some(())
                },
            ),
        ),
        Row(
            &["partitioner.adaptive.partitioning.enable"],
            Flag(|config| &mut config.adaptive_partitioning),
        ),
        Row(&["partitioner.ignore.keys"], Flag(|config| &mut config.ignore_keys)),
        Row(
            &["transactional.id"],
            Parsed("text", |config, value| {
                config.transactional_id = Some(value.to_owned()).filter(|id| !id.is_empty());
                Some(())
            }),
        ),
        Row(&["transaction.timeout.ms"], Millis(1, |config| &mut config.transaction_timeout)),
        Row(&["key.serializer", "value.serializer"], Ignored("records contain bytes")),
        Row(&["compression.lz4.level"], Ignored("LZ4 is always used with its default level")),
        Row(
            &[
                "batch.num.messages",
                "queue.buffering.max.messages",
                "queue.buffering.backpressure.threshold",
            ],
            Ignored("`batch.size` and `buffer.memory` limit bytes, not records"),
        ),
        Row(
            &["sticky.partitioning.linger.ms", "partitioner.availability.timeout.ms"],
            Ignored("the partition of records without a key changes when a batch is full"),
        ),
        Row(
            &["delivery.report.only.error", "produce.offset.report"],
            Ignored("each `send` returns its offset or its error"),
        ),
        Row(
            &["transaction.two.phase.commit.enable"],
            Only("false", "two-phase commit (KIP-939) is not supported"),
        ),
        Row(
            &["enable.gapless.guarantee"],
            Only("false", "stop sending when a `send` fails, if later records must not follow"),
        ),
        Row(&["queuing.strategy"], Only("fifo", "records of a partition keep their order")),
        Row(
            &["partitioner_cb"],
            Rejected("set the partition of each record: `ProducerRecord::partition`"),
        ),
        Row(&["msg_order_cmp"], Rejected("records of a partition keep their order")),
    ];
}

/// Kafka's Java client does the same with its default delivery timeout, so that `linger.ms` or
/// `request.timeout.ms` can be raised alone. A shorter timeout was set explicitly and stays.
fn raise_delivery_timeout(config: &mut ProducerConfig) {
    if config.delivery_timeout >= ProducerConfig::default().delivery_timeout {
        let attempt = config.linger.saturating_add(config.request_timeout);
        config.delivery_timeout = config.delivery_timeout.max(attempt);
    }
}

/// Parses a number such as `0.5`, which librdkafka accepts as `linger.ms`.
fn part_of_millisecond(value: &str) -> Option<Duration> {
    let seconds = value.parse::<f64>().ok()? / 1_000.0;
    Duration::try_from_secs_f64(seconds).ok().filter(|duration| *duration <= NO_LIMIT)
}

/// Sets the level of one codec, unless another is in use.
fn set_level(config: &mut ProducerConfig, codec: Compression, level: Option<i32>) {
    if config.compression == codec || config.compression == Compression::None {
        config.compression_level = level;
    }
}

/// Parses librdkafka's names, and the class that was the default of Kafka's Java client.
fn partitioner(value: &str) -> Option<Partitioner> {
    match value.rsplit('.').next()? {
        "" | "murmur2_random" | "DefaultPartitioner" => Some(Partitioner::Murmur2Random),
        "murmur2" => Some(Partitioner::Murmur2),
        "consistent" => Some(Partitioner::Consistent),
        "consistent_random" => Some(Partitioner::ConsistentRandom),
        "random" => Some(Partitioner::Random),
        "fnv1a" => Some(Partitioner::Fnv1a),
        "fnv1a_random" => Some(Partitioner::Fnv1aRandom),
        _ => None,
    }
}
