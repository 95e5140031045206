//! The controller's decisions, by tables. Codes and messages are those of Apache Kafka 4.3.

use varve_metadata::MetadataImage;
use varve_metadata::record::{ConfigRecord, ConfigTarget};
use varve_metadata::topic_config::{AlterOperation, ConfigEdit, StaticConfig};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::vocabulary::{BrokerId, PartitionIndex, ProducerId, TopicId};

use super::{apply, image_with, registration};
use crate::plan::{
    PlanSettings, deletable_topic, plan_config_change, plan_create_partitions, plan_create_topic,
    plan_producer_ids, plan_register_broker,
};
use crate::{
    ConfigChange, ConfigEdits, ConfigResource, MetadataLimits, NewPartitions, NewTopic,
    ReplicaAssignment, TopicError, TopicSelector,
};

fn manual(assignments: &[(i32, &[i32])]) -> NewTopic {
    let assignment = |(partition, brokers): &(i32, &[i32])| ReplicaAssignment {
        partition: *partition,
        brokers: brokers.to_vec(),
    };
    NewTopic {
        assignments: assignments.iter().map(assignment).collect(),
        ..NewTopic::named("manual")
    }
}

fn counts(partition_count: i32, replication_factor: i16) -> NewTopic {
    NewTopic {
        partition_count: Some(partition_count),
        replication_factor: Some(replication_factor),
        ..NewTopic::named("counted")
    }
}

fn configured(name: &str, value: Option<&str>) -> NewTopic {
    NewTopic {
        configs: vec![(name.to_owned(), value.map(str::to_owned))],
        ..NewTopic::named("configured")
    }
}

#[track_caller]
fn check_rejected(request: &NewTopic, code: ErrorCode, message: &str) {
    let image = image_with(3, &[("odd-a", 2), ("t.z", 1)]);
    let rejected = plan_create_topic(&image, &PlanSettings::default(), request, TopicId(9));
    let error = rejected.expect_err("the request is rejected");
    assert_eq!((error.code(), error.to_string().as_str()), (code, message));
}

#[test]
fn invalid_topic_names() {
    use ErrorCode::InvalidTopicException as Invalid;
    let check =
        |name: &str, message: &str| check_rejected(&NewTopic::named(name), Invalid, message);
    check("", "Topic name is invalid: the empty string is not allowed");
    check(".", "Topic name is invalid: '.' is not allowed");
    check("..", "Topic name is invalid: '..' is not allowed");
    for name in ["a b", "a/b", "ünï", "a\0b", "a:b"] {
        let message = format!(
            "Topic name is invalid: '{name}' contains one or more characters other than ASCII \
             alphanumerics, '.', '_' and '-'"
        );
        check(name, &message);
    }
    let long = "y".repeat(250);
    let message = format!(
        "Topic name is invalid: the length of '{long}' is longer than the max allowed length 249"
    );
    check(&long, &message);
    check("t_z", "Topic 't_z' collides with existing topic: t.z");
}

#[test]
fn names_that_are_taken_or_prohibited() {
    let exists = ErrorCode::TopicAlreadyExists;
    check_rejected(&NewTopic::named("odd-a"), exists, "Topic 'odd-a' already exists.");
    check_rejected(&NewTopic::named("t.z"), exists, "Topic 't.z' already exists.");
    check_rejected(
        &NewTopic::named("__cluster_metadata"),
        ErrorCode::InvalidRequest,
        "Creation of internal topic __cluster_metadata is prohibited.",
    );
}

#[test]
fn invalid_partition_counts() {
    for partitions in [0, -2, i32::MIN] {
        check_rejected(
            &counts(partitions, 1),
            ErrorCode::InvalidPartitions,
            "Number of partitions was set to an invalid non-positive value.",
        );
    }
    for replicas in [0, -2] {
        check_rejected(
            &counts(1, replicas),
            ErrorCode::InvalidReplicationFactor,
            "Replication factor must be larger than 0, or -1 to use the default value.",
        );
    }
    check_rejected(
        &counts(1, 4),
        ErrorCode::InvalidReplicationFactor,
        "Unable to replicate the partition 4 time(s): The target replication factor of 4 cannot be \
         reached because only 3 broker(s) are registered.",
    );
    for partitions in [10_001, i32::MAX] {
        check_rejected(
            &counts(partitions, 1),
            ErrorCode::PolicyViolation,
            "Excessively large number of partitions per request.",
        );
    }
}

