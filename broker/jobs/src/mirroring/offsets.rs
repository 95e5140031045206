//! One round that copies the offsets of groups. [`Awaited`] decides when they are stored.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use varve_client::{OffsetSpec, TopicPartition};
use varve_metadata::{MetadataImage, TopicImage};
use varve_mirror::{Awaited, Failure, GroupFilter, GroupOffsets, LocatedTopic, Source, Wait};
use varve_net::peers::PrivateLink;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::alter_mirrors::MirrorEdit;
use varve_protocol::messages::copy_offsets::{CopiedGroup, CopiedOffset, CopyResult, OwnOffsets};
use varve_protocol::messages::list_mirror_ends::MirrorEnds;
use varve_protocol::messages::{
    CopyOffsetsRequest, CopyOffsetsResponse, ListMirrorEndsRequest, ListMirrorEndsResponse,
};
use varve_protocol::mirror::Promotion;
use varve_protocol::vocabulary::{BrokerId, Offset, PartitionIndex, TopicId, TopicIdPartition};
use varve_runtime::clock;

use super::edits::commit_edits;
use super::scope::Mirroring;
use super::starts::apply_rules;

const POLL_INTERVAL_MIN: Duration = Duration::from_millis(20);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(500);
const END_CHECK_INTERVAL_MS: i64 = 10_000;
const LIST_TIMEOUT: Duration = Duration::from_secs(2);
const STORE_TIMEOUT: Duration = Duration::from_secs(10);
/// In one request to a coordinator.
const GROUPS_MAX: usize = 200;

pub(super) struct OffsetRound<'a> {
    pub(super) mirroring: &'a Mirroring,
    pub(super) source: &'a Source,
    /// Of the source.
    pub(super) name: &'a str,
    pub(super) scope: Scope<'a>,
    /// Gets what the round waits for.
    pub(super) on_wait: &'a (dyn Fn(Failure) + Sync),
}

/// Which offsets a round copies. It always waits for all mirrors of the source.
#[derive(Clone, Copy)]
pub(super) enum Scope<'a> {
    All,
    Groups(&'a [String]),
    /// The source is asked for the `expected` groups even if it does not list them.
    Promotion {
        topics: &'a [String],
        expected: &'a [String],
    },
}

#[derive(Debug, Default)]
pub(super) struct Outcome {
    /// The groups that the source has offsets of.
    pub(super) found: BTreeSet<String>,
    /// One for each group that is not stored.
    pub(super) failures: Vec<Failure>,
    /// Whether one of those is due to either cluster, and not to the group or its rights.
    pub(super) has_fault: bool,
    /// The groups that have committed a lower offset here.
    pub(super) conflicts: Vec<String>,
    /// For each group with an offset that is left out, lowered to the end of its mirror, or further here.
    pub(super) inexact: Vec<String>,
}

/// The partitions of the mirrors, as the source had them after the offsets were read.
#[derive(Default)]
struct SourceEnds {
    /// The mirrors whose sources are still the same topics.
    ids: BTreeMap<String, TopicId>,
    ends: BTreeMap<TopicPartition, Offset>,
    /// The value of `MirroringState::requested_rounds` before the source was asked.
    requested_rounds: u64,
}

type OwnEnds = BTreeMap<TopicIdPartition, MirrorEnds>;

enum Decision {
    /// After these edits, which name the partitions that later rounds wait for.
    Store(Vec<MirrorEdit>),
    Wait(TopicPartition, Wait),
}

