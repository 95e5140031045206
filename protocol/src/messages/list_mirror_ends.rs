//! ListMirrorEnds (API key 30027, varve's own). A broker asks another one how far the mirrors that it
//! leads have got.

use crate::codec::message;
use crate::vocabulary::{Offset, PartitionIndex, TopicId};

message! {
    /// For the mirrors of one source.
    pub struct ListMirrorEndsRequest, versions 0..=0, flexible 0 {
        source: String = String::new(), 0..;
    }

    /// The response to [`ListMirrorEndsRequest`].
    pub struct ListMirrorEndsResponse, versions 0..=0, flexible 0 {
        partitions: Vec<MirrorEnds> = Vec::new(), 0..;
    }

    /// The positions of one partition.
    #[derive(Copy, Eq)]
    pub struct MirrorEnds, versions 0..=0, flexible 0 {
        topic_id: TopicId = TopicId::ZERO, 0..;
        partition: PartitionIndex = PartitionIndex(0), 0..;
        last_stable: Offset = Offset(0), 0..;
        high_watermark: Offset = Offset(0), 0..;
        /// See [`MirrorProgress::lag_ms`](super::describe_mirrors::MirrorProgress::lag_ms).
        lag_ms: i64 = -1, 0..;
    }
}
