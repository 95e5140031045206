//! Consumer groups (KIP-848), with raw requests. Numbers are issues of Apache Kafka that each test rules out.

use std::time::Duration;

use tokio::time::sleep;
use varve_client::{
    AssignmentStrategy, Client, Consumer, GroupProtocol, NewPartitions, NewTopic, Stream, TopicId,
};
use varve_protocol::ErrorCode;
use varve_protocol::messages::consumer_group_describe::DescribedConsumerGroup;
use varve_protocol::messages::consumer_group_heartbeat::ConsumerTopicPartitions;
use varve_protocol::messages::offset_commit::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use varve_protocol::messages::{
    ConsumerGroupDescribeRequest, ConsumerGroupHeartbeatRequest as Beat, OffsetCommitRequest,
};
use varve_protocol::wire::Request;
use varve_test::TestCluster;
use varve_test::simulation::call;

const GROUP: &str = "billing";
const SECOND: Duration = Duration::from_secs(1);
const ALL: [i32; 4] = [0, 1, 2, 3];

/// The epoch of a member, and its partitions if the response has them.
type Outcome = Result<(i32, Option<Vec<i32>>), ErrorCode>;

struct Scene {
    cluster: TestCluster,
    client: Client,
    topic_id: TopicId,
    stream: Box<dyn Stream>,
}

/// Groups have at most three members.
fn check(test: impl AsyncFnOnce(&mut Scene)) {
    varve_test::run(async {
        let cluster = TestCluster::builder()
            .configure(|config, _| config.groups.members_max = 3)
            .start()
            .await;
        let client = cluster.client().await;
        let topic_id = client
            .admin()
            .create_topic(NewTopic::new("orders").partitions(4))
            .await
            .unwrap()
            .topic_id;
        let stream = connect(&cluster).await;
        test(&mut Scene { cluster, client, topic_id, stream }).await;
    });
}

async fn connect(cluster: &TestCluster) -> Box<dyn Stream> {
    cluster.client().await.admin().list_group_offsets(GROUP, None).await.unwrap();
    sleep(SECOND / 2).await;
    cluster.dial(cluster.coordinator_of(GROUP).unwrap()).await.unwrap()
}

fn short(member: &str, member_epoch: i32) -> Beat {
    Beat {
        group_id: GROUP.to_owned(),
        member_id: member.to_owned(),
        member_epoch,
        ..Beat::default()
    }
}

fn join(member: &str) -> Beat {
    Beat {
        rebalance_timeout_ms: 20_000,
        subscribed_topic_names: Some(vec!["orders".to_owned()]),
        topic_partitions: Some(Vec::new()),
        ..short(member, 0)
    }
}

fn join_as(member: &str, instance: &str) -> Beat {
    Beat { instance_id: Some(instance.to_owned()), ..join(member) }
}

fn assigned(epoch: i32, partitions: &[i32]) -> Outcome {
    Ok((epoch, Some(partitions.to_vec())))
}

impl Scene {
    async fn call<R: Request>(&mut self, version: i16, request: &R) -> R::Response {
        call(&mut self.stream, version, request).await.unwrap()
    }

    async fn send(&mut self, beat: Beat) -> Outcome {
        let response = self.call(1, &beat).await;
        let partitions = response
            .assignment
            .map(|it| it.topic_partitions.into_iter().flat_map(|it| it.partitions).collect());
        match ErrorCode::from_code(response.error_code) {
            ErrorCode::None => Ok((response.member_epoch, partitions)),
            error => Err(error),
        }
    }

    async fn full(&mut self, member: &str, member_epoch: i32, owned: &[i32]) -> Outcome {
        let owned = ConsumerTopicPartitions { topic_id: self.topic_id, partitions: owned.to_vec() };
        self.send(Beat { member_epoch, topic_partitions: Some(vec![owned]), ..join(member) }).await
    }

    /// `a` has epoch 2, and revokes partitions 2 and 3 for `b`, which has epoch 3.
    async fn begin_revocation(&mut self) {
        assert_eq!(self.send(join("a")).await, assigned(2, &ALL));
        assert_eq!(self.send(join("b")).await, assigned(3, &[]));
        assert_eq!(self.send(short("a", 2)).await, assigned(2, &[0, 1]));
    }

