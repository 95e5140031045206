//! The end of each run that has come to rest: one more fault, which lasts. `watch` checks health against the
//! results of clients and jobs, and is not told what the fault is.
//!
//! ```text
//! healthy ─► the fault ─► health names all that fails ─► the repair ─► healthy
//! ```

mod probes;
mod watch;

use std::time::Duration;

use varve_client::ProducerRecord;
use varve_storage::DiskFault;
use varve_test::coverage::Branch;
use varve_test::invariants::CheckResult;
use varve_test::simulation::Node;

use self::watch::{Goal, PATIENCE, watch};
use super::link::{Run, for_any_clock, repeat};
use super::workloads::applications::Applications;
use super::{World, index_of, stuck};
use crate::profile::{LastingFault, Victims};

/// The topic with an unreadable sector.
const TOPIC: &str = "unreadable";
const FIRST_BATCH_SECTOR: u64 = 8;
const STEP_US: u64 = 100_000;
/// Clients and jobs have met the fault by then.
const FAULT_TIME_MIN: Duration = Duration::from_secs(8);
/// In some runs, the fault lasts so long that health must keep naming its victims.
const LONG_FAULT_TIME: Duration = PATIENCE.saturating_add(Duration::from_secs(15));
/// No task of this stage takes longer.
const TASK_US_MAX: u64 = 600_000_000;

impl World {
    pub(super) async fn check_health(&mut self) -> CheckResult {
        self.has_clients = false;
        self.applications = Applications::new(&self.profile);
        let at_rest = if self.may_stay_unhealthy() { Goal::Named } else { Goal::Healthy };
        self.run_task(|run| watch(run, at_rest, Duration::ZERO)).await?;

        let fault = self.profile.lasting_fault();
        self.trace.line(self.now_us, format_args!("FAULT {fault:?}, lasting"));
        // Nothing ends a sync before its time.
        let is_long = matches!(fault, LastingFault::HungDisk(_)) || self.random.one_in(32);
        let lasting = if is_long { LONG_FAULT_TIME } else { FAULT_TIME_MIN };
        self.inject_lasting(fault, self.now_us + lasting.as_micros() as u64).await?;
        self.run_task(|run| watch(run, Goal::Named, lasting)).await?;
        self.count_failures();

        self.cluster.jobs().set_failing(None);
        self.cluster.bucket().set_refusal(None);
        self.end_faults();
        if fault == LastingFault::UnreadableSector {
            self.run_task(delete_topic).await?;
        }
        self.run_task(|run| watch(run, at_rest, Duration::ZERO)).await
    }

    /// Whether the run has left something broken that only an operator can repair.
    fn may_stay_unhealthy(&self) -> bool {
        let has_lost_source = self.invariants.newest.image.topics().any(|it| it.source.is_some());
        self.damages.has_lost() || self.cluster.bucket().has_other_writers() || has_lost_source
    }

    fn count_failures(&mut self) {
        if self.cluster.jobs().failed().is_some() {
            self.coverage.hit(Branch::FailedJobNamed);
        }
        if self.cluster.bucket().has_refused() {
            self.coverage.hit(Branch::RefusingBucketNamed);
        }
    }

