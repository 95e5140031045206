//! Plans of the balancer. Moves complete at once here; the simulator runs real ones.

use std::collections::BTreeSet;

use proptest::prelude::*;
use varve_metadata::record::{
    BrokerIntentRecord, ConfigRecord, ConfigTarget, EjectionRecord, MetadataRecord,
    PartitionChangeRecord, RemoteLogRecord, StopPermitRecord,
};
use varve_metadata::topic_config::{REPLACEMENT_DELAY, StaticConfig, VOTER_COUNT, VOTERS_AUTO};
use varve_metadata::{
    BrokerFault, BrokerIntent, CONSUMER_OFFSETS, FencedSince, MetadataImage, PartitionImage,
    StopPermit,
};
use varve_protocol::messages::broker_heartbeat::{HealthReport, LogSize};
use varve_protocol::messages::commit_remote_logs::{ObjectId, RemoteKind, RemoteLog};
use varve_protocol::vocabulary::{BrokerId, MonotonicMs, Offset, PartitionIndex, TopicId};

use super::{apply, image_with, registration};
use crate::balancer::{
    Actions, Balancer, Move, MoveReason, STOP_PERMIT_MS, Situation, plan_intent, plan_moves,
    plan_replication_factor, why_waiting,
};
use crate::plan::{
    PlanSettings, apply_topic_rules, plan_create_topic, plan_fence, plan_move, plan_reassignment,
    plan_register_broker, plan_unfence,
};
use crate::{Loads, NewTopic, Reassignment};

const MIB: u64 = 1 << 20;
const MINUTE_MS: i64 = 60_000;

#[derive(Default)]
struct Cluster {
    image: MetadataImage,
    fixed: StaticConfig,
    loads: Loads,
    fenced_since: FencedSince,
    voters: Vec<BrokerId>,
    now: MonotonicMs,
    balancer: Balancer,
    moved_bytes: u64,
}

impl Cluster {
    /// Each letter is a broker in that rack. Up to three of them vote.
    fn new(racks: &str) -> Self {
        let voters = (1..=if racks.len() < 3 { 1 } else { 3 }).map(BrokerId).collect();
        let mut cluster = Self { image: image_with(0, &[]), voters, ..Self::default() };
        cluster.add(racks);
        cluster
    }

    fn add(&mut self, racks: &str) {
        for rack in racks.chars() {
            let id = i32::try_from(self.image.broker_count()).unwrap() + 1;
            self.apply(&plan_register_broker(
                &self.image,
                &registration(id, Some(&rack.to_string())),
            ));
        }
    }

    fn apply(&mut self, records: &[MetadataRecord]) {
        apply(&mut self.image, records);
        self.fenced_since.on_image(&self.image, self.now);
    }

    fn create(&mut self, name: &str, factor: i16, sizes: &[u64]) {
        let topic_id = TopicId(self.image.topic_count() as u128 + 1);
        let count = sizes.len() as i32;
        let request = NewTopic {
            partition_count: Some(count),
            replication_factor: Some(factor),
            ..NewTopic::named(name)
        };
        self.apply(
            &plan_create_topic(&self.image, &PlanSettings::default(), &request, topic_id)
                .unwrap()
                .records,
        );
        self.report(topic_id, sizes, |_| 1);
    }

    fn report(&mut self, topic_id: TopicId, sizes: &[u64], log_end: impl Fn(i32) -> i64) {
        let log = |(partition, bytes): (i32, &u64)| {
            let log_end = log_end(partition);
            LogSize { topic_id, partition, bytes: *bytes, log_start: log_end - 1, log_end }
        };
        let logs: Vec<_> = (0..).zip(sizes).map(log).collect();
        self.loads.on_heartbeat(BrokerId(1), &HealthReport::default(), &logs, self.now);
    }

    fn set(&mut self, target: ConfigTarget, name: &str, value: &str) {
        self.apply(&[ConfigRecord {
            target,
            name: name.to_owned(),
            value: Some(value.to_owned()),
        }
        .into()]);
    }