impl OffsetRound<'_> {
    /// Whether no topic takes offsets from this source.
    pub(super) fn is_idle(image: &MetadataImage, name: &str) -> bool {
        mirrors(image, name).next().is_none()
    }

    /// Run it only within a term of the controller, because a successor may wait for further partitions.
    ///
    /// # Errors
    /// Nothing is stored.
    pub(super) async fn run(&self) -> Result<Outcome, Failure> {
        let read_at = self.mirroring.metadata.now().wall;
        let image = self.mirroring.metadata.image();
        if Self::is_idle(&image, self.name) {
            return Ok(Outcome::default());
        }
        // The groups have passed these records before their offsets are read.
        let source_starts = self.read_source_starts(&image).await?;
        let sources = mirrors(&image, self.name).filter_map(|topic| topic.source.as_deref());
        let groups = match self.scope {
            Scope::All => self.source.groups(&GroupFilter::new(sources)?, &[], false).await?,
            Scope::Groups(ids) => {
                self.source.groups(&GroupFilter::new(sources)?.only(ids), ids, true).await?
            }
            Scope::Promotion { topics, expected } => {
                let topics = BTreeSet::from_iter(topics);
                let filter =
                    GroupFilter::new(sources.filter(|source| topics.contains(&source.topic)))?;
                self.source.groups(&filter, expected, true).await?
            }
        };
        drop(image);
        // The groups may have written to new topics. The other rounds report a failure.
        let _ = apply_rules(self.mirroring, Ok(self.source), self.name).await;
        let source_ends = self.read_source_ends(&self.mirroring.metadata.image()).await?;
        let mut peers = Peers { mirroring: self.mirroring, links: BTreeMap::new() };
        let own_ends = self.wait_for_mirrors(&source_ends, &mut peers).await?;

        let mut outcome = Outcome::default();
        let image = self.mirroring.metadata.image();
        let complete_topics = match self.scope {
            Scope::Promotion { topics, .. } => {
                topics.iter().filter_map(|name| source_ends.ids.get(name).copied()).collect()
            }
            Scope::All | Scope::Groups(_) => Vec::new(),
        };
        let limits = Limits {
            is_complete: !complete_topics.is_empty(),
            image: &image,
            source_ends,
            own_ends,
            metadata_bytes_max: self.mirroring.groups.offset_metadata_bytes_max(),
        };
        let copies =
            groups.into_iter().filter_map(|group| limits.apply(group, &mut outcome)).collect();
        let request = CopyOffsetsRequest { read_at, complete_topics, groups: Vec::new() };
        self.store(&request, copies, &mut peers, &mut outcome).await?;
        if outcome.failures.is_empty() {
            let trims = source_starts.iter().filter_map(|(name, start)| limits.trim(name, *start));
            commit_edits(self.mirroring, trims.collect()).await?;
        }
        Ok(outcome)
    }

    /// For the topics of which the round copies all offsets.
    async fn read_source_starts(
        &self,
        image: &MetadataImage,
    ) -> Result<BTreeMap<TopicPartition, Offset>, Failure> {
        let mut topics: Vec<_> = image.mirrors_of(self.name).collect();
        match self.scope {
            Scope::All => {}
            Scope::Groups(_) => return Ok(BTreeMap::new()),
            Scope::Promotion { topics: promoted, .. } => {
                let promoted = BTreeSet::from_iter(promoted);
                topics.retain(|(_, source)| promoted.contains(&source.topic));
            }
        }
        let names: Vec<_> = topics.iter().map(|(topic, _)| &*topic.name).collect();
        let located = self.source.locate(&names).await?;
        let mut wanted = Vec::new();
        for (topic, source) in topics {
            wanted.extend(located.followed(source).into_iter().flat_map(|found| led(topic, found)));
        }
        self.source.offsets(wanted.into_iter(), OffsetSpec::Earliest).await
    }

    async fn read_source_ends(&self, image: &MetadataImage) -> Result<SourceEnds, Failure> {
        let requested_rounds = *self.mirroring.state.requested_rounds.lock().await;
        let topics: Vec<_> = image.mirrors_of(self.name).collect();
        let names: Vec<_> = topics.iter().map(|(topic, _)| &*topic.name).collect();
        let located = self.source.locate(&names).await?;
        let mut ids = BTreeMap::new();
        let mut wanted = Vec::new();
        for (topic, source) in topics {
            let Ok(found) = located.followed(source) else { continue };
            let is_following = topic.mirror_states().any(|(_, state)| state.is_following());
            if is_following && found.leaders.len() > topic.partitions.len() {
                return Err(Failure::Request(format!(
                    "{} lacks new partitions of its source",
                    topic.name
                )));
            }
            ids.insert(source.topic.clone(), topic.id);
            wanted.extend(led(topic, found));
        }
        let ends = self.source.offsets(wanted.into_iter(), OffsetSpec::Latest).await?;
        Ok(SourceEnds { ids, ends, requested_rounds })
    }

    /// Returns the positions of the mirrors, once the offsets may be stored.
    async fn wait_for_mirrors(
        &self,
        source_ends: &SourceEnds,
        peers: &mut Peers<'_>,
    ) -> Result<OwnEnds, Failure> {
        let began_at = clock::monotonic();
        let mut checked_at = began_at;
        let mut own_ends = OwnEnds::new();
        let mut interval = POLL_INTERVAL_MIN;
        loop {
            for ends in peers.list_ends(self.name).await {
                own_ends.insert(
                    TopicIdPartition { topic_id: ends.topic_id, partition: ends.partition },
                    ends,
                );
            }
            let mut requested_rounds = self.mirroring.state.requested_rounds.lock().await;
            let now = clock::monotonic();
            let decision =
                self.decide(source_ends, &own_ends, now - began_at, &mut requested_rounds);
            let (name, wait) = match decision? {
                Decision::Store(edits) => {
                    return commit_edits(self.mirroring, edits).await.map(|()| own_ends);
                }
                Decision::Wait(name, wait) => (name, wait),
            };
            drop(requested_rounds);
            let cause = if wait == Wait::ForTransaction {
                "has an open transaction"
            } else {
                "has not caught up"
            };
            (self.on_wait)(Failure::Request(format!(
                "{name} {cause}; wait for it, or pause its mirror"
            )));
            // After an unclean election, the mirror may never reach the former end.
            if now - checked_at >= END_CHECK_INTERVAL_MS {
                checked_at = now;
                let ends =
                    self.source.offsets([name.clone()].into_iter(), OffsetSpec::Latest).await?;
                if ends.get(&name) < source_ends.ends.get(&name) {
                    return Err(Failure::Request(format!(
                        "the source no longer has the end of {name}"
                    )));
                }
            }
            tokio::time::sleep(interval).await;
            interval = POLL_INTERVAL_MAX.min(2 * interval);
        }
    }

    fn decide(
        &self,
        source_ends: &SourceEnds,
        own_ends: &OwnEnds,
        waited_ms: i64,
        requested_rounds: &mut u64,
    ) -> Result<Decision, Failure> {
        // A requested round can store later offsets without a partition, while a periodic one waits.
        let has_latest_ends = match self.scope {
            Scope::All => *requested_rounds == source_ends.requested_rounds,
            Scope::Groups(_) | Scope::Promotion { .. } => {
                *requested_rounds += 1;
                false
            }
        };
        let image = self.mirroring.metadata.image();
        let mut edits = Vec::new();
        for (topic, _) in image.mirrors_of(self.name) {
            let is_same = source_ends.ids.get(&*topic.name) == Some(&topic.id);
            for (id, state) in
                topic.mirror_states().filter(|(_, state)| state.is_following() || state.is_awaited)
            {
                let name = TopicPartition::new(&*topic.name, id.partition.0);
                let source_end = source_ends.ends.get(&name).copied().filter(|_| is_same);
                // It never gets the later output of the source's groups.
                if state.cut.is_some() {
                    if source_end.is_some_and(|end| Some(end) <= state.cut_offset()) {
                        continue;
                    }
                    return Err(Failure::Request(format!(
                        "{name} has failed over, and may lack what groups have written; `varve mirror forget`, or `resync` at the source, accepts that"
                    )));
                }
                let partition = Awaited {
                    is_awaited: state.is_awaited,
                    source_end,
                    own: own_ends.get(&id).copied(),
                };
                match partition.choose(waited_ms) {
                    Wait::ForSource => {
                        return Err(Failure::Request(format!(
                            "the source does not return the end of {name}"
                        )));
                    }
                    wait @ (Wait::ForRecords | Wait::ForTransaction) => {
                        return Ok(Decision::Wait(name, wait));
                    }
                    Wait::Reached if !state.is_awaited && has_latest_ends => {
                        edits.push(MirrorEdit::Await {
                            topic_id: id.topic_id,
                            partition: id.partition,
                        });
                    }
                    Wait::Reached | Wait::LeftOut => {}
                }
            }
        }
        Ok(Decision::Store(edits))
    }

    async fn store(
        &self,
        request: &CopyOffsetsRequest,
        copies: Vec<CopiedGroup>,
        peers: &mut Peers<'_>,
        outcome: &mut Outcome,
    ) -> Result<(), Failure> {
        if !copies.is_empty() {
            let ensured = self.mirroring.groups.ensure().await;
            ensured.map_err(|code| {
                Failure::Request(format!("this cluster has no offsets topic: {code}"))
            })?;
        }
        let mut by_coordinator: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for group in copies {
            by_coordinator
                .entry(self.mirroring.groups.coordinator_of(&group.id))
                .or_default()
                .push(group);
        }
        peers.connect(by_coordinator.keys().flatten().copied());
        let peers = &*peers;
        let storing = by_coordinator
            .iter()
            .map(|(coordinator, groups)| peers.store(*coordinator, request, groups));
        let results = join_all(storing).await.into_iter().flatten();
        for (CopiedGroup { id, .. }, result) in by_coordinator.values().flatten().zip(results) {
            match result.own_offsets {
                OwnOffsets::Equal => {}
                OwnOffsets::Ahead => outcome.inexact.push(format!(
                    "group {id:?} has committed here, and is further than at the source; no copy replaces its own offsets, so keep them or delete them"
                )),
                OwnOffsets::Behind => outcome.conflicts.push(id.clone()),
            }
            let cause = match result.error {
                ErrorCode::None => continue,
                ErrorCode::GroupIdNotFound => {
                    "a group of another type has its name here".to_owned()
                }
                ErrorCode::NonEmptyGroup => "the share group has members here".to_owned(),
                ErrorCode::PolicyViolation => {
                    "it exceeds groups.groups_max or memory.group_bytes_max".to_owned()
                }
                code => {
                    outcome.has_fault = true;
                    format!("its coordinator here responds with {code}")
                }
            };
            outcome.failures.push(Failure::Request(format!("group {id:?}: {cause}")));
        }
        Ok(())
    }
}