    async fn commit(&mut self, member: &str, epoch: i32, partition_index: i32) -> ErrorCode {
        let partitions =
            vec![OffsetCommitRequestPartition { partition_index, ..Default::default() }];
        let request = OffsetCommitRequest {
            group_id: GROUP.to_owned(),
            member_id: member.to_owned(),
            generation_id_or_member_epoch: epoch,
            topics: vec![OffsetCommitRequestTopic {
                name: "orders".to_owned(),
                partitions,
                ..Default::default()
            }],
            ..Default::default()
        };
        ErrorCode::from_code(self.call(9, &request).await.topics[0].partitions[0].error_code)
    }

    async fn describe(&mut self) -> DescribedConsumerGroup {
        let request = ConsumerGroupDescribeRequest {
            group_ids: vec![GROUP.to_owned()],
            ..Default::default()
        };
        self.call(1, &request).await.groups.remove(0)
    }

    async fn fail_over(&mut self) {
        let coordinator = self.cluster.coordinator_of(GROUP).unwrap();
        self.cluster.crash(coordinator);
        sleep(2 * SECOND).await;
        self.stream = connect(&self.cluster).await;
    }

    async fn group_type(&self) -> String {
        self.client.admin().describe_lag(GROUP).await.unwrap().group_type
    }

    /// The numbers of partitions, in ascending order.
    async fn shares(&self) -> Vec<usize> {
        let members = self.client.admin().describe_group(GROUP).await.unwrap().members;
        let mut shares: Vec<_> = members.iter().map(|it| it.assignment.len()).collect();
        shares.sort_unstable();
        shares
    }

    async fn consumer(&self, protocol: GroupProtocol) -> Consumer {
        let consumer = self.client.consumer(GROUP).subscribe(["orders"]).group_protocol(protocol);
        consumer
            .assignment_strategies([AssignmentStrategy::CooperativeSticky])
            .build()
            .await
            .unwrap()
    }
}

/// 19233 and 20431. Each request is sent twice, as after a lost response.
#[test]
fn a_partition_moves_after_its_revocation_whatever_is_repeated() {
    check(async |it| {
        assert_eq!(it.send(join("a")).await, assigned(2, &ALL));
        it.begin_revocation().await;
        for _ in 0..2 {
            assert_eq!(it.send(short("a", 2)).await, Ok((2, None)), "a null list confirms nothing");
            assert_eq!(it.full("a", 2, &ALL).await, assigned(2, &[0, 1]));
            assert_eq!(it.full("b", 3, &[]).await, assigned(3, &[]));
        }
        let group = it.describe().await;
        assert_eq!(
            (&*group.group_state, &*group.members[0].assignment.topic_partitions[0].partitions),
            ("Reconciling", &ALL[..])
        );
        for _ in 0..2 {
            assert_eq!(it.full("a", 2, &[0, 1]).await, assigned(3, &[0, 1]));
            assert_eq!(it.full("b", 3, &[]).await, assigned(3, &[2, 3]));
        }
        assert_eq!(it.describe().await.group_state, "Stable");
        assert_eq!(it.full("a", 2, &ALL).await, Err(ErrorCode::FencedMemberEpoch));
    });
}

/// Regression: it confirmed a revocation that the member had not seen, and fenced the member.
#[test]
fn a_late_heartbeat_of_the_previous_epoch_changes_nothing() {
    check(async |scene| {
        scene.begin_revocation().await;
        assert_eq!(scene.full("a", 2, &[0, 1]).await, assigned(3, &[0, 1]));
        scene.send(join("c")).await.unwrap();
        assert_eq!(scene.full("a", 2, &[]).await, assigned(3, &[0, 1]));
        assert!(scene.send(short("a", 3)).await.is_ok());
    });
}

