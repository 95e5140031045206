//! ReplicaFetch (API key 30002, varve's own). A follower fetches records from the leader.
//!
//! The connection is the session. The follower sends its position in a partition. The leader
//! responds once for that partition, with records or with an error, and then waits for the next
//! position. It can send a new high watermark at any time.

use bytes::Bytes;

use crate::codec::{RecordSet, message};
use crate::vocabulary::{BrokerEpoch, TopicId};

message! {
    /// Sends new positions in followed partitions, and waits for records.
    pub struct ReplicaFetchRequest, versions 0..=0, flexible 0 {
        broker_epoch: Option<BrokerEpoch> = None, 0..;
        /// The maximum time that the leader waits for records.
        max_wait_ms: i32 = 0, 0..;
        /// The maximum number of record bytes in the response. The response may exceed it for a
        /// single batch.
        max_bytes: i32 = 0, 0..;
        partitions: Vec<ReplicaFetchPartition> = Vec::new(), 0..;
        forgotten: Vec<ForgottenPartition> = Vec::new(), 0..;
    }

    /// Part of [`ReplicaFetchRequest`].
    pub struct ReplicaFetchPartition, versions 0..=0, flexible 0 {
        topic_id: TopicId = TopicId::ZERO, 0..;
        partition: i32 = 0, 0..;
        /// The leader epoch that the follower knows.
        leader_epoch: i32 = -1, 0..;
        fetch_offset: i64 = 0, 0..;
        /// The epoch of the follower's last batch; -1 if its log is empty.
        last_fetched_epoch: i32 = -1, 0..;
    }

    /// Part of [`ReplicaFetchRequest`].
    pub struct ForgottenPartition, versions 0..=0, flexible 0 {
        topic_id: TopicId = TopicId::ZERO, 0..;
        partition: i32 = 0, 0..;
    }
}

message! {
    /// The response to [`ReplicaFetchRequest`]. It contains only partitions with new data.
    pub struct ReplicaFetchResponse, versions 0..=0, flexible 0 {
        error_code: i16 = 0, 0..;
        partitions: Vec<ReplicaFetchedPartition> = Vec::new(), 0..;
    }

    /// Part of [`ReplicaFetchResponse`].
    pub struct ReplicaFetchedPartition, versions 0..=0, flexible 0 {
        topic_id: TopicId = TopicId::ZERO, 0..;
        partition: i32 = 0, 0..;
        error_code: i16 = 0, 0..;
        /// The leader epoch; -1 if the sender does not lead the partition.
        leader_epoch: i32 = -1, 0..;
        high_watermark: i64 = -1, 0..;
        log_start: i64 = -1, 0..;
        records: RecordSet = RecordSet::default(), 0..;
    } tagged {
        0 => diverging: Divergence = Divergence::default(), 0..;
        // The offset up to which all replicas have compacted their logs.
        1 => cleaned_end: i64 = 0, 0..;
        // The end of the leader's log at the start of its epoch.
        2 => epoch_start: i64 = 0, 0..;
        // A checksum of the base offsets and leader epochs in `records`, as an unsigned number of
        // 32 bits; -1 for none.
        3 => offsets_checksum: i64 = -1, 0..;
        // For the empty log of a tiered partition: the state of the producers at the fetch offset.
        4 => producers: Bytes = Bytes::new(), 0..;
    }

    /// The largest epoch that both logs may share, and its end offset in the leader's log. An epoch
    /// of -1 means that the logs do not diverge.
    pub struct Divergence, versions 0..=0, flexible 0 {
        epoch: i32 = -1, 0..;
        end_offset: i64 = -1, 0..;
    }
}
