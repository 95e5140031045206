//! AlterPlacement (API key 31001, varve's own). Tells the controller where replicas should be, and
//! returns the moves that follow from it.

use crate::codec::message;

/// Changes nothing, and returns the moves that the controller has not started yet.
pub const DESCRIBE: i8 = 0;
/// Moves all replicas away from `broker_id`.
pub const DRAIN: i8 = 1;
/// Drains `broker_id`, and then removes it from the cluster.
pub const DECOMMISSION: i8 = 2;
/// Takes a drain or a decommission of `broker_id` back.
pub const RECOMMISSION: i8 = 3;
/// Gives all partitions of `topic` the `replication_factor`.
pub const SET_REPLICATION_FACTOR: i8 = 4;
/// Lets the balancer move `partitions` of `topic` again.
pub const RELEASE: i8 = 5;

message! {
    /// One action, with the fields that its constant names.
    pub struct AlterPlacementRequest, versions 0..=0, flexible 0 {
        action: i8 = DESCRIBE, 0..;
        broker_id: i32 = -1, 0..;
        topic: String = String::new(), 0..;
        /// Empty for all partitions.
        partitions: Vec<i32> = Vec::new(), 0..;
        replication_factor: i16 = -1, 0..;
        /// Accepts a drain after which partitions are in fewer racks.
        allow_fewer_racks: bool = false, 0..;
        validate_only: bool = false, 0..;
    }

    /// The response to [`AlterPlacementRequest`].
    pub struct AlterPlacementResponse, versions 0..=0, flexible 0 {
        throttle_time_ms: i32 = 0, 0..;
        error_code: i16 = 0, 0..;
        error_message: Option<String> = None, 0..;
        moves: Vec<PlannedMove> = Vec::new(), 0..;
        /// One sentence for each thing that the controller waits for, or cannot do.
        obstacles: Vec<String> = Vec::new(), 0..;
    }

    /// Part of [`AlterPlacementResponse`].
    pub struct PlannedMove, versions 0..=0, flexible 0 {
        topic: String = String::new(), 0..;
        partition: i32 = 0, 0..;
        from: Vec<i32> = Vec::new(), 0..;
        to: Vec<i32> = Vec::new(), 0..;
        /// The bytes to copy.
        bytes: i64 = 0, 0..;
        reason: String = String::new(), 0..;
    } tagged {
        // The controller has no report of the log, so `bytes` means nothing.
        0 => is_size_unknown: bool = false, 0..;
    }
}
