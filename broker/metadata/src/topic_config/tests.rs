//! Tests for the tables, values, layers and changes of configurations. The expected messages are
//! from Apache Kafka 4.3.

use varve_protocol::records::Compression;
use varve_storage::{CleanupPolicy, LogConfig, TimestampType};

use super::*;

#[derive(Default)]
struct Configs {
    broker: ConfigMap,
    cluster: ConfigMap,
    stored: Option<ConfigMap>,
    fixed: StaticConfig,
}

impl Configs {
    fn layers(&self) -> ConfigLayers<'_> {
        ConfigLayers {
            broker: &self.broker,
            cluster: &self.cluster,
            stored: self.stored.as_ref(),
            fixed: &self.fixed,
        }
    }
}

fn map(values: &[(&str, &str)]) -> ConfigMap {
    values.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}

#[test]
fn tables_are_sorted_and_their_defaults_are_valid() {
    for table in [TOPIC_CONFIGS, BROKER_CONFIGS.as_slice()] {
        for pair in table.windows(2) {
            assert!(pair[0].name < pair[1].name, "{} before {}", pair[0].name, pair[1].name);
        }
        for definition in table {
            assert!(!definition.documentation.is_empty());
            if let Some(default) = definition.default {
                definition.parse(default).unwrap();
            }
        }
    }
    assert_eq!(TOPIC_CONFIGS.len(), 46, "Kafka's 37 and varve's nine");
}

/// If a broker or the cluster sets a default for topics, it applies to all topics without their own
/// value.
#[test]
fn defaults_of_topics_can_be_changed_for_all() {
    for key in TOPIC_CONFIGS {
        let Some(synonym) = key.synonym else { continue };
        let mut world = Configs::default();
        world.cluster.insert(synonym.to_owned(), "changed".to_owned());
        let value = world
            .layers()
            .resource_value(key, &ConfigMap::new())
            .map(|(value, _)| value.to_owned());
        assert_eq!(value.as_deref(), Some("changed"), "{}", key.name);
    }
}

#[test]
fn defaults_are_those_of_the_log() {
    let expected = LogConfig {
        retention_check_ms: 1_000,
        compaction_backoff_ms: 1_000,
        ..LogConfig::default()
    };
    assert_eq!(Configs::default().layers().log_config(&ConfigMap::new()), expected);
}

#[test]
fn values_reach_the_log() {
    let overrides = map(&[
        ("cleanup.policy", "compact"),
        ("message.timestamp.type", "LogAppendTime"),
        ("retention.ms", "-1"),
        ("internal.segment.bytes", "4096"),
        ("write.caching", "true"),
        ("compression.type", "zstd"),
        ("compression.zstd.level", "7"),
        ("min.cleanable.dirty.ratio", "0.25"),
    ]);
    let config = Configs::default().layers().log_config(&overrides);
    assert_eq!(config.cleanup, CleanupPolicy::COMPACT);
    assert_eq!(config.message_timestamp_type, TimestampType::LogAppendTime);
    assert_eq!(config.retention_ms, -1);
    assert_eq!(config.segment_bytes, 4096);
    assert!(config.write_caching);
    assert_eq!(config.compression, Some(Compression::Zstd));
    assert_eq!(config.compression_level, Some(7));
    assert!((config.min_cleanable_dirty_ratio - 0.25).abs() < f64::EPSILON);
}

#[track_caller]
fn check(name: &str, value: &str, expected: &str) {
    let found = topic_config(name).unwrap().parse(value);
    let reason = found.map_or_else(|error| error.reason, |_| "ok".to_owned());
    assert_eq!(reason, expected, "{name} = {value:?}");
}

