//! A machine: a disk, clocks, and the process of a broker while it is running.

use varve_broker::simulation::{BrokerOptions, SimulatedBroker, StartError, Voter};
use varve_protocol::vocabulary::BrokerId;
use varve_storage::config::{CompactionMemory, ShardOptions};
use varve_storage::{Disk, SimDisk, SpaceLimits};

use super::profile::Profile;
use super::random::Random;

/// The initial time of the wall clocks, in milliseconds: a day in 2026.
pub(super) const WALL_MS: i64 = 1_780_000_000_000;

/// The free space that brokers keep. It is tiny, like all sizes on simulated disks.
const SPACE: SpaceLimits = SpaceLimits { free_bytes_min: 16 << 10, reserve_bytes: 64 << 10 };

/// One of the cluster's machines.
pub(super) struct Machine {
    pub(super) id: BrokerId,
    pub(super) disk: SimDisk,
    pub(super) broker: Option<SimulatedBroker>,
    /// Counts the runs of its process.
    pub(super) run: u64,
    /// The last run in which the broker was unfenced.
    pub(super) served_run: u64,
    /// The time at which the process started.
    pub(super) started_us: u64,
    /// The process does not start before this time.
    pub(super) down_until_us: u64,
    /// Whether the machine has power.
    pub(super) is_on: bool,
    /// The process is paused until this time.
    pub(super) paused_until_us: u64,
    /// The disk is slow until this time.
    pub(super) slow_until_us: u64,
    /// Whether a write or sync has failed in this run.
    pub(super) has_failed: bool,
    /// Whether the disk has ever been damaged.
    was_damaged: bool,
    /// Whether the disk is full.
    pub(super) is_full: bool,
    /// When the broker must be woken.
    pub(super) wake_us: Option<u64>,
    /// The offset of the monotonic clock, which may start at any value.
    monotonic_ms: i64,
    pub(super) wall_ms: i64,
    /// The address for other brokers.
    pub(super) address: String,
    /// The setting `cluster.voters`.
    pub(super) voters: Vec<Voter>,
    /// The settings of its log shard.
    pub(super) storage: ShardOptions,
}

impl Machine {
    pub(super) fn new(id: BrokerId, seed: u64) -> Self {
        Self {
            id,
            disk: SimDisk::new(seed),
            broker: None,
            run: 0,
            served_run: 0,
            started_us: 0,
            down_until_us: 0,
            is_on: true,
            paused_until_us: 0,
            slow_until_us: 0,
            has_failed: false,
            was_damaged: false,
            is_full: false,
            wake_us: None,
            monotonic_ms: i64::from(id.0) * 7_919,
            wall_ms: WALL_MS,
            address: String::new(),
            voters: Vec::new(),
            // The sizes are tiny, so that files roll and simulated disks stay small.
            storage: ShardOptions {
                journal_file_bytes: 64 << 10,
                journal_append_bytes_max: 2_048,
                journal_commit_bytes_max: 8 << 10,
                checkpoint_bytes_max: 32 << 10,
                checkpoint_interval_ms: 2_000,
                allocation_step_bytes_max: 16 << 10,
                fast_append_bytes: 16 << 10,
                open_files_max: 16,
                // Some brokers read most of their data from the disk.
                page_cache_bytes_max: if seed.is_multiple_of(3) { 16 << 10 } else { 0 },
                ..ShardOptions::default()
            },
        }
    }

    /// The broker, if its process is running and not paused.
    pub(super) fn responding_broker(&self, now_us: u64) -> Option<&SimulatedBroker> {
        self.broker.as_ref().filter(|_| self.paused_until_us <= now_us)
    }

    /// From now on, the broker may find corrupt logs when it opens them.
    pub(super) fn on_damaged(&mut self) {
        self.was_damaged = true;
        if let Some(broker) = &mut self.broker {
            broker.expect_disk_faults();
        }
    }

    /// Whether the broker has run without a fault since this time.
    pub(super) fn has_worked_since(&self, since_us: u64) -> bool {
        let disturbed_us = self.started_us.max(self.paused_until_us).max(self.slow_until_us);
        self.broker.is_some() && disturbed_us <= since_us && !self.has_failed && !self.is_full
    }

    /// The monotonic and the wall clock, in milliseconds.
    pub(super) fn clock(&self, now_us: u64) -> (i64, i64) {
        let now_ms = i64::try_from(now_us / 1_000).expect("a run is short");
        (self.monotonic_ms + now_ms, self.wall_ms + now_ms)
    }

    /// The simulated time at which the monotonic clock has this value.
    pub(super) fn us_of(&self, monotonic_ms: i64) -> u64 {
        let at_ms = monotonic_ms.saturating_sub(self.monotonic_ms);
        u64::try_from(at_ms).unwrap_or(0).saturating_mul(1_000)
    }

    /// The directories of logs on the disk, including those of deleted logs.
    pub(super) fn directories(&self) -> Vec<String> {
        let entries = self.disk.list("p").unwrap_or_default();
        entries.into_iter().map(|entry| entry.name).collect()
    }

    /// Changes the storage settings.
    pub(super) fn change_storage(&mut self, random: &mut Random) {
        let mut pick = |choices: &[u64]| choices[random.index(choices.len())];
        self.storage.journal_file_bytes = pick(&[32, 64, 64, 256]) << 10;
        self.storage.journal_append_bytes_max =
            usize::try_from(pick(&[0, 2_048, 2_048, 4_096])).expect("it is small");
        self.storage.checkpoint_bytes_max = pick(&[8, 32, 128]) << 10;
        self.storage.compaction_memory = CompactionMemory::new(pick(&[16 << 10, 128 << 20]));
        self.storage.open_files_max = usize::try_from(pick(&[4, 16])).expect("it is small");
    }

    /// Starts the broker process.
    pub(super) fn start(
        &mut self,
        now_us: u64,
        profile: &Profile,
        seed: u64,
    ) -> Result<(), StartError> {
        self.run += 1;
        self.is_on = true;
        self.started_us = now_us;
        let id = self.id;
        let name = |n: u64| u128::from(seed.rotate_left(17) ^ n) << 64 | u128::from(n + 1);
        let number = u64::try_from(id.0).expect("broker ids are not negative");
        let options = BrokerOptions {
            id,
            address: self.address.clone(),
            voters: self.voters.clone(),
            rack: Some(format!("rack-{id}")),
            incarnation: name(number << 32 | self.run),
            directory: name(number << 48 | self.run),
            seed: seed ^ number << 56 ^ self.run << 40,
            snapshot_bytes: 4_096,
            lag_ms_max: profile.lag_ms_max,
            scrub_ms: profile.has_damage().then_some(profile.scrub_ms),
            has_disk_fault: self.was_damaged,
            space: SPACE,
            shard: self.storage.clone(),
        };
        let clock = self.clock(now_us);
        let started = SimulatedBroker::start(self.disk.clone(), options, clock)?;
        self.broker = Some(started);
        self.wake_us = None;
        self.has_failed = false;
        Ok(())
    }
}
