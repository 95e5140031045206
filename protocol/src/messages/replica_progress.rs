//! ReplicaProgress (API key 30003, varve's own). A follower reports which records are durable.

use crate::codec::message;
use crate::vocabulary::{BrokerEpoch, TopicId};

message! {
    /// Reports the positions of partitions after a group commit. There is no response.
    pub struct ReplicaProgressRequest, versions 0..=0, flexible 0 {
        broker_epoch: Option<BrokerEpoch> = None, 0..;
        partitions: Vec<PartitionProgress> = Vec::new(), 0..;
    }

    /// Part of [`ReplicaProgressRequest`].
    pub struct PartitionProgress, versions 0..=0, flexible 0 {
        topic_id: TopicId = TopicId::ZERO, 0..;
        partition: i32 = 0, 0..;
        leader_epoch: i32 = -1, 0..;
        log_end: i64 = 0, 0..;
        durable_end: i64 = 0, 0..;
        log_start: i64 = 0, 0..;
    } tagged {
        // The offset up to which the follower has compacted its log.
        0 => compacted_end: i64 = 0, 0..;
    }
}

message! {
    /// Never sent: [`ReplicaProgressRequest`] has no response.
    pub struct ReplicaProgressResponse, versions 0..=0, flexible 0 {}
}
