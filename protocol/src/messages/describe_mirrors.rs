//! DescribeMirrors (API key 31023, varve's own). Lists the mirror topics, with the progress of the
//! partitions that the responding broker leads.

use crate::codec::{Text, message};
use crate::mirror::{MirrorSource, MirrorState};
use crate::vocabulary::Offset;

message! {
    /// Any broker handles it.
    pub struct DescribeMirrorsRequest, versions 0..=0, flexible 0 {}

    /// The response to [`DescribeMirrorsRequest`].
    pub struct DescribeMirrorsResponse, versions 0..=0, flexible 0 {
        throttle_time_ms: i32 = 0, 0..;
        error_code: i16 = 0, 0..;
        error_message: Option<String> = None, 0..;
        /// Sorted by name.
        mirrors: Vec<MirrorDescription> = Vec::new(), 0..;
    }

    /// One mirror topic.
    pub struct MirrorDescription, versions 0..=0, flexible 0 {
        name: String = String::new(), 0..;
        source: MirrorSource = MirrorSource::default(), 0..;
        /// By partition number.
        partitions: Vec<MirrorPartition> = Vec::new(), 0..;
    }

    /// Part of [`MirrorDescription`].
    pub struct MirrorPartition, versions 0..=0, flexible 0 {
        state: MirrorState = MirrorState::default(), 0..;
        /// Only the leader has it.
        progress: Option<MirrorProgress> = None, 0..;
    }

    /// How far a partition has got.
    pub struct MirrorProgress, versions 0..=0, flexible 0 {
        /// The high watermark of the mirror.
        end: Offset = Offset(0), 0..;
        /// The last known high watermark of the source; -1 if this leader has none.
        source_end: Offset = Offset(-1), 0..;
        /// The mirror has all that the source had this long ago; -1 until this leader has caught up once.
        lag_ms: i64 = -1, 0..;
        /// Why the last attempt has failed. The leader repeats it.
        failure: Option<MirrorFailure> = None, 0..;
    }

    /// Part of [`MirrorProgress`].
    pub struct MirrorFailure, versions 0..=0, flexible 0 {
        /// The time since the first of the failed attempts.
        age_ms: i64 = 0, 0..;
        text: Text = Text::default(), 0..;
    }
}

impl MirrorProgress {
    /// The offsets that the mirror lacks, as far as it knows.
    #[must_use]
    pub fn lag(&self) -> Option<i64> {
        (self.source_end.0 >= 0).then(|| self.source_end.0.saturating_sub(self.end.0).max(0))
    }
}
