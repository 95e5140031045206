//! The end of some runs: the cluster loses most of its voters, or all its metadata, while it acknowledges records and
//! has more faults. An operator then follows docs/tasks/recovery/lost-voters.md.
//!
//! A recovery begins a new history of the quorum, so the invariants start again.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::time::sleep;
use varve_client::{CommitPolicy, NewTopic, OffsetReset, ProducerRecord, TopicPartition};
use varve_cluster::metadata_log::InternalTopic;
use varve_groups::coordinator::groups::partition_of;
use varve_metadata::PartitionImage;
use varve_protocol::vocabulary::{BrokerId, PartitionIndex, TimestampMs};
use varve_server::recovery::{self, Loss, Recovery, RecoveryError};
use varve_storage::{Disk, SimDisk};
use varve_test::coverage::Branch;
use varve_test::invariants::{CheckResult, Invariants, Violation, violated};
use varve_test::simulation::WALL_MS;

use super::link::{Link, Run, SECOND};
use super::{World, access, index_of};
use crate::profile::Fault;

const TOPIC: &str = "ledger";
const GROUP: &str = "audit";
const PARTITIONS: i32 = 3;
const SECOND_US: u64 = 1_000_000;
/// A recovered cluster serves within this time.
const SERVES_WITHIN_US: u64 = 60 * SECOND_US;
const SERVES: &str = "a recovered cluster serves within a minute";

/// The values by partition and offset.
type Records = BTreeMap<(i32, i64), String>;

impl World {
    pub(super) async fn run_disaster(&mut self) -> CheckResult {
        let broker = self.machines[0].broker.as_ref().expect("the cluster is at rest");
        let voters = broker.metadata().status.membership.voters.clone();
        let acknowledged = Arc::new(Mutex::new(Some(Records::new())));
        let load = Run::start(&self.cluster, |run| {
            start_load(Link::new(&run, &mut self.random), Arc::clone(&acknowledged))
        });
        self.finish(&load, self.now_us, "the cluster recovers after the faults end").await?;
        let informed = self.run_until_all_brokers_end(&load).await?;
        load.stop();
        // Later acknowledgements would come from the recovered cluster.
        let acknowledged = acknowledged.lock().take().unwrap_or_default();
        let (lost, kind) = self.destroy(voters);
        let mut survivors = self.cluster.brokers();
        survivors.retain(|id| !lost.contains(id));
        let (recovery, unnamed) = self.recover(&survivors)?;
        survivors.retain(|id| !unnamed.contains(id));
        self.trace
            .line(self.now_us, format_args!("DISASTER {kind:?}, {lost:?}: {:?}", recovery.plan));
        self.invariants = Invariants::after_recovery(&self.invariants);
        let began_us = self.now_us;
        self.start_survivors(&recovery, &survivors).await?;
        self.expect_rejection(&lost).await?;
        let others = self.cluster.brokers().into_iter().filter(|id| *id != recovery.voter);
        self.voters = others.take(2).chain([recovery.voter]).collect();
        for id in lost.iter().chain(&unnamed) {
            self.machines[index_of(*id)].disk = SimDisk::new(self.random.draw());
            self.start_now(*id);
        }
        // docs/tasks/recovery/lost-voters.md: "The plan knows only what the survivors know."
        let is_informed = survivors.iter().any(|id| informed.contains(id));
        let keeps_all = kind == Branch::AllMetadataLost && unnamed.is_empty();
        let has_logins = self.profile.has_logins;
        let audit = Run::start(&self.cluster, |run| async move {
            while !has_recovered(&run) {
                sleep(SECOND / 10).await;
            }
            if has_logins {
                access::admit_anonymous(run.clone()).await?;
            }
            check_loss(&recovery, &acknowledged, &read_all(&run).await, is_informed, keeps_all)
        });
        self.finish(&audit, began_us, SERVES).await?;
        self.coverage.hit(kind);
        Ok(())
    }

    async fn finish(&mut self, run: &Run, began_us: u64, invariant: &'static str) -> CheckResult {
        while !run.is_done() {
            if self.now_us > began_us + SERVES_WITHIN_US {
                let image = &self.invariants.newest.image;
                let behind = image.topics().find(|topic| {
                    topic
                        .partitions
                        .iter()
                        .any(|partition| partition.isr.len() < partition.replicas.len())
                });
                let absent = image.brokers().find(|broker| !broker.is_active());
                return violated(invariant, format!("{absent:?}, {behind:?}"));
            }
            self.run_for(SECOND_US / 10).await?;
            run.result()?;
        }
        Ok(())
    }