#[test]
fn invalid_manual_assignments() {
    use ErrorCode::{InvalidReplicaAssignment as Invalid, InvalidRequest};
    check_rejected(
        &NewTopic { replication_factor: Some(1), ..manual(&[(0, &[1])]) },
        InvalidRequest,
        "A manual partition assignment was specified, but replication factor was not set to -1.",
    );
    check_rejected(
        &NewTopic { partition_count: Some(1), ..manual(&[(0, &[1])]) },
        InvalidRequest,
        "A manual partition assignment was specified, but numPartitions was not set to -1.",
    );
    let check = |assignments: &[(i32, &[i32])], message| {
        check_rejected(&manual(assignments), Invalid, message);
    };
    check(&[(1, &[1])], "partitions should be a consecutive 0-based integer sequence");
    check(&[(-1, &[1]), (0, &[1])], "partitions should be a consecutive 0-based integer sequence");
    check(
        &[(0, &[1, 9])],
        "The manual partition assignment includes broker 9, but no such broker is registered.",
    );
    check(&[(0, &[])], "The manual partition assignment includes an empty replica list.");
    check(&[(0, &[1, 1])], "The manual partition assignment includes the broker 1 more than once.");
    check(
        &[(0, &[1, 2]), (1, &[1])],
        "The manual partition assignment includes a partition with 1 replica(s), but this is not \
         consistent with previous partitions, which have 2 replica(s).",
    );
    check(&[(0, &[1]), (0, &[2])], "Found multiple manual partition assignments for partition 0");
}

#[test]
fn invalid_topic_configurations() {
    let check = |name, value, message| {
        check_rejected(&configured(name, value), ErrorCode::InvalidConfig, message);
    };
    check("retention.ms", None, "Null value not supported for topic configs: retention.ms");
    check("nosuch", Some("1"), "Unknown topic config name: nosuch");
    check(
        "retention.ms",
        Some("abc"),
        "Invalid value abc for configuration retention.ms: Not a number of type LONG",
    );
    check(
        "remote.storage.enable",
        Some("true"),
        "Tiered Storage functionality is disabled in the broker. Topic cannot be configured with \
         remote log storage. Set remote.storage.url for the cluster first.",
    );
}

#[test]
fn a_topic_gets_what_it_asks_for() {
    let mut image = image_with(3, &[]);
    let request = NewTopic {
        configs: vec![("cleanup.policy".to_owned(), Some(" compact, delete ".to_owned()))],
        ..counts(4, 2)
    };
    let planned =
        plan_create_topic(&image, &PlanSettings::default(), &request, TopicId(77)).unwrap();
    assert_eq!((planned.partition_count, planned.replication_factor), (4, 2));
    let delta = apply(&mut image, &planned.records);
    assert_eq!(delta.partitions_created.len(), 4);
    assert!(delta.topic_configs_changed.is_empty(), "a new topic has no changes");
    let topic = image.topic("counted").unwrap();
    assert_eq!(topic.id, TopicId(77));
    assert_eq!(topic.configs["cleanup.policy"], "compact,delete");
    for partition in &topic.partitions {
        assert_eq!(partition.leader, partition.replicas.first().copied());
        assert_eq!(partition.isr, partition.replicas);
        assert_eq!(partition.leader_epoch.0, 0);
    }
}

#[test]
fn defaults_come_from_the_brokers_file() {
    let mut settings = PlanSettings::default();
    settings.fixed.set("num.partitions", "5");
    settings.fixed.set("default.replication.factor", "2");
    let image = image_with(3, &[]);
    let planned =
        plan_create_topic(&image, &settings, &NewTopic::named("plain"), TopicId(1)).unwrap();
    assert_eq!((planned.partition_count, planned.replication_factor), (5, 2));
}

