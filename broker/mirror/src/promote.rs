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
use std::time::Duration;

use futures_util::future::join_all;
use varve_client::{OffsetSpec, TopicPartition};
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
use crate::obstacle::{Obstacle, persist};
use crate::source::{Edge, Failure, Position, Source};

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
    /// A group has committed here, and is further than at the source.
    MovedGroup(OtherOffset),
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
    /// This run has changed nothing.
    Checking,
    /// The source may reject records, and the mirrors still follow.
    Fenced,
    /// The topics may be promoted.
    Committing,
    Promoted,
}

/// The groups whose offsets are copied.
#[derive(Default)]
struct Groups {
    at_source: Vec<GroupOffsets>,
    notes: Vec<Note>,
}

/// For each partition of the source.
type Offsets = BTreeMap<TopicPartition, Offset>;

impl Promote<'_> {
    /// Finds what would go wrong before writes stop. Returns the fence that [`Self::run`] would set.
    ///
    /// # Errors
    /// Why it would fail.
    pub async fn check(&self) -> Result<Option<Fence>, Obstacle> {
        let mirrors = self.persist(|| self.describe(self.topics)).await?;
        if let Some(mirror) =
            mirrors.iter().find(|mirror| mirror.source.promotion == Some(Promotion::Failover))
        {
            return Err(Obstacle::lasting(format_args!(
                "{} has failed over, so it may lack records; run `varve mirror resync` at its source",
                mirror.name
            )));
        }
        let names = following(&mirrors);
        let topics: Vec<_> = names.iter().map(String::as_str).collect();
        let mut fence = None;
        if let Some(first) = topics.first() {
            let ends = self.persist(|| self.source_offsets(&mirrors, Edge::LogEnd)).await?;
            if self.sets_fence {
                let choose = async || {
                    let fence = Fence::choose(self.source, first).await?;
                    fence.check(self.source, &topics).await.map(|()| fence)
                };
                fence = Some(
                    self.persist(choose).await.map_err(|error| error.during("plan the fence"))?,
                );
            }
            self.persist(|| self.check_progress(&names, &ends)).await?;
            let groups = self.persist(|| self.copy_groups(&mirrors)).await?;
            self.persist(|| self.check_starts(&mirrors, &groups.at_source)).await?;
        }
        if let Some(name) = self.reverse_as {
            if !topics.is_empty() && fence != Some(Fence::ReadOnly) {
                return Err(Obstacle::lasting(
                    "only a fenced varve cluster can follow its former mirrors",
                ));
            }
            self.persist(|| self.reverse(name, true)).await?;
        }
        Ok(fence)
    }

    /// Returns the mirrors once they take records.
    ///
    /// # Errors
    /// [`PromoteError`].
    pub async fn run(&self) -> Result<Vec<MirrorDescription>, PromoteError> {
        let at = |stage| move |obstacle| PromoteError { stage, obstacle };
        let fence = self.check().await.map_err(at(Stage::Checking))?;
        let mirrors =
            self.persist(|| self.describe(self.topics)).await.map_err(at(Stage::Checking))?;
        let names = following(&mirrors);
        let topics: Vec<_> = names.iter().map(String::as_str).collect();
        let stage = if fence.is_some() { Stage::Fenced } else { Stage::Checking };
        if let Some(fence) = fence {
            let set = self.persist(|| fence.set(self.source, &topics)).await;
            set.map_err(|error| error.during("set the fence")).map_err(at(stage))?;
            (self.on_note)(Note::Fenced(fence));
        }
        if !names.is_empty() {
            let groups = self.persist(|| self.drain(&names, fence)).await.map_err(at(stage))?;
            groups.notes.into_iter().for_each(self.on_note);
        }

        let admin = self.own.client().admin();
        if self.reverse_as.is_some() {
            self.persist(|| self.check_cuts(&mirrors)).await.map_err(at(stage))?;
        }
        let promotion =
            if self.reverse_as.is_some() { Promotion::Reversed } else { Promotion::Planned };
        self.persist(|| commit(&admin, &mirrors, promotion))
            .await
            .map_err(at(Stage::Committing))?;
        let promoted = self.persist(|| with_cuts(&admin, self.topics, |_| false)).await;
        let promoted = promoted.map_err(at(Stage::Promoted))?;
        if let Some(name) = self.reverse_as {
            self.persist(|| self.reverse(name, false)).await.map_err(at(Stage::Promoted))?;
        }
        Ok(promoted)
    }

    async fn persist<T, F: Future<Output = Result<T, Obstacle>>>(
        &self,
        attempt: impl Fn() -> F,
    ) -> Result<T, Obstacle> {
        persist(self.timeout, |obstacle| (self.on_note)(Note::Waiting(obstacle.clone())), attempt)
            .await
    }

    async fn describe(&self, names: &[String]) -> Result<Vec<MirrorDescription>, Obstacle> {
        describe(&self.own.client().admin(), names).await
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
                return Err(Obstacle::passing(format_args!(
                    "{name} is more than {LAG_MS_MAX} ms behind its source; see varve mirror status"
                )));
            }
        }
        check_stable(&self.source_offsets(&mirrors, Edge::LastStable).await?, ends)
    }

    /// One attempt to get all records and offsets of the fenced source.
    async fn drain(&self, names: &[String], fence: Option<Fence>) -> Result<Groups, Obstacle> {
        let mirrors = self.describe(names).await?;
        if sabotage::is_on(Sabotage::PromoteWithoutWaiting) {
            return Ok(Groups::default());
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
            return Err(Obstacle::passing(format_args!(
                "{name} does not end at offset {end} like its source; stop the writers that pass the fence, \
                 and see varve mirror status"
            )));
        }
        let quiet = tokio::time::sleep(if fence == Some(Fence::ReadOnly) {
            Duration::ZERO
        } else {
            QUIET_TIME
        });
        let groups = match sabotage::is_on(Sabotage::PromoteWithoutOffsets) {
            true => Groups::default(),
            false => self.copy_groups(&mirrors).await?,
        };
        quiet.await;
        match self.source_offsets(&mirrors, Edge::LogEnd).await? == ends {
            true => Ok(groups),
            false => Err(Obstacle::passing(
                "the source still takes records; stop the writers that pass the fence",
            )),
        }
    }

    /// Has the brokers copy the offsets, and checks the result with the login of the operator.
    async fn copy_groups(&self, mirrors: &[MirrorDescription]) -> Result<Groups, Obstacle> {
        let mirrors = mirrors.iter().filter(|mirror| mirror.source.promotion.is_none());
        let admin = self.own.client().admin();
        let known: Vec<_> =
            admin.list_groups(&[], &[]).await?.into_iter().map(|listing| listing.group).collect();
        let filter = GroupFilter::new(mirrors.clone().map(|mirror| &mirror.source))?;
        let groups = self.source.groups(&filter, &known, true).await?;
        let request = ManageMirrorsRequest {
            action: MirrorAction::Sync,
            topics: mirrors.map(|mirror| mirror.name.clone()).collect(),
            groups: groups.iter().map(|group| group.id.clone()).collect(),
            ..Default::default()
        };
        if let Some(error) = first_error(&admin.manage_mirrors(None, &request).await?.findings) {
            return Err(Obstacle::passing(error));
        }
        let mut others = compare_offsets(self.own, &groups).await?;
        if let Some(behind) = others.iter().find(|other| other.is_behind()) {
            return Err(Obstacle::passing(format_args!(
                "{behind}; allow the user of the brokers Describe on the group at the source, and delete \
                 offsets that the group has committed here"
            )));
        }
        // The copy of a running group can be newer than what was read above.
        let running: BTreeSet<_> =
            groups.iter().filter(|group| group.is_running).map(|group| &*group.id).collect();
        others.retain(|other| !running.contains(other.group()));
        others.dedup_by(|other, first| other.group() == first.group());
        let running = running.into_iter().map(|id| Note::RunningGroup(id.to_owned()));
        let notes = running.chain(others.into_iter().map(Note::MovedGroup)).collect();
        Ok(Groups { at_source: groups, notes })
    }

    /// A mirror that has begun later than its source must have what the groups still read.
    async fn check_starts(
        &self,
        mirrors: &[MirrorDescription],
        groups: &[GroupOffsets],
    ) -> Result<(), Obstacle> {
        let mut starts = self.source_offsets(mirrors, Edge::Start).await?;
        let own_starts = self.own.offsets(starts.keys().cloned(), OffsetSpec::Earliest).await?;
        if own_starts.len() < starts.len() {
            return Err(Obstacle::passing("a partition has no leader; see varve cluster health"));
        }
        // A mirror can also be ahead for a moment, because it follows the trims of its source.
        let begun: BTreeMap<_, _> =
            partitions(mirrors).map(|(_, name, partition)| (name, partition.state.start)).collect();
        starts.retain(|name, start| {
            *start < own_starts[name] && begun.get(name).is_some_and(|begun| *start < *begun)
        });
        for group in groups {
            for (name, committed) in group.offsets.iter().flatten() {
                if starts
                    .get(name)
                    .is_some_and(|start| (start.0..own_starts[name].0).contains(&committed.offset))
                {
                    return Err(Obstacle::lasting(format_args!(
                        "group {:?} is at offset {} of {name}, before the first record of the mirror; let it read \
                         on at the source, or start the mirror again without --from",
                        group.id, committed.offset
                    )));
                }
            }
        }
        for (partition, start) in starts {
            (self.on_note)(Note::EarlierRecords {
                count: own_starts[&partition] - start,
                partition,
            });
        }
        Ok(())
    }

    /// The source of an earlier promotion can follow only if it still ends at the cuts.
    async fn check_cuts(&self, mirrors: &[MirrorDescription]) -> Result<(), Obstacle> {
        let planned =
            mirrors.iter().filter(|mirror| mirror.source.promotion == Some(Promotion::Planned));
        let planned: Vec<_> = planned.map(|mirror| mirror.name.clone()).collect();
        if planned.is_empty() {
            return Ok(());
        }
        let mirrors = with_cuts(&self.own.client().admin(), &planned, |_| false).await?;
        let ends = self.offsets_of(mirrors.iter().collect(), Edge::LogEnd).await?;
        let cuts: Offsets = partitions(&mirrors)
            .filter_map(|(_, name, partition)| Some((name, partition.state.cut_offset()?)))
            .collect();
        (ends == cuts).then_some(()).ok_or(Obstacle::lasting(
            "the source has changed since the promotion, so it cannot follow in place",
        ))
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
                Some(error) if validate_only => Err(Obstacle::lasting(error)),
                Some(error) => Err(Obstacle::passing(error)),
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
        self.offsets_of(
            mirrors.iter().filter(|mirror| mirror.source.promotion.is_none()).collect(),
            edge,
        )
        .await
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
            let topic = found.map_err(|failure| {
                Obstacle::from(failure).during(&format!("find {}", mirror.name))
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
        let ask = async |(broker, positions): (&i32, &Vec<Position<'_>>)| {
            let name = |at: &Position<'_>| TopicPartition::new(at.topic, at.partition.0);
            if *broker < 0 {
                return Err(Obstacle::passing(format_args!(
                    "{} has no leader at the source",
                    name(&positions[0])
                )));
            }
            let offsets = self.source.link(*broker).await?.offsets(positions, edge).await?;
            positions
                .iter()
                .zip(offsets)
                .map(|(at, offset)| Ok((name(at), offset?)))
                .collect::<Result<Vec<_>, Obstacle>>()
        };
        let found =
            join_all(by_leader.iter().map(ask)).await.into_iter().collect::<Result<Vec<_>, _>>()?;
        Ok(found.into_iter().flatten().collect())
    }
}

fn following(mirrors: &[MirrorDescription]) -> Vec<String> {
    let following = mirrors.iter().filter(|mirror| mirror.source.promotion.is_none());
    following.map(|mirror| mirror.name.clone()).collect()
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
            Err(Obstacle::lasting(format_args!("{name} is paused; run varve mirror resume")))
        }
        (MirrorHealth::Halted, Some(fault)) => Err(Obstacle::lasting(fault)),
        (_, Some(fault)) => Err(Obstacle::passing(fault)),
        _ if partition.state.is_unverified() => Err(Obstacle::passing(format_args!(
            "{name} has copied compacted records, and is not verified yet"
        ))),
        _ => Ok(()),
    }
}

fn check_stable(last_stable: &Offsets, ends: &Offsets) -> Result<(), Obstacle> {
    match last_stable.iter().find(|(name, offset)| ends.get(name).is_some_and(|end| *offset < end))
    {
        Some((name, offset)) => Err(Obstacle::passing(format_args!(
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
                write!(f, "warning: {offset}; it keeps what it has committed here")
            }
            Self::RunningGroup(group) => write!(
                f,
                "warning: group {group:?} still runs at the source; after you stop it, wait for its offsets with \
                 varve mirror offsets"
            ),
        }
    }
}
