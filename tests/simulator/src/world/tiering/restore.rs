//! A new cluster restores a backup, while its brokers and the bucket fail. The invariants:
//!
//! - Each partition has the committed records of the former cluster, up to the end in the backup.
//! - No transaction stays open, and aborted records stay hidden.
//! - A group resumes at an offset that it has committed, and never beyond the end.
//! - After `backup now`, the backup has every record and offset that was acknowledged before.
//! - The new cluster deletes no object of its own, while the former one may still run.
//! - It takes the bucket over only after the mark of the former one has stood still. With a bucket of its own, it
//!   needs no right to write to that one.
//! - A restore that `verify` has approved succeeds, although an object is damaged.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{sleep, timeout};
use varve_client::backups::BackupDescription;
use varve_client::{
    Admin, BackupSource, Client, CommitPolicy, CommittedOffset, ConfigResource, ErrorCode,
    IsolationLevel, OffsetReset, ProducerRecord, RestoreOptions, TopicPartition,
};
use varve_protocol::release::ClusterVersion;
use varve_test::SimBucket;
use varve_test::invariants::{CheckResult, Violation};
use varve_test::simulation::Random;

use super::bucket::Inspector;
use super::pipeline::Pipeline;
use super::records::{Ledger, give_up_corrupt_records};
use super::table::{Rows, Table};
use super::topics::{BOUNDED, KEPT, LIMITS, TABLE};
use super::verified::ApprovedDamage;
use crate::world::link::{Link, NewCluster, Run, SECOND};

const GROUP: &str = "readers";
const PATIENCE: Duration = Duration::from_secs(120);
/// For so long, the former cluster renews its mark while the new one tries to take its bucket.
const CONTESTED_TIME: Duration = Duration::from_secs(6);
const PROMISE: &str = "a backup restores as promised";

/// The offsets that a group has committed for the first partition of [`KEPT`], and whether that was confirmed. Held for
/// one change.
#[derive(Clone, Default)]
pub(super) struct Commits(Arc<Mutex<BTreeMap<i64, bool>>>);

impl Commits {
    pub(super) fn start(mut link: Link, ledger: Ledger) -> Self {
        let commits = Self::default();
        let known = commits.clone();
        link.run.clone().spawn(async move {
            let admin = link.run.client().await.admin();
            while !link.run.is_healed() {
                link.pause(400).await;
                let offset = ledger.end(0);
                known.0.lock().entry(offset).or_default();
                // A backup has the records below an honest offset, but a client can commit any.
                let commit = [
                    (TopicPartition::new(KEPT, 0), CommittedOffset::new(offset)),
                    (TopicPartition::new(KEPT, 1), CommittedOffset::new(i64::from(i32::MAX))),
                ];
                if admin.alter_group_offsets(GROUP, &commit).await.is_ok_and(|it| it[0].1.is_ok()) {
                    known.0.lock().insert(offset, true);
                }
            }
        });
        commits
    }

    fn last_confirmed(&self) -> Option<i64> {
        self.0.lock().iter().rfind(|(_, is_confirmed)| **is_confirmed).map(|(offset, _)| *offset)
    }
}

/// What has happened in the former cluster.
pub(super) struct History {
    pub(super) ledger: Ledger,
    pub(super) table: Table,
    pub(super) commits: Commits,
    pub(super) pipeline: Pipeline,
}

