//! One round that copies the offsets of groups. [`Awaited`] decides when they are stored.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use varve_client::{OffsetSpec, TopicPartition};
use varve_metadata::{MetadataImage, TopicImage};
use varve_mirror::{Awaited, Failure, GroupFilter, GroupOffsets, Source, Wait};
use varve_net::peers::PrivateLink;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::alter_mirrors::MirrorEdit;
use varve_protocol::messages::copy_offsets::{CopiedGroup, CopiedOffset, CopyResult};
use varve_protocol::messages::list_mirror_ends::MirrorEnds;
use varve_protocol::messages::{
    CopyOffsetsRequest, CopyOffsetsResponse, ListMirrorEndsRequest, ListMirrorEndsResponse,
};
use varve_protocol::mirror::{MirrorState, Promotion};
use varve_protocol::vocabulary::{
    BrokerId, Offset, PartitionIndex, TimestampMs, TopicId, TopicIdPartition,
};
use varve_runtime::clock;

use super::edits::commit_edits;
use crate::broker::Broker;

const POLL_INTERVAL_MIN: Duration = Duration::from_millis(20);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(500);
const LIST_TIMEOUT: Duration = Duration::from_secs(2);
const STORE_TIMEOUT: Duration = Duration::from_secs(10);
/// In one request to a coordinator.
const GROUPS_MAX: usize = 200;

pub(super) struct OffsetRound<'a> {
    pub(super) broker: &'a Broker,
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
    /// The groups that have committed a lower offset here.
    pub(super) conflicts: Vec<String>,
    /// For each group with an offset that is left out, or lowered to the end of its mirror.
    pub(super) inexact: Vec<String>,
}

/// The partitions of the mirrors, as the source had them after the offsets were read.
#[derive(Default)]
struct SourceEnds {
    /// The mirrors whose sources are still the same topics.
    ids: BTreeMap<String, TopicId>,
    ends: BTreeMap<TopicPartition, Offset>,
}