#[test]
fn manual_assignments_are_taken_as_they_are() {
    let mut image = image_with(3, &[]);
    let request = manual(&[(1, &[2, 3]), (0, &[3, 1])]);
    let planned =
        plan_create_topic(&image, &PlanSettings::default(), &request, TopicId(1)).unwrap();
    apply(&mut image, &planned.records);
    let replicas: Vec<Vec<i32>> = image
        .topic("manual")
        .unwrap()
        .partitions
        .iter()
        .map(|partition| partition.replicas.iter().map(|broker| broker.0).collect())
        .collect();
    assert_eq!(replicas, [[3, 1], [2, 3]]);
}

#[test]
fn the_number_of_partitions_is_limited() {
    let limits =
        MetadataLimits { partitions_max: 5, topic_partitions_max: 4, new_partitions_max: 10 };
    let settings = PlanSettings { limits, ..PlanSettings::default() };
    let image = image_with(1, &[("a", 3)]);
    let create = |count| plan_create_topic(&image, &settings, &counts(count, 1), TopicId(9));
    assert!(create(2).is_ok());
    assert_eq!(create(3).unwrap_err().code(), ErrorCode::PolicyViolation);
    assert_eq!(create(5).unwrap_err(), TopicError::TooManyTopicPartitions(4));
}

#[track_caller]
fn check_partitions_rejected(
    count: i32,
    assignments: Option<&[&[i32]]>,
    code: ErrorCode,
    message: &str,
) {
    let image = image_with(3, &[("odd-a", 2)]);
    let assignments =
        assignments.map(|lists| lists.iter().map(|brokers| brokers.to_vec()).collect());
    let request = NewPartitions { name: "odd-a".to_owned(), count, assignments };
    let error = plan_create_partitions(&image, &PlanSettings::default(), &request).unwrap_err();
    assert_eq!((error.code(), error.to_string().as_str()), (code, message));
}

#[test]
fn partitions_that_cannot_be_added() {
    let few = ErrorCode::InvalidPartitions;
    let check = check_partitions_rejected;
    for count in [1, -1] {
        let message = format!(
            "The topic odd-a currently has 2 partition(s); {count} would not be an increase."
        );
        check(count, None, few, &message);
    }
    check(2, None, few, "Topic already has 2 partition(s).");
    let assigned = ErrorCode::InvalidReplicaAssignment;
    check(
        4,
        Some(&[&[1]]),
        assigned,
        "Attempted to add 2 additional partition(s), but only 1 assignment(s) were specified.",
    );
    check(
        3,
        Some(&[&[7]]),
        assigned,
        "The manual partition assignment includes broker 7, but no such broker is registered.",
    );
    check(
        3,
        Some(&[&[1, 2]]),
        assigned,
        "The manual partition assignment includes a partition with 2 replica(s), but this is not \
         consistent with previous partitions, which have 1 replica(s).",
    );
    let many = "Excessively large number of partitions per request.";
    check(i32::MAX, None, ErrorCode::PolicyViolation, many);
}

#[test]
fn partitions_are_added_behind_the_existing_ones() {
    let mut image = image_with(3, &[("a", 2)]);
    let request = NewPartitions { name: "a".to_owned(), count: 4, assignments: None };
    let records = plan_create_partitions(&image, &PlanSettings::default(), &request).unwrap();
    let delta = apply(&mut image, &records);
    let added: Vec<_> = delta.partitions_created.iter().map(|name| name.partition).collect();
    assert_eq!(added, [PartitionIndex(2), PartitionIndex(3)]);
    assert_eq!(image.partition_count(), 4);
}