/// The clients of `old` are still running, and so is that cluster unless it `is_destroyed` after a backup.
pub(super) async fn run(
    old: &Run,
    history: &History,
    is_destroyed: bool,
    random: &mut Random,
) -> CheckResult {
    let ends = [history.ledger.end(0), history.ledger.end(1), history.table.end()];
    let committed = history.commits.last_confirmed();
    let mut bucket = old.cluster.bucket().clone();
    if is_destroyed {
        let (admin, mut link) = (old.client().await.admin(), Link::new(old, random));
        within("a backup is written", async {
            while admin.back_up(10 * SECOND).await.is_err() {
                sleep(SECOND).await;
                give_up_corrupt_records(&mut link, &admin).await;
            }
        })
        .await?;
        // The former cluster continues with its own bucket, so that its clients learn all outcomes.
        bucket = bucket.copy();
    } else {
        // The backup must be kept while the restore reads it.
        old.configure(ConfigResource::Cluster, &[("remote.backup.interval.ms", "8000")]).await;
    }
    within("a backup is written", async {
        // A new cluster would take an empty bucket for its own.
        while !bucket.objects().keys().any(|path| path.starts_with("backup/")) {
            sleep(SECOND).await;
        }
    })
    .await?;
    // docs/tasks/restore.md: "If it runs cluster version 10 or lower, wait until its last backup"
    let version = old.cluster.newest_image().map(|image| image.cluster_version());
    let is_copied =
        random.one_in(2) || (!is_destroyed && version < Some(ClusterVersion::SAFE_RESTORES));
    let destination = is_copied.then(|| "s3://destination".to_owned());
    let options = RestoreOptions { destination, ..RestoreOptions::default() };
    let new = old.start_cluster(match is_copied {
        true => {
            NewCluster { bucket: SimBucket::new(random.draw()), source: Some(bucket.read_only()) }
        }
        false => NewCluster { bucket: bucket.clone(), source: None },
    });
    let new = new.await;
    let damage = match is_destroyed {
        true => within("a verification ends", ApprovedDamage::cause(&new, &bucket, random)).await?,
        false => None,
    };
    let blame =
        |violation| damage.as_ref().map(|damage| damage.blame(&violation)).unwrap_or(violation);
    bucket.watch_renewals();
    let restoring = within("a restore ends", restore(&new, &options, !is_destroyed, random));
    let backup = tokio::select! {
        biased;
        restored = restoring => restored.map_err(blame)?,
        never = abandon(&bucket) => match never {},
    };
    let silence = bucket.longest_silence();
    old.check(
        is_copied || silence >= LIMITS.mark_stillness(),
        "a restore never harms a running cluster",
        || {
            format!(
                "the bucket was taken over, although its mark has stood still for only {silence:?}"
            )
        },
    );
    new.wait_for_end_of_faults().await;
    let client = new.client().await;
    old.heal_clients();
    within("the clients end", async {
        while history.ledger.has_clients()
            || history.table.has_writers()
            || history.pipeline.is_running()
        {
            sleep(SECOND).await
        }
    })
    .await?;

    for ((topic, partition), acknowledged_end) in
        [(KEPT, 0), (KEPT, 1), (TABLE, 0)].into_iter().zip(ends)
    {
        let log = backup
            .topics
            .iter()
            .find(|it| it.name == topic)
            .map(|it| it.partitions[partition as usize]);
        let Some(log) = log else {
            old.check(!is_destroyed, PROMISE, || format!("the backup lacks {topic}"));
            return old.result();
        };
        let name = format!("{topic}/{partition}, {log:?}");
        old.check(!is_destroyed || log.end.0 >= acknowledged_end, PROMISE, || {
            format!("{name} lacks {acknowledged_end}")
        });
        let rows = within(
            "a restored partition is readable",
            read_to_new_record(&client, topic, partition),
        )
        .await
        .map_err(blame)?;
        let is_after = rows.range(log.end.0..).all(|(_, (key, _))| key == "new");
        old.check(is_after, PROMISE, || format!("{name} has later records"));
        match topic {
            TABLE => history.table.compare(old, log.end.0, &rows),
            _ => history.ledger.compare(old, partition, log.log_start.0..log.end.0, &rows),
        }
        if (topic, partition) == (KEPT, 1) {
            let found =
                within("a restored group is loaded", resumed_offset(&client.admin(), GROUP, 1))
                    .await?;
            old.check(found <= Some(log.end.0), PROMISE, || format!("{name}: group at {found:?}"));
        }
        if (topic, partition) == (KEPT, 0) {
            let found =
                within("a restored group is loaded", resumed_offset(&client.admin(), GROUP, 0))
                    .await?;
            let is_known = found.is_none_or(|it| {
                it == log.end.0 || (it < log.end.0 && history.commits.0.lock().contains_key(&it))
            });
            old.check(is_known && (!is_destroyed || found >= committed), PROMISE, || {
                format!("{name}: group at {found:?}, {committed:?}")
            });
        }
    }
    history.table.check_copies(old);
    history.pipeline.check_restored_cluster(old, &client, &backup).await?;
    // Older backups may need the object.
    if let Some(damage) = &damage {
        damage.repair(&bucket);
    }
    new.configure(ConfigResource::Cluster, &[("remote.backup.interval.ms", "500")]).await;
    let mut inspector = Inspector::default();
    for _ in 0..6 {
        within("a restored partition is readable", append(&client, BOUNDED, 0)).await?;
        sleep(SECOND).await;
        inspector.check(&new).await;
    }
    old.result().and(new.result())
}

