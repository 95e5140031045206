//! AlterMirrors (API key 30026, varve's own). A broker asks the controller to change mirror topics,
//! for a client or as the leader of a partition.

use std::collections::BTreeMap;

use crate::codec::{message, variants};
use crate::history::Actor;
use crate::mirror::{MirrorReport, MirrorSource};
use crate::vocabulary::{LeaderEpoch, Offset, PartitionIndex, TopicId};

variants! {
    /// Each can be repeated.
    MirrorEdit {
        0 => Start { source: MirrorSource, configs: BTreeMap<String, String>, partitions: Vec<MirrorStart> },
        1 => Pause { topic: String },
        2 => Resume { topic: String, bytes_per_second_max: Option<u64> },
        /// Valid only in this leader epoch.
        3 => Report { topic_id: TopicId, partition: PartitionIndex, leader_epoch: LeaderEpoch, report: MirrorReport },
    }
}

message! {
    /// Its edits are independent of each other.
    pub struct AlterMirrorsRequest, versions 0..=0, flexible 0 {
        actor: Actor = Actor::default(), 0..;
        edits: Vec<MirrorEdit> = Vec::new(), 0..;
    }

    /// A partition of a new mirror.
    #[derive(Copy, Eq, PartialOrd, Ord)]
    pub struct MirrorStart, versions 0..=0, flexible 0 {
        /// The leader epoch of the source.
        current_epoch: LeaderEpoch = LeaderEpoch(-1), 0..;
        offset: Offset = Offset(0), 0..;
    }

    /// The response to [`AlterMirrorsRequest`].
    pub struct AlterMirrorsResponse, versions 0..=0, flexible 0 {
        error_code: i16 = 0, 0..;
        /// An entry of the metadata log that comes after the accepted edits.
        applied_index: u64 = 0, 0..;
        /// For each edit: why it is rejected, or null.
        rejections: Vec<Option<String>> = Vec::new(), 0..;
    }
}
