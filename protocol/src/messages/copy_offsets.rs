//! CopyOffsets (API key 30028, varve's own). A broker gives the coordinators of another one the offsets
//! that their groups have at the source of mirrors.

use crate::codec::{coded, message};
use crate::error_code::ErrorCode;
use crate::vocabulary::{Offset, PartitionIndex, TimestampMs, TopicId};

message! {
    /// A copy replaces neither the commit of a client nor a later copy, so the request can be repeated.
    pub struct CopyOffsetsRequest, versions 0..=0, flexible 0 {
        /// By the clock of the cluster, before the source was asked.
        read_at: TimestampMs = TimestampMs(0), 0..;
        /// The groups have no other offsets of these topics at the source, so they lose their other copies.
        complete_topics: Vec<TopicId> = Vec::new(), 0..;
        groups: Vec<CopiedGroup> = Vec::new(), 0..;
    }

    /// Part of [`CopyOffsetsRequest`].
    pub struct CopiedGroup, versions 0..=0, flexible 0 {
        id: String = String::new(), 0..;
        /// Whether these are the start offsets of a share group.
        is_share: bool = false, 0..;
        /// Those of a topic are adjacent.
        offsets: Vec<CopiedOffset> = Vec::new(), 0..;
    }

    /// Part of [`CopiedGroup`].
    pub struct CopiedOffset, versions 0..=0, flexible 0 {
        /// The ID of the mirror.
        topic_id: TopicId = TopicId::ZERO, 0..;
        partition: PartitionIndex = PartitionIndex(0), 0..;
        offset: Offset = Offset(0), 0..;
        metadata: String = String::new(), 0..;
    }

    /// The response to [`CopyOffsetsRequest`].
    pub struct CopyOffsetsResponse, versions 0..=0, flexible 0 {
        /// In the order of the request.
        groups: Vec<CopyResult> = Vec::new(), 0..;
    }

    /// Part of [`CopyOffsetsResponse`].
    pub struct CopyResult, versions 0..=0, flexible 0 {
        /// Without an error, the offsets are durable.
        error: ErrorCode = ErrorCode::None, 0..;
        own_offsets: OwnOffsets = OwnOffsets::Equal, 0..;
    }
}

coded! {
    /// How the offsets that clients have committed here compare with their copies. The later variant prevails.
    OwnOffsets {
        /// Also if there are none.
        Equal = 0,
        Ahead = 1,
        Behind = 2,
    }
}

impl OwnOffsets {
    /// Adds one partition.
    pub fn compare(&mut self, own: Offset, copy: Offset) {
        if own < copy {
            *self = Self::Behind;
        } else if own > copy && *self == Self::Equal {
            *self = Self::Ahead;
        }
    }
}
