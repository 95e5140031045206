//! BrokerHeartbeat (API key 63). A broker reports to the controller that it is alive (KIP-631).
//!
//! Only brokers send this request.

use crate::codec::message;
use crate::vocabulary::{BrokerEpoch, BrokerId, DirectoryId, TopicId};

message! {
    /// Reports that a broker is alive, and whether it wants to be fenced or to shut down.
    pub struct BrokerHeartbeatRequest, versions 0..=1, flexible 0 {
        broker_id: i32 = 0, 0..;
        broker_epoch: Option<BrokerEpoch> = None, 0..;
        current_metadata_offset: i64 = 0, 0..;
        want_fence: bool = false, 0..;
        want_shut_down: bool = false, 0..;
    } tagged {
        0 => offline_log_dirs: Vec<DirectoryId> = Vec::new(), 1..;
        // varve's own: the wall clock of the sender.
        10001 => wall_ms: i64 = -1, 0..;
        // varve's own.
        10002 => health: HealthReport = HealthReport::default(), 0..;
        // varve's own: the next of the partitions that the sender leads.
        10003 => logs: Vec<LogSize> = Vec::new(), 0..;
    }

    /// The size of a leader's log.
    #[derive(Copy, Eq)]
    pub struct LogSize, versions 0..=1, flexible 0 {
        topic_id: TopicId = TopicId::ZERO, 0..;
        partition: i32 = 0, 0..;
        bytes: u64 = 0, 0..;
        log_start: i64 = 0, 0..;
        log_end: i64 = 0, 0..;
    }

    /// What a broker has measured about its disk and its links to other brokers.
    #[derive(Eq)]
    pub struct HealthReport, versions 0..=1, flexible 0 {
        /// A write or sync has failed.
        has_failed: bool = false, 0..;
        /// The broker rejects records for lack of space.
        is_full: bool = false, 0..;
        /// The free space of its file system.
        free_bytes: u64 = 0, 0..;
        /// The size of that file system; 0 if it is not known.
        total_bytes: u64 = 0, 0..;
        /// The age of the oldest unfinished sync; 0 if none is running.
        unfinished_sync_ms: i64 = 0, 0..;
        /// The typical duration of recent syncs.
        sync_ms: i64 = 0, 0..;
        /// The recent rate of appended records.
        appended_bytes_per_second: i64 = 0, 0..;
        /// The brokers that often respond late to pings or not at all, or that records do not reach.
        slow_peers: Vec<BrokerId> = Vec::new(), 0..;
    } tagged {
        // Its syncs are slow because its volume does as much as it can.
        0 => is_volume_at_limit: bool = false, 0..;
        // About the size of the records that it stores only for an undo.
        1 => kept_bytes: u64 = 0, 0..;
        // It uses up its processor limit, which delays its syncs and its pings.
        2 => is_throttled: bool = false, 0..;
    }
}

message! {
    /// The response to [`BrokerHeartbeatRequest`].
    pub struct BrokerHeartbeatResponse, versions 0..=1, flexible 0 {
        throttle_time_ms: i32 = 0, 0..;
        error_code: i16 = 0, 0..;
        is_caught_up: bool = false, 0..;
        is_fenced: bool = true, 0..;
        should_shut_down: bool = false, 0..;
    } tagged {
        // varve's own: the time on which a majority of the brokers agrees; -1 if there is none.
        10001 => cluster_time_ms: i64 = -1, 0..;
        // varve's own: another broker may lead the sender's partitions now, or very soon.
        10002 => withholds_lease: bool = false, 0..;
        // varve's own: the last committed entry of the metadata log.
        10003 => commit_index: u64 = 0, 0..;
        // varve's own: how long the lease lasts, from the time at which the heartbeat was sent.
        10004 => lease_ms: i64 = 450, 0..;
    }
}
