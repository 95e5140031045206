//! A machine: its disk, its faults, and its broker. Only a machine starts a broker, so each broker has observers.

use std::collections::BTreeMap;
use std::sync::Arc;

use varve_config::BrokerConfig;
use varve_protocol::vocabulary::{BrokerId, TopicIdPartition};
use varve_server::lifecycle::Setup;
use varve_storage::{Disk, SimDisk};

use crate::coverage::Coverage;
use crate::handle::{ClusterHandle, id_of};
use crate::invariants::{Invariants, Newest, Sent, Violation, violated};
use crate::process::{Probe, Process, ReplicaView};
use crate::simulation::{KAFKA_PORT, host};
use crate::trace::Trace;

/// Only these tasks change what the invariants check.
const CHECKED_TASKS: [&str; 4] = ["main", "metadata", "metadata publisher", "log shard"];
pub const STARTS: &str = "a broker starts after a crash";
/// The port for other brokers, on all machines.
pub const INTERNAL_PORT: u16 = 9192;

/// One of the cluster's machines.
#[derive(Debug)]
pub struct Machine {
    pub id: BrokerId,
    pub disk: SimDisk,
    pub broker: Option<Process>,
    /// Counts the runs of its process.
    pub run: u64,
    /// The last run in which the broker was unfenced.
    pub served_run: u64,
    /// The time at which the process started.
    pub started_us: u64,
    /// The process does not start before this time.
    pub down_until_us: u64,
    /// The process is paused until this time.
    pub paused_until_us: u64,
    /// The disk is slow until this time.
    pub slow_until_us: u64,
    /// Whether a write or sync has failed in this run.
    pub has_failed: bool,
    /// Whether the process shuts down in order.
    pub is_stopping: bool,
    /// Whether the disk has ever been damaged, so that the broker may find corrupt logs.
    pub was_damaged: bool,
    pub is_full: bool,
    /// Whether the disk has been full in this run.
    pub was_full: bool,
    /// When each replica got a role last.
    pub roles_changed_us: BTreeMap<TopicIdPartition, u64>,
    /// The host name for other brokers.
    pub address: String,
    /// For the next start, like `setup`.
    pub config: BrokerConfig,
    pub setup: Setup,
    index: usize,
    cluster: ClusterHandle,
}

impl Machine {
    pub fn new(cluster: &ClusterHandle, index: usize, disk: SimDisk) -> Self {
        Self {
            id: id_of(index),
            disk,
            broker: None,
            run: 0,
            served_run: 0,
            started_us: 0,
            down_until_us: 0,
            paused_until_us: 0,
            slow_until_us: 0,
            has_failed: false,
            is_stopping: false,
            was_damaged: false,
            is_full: false,
            was_full: false,
            roles_changed_us: BTreeMap::new(),
            address: host(index),
            config: BrokerConfig::default(),
            setup: Setup::default(),
            index,
            cluster: cluster.clone(),
        }
    }

    pub fn start(&mut self) {
        let simulation = self.cluster.simulation();
        self.run += 1;
        self.started_us = simulation.now_us();
        self.has_failed = false;
        self.is_stopping = false;
        self.was_full = self.is_full;
        let mut config = self.config.clone();
        config.listeners.kafka.advertised = Some(format!("{}:{KAFKA_PORT}", host(self.index)));
        let port = config.listeners.internal.bind.port();
        config.listeners.internal.advertised = Some(format!("{}:{port}", self.address));
        let probe = Arc::<Probe>::default();
        let setup = Setup {
            bucket: Some(Arc::new(self.cluster.bucket().for_broker(self.id))),
            sources: Some(self.setup.sources.clone().unwrap_or_default()),
            job_faults: Some(Arc::clone(self.cluster.jobs()) as _),
            metadata_observer: Some(Arc::clone(&probe) as _),
            shard_observer: Some(Arc::clone(&probe) as _),
            ..self.setup.clone()
        };
        simulation.start(self.index, self.disk.clone(), config, setup);
        self.broker = Some(Process { probe, broker: None });
    }

    /// Kills the process. The operating system continues.
    pub fn kill(&mut self, invariants: &mut Invariants) {
        let _process = self.take_process(invariants);
        self.disk = self.disk.after_kill();
        self.cluster.simulation().kill(self.index);
    }

    /// `seed` decides which unsynced data survives.
    pub fn cut_power(&mut self, seed: u64, invariants: &mut Invariants) {
        let _process = self.take_process(invariants);
        self.disk = self.disk.after_power_cut(seed);
        self.cluster.simulation().cut_power(self.index);
    }