#[test]
fn values_are_validated_as_in_kafka() {
    let not_long = "Not a number of type LONG";
    let words = "String must be one of: uncompressed, zstd, lz4, snappy, gzip, producer";
    check("compression.type", "none", words);
    check("compression.type", "", words);
    check("compression.type", "lz4", "ok");
    check("compression.gzip.level", "0", "Value must be between 1 and 9 or equal to -1");
    check("compression.gzip.level", "-1", "ok");
    check("compression.lz4.level", "0", "Value must be at least 1");
    check("compression.zstd.level", "-5", "ok");
    check("retention.ms", "-5", "Value must be at least -1");
    check("retention.ms", "", not_long);
    check("retention.ms", "1.5", not_long);
    check("retention.ms", " 5 ", "ok");
    check("retention.bytes", "-5", "ok");
    check("segment.bytes", "0", "Value must be at least 1048576");
    check("segment.bytes", "99999999999", "Not a number of type INT");
    check("segment.ms", "0", "Value must be at least 1");
    check("max.compaction.lag.ms", "0", "Value must be at least 1");
    check("local.retention.ms", "-5", "Value must be at least -2");
    check("min.insync.replicas", "0", "Value must be at least 1");
    check("preallocate", "1", "Expected value to be either true or false");
    check("preallocate", "TRUE", "ok");
    check("min.cleanable.dirty.ratio", "-5", "Value must be at least 0");
    check("min.cleanable.dirty.ratio", "1.5", "Value must be no more than 1");
    check("min.cleanable.dirty.ratio", "x", "Not a number of type DOUBLE");
    check("min.cleanable.dirty.ratio", "NaN", "Not a number of type DOUBLE");
    check("cleanup.policy", "compact, delete", "ok");
    check("cleanup.policy", "", "ok");
    check("cleanup.policy", "delete,delete", "ok");
    check("cleanup.policy", "x", "String must be one of: compact, delete");
    check("message.timestamp.type", "5", "String must be one of: CreateTime, LogAppendTime");
    check("leader.replication.throttled.replicas", "0:1,2:3", "ok");
    check("leader.replication.throttled.replicas", "*", "ok");
    check("leader.replication.throttled.replicas", "", "ok");
    check(
        "leader.replication.throttled.replicas",
        "abc",
        "leader.replication.throttled.replicas must be the literal '*' or a list of replicas in \
         the following format: [partitionId]:[brokerId],[partitionId]:[brokerId],...",
    );
    let error = topic_config("cleanup.policy").unwrap().parse("compact,x").unwrap_err();
    assert_eq!(
        error.to_string(),
        "Invalid value x for configuration cleanup.policy: String must be one of: compact, delete"
    );
}

#[test]
fn the_source_with_the_highest_priority_wins() {
    let mut world = Configs::default();
    let overrides = map(&[("retention.ms", "1")]);
    world.broker = map(&[("log.retention.ms", "2")]);
    world.cluster = map(&[("log.retention.ms", "3")]);
    world.fixed.set("log.retention.ms", "4");
    let entries = world.layers().describe_topic(&overrides, 1);
    let entry = entries.iter().find(|entry| entry.definition.name == "retention.ms").unwrap();
    assert_eq!((entry.value.as_deref(), entry.source), (Some("1"), ConfigSource::Topic));
    let synonyms: Vec<_> = entry
        .synonyms
        .iter()
        .map(|synonym| (synonym.name, synonym.value.as_deref().unwrap(), synonym.source.code()))
        .collect();
    assert_eq!(
        synonyms,
        [
            ("retention.ms", "1", 1),
            ("log.retention.ms", "2", 2),
            ("log.retention.ms", "3", 3),
            ("log.retention.ms", "4", 4),
            ("log.retention.ms", "604800000", 5),
        ]
    );
    let definition = topic_config("retention.ms").unwrap();
    let value = |world: &Configs| {
        let none = ConfigMap::new();
        let (value, source) = world.layers().resource_value(definition, &none).unwrap();
        (value.to_owned(), source)
    };
    assert_eq!(value(&world), ("2".to_owned(), ConfigSource::Broker));
    world.broker.clear();
    assert_eq!(value(&world), ("3".to_owned(), ConfigSource::Cluster));
    world.cluster.clear();
    assert_eq!(value(&world), ("4".to_owned(), ConfigSource::Static));
    world.fixed.set("log.retention.ms", "604800000");
    assert_eq!(value(&world), ("604800000".to_owned(), ConfigSource::Default));
}

