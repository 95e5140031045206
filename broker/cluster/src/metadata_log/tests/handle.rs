//! The handle with a log in memory and a host that records all calls.

use std::sync::Arc;

use varve_controller::{
    AlterConfigs, AlterHistory, ChangeError, ConfigChange, ConfigEdits, ConfigResource,
    CreatePartitions, DeleteTopics, NewPartitions, NewTopic, TopicError, TopicSelector,
};
use varve_metadata::topic_config::ConfigEdit;
use varve_partition::shard::PartitionHost;
use varve_protocol::history::DropReason;
use varve_protocol::messages::alter_history::HistoryEdit;
use varve_protocol::vocabulary::IncarnationId;

use super::registration;
use crate::metadata_log::reconcile::reconcile;
use crate::metadata_log::testing::{MemoryHost, MemoryLog, with_metadata};
use crate::metadata_log::{InternalTopic, MetadataHandle, ReconcileError};

fn topic(name: &str, partitions: i32) -> NewTopic {
    NewTopic { partition_count: Some(partitions), ..NewTopic::named(name) }
}

/// Runs `script` against metadata on an empty log and an empty host.
fn with_new_metadata(script: impl AsyncFnOnce(MetadataHandle, &MemoryLog, &MemoryHost)) {
    let log = MemoryLog::default();
    let host = Arc::new(MemoryHost::default());
    with_metadata(&log, &host, |handle| script(handle, &log, &host));
}

async fn drop_operations(handle: &MetadataHandle) {
    let operations = handle.image().history().kept().map(|operation| operation.id).collect();
    let edit = HistoryEdit::Drop { operations, reason: DropReason::Expired };
    handle.submit(AlterHistory { broker: handle.broker_id(), edit }).await.unwrap().unwrap();
}

#[test]
fn created_topics_are_durable_published_and_hosted() {
    let log = MemoryLog::default();
    let host = Arc::new(MemoryHost::default());
    with_metadata(&log, &host, async |handle| {
        let mut updates = handle.subscribe();
        let results =
            handle.create_topics(vec![topic("a", 3), topic("a", 1), topic("b c", 1)], false);
        let results = results.await.unwrap();
        let id = results[0].as_ref().unwrap().id;
        assert_eq!(results[1], Err(TopicError::Exists("a".to_owned())));
        assert!(matches!(results[2], Err(TopicError::InvalidName(_))));
        assert_eq!(handle.image().topic("a").unwrap().id, id);
        assert_eq!(host.list().len(), 3);
        assert_eq!(log.image().partition_count(), 3);
        let update = updates.recv().await.unwrap();
        assert_eq!(update.delta.partitions_created.len(), 3);
    });
    let before = log.image();
    with_metadata(&log, &host, async |handle| {
        let mut expected = before.clone();
        let again = varve_controller::plan::plan_register_broker(&before, &registration(1, None));
        expected.apply_all(&again).unwrap();
        assert_eq!(handle.image().topic("a"), expected.topic("a"));
    });
}

/// The shards of a broker serve other partitions in between.
#[test]
fn many_logs_are_created_and_deleted_in_portions() {
    with_new_metadata(async |handle, _, host| {
        handle.create_topics(vec![topic("a", 1_000)], false).await.unwrap().remove(0).unwrap();
        assert_eq!(host.list().len(), 1_000);
        let names = vec![TopicSelector::Name("a".to_owned())];
        handle.submit(DeleteTopics(names)).await.unwrap().remove(0).unwrap();
        drop_operations(&handle).await;
        assert_eq!(host.list().len(), 0);
        assert!((1..=500).contains(&*host.at_once_max.lock()));
    });
}

#[test]
fn validation_alone_changes_nothing() {
    with_new_metadata(async |handle, _, host| {
        let results = handle.create_topics(vec![topic("a", 3)], true).await.unwrap();
        assert_eq!(results[0].as_ref().unwrap().partition_count, 3);
        assert_eq!(handle.image().topic_count(), 0);
        assert!(host.list().is_empty());
    });
}