    fn fence(&mut self, id: i32) {
        let broker = self.image.broker(BrokerId(id)).unwrap();
        self.apply(&plan_fence(&self.image, &self.fixed, &[(broker.id, broker.epoch)]));
    }

    fn situation(&self) -> Situation<'_> {
        let Self { image, fixed, loads, fenced_since, voters, now, .. } = self;
        Situation {
            image,
            fixed,
            loads,
            fenced_since,
            voters,
            voters_edited_at: None,
            controller: voters[0],
            now: *now,
        }
    }

    fn intend(
        &mut self,
        id: i32,
        intent: BrokerIntent,
        allows_fewer_racks: bool,
    ) -> Result<(), String> {
        let record = BrokerIntentRecord { id: BrokerId(id), intent };
        plan_intent(&self.situation(), record, allows_fewer_racks)
            .map_err(|error| error.to_string())?;
        self.apply(&[record.into()]);
        Ok(())
    }

    fn complete(&mut self, moves: &[Move]) {
        for Move { partition, to, .. } in moves {
            let unchanged = PartitionChangeRecord::new(partition.topic_id, partition.partition);
            let leader = Some(to.first().copied());
            let all = Some(to.clone());
            self.apply(&[PartitionChangeRecord {
                leader,
                replicas: all.clone(),
                isr: all,
                ..unchanged
            }
            .into()]);
        }
        self.moved_bytes += moves.iter().map(Move::bytes).sum::<u64>();
    }

    fn tick(&mut self, passed_ms: i64) -> Actions {
        self.now = self.now.after(passed_ms);
        let mut balancer = std::mem::take(&mut self.balancer);
        let actions = balancer.on_tick(&self.situation());
        self.balancer = balancer;
        actions
    }

    /// Lets the controller act until it has nothing to do. Returns its changes of the voters.
    fn settle(&mut self) -> String {
        let mut steps = Vec::new();
        for tick in 0..200 {
            let Actions { moves, voter, .. } = self.tick(if tick == 1 { MINUTE_MS } else { 0 });
            if tick > 0 && moves.is_empty() && voter.is_none() {
                return steps.join(" ");
            }
            self.complete(&moves);
            if let Some(step) = voter {
                self.voters.retain(|id| *id != step.broker);
                self.voters.extend(step.votes.then_some(step.broker));
                steps.push(format!("{}{}", if step.votes { '+' } else { '-' }, step.broker));
            }
        }
        panic!("the controller never stops");
    }

    fn partitions(&self) -> impl Iterator<Item = (&PartitionImage, u64)> {
        let all = self
            .image
            .topics()
            .flat_map(|topic| topic.topic_id_partitions().zip(&topic.partitions));
        all.map(|(name, partition)| (partition, self.loads.partition(&name).unwrap().bytes))
    }

    fn by_broker(&self, value: impl Fn(&PartitionImage, u64, BrokerId) -> u64) -> Vec<u64> {
        let sum =
            |id| self.partitions().map(|(partition, bytes)| value(partition, bytes, id)).sum();
        self.image.brokers().map(|broker| sum(broker.id)).collect()
    }

    fn bytes(&self) -> Vec<u64> {
        self.by_broker(|partition, bytes, id| bytes * u64::from(partition.replicas.contains(&id)))
    }

    fn replicas(&self) -> Vec<u64> {
        self.by_broker(|partition, _, id| partition.replicas.contains(&id).into())
    }

    fn leaders(&self) -> Vec<u64> {
        self.by_broker(|partition, _, id| (partition.replicas[0] == id).into())
    }

    fn rack_count(&self, brokers: impl Iterator<Item = BrokerId>) -> usize {
        brokers.map(|id| &self.image.broker(id).unwrap().rack).collect::<BTreeSet<_>>().len()
    }
}

