//! DescribeTiering (API key 31008, varve's own). Describes one broker's use of the bucket.

use super::commit_remote_logs::RemoteLog;
use crate::codec::message;
use crate::condition::Condition;
use crate::vocabulary::Offset;

message! {
    /// The broker that receives it responds.
    pub struct DescribeTieringRequest, versions 0..=0, flexible 0 {
        /// The topic whose pointers are wanted.
        topic: Option<String> = None, 0..;
        /// Whether the broker writes, reads, lists and deletes an object first.
        tests_bucket: bool = false, 0..;
    }

    /// The response to [`DescribeTieringRequest`].
    pub struct DescribeTieringResponse, versions 0..=0, flexible 0 {
        throttle_time_ms: i32 = 0, 0..;
        error_code: i16 = 0, 0..;
        error_message: Option<String> = None, 0..;
        /// `None` if the cluster has no bucket.
        url: Option<String> = None, 0..;
        /// Why the test has failed.
        test_failure: Option<String> = None, 0..;
        /// What this broker fails to do with the bucket, and why.
        failures: Vec<Condition> = Vec::new(), 0..;
        /// One for each partition of the topic. Empty unless it is tiered or backed up.
        partitions: Vec<RemoteLog> = Vec::new(), 0..;
    } tagged {
        // The replicas of the topic on this broker.
        0 => replicas: Vec<LocalReplica> = Vec::<LocalReplica>::new(), 0..;
        // The partitions of the topic whose replica on this broker has corrupt or missing records.
        1 => unreadable: Vec<UnreadableLog> = Vec::<UnreadableLog>::new(), 0..;
    }

    /// Part of [`DescribeTieringResponse`].
    #[derive(Copy, Eq)]
    pub struct UnreadableLog, versions 0..=0, flexible 0 {
        partition: i32 = 0, 0..;
        /// The first offset that clients cannot read.
        offset: Offset = Offset(0), 0..;
    }

    /// Part of [`DescribeTieringResponse`].
    #[derive(Copy, Eq)]
    pub struct LocalReplica, versions 0..=0, flexible 0 {
        partition: i32 = 0, 0..;
        /// The first offset on its disk.
        local_start: Offset = Offset(0), 0..;
        /// Whether it waits for records or producers from the bucket.
        is_loading: bool = false, 0..;
        /// The end of its log.
        local_end: Offset = Offset(0), 0..;
    }
}