#[test]
fn topics_are_deleted_by_name_or_id() {
    let image = image_with(1, &[("a", 1), ("b", 1)]);
    let delete = |selector| deletable_topic(&image, &selector).map(|topic| topic.id);
    assert_eq!(delete(TopicSelector::Name("a".to_owned())), Ok(TopicId(1)));
    assert_eq!(delete(TopicSelector::Id(TopicId(2))), Ok(TopicId(2)));
    let unknown = delete(TopicSelector::Name("c".to_owned()));
    assert_eq!(unknown, Err(TopicError::UnknownTopic));
    assert_eq!(delete(TopicSelector::Id(TopicId(9))), Err(TopicError::UnknownTopicId));
}

#[test]
fn a_broker_that_returns_leads_in_a_new_epoch() {
    let mut image = image_with(1, &[("a", 2)]);
    let first = image.broker(BrokerId(1)).unwrap().epoch;
    let again = registration(1, None);
    let records = plan_register_broker(&image, &again);
    let delta = apply(&mut image, &records);
    assert!(image.broker(BrokerId(1)).unwrap().epoch > first);
    assert_eq!(delta.partitions_changed.len(), 2);
    for partition in &image.topic("a").unwrap().partitions {
        assert_eq!((partition.leader, partition.leader_epoch.0), (Some(BrokerId(1)), 1));
    }
}

#[test]
fn blocks_of_producer_ids_never_overlap() {
    let mut image = image_with(1, &[]);
    for expected in [7, 1_007, 2_007].map(|id| (1 << 48) + id) {
        let (record, block) = plan_producer_ids(&image, BrokerId(1), || 7).unwrap();
        assert_eq!(block.start, ProducerId(expected));
        assert_eq!(block.end, ProducerId(expected + 1_000));
        apply(&mut image, &[record]);
    }
}

fn incremental(resource: ConfigResource, edits: &[(&str, AlterOperation, &str)]) -> ConfigChange {
    let edit = |(name, operation, value): &(&str, AlterOperation, &str)| ConfigEdit {
        name: (*name).to_owned(),
        operation: *operation,
        value: Some((*value).to_owned()),
    };
    ConfigChange {
        resource,
        edits: ConfigEdits::Incremental(edits.iter().map(edit).collect()),
        owner: String::new(),
    }
}

#[test]
fn configs_of_resources_that_do_not_exist() {
    let image = image_with(1, &[("a", 1)]);
    let check = |resource, code, message: &str| {
        let change = incremental(resource, &[("retention.ms", AlterOperation::Set, "1")]);
        let error = plan_config_change(&image, &StaticConfig::default(), &change).unwrap_err();
        assert_eq!((error.code(), error.to_string().as_str()), (code, message));
    };
    let topic = |name: &str| ConfigResource::Topic(name.to_owned());
    let unknown = ErrorCode::UnknownTopicOrPartition;
    check(topic("nosuch"), unknown, "The topic 'nosuch' does not exist.");
    check(topic(""), ErrorCode::InvalidRequest, "Default topic resources are not allowed.");
    check(
        topic("a b"),
        ErrorCode::InvalidTopicException,
        "Topic name is invalid: 'a b' contains one or more characters other than ASCII \
         alphanumerics, '.', '_' and '-'",
    );
    let other = ConfigResource::Broker(BrokerId(9));
    check(other, ErrorCode::InvalidRequest, "No broker with id 9 found.");
}

/// Regression: another count was accepted, but had no effect.
#[test]
fn the_partition_count_of_an_existing_internal_topic_is_fixed() {
    let image = image_with(1, &[("__consumer_offsets", 2)]);
    let is_accepted = |name, count| {
        let change = incremental(ConfigResource::Cluster, &[(name, AlterOperation::Set, count)]);
        plan_config_change(&image, &StaticConfig::default(), &change).is_ok()
    };
    assert!(!is_accepted("offsets.topic.num.partitions", "3"));
    assert!(is_accepted("offsets.topic.num.partitions", "2"));
    assert!(is_accepted("transaction.state.log.num.partitions", "3"));
}

