//! The tiered topics, and their sizes.

use varve_tier::TierLimits;

use crate::world::link::SECOND;

/// Loses nothing. Users delete records of its second partition.
pub(super) const KEPT: &str = "kept";
/// Has `retention.bytes`.
pub(super) const BOUNDED: &str = "bounded";
pub(super) const RETENTION_BYTES: u64 = 4_000;
/// Has one replica, so a lost disk loses what is not uploaded.
pub(super) const SINGLE: &str = "single";
/// Has unclean elections and `write.caching`, and its tiering is turned off and on.
pub(super) const UNCLEAN: &str = "unclean";
/// The operator deletes this topic during the faults.
pub(super) const GONE: &str = "gone";
pub(super) const LIMITS: TierLimits = TierLimits {
    segment_bytes_max: 2_048,
    block_bytes_max: 512,
    page_entries: 3,
    upload_bytes_max: 8 << 10,
    cache_bytes_max: 2_048,
    list_bytes_max: 4 << 10,
    read_ahead_blocks_max: 4,
    request_timeout: SECOND,
    backups_kept: 3,
};
