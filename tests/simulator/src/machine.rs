//! The settings of the brokers.

use varve_config::{ByteSize, DurationMs};
use varve_protocol::release::ClusterVersion;
use varve_storage::{ShardOptions, SimDisk};
use varve_test::ClusterHandle;
use varve_test::machine::Machine;
use varve_test::simulation::Random;

use crate::profile::Profile;

/// A run with an upgrade begins here, so that the upgrade is the one that users make. A restore needs the newest version.
pub(crate) const OLD_RELEASE: ClusterVersion = ClusterVersion(ClusterVersion::NEWEST.0 - 1);

/// The sizes are tiny, so that files roll, limits are reached, and simulated disks stay small.
pub(super) fn new_machine(
    cluster: &ClusterHandle,
    index: usize,
    seed: u64,
    profile: &Profile,
) -> Machine {
    let mut machine = Machine::new(cluster, index, SimDisk::new(seed));
    let Machine { id, config, setup, .. } = &mut machine;
    config.node.id = id.0;
    if profile.upgrades && !profile.is_secondary {
        setup.release.newest_version = OLD_RELEASE;
    }
    config.rack =
        Some(format!("rack-{}", if profile.shares_racks { (id.0 + 1) / 2 } else { id.0 }));
    config.shards = profile.shards;
    config.auto_create_topics = false;
    config.cluster.replica_lag_max_ms = DurationMs(profile.lag_ms_max);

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
    setup.reserve_bytes = 64 << 10;
    setup.snapshot_bytes_min = 4_096;
    setup.storage = ShardOptions {
        small_flush_bytes_max: 8 << 10,
        index_bytes_max: 0,
        checkpoint_bytes_max: 32 << 10,
        checkpoint_interval_ms: 2_000,
        allocation_step_bytes_max: 16 << 10,
        fast_append_bytes: 16 << 10,
        open_files_max: 16,
        ..ShardOptions::default()
    };
    // It gets one before its first start.
    machine.address.clear();
    machine
}

/// Changes the storage settings.
pub(super) fn change_storage(machine: &mut Machine, random: &mut Random) {
    let mut pick = |choices: &[u64]| choices[random.index(choices.len())];
    let config = &mut machine.config.storage;
    config.journal_bytes = ByteSize::kib(pick(&[64, 128, 128, 512]));
    config.journal_append_bytes_max = ByteSize::kib(pick(&[0, 2, 2, 4]));
    config.compaction_bytes_max = ByteSize::kib(pick(&[16, 128 << 10]));
    machine.config.shards = u16::try_from(pick(&[1, 1, 2, 3])).expect("it is small");
    machine.setup.storage.checkpoint_bytes_max = pick(&[8, 32, 128]) << 10;
    machine.setup.storage.open_files_max = usize::try_from(pick(&[4, 16])).expect("it is small");
}
