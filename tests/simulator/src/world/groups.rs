//! A consumer group (KIP-848) and a share group (KIP-932), while brokers fail and
//! the offsets topic is compacted.
//!
//! Raw clients lose and repeat requests, and check the invariants at each response. Consumers of the
//! client crate share their groups.

mod members;
mod queue;

use tokio::time::sleep;
use varve_client::{ConfigResource, NewTopic};
use varve_test::invariants::{CheckResult, violated};
use varve_test::simulation::Random;

use super::link::{Run, SECOND};

pub(super) const TOPICS: [&str; 3] = [members::TOPIC, queue::TOPIC, queue::DEAD_LETTERS];
const CONVERGENCE_S_MAX: u64 = 90;

pub(super) async fn run(run: Run, mut random: Random) -> CheckResult {
    let admin = run.client().await.admin();
    let topic =
        |name: &str, partitions| NewTopic::new(name).partitions(partitions).replication_factor(3);
    let consumed =
        run.create_topic(&admin, members::TOPIC, topic(members::TOPIC, members::PARTITIONS)).await;
    let shared =
        run.create_topic(&admin, queue::TOPIC, topic(queue::TOPIC, queue::PARTITIONS)).await;
    let dead_letters =
        topic(queue::DEAD_LETTERS, 1).config("errors.deadletterqueue.group.enable", "true");
    run.create_topic(&admin, queue::DEAD_LETTERS, dead_letters).await;
    run.configure(ConfigResource::Cluster, &[("log.cleaner.backoff.ms", "500")]).await;
    let group = members::start(&run, consumed, &mut random).await;
    let queue = queue::start(&run, shared, &mut random).await;
    run.wait_for_end_of_faults().await;
    run.heal_clients();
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