#[test]
fn groups_have_the_defaults_of_the_cluster() {
    const KEY: &str = "share.record.lock.duration.ms";
    const DEFAULT: &str = "group.share.record.lock.duration.ms";
    let check = |world: &Configs, overrides: &[(&str, &str)], expected: &[(&str, &str, i8)]| {
        let overrides = map(overrides);
        let values = GroupValues { overrides: &overrides, layers: world.layers() };
        let entries = values.describe();
        let entry = entries.iter().find(|entry| entry.definition.name == KEY).unwrap();
        let synonyms = entry.synonyms.iter().map(|synonym| {
            (synonym.name, synonym.value.as_deref().unwrap(), synonym.source.code())
        });
        assert_eq!(synonyms.collect::<Vec<_>>(), expected);
        assert_eq!((values.text(KEY), entry.source.code()), (expected[0].1, expected[0].2));
    };
    let layers = [(KEY, "2000", 8), (DEFAULT, "55000", 3), (DEFAULT, "30000", 5)];
    let mut world = Configs::default();
    check(&world, &[], &layers[2..]);
    world.cluster = map(&[(DEFAULT, "55000")]);
    check(&world, &[], &layers[1..]);
    check(&world, &[(KEY, "2000")], &layers);
    assert!(is_cluster_setting(DEFAULT));
    assert!(alter_broker_configs(&ConfigMap::new(), &[ConfigEdit::set(DEFAULT, "1")]).is_err());
}

/// With a default of 1, the last in-sync replica of three acknowledged records that only its disk
/// had.
#[test]
fn three_replicas_need_two_copies_unless_another_minimum_is_set() {
    let check = |world: &Configs, overrides: &[(&str, &str)], expected: [usize; 4]| {
        let layers = world.layers();
        let overrides = map(overrides);
        for (factor, expected) in (1..).zip(expected) {
            assert_eq!(layers.topic_values(&overrides).min_in_sync().replicas(factor), expected);
            let entries = layers.describe_topic(&overrides, factor);
            let entry = entries.iter().find(|entry| entry.definition.name == MIN_INSYNC_REPLICAS);
            assert_eq!(entry.unwrap().value, Some(expected.to_string()));
        }
    };
    let mut world = Configs::default();
    check(&world, &[], [1, 1, 2, 2]);
    check(&world, &[(MIN_INSYNC_REPLICAS, "1")], [1; 4]);
    world.fixed.set(MIN_INSYNC_REPLICAS, "1");
    check(&world, &[], [1; 4]);
    world.cluster = map(&[(MIN_INSYNC_REPLICAS, "2")]);
    check(&world, &[], [2; 4]);
}

