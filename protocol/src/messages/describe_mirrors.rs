//! DescribeMirrors (API key 31023, varve's own). Lists the mirror topics, with the progress of the
//! partitions that the responding broker leads.

use crate::acl::Acl;
use crate::codec::{Text, message};
use crate::mirror::{HaltReason, MirrorSource, MirrorState, Promotion};
use crate::vocabulary::{Offset, TopicId};

message! {
    /// Any broker handles it.
    pub struct DescribeMirrorsRequest, versions 0..=0, flexible 0 {} tagged {
        // Whether the response has `own_acls`.
        0 => includes_own_acls: bool = false, 0..;
    }

    /// The response to [`DescribeMirrorsRequest`].
    pub struct DescribeMirrorsResponse, versions 0..=0, flexible 0 {
        throttle_time_ms: i32 = 0, 0..;
        error_code: i16 = 0, 0..;
        error_message: Option<String> = None, 0..;
        /// The response has the metadata of this entry of the log, or of a later one.
        applied_index: u64 = 0, 0..;
        /// Sorted by name.
        mirrors: Vec<MirrorDescription> = Vec::new(), 0..;
        /// Sorted by name.
        sources: Vec<SourceDescription> = Vec::new(), 0..;
    } tagged {
        // The ACLs of groups and transactional IDs that this cluster has not copied from a source.
        0 => own_acls: Vec<Acl> = Vec::new(), 0..;
    }

    /// A cluster that mirrors or rules refer to.
    pub struct SourceDescription, versions 0..=0, flexible 0 {
        name: String = String::new(), 0..;
        /// The regular expressions for future topics.
        patterns: Vec<String> = Vec::new(), 0..;
        /// Only the controller has it.
        sync: Option<SyncProgress> = None, 0..;
    }

    /// How current the copies of offsets, settings and ACLs are.
    pub struct SyncProgress, versions 0..=0, flexible 0 {
        /// The copied offsets were read this long ago. -1 if no mirror follows the source, and from an
        /// election until the next copy, but for at most [`OFFSETS_AGE_MS_MAX`].
        offsets_age_ms: i64 = 0, 0..;
        /// What has failed in the last round, or still delays it.
        failures: Vec<MirrorFailure> = Vec::new(), 0..;
        /// Some groups that have committed here, and are further at the source.
        conflicts: Vec<String> = Vec::new(), 0..;
    }

    /// One mirror topic.
    pub struct MirrorDescription, versions 0..=0, flexible 0 {
        name: String = String::new(), 0..;
        /// Its ID in this cluster.
        topic_id: TopicId = TopicId::ZERO, 0..;
        source: MirrorSource = MirrorSource::default(), 0..;
        /// By partition number. It lacks those that were added after a promotion.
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
        /// The first offset of the mirror.
        start: Offset = Offset(0), 0..;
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

/// An election at the source ends sooner, and is no fault.
pub const FAILURE_AGE_MS_MIN: i64 = 10_000;

/// Older copies of offsets are a fault. A round waits for open transactions, which rarely take longer.
pub const OFFSETS_AGE_MS_MAX: i64 = 300_000;

/// The state of a partition for operators. The worst one comes last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MirrorHealth {
    /// It takes records.
    Promoted,
    /// It has caught up, and the copied offsets of groups wait for it.
    Following,
    /// It has copied gaps, and has not compared both sides since.
    Unverified,
    /// It has caught up before, but has not confirmed that for [`FAILURE_AGE_MS_MIN`].
    Behind,
    /// It has not caught up since its start, a halt, or an election.
    Copying,
    /// Its leader has not committed the cut.
    Promoting,
    /// A user has stopped it.
    Paused,
    /// It has failed to read the source for [`FAILURE_AGE_MS_MIN`].
    Retrying,
    /// No leader responds.
    Offline,
    /// It has stopped by itself.
    Halted,
    /// It takes records, and its source has others after the cut.
    Split,
}

impl MirrorHealth {
    /// The printed name.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Promoted => "promoted",
            Self::Following => "following",
            Self::Unverified => "unverified",
            Self::Behind => "behind",
            Self::Copying => "copying",
            Self::Promoting => "promoting",
            Self::Paused => "paused",
            Self::Retrying => "retrying",
            Self::Offline => "offline",
            Self::Halted => "halted",
            Self::Split => "split",
        }
    }
}

