//! A machine: its disk, its faults, and the settings of its broker.

use std::sync::Arc;

use varve_config::{BrokerConfig, ByteSize, DurationMs, Voter};
use varve_protocol::release::Release;
use varve_protocol::vocabulary::{BrokerId, TopicIdPartition};
use varve_server::lifecycle::Setup;
use varve_storage::{Disk, ShardOptions, SimDisk};
use varve_test::simulation::{KAFKA_PORT, Random, Simulation, host};

use crate::process::{Probe, Process};
use crate::profile::Profile;

/// The port for other brokers, on all machines.
pub(super) const INTERNAL_PORT: u16 = 9192;

/// One of the cluster's machines.
pub(super) struct Machine {
    pub(super) id: BrokerId,
    pub(super) disk: SimDisk,
    pub(super) broker: Option<Process>,
    /// Counts the runs of its process.
    pub(super) run: u64,
    /// The last run in which the broker was unfenced.
    pub(super) served_run: u64,
    /// The time at which the process started.
    pub(super) started_us: u64,
    /// The process does not start before this time.
    pub(super) down_until_us: u64,
    /// The process is paused until this time.
    pub(super) paused_until_us: u64,
    /// The disk is slow until this time.
    pub(super) slow_until_us: u64,
    /// Whether a write or sync has failed in this run.
    pub(super) has_failed: bool,
    /// Whether the process shuts down in order.
    pub(super) is_stopping: bool,
    /// Whether the disk has ever been damaged, so that the broker may find corrupt logs.
    pub(super) was_damaged: bool,
    pub(super) is_full: bool,
    /// Whether the disk has been full in this run.
    pub(super) was_full: bool,
    /// How far the wall clock is ahead.
    pub(super) wall_skew_ms: i64,
    /// When each replica got a role last.
    pub(super) roles_changed_us: std::collections::BTreeMap<TopicIdPartition, u64>,
    /// The host name for other brokers.
    pub(super) address: String,
    /// The setting `cluster.voters`.
    pub(super) voters: Vec<Voter>,
    pub(super) release: Release,
    config: BrokerConfig,
    storage: ShardOptions,
}

impl Machine {
    /// The sizes are tiny, so that files roll, limits are reached, and simulated disks stay small.
    pub(super) fn new(id: BrokerId, seed: u64, profile: &Profile) -> Self {
        let mut config = BrokerConfig::default();
        config.node.id = id.0;
        config.rack =
            Some(format!("rack-{}", if profile.shares_racks { (id.0 + 1) / 2 } else { id.0 }));
        config.shards = profile.shards;
        config.auto_create_topics = false;
        config.cluster.replica_lag_max_ms = DurationMs(profile.lag_ms_max);
        config.listeners.internal.bind.set_port(INTERNAL_PORT);
        config.groups.initial_rebalance_delay_ms = DurationMs(0);
        config.groups.session_timeout_min_ms = DurationMs(100);
        config.storage.journal_bytes = ByteSize::kib(128);
        config.storage.journal_append_bytes_max = ByteSize::kib(2);
        config.storage.free_bytes_min = ByteSize::kib(16);
        config.storage.set_aside_retention_ms = DurationMs::days(365);
        config.storage.scrub_interval_ms = DurationMs(profile.scrub_ms);
        if !profile.has_damage() {
            config.storage.scrub_interval_ms = DurationMs::days(1);
        }
        // Some brokers read most of their data from the disk.
        let reads_disk = seed.is_multiple_of(3);
        config.memory.page_cache_bytes_max = ByteSize::kib(if reads_disk { 16 } else { 0 });
        if profile.lacks_memory {
            config.memory.request_bytes_max = ByteSize::kib(128);
            config.memory.response_bytes_max = ByteSize::kib(16);
            config.memory.replication_bytes_max = ByteSize::kib(128);
            config.memory.connection_bytes_max = ByteSize::kib(4);
            config.memory.shard_queue_bytes_max = ByteSize::kib(2);
            config.limits.connection_requests_max = 2;
            config.limits.fetch_sessions_max = 1;
        }
        Self {
            id,
            disk: SimDisk::new(seed),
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
            wall_skew_ms: 0,
            roles_changed_us: Default::default(),
            address: String::new(),
            voters: Vec::new(),
            release: Release::default(),
            config,
            storage: ShardOptions {
                journal_flush_bytes_max: 8 << 10,
                checkpoint_bytes_max: 32 << 10,
                checkpoint_interval_ms: 2_000,
                allocation_step_bytes_max: 16 << 10,
                fast_append_bytes: 16 << 10,
                open_files_max: 16,
                ..ShardOptions::default()
            },
        }
    }

    /// The broker, if its process is running and not paused.
    pub(super) fn responding_broker(&self, now_us: u64) -> Option<&Process> {
        self.broker.as_ref().filter(|_| self.paused_until_us <= now_us)
    }

    /// Whether the broker has run without a fault since this time.
    pub(super) fn has_worked_since(&self, since_us: u64) -> bool {
        let disturbed_us = self.started_us.max(self.paused_until_us).max(self.slow_until_us);
        let has_fault = self.has_failed || self.is_full || self.is_stopping;
        self.broker.is_some() && disturbed_us <= since_us && !has_fault
    }

    /// The directories of logs on the disk, including those of deleted logs.
    pub(super) fn directories(&self) -> Vec<String> {
        let entries = self.disk.list("p").unwrap_or_default();
        entries.into_iter().map(|entry| entry.name).collect()
    }

    /// Changes the storage settings.
    pub(super) fn change_storage(&mut self, random: &mut Random) {
        let mut pick = |choices: &[u64]| choices[random.index(choices.len())];
        let config = &mut self.config.storage;
        config.journal_bytes = ByteSize::kib(pick(&[64, 128, 128, 512]));
        config.journal_append_bytes_max = ByteSize::kib(pick(&[0, 2, 2, 4]));
        config.compaction_bytes_max = ByteSize::kib(pick(&[16, 128 << 10]));
        self.config.shards = u16::try_from(pick(&[1, 1, 2, 3])).expect("it is small");
        self.storage.checkpoint_bytes_max = pick(&[8, 32, 128]) << 10;
        self.storage.open_files_max = usize::try_from(pick(&[4, 16])).expect("it is small");
    }

    /// Starts the broker process on the machine with this index.
    pub(super) fn start(&mut self, index: usize, simulation: &Simulation) {
        self.run += 1;
        self.started_us = simulation.now_us();
        (self.has_failed, self.is_stopping, self.was_full) = (false, false, self.is_full);
        let mut config = self.config.clone();
        config.cluster.voters.clone_from(&self.voters);
        config.listeners.kafka.advertised = Some(format!("{}:{KAFKA_PORT}", host(index)));
        config.listeners.internal.advertised = Some(format!("{}:{INTERNAL_PORT}", self.address));
        let probe = Arc::<Probe>::default();
        let setup = Setup {
            admin_password: None,
            tier: Default::default(),
            bucket: None,
            release: self.release.clone(),
            storage: self.storage.clone(),
            reserve_bytes: 64 << 10,
            snapshot_bytes_min: 4_096,
            metadata_observer: Some(Arc::clone(&probe) as _),
            shard_observer: Some(Arc::clone(&probe) as _),
        };
        simulation.start(index, self.disk.clone(), config, setup);
        self.broker = Some(Process { probe, broker: None });
    }
}