#[test]
fn a_file_that_disagrees_with_the_cluster_is_reported() {
    let check = |world: &Configs, expected: &[&str]| {
        let ignored = world.layers().ignored_settings().into_iter();
        let describe = |setting: IgnoredSetting| {
            format!("{} {:?} {:?}", setting.name, setting.file, setting.cluster)
        };
        assert_eq!(ignored.map(describe).collect::<Vec<_>>(), expected);
    };
    let mut world = Configs::default();
    world.fixed.set("log.retention.ms", "-1");
    world.fixed.set("max.connections", "5");
    world.stored = Some(world.fixed.cluster_settings());
    assert_eq!(world.stored, Some(map(&[("log.retention.ms", "-1")])));
    check(&world, &[]);
    world.fixed = StaticConfig::default();
    check(&world, &[r#"log.retention.ms Some("604800000") Some("-1")"#]);
    world.cluster = map(&[("log.retention.ms", "5")]);
    check(&world, &[]);
    world.fixed.set(MIN_INSYNC_REPLICAS, "1");
    check(&world, &[r#"min.insync.replicas Some("1") None"#]);
}

#[test]
fn only_a_file_that_keeps_more_than_the_first_values_has_an_ignored_retention() {
    let check = |name, value, dynamic: &[(&str, &str)], expected| {
        let stored = Some(ConfigMap::new());
        let mut world = Configs { stored, cluster: map(dynamic), ..Configs::default() };
        world.fixed.set(name, value);
        assert_eq!(world.layers().ignored_retention().is_some(), expected, "{name}={value}");
    };
    check("log.retention.ms", "-1", &[], true);
    check("log.retention.ms", "604800001", &[], true);
    check("log.retention.ms", "1000", &[], false);
    check("log.retention.ms", "-1", &[("log.retention.ms", "5")], false);
    check("log.retention.bytes", "1000", &[], false);
    check("log.cleanup.policy", "compact", &[], true);
    check("log.cleaner.min.compaction.lag.ms", "1000", &[], true);
    check("log.cleaner.delete.retention.ms", "86400001", &[], true);
    check("num.partitions", "12", &[], false);
}

#[test]
fn replication_factors_follow_the_voters_unless_they_are_set() {
    let check = |set: &[(&str, &str)], voter_count, expected: [&str; 3]| {
        let world = Configs { cluster: map(set), ..Configs::default() };
        let entries = world.layers().describe_broker(voter_count);
        let value = |name: &str| {
            let entry = entries.iter().find(|entry| entry.definition.name == name);
            entry.unwrap().value.clone().unwrap()
        };
        let names =
            ["default.replication.factor", "offsets.topic.replication.factor", MIN_INSYNC_REPLICAS];
        assert_eq!(names.map(value), expected);
    };
    check(&[], 1, ["1", "1", "1"]);
    check(&[], 2, ["2", "2", "1"]);
    check(&[], 5, ["3", "3", "2"]);
    check(&[("default.replication.factor", "1")], 3, ["1", "3", "1"]);
    check(&[("default.replication.factor", "4")], 1, ["4", "3", "2"]);
}

#[test]
fn a_throttle_is_described_only_if_it_is_set() {
    let name = "leader.replication.throttled.rate";
    let world = Configs { cluster: map(&[(name, "100")]), ..Configs::default() };
    let entries = world.layers().describe_broker(1);
    let names = entries.iter().map(|entry| entry.definition.name);
    let throttles: Vec<_> = names.filter(|name| name.ends_with(".throttled.rate")).collect();
    assert_eq!(throttles, [name]);
}

#[test]
fn a_broker_describes_every_key() {
    let world = Configs::default();
    let entries = world.layers().describe_broker(1);
    assert_eq!(entries.len(), BROKER_CONFIGS.len() - 2, "all but the throttles");
    for name in [
        "log.retention.ms",
        "num.partitions",
        "default.replication.factor",
        "auto.create.topics.enable",
        "message.max.bytes",
        "log.segment.bytes",
        "write.caching",
    ] {
        assert!(broker_config(name).is_some(), "{name}");
    }
    let read_only = |name: &str| {
        entries.iter().find(|entry| entry.definition.name == name).unwrap().is_read_only
    };
    assert!(read_only("num.partitions"));
    assert!(!read_only("log.retention.ms"));
    assert!(world.layers().describe_cluster_defaults(1).is_empty());
}

#[track_caller]
fn check_edit(current: &[(&str, &str)], edit: ConfigEdit, expected: Result<Option<&str>, &str>) {
    let world = Configs::default();
    let name = edit.name.clone();
    let found = alter_topic_configs(&map(current), std::slice::from_ref(&edit), &world.layers());
    let found = found.map_err(|error| error.to_string()).map(|changes| {
        let mut after = map(current);
        for (name, value) in changes {
            match value {
                Some(value) => after.insert(name, value),
                None => after.remove(&name),
            };
        }
        after.get(&name).cloned()
    });
    let expected = expected.map(|value| value.map(str::to_owned)).map_err(str::to_owned);
    assert_eq!(found, expected, "{edit:?}");
}

fn edit(name: &str, operation: AlterOperation, value: Option<&str>) -> ConfigEdit {
    ConfigEdit { name: name.to_owned(), operation, value: value.map(str::to_owned) }
}

#[test]
fn edits_change_values() {
    use AlterOperation::{Append, Delete, Set, Subtract};
    let policy = "cleanup.policy";
    let compact = &[(policy, "compact")][..];
    check_edit(&[], edit("retention.ms", Set, Some(" 5 ")), Ok(Some("5")));
    check_edit(&[("retention.ms", "5")], edit("retention.ms", Delete, None), Ok(None));
    check_edit(&[], edit("segment.ms", Delete, None), Ok(None));
    check_edit(&[], edit("nosuch", Delete, None), Ok(None));
    check_edit(&[], edit(policy, Append, Some("compact")), Ok(Some("delete,compact")));
    check_edit(&[], edit(policy, Append, Some("delete")), Ok(Some("delete")));
    check_edit(compact, edit(policy, Append, Some("delete")), Ok(Some("compact,delete")));
    check_edit(compact, edit(policy, Subtract, Some("compact")), Ok(Some("")));
    check_edit(&[], edit(policy, Subtract, Some("compact")), Ok(Some("delete")));
}

#[test]
fn edits_that_are_rejected() {
    use AlterOperation::{Append, Set};
    let rejected = |edit, message| check_edit(&[], edit, Err(message));
    rejected(edit("nosuch", Set, Some("1")), "Unknown topic config name: nosuch");
    for (name, value) in [("nosuch", "1"), ("retention.ms", "5")] {
        let message = format!("Can't APPEND to key {name} because its type is not LIST.");
        check_edit(&[], edit(name, Append, Some(value)), Err(&message));
    }
    rejected(edit("retention.ms", Set, None), "Null value not supported for : retention.ms");
    rejected(
        edit("cleanup.policy", Append, Some("x")),
        "Invalid value x for configuration cleanup.policy: String must be one of: compact, delete",
    );
    let long = "x".repeat(40_000);
    rejected(
        edit("cleanup.policy", Set, Some(&long)),
        "The configuration value cannot be added because it exceeds the maximum value size of \
         32767 bytes.",
    );
    check_edit(
        &[("max.compaction.lag.ms", "5")],
        edit("min.compaction.lag.ms", Set, Some("6")),
        Err("conflict topic config setting min.compaction.lag.ms (6) > max.compaction.lag.ms (5)"),
    );
}

#[test]
fn brokers_change_only_what_is_dynamic() {
    let alter = |name: &str, value: &str| {
        alter_broker_configs(&ConfigMap::new(), &[ConfigEdit::set(name, value)])
            .map_err(|error| (error.code(), error.to_string()))
    };
    assert!(alter("log.retention.ms", "1000").is_ok());
    assert!(alter("sasl.kerberos.min.time.before.relogin", "58000").is_ok());
    use varve_protocol::error_code::ErrorCode::InvalidRequest;
    let check_rejected = |name, value, message: &str| {
        assert_eq!(alter(name, value).unwrap_err(), (InvalidRequest, message.to_owned()));
    };
    check_rejected("node.id", "3", "Cannot update these configs dynamically: [node.id]");
    let too_small =
        "Invalid value 5 for configuration log.segment.bytes: Value must be at least 1048576";
    check_rejected("log.segment.bytes", "5", too_small);
    check_rejected("nosuch", "5", "Unknown broker config name: nosuch");
}

#[test]
fn one_key_twice_is_rejected() {
    let edits = [ConfigEdit::set("retention.ms", "1"), ConfigEdit::delete("retention.ms")];
    let world = Configs::default();
    let rejected = alter_topic_configs(&ConfigMap::new(), &edits, &world.layers());
    assert_eq!(rejected, Err(AlterError::DuplicateName));
}
