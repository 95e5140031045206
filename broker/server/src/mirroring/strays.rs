//! Watches the source of promoted topics for records after the cut, until a user forgets them.

use std::collections::BTreeMap;

use varve_client::{OffsetSpec, TopicPartition};
use varve_mirror::{Failure, Link, Position, Scan, Source, scan_for_strays};
use varve_protocol::messages::alter_mirrors::MirrorEdit;
use varve_protocol::mirror::{MirrorCut, Promotion};
use varve_protocol::vocabulary::{Offset, TopicIdPartition};

use super::edits::commit_edits;
use crate::broker::Broker;

#[derive(Debug, Default)]
pub(super) struct Watch {
    /// The source has only markers from the cut to here.
    scanned: BTreeMap<(TopicIdPartition, Offset), Offset>,
}

/// A promoted partition whose source still has the topic.
struct Watched<'a> {
    id: TopicIdPartition,
    cut: MirrorCut,
    /// With the offset of the cut.
    position: Position<'a>,
}

impl Watch {
    /// Does not need the source if nothing is promoted.
    ///
    /// # Errors
    /// Some partitions are not checked.
    pub(super) async fn run(
        &mut self,
        broker: &Broker,
        source: Result<&Source, Failure>,
        name: &str,
    ) -> Result<(), Failure> {
        let image = broker.metadata.image();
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
        let mut result = Ok(());
        let mut edits = Vec::new();
        let mut watched = Vec::new();
        for (topic, mirror) in promoted {
            match located.followed(mirror) {
                Ok(found) => watched.extend(topic.mirror_states().zip(&found.leaders).filter_map(
                    |((id, state), leader)| {
                        let position = Position {
                            topic: &topic.name,
                            partition: id.partition,
                            leader: *leader,
                            offset: state.cut_offset()?,
                        };
                        Some(Watched { id, cut: state.cut?, position })
                    },
                )),
                Err(Failure::OtherTopic) if mirror.promotion == Some(Promotion::Failover) => {
                    edits.push(MirrorEdit::Resynced { topic_id: topic.id });
                }
                Err(failure) => result = Err(failure),
            }
        }
        let scanned = self.scan(source, &watched, &mut edits).await;
        commit_edits(broker, edits).await.and(scanned).and(result)
    }

    async fn scan(
        &mut self,
        source: &Source,
        watched: &[Watched<'_>],
        edits: &mut Vec<MirrorEdit>,
    ) -> Result<(), Failure> {
        let name = |at: &Position<'_>| TopicPartition::new(at.topic, at.partition.0);
        let wanted: Vec<_> = watched.iter().map(|watched| name(&watched.position)).collect();
        let ends = source.offsets(wanted.into_iter(), OffsetSpec::Latest).await?;
        let mut links: BTreeMap<i32, Link> = BTreeMap::new();
        let known = std::mem::take(&mut self.scanned);
        let mut result = Ok(());
        for Watched { id, cut, position } in watched {
            let Some(end) = ends.get(&name(position)).copied() else {
                result = Err(Failure::Request(format!(
                    "the source does not return the end of {}",
                    name(position)
                )));
                continue;
            };
            let key = (*id, position.offset);
            let from = known.get(&key).copied().unwrap_or(position.offset);
            let scan = match cut.strays() {
                Some(strays) => Scan::Found(strays.start),
                None if end <= from => Scan::NoneBefore(from),
                None => {
                    let broker = position.leader.broker;
                    if !links.contains_key(&broker) {
                        links.insert(broker, source.link(broker).await?);
                    }
                    scan_for_strays(&links[&broker], Position { offset: from, ..*position }).await?
                }
            };
            match scan {
                Scan::NoneBefore(next) => drop(self.scanned.insert(key, next)),
                Scan::Found(start) if end > cut.stray_end => {
                    let end = end.max(Offset(start.0.saturating_add(1)));
                    edits.push(MirrorEdit::Strays {
                        topic_id: id.topic_id,
                        partition: id.partition,
                        start,
                        end,
                    });
                }
                Scan::Found(_) => {}
            }
        }
        result
    }
}