/// The topics that take offsets. After a failover, the groups of the source have read what is lost.
fn mirrors<'a>(image: &'a MetadataImage, name: &'a str) -> impl Iterator<Item = &'a TopicImage> {
    let taking = image
        .mirrors_of(name)
        .filter(|(_, source)| matches!(source.promotion, None | Some(Promotion::Planned)));
    taking.map(|(topic, _)| &**topic)
}

/// The partitions that matter to a round, and have a leader at the source.
fn led(topic: &TopicImage, found: &LocatedTopic) -> impl Iterator<Item = TopicPartition> {
    let led = topic.mirror_states().zip(&found.leaders).filter(|((_, state), leader)| {
        (state.is_following() || state.is_awaited) && leader.broker >= 0
    });
    led.map(|((name, _), _)| TopicPartition::new(&*topic.name, name.partition.0))
}

/// No copied offset is beyond the records that its partition has of the source.
struct Limits<'a> {
    /// Whether the coordinators remove the copies that a group lacks.
    is_complete: bool,
    image: &'a MetadataImage,
    source_ends: SourceEnds,
    own_ends: OwnEnds,
    metadata_bytes_max: usize,
}

impl Limits<'_> {
    fn apply(&self, group: GroupOffsets, outcome: &mut Outcome) -> Option<CopiedGroup> {
        let GroupOffsets { id, is_share, offsets, .. } = group;
        if !offsets.as_ref().is_ok_and(BTreeMap::is_empty) {
            outcome.found.insert(id.clone());
        }
        let denial = Failure::Rejected(ErrorCode::GroupAuthorizationFailed);
        outcome.has_fault |= offsets.as_ref().is_err_and(|failure| *failure != denial);
        let offsets = offsets.and_then(|offsets| {
            match offsets
                .values()
                .any(|committed| committed.metadata.len() > self.metadata_bytes_max)
            {
                true => Err(Failure::Request(
                    "its metadata exceeds groups.offset_metadata_bytes_max".to_owned(),
                )),
                false => Ok(offsets),
            }
        });
        let offsets = offsets
            .map_err(|failure| {
                outcome.failures.push(Failure::Request(format!("group {id:?}: {failure}")))
            })
            .ok()?;
        let mut copies = Vec::with_capacity(offsets.len());
        let mut inexact = None;
        for (name, committed) in offsets {
            let Some((topic_id, end, is_complete)) = self.end_of(&name) else {
                inexact = Some(format!(
                    "{name} is halted, paused or offline, and takes no offset of group {id:?}"
                ));
                continue;
            };
            if committed.offset > end.0 && !is_complete {
                inexact = Some(format!(
                    "{name} has not reached the offset {} of group {id:?}",
                    committed.offset
                ));
            }
            let offset = end.min(Offset(committed.offset));
            copies.push(CopiedOffset {
                topic_id,
                partition: PartitionIndex(name.partition),
                offset,
                metadata: committed.metadata,
            });
        }
        if let Some(inexact) = inexact.take_if(|_| self.is_complete) {
            outcome.failures.push(Failure::Request(inexact));
            return None;
        }
        outcome.inexact.extend(inexact);
        (self.is_complete || !copies.is_empty()).then_some(CopiedGroup {
            id,
            is_share,
            offsets: copies,
        })
    }

    /// Lets a partition follow the trims of its source up to `start`, unless that is its limit already.
    fn trim(&self, name: &TopicPartition, start: Offset) -> Option<MirrorEdit> {
        let (topic_id, own_end, _) = self.end_of(name)?;
        let partition = PartitionIndex(name.partition);
        let state = self.image.partition(&TopicIdPartition { topic_id, partition })?.mirror?;
        let end = start.min(own_end);
        (end != state.trim_end).then_some(MirrorEdit::AllowTrim { topic_id, partition, end })
    }

    /// Also returns whether the partition has all that it can get.
    fn end_of(&self, name: &TopicPartition) -> Option<(TopicId, Offset, bool)> {
        let topic_id = *self.source_ends.ids.get(&*name.topic)?;
        let id = TopicIdPartition { topic_id, partition: PartitionIndex(name.partition) };
        let state = self.image.partition(&id)?.mirror?;
        match self.image.topic_by_id(topic_id)?.source.as_ref()?.promotion {
            None => {
                let end = self.own_ends.get(&id).filter(|_| state.is_following())?.high_watermark;
                Some((topic_id, end, end >= *self.source_ends.ends.get(name)?))
            }
            Some(Promotion::Planned) => Some((topic_id, state.cut_offset()?, true)),
            // The round may not have waited for it.
            Some(Promotion::Failover | Promotion::Reversed) => None,
        }
    }
}

