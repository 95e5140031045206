//! Purge (API key 31021, varve's own). Destroys what operations have removed, on all disks and in the
//! bucket.

use crate::codec::{message, variants};
use crate::history::{OperationId, PendingErasure};
use crate::vocabulary::{Offset, PartitionIndex};

variants! {
    /// Which records a purge destroys. It never includes one that clients can read.
    PurgeScope {
        /// Those of all operations in the history.
        0 => All,
        1 => Operation { id: OperationId },
        /// All deleted topics with this name, and what was removed from the topic that has it now.
        2 => Topic { name: String },
        /// The removed records of a topic below these offsets.
        3 => Prefix { topic: String, ends: Vec<PrefixEnd> },
    }
}

message! {
    /// Returns when the purge is committed. It can be repeated.
    pub struct PurgeRequest, versions 0..=0, flexible 0 {
        scope: PurgeScope = PurgeScope::Other, 0..;
        /// Changes nothing, and only returns the state.
        validate_only: bool = false, 0..;
        /// From an earlier response. A controller with older metadata rejects the request.
        applied_index: u64 = 0, 0..;
    }

    /// Part of [`PurgeScope`].
    #[derive(Copy, Eq, PartialOrd, Ord)]
    pub struct PrefixEnd, versions 0..=0, flexible 0 {
        partition: PartitionIndex = PartitionIndex(0), 0..;
        end: Offset = Offset(0), 0..;
    }

    /// The response to [`PurgeRequest`].
    pub struct PurgeResponse, versions 0..=0, flexible 0 {
        throttle_time_ms: i32 = 0, 0..;
        error_code: i16 = 0, 0..;
        error_message: Option<String> = None, 0..;
        /// The operations that could be undone before the request, and cannot after it.
        dropped: Vec<OperationId> = Vec::new(), 0..;
        pending: PendingErasure = PendingErasure::default(), 0..;
        /// An entry of the metadata log that comes after the purge.
        applied_index: u64 = 0, 0..;
    } tagged {
        // Set once nothing is pending.
        0 => remains: PurgeRemains = PurgeRemains::default(), 0..;
    }

    /// What a purge leaves, because it must not or cannot erase it.
    #[derive(Eq)]
    pub struct PurgeRemains, versions 0..=0, flexible 0 {
        /// Whether the store keeps deleted objects, as old versions or by soft deletion.
        has_versions: bool = false, 0..;
        /// The topics that a restore or `varve mirror resync` has made from a purged one.
        copies: Vec<String> = Vec::new(), 0..;
        /// The number of such topics that the user may not describe.
        hidden_copy_count: u64 = 0, 0..;
        /// The number of such topics that are deleted, but may be in backups.
        deleted_copy_count: u64 = 0, 0..;
        /// The number of earlier topics with the name on which the user is not known to have had rights.
        spared_count: u64 = 0, 0..;
    }
}