async fn abandon(bucket: &SimBucket) -> Infallible {
    sleep(CONTESTED_TIME).await;
    bucket.lose_renewals();
    std::future::pending().await
}

pub(super) async fn within<T>(
    invariant: &'static str,
    task: impl Future<Output = T>,
) -> Result<T, Violation> {
    timeout(PATIENCE, task)
        .await
        .map_err(|_| Violation { invariant, what: format!("not within {PATIENCE:?}") })
}

/// As an operator who repeats the command. Returns the backup that the cluster has restored.
async fn restore(
    new: &Run,
    options: &RestoreOptions,
    takes_any: bool,
    random: &mut Random,
) -> BackupDescription {
    let mut plans = BTreeMap::new();
    loop {
        let restored = new.cluster.newest_image().map(|it| it.bucket().restored_from);
        if let Some(plan) = restored.and_then(|number| plans.remove(&number)) {
            return plan;
        }
        sleep(SECOND / 10).await;
        let admin = new.client().await.admin();
        let Ok(newest) = admin.plan_restore(&BackupSource::default()).await else { continue };
        let older = newest.number.saturating_sub(random.below(2)).max(1);
        let Ok(plan) = admin
            .plan_restore(&BackupSource { url: None, number: takes_any.then_some(older) })
            .await
        else {
            continue;
        };
        plans.insert(plan.number, plan.clone());
        if let Err(error) = admin.restore_with(&plan, options, drop).await {
            tracing::warn!(%error, "failed to restore");
        }
    }
}

async fn append(client: &Client, topic: &'static str, partition: i32) -> i64 {
    loop {
        if let Ok(producer) = client.producer().build().await
            && let Ok(written) = producer
                .send(ProducerRecord::new(topic, vec![b'n'; 1_000]).key("new").partition(partition))
                .await
        {
            return written.offset;
        }
        sleep(SECOND).await;
    }
}

/// Writes a record, and reads the committed records up to it. An open transaction would block that.
pub(super) async fn read_to_new_record(
    client: &Client,
    topic: &'static str,
    partition: i32,
) -> Rows {
    let (last, mut rows) = (append(client, topic, partition).await, Rows::new());
    let consumer = client
        .consumer("audit")
        .assign([(topic, partition)])
        .auto_offset_reset(OffsetReset::Earliest);
    let consumer =
        consumer.isolation_level(IsolationLevel::ReadCommitted).commit(CommitPolicy::Manual);
    let mut consumer = consumer.build().await.expect("the faults have ended");
    while !rows.contains_key(&last) {
        let record =
            consumer.recv().await.expect("all records are intact").expect("nobody closes it");
        rows.insert(record.offset, (record.key.clone().unwrap_or_default(), record.value.clone()));
    }
    rows
}

pub(super) async fn resumed_offset(admin: &Admin, group: &str, partition: i32) -> Option<i64> {
    loop {
        match admin
            .list_group_offsets(group, Some(&[TopicPartition::new(KEPT, partition)]))
            .await
            .and_then(|mut it| it.remove(0).1)
        {
            Ok(found) => return found.map(|it| it.offset),
            Err(error) if error.code() == Some(ErrorCode::GroupIdNotFound) => return None,
            Err(_) => sleep(SECOND).await,
        }
    }
}
