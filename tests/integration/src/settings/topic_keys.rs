//! The settings of topics. Each test compares two topics of one broker that differ in one setting.

use std::collections::BTreeSet;
use std::time::Duration;

use varve_harness::certificates::Certificates;
use varve_harness::clock::wait_for;
use varve_harness::connection::Connection;
use varve_harness::process::BrokerProcess;
use varve_metadata::topic_config::{Support, TOPIC_CONFIGS};
use varve_protocol::messages::incremental_alter_configs::{AlterConfigsResource, AlterableConfig};
use varve_protocol::messages::{
    DeleteTopicsRequest, DescribeEventsRequest, IncrementalAlterConfigsRequest,
};
use varve_protocol::records::{BatchHeader, Batches, DecompressLimits};

use super::comparison::{both, check_all, check_seen, check_used};
use super::logs::{
    CLEANED_WITHIN, aged_segments, journalled, large_segments, many_batches, old_record,
    old_segments, produced, segment_with,
};
use super::trial::{COMMON, PATIENCE, Settings, Trial, append, batch, outcome, topic, within};

/// The effect of a topic setting.
struct TopicEffect {
    /// The settings of both topics.
    usual: Settings,
    /// The tested setting. Only the second topic has it.
    changed: (&'static str, &'static str),
    observe: fn(&Trial<'_>) -> String,
    /// The results for both topics. `None` if only the difference matters.
    seen: Option<(&'static str, &'static str)>,
}

const fn effect(
    usual: Settings,
    changed: (&'static str, &'static str),
    observe: fn(&Trial<'_>) -> String,
    seen: (&'static str, &'static str),
) -> TopicEffect {
    TopicEffect { usual, changed, observe, seen: Some(seen) }
}

const fn difference(
    usual: Settings,
    changed: (&'static str, &'static str),
    observe: fn(&Trial<'_>) -> String,
) -> TopicEffect {
    TopicEffect { usual, changed, observe, seen: None }
}

const COMPACT: Settings = &[("cleanup.policy", "compact"), ("internal.segment.bytes", "4096")];

static EFFECTS: &[TopicEffect] = &[
    effect(&[], ("cleanup.policy", "compact"), produced, ("0", "87")),
    effect(&[], ("compression.type", "zstd"), stored_codec, ("none", "zstd")),
    difference(&[("compression.type", "gzip")], ("compression.gzip.level", "1"), stored_bytes),
    difference(&[("compression.type", "zstd")], ("compression.zstd.level", "19"), stored_bytes),
    effect(COMPACT, ("delete.retention.ms", "0"), tombstone, ("kept", "gone")),
    effect(&[], ("deletion.protection", "true"), deletion, ("0", "44")),
    difference(&[("segment.bytes", "1048576")], ("index.interval.bytes", "1000000"), index_bytes),
    effect(
        &[("cleanup.policy", "compact")],
        ("max.compaction.lag.ms", "1000"),
        updates,
        ("kept", "compacted"),
    ),
    effect(&[], ("max.message.bytes", "1000"), produced, ("0", "10")),
    effect(&[], ("message.timestamp.after.max.ms", "1000"), early_record, ("0", "32")),
    effect(&[], ("message.timestamp.before.max.ms", "1000"), late_record, ("0", "32")),
    effect(&[], ("message.timestamp.type", "LogAppendTime"), is_stamped, ("false", "true")),
    effect(COMPACT, ("min.cleanable.dirty.ratio", "0.01"), few_updates, ("kept", "compacted")),
    effect(COMPACT, ("min.compaction.lag.ms", "3600000"), updates, ("compacted", "kept")),
    effect(&[], ("min.insync.domains", "2"), produced, ("0", "19")),
    effect(&[], ("min.insync.replicas", "2"), produced, ("0", "19")),
    effect(&[], ("read.only", "true"), produced, ("0", "44")),
    effect(
        &[("internal.segment.bytes", "30000")],
        ("retention.bytes", "20000"),
        old_segments,
        ("kept", "deleted"),
    ),
    effect(&[], ("retention.ms", "60000"), old_record, ("kept", "deleted")),
    effect(
        &[("retention.ms", "60000")],
        ("retention.paused", "true"),
        old_record,
        ("deleted", "kept"),
    ),
    effect(&[], ("segment.bytes", "1048576"), large_segments, ("one", "several")),
    effect(
        &[("index.interval.bytes", "0")],
        ("segment.index.bytes", "100"),
        many_batches,
        ("one", "several"),
    ),
    effect(&[], ("segment.ms", "100"), aged_segments, ("one", "several")),
    effect(&[], ("undo.retention.ms", "0"), undoable, ("true", "false")),
    effect(&[], ("write.caching", "true"), journalled, ("true", "false")),
];

const NEEDS_BUCKET: &str = "the cluster needs a bucket; the tests of tiering have one";

/// Settings that have an effect only with several brokers or a bucket, with the reason and the file that uses
/// them.
static UNSEEN: &[(&str, &str, &str)] = &[
    (
        "errors.deadletterqueue.group.enable",
        "a share group must fail records; the tests of queues do that in a simulated cluster",
        "broker/groups/src/share/partition.rs",
    ),
    (
        "follower.replication.throttled.replicas",
        "it slows a replica that returns; a cluster's tests move replicas with throttles",
        "broker/partition/src/replica_fetch/throttle.rs",
    ),
    (
        "leader.election.wait.ms",
        "all replicas in sync must restart; the tests of elections do that to a metadata image",
        "broker/metadata/src/topic_config/topic_values.rs",
    ),
    (
        "leader.replication.throttled.replicas",
        "it slows a replica that returns; a cluster's tests move replicas with throttles",
        "broker/partition/src/replica_fetch/throttle.rs",
    ),
    ("backup.enable", NEEDS_BUCKET, "broker/metadata/src/image.rs"),
    ("local.retention.bytes", NEEDS_BUCKET, "broker/metadata/src/topic_config/log_config.rs"),
    ("local.retention.ms", NEEDS_BUCKET, "broker/metadata/src/topic_config/log_config.rs"),
    ("remote.log.copy.disable", NEEDS_BUCKET, "broker/metadata/src/topic_config/log_config.rs"),
    ("remote.log.delete.on.disable", NEEDS_BUCKET, "broker/metadata/src/topic_config/alter.rs"),
    ("remote.skip.damaged.enable", NEEDS_BUCKET, "broker/jobs/src/tiering/downloads.rs"),
    ("remote.storage.enable", NEEDS_BUCKET, "broker/metadata/src/topic_config/log_config.rs"),
    (
        "unclean.leader.election.enable",
        "all replicas in sync must be lost; the tests of elections do that to a metadata image",
        "broker/controller/src/plan/partition_changes.rs",
    ),
];

#[test]
fn every_key_of_a_topic_has_an_effect() {
    let proven = EFFECTS.iter().map(|effect| effect.changed.0);
    let named: BTreeSet<&str> = proven.chain(UNSEEN.iter().map(|(key, ..)| *key)).collect();
    let applied = TOPIC_CONFIGS.iter().filter(|key| matches!(key.support, Support::Applied));
    let applied: BTreeSet<&str> = applied.map(|key| key.name).collect();
    assert_eq!(named, applied, "left: keys with an effect here; right: keys that claim one");
    check_used(UNSEEN);

    let folder = tempfile::tempdir().unwrap();
    let certificates = Certificates::make(&folder.path().join("certs"));
    let broker = BrokerProcess::start(folder.path(), COMMON);
    // One broker serves all topics, so all tests run at the same time.
    check_all(EFFECTS, EFFECTS.len(), |effect| {
        let key = effect.changed.0;
        let changed = [effect.usual, &[effect.changed]].concat();
        let expected = effect.seen.unwrap_or_default();
        let see = |name: &str, topic: &[(&str, &str)], expected| {
            let (broker, certificates) = (&broker, &certificates);
            let name = format!("{key}-{name}");
            (effect.observe)(&Trial { broker, name, topic, port: 0, certificates, expected })
        };
        let (first, second) = both(
            || see("usual", effect.usual, expected.0),
            || see("changed", &changed, expected.1),
        );
        match effect.seen {
            Some(expected) => check_seen(key, (&first, &second), expected),
            None if first == second => Err(format!("{key}: {first} was seen both times")),
            None => Ok(()),
        }
    });
}

/// Text that compresses better at a higher level.
fn text() -> Vec<u8> {
    let words = (0_u64..6_000).map(|number| (number * number % 7_919).to_string());
    words.collect::<Vec<_>>().join(" ").into_bytes()
}

fn stored(trial: &Trial<'_>) -> BatchHeader {
    let mut connection = topic(trial);
    assert_eq!(append(&mut connection, trial, batch(None, Some(&text()), 0)), 0);
    let (_, _, bytes) = connection.fetch(&trial.name, 0, 0, 1_000).unwrap();
    BatchHeader::parse(&bytes).unwrap()
}

fn stored_codec(trial: &Trial<'_>) -> String {
    stored(trial).attributes.compression().unwrap().to_string()
}

fn stored_bytes(trial: &Trial<'_>) -> String {
    stored(trial).size().to_string()
}

/// The error code for the deletion of the topic.
fn deletion(trial: &Trial<'_>) -> String {
    let request = DeleteTopicsRequest {
        topic_names: vec![trial.name.clone()],
        timeout_ms: 30_000,
        ..Default::default()
    };
    topic(trial).call(4, &request).unwrap().responses[0].error_code.to_string()
}

/// A record with a timestamp ten minutes in the future.
fn early_record(trial: &Trial<'_>) -> String {
    append(&mut topic(trial), trial, batch(None, Some(b"v"), -600_000)).to_string()
}

/// A record with a timestamp ten minutes in the past.
fn late_record(trial: &Trial<'_>) -> String {
    append(&mut topic(trial), trial, batch(None, Some(b"v"), 600_000)).to_string()
}

fn is_stamped(trial: &Trial<'_>) -> String {
    let response = topic(trial).produce(&trial.name, 0, batch(None, Some(b"v"), 0)).unwrap();
    (response.log_append_time_ms >= 0).to_string()
}

/// The size of the index of a full segment.
fn index_bytes(trial: &Trial<'_>) -> String {
    let mut connection = topic(trial);
    let marker = format!("marker of {}", trial.name);
    put(&mut connection, trial, "key", Some(marker.as_bytes()));
    for _ in 0..30 {
        put(&mut connection, trial, "key", Some(&[b'v'; 50_000]));
    }
    let (segment, _) = segment_with(trial, &marker);
    let size = wait_for("the index of a closed segment", PATIENCE, || {
        let index = std::fs::metadata(segment.with_extension("index")).ok()?;
        Some(index.len()).filter(|size| *size > 0)
    });
    size.to_string()
}

fn put(connection: &mut Connection, trial: &Trial<'_>, key: &str, value: Option<&[u8]>) {
    assert_eq!(append(connection, trial, batch(Some(key.as_bytes()), value, 0)), 0);
}

/// The number of records with this key that have a value, or that have none.
fn count(connection: &mut Connection, trial: &Trial<'_>, key: &str, has_value: bool) -> usize {
    let (mut from, mut found) = (0, 0);
    loop {
        let (_, end, bytes) = connection.fetch(&trial.name, 0, from, 0).unwrap();
        for batch in Batches::new(bytes).map_while(Result::ok) {
            from = batch.header().next_offset().0;
            for record in batch.records(&DecompressLimits::STORED).unwrap().map(Result::unwrap) {
                let is_wanted = record.key.as_deref() == Some(key.as_bytes());
                found += usize::from(is_wanted && record.value.is_some() == has_value);
            }
        }
        if from >= end {
            return found;
        }
    }
}

fn compacted(trial: &Trial<'_>, condition: impl FnMut() -> bool) -> String {
    outcome(trial, CLEANED_WITHIN, "compacted", "kept", condition)
}

/// Whether compaction removes most of sixty updates of one key.
fn updates(trial: &Trial<'_>) -> String {
    let mut connection = topic(trial);
    for _ in 0..60 {
        put(&mut connection, trial, "a", Some(&[b'v'; 500]));
    }
    compacted(trial, || count(&mut connection, trial, "a", true) < 20)
}

fn set_lag_max(connection: &mut Connection, trial: &Trial<'_>, lag_ms: i64) {
    const TOPIC_RESOURCE: i8 = 2;
    let (name, value) = ("max.compaction.lag.ms".to_owned(), Some(lag_ms.to_string()));
    let resources = vec![AlterConfigsResource {
        resource_type: TOPIC_RESOURCE,
        resource_name: trial.name.clone(),
        configs: vec![AlterableConfig { name, value, ..Default::default() }],
    }];
    let request = IncrementalAlterConfigsRequest { resources, validate_only: false };
    assert_eq!(connection.call(1, &request).unwrap().responses[0].error_code, 0);
}

/// Whether a log with few new records is compacted again.
fn few_updates(trial: &Trial<'_>) -> String {
    let mut connection = topic(trial);
    let keys = (0..100).map(|number| format!("key-{number}"));
    for key in keys.chain(["first".to_owned(), "first".to_owned()]) {
        put(&mut connection, trial, &key, Some(&[b'v'; 500]));
    }
    // A round can cover only a part of these records. The deadline forces rounds up to the last one.
    set_lag_max(&mut connection, trial, 2_000);
    let is_compacted = within(PATIENCE, || count(&mut connection, trial, "first", true) < 2);
    assert!(is_compacted, "a log is compacted after its deadline");
    set_lag_max(&mut connection, trial, i64::MAX);
    for _ in 0..24 {
        put(&mut connection, trial, "second", Some(&[b'v'; 500]));
    }
    compacted(trial, || count(&mut connection, trial, "second", true) < 16)
}

/// Whether a tombstone is removed from a log that is compacted repeatedly.
fn tombstone(trial: &Trial<'_>) -> String {
    let mut connection = topic(trial);
    put(&mut connection, trial, "a", Some(b"v"));
    put(&mut connection, trial, "a", None);
    outcome(trial, 2 * CLEANED_WITHIN, "gone", "kept", || {
        for _ in 0..12 {
            put(&mut connection, trial, "filler", Some(&[b'v'; 500]));
        }
        varve_harness::clock::sleep(Duration::from_millis(500));
        count(&mut connection, trial, "a", false) == 0
    })
}

/// Whether the deletion of the topic can be undone.
fn undoable(trial: &Trial<'_>) -> String {
    let mut connection = topic(trial);
    let topic_names = vec![trial.name.clone()];
    let deletion = DeleteTopicsRequest { topic_names, timeout_ms: 30_000, ..Default::default() };
    connection.call(4, &deletion).unwrap();
    let topic = Some(trial.name.clone());
    let request = DescribeEventsRequest { topic, count_max: 100, ..Default::default() };
    let events = connection.call(0, &request).unwrap().events;
    events
        .into_iter()
        .filter_map(|event| event.operation)
        .any(|found| found.keeps_records)
        .to_string()
}