/// The other brokers. A round has its own connections, because its requests wait for appends.
struct Peers<'a> {
    mirroring: &'a Mirroring,
    links: BTreeMap<BrokerId, PrivateLink>,
}

impl Peers<'_> {
    fn connect(&mut self, ids: impl Iterator<Item = BrokerId>) {
        let Some(peers) = self.mirroring.controller.peers() else { return };
        for id in ids.filter(|id| *id != self.mirroring.metadata.broker_id()) {
            if !self.links.contains_key(&id) {
                self.links.extend(peers.private_link(id).map(|link| (id, link)));
            }
        }
    }

    /// Leaves out the brokers that do not respond.
    async fn list_ends(&mut self, source: &str) -> Vec<MirrorEnds> {
        let image = self.mirroring.metadata.image();
        let active: Vec<_> =
            image.brokers().filter(|known| !known.is_fenced).map(|known| known.id).collect();
        self.connect(active.iter().copied());
        let request = ListMirrorEndsRequest { source: source.to_owned() };
        let asking = active
            .iter()
            .filter_map(|id| Some(self.links.get(id)?.request(&request, LIST_TIMEOUT)));
        let responses = join_all(asking)
            .await
            .into_iter()
            .flatten()
            .chain([list_ends(self.mirroring, &request)]);
        responses.flat_map(|response| response.partitions).collect()
    }

    /// Returns a result for each group.
    async fn store(
        &self,
        coordinator: Option<BrokerId>,
        request: &CopyOffsetsRequest,
        groups: &[CopiedGroup],
    ) -> Vec<CopyResult> {
        let mut results = Vec::with_capacity(groups.len());
        for part in groups.chunks(GROUPS_MAX) {
            let request = CopyOffsetsRequest { groups: part.to_vec(), ..request.clone() };
            let response = match coordinator.and_then(|id| self.links.get(&id)) {
                Some(link) => link.request(&request, STORE_TIMEOUT).await.ok(),
                None => tokio::time::timeout(STORE_TIMEOUT, store_copies(self.mirroring, &request))
                    .await
                    .ok(),
            };
            let Some(response) = response.filter(|response| response.groups.len() == part.len())
            else {
                break;
            };
            results.extend(response.groups);
        }
        results.resize(
            groups.len(),
            CopyResult { error: ErrorCode::RequestTimedOut, ..Default::default() },
        );
        results
    }
}