#[track_caller]
fn check_even(values: &[u64]) {
    let mean = values.iter().sum::<u64>() as f64 / values.len() as f64;
    assert!(values.iter().all(|value| (*value as f64 - mean).abs() <= mean / 10.0), "{values:?}");
}

#[track_caller]
fn check_rejected<T: std::fmt::Debug>(result: Result<T, impl ToString>, expected: &str) {
    let error = result.map_err(|error| error.to_string()).unwrap_err();
    assert!(error.contains(expected), "{error}");
}

#[test]
fn growing_and_shrinking_moves_few_bytes() {
    for (racks, evenly) in [("aaaaa", 0..5), ("abcde", 0..5), ("ababc", 0..0), ("abcab", 0..2)] {
        let mut cluster = Cluster::new(&racks[..3]);
        cluster.create(
            "large",
            3,
            &Vec::from_iter((0..48).map(|index| (50 + index * 37 % 400) * MIB)),
        );
        cluster.create("empty", 3, &[0; 50]);
        cluster.settle();
        for id in [None, Some(2)] {
            let before = cluster.bytes();
            cluster.moved_bytes = 0;
            match id {
                None => cluster.add(&racks[3..]),
                Some(id) => cluster.intend(id, BrokerIntent::Decommission, false).unwrap(),
            }
            cluster.settle();
            let mut bytes = cluster.bytes();
            let mut leaders = cluster.leaders();
            let gained = bytes
                .iter()
                .zip(before.iter().chain(&[0, 0]))
                .map(|(now, old)| now.saturating_sub(*old));
            assert!(
                cluster.moved_bytes as f64 <= 1.2 * gained.sum::<u64>() as f64,
                "{racks} {id:?}"
            );
            if id.is_some() {
                assert_eq!((bytes.remove(1), leaders.remove(1)), (0, 0));
            }
            check_even(&leaders);
            if id.is_none() || evenly.len() == 5 {
                check_even(&bytes[evenly.start..evenly.end.min(bytes.len())]);
            }
        }
    }
}

#[test]
fn each_topic_is_spread() {
    let mut cluster = Cluster::new("aaa");
    (0..4).for_each(|index| cluster.create(&format!("t{index}"), 1, &[0; 12]));
    cluster.add("aaa");
    cluster.settle();
    for topic in cluster.image.topics() {
        let brokers: BTreeSet<_> =
            topic.partitions.iter().map(|partition| partition.replicas[0]).collect();
        assert_eq!(brokers.len(), 6, "{topic:?}");
    }
}

#[test]
fn busy_partitions_get_different_brokers() {
    let mut cluster = Cluster::new("aaa");
    cluster.create("t", 1, &[MIB; 12]);
    cluster.now = cluster.now.after(1_000);
    // The partitions of the first broker append 20 MiB/s each.
    cluster.report(
        TopicId(1),
        &[MIB; 12],
        |index| if index % 3 == 0 && index < 9 { 21 } else { 1 },
    );
    cluster.settle();
    let busy = cluster.partitions().step_by(3).take(3).map(|(partition, _)| partition.replicas[0]);
    assert_eq!(busy.collect::<BTreeSet<_>>().len(), 3);
}

#[test]
fn a_dead_broker_pauses_the_balancer_until_it_is_replaced() {
    let mut cluster = Cluster::new("abc");
    cluster.create("t", 3, &[0; 6]);
    cluster.create("single", 1, &[0; 3]);
    let request = Reassignment {
        topic: "t".to_owned(),
        partition: 0,
        replicas: Some(vec![1, 2, 3]),
        may_change_factor: false,
    };
    cluster.apply(&plan_reassignment(&cluster.image, &cluster.fixed, &request).unwrap());
    cluster.add("ac");
    cluster.fence(3);
    assert_eq!((cluster.settle(), cluster.replicas()), (String::new(), vec![7, 7, 7, 0, 0]));
    cluster.set(ConfigTarget::Cluster, REPLACEMENT_DELAY, "-1");
    assert_eq!(cluster.tick(14 * MINUTE_MS), Actions::default());
    cluster.set(ConfigTarget::Cluster, REPLACEMENT_DELAY, "900000");
    assert_eq!(cluster.settle(), "+5 -3");
    // The only replica of a partition stays, and the pinned one has moved only that of broker 3.
    assert_eq!(cluster.replicas()[2], 1);
    assert_eq!(cluster.partitions().next().unwrap().0.replicas, [1, 2, 5].map(BrokerId));
    check_rejected(cluster.intend(3, BrokerIntent::Decommission, false), "no leader to copy from");
}