#[test]
fn deleting_a_topic_deletes_its_logs() {
    with_new_metadata(async |handle, _, host| {
        handle.create_topics(vec![topic("a", 2), topic("b", 1)], false).await.unwrap();
        let mut updates = handle.subscribe();
        let gone = TopicSelector::Name("a".to_owned());
        let results = handle.submit(DeleteTopics(vec![gone.clone(), gone])).await.unwrap();
        assert!(results[0].is_ok());
        assert_eq!(results[1], Err(TopicError::UnknownTopic));
        assert_eq!(host.list().len(), 3, "they stay for an undo");
        drop_operations(&handle).await;
        assert_eq!(host.list().len(), 1);
        let update = updates.recv().await.unwrap();
        assert_eq!(&*update.delta.topics_removed[0].name, "a");
    });
}

#[test]
fn configs_reach_the_logs() {
    with_new_metadata(async |handle, _, host| {
        handle.create_topics(vec![topic("a", 1), topic("b", 1)], false).await.unwrap();
        let set = async |resource, key: &str, value: &str| {
            let edits = ConfigEdits::Incremental(vec![ConfigEdit::set(key, value)]);
            let changes = vec![ConfigChange { resource, edits, owner: String::new() }];
            let results = handle.submit(AlterConfigs { changes, validate_only: false }).await;
            results.unwrap().remove(0).unwrap();
        };
        set(ConfigResource::Topic("a".to_owned()), "retention.ms", "5000000000").await;
        let retention = || -> Vec<_> {
            let image = handle.image();
            let of = |name| image.topic(name).unwrap().topic_id_partitions().next().unwrap();
            let logs = host.logs.lock();
            ["a", "b"].map(|name| logs[&of(name)].retention_ms).to_vec()
        };
        assert_eq!(retention(), [5_000_000_000, 604_800_000]);
        // The cluster's default applies to topics that do not override it.
        set(ConfigResource::Cluster, "log.retention.ms", "7000000000").await;
        assert_eq!(retention(), [5_000_000_000, 7_000_000_000]);
        let least = || {
            let image = handle.image();
            let overrides = &image.topic("a").unwrap().configs;
            handle.layers(&image).topic_values(overrides).min_in_sync().replicas(1)
        };
        assert_eq!(least(), 1);
        set(ConfigResource::Cluster, "min.insync.replicas", "2").await;
        assert_eq!(least(), 2);
        // New partitions take the topic's configuration.
        let more = NewPartitions { name: "a".to_owned(), count: 2, assignments: None };
        handle
            .submit(CreatePartitions { topics: vec![more], validate_only: false })
            .await
            .unwrap()
            .remove(0)
            .unwrap();
        let logs = host.logs.lock();
        assert_eq!(logs.values().filter(|config| config.retention_ms == 5_000_000_000).count(), 2);
    });
}

#[test]
fn concurrent_changes_share_syncs_and_each_get_a_response() {
    let log = MemoryLog::default();
    let host = Arc::new(MemoryHost::default());
    with_metadata(&log, &host, async |handle| {
        let create = |number: usize| {
            let handle = handle.clone();
            async move { handle.create_topics(vec![topic(&format!("t{number}"), 1)], false).await }
        };
        let mut all = Vec::new();
        for number in 0..100 {
            all.push(Box::pin(create(number)));
        }
        for created in all {
            assert!(created.await.unwrap()[0].is_ok());
        }
        assert_eq!(handle.image().topic_count(), 100);
    });
    assert_eq!(log.image().topic_count(), 100);
}

#[test]
fn ensuring_a_topic_twice_makes_it_once() {
    with_new_metadata(async |handle, _, _| {
        let ensure = || handle.ensure_internal_topic(InternalTopic::ConsumerOffsets);
        let (first, second) = tokio::join!(ensure(), ensure());
        let first = first.unwrap();
        let second = second.unwrap();
        assert_eq!(first.id, second.id);
        assert!(first.is_internal);
        assert_eq!(first.partitions.len(), 50);
        assert_eq!(first.configs["cleanup.policy"], "compact");
        let transactions = handle.ensure_internal_topic(InternalTopic::TransactionState).await;
        let transactions = transactions.unwrap();
        assert!(transactions.is_internal);
        assert!(!transactions.configs.contains_key("min.insync.replicas"));
    });
}

