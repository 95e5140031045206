//! The limit for the bytes of all groups. At the limit, groups keep working, but cannot grow.

use varve_protocol::error_code::ErrorCode;
use varve_protocol::vocabulary::Now;

use super::super::commit::Commit;
use super::super::group::Group;
use super::super::join::Join;
use super::super::member::{Member, Protocol};
use super::super::pending::Pending;
use super::super::sync::Sync;
use super::Coordinator;

/// The memory of a group, a member, a protocol and an offset, without their texts.
const GROUP_BYTES: usize = 1_024;
const MEMBER_BYTES: usize = 1_024;
const PROTOCOL_BYTES: usize = 128;
const OFFSET_BYTES: usize = 128;
/// Limits the records of whole groups that wait for the log, beyond one for each group.
const UNWRITTEN_BYTES_MAX: usize = 1 << 20;

impl Coordinator {
    pub(super) fn reserve_for_join(&mut self, now: Now, join: &Join) -> Result<(), ErrorCode> {
        let group = self.groups.get(join.group_id.as_str());
        group.map_or(Ok(()), |group| self.check_unwritten(group))?;
        let known = group.and_then(|group| {
            let replaced = join.instance_id.as_ref().and_then(|id| group.static_members.get(id));
            group.members.get(replaced.map_or(join.member_id.as_str(), |id| id))
        });
        let names = join.client_id.len() + join.instance_id.as_ref().map_or(0, String::len);
        let growth =
            member_bytes(names, &join.protocols).saturating_sub(known.map_or(0, size_of_member));
        self.reserve(now, &join.group_id, growth)
    }

    /// A small join can cause a record with all members. Clients repeat a rejected one.
    fn check_unwritten(&self, group: &Group) -> Result<(), ErrorCode> {
        let unwritten = self.out.appends.values().filter_map(|pending| match pending {
            Pending::Assignment { group, .. } => Some(group),
            Pending::Replacement(replacement) => Some(&replacement.group),
            _ => None,
        });
        let is_too_much = unwritten.clone().any(|id| *id == group.id)
            && unwritten.count() * group.members_bytes() > UNWRITTEN_BYTES_MAX;
        if is_too_much { Err(ErrorCode::CoordinatorLoadInProgress) } else { Ok(()) }
    }

    /// An assignment may be as large as the members that it is for, whatever the limit.
    pub(super) fn reserve_for_sync(&mut self, now: Now, sync: &Sync) -> Result<(), ErrorCode> {
        let group =
            self.groups.get(sync.group_id.as_str()).filter(|_| !sync.assignments.is_empty());
        let Some(group) = group else { return Ok(()) };
        let assigned: usize = sync.assignments.iter().map(|(_, bytes)| bytes.len()).sum();
        let members: usize = group.members.values().map(size_of_member).sum();
        self.reserve(now, &sync.group_id, assigned.saturating_sub(members))
    }

    /// The offsets of a transaction are kept beside the committed ones until it ends.
    pub(super) fn reserve_for_commit(
        &mut self,
        now: Now,
        commit: &Commit,
        is_transactional: bool,
    ) -> Result<(), ErrorCode> {
        let (id, group) = (&commit.group_id, self.groups.get(commit.group_id.as_str()));
        let growth = commit.offsets.iter().map(|new| {
            let (topic, partition) = (new.topic.as_str(), new.partition);
            let is_replaced =
                |it: &&Group| !is_transactional || !it.pending_offsets.contains(topic, partition);
            match group.filter(is_replaced).and_then(|group| group.offsets.get(topic, partition)) {
                Some(old) => new.metadata.len().saturating_sub(old.metadata.len()),
                None => offset_bytes(id, topic, &new.metadata),
            }
        });
        let growth = growth.sum();
        self.reserve(now, id, growth)
    }

    fn reserve(&mut self, now: Now, group_id: &str, mut growth: usize) -> Result<(), ErrorCode> {
        if !self.groups.contains_key(group_id) {
            growth += GROUP_BYTES + group_id.len();
        }
        let count = || self.groups.values().map(Group::bytes).sum();
        let fits = self.size.try_add(growth, self.settings.bytes_max, now.monotonic, count);
        if fits { Ok(()) } else { Err(ErrorCode::PolicyViolation) }
    }

    pub(super) fn count_bytes(&mut self, now: Now) {
        self.size.set(now.monotonic, self.groups.values().map(Group::bytes).sum());
    }
}

impl Group {
    fn members_bytes(&self) -> usize {
        let members: usize = self.members.values().map(size_of_member).sum();
        let assigned: usize = self.members.values().map(|member| member.assignment.len()).sum();
        members.max(assigned)
    }

    fn bytes(&self) -> usize {
        let pending: usize = self.pending_members.keys().map(|id| MEMBER_BYTES + id.len()).sum();
        let offsets = self.offsets.iter().chain(self.pending_offsets.iter());
        let offsets: usize =
            offsets.map(|(topic, _, it)| offset_bytes(&self.id, topic, &it.metadata)).sum();
        let texts = self.id.len() + self.protocol_type.as_ref().map_or(0, String::len);
        GROUP_BYTES + texts + self.members_bytes() + pending + offsets
    }
}

fn size_of_member(member: &Member) -> usize {
    let names = member.client_id.len() + member.instance_id.as_ref().map_or(0, String::len);
    member_bytes(names, &member.protocols)
}

/// The ID of a member repeats one of its names, and the group has a copy of its subscription.
fn member_bytes(names: usize, protocols: &[Protocol]) -> usize {
    let protocols = protocols.iter().map(|it| PROTOCOL_BYTES + it.name.len() + it.metadata.len());
    MEMBER_BYTES + 2 * (names + protocols.sum::<usize>())
}

/// The record of each offset has the ID of the group, and a deletion writes all of them at once.
fn offset_bytes(group_id: &str, topic: &str, metadata: &str) -> usize {
    OFFSET_BYTES + group_id.len() + topic.len() + metadata.len()
}
