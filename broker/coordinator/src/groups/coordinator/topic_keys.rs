//! Keeps the offsets of topics apart that have had the same name.
//!
//! An offset belongs to the topic with its ID. The key of its record normally has the name of that
//! topic. But a deleted topic can return, also under another name, and a new one can take its name.
//!
//! Invariant: in a group, all offsets of a topic have the same key, and no other topic uses it.
//!
//! A commit therefore uses the key that its topic already has. For the sake of tools that read the
//! offsets topic, the coordinator moves offsets to the name that their topic has now. Nothing else
//! depends on these moves.

use varve_metadata::{MetadataImage, TopicImage};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::vocabulary::{Now, TopicId};

use super::super::commit::Commit;
use super::super::group::Group;
use super::super::ids::GroupId;
use super::super::offsets::Committed;
use super::super::pending::Pending;
use super::positions::commit_record;
use super::removal::tombstone;
use super::{Coordinator, step};

impl Coordinator {
    /// Replaces the names of the topics in a commit with their keys.
    ///
    /// # Errors
    /// Those of [`Self::topic_key`].
    pub(super) fn choose_keys(&self, commit: &mut Commit) -> Result<(), ErrorCode> {
        for offsets in commit.offsets.chunk_by_mut(|left, right| left.topic_id == right.topic_id) {
            let first = &offsets[0];
            if let Some(key) = self.topic_key(&commit.group_id, &first.topic, first.topic_id)? {
                offsets.iter_mut().for_each(|offset| offset.topic.clone_from(&key));
                // A record with an expiry time has no topic ID.
                commit.retention_ms = None;
            }
        }
        Ok(())
    }

    /// The key for the offsets of a topic, unless it is the name.
    ///
    /// # Errors
    /// COORDINATOR_LOAD_IN_PROGRESS while the offsets move to another key.
    pub(super) fn topic_key(
        &self,
        group_id: &str,
        name: &str,
        id: TopicId,
    ) -> Result<Option<String>, ErrorCode> {
        let group = self.groups.get(group_id);
        if group.is_some_and(|group| group.moving_topics.contains(&id)) {
            return Err(ErrorCode::CoordinatorLoadInProgress);
        }
        if group.is_some_and(|group| group.offsets.id_at(name) == Some(id)) {
            return Ok(None);
        }
        let committed = group.into_iter().flat_map(|group| group.offsets.topics());
        let pending = group.into_iter().flat_map(|group| group.pending_offsets.topics());
        let under_way = self.offsets_under_way(group_id);
        let under_way = under_way.map(|(key, _, committed)| (key.as_str(), committed));
        let mut is_taken = false;
        for (key, committed) in committed.chain(pending).chain(under_way) {
            if committed.topic_id == id {
                return Ok((key != name).then(|| key.to_owned()));
            }
            is_taken |= key == name && committed.topic_id != TopicId::ZERO;
        }
        Ok(is_taken.then(|| unique_key(id)))
    }

    /// Moves the offsets of deleted topics away from their names, and those of other topics to theirs.
    /// Offsets that are in use stay until a later call.
    pub(super) fn move_offsets(&mut self, now: Now) {
        let misplaced: Vec<_> = self
            .groups
            .values()
            .flat_map(|group| misplaced_topics(group, &self.context.image))
            .collect();
        for planned in misplaced {
            if self.may_move(&planned) {
                self.start_move(now, planned);
            }
        }
    }

    fn may_move(&self, Move { group, topic_id, from, to }: &Move) -> bool {
        let known = &self.groups[group];
        let is_affected = |key: &str| key == from || key == to;
        let is_removed = |pending: &Pending| match pending {
            Pending::RemoveOffsets { group: other, offsets: removed, .. }
            | Pending::Commit { group: other, removed, .. } => {
                other == group && removed.iter().any(|(key, _)| is_affected(key))
            }
            _ => false,
        };
        !known.is_dead
            && known.offsets.id_at(to).is_none()
            && !known.pending_offsets.topics().any(|(key, _)| is_affected(key))
            && !self.offsets_under_way(group).any(|(key, ..)| is_affected(key))
            && !self.out.appends.values().any(is_removed)
            // A move must not take the offsets of another topic with it.
            && known.offsets.at(from).all(|(_, old)| [*topic_id, TopicId::ZERO].contains(&old.topic_id))
    }

    fn start_move(&mut self, now: Now, Move { group, topic_id, from, to }: Move) {
        let known = self.groups.get_mut(&group).expect("it has the offsets");
        if !known.moving_topics.insert(topic_id) {
            return;
        }
        let mut records = Vec::new();
        let mut offsets = Vec::new();
        for (partition, old) in known.offsets.at(&from) {
            // A record with an expiry time has no topic ID.
            let committed = Committed { topic_id, expires_at: None, ..old.clone() };
            records.push(commit_record(&group, &to, partition, &committed));
            records.push(tombstone(&group, &from, partition));
            offsets.push((to.clone(), partition, committed));
        }
        let pending = Pending::MoveOffsets { group, topic_id, from, offsets };
        step(&self.context, &mut self.out, now).append(pending, records);
    }

    pub(super) fn on_moved(
        &mut self,
        id: &str,
        topic_id: TopicId,
        from: &str,
        result: Result<Vec<(String, i32, Committed)>, ErrorCode>,
    ) {
        let Some(group) = self.groups.get_mut(id) else { return };
        group.moving_topics.remove(&topic_id);
        for (to, partition, committed) in result.unwrap_or_default() {
            group.offsets.remove(from, partition);
            group.offsets.insert(&to, partition, committed);
        }
        group.recharge();
    }
}

/// The offsets of a topic get another key.
struct Move {
    group: GroupId,
    topic_id: TopicId,
    from: String,
    to: String,
}

fn misplaced_topics(group: &Group, image: &MetadataImage) -> impl Iterator<Item = Move> {
    group.offsets.topics().filter_map(move |(key, committed)| {
        let topic = committed.stored_topic(key, image)?;
        let to = own_key(topic);
        (key != to).then(|| Move {
            group: group.id.clone(),
            topic_id: topic.id,
            from: key.to_owned(),
            to,
        })
    })
}

/// The key that the offsets of a topic should have.
pub(super) fn own_key(topic: &TopicImage) -> String {
    if topic.deleted_by.is_some() { unique_key(topic.id) } else { topic.name.to_string() }
}

/// No topic can have this name.
fn unique_key(id: TopicId) -> String {
    format!("#{:032x}", id.0)
}