#[test]
fn rules_of_the_whole_cluster_cannot_be_set_for_one_broker() {
    let image = image_with(1, &[]);
    let settings =
        [("min.insync.replicas", "2"), ("write.caching", "true"), ("offsets.retention.ms", "5")];
    for (name, value) in settings {
        let plan = |resource| {
            let change = incremental(resource, &[(name, AlterOperation::Set, value)]);
            let planned = plan_config_change(&image, &StaticConfig::default(), &change);
            planned.map(|records| records.len()).map_err(|error| error.code())
        };
        assert_eq!(plan(ConfigResource::Broker(BrokerId(1))), Err(ErrorCode::InvalidRequest));
        assert_eq!(plan(ConfigResource::Cluster), Ok(1));
    }
}

/// Regression: `cleanup.policy=delete` removed committed offsets.
#[test]
fn internal_topics_are_only_compacted() {
    let name = "__consumer_offsets".to_owned();
    let image = image_with(1, &[(&name, 1)]);
    assert_eq!(image.topic(&name).unwrap().configs["cleanup.policy"], "compact");
    for operation in [AlterOperation::Set, AlterOperation::Append, AlterOperation::Delete] {
        let edit = ("cleanup.policy", operation, "delete");
        let change = incremental(ConfigResource::Topic(name.clone()), &[edit]);
        let error = plan_config_change(&image, &StaticConfig::default(), &change).unwrap_err();
        assert_eq!(error.code(), ErrorCode::InvalidConfig);
    }
    let request = NewTopic { name, ..configured("cleanup.policy", Some("delete")) };
    let message = "An internal topic needs cleanup.policy=compact, or coordinators lose state.";
    check_rejected(&request, ErrorCode::InvalidConfig, message);
}

/// Regression: a user who could only create topics made the metadata too large for a backup.
#[test]
fn the_size_of_all_settings_is_limited() {
    const KEY: &str = "leader.replication.throttled.replicas";
    let mut image = image_with(1, &[]);
    let long = vec!["1000000000:1000000000"; 1_480].join(",");
    let create = |image: &_, name: &str, value: &str, id| {
        let request = NewTopic { name: name.to_owned(), ..configured(KEY, Some(value)) };
        plan_create_topic(image, &PlanSettings::default(), &request, TopicId(id))
    };
    let mut count = 0;
    while let Ok(planned) = create(&image, &format!("t{count}"), &long, count + 1) {
        apply(&mut image, &planned.records);
        count += 1;
        assert!(count < 1_100);
    }
    assert!((32 << 20..33 << 20).contains(&image.to_snapshot().len()));
    // As many short values would.
    while create(&image, "short", "0:1", 9_999).is_ok() {
        count += 1;
        let target = ConfigTarget::Topic(TopicId(2));
        let name = count.to_string();
        apply(&mut image, &[ConfigRecord { target, name, value: Some(long.clone()) }.into()]);
        assert!(count < 2_200);
    }
    assert!((63 << 20..65 << 20).contains(&image.to_snapshot().len()));
    let refused = create(&image, "short", "0:1", 9_999).unwrap_err();
    assert_eq!(refused.code(), ErrorCode::PolicyViolation);
    assert!(create(&image, "__consumer_offsets", "0:1", 9_999).is_ok());

    let set = |image: &_, resource, name, value| {
        let change = incremental(resource, &[(name, AlterOperation::Set, value)]);
        plan_config_change(image, &StaticConfig::default(), &change).map_err(|error| error.code())
    };
    let topic = ConfigResource::Topic("t0".into());
    let group = ConfigResource::Group("g".into());
    assert!(set(&image, group, "consumer.session.timeout.ms", "50000").is_ok());
    let add = |image: &_| set(image, topic.clone(), "retention.ms", "50000");
    assert_eq!(add(&image), Err(ErrorCode::PolicyViolation));
    let mut shortened = image.clone();
    apply(&mut shortened, &set(&image, topic.clone(), KEY, "0:1").unwrap());
    let deletion =
        [varve_metadata::record::RemoveTopicRecord { id: image.topic_id("t1").unwrap() }.into()];
    apply(&mut image, &deletion);
    assert!(add(&shortened).is_ok());
    assert!(add(&image).is_ok());
}

