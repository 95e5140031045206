//! Makes mirrors writable without losing a record or moving a group.
//!
//! ```text
//! check ─► fence the source ─► wait for its last records ─► copy the offsets ─► commit ─► reverse
//!                                      ▲                           │
//!                                      └─── the source has grown ──┘
//! ```
//!
//! It stores nothing of its own, so it can be repeated after a crash at any step. It never lifts the fence:
//! another run may rely on it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;
use std::time::Duration;

use futures_util::future::join_all;
use varve_client::{OffsetSpec, TopicPartition};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::ManageMirrorsRequest;
use varve_protocol::messages::describe_mirrors::{
    MirrorDescription, MirrorHealth, MirrorPartition,
};
use varve_protocol::messages::manage_mirrors::{MirrorAction, TOPICS_MAX};
use varve_protocol::mirror::Promotion;
use varve_protocol::vocabulary::{Offset, PartitionIndex};
use varve_sabotage::{self as sabotage, Sabotage};

use crate::failover::{commit, describe, first_error, with_cuts};
use crate::fence::Fence;
use crate::groups::{GroupFilter, GroupOffsets, OtherOffset, compare_offsets};
use crate::obstacle::{Obstacle, retry};
use crate::source::{Edge, Failure, Position, Source};
use crate::strays::{Scan, scan_for_strays};

/// Writes stop for about as long as the mirrors are behind.
const LAG_MS_MAX: i64 = 2_000;
/// A broker of Kafka shows a fence before its logs apply it. So the ends must stay the same for this long.
const QUIET_TIME: Duration = Duration::from_millis(300);

/// One run of `varve mirror promote`.
pub struct Promote<'a> {
    /// The cluster of the mirrors.
    pub own: &'a Source,
    /// With the login of the operator.
    pub source: &'a Source,
    pub topics: &'a [String],
    /// Otherwise the operator has stopped all writers.
    pub sets_fence: bool,
    /// The name under which the brokers of the source know this cluster, if the source is to follow it.
    pub reverse_as: Option<&'a str>,
    /// For each step.
    pub timeout: Duration,
    pub on_note: &'a (dyn Fn(Note) + Sync),
}

/// What a promotion reports on its way.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Note {
    Waiting(Obstacle),
    Fenced(Fence),
    /// The mirror has begun after the first record of the source.
    EarlierRecords {
        partition: TopicPartition,
        count: i64,
    },
    /// The group still has members at the source.
    RunningGroup(String),
    /// A group is further here than at the source.
    MovedGroup(OtherOffset),
    /// The options of the mirror exclude a group that has offsets of it.
    LeftOutGroup {
        group: String,
        topic: String,
    },
    /// There may be more such groups.
    UnreadGroups(Failure),
}

/// A promotion has stopped.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{obstacle}")]
pub struct PromoteError {
    pub stage: Stage,
    pub obstacle: Obstacle,
}

/// How far a promotion has got.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    /// This run has only copied offsets.
    Checking,
    /// The source may reject records, and the mirrors still follow.
    Fenced,
    /// The topics may be promoted.
    Committing,
    Promoted,
    /// The topics are promoted, but have not kept all records until then.
    Diverged,
}

/// For each partition of the source.
type Offsets = BTreeMap<TopicPartition, Offset>;