/// Regression: a replacement left only 1 GiB free, however large the disk was.
#[test]
fn a_replacement_leaves_a_tenth_of_the_disk_free() {
    let mut cluster = Cluster::new("abc");
    cluster.create("t", 3, &[100 * MIB]);
    cluster.add("c");
    cluster.fence(3);
    for (free_bytes, move_count) in [(10_099 * MIB, 0), (10_100 * MIB, 1)] {
        let health =
            HealthReport { free_bytes, total_bytes: 100_000 * MIB, ..HealthReport::default() };
        cluster.loads.on_heartbeat(BrokerId(4), &health, &[], cluster.now);
        assert_eq!(cluster.tick(16 * MINUTE_MS).moves.len(), move_count);
    }
}

/// Regression: a partition stayed under-replicated until a deleted topic had expired.
#[test]
fn a_replacement_may_take_the_room_of_kept_records() {
    let mut cluster = Cluster::new("abc");
    cluster.create("t", 3, &[100 * MIB]);
    cluster.add("c");
    cluster.fence(3);
    let health = HealthReport {
        free_bytes: 9_000 * MIB,
        kept_bytes: 1_100 * MIB,
        total_bytes: 100_000 * MIB,
        ..HealthReport::default()
    };
    cluster.loads.on_heartbeat(BrokerId(4), &health, &[], cluster.now);
    assert_eq!(cluster.tick(16 * MINUTE_MS).moves.len(), 1);
}

#[test]
fn a_drain_is_rejected_if_racks_space_or_brokers_do_not_suffice() {
    let mut cluster = Cluster::new("abc");
    check_rejected(cluster.intend(3, BrokerIntent::Drain, true), "new topics need 3 replicas");
    check_rejected(cluster.intend(3, BrokerIntent::Decommission, true), "needs 3 voters");
    check_rejected(cluster.intend(9, BrokerIntent::Drain, true), "not registered");
    cluster.create("t", 3, &[600 * MIB; 2]);
    cluster.add("a");
    check_rejected(cluster.intend(3, BrokerIntent::Drain, false), "--allow-fewer-racks");
    cluster.set(ConfigTarget::Topic(TopicId(1)), "min.insync.domains", "3");
    check_rejected(cluster.intend(3, BrokerIntent::Drain, true), "min.insync.domains");
    for (free_bytes, is_enough) in [(1_299 * MIB, false), (1_400 * MIB, true)] {
        let health =
            HealthReport { free_bytes, total_bytes: 1_500 * MIB, ..HealthReport::default() };
        cluster.loads.on_heartbeat(BrokerId(4), &health, &[], cluster.now);
        let result = cluster.intend(1, BrokerIntent::Drain, false);
        if is_enough { result.unwrap() } else { check_rejected(result, "free space") }
    }
    cluster.create("new", 3, &[0; 4]);
    cluster.settle();
    assert_eq!(cluster.replicas(), [0, 6, 6, 6]);
}

#[test]
fn the_replication_factor_changes_across_racks() {
    let mut cluster = Cluster::new("aabbcc");
    cluster.create("t", 1, &[MIB; 12]);
    for factor in [3, 5, 3, 2] {
        cluster
            .complete(&plan_replication_factor(&cluster.situation(), "t", factor).unwrap().moves);
        for (partition, _) in cluster.partitions() {
            let racks = cluster.rack_count(partition.replicas.iter().copied());
            assert_eq!((partition.replicas.len(), racks), (factor, factor.min(3)));
        }
    }
    cluster.set(ConfigTarget::Topic(TopicId(1)), "min.insync.replicas", "2");
    check_rejected(plan_replication_factor(&cluster.situation(), "t", 1), "min.insync.replicas");
    check_rejected(plan_replication_factor(&cluster.situation(), "t", 7), "between 1 and 6");
}

