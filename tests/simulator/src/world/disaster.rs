//! A second cluster that loses most of its voters, or all its metadata, while it acknowledges records
//! and brokers crash. An operator then follows docs/operations.md.
//!
//! It is separate from the first cluster, because a recovery breaks the invariants of the quorum.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{sleep, timeout};
use varve_client::{
    Admin, Client, CommitPolicy, ConfigChange, ConfigResource, NewTopic, OffsetReset,
    ProducerRecord, TopicPartition,
};
use varve_metadata::topic_config::{BALANCER_DELAY, VOTER_COUNT};
use varve_protocol::vocabulary::{BrokerId, TimestampMs};
use varve_server::recovery::{self, Loss, Recovery, RecoveryError};
use varve_storage::Disk;
use varve_test::TestCluster;
use varve_test::coverage::Branch;
use varve_test::invariants::{CheckResult, Violation, violated};
use varve_test::simulation::{Random, WALL_MS};

use crate::spawn;

const TOPIC: &str = "ledger";
const PARTITIONS: i32 = 3;
const SECOND: Duration = Duration::from_secs(1);
/// A recovered cluster serves within this time.
const SERVES_WITHIN: Duration = Duration::from_secs(60);

/// The values by partition and offset.
type Records = BTreeMap<(i32, i64), String>;

struct Disaster<'a> {
    cluster: &'a TestCluster,
    random: Random,
    /// `None` stops the producers.
    acknowledged: Arc<Mutex<Option<Records>>>,
}

/// Returns the kind of disaster.
pub(super) async fn run(cluster: &TestCluster, random: Random) -> Result<Branch, Violation> {
    let acknowledged = Arc::new(Mutex::new(Some(Records::new())));
    let mut disaster = Disaster { cluster, random, acknowledged };
    let voters = disaster.prepare().await;
    let steady = disaster.run_until_all_brokers_end().await;
    // Later acknowledgements would come from the recovered cluster.
    let acknowledged = disaster.acknowledged.lock().take().unwrap_or_default();
    let (lost, kind) = disaster.destroy(voters);
    let mut survivors = cluster.brokers();
    survivors.retain(|id| !lost.contains(id));
    let (recovery, unnamed) = disaster.recover(&survivors)?;
    survivors.retain(|id| !unnamed.contains(id));
    unnamed.iter().for_each(|id| cluster.erase_disk(*id));
    let records = timeout(SERVES_WITHIN, disaster.resume(&recovery, &survivors, &lost)).await;
    let records = records.map_err(|_| Violation {
        invariant: "a recovered cluster serves within a minute",
        what: format!("{:?}", recovery.plan),
    })??;
    // A plan knows only what the survivors know.
    let is_informed = survivors.iter().any(|id| steady.contains(id));
    let keeps_all = kind == Branch::AllMetadataLost && unnamed.is_empty();
    check_loss(&recovery, &acknowledged, &records, is_informed, keeps_all)?;
    Ok(kind)
}

