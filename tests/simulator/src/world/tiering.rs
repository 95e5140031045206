//! Tiered and backed-up topics, while brokers and the bucket fail, replicas move, and operators delete
//! records and topics. Segments, blocks and pages are tiny. A third of the runs end with a restore.

mod bucket;
mod pipeline;
mod records;
mod restore;
mod table;
mod topics;
mod verified;

use tokio::time::{sleep, timeout};
use varve_client::{Admin, ConfigChange, ConfigResource, NewTopic, TopicPartition};
use varve_test::invariants::{CheckResult, violated};
use varve_test::simulation::Random;

use self::bucket::Inspector;
use self::pipeline::Pipeline;
pub(super) use self::records::read_committed;
use self::records::{Ledger, give_up_corrupt_records};
use self::restore::{Commits, History};
use self::table::Table;
use self::topics::{BOUNDED, GONE, RESULTS, RETENTION_BYTES, SINGLE, TABLE, UNCLEAN};
pub(super) use self::topics::{HEALTHY, KEPT, URL, configure};
use super::link::{Link, Run, SECOND};

/// The topics that survive a damaged disk, and those that need not.
pub(super) const TOPICS: [&str; 4] = [KEPT, BOUNDED, TABLE, RESULTS];
pub(super) const FRAGILE_TOPICS: [&str; 3] = [SINGLE, UNCLEAN, GONE];
/// After this time without faults, the run removes what no broker can repair.
const SETTLING_S: u64 = 20;
const CONVERGENCE_S_MAX: u64 = 120;

pub(super) async fn run(run: Run, mut random: Random) -> CheckResult {
    let random = &mut random;
    let admin = run.client().await.admin();
    let intervals = [
        ("remote.upload.interval.ms", ["200", "1500"][random.index(2)]),
        ("remote.backup.interval.ms", "500"),
        ("log.cleaner.backoff.ms", "100"),
    ];
    run.configure(ConfigResource::Cluster, &intervals).await;
    create_topics(&run, &admin).await;
    let (ledger, mut inspector) = (Ledger::start(&run, random).await, Inspector::default());
    run.spawn(operate(Link::new(&run, random), ledger.clone()));
    let table = Table::start(&run, random);
    let commits = Commits::start(Link::new(&run, random), ledger.clone());
    let pipeline = Pipeline::start(&run, random);
    for tick in 1.. {
        if !run.has_faults() {
            break;
        }
        sleep(SECOND / 4).await;
        if tick % 16 == 0 {
            inspector.check(&run).await;
        }
    }
    // An arbitrary request may have reset them.
    run.configure(ConfigResource::Cluster, &intervals).await;
    if random.one_in(3) {
        let history = History { ledger, table, commits, pipeline };
        return restore::run(&run, &history, random.one_in(2), random).await;
    }
    run.heal_clients();
    let (mut why_not_converged, mut link) = (None, Link::new(&run, random));
    for second in 0..CONVERGENCE_S_MAX {
        sleep(SECOND).await;

        if second >= SETTLING_S {
            give_up_corrupt_records(&mut link, &admin).await;
        }
        // A request of the operator that has timed out can still be applied after its last one.
        if second == CONVERGENCE_S_MAX / 2 {
            run.configure(ConfigResource::Cluster, &intervals).await;
            let bounded = ConfigResource::Topic(BOUNDED.to_owned());
            run.configure(bounded, &[("remote.log.copy.disable", "false")]).await;
        }
        // docs/tasks/backup.md: "The last backup before that then stays for a day"
        if let Some(image) = run.cluster.newest_image() {
            for held in &image.bucket().held {
                let topic = image.topic_by_id(held.topic_id).map(|topic| topic.name.to_string());
                let resource = topic.map_or(ConfigResource::Cluster, ConfigResource::Topic);
                run.configure(resource, &[("undo.retention.ms", "0")]).await;
            }
        }
        why_not_converged = match ledger.why_not_converged(&run, &admin).await {
            None if table.has_writers() || pipeline.is_running() => {
                Some("the writers have not ended".to_owned())
            }
            None => inspector.why_not_clean(&run).await,
            reason => reason,
        };
        run.result()?;
        if why_not_converged.is_none() {
            inspector.check(&run).await;
            table.check_copies(&run);
            pipeline.check_restored_topic(&run, random).await?;
            ledger.check_outcomes(link).await;
            return run.result();
        }
    }
    violated(
        "after the faults, uploads catch up and no garbage remains",
        why_not_converged.unwrap_or_default(),
    )
}