#[test]
fn a_single_broker_grows_into_a_cluster() {
    let mut cluster = Cluster::new("a");
    cluster.create(CONSUMER_OFFSETS, 1, &[0; 2]);
    cluster.add("b");
    assert_eq!(cluster.settle(), "");
    cluster.add("c");
    assert_eq!((cluster.settle(), cluster.replicas()), ("+2 +3".to_owned(), vec![2, 2, 2]));
}

#[test]
fn voters_follow_the_racks_and_the_setting() {
    let mut cluster = Cluster::new("aaabcd");
    cluster.set(ConfigTarget::Cluster, VOTERS_AUTO, "false");
    assert_eq!(cluster.settle(), "");
    cluster.intend(3, BrokerIntent::Decommission, false).unwrap();
    assert_eq!(cluster.settle(), "+4 -3");
    cluster.set(ConfigTarget::Cluster, VOTERS_AUTO, "true");
    assert_eq!(cluster.settle(), "+5 -2");
    cluster.set(ConfigTarget::Cluster, VOTER_COUNT, "5");
    assert_eq!(cluster.settle(), "+6 +2");
    cluster.set(ConfigTarget::Cluster, VOTER_COUNT, "3");
    assert_eq!(cluster.settle(), "-2 -6");
    cluster.fence(3);
    assert_eq!(cluster.tick(0).removals, [BrokerId(3)]);
}

#[test]
fn a_permit_expires_unless_it_is_renewed() {
    let mut cluster = Cluster::new("abc");
    let broker = cluster.image.broker(BrokerId(2)).unwrap().clone();
    for granted_at in [1, 2].map(varve_protocol::vocabulary::TimestampMs) {
        let permit = Some(StopPermit { granted_at });
        cluster.apply(&[StopPermitRecord { id: broker.id, epoch: broker.epoch, permit }.into()]);
        cluster.tick(1);
        assert_eq!(cluster.tick(STOP_PERMIT_MS - 1).expired_permits, []);
    }
    assert_eq!(cluster.tick(1).expired_permits.len(), 1);
}

#[test]
fn a_copy_to_a_dead_broker_is_started_again_elsewhere() {
    let mut cluster = Cluster::new("aaaaa");
    cluster.create("t", 2, &[0]);
    let name = cluster.image.topics().next().unwrap().topic_id_partitions().next().unwrap();
    let start = |cluster: &mut Cluster, to: &[BrokerId]| {
        cluster.apply(&plan_move(&cluster.image, &cluster.fixed, [(name, to)].into_iter()));
    };
    start(&mut cluster, &[1, 3].map(BrokerId));
    cluster.fence(3);
    let moves = cluster.tick(15 * MINUTE_MS).moves;
    assert_eq!(moves[0].reason, MoveReason::Gone(BrokerId(3)));
    start(&mut cluster, &moves[0].to);
    let partition = cluster.image.partition(&name).unwrap();
    assert!(!partition.replicas.contains(&BrokerId(3)) && partition.replication_factor() == 2);
}