impl Promote<'_> {
    /// Finds what would go wrong before writes stop. Returns the fence that [`Self::run`] would set.
    ///
    /// # Errors
    /// Why it would fail.
    pub async fn check(&self) -> Result<Option<Fence>, Obstacle> {
        let mirrors = self.retry(|| self.describe(self.topics)).await?;
        if let Some(mirror) =
            mirrors.iter().find(|mirror| mirror.source.promotion == Some(Promotion::Failover))
        {
            return Err(Obstacle::fatal(format_args!(
                "{} has failed over, so it may lack records; run `varve mirror resync` at its source",
                mirror.name
            )));
        }
        let names = following(&mirrors);
        let topics: Vec<_> = names.iter().map(String::as_str).collect();
        self.retry(|| self.check_directions(&mirrors)).await?;
        let mut fence = None;
        if let Some(first) = topics.first() {
            self.retry(|| self.check_rules()).await?;
            let ends = self.retry(|| self.source_offsets(&mirrors, Edge::LogEnd)).await?;
            if self.sets_fence {
                let choose = async || {
                    let fence = Fence::choose(self.source, first).await?;
                    fence.check(self.source, &topics).await.map(|()| fence)
                };
                fence =
                    Some(self.retry(choose).await.map_err(|error| error.during("plan the fence"))?);
            }
            self.retry(|| self.check_progress(&names, &ends)).await?;
            let groups = self.retry(|| self.check_groups(&mirrors)).await?;
            self.retry(|| self.check_starts(&mirrors, &groups)).await?;
            self.note_left_out_groups(&mirrors).await?;
        }
        if let Some(name) = self.reverse_as {
            if !topics.is_empty() && fence != Some(Fence::ReadOnly) {
                return Err(Obstacle::fatal(
                    "only a fenced varve cluster can follow its former mirrors",
                ));
            }
            self.retry(|| self.reverse(name, true)).await?;
            self.retry(|| self.check_reversal(&mirrors)).await?;
        }
        self.retry(|| self.check_promoted(&mirrors)).await?;
        Ok(fence)
    }

    /// Returns the mirrors once they take records.
    ///
    /// # Errors
    /// [`PromoteError`].
    pub async fn run(&self) -> Result<Vec<MirrorDescription>, PromoteError> {
        let at = |stage| move |obstacle| PromoteError { stage, obstacle };
        // The checks must cover all topics that are promoted below.
        let mut mirrors =
            self.retry(|| self.describe(self.topics)).await.map_err(at(Stage::Checking))?;
        mirrors.retain(|mirror| mirror.source.promotion.is_none());
        let fence = self.check().await.map_err(at(Stage::Checking))?;
        let names = following(&mirrors);
        let topics: Vec<_> = names.iter().map(String::as_str).collect();
        let stage = if fence.is_some() { Stage::Fenced } else { Stage::Checking };
        if let Some(fence) = fence {
            let set = self.retry(|| fence.set(self.source, &topics)).await;
            set.map_err(|error| error.during("set the fence")).map_err(at(stage))?;
            (self.on_note)(Note::Fenced(fence));
        }
        let admin = self.own.client().admin();
        let mut ends = Offsets::new();
        if !mirrors.is_empty() {
            // Retention continues behind the fence, so the trims must end somewhere.
            let starts = self.retry(|| self.source_offsets(&mirrors, Edge::Start)).await;
            let starts = starts.map_err(at(stage))?;
            ends = self.retry(|| self.drain(&names, fence, &starts)).await.map_err(at(stage))?;
            let committed = self.retry(|| commit(&admin, &mirrors, Promotion::Planned)).await;
            committed.map_err(at(Stage::Committing))?;
        }
        let promoted = self.retry(|| with_cuts(&admin, self.topics)).await;
        let promoted = promoted.map_err(at(Stage::Promoted))?;
        check_cuts(&promoted, &ends).map_err(at(Stage::Diverged))?;
        if let Some(name) = self.reverse_as {
            self.retry(|| self.check_unchanged(&promoted)).await.map_err(at(Stage::Promoted))?;
            self.retry(|| self.reverse(name, false)).await.map_err(at(Stage::Promoted))?;
        } else {
            let stray =
                self.retry(|| self.find_stray(&promoted)).await.map_err(at(Stage::Promoted))?;
            stray.map_or(Ok(()), Err).map_err(at(Stage::Diverged))?;
            self.retry(|| self.check_promoted(&promoted)).await.map_err(at(Stage::Promoted))?;
        }
        Ok(promoted)
    }

    async fn retry<T, F: Future<Output = Result<T, Obstacle>>>(
        &self,
        attempt: impl Fn() -> F,
    ) -> Result<T, Obstacle> {
        retry(self.timeout, |obstacle| (self.on_note)(Note::Waiting(obstacle.clone())), attempt)
            .await
    }

    async fn describe(&self, names: &[String]) -> Result<Vec<MirrorDescription>, Obstacle> {
        describe(&self.own.client().admin(), names).await
    }

    /// The source must have the original of each mirror, and must still follow each reversed topic.
    async fn check_directions(&self, mirrors: &[MirrorDescription]) -> Result<(), Obstacle> {
        let followed = BTreeSet::from_iter(following(&self.source.mirrors().await?.mirrors));
        for MirrorDescription { name, source, .. } in mirrors {
            match (source.promotion, followed.contains(name)) {
                (None, true) => {
                    return Err(Obstacle::fatal(format_args!(
                        "the source of {name} is a mirror too; promote it there first, or mirror its original"
                    )));
                }
                (Some(Promotion::Reversed), false) if self.reverse_as.is_none() => {
                    return Err(Obstacle::fatal(format_args!(
                        "{name} was promoted earlier, and its source has taken it back or deleted it; \
                         varve mirror resync makes it a mirror again"
                    )));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// The promotion of the last mirror of a source ends its rules, and with them their alert. So each topic
    /// that they match must have a mirror.
    async fn check_rules(&self) -> Result<(), Obstacle> {
        let admin = self.own.client().admin();
        let all = admin.describe_mirrors().await?;
        let promoted = BTreeSet::from_iter(self.topics);
        for source in all.sources.into_iter().filter(|source| !source.patterns.is_empty()) {
            let mirrors = || all.mirrors.iter().filter(|mirror| mirror.source.name == source.name);
            let mut following =
                mirrors().filter(|mirror| mirror.source.promotion.is_none()).peekable();
            if following.peek().is_none()
                || !following.all(|mirror| promoted.contains(&mirror.name))
            {
                continue;
            }
            let request = ManageMirrorsRequest {
                action: MirrorAction::AddRules,
                validate_only: true,
                source: source.name.clone(),
                topics: source.patterns,
                ..Default::default()
            };
            let matching = admin.manage_mirrors(None, &request).await?.topics;
            let mirrored: BTreeSet<_> = mirrors().map(|mirror| &mirror.name).collect();
            if let Some(topic) = matching.iter().find(|topic| !mirrored.contains(topic)) {
                return Err(Obstacle::retriable(format_args!(
                    "{topic} matches a rule, but has no mirror; varve mirror check {} {topic} says why, and \
                     varve mirror forget -r removes the rule",
                    source.name
                )));
            }
        }
        Ok(())
    }

    /// The lag must be small, and no transaction from before `ends` may be open: it would prolong the fence.
    async fn check_progress(&self, names: &[String], ends: &Offsets) -> Result<(), Obstacle> {
        let mirrors = self.describe(names).await?;
        for (mirror, name, partition) in partitions(&mirrors) {
            check_health(mirror, &name, partition)?;
            if !partition
                .progress
                .as_ref()
                .is_some_and(|progress| (0..=LAG_MS_MAX).contains(&progress.lag_ms))
            {
                return Err(Obstacle::retriable(format_args!(
                    "{name} is more than {LAG_MS_MAX} ms behind its source; see varve mirror status"
                )));
            }
        }
        check_stable(&self.source_offsets(&mirrors, Edge::LastStable).await?, ends)
    }

    /// One attempt to get all records and offsets of the fenced source. Returns its ends.
    async fn drain(
        &self,
        names: &[String],
        fence: Option<Fence>,
        starts: &Offsets,
    ) -> Result<Offsets, Obstacle> {
        let mirrors = self.describe(names).await?;
        if sabotage::is_on(Sabotage::PromoteWithoutWaiting) {
            return Ok(Offsets::new());
        }
        let ends = self.source_offsets(&mirrors, Edge::LogEnd).await?;
        check_stable(&self.source_offsets(&mirrors, Edge::LastStable).await?, &ends)?;
        let mirrors = self.describe(names).await?;
        let mut lacking = ends.clone();
        for (mirror, name, partition) in partitions(&mirrors) {
            check_health(mirror, &name, partition)?;
            let own_end = partition.progress.as_ref().map(|progress| progress.end);
            if own_end.is_some() && lacking.get(&name) == own_end.as_ref() {
                lacking.remove(&name);
            }
        }
        if let Some((name, end)) = lacking.first_key_value() {
            return Err(Obstacle::retriable(format_args!(
                "{name} does not end at offset {end} like its source; stop the writers that pass the fence, \
                 and see varve mirror status"
            )));
        }
        let quiet = tokio::time::sleep(if fence == Some(Fence::ReadOnly) {
            Duration::ZERO
        } else {
            QUIET_TIME
        });
        if !sabotage::is_on(Sabotage::PromoteWithoutOffsets) {
            self.copy_last_changes(&mirrors, starts).await?;
        }
        if let Some(fence) = fence
            && !fence.is_set(self.source, &Vec::from_iter(names.iter().map(String::as_str))).await?
        {
            return Err(Obstacle::retriable(format_args!("the source no longer has {fence}")));
        }
        quiet.await;
        match self.source_offsets(&mirrors, Edge::LogEnd).await? == ends {
            true => Ok(ends),
            false => Err(Obstacle::retriable(
                "the source still takes records; stop the writers that pass the fence",
            )),
        }
    }

    /// Has the brokers copy the offsets that differ, and follow the trims up to `starts`.
    async fn copy_last_changes(
        &self,
        mirrors: &[MirrorDescription],
        starts: &Offsets,
    ) -> Result<(), Obstacle> {
        let groups = self.read_groups(unpromoted(mirrors)).await?;
        let untrimmed = partitions(mirrors).find(|(_, name, partition)| {
            partition.progress.as_ref().map(|progress| &progress.start) < starts.get(name)
        });
        // A round waits for all mirrors of the source. Without a change, none is needed.
        if untrimmed.is_some() || !compare_offsets(self.own, &groups).await?.is_empty() {
            self.copy_groups(mirrors, &groups).await?;
        }
        untrimmed.map_or(Ok(()), |(_, name, _)| {
            Err(Obstacle::retriable(format_args!(
                "{name} has not followed the last trim of its source"
            )))
        })
    }

    /// The groups of the source, with the login of the operator.
    async fn read_groups(
        &self,
        mirrors: Vec<&MirrorDescription>,
    ) -> Result<Vec<GroupOffsets>, Obstacle> {
        let listed = self.own.client().admin().list_groups(&[], &[]).await?;
        let known: Vec<_> = listed.into_iter().map(|listing| listing.group).collect();
        let filter = GroupFilter::new(mirrors.into_iter().map(|mirror| &mirror.source))?;
        let groups = self.source.groups(&filter, &known, true).await?;
        // Its next commits would be replaced with their older copies.
        match groups
            .iter()
            .find(|group| group.is_running && !group.is_empty() && self.reverse_as.is_some())
        {
            Some(group) => Err(Obstacle::retriable(format_args!(
                "group {:?} still runs at the source; stop it before the source becomes a mirror",
                group.id
            ))),
            None => Ok(groups),
        }
    }

    /// Has the brokers copy the offsets, and checks the result. Returns the offsets that are further here.
    async fn copy_groups(
        &self,
        mirrors: &[MirrorDescription],
        groups: &[GroupOffsets],
    ) -> Result<Vec<OtherOffset>, Obstacle> {
        let request = ManageMirrorsRequest {
            action: MirrorAction::Sync,
            topics: following(mirrors),
            groups: groups.iter().map(|group| group.id.clone()).collect(),
            ..Default::default()
        };
        if let Some(error) =
            first_error(&self.own.client().admin().manage_mirrors(None, &request).await?.findings)
        {
            return Err(Obstacle::retriable(error));
        }
        let others = compare_offsets(self.own, groups).await?;
        match others.iter().find(|other| other.is_behind()) {
            Some(behind) => Err(Obstacle::retriable(format_args!(
                "{behind}; if the group has committed here, run varve group offset-delete for this topic; \
                 otherwise allow the user of the brokers Describe on the group at the source"
            ))),
            None => Ok(others),
        }
    }

    /// Copies the offsets while writes continue, and notes the groups that would not continue where they are
    /// at the source.
    async fn check_groups(
        &self,
        mirrors: &[MirrorDescription],
    ) -> Result<Vec<GroupOffsets>, Obstacle> {
        let groups = self.read_groups(unpromoted(mirrors)).await?;
        let mut others = self.copy_groups(mirrors, &groups).await?;
        if !others.is_empty() {
            // The copy of a running group can be newer than what was read above.
            let later = self.read_groups(unpromoted(mirrors)).await?;
            others.retain(|other| other.is_ahead_of(&later));
        }
        let running: BTreeSet<_> = groups
            .iter()
            .filter(|group| group.is_running && !group.is_empty())
            .map(|group| &*group.id)
            .collect();
        others.dedup_by(|other, first| other.group() == first.group());
        let running = running.into_iter().map(|id| Note::RunningGroup(id.to_owned()));
        running.chain(others.into_iter().map(Note::MovedGroup)).for_each(self.on_note);
        Ok(groups)
    }

    async fn note_left_out_groups(&self, mirrors: &[MirrorDescription]) -> Result<(), Obstacle> {
        let filter =
            GroupFilter::new(unpromoted(mirrors).into_iter().map(|mirror| &mirror.source))?;
        if filter.takes_all_groups() {
            return Ok(());
        }
        // The user may have left them out because they cannot be read.
        let groups = self.source.groups(&filter.for_all_groups(), &[], false).await;
        let unread = groups.iter().flatten().find_map(|group| group.offsets.as_ref().err());
        if let Some(failure) = groups.as_ref().err().or(unread) {
            (self.on_note)(Note::UnreadGroups(failure.clone()));
        }
        for group in groups.iter().flatten() {
            if let Some(topic) = filter.left_out_topic(group) {
                (self.on_note)(Note::LeftOutGroup {
                    group: group.id.clone(),
                    topic: topic.to_owned(),
                });
            }
        }
        Ok(())
    }

    /// A mirror must have all records from where it has begun, and what the groups still read.
    async fn check_starts(
        &self,
        mirrors: &[MirrorDescription],
        groups: &[GroupOffsets],
    ) -> Result<(), Obstacle> {
        let missing = self.missing_starts(unpromoted(mirrors)).await?;
        for (_, name, partition) in partitions(mirrors) {
            let missing = missing.get(&name);
            if let Some(missing) =
                missing.filter(|missing| !partition.state.has_begun_at(missing.end))
            {
                return Err(Obstacle::fatal(format_args!(
                    "only the source has the offsets {} to {} of {name}, as after the undo of a trim; trim them there, \
                     or delete the mirror and start it again",
                    missing.start,
                    missing.end.0 - 1
                )));
            }
        }
        for group in groups {
            for (name, committed) in group.offsets.iter().flatten() {
                if missing
                    .get(name)
                    .is_some_and(|missing| missing.contains(&Offset(committed.offset)))
                {
                    return Err(Obstacle::fatal(format_args!(
                        "group {:?} is at offset {} of {name}, before the first record of the mirror; let it read \
                         on at the source, or start the mirror again from its first record",
                        group.id, committed.offset
                    )));
                }
            }
        }
        for (partition, missing) in missing {
            (self.on_note)(Note::EarlierRecords { partition, count: missing.end - missing.start });
        }
        Ok(())
    }

    /// The offsets that the source has before the first ones of these mirrors: after `--from`, or after the undo
    /// of a trim.
    async fn missing_starts(
        &self,
        mirrors: Vec<&MirrorDescription>,
    ) -> Result<BTreeMap<TopicPartition, Range<Offset>>, Obstacle> {
        let names = mirrors.iter().flat_map(|mirror| partitions(std::slice::from_ref(*mirror)));
        let names: Vec<_> = names.map(|(_, name, _)| name).collect();
        // In this order, because a mirror follows the trims of its source.
        let own_starts = self.own.offsets(names.iter().cloned(), OffsetSpec::Earliest).await?;
        if own_starts.len() < names.len() {
            return Err(Obstacle::retriable("a partition has no leader; see varve cluster health"));
        }
        let starts = self.offsets_of(mirrors, Edge::Start).await?;
        let missing = own_starts
            .into_iter()
            .filter_map(|(name, end)| Some((name.clone(), *starts.get(&name)?..end)));
        Ok(missing.filter(|(_, missing)| !missing.is_empty()).collect())
    }

    /// As a mirror, the source would lose the records and the offsets that this cluster lacks, without an undo.
    async fn check_reversal(&self, mirrors: &[MirrorDescription]) -> Result<(), Obstacle> {
        let remaining = self.not_followed(mirrors).await?;
        let promoted = remaining.iter().copied().filter(|mirror| mirror.source.promotion.is_some());
        let groups = self.read_groups(promoted.collect()).await?;
        if let Some(behind) =
            compare_offsets(self.own, &groups).await?.iter().find(|other| other.is_behind())
        {
            return Err(Obstacle::retriable(format_args!("{behind}; see varve mirror offsets")));
        }
        match self.missing_starts(remaining).await?.first_key_value() {
            Some((name, missing)) => Err(Obstacle::fatal(format_args!(
                "only the source has the offsets {} to {} of {name}, and would delete them as a mirror; \
                 trim them there first, or leave out --reverse",
                missing.start,
                missing.end.0 - 1
            ))),
            None => Ok(()),
        }
    }

    /// The source may have more than the cuts after an unclean election here, or if a writer has passed the fence.
    async fn find_stray(
        &self,
        promoted: &[MirrorDescription],
    ) -> Result<Option<Obstacle>, Obstacle> {
        let planned =
            promoted.iter().filter(|mirror| mirror.source.promotion == Some(Promotion::Planned));
        let ends = self.offsets_of(planned.collect(), Edge::LogEnd).await?;
        for (mirror, name, partition) in partitions(promoted) {
            let Some((mut offset, end)) = partition.state.cut_offset().zip(ends.get(&name)) else {
                continue;
            };
            while offset < *end {
                let located = self.source.locate(&[&mirror.name]).await?;
                let leaders = &located.followed(&mirror.source)?.leaders;
                let leader = usize::try_from(name.partition).ok().and_then(|at| leaders.get(at));
                let leader = *leader.ok_or(Failure::Incomplete)?;
                let partition = PartitionIndex(name.partition);
                let position = Position { topic: &mirror.name, partition, leader, offset };
                match scan_for_strays(&self.source.link(leader.broker).await?, position).await? {
                    Scan::NoneBefore(next) if next > offset => offset = next,
                    Scan::NoneBefore(_) => return Err(Failure::Incomplete.into()),
                    Scan::Found(first) => {
                        return Ok(Some(Obstacle::fatal(format_args!(
                            "only the source has the record at offset {first} of {name}"
                        ))));
                    }
                }
            }
        }
        Ok(None)
    }

    /// A promotion is complete only while its source is fenced, and has no later records.
    async fn check_promoted(&self, mirrors: &[MirrorDescription]) -> Result<(), Obstacle> {
        let promoted =
            mirrors.iter().filter(|mirror| mirror.source.promotion == Some(Promotion::Planned));
        let promoted = match self.reverse_as {
            Some(_) => self
                .not_followed(mirrors)
                .await?
                .into_iter()
                .filter(|mirror| mirror.source.promotion.is_some())
                .collect(),
            None => Vec::from_iter(promoted),
        };
        let Some(first) = promoted.first() else { return Ok(()) };
        for (mirror, name, partition) in
            promoted.iter().flat_map(|mirror| partitions(std::slice::from_ref(*mirror)))
        {
            if let Some(fault) = partition
                .fault(&mirror.source)
                .filter(|_| partition.health() == MirrorHealth::Split)
            {
                return Err(Obstacle::fatal(format_args!("{name} is promoted, and {fault}")));
            }
        }
        if !self.sets_fence {
            return Ok(());
        }
        let topics: Vec<_> = promoted.iter().map(|mirror| &*mirror.name).collect();
        let fence = Fence::choose(self.source, &first.name).await?;
        let alternative = match self.reverse_as {
            Some(_) => "",
            None => ", or stop its writers there and use --no-fence",
        };
        fence.is_set(self.source, &topics).await?.then_some(()).ok_or_else(|| {
            Obstacle::retriable(format_args!(
                "a topic is promoted, but its source is not fenced; fence it with {fence}{alternative}"
            ))
        })
    }

    /// The mirrors that the source does not follow yet.
    async fn not_followed<'m>(
        &self,
        mirrors: &'m [MirrorDescription],
    ) -> Result<Vec<&'m MirrorDescription>, Obstacle> {
        let followed = BTreeSet::from_iter(following(&self.source.mirrors().await?.mirrors));
        Ok(mirrors.iter().filter(|mirror| !followed.contains(&mirror.name)).collect())
    }

    /// A topic of the source can follow in place only if it still ends at the cuts.
    async fn check_unchanged(&self, promoted: &[MirrorDescription]) -> Result<(), Obstacle> {
        let remaining = self.not_followed(promoted).await?;
        check_cuts(promoted, &self.offsets_of(remaining, Edge::LogEnd).await?).map_err(|error| {
            Obstacle::fatal(format_args!("{error}; run varve mirror resync at the source"))
        })
    }

    async fn reverse(&self, name: &str, validate_only: bool) -> Result<(), Obstacle> {
        let admin = self.source.client().admin();
        // Any broker can become a leader, so each must reach this cluster.
        let brokers = match validate_only {
            true => self.source.locate(&[]).await?.brokers.into_iter().map(Some).collect(),
            false => vec![None],
        };
        for (broker, topics) in brokers
            .iter()
            .flat_map(|broker| self.topics.chunks(TOPICS_MAX).map(|topics| (*broker, topics)))
        {
            let request = ManageMirrorsRequest {
                action: MirrorAction::Reverse,
                validate_only,
                source: name.to_owned(),
                topics: topics.to_vec(),
                ..Default::default()
            };
            let response = admin.manage_mirrors(broker, &request).await.map_err(Obstacle::from);
            let result = response.and_then(|response| match first_error(&response.findings) {
                Some(error) if validate_only => Err(Obstacle::fatal(error)),
                Some(error) => Err(Obstacle::retriable(error)),
                None => Ok(()),
            });
            result.map_err(|error| error.during("make the source follow"))?;
        }
        Ok(())
    }

    /// For all partitions that the source has of the mirrors that follow.
    async fn source_offsets(
        &self,
        mirrors: &[MirrorDescription],
        edge: Edge,
    ) -> Result<Offsets, Obstacle> {
        self.offsets_of(unpromoted(mirrors), edge).await
    }

    async fn offsets_of(
        &self,
        mirrors: Vec<&MirrorDescription>,
        edge: Edge,
    ) -> Result<Offsets, Obstacle> {
        let names: Vec<_> = mirrors.iter().map(|mirror| &*mirror.name).collect();
        let located = self.source.locate(&names).await?;
        let mut by_leader: BTreeMap<i32, Vec<Position<'_>>> = BTreeMap::new();
        for mirror in mirrors {
            let found = located.followed(&mirror.source);
            let topic = found.map_err(|failure| match failure {
                Failure::Rejected(ErrorCode::UnknownTopicOrPartition) => {
                    Obstacle::retriable(format_args!(
                        "the source has no topic {}; name only the others, or delete it here too",
                        mirror.name
                    ))
                }
                _ => Obstacle::from(failure).during(&format!("find {}", mirror.name)),
            })?;
            if topic.leaders.len() < mirror.partitions.len() {
                return Err(Failure::Incomplete.into());
            }
            for (index, leader) in (0..).zip(&topic.leaders) {
                let position = Position {
                    topic: &mirror.name,
                    partition: PartitionIndex(index),
                    leader: *leader,
                    offset: Offset(0),
                };
                by_leader.entry(leader.broker).or_default().push(position);
            }
        }
        let ask = async |positions: &Vec<Position<'_>>| {
            let broker = positions[0].leader.broker;
            let name = |at: &Position<'_>| TopicPartition::new(at.topic, at.partition.0);
            if broker < 0 {
                return Err(Obstacle::retriable(format_args!(
                    "{} has no leader at the source",
                    name(&positions[0])
                )));
            }
            let offsets = self.source.link(broker).await?.offsets(positions, edge).await?;
            positions
                .iter()
                .zip(offsets)
                .map(|(at, offset)| Ok((name(at), offset?)))
                .collect::<Result<Vec<_>, Obstacle>>()
        };
        let found = join_all(by_leader.values().map(ask))
            .await
            .into_iter()
            .collect::<Result<Vec<_>, _>>()?;
        Ok(found.into_iter().flatten().collect())
    }
}