impl Disaster<'_> {
    /// Starts the load. Returns the three voters.
    async fn prepare(&mut self) -> Vec<BrokerId> {
        let client = self.cluster.client().await;
        let admin = client.admin();
        let settings =
            [ConfigChange::set(BALANCER_DELAY, "0"), ConfigChange::set(VOTER_COUNT, "3")];
        let altered = admin.alter_config(&ConfigResource::Cluster, &settings, false).await;
        altered.expect("no fault has occurred");
        let topic = NewTopic::new(TOPIC).partitions(PARTITIONS).replication_factor(3);
        let topic = topic.config("min.insync.replicas", self.random.between(1, 2).to_string());
        admin.create_topic(topic).await.expect("no fault has occurred");
        let voters = loop {
            sleep(2 * SECOND).await;
            let voters = admin.describe_quorum().await.expect("no fault has occurred").voters;
            if voters.len() == 3 {
                break voters.iter().map(|voter| BrokerId(voter.id)).collect();
            }
        };
        let settings = [ConfigChange::set(BALANCER_DELAY, "600000")];
        let altered = admin.alter_config(&ConfigResource::Cluster, &settings, false).await;
        altered.expect("no fault has occurred");
        sleep(SECOND).await;
        for partition in 0..PARTITIONS {
            spawn::task(produce(client.clone(), partition, Arc::clone(&self.acknowledged)));
        }
        voters
    }

    /// Returns the brokers that have not crashed before.
    async fn run_until_all_brokers_end(&mut self) -> Vec<BrokerId> {
        let all = self.cluster.brokers();
        let (admin, mut steady) = (self.cluster.client().await.admin(), all.clone());
        for _ in 0..self.random.below(9) {
            sleep(Duration::from_millis(self.random.below(1_500))).await;
            let broker = all[self.random.index(all.len())];
            if self.random.one_in(3) {
                self.move_a_partition(&admin, &all);
                continue;
            }
            steady.retain(|id| *id != broker);
            match self.cluster.is_running(broker) {
                true if self.random.one_in(2) => self.cluster.crash(broker),
                true => self.cluster.power_cut(broker),
                false => self.cluster.restart(broker),
            }
        }
        // A new replica gets its label within a second.
        sleep(Duration::from_millis(1_500 + self.random.below(1_000))).await;
        // Labels are not synced, so they survive only the end of a process for certain.
        let running = all.iter().filter(|id| self.cluster.is_running(**id));
        running.for_each(|id| self.cluster.crash(*id));
        steady
    }

    fn move_a_partition(&mut self, admin: &Admin, all: &[BrokerId]) {
        let partition = TopicPartition::new(TOPIC, self.random.index(PARTITIONS as usize) as i32);
        let brokers = all.iter().cycle().skip(self.random.index(all.len())).take(3);
        let (admin, moves) = (admin.clone(), [(partition, Some(brokers.map(|id| id.0).collect()))]);
        spawn::task(async move { drop(timeout(SECOND, admin.alter_reassignments(&moves)).await) });
    }

    /// Returns the brokers whose disks are lost.
    fn destroy(&mut self, mut voters: Vec<BrokerId>) -> (Vec<BrokerId>, Branch) {
        let all = self.cluster.brokers();
        if self.random.one_in(3) {
            // One broker may keep its metadata, however old that is.
            let spared = all.get(self.random.index(2 * all.len()));
            for disk in all.iter().filter(|id| Some(*id) != spared).map(|id| self.cluster.disk(*id))
            {
                disk.remove("metadata").and_then(|()| disk.sync_dir("")).expect("it exists");
            }
            return (Vec::new(), Branch::AllMetadataLost);
        }
        for broker in &all {
            self.cluster.power_cut(*broker);
        }
        if all.len() > 3 && self.random.one_in(2) {
            return (voters, Branch::AllVotersLost);
        }
        voters.remove(self.random.index(3));
        (voters, Branch::MostVotersLost)
    }

    /// Also returns the survivors that have neither metadata nor a label, and are left out.
    fn recover(&self, survivors: &[BrokerId]) -> Result<(Recovery, Vec<BrokerId>), Violation> {
        let recover = || {
            let (mut scans, mut unnamed) = (Vec::new(), Vec::new());
            for id in survivors {
                let disk = self.cluster.disk(*id);
                let names = disk.list("")?;
                let shard_count = names.iter().filter(|it| it.name.starts_with("shard-")).count();
                match recovery::scan(&disk, shard_count as u32, |_| {}) {
                    Err(RecoveryError::NoMetadata) => unnamed.push(*id),
                    scan => scans.push(scan?),
                }
            }
            let recovery = Recovery::plan(scans)?;
            for id in survivors.iter().filter(|id| !unnamed.contains(id)) {
                recovery.apply(*id, self.cluster.disk(*id), TimestampMs(WALL_MS))?;
            }
            Ok((recovery, unnamed))
        };
        recover().map_err(|error: RecoveryError| Violation {
            invariant: "the survivors can be recovered",
            what: error.to_string(),
        })
    }

    /// Starts all brokers, adds a record to each partition, and reads up to it.
    async fn resume(
        &mut self,
        recovery: &Recovery,
        survivors: &[BrokerId],
        lost: &[BrokerId],
    ) -> Result<Records, Violation> {
        let cluster = self.cluster;
        let others = cluster.brokers().into_iter().filter(|id| *id != recovery.voter);
        let voters = others.take(2).chain([recovery.voter]).collect();
        // The others must wait for the best copy, so its broker is often the late one.
        let best = recovery.plan.partitions.iter().filter_map(|it| Some(it.best?.0));
        let candidates: Vec<_> =
            best.chain([survivors[self.random.index(survivors.len())]]).collect();
        let late = candidates[self.random.index(candidates.len())];
        survivors.iter().filter(|id| **id != late).for_each(|id| cluster.restart(*id));
        if !self.random.one_in(4) {
            sleep(15 * SECOND).await;
        }
        cluster.restart(late);
        for broker in lost {
            cluster.restart(*broker);
            cluster.expect_exit(*broker);
        }
        sleep(10 * SECOND).await;
        if let Some(old) = lost.iter().find(|id| cluster.is_running(**id)) {
            violated("a lost data directory is rejected", format!("broker {old} still runs"))?;
        }
        cluster.set_voters(voters);
        lost.iter().for_each(|id| cluster.erase_disk(*id));
        cluster.brokers().into_iter().for_each(|id| cluster.restart(id));
        while cluster.settled().await.is_err() {}

        let client = cluster.client().await;
        let producer = client.producer().build().await.expect("the cluster has settled");
        let mut records = Records::new();
        for partition in 0..PARTITIONS {
            let last = ProducerRecord::new(TOPIC, "last").partition(partition);
            let last = producer.send(last).await.expect("the cluster has settled").offset;
            let consumer = client.consumer("audit").assign([(TOPIC, partition)]);
            let consumer = consumer.auto_offset_reset(OffsetReset::Earliest);
            let built = consumer.commit(CommitPolicy::Manual).build().await;
            let mut consumer = built.expect("the cluster has settled");
            while !records.contains_key(&(partition, last)) {
                let record = consumer.recv().await.ok().flatten().expect("all records are intact");
                let value = record.value_str().expect("a producer has written it").to_owned();
                records.insert((partition, record.offset), value);
            }
        }
        Ok(records)
    }
}