#[test]
fn a_pinned_partition_returns_to_a_broker_that_was_replaced() {
    let mut cluster = Cluster::new("abc");
    cluster.create("t", 3, &[0]);
    let request = Reassignment {
        topic: "t".to_owned(),
        partition: 0,
        replicas: Some(vec![1, 2, 3]),
        may_change_factor: false,
    };
    cluster.apply(&plan_reassignment(&cluster.image, &cluster.fixed, &request).unwrap());
    cluster.add("a");
    let next_move = |cluster: &mut Cluster| {
        cluster.tick(0);
        let moves = cluster.tick(15 * MINUTE_MS).moves;
        let [Move { partition, to, .. }] = &moves[..] else { return None };
        cluster.apply(&plan_move(
            &cluster.image,
            &cluster.fixed,
            [(*partition, &to[..])].into_iter(),
        ));
        let known = cluster.image.partition(partition).unwrap();
        let unchanged = PartitionChangeRecord::new(partition.topic_id, partition.partition);
        let isr = known.target_replicas().collect();
        cluster.apply(&[PartitionChangeRecord { isr: Some(isr), ..unchanged }.into()]);
        cluster.apply(&apply_topic_rules(&cluster.image, &cluster.fixed));
        Some(Vec::from_iter(to.iter().map(|id| id.0)))
    };
    cluster.fence(3);
    assert_eq!(next_move(&mut cluster), Some(vec![1, 2, 4]));
    assert_eq!(next_move(&mut cluster), None);
    let epoch = cluster.image.broker(BrokerId(3)).unwrap().epoch;
    cluster.apply(&plan_unfence(&cluster.image, &cluster.fixed, BrokerId(3), epoch));
    assert_eq!(next_move(&mut cluster), Some(vec![1, 2, 3]));
    assert_eq!(cluster.partitions().next().unwrap().0.chosen_replicas, []);
}

#[test]
fn a_move_waits_while_a_permit_needs_the_old_replicas() {
    let mut cluster = Cluster::new("abca");
    cluster.create("t", 3, &[0]);
    let name = cluster.image.topics().next().unwrap().topic_id_partitions().next().unwrap();
    let unchanged = PartitionChangeRecord::new(name.topic_id, name.partition);
    let all = Some([1, 2, 4, 3].map(BrokerId).to_vec());
    let adding = Some(vec![BrokerId(4)]);
    let removing = Some(vec![BrokerId(3)]);
    let copied =
        PartitionChangeRecord { replicas: all.clone(), isr: all, adding, removing, ..unchanged };
    cluster.apply(&[copied.into()]);
    for (id, is_wanted, may_finish) in [(1, true, true), (4, true, false), (1, false, true)] {
        let id = BrokerId(id);
        let permit = is_wanted.then(StopPermit::default);
        let epoch = cluster.image.broker(id).unwrap().epoch;
        cluster.apply(&[StopPermitRecord { id, epoch, permit }.into()]);
        assert_eq!(
            apply_topic_rules(&cluster.image, &cluster.fixed).len(),
            usize::from(may_finish)
        );
    }
    let expected = "the move of t/0 may wait while broker 4 has a permit to stop";
    assert_eq!(why_waiting(&cluster.situation()), [expected]);
    // New replicas avoid the broker too.
    cluster.create("new", 1, &[0; 8]);
    assert_eq!(cluster.replicas()[3], 1);
}

#[test]
fn a_move_does_not_end_below_the_minimum_of_its_target() {
    let ids = |ids: &[i32]| Some(Vec::from_iter(ids.iter().copied().map(BrokerId)));
    for (replicas, removing, min, permits) in
        [(&[1, 2, 4][..], &[][..], "", &[1, 4][..]), (&[1, 4, 2, 3], &[2, 3], "3", &[])]
    {
        let mut cluster = Cluster::new("abca");
        cluster.create("t", 2, &[0]);
        let topic = cluster.image.topic("t").unwrap().id;
        let unchanged = PartitionChangeRecord::new(topic, PartitionIndex(0));
        let isr = ids(replicas);
        let adding = ids(&[4]);
        let removing = ids(removing);
        let replicas = isr.clone();
        cluster.apply(&[
            PartitionChangeRecord { replicas, isr, adding, removing, ..unchanged }.into()
        ]);
        assert_eq!(apply_topic_rules(&cluster.image, &cluster.fixed).len(), 1);
        if !min.is_empty() {
            cluster.set(ConfigTarget::Topic(topic), "min.insync.replicas", min);
        }
        for id in ids(permits).unwrap() {
            let epoch = cluster.image.broker(id).unwrap().epoch;
            let permit = Some(<_>::default());
            cluster.apply(&[StopPermitRecord { id, epoch, permit }.into()]);
        }
        assert_eq!(apply_topic_rules(&cluster.image, &cluster.fixed), []);
        let cause = if min.is_empty() { "a permit" } else { "below min.insync.replicas" };
        assert!(why_waiting(&cluster.situation())[0].contains(cause));
    }
}