async fn create_topics(run: &Run, admin: &Admin) {
    let topic = |name: &str, replicas| {
        let topic = NewTopic::new(name)
            .partitions(1)
            .replication_factor(replicas)
            .config("remote.storage.enable", "true");
        topic.config("local.retention.ms", "0").config("internal.segment.bytes", "1500")
    };
    let unclean = topic(UNCLEAN, 2)
        .config("unclean.leader.election.enable", "true")
        .config("write.caching", "true");
    let names = [KEPT, BOUNDED, SINGLE, UNCLEAN, GONE, TABLE];
    for (name, topic) in names.into_iter().zip([
        topic(KEPT, 3).partitions(2),
        topic(BOUNDED, 3).config("retention.bytes", RETENTION_BYTES.to_string()),
        topic(SINGLE, 1),
        unclean,
        topic(GONE, 2),
        topic(TABLE, 3)
            .config("cleanup.policy", "compact")
            .config("min.cleanable.dirty.ratio", "0.01")
            .config("delete.retention.ms", "0"),
    ]) {
        run.create_topic(admin, name, topic).await;
    }
    let results = NewTopic::new(RESULTS).partitions(1).replication_factor(3);
    run.create_topic(admin, RESULTS, results.config("backup.enable", "true")).await;
}

/// Any of its requests may fail.
async fn operate(mut link: Link, ledger: Ledger) {
    let admin = link.run.client().await.admin();
    let set = async |topic: &str, key: &str, value: bool| {
        let confirmation = ConfigChange::set("remote.log.delete.on.disable", "true");
        let change = [ConfigChange::set(key, value.to_string()), confirmation];
        admin.alter_config(&ConfigResource::Topic(topic.to_owned()), &change, false).await.is_ok()
    };
    while !link.run.is_healed() {
        link.pause(3_000).await;
        let (choice, is_on) = (link.random.below(8), link.random.one_in(2));
        let mut brokers = link.run.cluster.brokers();
        while brokers.len() > 3 {
            brokers.remove(link.random.index(brokers.len()));
        }
        brokers.rotate_left(link.random.index(3));
        let (topic, partition) = [(KEPT, 0), (KEPT, 1), (TABLE, 0)][link.random.index(3)];
        let (moved, before) = (
            TopicPartition::new(topic, partition),
            ledger.choose_deletion(&mut link.random, choice == 0),
        );
        let request = async {
            match choice {
                0 => {
                    let deleted =
                        admin.delete_records(&[(TopicPartition::new(KEPT, 1), before)]).await;
                    deleted
                        .into_iter()
                        .flatten()
                        .filter(|(_, it)| it.is_ok())
                        .for_each(|_| ledger.on_deleted(before));
                }
                1 => drop(set(UNCLEAN, "remote.storage.enable", is_on).await),
                2 => drop(set(BOUNDED, "remote.log.copy.disable", is_on).await),
                3 => drop(admin.delete_topic(GONE).await),
                _ => drop(
                    admin
                        .alter_reassignments(&[(
                            moved,
                            Some(brokers.iter().map(|it| it.0).collect()),
                        )])
                        .await,
                ),
            }
        };
        let _ = timeout(5 * SECOND, request).await;
    }
    while !set(BOUNDED, "remote.log.copy.disable", false).await {}
    ledger.on_client_ended();
}