    /// Freezes the process, and puts a machine with an empty disk in its place. Returns the new index of the old one.
    pub fn replace(&mut self, invariants: &mut Invariants) -> usize {
        self.take_process(invariants);
        self.disk = self.disk.restored_from(&SimDisk::new(0));
        self.cluster.simulation().pause(self.index);
        self.cluster.simulation().replace(self.index)
    }

    /// The broker must notice the damage of its disk, unless it `may_be_hidden`.
    pub fn on_damaged(&mut self, may_be_hidden: bool, invariants: &mut Invariants) {
        self.was_damaged = true;
        invariants.on_damaged(self.id, may_be_hidden);
    }

    /// Returns whether a write or sync has just failed, for the first time in this run.
    pub fn note_disk_failure(&mut self, invariants: &mut Invariants) -> bool {
        let is_new = !self.has_failed && self.disk.latch().is_closed();
        if is_new {
            self.has_failed = true;
            invariants.on_failed_disk(self.id);
        }
        is_new
    }

    /// Checks the broker after a step of one of its tasks. Returns whether that task can change its state.
    ///
    /// # Errors
    /// The first violation in the metadata. [`Invariants::take_violations`] returns those of partitions.
    pub fn check(
        &mut self,
        task: &str,
        invariants: &mut Invariants,
        coverage: &mut Coverage,
        trace: &mut Trace,
    ) -> Result<bool, Violation> {
        let simulation = self.cluster.simulation();
        let process = self.broker.as_mut().expect("a task belongs to a process");
        if task == "main" {
            process.broker = simulation.broker(self.index);
        }
        if self.disk.has_capacity() {
            invariants.history.on_limited_disk(self.id);
        }
        if self.config.memory.bytes_max.0 > 0 {
            invariants.history.on_limited_memory(self.id);
        }
        if !CHECKED_TASKS.contains(&task) || !process.has_metadata() {
            return Ok(false);
        }
        let id = self.id;
        let now_us = simulation.now_us();
        if let Some(corruption) = process.take_corruption().filter(|_| !self.was_damaged) {
            violated(STARTS, format!("broker {id} finds corruption: {corruption}"))?;
        }
        let role_views = process.take_role_views();
        for (tp, view) in &role_views {
            if trace.is_read() {
                trace.line(now_us, format_args!("  {id} {}", became(tp, view)));
            }
            self.roles_changed_us.insert(*tp, now_us);
        }
        if self.served_run != self.run && process.is_fenced(id) == Some(false) {
            self.served_run = self.run;
        }
        invariants.after_step(id, self.run, &self.cluster, process, role_views, coverage)?;
        Ok(true)
    }

    /// Whether the broker may have handled a batch with older metadata than the newest.
    #[must_use]
    pub fn is_behind(&self, sent: Sent, newest: &Newest) -> bool {
        let view = self.broker.as_ref().and_then(|broker| broker.replica(&sent.tp));
        let leads = view.is_some_and(|view| newest.is_led_by(sent.tp, &view));
        let changed_us = self.roles_changed_us.get(&sent.tp);
        !leads || changed_us.is_some_and(|changed_us| *changed_us >= sent.at_us)
    }

    /// The broker, if its process is running and not paused.
    pub fn responding_broker(&self, now_us: u64) -> Option<&Process> {
        self.broker.as_ref().filter(|_| self.paused_until_us <= now_us)
    }

    /// Whether the broker has run without a fault since this time.
    pub fn has_worked_since(&self, since_us: u64) -> bool {
        let disturbed_us = self.started_us.max(self.paused_until_us).max(self.slow_until_us);
        let has_fault = self.has_failed || self.is_full || self.is_stopping;
        self.broker.is_some() && disturbed_us <= since_us && !has_fault
    }

    /// The directories of logs on the disk, including those of deleted logs.
    pub fn directories(&self) -> Vec<String> {
        let entries = self.disk.list("p").unwrap_or_default();
        entries.into_iter().map(|entry| entry.name).collect()
    }

    fn take_process(&mut self, invariants: &mut Invariants) -> Option<Process> {
        let process = self.broker.take()?;
        invariants.on_crash(self.id, &process, &self.disk);
        self.paused_until_us = self.paused_until_us.min(self.cluster.simulation().now_us());
        Some(process)
    }
}

/// Describes a replica with a new role in the trace.
fn became(tp: &TopicIdPartition, view: &ReplicaView) -> String {
    let (role, at) = (&view.role, &view.positions);
    let in_sync: Vec<i32> = role.isr.iter().map(|id| id.0).collect();
    format!(
        "{:?} of {}@{}: partition epoch {}, {in_sync:?} in sync, hw {}, {}..{}/{}",
        role.name,
        tp,
        role.leader_epoch,
        role.partition_epoch,
        at.high_watermark,
        view.log.0,
        at.durable_end,
        at.log_end
    )
}
