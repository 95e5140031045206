//! The marker that ends a transaction in a log (KIP-98).

use std::num::NonZeroU64;

use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::write_txn_markers::WritableTxnMarker;
use varve_protocol::records::{
    BatchOrigin, EndTransactionMarker, ValidatedBatch, ValidationLimits, validate_batch,
};
use varve_protocol::vocabulary::{ProducerEpoch, ProducerId, TimestampMs};
use varve_storage::AppendOrigin;

/// From this `transaction.version` on, the marker has the epoch after that of its transaction
/// (KIP-890).
const NEW_EPOCH_VERSION_MIN: i8 = 2;

/// The marker that ends a transaction, the same for all its partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransactionMarker {
    /// The producer of the transaction.
    pub producer_id: ProducerId,
    /// The producer's epoch in the transaction, or the next one.
    pub producer_epoch: ProducerEpoch,
    /// The leader epoch of the coordinator's partition. A lower epoch than that of the producer's
    /// last marker is rejected.
    pub coordinator_epoch: i32,
    /// Whether the transaction was committed.
    pub is_commit: bool,
    /// The `transaction.version` with which the transaction ended.
    pub transaction_version: i8,
    /// See [`EndTransactionMarker::number`].
    pub number: Option<NonZeroU64>,
}

impl TransactionMarker {
    /// The marker of a request, without its partitions.
    pub fn read(marker: &WritableTxnMarker) -> Self {
        Self {
            producer_id: ProducerId(marker.producer_id),
            producer_epoch: ProducerEpoch(marker.producer_epoch),
            coordinator_epoch: marker.coordinator_epoch,
            is_commit: marker.transaction_result,
            transaction_version: marker.transaction_version,
            number: NonZeroU64::new(marker.transaction_number),
        }
    }

    /// Whether the marker names a producer. Requests of administrators may not.
    pub fn has_producer(self) -> bool {
        self.producer_id.0 >= 0 && self.producer_epoch.0 >= 0
    }

    fn is_in_new_epoch(self) -> bool {
        self.transaction_version >= NEW_EPOCH_VERSION_MIN
    }

    pub fn origin(self) -> AppendOrigin {
        if self.is_in_new_epoch() {
            AppendOrigin::MarkerInNewEpoch
        } else {
            AppendOrigin::Coordinator
        }
    }

    pub fn to_batch(self, timestamp: TimestampMs) -> Result<ValidatedBatch, ErrorCode> {
        let TransactionMarker { producer_id, producer_epoch, coordinator_epoch, is_commit, .. } =
            self;
        let marker = EndTransactionMarker { is_commit, coordinator_epoch, number: self.number };
        let bytes = marker.to_batch(producer_id, producer_epoch, timestamp);
        let bytes = bytes.map_err(|_| ErrorCode::UnknownServerError)?;
        let limits = ValidationLimits { origin: BatchOrigin::Coordinator, ..Default::default() };
        validate_batch(bytes, &limits).map_err(|_| ErrorCode::UnknownServerError)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn marker(transaction_version: i8) -> TransactionMarker {
        TransactionMarker {
            number: None,
            producer_id: ProducerId(7),
            producer_epoch: ProducerEpoch(3),
            coordinator_epoch: 5,
            is_commit: true,
            transaction_version,
        }
    }

    #[test]
    fn markers_of_version_2_are_in_a_new_epoch() {
        assert_eq!(marker(0).origin(), AppendOrigin::Coordinator);
        assert_eq!(marker(1).origin(), AppendOrigin::Coordinator);
        assert_eq!(marker(2).origin(), AppendOrigin::MarkerInNewEpoch);
    }

    #[test]
    fn markers_need_a_producer() {
        let marker = marker(0);
        assert!(marker.has_producer());
        assert!(!TransactionMarker { producer_id: ProducerId(-1), ..marker }.has_producer());
        assert!(!TransactionMarker { producer_epoch: ProducerEpoch(-1), ..marker }.has_producer());
    }

    #[test]
    fn marker_is_a_control_batch_of_the_producer() {
        let header = marker(0).to_batch(TimestampMs(0)).unwrap().header;
        assert!(header.attributes.is_control());
        assert!(header.attributes.is_transactional());
        assert_eq!((header.producer_id, header.producer_epoch), (ProducerId(7), ProducerEpoch(3)));
    }
}