    async fn inject_lasting(&mut self, fault: LastingFault, until_us: u64) -> CheckResult {
        let count = self.machines.len();
        let target = self.random.index(count);
        let others = || (0..count).filter(|other| *other != target);
        let indexes = |victims| match victims {
            Victims::One => vec![target],
            Victims::AllButOne => others().collect(),
            Victims::All => (0..count).collect(),
        };
        match fault {
            LastingFault::Job => {
                let started = self.cluster.jobs().started();
                let activity = started[self.random.index(started.len())];
                self.trace.line(self.now_us, format_args!("FAULT brokers cannot {activity}"));
                self.cluster.jobs().set_failing(Some(activity));
            }
            LastingFault::Bucket(refusal) => self.cluster.bucket().set_refusal(Some(refusal)),
            LastingFault::UnreadableSector => self.damage_only_replica().await?,
            LastingFault::Down(victims) => {
                for index in indexes(victims) {
                    self.machines[index].down_until_us = u64::MAX;
                    self.kill(index);
                }
            }
            LastingFault::Paused(victims) => {
                for index in indexes(victims) {
                    self.machines[index].paused_until_us = u64::MAX;
                    self.simulation.pause(index);
                }
            }
            LastingFault::FullDisk(victims) => {
                for index in indexes(victims) {
                    let machine = &mut self.machines[index];
                    machine.disk.set_capacity(Some(machine.disk.bytes_used()));
                    (machine.is_full, machine.was_full) = (true, true);
                }
            }
            LastingFault::HungDisk(victims) => {
                for index in indexes(victims) {
                    self.machines[index].slow_until_us = until_us;
                    self.simulation.delay_syncs(index, u64::MAX, until_us);
                }
            }
            LastingFault::Isolation => {
                for other in others().map(Node::Machine) {
                    self.simulation.stall(Node::Machine(target), other);
                    self.simulation.stall(other, Node::Machine(target));
                }
            }
            LastingFault::OneWayStall => {
                self.simulation.stall(Node::Machine(target), Node::Machine((target + 1) % count));
            }
            LastingFault::WrongMtu => {
                self.machines[target].slow_until_us = u64::MAX;
                self.simulation.drop_large_packets(target);
            }
        }
        Ok(())
    }

    async fn damage_only_replica(&mut self) -> CheckResult {
        self.run_task(fill_topic).await?;
        let began_us = self.now_us;
        // The journal has the records until the next checkpoint.
        let (index, path) = loop {
            match self.synced_segment() {
                Some(found) => break found,
                None if self.now_us > began_us + TASK_US_MAX => return stuck("no checkpoint"),
                None => self.run_for(STEP_US).await?,
            }
        };
        let machine = &mut self.machines[index];
        machine.on_damaged(true, &mut self.invariants);
        let fault = DiskFault::Unreadable { sector: FIRST_BATCH_SECTOR };
        machine.disk.inject_fault(&path, fault, true);
        self.coverage.hit(Branch::OnlyReplicaUnreadable);
        Ok(())
    }

    /// The machine and the first segment of [`TOPIC`].
    fn synced_segment(&self) -> Option<(usize, String)> {
        let topic = self.invariants.newest.image.topic(TOPIC)?;
        let index = index_of(topic.partitions.first()?.leader?);
        let (disk, directory) = (&self.machines[index].disk, format!("p/{:032x}-0/", topic.id.0));
        let mut files = disk.files().into_iter();
        let path = files.find(|path| path.starts_with(&directory) && path.ends_with(".log"))?;
        disk.synced_sectors(&path).contains(&FIRST_BATCH_SECTOR).then_some((index, path))
    }

    async fn run_task<F: Future<Output = CheckResult> + 'static>(
        &mut self,
        task: impl FnOnce(Run) -> F,
    ) -> CheckResult {
        let clients = Run::new(&self.cluster);
        clients.heal_clients();
        let run = Run::start_local(&self.cluster, task(clients));
        let until_us = self.now_us + TASK_US_MAX;
        while !run.is_done() {
            if self.now_us > until_us {
                return stuck("a client that checks health does not end");
            }
            self.run_for(STEP_US).await?;
            run.result()?;
        }
        Ok(())
    }
}

/// Writes more than a sector, so that no later append heals the first one.
async fn fill_topic(run: Run) -> CheckResult {
    let topic = for_any_clock(TOPIC, 1).replication_factor(1);
    let topic = topic.config("min.insync.replicas", "1").config("retention.ms", "-1");
    run.create_topic(&run.client().await.admin(), TOPIC, topic).await;
    let producer = run.producer(None).await;
    for _ in 0..3 {
        repeat(|| producer.send(ProducerRecord::new(TOPIC, vec![7; 400]))).await;
    }
    Ok(())
}

async fn delete_topic(run: Run) -> CheckResult {
    let admin = run.client().await.admin();
    while run.cluster.newest_image().is_none_or(|image| image.topic(TOPIC).is_some()) {
        drop(admin.delete_topic(TOPIC).await);
        tokio::time::sleep(Duration::from_micros(STEP_US)).await;
    }
    Ok(())
}