impl OffsetRound<'_> {
    /// Whether no topic takes offsets from this source.
    pub(super) fn is_idle(image: &MetadataImage, name: &str) -> bool {
        mirrors(image, name).next().is_none()
    }

    /// # Errors
    /// Nothing is stored.
    pub(super) async fn run(&self) -> Result<Outcome, Failure> {
        let read_at = self.broker.metadata.now().wall;
        let image = self.broker.metadata.image();
        if Self::is_idle(&image, self.name) {
            return Ok(Outcome::default());
        }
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
        let source_ends = self.read_source_ends(&image).await?;
        drop(image);
        let mut peers = Peers { broker: self.broker, links: BTreeMap::new() };
        let own_ends = self.wait_for_mirrors(&source_ends, &mut peers).await?;

        let mut outcome = Outcome::default();
        let image = self.broker.metadata.image();
        let limits = Limits {
            image: &image,
            source_ends,
            own_ends,
            metadata_bytes_max: self.broker.groups.offset_metadata_bytes_max(),
        };
        let copies =
            groups.into_iter().filter_map(|group| limits.apply(group, &mut outcome)).collect();
        self.store(read_at, copies, &mut peers, &mut outcome).await?;
        Ok(outcome)
    }

    async fn read_source_ends(&self, image: &MetadataImage) -> Result<SourceEnds, Failure> {
        let topics = image
            .mirrors_of(self.name)
            .filter(|(_, source)| source.promotion != Some(Promotion::Reversed));
        let topics: Vec<_> = topics.collect();
        let names: Vec<_> = topics.iter().map(|(topic, _)| &*topic.name).collect();
        let located = self.source.locate(&names).await?;
        let mut ids = BTreeMap::new();
        let mut wanted = Vec::new();
        for (topic, source) in topics {
            let Ok(found) = located.followed(source) else { continue };
            ids.insert(source.topic.clone(), topic.id);
            let is_needed = |state: &MirrorState| {
                state.is_following() || source.promotion == Some(Promotion::Failover)
            };
            let led = topic
                .mirror_states()
                .zip(&found.leaders)
                .filter(|((_, state), leader)| is_needed(state) && leader.broker >= 0);
            wanted.extend(
                led.map(|((name, _), _)| TopicPartition::new(&*topic.name, name.partition.0)),
            );
        }
        let ends = self.source.offsets(wanted.into_iter(), OffsetSpec::Latest).await?;
        Ok(SourceEnds { ids, ends })
    }

    /// A topic that has failed over never gets the later output of the source's groups.
    fn check_failovers(
        &self,
        image: &MetadataImage,
        source_ends: &SourceEnds,
    ) -> Result<(), Failure> {
        let topics = image.mirrors_of(self.name).filter(|(topic, source)| {
            source.promotion == Some(Promotion::Failover)
                && source_ends.ids.get(&*topic.name) == Some(&topic.id)
        });
        for (topic, _) in topics {
            for (id, state) in topic.mirror_states().filter(|(_, state)| state.is_awaited) {
                let name = TopicPartition::new(&*topic.name, id.partition.0);
                if source_ends.ends.get(&name).is_none_or(|end| Some(*end) > state.cut_offset()) {
                    return Err(Failure::Request(format!(
                        "{name} has failed over, and may lack what groups have written; `varve mirror forget` accepts that"
                    )));
                }
            }
        }
        Ok(())
    }

    /// Returns the high watermarks, once the metadata shows for which partitions the round has waited.
    async fn wait_for_mirrors(
        &self,
        source_ends: &SourceEnds,
        peers: &mut Peers<'_>,
    ) -> Result<BTreeMap<TopicIdPartition, MirrorEnds>, Failure> {
        let is_urgent = matches!(self.scope, Scope::Promotion { .. });
        let began_at = clock::monotonic();
        let mut own_ends = BTreeMap::new();
        let mut interval = POLL_INTERVAL_MIN;
        loop {
            for ends in peers.list_ends(self.name).await {
                own_ends.insert(
                    TopicIdPartition { topic_id: ends.topic_id, partition: ends.partition },
                    ends,
                );
            }
            let image = self.broker.metadata.image();
            self.check_failovers(&image, source_ends)?;
            let waited_ms = clock::monotonic() - began_at;
            let mut edits = Vec::new();
            let mut awaited = None;
            for topic in mirrors(&image, self.name) {
                let is_same = source_ends.ids.get(&*topic.name) == Some(&topic.id);
                for (id, state) in topic.mirror_states().filter(|(_, state)| state.is_following()) {
                    let name = TopicPartition::new(&*topic.name, id.partition.0);
                    let source_end = source_ends.ends.get(&name).copied().filter(|_| is_same);
                    let partition = Awaited {
                        is_awaited: state.is_awaited,
                        source_end,
                        own: own_ends.get(&id).copied(),
                    };
                    match partition.choose(waited_ms, is_urgent) {
                        Wait::ForSource => {
                            return Err(Failure::Request(format!(
                                "the source does not return the end of {name}"
                            )));
                        }
                        Wait::ForRecords => awaited = Some(format!("{name} has not caught up")),
                        Wait::ForTransaction => {
                            awaited = Some(format!("{name} has an open transaction"))
                        }
                        wait if (wait == Wait::Reached) == state.is_awaited => {}
                        _ => edits.push(MirrorEdit::Await {
                            topic_id: id.topic_id,
                            partition: id.partition,
                            is_awaited: !state.is_awaited,
                        }),
                    }
                }
            }
            drop(image);
            let Some(awaited) = awaited else {
                return commit_edits(self.broker, edits).await.map(|()| own_ends);
            };
            (self.on_wait)(Failure::Request(awaited));
            tokio::time::sleep(interval).await;
            interval = POLL_INTERVAL_MAX.min(2 * interval);
        }
    }

    async fn store(
        &self,
        read_at: TimestampMs,
        copies: Vec<CopiedGroup>,
        peers: &mut Peers<'_>,
        outcome: &mut Outcome,
    ) -> Result<(), Failure> {
        if !copies.is_empty() {
            let ensured = self.broker.groups.ensure().await;
            ensured.map_err(|code| {
                Failure::Request(format!("this cluster has no offsets topic: {code}"))
            })?;
        }
        let mut by_coordinator: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for group in copies {
            by_coordinator
                .entry(self.broker.groups.coordinator_of(&group.id))
                .or_default()
                .push(group);
        }
        peers.connect(by_coordinator.keys().flatten().copied());
        let peers = &*peers;
        let storing = by_coordinator
            .iter()
            .map(|(coordinator, groups)| peers.store(*coordinator, read_at, groups));
        let results = join_all(storing).await.into_iter().flatten();
        for (CopiedGroup { id, .. }, result) in by_coordinator.values().flatten().zip(results) {
            outcome.conflicts.extend(result.has_conflict.then(|| id.clone()));
            let cause = match result.error {
                ErrorCode::None => continue,
                ErrorCode::GroupIdNotFound => {
                    "a group of another type has its name here".to_owned()
                }
                ErrorCode::NonEmptyGroup => "the share group has members here".to_owned(),
                ErrorCode::PolicyViolation => {
                    "it exceeds groups.groups_max or memory.group_bytes_max".to_owned()
                }
                code => format!("its coordinator here responds with {code}"),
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

/// No copied offset is beyond the records that its partition has of the source.
struct Limits<'a> {
    image: &'a MetadataImage,
    source_ends: SourceEnds,
    own_ends: BTreeMap<TopicIdPartition, MirrorEnds>,
    metadata_bytes_max: usize,
}

impl Limits<'_> {
    fn apply(&self, group: GroupOffsets, outcome: &mut Outcome) -> Option<CopiedGroup> {
        let GroupOffsets { id, is_share, offsets, .. } = group;
        outcome.found.insert(id.clone());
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
        outcome.inexact.extend(inexact);
        (!copies.is_empty()).then_some(CopiedGroup { id, is_share, offsets: copies })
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
    broker: &'a Broker,
    links: BTreeMap<BrokerId, PrivateLink>,
}

impl Peers<'_> {
    fn connect(&mut self, ids: impl Iterator<Item = BrokerId>) {
        let Some(forwarder) = &self.broker.forwarder else { return };
        for id in ids.filter(|id| *id != self.broker.metadata.broker_id()) {
            if !self.links.contains_key(&id) {
                self.links.extend(forwarder.peers().private_link(id).map(|link| (id, link)));
            }
        }
    }

    /// Leaves out the brokers that do not respond.
    async fn list_ends(&mut self, source: &str) -> Vec<MirrorEnds> {
        let image = self.broker.metadata.image();
        let active: Vec<_> =
            image.brokers().filter(|broker| !broker.is_fenced).map(|broker| broker.id).collect();
        self.connect(active.iter().copied());
        let request = ListMirrorEndsRequest { source: source.to_owned() };
        let asking = active
            .iter()
            .filter_map(|id| Some(self.links.get(id)?.request(&request, LIST_TIMEOUT)));
        let responses =
            join_all(asking).await.into_iter().flatten().chain([list_ends(self.broker, &request)]);
        responses.flat_map(|response| response.partitions).collect()
    }

    /// Returns a result for each group.
    async fn store(
        &self,
        coordinator: Option<BrokerId>,
        read_at: TimestampMs,
        groups: &[CopiedGroup],
    ) -> Vec<CopyResult> {
        let mut results = Vec::with_capacity(groups.len());
        for part in groups.chunks(GROUPS_MAX) {
            let request = CopyOffsetsRequest { read_at, groups: part.to_vec() };
            let response = match coordinator.and_then(|id| self.links.get(&id)) {
                Some(link) => link.request(&request, STORE_TIMEOUT).await.ok(),
                None => tokio::time::timeout(STORE_TIMEOUT, store_copies(self.broker, &request))
                    .await
                    .ok(),
            };
            let Some(response) = response else { break };
            assert_eq!(response.groups.len(), part.len(), "each group has a result");
            results.extend(response.groups);
        }
        results.resize(
            groups.len(),
            CopyResult { error: ErrorCode::RequestTimedOut, has_conflict: false },
        );
        results
    }
}

/// On the leaders.
pub(crate) fn list_ends(
    broker: &Broker,
    request: &ListMirrorEndsRequest,
) -> ListMirrorEndsResponse {
    let image = broker.metadata.image();
    let names =
        image.mirrors_of(&request.source).flat_map(|(topic, _)| topic.topic_id_partitions());
    let ends = |name: TopicIdPartition| {
        let handle = broker.partitions.get(&name).filter(|handle| handle.is_leader())?;
        // After a promotion, these positions include local records.
        let last_stable = handle.last_stable_offset();
        let progress = broker.mirrors.progress(&handle);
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
pub(crate) async fn store_copies(
    broker: &Broker,
    request: &CopyOffsetsRequest,
) -> CopyOffsetsResponse {
    let store =
        async |group| match broker.with_lease(broker.groups.copy(request.read_at, group)).await {
            Ok(has_conflict) => CopyResult { error: ErrorCode::None, has_conflict },
            Err(error) => CopyResult { error, has_conflict: false },
        };
    CopyOffsetsResponse { groups: join_all(request.groups.iter().map(store)).await }
}