/// Regression: it released partitions that the member was reading, and fenced the member.
#[test]
fn a_late_join_on_an_older_connection_changes_nothing() {
    check(async |scene| {
        let newer = connect(&scene.cluster).await;
        let mut older = std::mem::replace(&mut scene.stream, newer);
        scene.begin_revocation().await;
        let late = Beat { subscribed_topic_names: Some(vec!["former".to_owned()]), ..join("a") };
        call(&mut older, 1, &late).await.unwrap();
        assert_eq!(scene.full("b", 3, &[]).await, assigned(3, &[]));
        assert_eq!(scene.full("a", 2, &ALL).await, assigned(2, &[0, 1]));
    });
}

/// Regression: only the response to the late heartbeat had the partitions, so nobody read them.
#[test]
fn an_assignment_is_repeated_after_a_heartbeat_on_another_connection() {
    check(async |scene| {
        let newer = connect(&scene.cluster).await;
        let mut older = std::mem::replace(&mut scene.stream, newer);
        scene.begin_revocation().await;
        scene.full("a", 2, &[0, 1]).await.unwrap();
        call(&mut older, 1, &short("b", 3)).await.unwrap();
        assert_eq!(scene.send(short("b", 3)).await, assigned(3, &[2, 3]));
        assert_eq!(scene.send(short("b", 3)).await, Ok((3, None)));
    });
}

/// 20066.
#[test]
fn an_old_epoch_commits_only_partitions_that_were_held_since() {
    check(async |it| {
        it.begin_revocation().await;
        assert_eq!(it.commit("a", 2, 3).await, ErrorCode::None);
        it.full("a", 2, &[0, 1]).await.unwrap();
        assert_eq!(it.commit("a", 2, 0).await, ErrorCode::None);
        assert_eq!(it.commit("a", 2, 3).await, ErrorCode::StaleMemberEpoch);
        assert_eq!(it.commit("a", 4, 0).await, ErrorCode::StaleMemberEpoch);
        assert_eq!(it.commit("", -1, 0).await, ErrorCode::UnknownMemberId);
    });
}

/// 19431 and 19974.
#[test]
fn a_topic_is_gone_at_once_when_a_revoking_member_unsubscribes() {
    check(async |it| {
        it.begin_revocation().await;
        assert_eq!(
            it.send(Beat { subscribed_topic_names: Some(Vec::new()), ..short("a", 2) }).await,
            assigned(2, &[])
        );
    });
}

#[test]
fn a_member_that_does_not_revoke_is_removed_also_after_a_failover() {
    check(async |it| {
        it.begin_revocation().await;
        it.fail_over().await;
        assert_eq!(it.full("b", 3, &[]).await, assigned(3, &[]));
        sleep(21 * SECOND).await;
        assert_eq!(it.send(short("a", 2)).await, Err(ErrorCode::UnknownMemberId));
        assert_eq!(it.send(short("b", 3)).await, assigned(4, &ALL));
    });
}

#[test]
fn an_expression_that_matches_only_a_part_of_a_name_is_reported() {
    check(async |it| {
        let regex = Some("^ord".to_owned());
        let beat =
            Beat { subscribed_topic_regex: regex, subscribed_topic_names: None, ..join("a") };
        it.send(beat).await.unwrap();
        let facts = varve_inspect::Facts::gather(&it.client.admin(), it.cluster.wall_ms(), SECOND)
            .await
            .unwrap();
        let findings = varve_inspect::why_group(&it.client, &facts, GROUP).await.unwrap();
        assert!(findings[0].cause.contains("^ord, which matches no topic"), "{findings:?}");
    });
}

/// 19891.
#[test]
fn an_expression_follows_topics_until_it_is_cleared() {
    check(async |it| {
        let regex = |text: &str, beat| Beat {
            subscribed_topic_regex: Some(text.to_owned()),
            subscribed_topic_names: None,
            ..beat
        };
        assert_eq!(it.send(regex("(", join("a"))).await, Err(ErrorCode::InvalidRegularExpression));
        assert_eq!(it.send(regex("ord.*", join("a"))).await, assigned(2, &ALL));
        for topic in ["order-2", "reorders"] {
            it.client.admin().create_topic(NewTopic::new(topic).partitions(1)).await.unwrap();
        }
        sleep(2 * SECOND).await;
        it.send(short("a", 2)).await.unwrap();
        assert_eq!(
            it.send(short("a", 2)).await.map(|(epoch, all)| (epoch, all.unwrap().len())),
            Ok((3, 5))
        );
        assert_eq!(it.send(regex("", short("a", 3))).await, assigned(3, &[]));
    });
}