#[test]
fn producer_ids_survive_a_restart() {
    let log = MemoryLog::default();
    let host = Arc::new(MemoryHost::default());
    let mut seen = Vec::new();
    for _ in 0..3 {
        let mut block = None;
        with_metadata(&log, &host, async |handle| {
            block = Some(handle.allocate_producer_ids().await.unwrap());
        });
        seen.push(block.unwrap().start.0);
    }
    assert_eq!(seen, [0, 1_000, 2_000].map(|step| seen[0] + step));
}

#[test]
fn a_failed_log_takes_no_more_changes_and_publishes_nothing() {
    with_new_metadata(async |handle, log, host| {
        log.shared.lock().fails = true;
        let failed = handle.create_topics(vec![topic("a", 1)], false).await;
        assert!(matches!(failed, Err(ChangeError::StoreFailed(_))), "{failed:?}");
        // The disk works again, but its content is unknown.
        log.shared.lock().fails = false;
        let still = handle.create_topics(vec![topic("b", 1)], false).await;
        assert!(matches!(still, Err(ChangeError::StoreFailed(_))), "{still:?}");
        assert_eq!(handle.image().topic_count(), 0);
        assert!(host.list().is_empty());
    });
}

/// Regression: it stayed the controller and rejected every change, so no leader could be replaced.
#[test]
fn a_controller_whose_directory_has_failed_resigns() {
    with_new_metadata(async |handle, log, _| {
        log.shared.lock().has_failed_directory = true;
        // The second response follows the step that has rejected the first change.
        for name in ["a", "b"] {
            let failed = handle.create_topics(vec![topic(name, 1)], false).await;
            assert!(matches!(failed, Err(ChangeError::StoreFailed(_))), "{failed:?}");
        }
        assert!(!handle.is_controller());
    });
}

#[test]
fn a_log_that_cannot_be_created_is_created_at_the_next_start() {
    let log = MemoryLog::default();
    let host = Arc::new(MemoryHost::default());
    with_metadata(&log, &host, async |handle| {
        *host.rejects.lock() = true;
        let results = handle.create_topics(vec![topic("a", 1)], false).await.unwrap();
        assert!(matches!(results[0], Err(TopicError::Storage(_))), "{results:?}");
        *host.rejects.lock() = false;
    });
    with_metadata(&log, &host, async |handle| {
        let done = reconcile(&handle, &*host, &[].into()).await.unwrap();
        assert_eq!((done.created, done.removed, done.failed), (1, 0, 0));
        assert_eq!(*host.missing.lock(), host.list());
        assert_eq!(host.list().len(), 1);
    });
}

/// A controller that rejects a change because of a full disk or a leadership transfer stays the
/// controller. If it briefly reported otherwise, its own broker would detect a new controller and
/// send a heartbeat at once. The rejection of this heartbeat would start an endless loop.
#[test]
fn a_rejected_change_does_not_depose_the_controller() {
    with_new_metadata(async |handle, log, _| {
        handle.create_topics(vec![topic("a", 1)], false).await.unwrap();
        let mut controller = handle.watch_controller();
        controller.mark_unchanged();
        log.shared.lock().is_full = true;
        let rejected = handle.create_topics(vec![topic("b", 1)], false).await;
        assert!(matches!(rejected, Err(ChangeError::DiskFull)), "{rejected:?}");
        log.shared.lock().is_full = false;
        handle.create_topics(vec![topic("c", 1)], false).await.unwrap();
        assert!(!controller.has_changed().unwrap());
        assert_eq!(handle.image().topic_count(), 2);
    });
}

