//! DescribeActivity (API key 31006, varve's own). Returns the recent traffic and the problems of one
//! broker.
//!
//! Times are in milliseconds since 1970, by the clock of this broker.

use crate::acl::Resource;
use crate::codec::{message, variants};
use crate::condition::BrokerFault;
use crate::error_code::ErrorCode;
use crate::quota::QuotaKey;

variants! {
    /// What went wrong.
    IncidentKind {
        0 => Throttled { principal: String, client_id: String, quota: QuotaKey },
        1 => RejectedBatch { topic: String, error: ErrorCode },
        /// The broker closed a connection, because it had too many.
        2 => ConnectionLimit,
        /// The memory budget with this configuration key was used up.
        3 => MemoryLimit { key: String },
        /// The disk took no records.
        4 => DiskFault { fault: BrokerFault },
        5 => SlowSyncs,
        /// Pings to another broker were late.
        6 => SlowLink { peer: i32 },
        /// A log had records that cannot be read.
        7 => Unreadable { topic: String, partition: i32 },
        /// The kernel has stopped the broker in most periods of its processor limit.
        8 => ProcessorLimit,
    }
}

impl IncidentKind {
    /// What the incident names.
    #[must_use]
    pub fn resource(&self) -> Resource<'_> {
        match self {
            Self::RejectedBatch { topic, .. } | Self::Unreadable { topic, .. } => Resource::topic(topic),
            Self::Throttled { .. }
            | Self::ConnectionLimit
            | Self::MemoryLimit { .. }
            | Self::DiskFault { .. }
            | Self::SlowSyncs
            | Self::SlowLink { .. }
            | Self::ProcessorLimit
            | Self::Other => Resource::CLUSTER,
        }
    }
}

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
    } tagged {
        // What the volume has read and written, for all programs. 0 if the system does not report it.
        0 => volume_bytes: u64 = 0, 0..;
        1 => volume_operations: u64 = 0, 0..;
        // Whether the volume did as much as it can, at the end of this time.
        2 => is_volume_at_limit: bool = false, 0..;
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
        kind: IncidentKind = IncidentKind::Other, 0..;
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
