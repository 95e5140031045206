//! DescribeActivity (API key 31006, varve's own). Returns the recent traffic and the problems of one
//! broker.
//!
//! Times are in milliseconds since 1970, by the clock of this broker.

use crate::codec::message;

/// A client was above a quota. The subject is its client ID, the detail the quota.
pub const THROTTLED: &str = "throttled";
/// A batch was rejected. The subject is the topic, the detail the name of the error.
pub const REJECTED_BATCH: &str = "rejected batch";
/// A connection was rejected or closed. The subject is the reason, as in the metrics.
pub const REJECTED_CONNECTION: &str = "rejected connection";
/// A memory budget was used up. The subject is its configuration key.
pub const MEMORY: &str = "memory";
/// The disk took no records. The subject is the fault, such as "full disk".
pub const DISK_FAULT: &str = "disk fault";
/// Syncs were slow.
pub const SLOW_SYNCS: &str = "slow syncs";
/// Pings were late. The subject is the ID of the other broker.
pub const SLOW_LINK: &str = "slow link";
/// A log had records that cannot be read.
pub const UNREADABLE: &str = "unreadable";

message! {
    /// Asks one broker.
    pub struct DescribeActivityRequest, versions 0..=0, flexible 0 {
        /// The rates of topics are the means over this time.
        window_ms: i64 = 0, 0..;
    }

    /// The response to [`DescribeActivityRequest`].
    pub struct DescribeActivityResponse, versions 0..=0, flexible 0 {
        throttle_time_ms: i32 = 0, 0..;
        error_code: i16 = 0, 0..;
        error_message: Option<String> = None, 0..;
        broker: BrokerActivity = BrokerActivity::default(), 0..;
    }

    /// The recent traffic, the problems and the limits of a broker.
    pub struct BrokerActivity, versions 0..=0, flexible 0 {
        now_ms: i64 = 0, 0..;
        /// Of up to an hour, oldest first.
        samples: Vec<ActivitySample> = Vec::new(), 0..;
        /// The topics of which the broker has a replica.
        topics: Vec<TopicActivity> = Vec::new(), 0..;
        /// The time over which the rates of `topics` were measured.
        window_ms: i64 = 0, 0..;
        incidents: Vec<Incident> = Vec::new(), 0..;
        /// The followers of this broker that are furthest behind.
        followers: Vec<LaggingFollower> = Vec::new(), 0..;
        certificates: Vec<CertificateExpiry> = Vec::new(), 0..;
        /// What the partitions that this broker leads still have to copy to new replicas.
        move_bytes_left: u64 = 0, 0..;
        disk_free_bytes: u64 = 0, 0..;
        disk_total_bytes: u64 = 0, 0..;
        open_files_max: u64 = 0, 0..;
        connections: u64 = 0, 0..;
        /// The open files can lower the configured limit.
        connections_max: u64 = 0, 0..;
        partitions: u64 = 0, 0..;
        partitions_max: u64 = 0, 0..;
    }

    /// The traffic of a broker in a few seconds.
    #[derive(Copy)]
    pub struct ActivitySample, versions 0..=0, flexible 0 {
        /// The end of this time.
        time_ms: i64 = 0, 0..;
        duration_ms: u64 = 0, 0..;
        bytes_in: u64 = 0, 0..;
        bytes_out: u64 = 0, 0..;
        records_in: u64 = 0, 0..;
        batches_in: u64 = 0, 0..;
        /// The number of Produce requests. The next four fields are about their durations.
        produce_count: u64 = 0, 0..;
        produce_p50_us: u64 = 0, 0..;
        produce_p99_us: u64 = 0, 0..;
        /// The mean time in queues and on the processor.
        produce_local_us: u64 = 0, 0..;
        /// The mean wait for the disk and for other replicas.
        produce_remote_us: u64 = 0, 0..;
        /// The mean duration of a sync.
        sync_us: u64 = 0, 0..;
    }

    /// The size and the rates of a topic on one broker.
    pub struct TopicActivity, versions 0..=0, flexible 0 {
        topic: String = String::new(), 0..;
        /// The size of all replicas on the broker.
        stored_bytes: u64 = 0, 0..;
        /// The size of those that it leads.
        led_bytes: u64 = 0, 0..;
        bytes_in_per_second: u64 = 0, 0..;
        bytes_out_per_second: u64 = 0, 0..;
    }

    /// Something that went wrong once, or repeatedly without a long pause.
    pub struct Incident, versions 0..=0, flexible 0 {
        /// One of the constants of this module.
        kind: String = String::new(), 0..;
        subject: String = String::new(), 0..;
        detail: String = String::new(), 0..;
        /// Empty if the incident has no user.
        principal: String = String::new(), 0..;
        since_ms: i64 = 0, 0..;
        last_ms: i64 = 0, 0..;
        count: u64 = 0, 0..;
    }

    /// Part of [`BrokerActivity`].
    pub struct LaggingFollower, versions 0..=0, flexible 0 {
        topic: String = String::new(), 0..;
        partition: i32 = 0, 0..;
        follower: i32 = 0, 0..;
        records: u64 = 0, 0..;
    }

    /// Part of [`BrokerActivity`].
    pub struct CertificateExpiry, versions 0..=0, flexible 0 {
        file: String = String::new(), 0..;
        expires_ms: i64 = 0, 0..;
    }
}