/// On the leaders.
pub fn list_ends(mirroring: &Mirroring, request: &ListMirrorEndsRequest) -> ListMirrorEndsResponse {
    let image = mirroring.metadata.image();
    let names =
        image.mirrors_of(&request.source).flat_map(|(topic, _)| topic.topic_id_partitions());
    let ends = |name: TopicIdPartition| {
        let handle = mirroring.partitions.get(&name).filter(|handle| handle.is_leader())?;
        // After a promotion, these positions include local records.
        let last_stable = handle.last_stable_offset();
        let progress = mirroring.progress(&handle);
        handle.mirror()?.is_following().then_some(MirrorEnds {
            topic_id: name.topic_id,
            partition: name.partition,
            last_stable,
            high_watermark: progress.end,
            lag_ms: progress.lag_ms,
        })
    };
    ListMirrorEndsResponse { partitions: names.filter_map(ends).collect() }
}

/// On the coordinators.
pub async fn store_copies(
    mirroring: &Mirroring,
    request: &CopyOffsetsRequest,
) -> CopyOffsetsResponse {
    let store =
        async |group| match mirroring.lease.guard(mirroring.groups.copy(request, group)).await {
            Ok(own_offsets) => CopyResult { error: ErrorCode::None, own_offsets },
            Err(error) => CopyResult { error, ..Default::default() },
        };
    CopyOffsetsResponse { groups: join_all(request.groups.iter().map(store)).await }
}