fn unpromoted(mirrors: &[MirrorDescription]) -> Vec<&MirrorDescription> {
    mirrors.iter().filter(|mirror| mirror.source.promotion.is_none()).collect()
}

fn following(mirrors: &[MirrorDescription]) -> Vec<String> {
    unpromoted(mirrors).into_iter().map(|mirror| mirror.name.clone()).collect()
}

fn partitions(
    mirrors: &[MirrorDescription],
) -> impl Iterator<Item = (&MirrorDescription, TopicPartition, &MirrorPartition)> {
    mirrors.iter().flat_map(|mirror| {
        (0..).zip(&mirror.partitions).map(move |(index, partition)| {
            (mirror, TopicPartition::new(&*mirror.name, index), partition)
        })
    })
}

fn check_health(
    mirror: &MirrorDescription,
    name: &TopicPartition,
    partition: &MirrorPartition,
) -> Result<(), Obstacle> {
    let fault = partition.fault(&mirror.source).map(|fault| format!("{name}: {fault}"));
    match (partition.health(), fault) {
        (MirrorHealth::Paused, _) => {
            Err(Obstacle::fatal(format_args!("{name} is paused; run varve mirror resume")))
        }
        (MirrorHealth::Halted, Some(fault)) => Err(Obstacle::fatal(fault)),
        (_, Some(fault)) => Err(Obstacle::retriable(fault)),
        _ if partition.state.is_unverified() => Err(Obstacle::retriable(format_args!(
            "{name} has copied compacted records, and is not verified yet"
        ))),
        _ => Ok(()),
    }
}