    /// Returns the brokers that have the newest metadata.
    async fn run_until_all_brokers_end(&mut self, load: &Run) -> Result<Vec<BrokerId>, Violation> {
        for _ in 0..self.random.below(7) {
            let pause_us = self.random.below(1_500_000);
            self.run_for(pause_us).await?;
            let index = self.random.index(self.machines.len());
            let fault = self.profile.fault(&mut self.random);
            // docs/explanation/guarantees.md: "Records that only these two disks had can be gone."
            if fault != Fault::DiskDamage && self.random.one_in(3) {
                // A sick disk or link recovers before the brokers end.
                self.profile.faults_us = self.now_us + SECOND_US;
                self.inject(fault)?;
            } else if self.machines[index].broker.is_some() {
                self.machines[index].down_until_us = u64::MAX;
                self.crash(index);
            } else {
                self.start_now(self.machines[index].id);
            }
        }
        load.heal_clients();
        // A new replica gets its label within a second.
        let pause_us = 1_500_000 + self.random.below(SECOND_US);
        self.run_for(pause_us).await?;
        let mut informed = self.cluster.brokers();
        informed.retain(|id| self.invariants.has_all_metadata(*id));
        self.end_faults();
        for index in 0..self.machines.len() {
            self.machines[index].down_until_us = u64::MAX;
            self.kill(index);
        }
        Ok(informed)
    }

    /// Returns the brokers whose disks are lost.
    fn destroy(&mut self, mut voters: Vec<BrokerId>) -> (Vec<BrokerId>, Branch) {
        for machine in &mut self.machines {
            machine.cut_power(self.random.draw(), &mut self.invariants);
        }
        if self.random.one_in(3) {
            // One broker may keep its metadata, however old that is.
            let spared = self.random.index(2 * self.machines.len());
            for machine in self.machines.iter().filter(|machine| index_of(machine.id) != spared) {
                machine
                    .disk
                    .remove("metadata")
                    .and_then(|()| machine.disk.sync_dir(""))
                    .expect("it exists");
            }
            return (Vec::new(), Branch::AllMetadataLost);
        }
        if self.machines.len() > voters.len() && self.random.one_in(2) {
            return (voters, Branch::AllVotersLost);
        }
        for _ in 0..(voters.len() - 1) / 2 {
            voters.remove(self.random.index(voters.len()));
        }
        (voters, Branch::MostVotersLost)
    }

    /// Also returns the survivors that have neither metadata nor a label, and are left out.
    fn recover(&self, survivors: &[BrokerId]) -> Result<(Recovery, Vec<BrokerId>), Violation> {
        let recover = || {
            let (mut scans, mut unnamed) = (Vec::new(), Vec::new());
            for id in survivors {
                let disk = self.machines[index_of(*id)].disk.clone();
                let names = disk.list("")?;
                let shard_count = names.iter().filter(|it| it.name.starts_with("shard-")).count();
                match recovery::scan(&disk, shard_count as u32, |_| {}) {
                    Err(RecoveryError::NoMetadata) => unnamed.push(*id),
                    scan => scans.push(scan?),
                }
            }
            let recovery = Recovery::plan(scans)?;
            for id in survivors.iter().filter(|id| !unnamed.contains(id)) {
                recovery.apply(
                    *id,
                    self.machines[index_of(*id)].disk.clone(),
                    TimestampMs(WALL_MS),
                )?;
            }
            Ok((recovery, unnamed))
        };
        recover().map_err(|error: RecoveryError| Violation {
            invariant: "the survivors can be recovered",
            what: error.to_string(),
        })
    }

    /// The others must wait for the best copy, so its broker is often the late one.
    async fn start_survivors(
        &mut self,
        recovery: &Recovery,
        survivors: &[BrokerId],
    ) -> CheckResult {
        if !self.voters.contains(&recovery.voter) {
            self.voters[0] = recovery.voter;
        }
        let planned = recovery.plan.partitions.iter().filter(|partition| partition.topic == TOPIC);
        let best = planned.filter_map(|partition| Some(partition.best?.0));
        let candidates: Vec<_> =
            best.chain([survivors[self.random.index(survivors.len())]]).collect();
        let late = candidates[self.random.index(candidates.len())];
        survivors.iter().filter(|id| **id != late).for_each(|id| self.start_now(*id));
        if !self.random.one_in(4) {
            self.run_for(15 * SECOND_US).await?;
        }
        self.start_now(late);
        Ok(())
    }