#[test]
fn new_partitions_are_assigned() {
    check(async |it| {
        it.send(join("a")).await.unwrap();
        it.client
            .admin()
            .create_partitions(&[NewPartitions::up_to("orders", 5)], false)
            .await
            .unwrap();
        sleep(SECOND).await;
        assert_eq!(it.send(short("a", 2)).await, assigned(3, &[0, 1, 2, 3, 4]));
    });
}

/// 20434, 20601 and 20747.
#[test]
fn a_static_member_keeps_its_place() {
    check(async |it| {
        for (member, instance) in [("a", "x"), ("b", "y"), ("c", "z")] {
            it.send(join_as(member, instance)).await.unwrap();
        }
        assert_eq!(it.send(join("d")).await, Err(ErrorCode::GroupMaxSizeReached));
        assert_eq!(it.send(join_as("d", "z")).await, Err(ErrorCode::UnreleasedInstanceId));
        let restart = |member| Beat { instance_id: Some("z".to_owned()), ..short(member, -2) };
        it.send(restart("c")).await.unwrap();
        assert_eq!(it.send(join_as("d", "z")).await.unwrap().0, 4, "nothing has changed");
        assert_eq!(it.send(restart("c")).await, Err(ErrorCode::FencedInstanceId));
        it.send(restart("d")).await.unwrap();
        assert_eq!(
            it.send(Beat { server_assignor: Some("range".to_owned()), ..join_as("e", "z") })
                .await
                .unwrap()
                .0,
            5
        );
        assert_eq!(it.describe().await.assignor_name, "range");
        it.send(join_as("e", "w")).await.unwrap();
        it.send(short("a", -1)).await.unwrap();
        it.send(join_as("f", "z")).await.unwrap();
    });
}

#[test]
fn a_member_is_removed_two_seconds_after_its_connection_if_it_alone_is_gone() {
    check(async |scene| {
        let coordinator = scene.cluster.coordinator_of(GROUP).unwrap();
        scene.send(join("stays")).await.unwrap();
        for (beats, expected) in [
            (vec![join("dead")], 1),
            (vec![join_as("static", "x")], 2),
            (vec![Beat { member_epoch: -1, ..join_as("static", "x") }], 1),
            (vec![join("behind"), join("a proxy")], 3),
        ] {
            let mut stream = scene.cluster.dial(coordinator).await.unwrap();
            for beat in beats {
                assert_eq!(call(&mut stream, 1, &beat).await.unwrap().error_code, 0);
            }
            drop(stream);
            let count = scene.describe().await.members.len();
            sleep(SECOND * 19 / 10).await;
            scene.send(join("stays")).await.unwrap();
            assert_eq!(scene.describe().await.members.len(), count);
            sleep(SECOND / 5).await;
            assert_eq!(scene.describe().await.members.len(), expected);
        }
    });
}

/// 19862 and 20254: the log starts with offsets, and compaction leaves only the last values.
#[test]
fn a_compacted_log_restores_the_group() {
    check(async |it| {
        let settings = [("segment.ms", "1000"), ("min.cleanable.dirty.ratio", "0")]
            .map(|(key, value)| varve_client::ConfigChange::set(key, value));
        it.client
            .admin()
            .alter_config(
                &varve_client::ConfigResource::Topic("__consumer_offsets".to_owned()),
                &settings,
                false,
            )
            .await
            .unwrap();
        assert_eq!(it.commit("", -1, 0).await, ErrorCode::None);
        it.begin_revocation().await;
        for _ in 0..20 {
            it.full("a", 2, &[0, 1]).await.unwrap();
            it.full("b", 3, &[]).await.unwrap();
            assert_eq!(it.commit("b", 3, 3).await, ErrorCode::None);
            sleep(5 * SECOND).await;
        }
        let before = it.describe().await;
        it.fail_over().await;
        assert_eq!(it.describe().await, before);
    });
}

