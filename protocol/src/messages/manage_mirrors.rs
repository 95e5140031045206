//! ManageMirrors (API key 31022, varve's own). Checks and changes mirror topics.

use crate::codec::{Text, coded, message};
use crate::mirror::{MirrorOptions, Promotion};
use crate::vocabulary::TopicId;

/// The topics in a request that [inspects them](MirrorAction::inspects). Each costs several round trips to the source.
pub const TOPICS_MAX: usize = 100;
/// [`ManageMirrorsRequest::from_ms`] for all records.
pub const FROM_START: i64 = -2;
/// [`ManageMirrorsRequest::from_ms`] for new records only.
pub const FROM_END: i64 = -1;

coded! {
    /// All actions can be repeated.
    MirrorAction {
        /// Creates a mirror of each topic for which the check finds no error.
        Start = 1,
        Pause = 2,
        /// Also ends a halt. The partition halts again if its cause remains.
        Resume = 3,
        /// On the controller: copies the offsets of `groups` now. With topics, it copies their settings, their ACLs, and the
        /// offsets of all their groups. An offset that is not exact is an error.
        Sync = 4,
        /// Makes the mirrors in `topic_ids` writable, all or none. It neither fences nor waits.
        Promote = 5,
        /// Makes read-only topics follow their promoted mirrors, without a copy.
        Reverse = 6,
        /// Renames topics whose mirrors have failed over, and starts mirrors of those.
        Resync = 7,
        /// Makes promoted topics ordinary ones.
        Forget = 8,
        /// The topics are regular expressions. Returns the matching topics of the source, and mirrors future ones.
        AddRules = 9,
        /// The topics are the regular expressions of rules.
        RemoveRules = 10,
    }
}

message! {
    /// It names a source, and never contains an address or a secret.
    pub struct ManageMirrorsRequest, versions 0..=0, flexible 0 {
        action: MirrorAction = MirrorAction::Start, 0..;
        /// Only report what would go wrong on the broker that responds.
        validate_only: bool = false, 0..;
        /// For the actions that read it.
        source: String = String::new(), 0..;
        topics: Vec<String> = Vec::new(), 0..;
        /// For a start: the time of the first record, [`FROM_START`] or [`FROM_END`].
        from_ms: i64 = FROM_START, 0..;
        /// For new mirrors and rules.
        options: MirrorOptions = MirrorOptions::default(), 0..;
        /// For a resumption: the new limit of each topic. 0 is no limit.
        bytes_per_second_max: Option<u64> = None, 0..;
        /// For a resumption: the new [`MirrorOptions::groups`] of each topic.
        group_pattern: Option<String> = None, 0..;
        /// For a synchronization. The source is asked for them even if it does not list them.
        groups: Vec<String> = Vec::new(), 0..;
        topic_ids: Vec<TopicId> = Vec::new(), 0..;
        /// Only a broker finds that a topic is reversed.
        promotion: Promotion = Promotion::Planned, 0..;
    }

    /// The response to [`ManageMirrorsRequest`].
    pub struct ManageMirrorsResponse, versions 0..=0, flexible 0 {
        throttle_time_ms: i32 = 0, 0..;
        error_code: i16 = 0, 0..;
        error_message: Option<String> = None, 0..;
        /// The action has succeeded for each topic without an error.
        findings: Vec<MirrorFinding> = Vec::new(), 0..;
        /// The topics that match the rules. For a resynchronization, all that the source has taken over.
        topics: Vec<String> = Vec::new(), 0..;
    }

    /// A problem with one topic.
    #[derive(Eq, PartialOrd, Ord)]
    pub struct MirrorFinding, versions 0..=0, flexible 0 {
        /// Empty if it concerns all.
        topic: String = String::new(), 0..;
        /// Otherwise it is a warning.
        is_error: bool = false, 0..;
        text: Text = Text::default(), 0..;
    }
}

impl MirrorAction {
    /// Whether the broker tries each topic at the source first.
    #[must_use]
    pub fn inspects(self) -> bool {
        matches!(self, Self::Start | Self::Reverse | Self::Resync)
    }
}
