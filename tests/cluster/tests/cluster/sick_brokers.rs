//! A broker with a sick disk or link leaves its work to the others, while a producer writes.

use std::time::Duration;

use varve_client::{Client, CommitPolicy, NewTopic, Producer, ProducerRecord};
use varve_test::{BrokerId, TestCluster};

use crate::{reader, seeds};

const PARTITIONS: i32 = 6;
const SECOND: Duration = Duration::from_secs(1);
const LASTING: Duration = Duration::from_secs(20);
/// A healthy simulated cluster acknowledges every record within this time.
const HEALTHY_LATENCY_MAX: Duration = Duration::from_millis(50);

/// A cluster in which every broker leads two partitions, and follows four.
struct Load {
    cluster: TestCluster,
    client: Client,
    producer: Producer,
    sent: i32,
}

impl Load {
    async fn start(seed: u64) -> Self {
        let cluster = TestCluster::start(seed).await;
        let client = cluster.client().await;
        client.admin().create_topic(NewTopic::new("orders").partitions(PARTITIONS)).await.unwrap();
        let producer = client.producer().build().await.unwrap();
        let mut load = Self { cluster, client, producer, sent: 0 };
        load.produce(2 * SECOND).await;
        load
    }

    /// Writes to each partition in turn. Returns the longest wait for an acknowledgement.
    async fn produce(&mut self, lasting: Duration) -> Duration {
        let (end, mut longest) = (self.cluster.now() + lasting, Duration::ZERO);
        while self.cluster.now() < end {
            let began = self.cluster.now();
            let record = ProducerRecord::new("orders", self.sent.to_string());
            self.producer.send(record.partition(self.sent % PARTITIONS)).await.unwrap();
            self.sent += 1;
            longest = longest.max(self.cluster.now() - began);
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        longest
    }

    async fn ejected(&self) -> Vec<(BrokerId, String)> {
        let brokers = self.client.admin().describe_all_brokers().await.unwrap().brokers;
        brokers
            .into_iter()
            .filter_map(|broker| Some((BrokerId(broker.id), broker.ejected_for?.to_string())))
            .collect()
    }

    /// Waits until all brokers are back, and reads each record exactly once.
    async fn finish(self) {
        self.cluster.settled().await.unwrap();
        let mut consumer = reader(&self.client, "audit", CommitPolicy::Manual).await;
        let mut numbers: Vec<i32> = Vec::new();
        while let Ok(record) = tokio::time::timeout(5 * SECOND, consumer.recv()).await {
            numbers.push(record.unwrap().unwrap().value_str().unwrap().parse().unwrap());
        }
        numbers.sort_unstable();
        assert_eq!(numbers, Vec::from_iter(0..self.sent));
    }
}

/// Makes each broker sick in a run of its own, so that one of them is the controller. After
/// `settles_in`, records must be acknowledged as fast as before.
fn check(fault: &str, settles_in: Duration, begin: impl Fn(&TestCluster, BrokerId)) {
    let runs = seeds().step_by(2).flat_map(|seed| (1..=3).map(move |id| (seed, BrokerId(id))));
    for (seed, sick) in runs {
        println!("seed {seed}, broker {sick}");
        varve_test::run(async {
            let mut load = Load::start(seed).await;
            begin(&load.cluster, sick);
            let (pause, longest) =
                (load.produce(settles_in).await, load.produce(10 * SECOND).await);
            for event in load.client.admin().describe_events(None, 0, 100).await.unwrap() {
                println!("{} {}: {}; {}", event.time_ms, event.subject, event.change, event.reason);
            }
            assert!(pause < settles_in && longest < HEALTHY_LATENCY_MAX, "{pause:?} {longest:?}");
            assert_eq!(load.ejected().await, [(sick, fault.to_owned())]);
            assert_ne!(load.cluster.controller(), Some(sick));
            load.cluster.set_disk_full(sick, false);
            if fault == "failed disk" {
                load.cluster.power_cut(sick);
                load.cluster.restart(sick);
            }
            load.finish().await;
        });
    }
}

#[test]
fn a_hung_disk() {
    check("hung disk", 3 * SECOND, |it, sick| it.delay_syncs(sick, Duration::MAX, LASTING));
}

#[test]
fn a_failed_disk() {
    check("failed disk", 3 * SECOND, TestCluster::fail_disk);
}

#[test]
fn a_full_disk() {
    check("full disk", 3 * SECOND, |it, sick| it.set_disk_full(sick, true));
}

#[test]
fn a_slow_disk() {
    check("slow disk", 5 * SECOND, |it, sick| it.delay_syncs(sick, SECOND / 2, LASTING));
}

#[test]
fn a_slow_link() {
    let fault = "slow link to other brokers";
    check(fault, 5 * SECOND, |it, sick| it.delay_links(sick, SECOND / 5, LASTING));
}

/// Regression: pings passed, so the leader removed both healthy followers, and stayed.
#[test]
fn a_leader_whose_records_do_not_arrive() {
    for partition in 0..3 {
        varve_test::run(async {
            let load = Load::start(1).await;
            let cluster = &load.cluster;
            let sick = cluster.leader_of("orders", partition).unwrap();
            cluster.simulation().drop_large_packets(cluster.index(sick));
            let began = cluster.now();
            let record = ProducerRecord::new(
                "orders",
                Vec::from_iter((0..2_000_u16).flat_map(u16::to_be_bytes)),
            );
            load.producer.send(record.partition(partition)).await.unwrap();
            assert!(cluster.now() - began < 15 * SECOND);
            assert_eq!(load.ejected().await, [(sick, "slow link to other brokers".to_owned())]);
        });
    }
}

#[test]
fn a_crashed_broker_is_fenced_for_its_closed_connections() {
    for crashed in (1..=3).map(BrokerId) {
        varve_test::run(async {
            let mut load = Load::start(1).await;
            load.cluster.crash(crashed);
            load.produce(2 * SECOND).await;
            let events = load.client.admin().describe_events(None, 0, 100).await.unwrap();
            let is_exit =
                events.iter().any(|event| event.reason.to_string().contains("process exited"));
            assert!(is_exit, "broker {crashed}: {events:?}");
        });
    }
}

#[test]
fn nothing_moves_if_all_brokers_are_slow() {
    type Delay = fn(&TestCluster, BrokerId, Duration, Duration);
    for delay in [TestCluster::delay_syncs as Delay, TestCluster::delay_links] {
        varve_test::run(async {
            let mut load = Load::start(1).await;
            let cluster = load.cluster.clone();
            let leaders =
                || Vec::from_iter((0..PARTITIONS).map(|it| cluster.leader_of("orders", it)));
            let before = leaders();
            cluster.brokers().into_iter().for_each(|it| delay(&cluster, it, SECOND / 8, LASTING));
            load.produce(LASTING + 5 * SECOND).await;
            assert_eq!((load.ejected().await, leaders()), (Vec::new(), before));
        });
    }
}

#[test]
fn a_slow_broker_returns_at_once_where_it_is_needed() {
    varve_test::run(async {
        let mut load = Load::start(1).await;
        let [slow, dead] = [BrokerId(1), BrokerId(2)];
        load.cluster.delay_syncs(slow, SECOND / 10, 3 * LASTING);
        load.produce(5 * SECOND).await;
        assert!(!load.cluster.in_sync("orders", 0).contains(&slow));
        load.cluster.crash(dead);
        assert!(load.produce(10 * SECOND).await < 3 * SECOND);
        load.cluster.restart(dead);
        load.produce(10 * SECOND).await;
        assert!(load.produce(5 * SECOND).await < HEALTHY_LATENCY_MAX);
        load.finish().await;
    });
}

/// The minimum kept the hung broker in sync until the quiet period of the other one had ended.
#[test]
fn a_recovered_broker_takes_the_place_of_a_hung_one_at_once() {
    varve_test::run(async {
        let mut load = Load::start(1).await;
        for quiet in [5, 10, 0] {
            load.cluster.delay_syncs(BrokerId(3), SECOND / 4, 4 * SECOND);
            load.produce((6 + quiet) * SECOND).await;
        }
        assert_eq!(load.ejected().await, [(BrokerId(3), "slow disk".to_owned())]);
        load.cluster.delay_syncs(BrokerId(1), Duration::MAX, 2 * LASTING);
        let pause = load.produce(LASTING).await;
        assert!(pause < 5 * SECOND, "{pause:?}");
        load.finish().await;
    });
}

/// It stayed the leader, and let no follower join.
#[test]
fn an_eligible_replica_replaces_the_last_in_sync_one_if_that_hangs() {
    varve_test::run(async {
        let cluster = TestCluster::builder().brokers(5).start().await;
        let client = cluster.client().await;
        client.admin().create_topic(NewTopic::new("orders").partitions(1)).await.unwrap();
        let producer = client.producer().build().await.unwrap();
        let send = async || producer.send(ProducerRecord::new("orders", "1")).await.unwrap();
        send().await;
        let leader = cluster.leader_of("orders", 0).unwrap();
        let followers = cluster.in_sync("orders", 0).into_iter().filter(|id| *id != leader);
        let followers = Vec::from_iter(followers);
        for id in &followers {
            cluster.crash(*id);
            tokio::time::sleep(2 * SECOND).await;
        }
        cluster.delay_syncs(leader, Duration::MAX, 30 * LASTING);
        tokio::time::sleep(5 * SECOND).await;
        followers.iter().for_each(|id| cluster.restart(*id));
        let began = cluster.now();
        assert_eq!(send().await.offset, 1);
        assert!(cluster.now() - began < LASTING, "{:?}", cluster.now() - began);
    });
}

/// Markers and verifications used to wait for a hung broker until their timeouts of 15 and 5 s.
#[test]
fn transactions_continue_beside_a_hung_disk() {
    let runs = (1..=3).flat_map(|id| (0..12).map(move |it| (BrokerId(id), it * SECOND / 1_000)));
    for (sick, delay) in runs {
        varve_test::run(async {
            let Load { cluster, client, .. } = Load::start(1).await;
            let producer = client.producer().transactional_id("billing").build().await.unwrap();
            let transactions = async {
                for _ in 0..20 {
                    let began = cluster.now();
                    let transaction = producer.begin().await.unwrap();
                    for partition in 0..PARTITIONS {
                        let record = ProducerRecord::new("orders", "1").partition(partition);
                        transaction.send(record).await.unwrap();
                    }
                    transaction.commit().await.unwrap();
                    let pause = cluster.now() - began;
                    assert!(pause < 3 * SECOND, "broker {sick} after {delay:?}: {pause:?}");
                }
            };
            let hang = async {
                tokio::time::sleep(delay).await;
                cluster.delay_syncs(sick, Duration::MAX, LASTING);
            };
            tokio::join!(transactions, hang);
        });
    }
}

#[test]
fn a_broker_whose_disk_hangs_for_long_is_replaced() {
    varve_test::run(async {
        let cluster = TestCluster::builder().brokers(4).start().await;
        let admin = cluster.client().await.admin();
        admin.create_topic(NewTopic::new("orders").partitions(4)).await.unwrap();
        cluster.delay_syncs(BrokerId(4), Duration::MAX, 2_000 * SECOND);
        tokio::time::sleep(930 * SECOND).await;
        (0..4).for_each(|it| assert_eq!(cluster.in_sync("orders", it).len(), 3));
    });
}

/// A vote used to arrive after its election had timed out, so that no controller was ever elected.
#[test]
fn a_majority_that_needs_a_slow_voter_has_a_controller() {
    let pairs = [[1, 2], [1, 3], [2, 1], [2, 3], [3, 1], [3, 2]].map(|it| it.map(BrokerId));
    for ([slow, dead], delay_ms) in pairs.into_iter().flat_map(|it| [(it, 500), (it, 900)]) {
        println!("slow {slow} by {delay_ms} ms, dead {dead}");
        varve_test::run(async {
            let mut load = Load::start(1).await;
            let delay = Duration::from_millis(delay_ms);
            load.cluster.delay_syncs(slow, delay, 6 * LASTING);
            load.produce(10 * SECOND).await;
            load.cluster.crash(dead);
            let (pause, longest) = (load.produce(2 * LASTING).await, load.produce(LASTING).await);
            assert!(pause < 30 * delay && longest < 3 * delay, "{pause:?} {longest:?}");
            load.cluster.restart(dead);
            load.finish().await;
        });
    }
}

/// Nothing is written to an idle broker, so nobody knows that its disk hangs. It used to get the vote.
#[test]
fn only_a_broker_that_syncs_becomes_or_stays_a_voter() {
    varve_test::run(async {
        let cluster = TestCluster::builder().brokers(8).start().await;
        let admin = cluster.client().await.admin();
        let voters = async || {
            let voters = admin.describe_quorum().await.unwrap().voters;
            Vec::from_iter(voters.iter().map(|voter| voter.id))
        };
        let hang = |id| cluster.delay_syncs(BrokerId(id), Duration::MAX, 600 * SECOND);
        hang(6);
        let change =
            varve_client::PlacementChange::Decommission { broker: 1, allow_fewer_racks: true };
        cluster.expect_exit(BrokerId(1));
        admin.alter_placement(change, false).await.unwrap();
        tokio::time::sleep(10 * SECOND).await;
        assert_eq!(voters().await, [2, 3, 4, 5, 7]);
        hang(2);
        admin.create_topic(NewTopic::new("orders")).await.unwrap();
        tokio::time::sleep(2 * LASTING).await;
        assert_eq!(voters().await, [3, 4, 5, 7, 8]);
    });
}

/// It cannot apply the metadata, so it exits only when the others reject it.
#[test]
fn a_broker_with_a_hung_disk_is_decommissioned() {
    varve_test::run(async {
        let cluster = TestCluster::builder().brokers(4).start().await;
        let admin = cluster.client().await.admin();
        admin.create_topic(NewTopic::new("orders").partitions(4)).await.unwrap();
        cluster.delay_syncs(BrokerId(4), Duration::MAX, Duration::from_secs(600));
        tokio::time::sleep(Duration::from_secs(5)).await;
        let change =
            varve_client::PlacementChange::Decommission { broker: 4, allow_fewer_racks: false };
        cluster.expect_exit(BrokerId(4));
        admin.alter_placement(change, false).await.unwrap();
        tokio::time::sleep(Duration::from_secs(20)).await;
        assert_eq!(admin.describe_all_brokers().await.unwrap().brokers.len(), 3);
        assert!(!cluster.is_running(BrokerId(4)));
    });
}