/// Regression: one user could use up the limit for the settings of groups, and that of topics.
#[test]
fn one_user_leaves_room_for_the_group_settings_of_others() {
    fn alter(image: &mut MetadataImage, owner: &str, group: usize, edit: AlterOperation) -> bool {
        let resource = ConfigResource::Group(group.to_string());
        let change = incremental(resource, &[("consumer.session.timeout.ms", edit, "50000")]);
        let change = ConfigChange { owner: owner.to_owned(), ..change };
        let Ok(records) = plan_config_change(image, &StaticConfig::default(), &change) else {
            return false;
        };
        apply(image, &records);
        true
    }
    let mut image = image_with(1, &[]);
    let count = (0..20_000)
        .take_while(|group| alter(&mut image, "User:a", *group, AlterOperation::Set))
        .count();
    assert!((10_000..20_000).contains(&count), "{count}");

    // A snapshot keeps the owners.
    let mut loaded = MetadataImage::default();
    loaded.apply_all(&varve_metadata::decode_batch(&image.to_snapshot()).unwrap()).unwrap();
    assert!(!alter(&mut loaded, "User:a", count, AlterOperation::Set));
    assert!(alter(&mut loaded, "User:b", count, AlterOperation::Set));

    assert!(alter(&mut image, "User:a", count - 1, AlterOperation::Delete));
    assert!(alter(&mut image, "User:a", count - 1, AlterOperation::Set));
}

#[test]
fn replacing_returns_the_rest_to_defaults() {
    let mut image = image_with(1, &[("a", 1)]);
    let resource = || ConfigResource::Topic("a".to_owned());
    let edits =
        [("retention.ms", AlterOperation::Set, "5"), ("segment.ms", AlterOperation::Set, "7")];
    let fixed = StaticConfig::default();
    let records = plan_config_change(&image, &fixed, &incremental(resource(), &edits)).unwrap();
    apply(&mut image, &records);
    let values = vec![("segment.ms".to_owned(), Some("9".to_owned()))];
    let replace = ConfigChange {
        resource: resource(),
        edits: ConfigEdits::Replace(values),
        owner: String::new(),
    };
    let records = plan_config_change(&image, &fixed, &replace).unwrap();
    let delta = apply(&mut image, &records);
    assert!(delta.topic_configs_changed.contains(&TopicId(1)));
    let configs = &image.topic("a").unwrap().configs;
    assert_eq!(configs.iter().collect::<Vec<_>>(), [(&"segment.ms".to_owned(), &"9".to_owned())]);
    let again = plan_config_change(&image, &fixed, &replace).unwrap();
    assert!(again.is_empty(), "the same values are no change");
}

mod wild {
    use proptest::prelude::*;
    use varve_metadata::topic_config::{ConfigLayers, ConfigMap, alter_topic_configs};

    use super::*;

    fn key() -> impl Strategy<Value = String> {
        let known: Vec<_> = varve_metadata::topic_config::TOPIC_CONFIGS
            .iter()
            .map(|known| known.name.to_owned())
            .collect();
        prop_oneof![
            8 => prop::sample::select(known),
            1 => Just("internal.segment.bytes".to_owned()),
            1 => "\\PC{0,8}",
        ]
    }

    fn value() -> impl Strategy<Value = String> {
        prop_oneof![
            any::<i64>().prop_map(|value| value.to_string()),
            (-3i64..20).prop_map(|value| value.to_string()),
            prop::sample::select(vec![
                "true",
                "FALSE",
                "compact",
                "delete",
                "compact,delete",
                "",
                "*",
                "0:1,1:2",
                "0.5",
                "CreateTime",
                "LogAppendTime",
                "producer",
                "zstd",
                ",",
                "delete,delete",
            ])
            .prop_map(str::to_owned),
            "\\PC{0,8}",
        ]
    }