/// The entry of a change stays in the log when the disk is full, and is committed once there is space. Later
/// changes must be planned on it.
#[test]
fn changes_after_a_full_disk_are_planned_on_the_uncertain_ones() {
    with_new_metadata(async |handle, log, _| {
        log.shared.lock().full_writes = 2;
        let uncertain = handle.create_topics(vec![topic("a", 1)], false).await;
        assert!(matches!(uncertain, Err(ChangeError::Uncertain)), "{uncertain:?}");
        let rejected = handle.create_topics(vec![topic("b", 1)], false).await;
        assert!(matches!(rejected, Err(ChangeError::DiskFull)), "{rejected:?}");
        let again = handle.create_topics(vec![topic("a", 1)], false).await.unwrap();
        assert!(matches!(again[0], Err(TopicError::Exists(_))), "{again:?}");
        assert_eq!(handle.image().topic_count(), 1);
    });
}

/// If a full disk prevents the creation of a log, every change retries it. Otherwise, a replica
/// that moves to this broker could catch up only after the next start.
#[test]
fn a_log_that_cannot_be_created_is_created_with_the_next_change() {
    with_new_metadata(async |handle, _, host| {
        *host.rejects.lock() = true;
        let results = handle.create_topics(vec![topic("a", 1)], false).await.unwrap();
        assert!(matches!(results[0], Err(TopicError::Storage(_))), "{results:?}");
        let results = handle.create_topics(vec![topic("b", 1)], false).await.unwrap();
        assert!(matches!(results[0], Err(TopicError::Storage(_))), "{results:?}");
        *host.rejects.lock() = false;
        handle.create_topics(vec![topic("c", 1)], false).await.unwrap();
        assert_eq!(host.list().len(), 3);
        assert_eq!(host.led.lock().len(), 3, "they have their roles");
    });
}

/// Otherwise, a replica on a disk that has space again would wait for the next metadata change.
#[test]
fn a_log_that_cannot_be_created_is_created_once_there_is_space() {
    with_new_metadata(async |handle, _, host| {
        *host.rejects.lock() = true;
        let results = handle.create_topics(vec![topic("a", 2)], false).await.unwrap();
        assert!(matches!(results[0], Err(TopicError::Storage(_))), "{results:?}");
        let retry = async || {
            handle.retry_logs();
            for _ in 0..20 {
                tokio::task::yield_now().await;
            }
            (host.list().len(), host.led.lock().len())
        };
        assert_eq!(retry().await, (0, 0));
        *host.rejects.lock() = false;
        assert_eq!(retry().await, (2, 2), "they have their roles");
        *host.rejects.lock() = true;
        assert_eq!(retry().await, (2, 2), "nothing is tried again");
    });
}

#[test]
fn a_log_that_cannot_be_deleted_is_deleted_once_there_is_space() {
    with_new_metadata(async |handle, _, host| {
        handle.create_topics(vec![topic("a", 2), topic("b", 1)], false).await.unwrap();
        *host.rejects.lock() = true;
        handle.submit(DeleteTopics(vec![TopicSelector::Name("a".to_owned())])).await.unwrap();
        drop_operations(&handle).await;
        for (rejects, count) in [(true, 3), (false, 1)] {
            *host.rejects.lock() = rejects;
            handle.retry_logs();
            for _ in 0..20 {
                tokio::task::yield_now().await;
            }
            assert_eq!(host.list().len(), count);
        }
    });
}

