//! An operator makes mistakes and undoes them during the faults, on a plain, a compacted and a tiered topic.
//! Producers write to all of them, also in transactions. `resets` does the same with the offsets of groups.
//!
//! After the faults, the operator undoes all that is left. Each topic must then match its `model`.

mod clients;
mod model;
mod operator;
mod purges;
mod resets;
mod topics;

use tokio::time::sleep;
use varve_client::{Admin, CommittedOffset, ConfigResource, TopicPartition};
use varve_metadata::TopicImage;
use varve_protocol::vocabulary::TopicId;
use varve_test::invariants::{CheckResult, violated};
use varve_test::simulation::Random;

use self::model::Model;
use self::operator::Operator;
pub(super) use self::purges::PURGED_PREFIX;
pub(super) use self::topics::PREFIX;
use self::topics::{Kind, own_topics};
use super::link::{Link, Run, SECOND, repeat};

/// It has committed one offset in each of the first topics.
const GROUP: &str = "undo-readers";
const COMMITTED_OFFSET: i64 = 7;
/// Ejected brokers return, and abandoned transactions end, within this time after the faults.
const CONVERGENCE_S_MAX: u64 = 90;

/// With `changes_cluster`, no other client depends on the default retention.
pub(super) async fn run(run: Run, mut random: Random, changes_cluster: bool) -> CheckResult {
    let random = &mut random;
    let admin = run.client().await.admin();
    let intervals = [("remote.upload.interval.ms", "1000"), ("log.cleaner.backoff.ms", "100")];
    run.configure(ConfigResource::Cluster, &intervals).await;
    let mut first_topics = Vec::new();
    for kind in Kind::ALL {
        first_topics.push(run.create_topic(&admin, kind.name(), kind.topic()).await);
    }
    let model = Model::default();
    clients::start(&run, &model, random);
    run.spawn(resets::run(Link::new(&run, random)));
    commit_offsets(&admin).await;
    let mut operator = Operator::new(Link::new(&run, random), model.clone(), changes_cluster);
    let mistakes = async {
        while run.has_faults() {
            operator.make_and_undo_mistakes().await;
        }
    };
    tokio::join!(biased; mistakes, purges::run(&run, random.fork()));
    run.heal_clients();
    let mut link = Link::new(&run, random);
    let mut compared = Ok(());
    for _ in 0..CONVERGENCE_S_MAX {
        operator.undo_all().await;
        sleep(SECOND).await;
        compared = operator.check_none_is_left();
        if compared.is_ok() {
            compared = compare_topics(&mut link, &admin, &model, &first_topics).await;
        }
        run.result()?;
        if compared.is_ok() {
            break;
        }
    }
    compared
}

async fn commit_offsets(admin: &Admin) {
    let offsets = Kind::ALL
        .map(|kind| (TopicPartition::new(kind.name(), 0), CommittedOffset::new(COMMITTED_OFFSET)));
    repeat(|| async {
        let results = admin.alter_group_offsets(GROUP, &offsets).await?;
        results.into_iter().try_for_each(|(_, result)| result)
    })
    .await;
}

/// A late request can still change a topic, so only a difference that lasts is a violation.
async fn compare_topics(
    link: &mut Link,
    admin: &Admin,
    model: &Model,
    first_topics: &[TopicId],
) -> CheckResult {
    if model.has_writers() {
        return violated("the cluster recovers after the faults end", "writers wait".to_owned());
    }
    let image = link.run.cluster.newest_image().unwrap_or_default();
    for topic in own_topics(&image) {
        for tp in Vec::from_iter(topic.topic_id_partitions()) {
            let Some(read) = clients::read_all(link, model, tp).await else {
                return violated("a restored topic is readable", format!("{} as {tp}", topic.name));
            };
            if read.last_stable < read.high_watermark {
                let what = format!("{} as {tp}: {read:?}", topic.name);
                return violated("an undo leaves no transaction hanging", what);
            }
            model.check_bounds(&image, topic, tp, read.start..read.high_watermark)?;
        }
        if first_topics.contains(&topic.id) {
            check_committed_offset(admin, topic).await?;
        }
    }
    Ok(())
}

async fn check_committed_offset(admin: &Admin, topic: &TopicImage) -> CheckResult {
    let wanted = [TopicPartition::new(&*topic.name, 0)];
    let listed = admin.list_group_offsets(GROUP, Some(&wanted)).await;
    let found = listed.ok().and_then(|listed| listed.into_iter().next()?.1.ok()?);
    if found.as_ref().is_some_and(|found| found.offset == COMMITTED_OFFSET) {
        return Ok(());
    }
    violated("an undo brings back the offsets of groups", format!("{}: {found:?}", topic.name))
}