/// 19760 and 20845.
#[test]
fn a_state_larger_than_a_batch_is_stored() {
    check(async |it| {
        let names = (0..1_000).map(|it| format!("{it:0>800}")).chain(["orders".to_owned()]);
        let (names, mut epochs) = (Some(Vec::from_iter(names)), Vec::new());
        for member in ["a", "b", "c"] {
            epochs.push(
                it.send(Beat { subscribed_topic_names: names.clone(), ..join(member) })
                    .await
                    .unwrap()
                    .0,
            );
        }
        it.fail_over().await;
        assert_eq!(
            Vec::from_iter(it.describe().await.members.iter().map(|it| it.member_epoch)),
            epochs
        );
    });
}

#[test]
fn a_live_group_changes_its_protocol_in_both_directions() {
    check(async |it| {
        let _classic = it.consumer(GroupProtocol::Classic).await;
        sleep(10 * SECOND).await;
        assert_eq!((it.group_type().await, it.shares().await), ("classic".to_owned(), vec![4]));
        let modern = it.consumer(GroupProtocol::Consumer).await;
        sleep(10 * SECOND).await;
        assert_eq!((it.group_type().await, it.shares().await), ("consumer".to_owned(), vec![2, 2]));
        modern.close().await.unwrap();
        sleep(15 * SECOND).await;
        assert_eq!((it.group_type().await, it.shares().await), ("classic".to_owned(), vec![4]));
    });
}

/// 19546 and 19720.
#[test]
fn a_classic_static_member_replaces_the_last_modern_one() {
    check(async |it| {
        it.client.admin().create_topic(NewTopic::new("refunds").partitions(1)).await.unwrap();
        it.send(Beat { subscribed_topic_regex: Some("ord.*".to_owned()), ..join_as("a", "x") })
            .await
            .unwrap();
        it.send(Beat { instance_id: Some("x".to_owned()), ..short("a", -2) }).await.unwrap();
        let _classic = it
            .client
            .consumer(GROUP)
            .subscribe(["refunds"])
            .group_instance_id("x")
            .build()
            .await
            .unwrap();
        sleep(15 * SECOND).await;
        it.fail_over().await;
        assert_eq!((it.group_type().await, it.shares().await), ("classic".to_owned(), vec![1]));
    });
}

/// Regression: a request that waited for the next append of a group got no response if the group was deleted.
#[test]
fn a_deletion_ends_the_requests_that_wait() {
    check(async |it| {
        let coordinator = it.cluster.coordinator_of(GROUP).unwrap();
        it.cluster.delay_syncs(coordinator, SECOND / 20, SECOND);
        let send = async |after_ms, beat: Beat| {
            let mut stream = it.cluster.dial(coordinator).await.unwrap();
            sleep(Duration::from_millis(after_ms)).await;
            call(&mut stream, 1, &beat).await
        };
        let mut stream = it.cluster.dial(coordinator).await.unwrap();
        let deleting = async {
            sleep(Duration::from_millis(20)).await;
            let request = varve_protocol::messages::DeleteGroupsRequest {
                groups_names: vec![GROUP.to_owned()],
            };
            call(&mut stream, 2, &request).await.unwrap().results[0].error_code
        };
        let all = async { tokio::join!(send(0, join("a")), send(10, short("a", -1)), deleting) };
        assert_eq!(tokio::time::timeout(10 * SECOND, all).await.unwrap().2, 0);
    });
}

/// Regression: the last commit of a deleted topic applied to the next one with its name.
#[test]
fn offsets_of_a_deleted_topic_are_dropped() {
    check(async |it| {
        it.send(join("a")).await.unwrap();
        let admin = it.client.admin();
        admin.delete_topic("orders").await.unwrap();
        admin.create_topic(NewTopic::new("orders").partitions(4)).await.unwrap();
        sleep(SECOND).await;
        assert_eq!(it.send(short("a", 2)).await, assigned(2, &[]));
        assert_eq!(it.commit("a", 2, 0).await, ErrorCode::None);
        assert!(admin.list_group_offsets(GROUP, None).await.unwrap().is_empty());
    });
}