async fn produce(client: Client, partition: i32, acknowledged: Arc<Mutex<Option<Records>>>) {
    let Ok(producer) = client.producer().build().await else { return };
    for number in 0.. {
        let value = format!("record {number}");
        let record = ProducerRecord::new(TOPIC, value.clone()).partition(partition);
        let Ok(written) = producer.send(record).await else { return };
        match &mut *acknowledged.lock() {
            Some(records) => records.insert((partition, written.offset), value),
            None => return,
        };
        sleep(SECOND / 50).await;
    }
}

fn check_loss(
    recovery: &Recovery,
    acknowledged: &Records,
    records: &Records,
    is_informed: bool,
    keeps_all: bool,
) -> CheckResult {
    for (at @ (partition, offset), value) in acknowledged {
        let mut planned = recovery.plan.partitions.iter();
        let planned = planned.find(|it| it.topic == TOPIC && it.partition.0 == *partition);
        let is_promised = planned.is_none_or(|it| {
            let is_before_end = it.best.is_some_and(|(_, end)| *offset < end.0);
            (it.loss == Loss::Nothing && is_informed) || (it.loss <= Loss::End && is_before_end)
        });
        if (is_promised || keeps_all) && records.get(at) != Some(value) {
            let what = format!("{value} is not at {at:?}, but {:?}: {planned:?}", records.get(at));
            return violated("a recovery loses no more than its plan says", what);
        }
    }
    Ok(())
}
