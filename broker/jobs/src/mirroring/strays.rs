//! Watches the source of promoted topics for records after the cut, until it follows them, or a user
//! forgets them.

use std::collections::{BTreeMap, BTreeSet};

use varve_client::{OffsetSpec, TopicPartition};
use varve_metadata::TopicImage;
use varve_mirror::{Failure, Link, Position, Scan, Source, scan_for_strays};
use varve_protocol::messages::alter_mirrors::MirrorEdit;
use varve_protocol::messages::describe_mirrors::MirrorDescription;
use varve_protocol::mirror::{MirrorCut, Promotion};
use varve_protocol::vocabulary::{Offset, PartitionIndex, TopicIdPartition};
use varve_sabotage::{self as sabotage, Sabotage};

use super::edits::commit_edits;
use super::scope::Mirroring;

#[derive(Debug, Default)]
pub(super) struct Watch {
    /// The source has only markers from the cut to here.
    scanned: BTreeMap<(TopicIdPartition, Offset), Offset>,
}

/// A partition of the source of a promoted topic.
struct Watched<'a> {
    id: TopicIdPartition,
    /// `None` if the mirror never had the partition.
    cut: Option<MirrorCut>,
    /// With the offset of the cut, or 0.
    position: Position<'a>,
}

impl Watch {
    /// Does not need the source if nothing is promoted.
    ///
    /// # Errors
    /// Some partitions are not checked, or the source has records in a partition that the mirror never had.
    pub(super) async fn run(
        &mut self,
        mirroring: &Mirroring,
        source: Result<&Source, Failure>,
        name: &str,
    ) -> Result<(), Failure> {
        let image = mirroring.metadata.image();
        let is_watched =
            |promotion| matches!(promotion, Some(Promotion::Planned | Promotion::Failover));
        let promoted: Vec<_> =
            image.mirrors_of(name).filter(|(_, mirror)| is_watched(mirror.promotion)).collect();
        if promoted.is_empty() {
            return Ok(());
        }
        let source = source?;
        let names: Vec<_> = promoted.iter().map(|(topic, _)| &*topic.name).collect();
        let located = source.locate(&names).await?;
        let found: Vec<_> = promoted.iter().map(|(_, mirror)| located.followed(mirror)).collect();
        let mut watched = Vec::new();
        for ((topic, _), found) in promoted.iter().zip(&found) {
            for (index, leader) in (0..).zip(found.iter().flat_map(|found| &found.leaders)) {
                let id = TopicIdPartition { topic_id: topic.id, partition: PartitionIndex(index) };
                let cut = topic.partition(id.partition).and_then(|partition| partition.mirror?.cut);
                let Some(offset) = cut.map_or(Some(Offset(0)), |cut| cut.offset) else { continue };
                let position = Position {
                    topic: &topic.name,
                    partition: id.partition,
                    leader: *leader,
                    offset,
                };
                watched.push(Watched { id, cut, position });
            }
        }
        let wanted: Vec<_> = watched.iter().map(Watched::name).collect();
        let ends = source.offsets(wanted.into_iter(), OffsetSpec::Latest).await?;

        // This comes after the ends, which may include the copies of this cluster's records.
        let theirs = source.mirrors().await?.mirrors;
        let is_followed = |topic: &TopicImage| follows(&theirs, topic, image.cluster_id());
        let reversed: BTreeSet<_> = promoted
            .iter()
            .filter(|(topic, _)| is_followed(topic))
            .map(|(topic, _)| topic.id)
            .collect();
        let mut edits: Vec<_> =
            reversed.iter().map(|id| MirrorEdit::Reversed { topic_id: *id }).collect();
        let mut result = Ok(());
        for ((topic, _), found) in promoted.iter().zip(found) {
            if let Some(failure) = found.err().filter(|_| !reversed.contains(&topic.id)) {
                result = Err(Failure::Request(format!("{}: {failure}", topic.name)));
            }
        }
        let mut links = BTreeMap::new();
        self.scanned.retain(|(id, _), _| {
            image.partition(id).is_some_and(|partition| partition.mirror.is_some())
        });
        for watched in watched.iter().filter(|watched| !reversed.contains(&watched.id.topic_id)) {
            match self.scan(source, &mut links, watched, ends.get(&watched.name()).copied()).await {
                Ok(edit) => edits.extend(edit),
                Err(failure) => {
                    result = Err(Failure::Request(format!("{}: {failure}", watched.name())))
                }
            }
        }
        commit_edits(mirroring, edits).await.and(result)
    }

    /// `end` is the high watermark of the source.
    async fn scan(
        &mut self,
        source: &Source,
        links: &mut BTreeMap<i32, Result<Link, Failure>>,
        Watched { id, cut, position }: &Watched<'_>,
        end: Option<Offset>,
    ) -> Result<Option<MirrorEdit>, Failure> {
        let end = end.ok_or(Failure::Incomplete)?;
        let key = (*id, position.offset);
        let from = self.scanned.get(&key).copied().unwrap_or(position.offset);
        let scan = match cut.and_then(|cut| cut.strays()) {
            Some(strays) => Scan::Found(strays.start),
            None if end <= from => return Ok(None),
            None => {
                let leader = position.leader.broker;
                if !links.contains_key(&leader) {
                    links.extend([(leader, source.link(leader).await)]);
                }
                let link = links[&leader].as_ref().map_err(Failure::clone)?;
                scan_for_strays(link, Position { offset: from, ..*position }).await?
            }
        };
        match (scan, cut) {
            (Scan::NoneBefore(next), _) => {
                self.scanned.insert(key, next);
                Ok(None)
            }
            (Scan::Found(start), Some(cut)) => {
                let is_new = end > cut.stray_end && !sabotage::is_on(Sabotage::IgnoreStrays);
                Ok(is_new.then(|| MirrorEdit::Strays {
                    topic_id: id.topic_id,
                    partition: id.partition,
                    start,
                    end: end.max(Offset(start.0.saturating_add(1))),
                }))
            }
            (Scan::Found(start), None) => Err(Failure::Request(format!(
                "the source has records at the offsets {start} to {}, and the mirror never had this partition",
                end.0 - 1
            ))),
        }
    }
}

impl Watched<'_> {
    fn name(&self) -> TopicPartition {
        TopicPartition::new(self.position.topic, self.position.partition.0)
    }
}

/// Whether one of the source's mirrors has begun to follow `topic` since its promotion.
fn follows(mirrors: &[MirrorDescription], topic: &TopicImage, cluster_id: &str) -> bool {
    let Ok(index) = mirrors.binary_search_by(|mirror| (*mirror.name).cmp(&topic.name)) else {
        return false;
    };
    let MirrorDescription { source, partitions, .. } = &mirrors[index];
    let first =
        partitions.first().zip(topic.mirror_states().next().and_then(|(_, state)| state.cut));
    source.cluster_id == cluster_id
        && source.topic_id == topic.id
        && first.is_some_and(|(theirs, cut)| theirs.state.first_epoch > cut.epoch)
}