    async fn expect_rejection(&mut self, lost: &[BrokerId]) -> CheckResult {
        self.lost_machines = lost.iter().copied().map(index_of).collect();
        for id in lost {
            self.start_now(*id);
            self.machines[index_of(*id)].down_until_us = u64::MAX;
        }
        let until_us = self.now_us + 10 * SECOND_US;
        while let Some(old) = lost.iter().find(|id| self.cluster.is_running(**id)) {
            if self.now_us >= until_us {
                return violated(
                    "a lost data directory is rejected",
                    format!("broker {old} still runs"),
                );
            }
            self.run_for(SECOND_US).await?;
        }
        self.lost_machines.clear();
        Ok(())
    }

    fn start_now(&mut self, id: BrokerId) {
        self.machines[index_of(id)].down_until_us = 0;
        self.start(index_of(id));
    }
}

/// Starts the producers, and an operator who moves their partitions.
async fn start_load(mut link: Link, acknowledged: Arc<Mutex<Option<Records>>>) -> CheckResult {
    let run = link.run.clone();
    let admin = run.client().await.admin();
    let topic = NewTopic::new(TOPIC).partitions(PARTITIONS).replication_factor(3);
    let topic = topic.config("min.insync.replicas", link.random.between(1, 2).to_string());
    // Most clocks may be wrong.
    run.create_topic(
        &admin,
        TOPIC,
        topic.config("message.timestamp.after.max.ms", i64::MAX.to_string()),
    )
    .await;
    sleep(2 * SECOND).await;
    for partition in 0..PARTITIONS {
        run.spawn(produce(run.clone(), partition, Arc::clone(&acknowledged)));
    }
    run.spawn(async move {
        let all = link.run.cluster.brokers();
        link.pause(3_000).await;
        while !link.run.is_healed() {
            let partition =
                TopicPartition::new(TOPIC, link.random.index(PARTITIONS as usize) as i32);
            let brokers = all.iter().cycle().skip(link.random.index(all.len())).take(3);
            let moves = [(partition, Some(brokers.map(|id| id.0).collect()))];
            drop(tokio::time::timeout(SECOND, admin.alter_reassignments(&moves)).await);
            link.pause(3_000).await;
        }
    });
    Ok(())
}

async fn produce(run: Run, partition: i32, acknowledged: Arc<Mutex<Option<Records>>>) {
    let producer = run.producer(None).await;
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

/// Whether each partition has a leader and is in sync, unless a restored cluster has deleted its objects.
fn has_recovered(run: &Run) -> bool {
    let image = run.cluster.newest_image().unwrap_or_default();
    let mut partitions = image.topics().flat_map(|topic| &topic.partitions);
    run.cluster.is_ready()
        && partitions.all(|partition| {
            lacks_objects(run, partition)
                || (partition.leader.is_some() && partition.isr.len() == partition.replicas.len())
        })
}

fn lacks_objects(run: &Run, partition: &PartitionImage) -> bool {
    // docs/explanation/guarantees.md: "The new cluster later deletes the objects that only the
    // former one needs."
    run.cluster.bucket().may_lack_objects()
        && partition.remote.lost_start < partition.remote.lost_end
}

/// Returns no group if its coordinator cannot load the offsets.
fn choose_group(run: &Run) -> &'static str {
    let image = run.cluster.newest_image().unwrap_or_default();
    let offsets = image.topic(InternalTopic::ConsumerOffsets.name()).and_then(|topic| {
        topic.partition(PartitionIndex(partition_of(GROUP, topic.partition_count())))
    });
    if offsets.is_some_and(|partition| lacks_objects(run, partition)) { "" } else { GROUP }
}

/// Adds a record to each partition, and reads up to it.
async fn read_all(run: &Run) -> Records {
    let client = run.client().await;
    let producer = run.producer(None).await;
    let mut records = Records::new();
    for partition in 0..PARTITIONS {
        let last = ProducerRecord::new(TOPIC, "last").partition(partition);
        let last = producer.send(last).await.expect("the cluster has settled").offset;
        let consumer = client.consumer(choose_group(run)).assign([(TOPIC, partition)]);
        let consumer = consumer.auto_offset_reset(OffsetReset::Earliest);
        let built = consumer.commit(CommitPolicy::Manual).build().await;
        let mut consumer = built.expect("the cluster has settled");
        while !records.contains_key(&(partition, last)) {
            let record = consumer.recv().await.ok().flatten().expect("all records are intact");
            let value = record.value_str().expect("a producer has written it").to_owned();
            records.insert((partition, record.offset), value);
        }
    }
    records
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