#[test]
fn a_move_needs_enough_racks() {
    let mut cluster = Cluster::new("abca");
    cluster.create("t", 3, &[0]);
    let topic = ConfigTarget::Topic(cluster.image.topic("t").unwrap().id);
    cluster.set(topic, "min.insync.domains", "2");
    let topic = "t".to_owned();
    let replicas = Some(vec![1, 4]);
    let request = Reassignment { topic, partition: 0, replicas, may_change_factor: true };
    check_rejected(plan_reassignment(&cluster.image, &cluster.fixed, &request), "in 1 rack(s)");
}

#[test]
fn a_copy_to_a_full_disk_is_started_again_elsewhere() {
    let mut cluster = Cluster::new("aaaaa");
    cluster.create("t", 2, &[0]);
    let name = cluster.image.topics().next().unwrap().topic_id_partitions().next().unwrap();
    let to = [1, 3].map(BrokerId);
    cluster.apply(&plan_move(&cluster.image, &cluster.fixed, [(name, &to[..])].into_iter()));
    let id = BrokerId(3);
    let epoch = cluster.image.broker(BrokerId(3)).unwrap().epoch;
    cluster.apply(&[EjectionRecord { id, epoch, fault: Some(BrokerFault::FullDisk) }.into()]);
    let moves = cluster.tick(0).moves;
    assert!(moves[0].reason == MoveReason::Full(id) && !moves[0].to.contains(&id), "{moves:?}");
}

proptest! {
    #[test]
    fn any_cluster_settles_in_as_many_racks_as_possible(
        (first, later) in ("[a-d]{3,5}", "[a-d]{0,4}"),
        topics in prop::collection::vec((1..4_i16, prop::collection::vec(0..900 * MIB, 1..12)), 1..4),
    ) {
        let mut cluster = Cluster::new(&first);
        for (index, (factor, sizes)) in topics.iter().enumerate() {
            cluster.create(&format!("t{index}"), *factor, sizes);
        }
        cluster.add(&later);
        cluster.settle();
        prop_assert_eq!(plan_moves(&cluster.situation(), true).moves, []);
        let racks = cluster.rack_count(cluster.image.brokers().map(|broker| broker.id));
        prop_assert_eq!(cluster.rack_count(cluster.voters.iter().copied()), racks.min(3));
        for (PartitionImage { replicas, .. }, _) in cluster.partitions() {
            prop_assert_eq!(replicas.iter().collect::<BTreeSet<_>>().len(), replicas.len());
            prop_assert_eq!(cluster.rack_count(replicas.iter().copied()), racks.min(replicas.len()));
        }
    }
}

/// Regression: the new replicas skipped the uploaded records, so nobody could read them.
#[test]
fn uploaded_records_stay_on_their_brokers_while_the_bucket_fails() {
    let mut cluster = Cluster::new("abc");
    cluster.create("t", 3, &[0; 6]);
    let log = RemoteLog {
        kind: RemoteKind::Tier,
        manifest: ObjectId { version: 1, nonce: 1 },
        end: Offset(1),
        ..RemoteLog::default()
    };
    for partition in (0..6).map(PartitionIndex) {
        cluster.apply(&[RemoteLogRecord { topic_id: TopicId(1), partition, log }.into()]);
    }
    cluster.add("abc");
    for is_failing in [true, false] {
        cluster.loads.is_bucket_failing = is_failing;
        cluster.settle();
        assert_eq!(cluster.replicas() == [6, 6, 6, 0, 0, 0], is_failing);
    }
}
