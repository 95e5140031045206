//! A second cluster with a consumer group (KIP-848) and a share group (KIP-932), while brokers fail and
//! the offsets topic is compacted.
//!
//! Raw clients lose and repeat requests, and check the invariants at each response. Consumers of the
//! client crate share their groups.

mod members;
mod queue;

use std::time::Duration;

use tokio::time::sleep;
use varve_client::{ConfigResource, NewTopic};
use varve_config::BrokerConfig;
use varve_server::lifecycle::Setup;
use varve_test::TestCluster;
use varve_test::invariants::{CheckResult, violated};
use varve_test::simulation::Random;

use super::link::{NO_FAULT, Run, SECOND};
use super::outages::Outages;

const FAULTS: u64 = 6;
const CONVERGENCE_S_MAX: u64 = 90;

pub(super) fn configure(config: &mut BrokerConfig, setup: &mut Setup) {
    setup.reserve_bytes = 64 << 10;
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
    let mut outages = Outages::new(cluster, random);
    for _ in 0..FAULTS {
        sleep(Duration::from_millis(200 + random.below(2_000))).await;
        let roles = [
            cluster.coordinator_of(members::GROUP),
            cluster.coordinator_of(queue::GROUP),
            cluster.leader_of(queue::TOPIC, 0),
            cluster.controller(),
        ];
        outages.inject(&roles).await?;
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
