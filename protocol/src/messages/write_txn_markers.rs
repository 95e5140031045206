//! WriteTxnMarkers (API key 27). Writes the markers that end transactions to partitions (KIP-98).
//!
//! The transaction coordinator sends it to the leaders of the partitions. Administrators send it to
//! abort a transaction that its coordinator has lost (KIP-664). varve's coordinators also name the
//! transactional ID and the transaction, in tagged fields that Kafka does not have.

use crate::codec::message;

message! {
    /// Writes the markers that end transactions to partitions (KIP-98).
    pub struct WriteTxnMarkersRequest, versions 1..=2, flexible 1 {
        markers: Vec<WritableTxnMarker> = Vec::new(), 1..;
    }

    /// Part of [`WriteTxnMarkersRequest`].
    pub struct WritableTxnMarker, versions 1..=2, flexible 1 {
        producer_id: i64 = 0, 1..;
        producer_epoch: i16 = 0, 1..;
        transaction_result: bool = false, 1..;
        topics: Vec<WritableTxnMarkerTopic> = Vec::new(), 1..;
        coordinator_epoch: i32 = 0, 1..;
        transaction_version: i8 = 0, 2..;
    } tagged {
        10000 => transactional_id: String = String::new(), 1..;
        // 0 if the marker has none.
        10001 => transaction_number: u64 = 0, 1..;
    }

    /// Part of [`WriteTxnMarkersRequest`].
    pub struct WritableTxnMarkerTopic, versions 1..=2, flexible 1 {
        name: String = String::new(), 1..;
        partition_indexes: Vec<i32> = Vec::new(), 1..;
    }
}

message! {
    /// The response to [`WriteTxnMarkersRequest`].
    pub struct WriteTxnMarkersResponse, versions 1..=2, flexible 1 {
        markers: Vec<WritableTxnMarkerResult> = Vec::new(), 1..;
    }

    /// Part of [`WriteTxnMarkersResponse`].
    pub struct WritableTxnMarkerResult, versions 1..=2, flexible 1 {
        producer_id: i64 = 0, 1..;
        topics: Vec<WritableTxnMarkerTopicResult> = Vec::new(), 1..;
    }

    /// Part of [`WriteTxnMarkersResponse`].
    pub struct WritableTxnMarkerTopicResult, versions 1..=2, flexible 1 {
        name: String = String::new(), 1..;
        partitions: Vec<WritableTxnMarkerPartitionResult> = Vec::new(), 1..;
    }

    /// Part of [`WriteTxnMarkersResponse`].
    pub struct WritableTxnMarkerPartitionResult, versions 1..=2, flexible 1 {
        partition_index: i32 = 0, 1..;
        error_code: i16 = 0, 1..;
    }
}