impl MirrorPartition {
    /// Its state for operators.
    #[must_use]
    pub fn health(&self) -> MirrorHealth {
        match (self.state.cut, self.state.halt, &self.progress) {
            (Some(cut), ..) if cut.strays().is_some() => MirrorHealth::Split,
            (Some(cut), ..) if cut.offset.is_some() => MirrorHealth::Promoted,
            (None, Some(HaltReason::Paused), _) => MirrorHealth::Paused,
            (None, Some(_), _) => MirrorHealth::Halted,
            (.., None) => MirrorHealth::Offline,
            (Some(_), ..) => MirrorHealth::Promoting,
            (None, None, Some(progress)) => match &progress.failure {
                Some(failure) if failure.age_ms >= FAILURE_AGE_MS_MIN => MirrorHealth::Retrying,
                _ if progress.lag_ms < 0 || !self.state.is_awaited => MirrorHealth::Copying,
                _ if progress.lag_ms >= FAILURE_AGE_MS_MIN => MirrorHealth::Behind,
                _ if self.state.is_unverified() => MirrorHealth::Unverified,
                _ => MirrorHealth::Following,
            },
        }
    }

    /// Whether it has deleted or missed records that the source still had when the offsets of groups were copied.
    /// Only its leader knows that.
    #[must_use]
    pub fn has_early_trim(&self) -> bool {
        let start = self.progress.as_ref().map(|progress| progress.start);
        start.is_some_and(|start| start > self.state.trim_end && !self.state.has_begun_at(start))
    }

    /// What is wrong and what to do, if it needs an operator.
    #[must_use]
    pub fn fault(&self, source: &MirrorSource) -> Option<String> {
        match self.health() {
            MirrorHealth::Halted => {
                let reason = self.state.halt?;
                Some(format!("halted, because {reason}; {}", reason.remedy()))
            }
            MirrorHealth::Offline => Some("no leader responds; see varve cluster health".to_owned()),
            MirrorHealth::Retrying => {
                let failure = self.progress.as_ref()?.failure.as_ref()?;
                Some(format!("retrying for over {} s: {}", FAILURE_AGE_MS_MIN / 1_000, failure.text))
            }
            // A rate limit also delays the next response of the source.
            MirrorHealth::Behind
                if self.progress.as_ref()?.lag().is_none()
                    && source.options.bytes_per_second_max == 0 =>
            {
                Some(format!(
                    "the end of the source is unknown for over {} s; check the source and the network",
                    FAILURE_AGE_MS_MIN / 1_000
                ))
            }
            MirrorHealth::Split => {
                let strays = self.state.cut?.strays()?;
                let remedy = match source.promotion? {
                    Promotion::Failover => "run varve mirror resync at the source, which keeps them readable",
                    _ => "stop their writer, copy them from the source, and run varve mirror forget; if you have gone back to the source, delete this topic",
                };
                Some(format!(
                    "the source has records after the cut, at the offsets {} to {}; {remedy}",
                    strays.start,
                    strays.end.0 - 1
                ))
            }
            _ => None,
        }
    }
}

impl MirrorProgress {
    /// The offsets that the mirror lacks. `None` unless the end of the source is current.
    #[must_use]
    pub fn lag(&self) -> Option<i64> {
        let lag = self.lag_min()?;
        let is_current = match &self.failure {
            Some(failure) => lag > 0 && failure.age_ms < FAILURE_AGE_MS_MIN,
            // Without a lag, `lag_ms` is the age of `source_end`.
            None => lag > 0 || self.lag_ms < FAILURE_AGE_MS_MIN,
        };
        is_current.then_some(lag)
    }

    /// The offsets that the mirror lacks of the last known end of its source.
    #[must_use]
    pub fn lag_min(&self) -> Option<i64> {
        (self.source_end.0 >= 0).then(|| self.source_end.0.saturating_sub(self.end.0).max(0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: a mirror whose source did not respond was following, with a lag of 0.
    #[test]
    fn an_old_end_of_the_source_gives_no_lag() {
        let failure = MirrorFailure { age_ms: 500, ..MirrorFailure::default() };
        for (source_end, lag_ms, failure, expected) in [
            (5, 500, None, ("following", Some(0), false)),
            (5, 500, Some(failure), ("following", None, false)),
            (5, 60_000, None, ("behind", None, true)),
            (9, 60_000, None, ("behind", Some(4), false)),
        ] {
            let progress = MirrorProgress {
                end: Offset(5),
                source_end: Offset(source_end),
                lag_ms,
                failure,
                ..MirrorProgress::default()
            };
            let lag = progress.lag();
            let state = MirrorState { is_awaited: true, ..MirrorState::default() };
            let partition = MirrorPartition { state, progress: Some(progress) };
            let has_fault = partition.fault(&MirrorSource::default()).is_some();
            assert_eq!((partition.health().name(), lag, has_fault), expected);
        }
    }
}
