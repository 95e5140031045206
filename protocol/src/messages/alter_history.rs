//! AlterHistory (API key 30020, varve's own). A broker asks the controller to store or to drop
//! operations that concern its logs or its groups.

use super::describe_events::AdminEvent;
use crate::codec::{message, variants};
use crate::history::{Actor, DropReason, OffsetChanges, OperationId, RetentionLimits};
use crate::vocabulary::{LeaderEpoch, Offset, PartitionIndex, TopicId};

variants! {
    /// What a broker asks for. Each can be repeated.
    HistoryEdit {
        /// DeleteRecords. With a `drop_reason`, the records are destroyed at once.
        0 => Trim {
            actor: Actor,
            topic_id: TopicId,
            partitions: Vec<PartitionTrim>,
            drop_reason: Option<DropReason>
        },
        /// The records that these limits remove, and that a former retention keeps.
        1 => Expire { topic_id: TopicId, limits: RetentionLimits, partitions: Vec<PartitionTrim> },
        2 => Drop { operations: Vec<OperationId>, reason: DropReason },
        /// A coordinator is about to change offsets.
        3 => ChangeOffsets { actor: Actor, changes: OffsetChanges },
        /// The leader has erased its logs below the `end` of each partition, for a purge.
        4 => LeaderErased { topic_id: TopicId, partitions: Vec<PartitionTrim> },
        /// The broker has erased its files, for these rounds of purges.
        5 => Erased { rounds: Vec<u64> },
        /// The broker has made these changes for a client. A repetition lists them again.
        6 => AddEvents { actor: Actor, events: Vec<AdminEvent> },
    }
}

impl crate::codec::Prefixed for DropReason {}

message! {
    /// The controller accepts or rejects the whole edit.
    pub struct AlterHistoryRequest, versions 0..=0, flexible 0 {
        edit: HistoryEdit = HistoryEdit::Other, 0..;
    }

    /// The leader of a partition hides the records in `start..end`, which are committed.
    #[derive(Copy, Eq, PartialOrd, Ord)]
    pub struct PartitionTrim, versions 0..=0, flexible 0 {
        partition: PartitionIndex = PartitionIndex(0), 0..;
        leader_epoch: LeaderEpoch = LeaderEpoch(-1), 0..;
        start: Offset = Offset(0), 0..;
        end: Offset = Offset(0), 0..;
        /// About their size.
        bytes: u64 = 0, 0..;
    }

    /// The response to [`AlterHistoryRequest`].
    pub struct AlterHistoryResponse, versions 0..=0, flexible 0 {
        error_code: i16 = 0, 0..;
        /// An entry of the metadata log that comes after the edit.
        applied_index: u64 = 0, 0..;
    }
}
