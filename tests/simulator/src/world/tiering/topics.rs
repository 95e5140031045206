//! The tiered topics, and the settings of their clusters.

use std::time::Duration;

use varve_test::BucketFaults;
use varve_test::machine::Machine;
use varve_tier::TierLimits;

use crate::world::link::SECOND;

/// Loses nothing. Users delete records of its second partition.
pub(in crate::world) const KEPT: &str = "kept";
/// Has `retention.bytes`.
pub(super) const BOUNDED: &str = "bounded";
pub(super) const RETENTION_BYTES: u64 = 4_000;
/// Has one replica, so a lost disk loses what is not uploaded.
pub(super) const SINGLE: &str = "single";
/// Has unclean elections and `write.caching`, and its tiering is turned off and on.
pub(super) const UNCLEAN: &str = "unclean";
/// The operator deletes this topic during the faults.
pub(super) const GONE: &str = "gone";
/// Is compacted, so the bucket has only a copy.
pub(super) const TABLE: &str = "table";
/// Is not tiered, so the bucket has only a backup. An application writes its results to it.
pub(super) const RESULTS: &str = "results";
/// Each broker has it in its file.
pub(in crate::world) const URL: &str = "s3://simulated";
pub(super) const LIMITS: TierLimits = TierLimits {
    segment_bytes_max: 2_048,
    block_bytes_max: 512,
    page_entries: 3,
    upload_bytes_max: 8 << 10,
    cache_bytes_max: 2_048,
    list_bytes_max: 4 << 10,
    read_ahead_blocks_max: 8,
    searches_max: 4,
    request_timeout: SECOND,
    backups_kept: 3,
    mark_interval: SECOND,
};
pub(in crate::world) const HEALTHY: BucketFaults = BucketFaults {
    latency: Duration::from_millis(30),
    one_in: None,
    only_for: None,
    ignores_conditions: false,
};

pub(in crate::world) fn configure(machine: &mut Machine) {
    machine.config.remote_storage_url = Some(URL.to_owned());
    machine.setup.tier = LIMITS;
    machine.setup.storage.checkpoint_interval_ms = 1_000;
}