/// An unclean election can take records from a mirror after its last check.
fn check_cuts(promoted: &[MirrorDescription], ends: &Offsets) -> Result<(), Obstacle> {
    let cuts: Offsets = partitions(promoted)
        .filter_map(|(_, name, partition)| Some((name, partition.state.cut_offset()?)))
        .collect();
    match ends.iter().find(|(name, end)| cuts.get(name) != Some(end)) {
        Some((name, _)) if !cuts.contains_key(name) => Err(Obstacle::fatal(format_args!(
            "the source has the partition {name}, which the mirror never had"
        ))),
        Some((name, end)) => Err(Obstacle::fatal(format_args!(
            "the source of {name} ends at offset {end}, which is not its cut"
        ))),
        None => Ok(()),
    }
}

fn check_stable(last_stable: &Offsets, ends: &Offsets) -> Result<(), Obstacle> {
    match last_stable.iter().find(|(name, offset)| ends.get(name).is_some_and(|end| *offset < end))
    {
        Some((name, offset)) => Err(Obstacle::retriable(format_args!(
            "the source has an open transaction or unreplicated records at offset {offset} of {name}; let its \
             producer end the transaction, or abort it"
        ))),
        None => Ok(()),
    }
}

impl fmt::Display for Note {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Waiting(obstacle) => write!(f, "waiting: {obstacle}"),
            Self::Fenced(fence) => write!(f, "fenced the source with {fence}"),
            Self::EarlierRecords { partition, count } => {
                write!(
                    f,
                    "warning: {partition} has begun {count} offsets after the start of its source"
                )
            }
            Self::MovedGroup(offset) => {
                write!(
                    f,
                    "warning: {offset}; it continues from the offset here unless you delete that"
                )
            }
            Self::LeftOutGroup { group, topic } => write!(
                f,
                "warning: group {group:?} has offsets of {topic} that are not copied; before the promotion, \
                 varve mirror resume --groups changes that"
            ),
            Self::UnreadGroups(failure) => write!(
                f,
                "warning: failed to read the groups that --groups leaves out, and whose offsets are not copied: {failure}"
            ),
            Self::RunningGroup(group) => write!(
                f,
                "warning: group {group:?} still runs at the source; after you stop it, wait for its offsets with \
                 varve mirror offsets"
            ),
        }
    }
}