    proptest! {
        /// No client request makes the controller panic, and the image can apply every accepted
        /// change.
        #[test]
        fn arbitrary_requests_are_planned_or_rejected(
            name in prop_oneof!["\\PC{0,4}", "[a-z._]{1,4}"],
            partition_count in prop::option::of(prop_oneof![any::<i32>(), -2..20i32]),
            replication_factor in prop::option::of(prop_oneof![any::<i16>(), -2..5i16]),
            assignments in prop::collection::vec((-1..4i32, prop::collection::vec(0..5i32, 0..4)), 0..4),
            configs in prop::collection::vec((key(), prop::option::of(value())), 0..3),
        ) {
            let mut image = image_with(3, &[("a", 2)]);
            let assignments = assignments
                .into_iter()
                .map(|(partition, brokers)| ReplicaAssignment { partition, brokers })
                .collect();
            let request = NewTopic { name, partition_count, replication_factor, assignments, configs };
            match plan_create_topic(&image, &PlanSettings::default(), &request, TopicId(9)) {
                Ok(planned) => {
                    apply(&mut image, &planned.records);
                    let topic = image.topic(&request.name).unwrap();
                    prop_assert_eq!(topic.partition_count(), planned.partition_count);
                }
                Err(error) => prop_assert_ne!(error.code(), ErrorCode::None),
            }
        }

        /// Every accepted edit results in a valid log configuration.
        #[test]
        fn edits_leave_values_that_make_sense(
            edits in prop::collection::vec((key(), 0..4i8, prop::option::of(value())), 0..12),
        ) {
            let broker = ConfigMap::new();
            let cluster = ConfigMap::new();
            let fixed = StaticConfig::default();
            let layers = ConfigLayers { broker: &broker, cluster: &cluster, stored: None, fixed: &fixed };
            let mut configs = ConfigMap::new();
            for (name, operation, value) in edits {
                let operation = AlterOperation::from_code(operation).unwrap();
                let edit = ConfigEdit { name, operation, value };
                let changes = alter_topic_configs(&configs, &[edit], &layers).unwrap_or_default();
                for (name, value) in changes {
                    match value {
                        Some(value) => configs.insert(name, value),
                        None => configs.remove(&name),
                    };
                }
                let config = layers.log_config(&configs);
                prop_assert!(config.segment_bytes >= 1_024);
                prop_assert!(config.segment_ms >= 1);
                prop_assert!(config.min_compaction_lag_ms <= config.max_compaction_lag_ms);
                prop_assert!((0.0..=1.0).contains(&config.min_cleanable_dirty_ratio));
                for entry in layers.describe_topic(&configs, 1) {
                    if let Some(value) = &entry.value {
                        prop_assert!(entry.definition.parse(value).is_ok(), "{}", entry.definition.name);
                    }
                }
            }
        }
    }
}

#[test]
fn an_upgrade_needs_all_brokers_to_run_the_new_release() {
    use varve_protocol::release::ClusterVersion;

    use crate::plan::{
        RegistrationError, UpgradeError, check_registration, plan_fence, plan_upgrade,
    };

    let first = ClusterVersion::FIRST;
    let next = ClusterVersion(ClusterVersion::NEWEST.0 + 1);
    let mut image = image_with(2, &[]);
    for id in [1, 2] {
        let rejected = plan_upgrade(&image, next);
        assert!(matches!(rejected, Err(UpgradeError::OldRelease { broker, .. }) if broker.0 == id));
        let mut upgraded = registration(id, None);
        upgraded.release.newest_version = next;
        let records = plan_register_broker(&image, &upgraded);
        apply(&mut image, &records);
    }
    let mut degraded = image.clone();
    let down = image.broker(BrokerId(2)).unwrap();
    apply(&mut degraded, &plan_fence(&image, &<_>::default(), &[(down.id, down.epoch)]));
    assert_eq!(plan_upgrade(&degraded, next), Err(UpgradeError::Down(down.id)));

    let records = plan_upgrade(&image, next).unwrap();
    apply(&mut image, &records);
    assert_eq!(plan_upgrade(&image, next), Ok(Vec::new()));
    assert_eq!(plan_upgrade(&image, first), Err(UpgradeError::Downgrade(next)));
    let old = check_registration(&image, &registration(1, None));
    assert!(matches!(old, Err(RegistrationError::OldRelease(_))));
    let mut restored = MetadataImage::default();
    apply(&mut restored, &image.to_records());
    assert_eq!(restored.cluster_version(), next);
}

