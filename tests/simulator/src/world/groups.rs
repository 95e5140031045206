//! A second cluster with a consumer group (KIP-848) and a share group (KIP-932), while brokers fail and
//! the offsets topic is compacted.
//!
//! Raw clients lose and repeat requests, and check the invariants at each response. Consumers of the
//! client crate share their groups.

mod link;
mod members;
mod queue;

use std::time::Duration;

use tokio::time::sleep;
use varve_client::{ConfigResource, NewTopic};
use varve_config::BrokerConfig;
use varve_server::lifecycle::Setup;
use varve_test::TestCluster;
use varve_test::simulation::Random;

use self::link::{NO_FAULT, Run, SECOND};
use crate::invariants::{CheckResult, violated};

const FAULTS: u64 = 6;
const CONVERGENCE_S_MAX: u64 = 90;

pub(super) fn configure(config: &mut BrokerConfig, _: &mut Setup) {
    config.groups.offsets_partitions = 2;
}

pub(super) async fn run(cluster: &TestCluster, random: &mut Random) -> CheckResult {
    let run = Run::new(cluster);
    let admin = cluster.client().await.admin();
    let create = async |topic: NewTopic| {
        admin.create_topic(topic.replication_factor(3)).await.expect(NO_FAULT).topic_id
    };
    let consumed = create(NewTopic::new(members::TOPIC).partitions(members::PARTITIONS)).await;
    let shared = create(NewTopic::new(queue::TOPIC).partitions(queue::PARTITIONS)).await;
    create(
        NewTopic::new(queue::DEAD_LETTERS)
            .partitions(1)
            .config("errors.deadletterqueue.group.enable", "true"),
    )
    .await;
    admin.list_group_offsets(members::GROUP, None).await.expect(NO_FAULT);
    let compacted = [
        ("min.cleanable.dirty.ratio", "0.1"),
        ("segment.ms", "1000"),
        ("delete.retention.ms", "2000"),
    ];
    run.configure(ConfigResource::Topic("__consumer_offsets".to_owned()), &compacted).await;
    run.configure(ConfigResource::Cluster, &[("log.cleaner.backoff.ms", "500")]).await;
    let group = members::start(&run, consumed, random).await;
    let queue = queue::start(&run, shared, random).await;
    for _ in 0..FAULTS {
        sleep(Duration::from_millis(200 + random.below(2_000))).await;
        inject_fault(cluster, random).await;
        run.result()?;
    }
    run.end_faults();
    let mut why_not_converged = None;
    for _ in 0..CONVERGENCE_S_MAX {
        sleep(SECOND).await;
        why_not_converged = group.why_not_converged().or(queue.why_not_converged(&admin).await);
        run.result()?;
        if why_not_converged.is_none() {
            return queue.check_outcomes(&run).await;
        }
    }
    violated("the cluster recovers after the faults end", why_not_converged.unwrap_or_default())
}

async fn inject_fault(cluster: &TestCluster, random: &mut Random) {
    let all = cluster.brokers();
    let roles = [
        cluster.coordinator_of(members::GROUP),
        cluster.coordinator_of(queue::GROUP),
        cluster.leader_of(queue::TOPIC, 0),
        cluster.controller(),
    ];
    let broker = roles[random.index(roles.len())].unwrap_or(all[0]);
    let lasting = Duration::from_millis(random.below(4_000));
    match random.below(10) {
        0 | 1 => cluster.crash(broker),
        2 => cluster.power_cut(broker),
        3 | 4 => cluster.stop(broker),
        5 => cluster.partition(&[broker], &all),
        6 => cluster.isolate(broker),
        7 => {
            cluster.delay_syncs(broker, Duration::from_millis(random.below(400)), lasting);
            sleep(lasting).await;
            all.iter().for_each(|broker| cluster.power_cut(*broker));
        }
        8 => cluster.delay_links(broker, Duration::from_millis(random.below(1_500)), lasting),
        _ if cluster.settled().await.is_ok() => {
            cluster.crash(broker);
            cluster.erase_disk(broker);
            cluster.restart(broker);
            // The promise covers one lost disk at a time.
            sleep(5 * SECOND).await;
            while cluster.settled().await.is_err() {}
        }
        _ => {}
    }
    sleep(lasting).await;
    cluster.resume(broker);
    cluster.heal();
    all.iter().for_each(|broker| cluster.restart(*broker));
}