/// Regression: a start with older metadata deleted the logs of newer topics.
#[test]
fn a_start_deletes_only_logs_whose_removal_it_has_seen() {
    let log = MemoryLog::default();
    let host = Arc::new(MemoryHost::default());
    with_metadata(&log, &host, async |handle| {
        handle.create_topics(vec![topic("a", 2), topic("b", 1)], false).await.unwrap();
    });
    let mut of_a = Vec::new();
    with_metadata(&log, &host, async |handle| {
        of_a.extend(handle.image().topic("a").unwrap().topic_id_partitions());
    });
    // A crash between the image and the logs: the topic is gone, its logs are not.
    let leftover = host.logs.lock().clone();
    with_metadata(&log, &host, async |handle| {
        handle.submit(DeleteTopics(vec![TopicSelector::Name("a".to_owned())])).await.unwrap();
        drop_operations(&handle).await;
    });
    *host.logs.lock() = leftover;
    with_metadata(&log, &host, async |handle| {
        let done = reconcile(&handle, &*host, &[of_a[0]].into()).await.unwrap();
        assert_eq!((done.created, done.removed, done.set_aside), (0, 1, 1));
        assert_eq!(*host.set_aside.lock(), [of_a[1]]);
        let of_b: Vec<_> = handle.image().topic("b").unwrap().topic_id_partitions().collect();
        assert_eq!(host.list(), of_b);
    });
    // The metadata log is gone: the logs must stay.
    let lost = MemoryLog::default();
    with_metadata(&lost, &host, async |handle| {
        let rejected = reconcile(&handle, &*host, &[].into()).await;
        assert!(matches!(rejected, Err(ReconcileError::MetadataLost { logs: 1, .. })));
        assert_eq!(host.list().len(), 1);
    });
}

#[test]
fn ten_thousand_partitions_are_one_batch() {
    with_new_metadata(async |handle, log, host| {
        let before = log.shared.lock().syncs;
        handle.create_topics(vec![topic("big", 10_000)], false).await.unwrap().remove(0).unwrap();
        assert_eq!(log.shared.lock().syncs, before + 1);
        assert_eq!(host.list().len(), 10_000);
    });
}

#[test]
fn a_broker_advertises_what_its_file_says_or_where_it_listens() {
    let mut config = varve_config::BrokerConfig::default();
    let bound = "127.0.0.1:4711".parse().unwrap();
    let endpoint = |config: &varve_config::BrokerConfig| {
        let options =
            crate::metadata_log::MetadataOptions::of_broker(config, bound, IncarnationId(7));
        let endpoint = options.registration.endpoints[0].clone();
        (endpoint.host, endpoint.port)
    };
    assert_eq!(endpoint(&config), ("127.0.0.1".to_owned(), 4711));
    config.listeners.kafka.advertised = Some("broker.example:9092".to_owned());
    assert_eq!(endpoint(&config), ("broker.example".to_owned(), 9092));
    config.listeners.kafka.advertised = Some("[::1]:9092".to_owned());
    assert_eq!(endpoint(&config), ("::1".to_owned(), 9092));
}

#[test]
fn a_default_broker_sets_nothing_that_topics_would_notice() {
    let config = varve_config::BrokerConfig::default();
    let bound = "127.0.0.1:9092".parse().unwrap();
    let options = crate::metadata_log::MetadataOptions::of_broker(&config, bound, IncarnationId(7));
    let empty = varve_metadata::topic_config::ConfigMap::new();
    let fixed = &options.settings.fixed;
    let layers = varve_metadata::topic_config::ConfigLayers {
        broker: &empty,
        cluster: &empty,
        stored: None,
        fixed,
    };
    let unset = varve_metadata::topic_config::StaticConfig::default();
    let built_in = varve_metadata::topic_config::ConfigLayers { fixed: &unset, ..layers };
    assert_eq!(layers.log_config(&empty), built_in.log_config(&empty));
    for entry in layers.describe_topic(&empty, 1) {
        assert_eq!(entry.source.code(), 5, "{}", entry.definition.name);
    }
}

#[test]
fn one_change_makes_a_bounded_number_of_partitions() {
    with_new_metadata(async |handle, _, _| {
        let topics = || vec![topic("a", 6_000), topic("b", 6_000), topic("c", 4_000)];
        for validate_only in [true, false] {
            let results = handle.create_topics(topics(), validate_only).await.unwrap();
            assert!(results[0].is_ok());
            assert_eq!(results[1], Err(TopicError::TooManyNewPartitions));
            assert!(results[2].is_ok());
        }
        assert_eq!(handle.image().partition_count(), 10_000);
    });
}