/// Regression: a label that was newer than the metadata emptied the pointers, so the uploaded records became garbage.
#[test]
fn a_topic_that_is_rebuilt_from_a_label_keeps_its_pointers() {
    use varve_metadata::record::RemoteLogRecord;
    use varve_protocol::messages::commit_remote_logs::RemoteLog;
    use varve_protocol::vocabulary::Offset;

    use crate::plan::{Label, SurvivingLog, Survivor, plan_recovery};

    let mut image = image_with(1, &[("t", 1)]);
    let topic_id = TopicId(1);
    let partition = PartitionIndex(0);
    let log = RemoteLog { end: Offset(50), ..<_>::default() }.into_tier();
    apply(&mut image, &[RemoteLogRecord { topic_id, partition, log }.into()]);
    let mut label =
        Label::of(&image, image.broker(BrokerId(1)).unwrap(), image.topic("t").unwrap());
    label.metadata_index = 11;
    label.configs.insert("remote.storage.enable".to_owned(), "true".to_owned());
    for (start, detached_end) in [(50, None), (60, Some(Offset(60)))] {
        let survivor = Survivor {
            broker: BrokerId(1),
            logs: vec![SurvivingLog {
                topic_id,
                partition,
                start: Offset(start),
                ..<_>::default()
            }],
            labels: vec![label.clone()],
            ..Survivor::default()
        };
        let plan = plan_recovery(image.clone(), 10, &[survivor]);
        assert_eq!(plan.image.topic("t").unwrap().partition(partition).unwrap().remote, log);
        assert_eq!(plan.partitions[0].detached_end, detached_end);
    }
}

#[test]
fn the_label_of_a_mirror_makes_it_read_only_and_keeps_its_records() {
    let mut image = image_with(1, &[("t", 1)]);
    let source = varve_metadata::record::MirrorSourceRecord {
        topic_id: TopicId(1),
        source: Some(<_>::default()),
    };
    apply(&mut image, &[source.into()]);
    let broker = image.broker(BrokerId(1)).unwrap();
    let configs = crate::plan::Label::of(&image, broker, image.topic("t").unwrap()).configs;
    assert_eq!([&configs["read.only"], &configs["retention.ms"]], ["true", "-1"]);
}

/// Regression: the label of a replaced topic was newer than that of the restored one, and won.
#[test]
fn labels_rebuild_a_restored_topic_and_not_the_one_that_it_has_replaced() {
    use varve_metadata::record::HideTopicRecord;
    use varve_protocol::history::OperationId;

    use crate::plan::{Label, Survivor, plan_recovery};

    let mut image = image_with(1, &[("restored", 1), ("replaced", 1)]);
    let hide = |id| [HideTopicRecord { id: TopicId(id), operation: OperationId(1) }.into()];
    let label = |image: &MetadataImage, id, metadata_index| {
        let broker = image.broker(BrokerId(1)).unwrap();
        Label {
            metadata_index,
            ..Label::of(image, broker, image.stored_topic(TopicId(id)).unwrap())
        }
    };
    // The surviving metadata is from before the undo, which gave the topic another name.
    let mut old = image.clone();
    apply(&mut old, &hide(1));
    apply(&mut image, &hide(2));
    let labels = vec![
        Label { name: "t".to_owned(), ..label(&image, 1, 12) },
        Label { name: "t".to_owned(), ..label(&old, 2, 11) },
        label(&image, 2, 13),
    ];
    let survivors = [Survivor { broker: BrokerId(1), labels, ..Survivor::default() }];
    for (surviving, index) in [(MetadataImage::default(), 0), (old, 10)] {
        let plan = plan_recovery(surviving, index, &survivors);
        assert_eq!(plan.image.topic_id("t"), Some(TopicId(1)));
    }
}
