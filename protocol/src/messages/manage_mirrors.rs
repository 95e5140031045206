//! ManageMirrors (API key 31022, varve's own). Checks, starts, pauses and resumes mirror topics.

use crate::codec::{Text, coded, message};

/// The topics in one request. Each costs several round trips to the source.
pub const TOPICS_MAX: usize = 100;
/// [`ManageMirrorsRequest::from_ms`] for all records.
pub const FROM_START: i64 = -2;
/// [`ManageMirrorsRequest::from_ms`] for new records only.
pub const FROM_END: i64 = -1;

coded! {
    /// All actions can be repeated.
    MirrorAction {
        /// Reports what would go wrong on the broker that responds. Changes nothing.
        Check = 0,
        /// Creates a mirror of each topic for which the check finds no error.
        Start = 1,
        Pause = 2,
        /// Also ends a halt. The partition halts again if its cause remains.
        Resume = 3,
    }
}

message! {
    /// It names a source, and never contains an address or a secret.
    pub struct ManageMirrorsRequest, versions 0..=0, flexible 0 {
        action: MirrorAction = MirrorAction::Check, 0..;
        /// For a check and a start.
        source: String = String::new(), 0..;
        topics: Vec<String> = Vec::new(), 0..;
        /// For a check and a start: the time of the first record, [`FROM_START`] or [`FROM_END`].
        from_ms: i64 = FROM_START, 0..;
        /// For a start and a resumption: the new limit of each topic. 0 is no limit.
        bytes_per_second_max: Option<u64> = None, 0..;
    }

    /// The response to [`ManageMirrorsRequest`].
    pub struct ManageMirrorsResponse, versions 0..=0, flexible 0 {
        throttle_time_ms: i32 = 0, 0..;
        error_code: i16 = 0, 0..;
        error_message: Option<String> = None, 0..;
        /// The action has succeeded for each topic without an error.
        findings: Vec<MirrorFinding> = Vec::new(), 0..;
    }

    /// A problem with one topic.
    #[derive(Eq, PartialOrd, Ord)]
    pub struct MirrorFinding, versions 0..=0, flexible 0 {
        topic: String = String::new(), 0..;
        /// Otherwise it is a warning.
        is_error: bool = false, 0..;
        text: Text = Text::default(), 0..;
    }
}
