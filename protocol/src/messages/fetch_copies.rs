//! FetchCopies (API key 30011, varve's own). A replica asks any other one for batches that it cannot read.

use crate::codec::{RecordSet, message};
use crate::vocabulary::{BrokerEpoch, Offset, PartitionIndex, TopicId};

message! {
    /// Asks for the batch that contains `offset`, and some of the next ones.
    pub struct FetchCopiesRequest, versions 0..=0, flexible 0 {
        broker_epoch: Option<BrokerEpoch> = None, 0..;
        topic_id: TopicId = TopicId::ZERO, 0..;
        partition: PartitionIndex = PartitionIndex(0), 0..;
        offset: Offset = Offset(0), 0..;
    }

    /// The response to [`FetchCopiesRequest`].
    pub struct FetchCopiesResponse, versions 0..=0, flexible 0 {
        /// The batches may lack tombstones below this offset.
        cleaned_end: Offset = Offset(0), 0..;
        /// A checksum of the base offsets and leader epochs in `records`, or [`Self::UNKNOWN`].
        offsets_checksum: i64 = -1, 0..;
        /// Empty if the broker cannot read that offset, or does not know the sender's epoch.
        records: RecordSet = RecordSet::default(), 0..;
    }
}

impl FetchCopiesResponse {
    /// The checksum of a broker that cannot tell whether it has the offset, such as during its start.
    pub const UNKNOWN: i64 = -1;
}
