//! AlterMirrors (API key 30026, varve's own). A broker asks the controller to change mirror topics,
//! for a client or as the leader of a partition.

use std::collections::BTreeMap;

use crate::acl::Acl;
use crate::codec::{message, variants};
use crate::history::Actor;
use crate::mirror::{MirrorReport, MirrorRule, MirrorSource, Promotion};
use crate::vocabulary::{LeaderEpoch, Offset, PartitionIndex, TopicId};

variants! {
    /// Each can be repeated.
    MirrorEdit {
        /// If the topic `replaces` has the name, it gets another one, and becomes read-only.
        0 => Start { source: MirrorSource, configs: BTreeMap<String, String>, partitions: Vec<MirrorStart>, replaces: TopicId },
        1 => Pause { topic: String },
        2 => Resume { topic: String, bytes_per_second_max: Option<u64>, group_pattern: Option<String> },
        /// Valid only in this leader epoch.
        3 => Report { topic_id: TopicId, partition: PartitionIndex, leader_epoch: LeaderEpoch, report: MirrorReport },
        /// All topics or none.
        4 => Promote { topic_ids: Vec<TopicId>, promotion: Promotion },
        /// Makes a read-only topic a mirror in place. Its partitions must end at their starts.
        5 => Reverse { topic_id: TopicId, source: MirrorSource, partitions: Vec<MirrorStart> },
        6 => Forget { topic: String },
        /// The source had these settings after its partitions had reached `ends`, which can be empty.
        7 => Settings { topic_id: TopicId, settings: BTreeMap<String, String>, ends: Vec<Offset> },
        /// Sets [`MirrorState::is_awaited`](crate::mirror::MirrorState::is_awaited).
        8 => Await { topic_id: TopicId, partition: PartitionIndex },
        /// The source of a promoted partition has records at these offsets.
        9 => Strays { topic_id: TopicId, partition: PartitionIndex, start: Offset, end: Offset },
        /// Removes only copies from this source. The `adopted` ACLs exist here, and become copies.
        10 => Acls { source: String, added: Vec<Acl>, removed: Vec<Acl>, adopted: Vec<Acl> },
        11 => AddRule { rule: MirrorRule },
        12 => RemoveRule { pattern: String },
        /// The source of a promoted topic has a mirror of it.
        13 => Reversed { topic_id: TopicId },
        /// Sets [`MirrorState::trim_end`](crate::mirror::MirrorState::trim_end).
        14 => AllowTrim { topic_id: TopicId, partition: PartitionIndex, end: Offset },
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
