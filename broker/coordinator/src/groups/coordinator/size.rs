//! Charges each group to its owner. At the owner's limit, its groups keep working, but cannot grow.
//!
//! A request first reserves about what it adds. Afterwards the group is counted again, so a rejected
//! request leaves no charge.

use varve_budget::Owner;
use varve_protocol::error_code::ErrorCode;
use varve_sabotage::{self as sabotage, Sabotage};

use super::super::classic::group::ClassicGroup;
use super::super::classic::join::Join;
use super::super::classic::member::{Member, Protocol};
use super::super::classic::sync::Sync;
use super::super::commit::Commit;
use super::super::group::{Group, GroupKind};
use super::super::modern::member::ModernMember;
use super::super::modern::request::MemberHeartbeat;
use super::super::names::GroupType;
use super::super::pending::{Pending, Reservation};
use super::Coordinator;

/// The first node of a map has room for eleven entries. These are the maps of members, and the map of
/// the offsets in one topic.
const MEMBER_MAPS_BYTES: usize = 6 << 10;
const TOPIC_BYTES: usize = 1_024;
/// The memory of a group, a member, a protocol and an offset, without their texts.
const GROUP_BYTES: usize = 1_536;
const MEMBER_BYTES: usize = 1_024;
const PROTOCOL_BYTES: usize = 128;
const OFFSET_BYTES: usize = 128;
/// The memory of a subscribed name without its text, of an assigned partition, of the window of a
/// partition, and of a range in it.
const NAME_BYTES: usize = 48;
const PARTITION_BYTES: usize = 192;
const WINDOW_BYTES: usize = 256;
const RANGE_BYTES: usize = 16;
/// Limits the records of whole groups that wait for the log, beyond one for each group.
const UNWRITTEN_BYTES_MAX: usize = 1 << 20;

impl Coordinator {
    pub(super) fn reserve_for_join(&mut self, join: &Join) -> Result<Reservation, ErrorCode> {
        let group = self.groups.get(join.group_id.as_str());
        let modern = group.and_then(Group::modern).and_then(|group| group.member(&join.member_id));
        let group = group.and_then(Group::classic);
        group.map_or(Ok(()), |group| self.check_unwritten(group))?;
        let known = group.and_then(|group| {
            let replaced = join.instance_id.as_ref().and_then(|id| group.static_members.get(id));
            let own = group.members.get(replaced.map_or(join.member_id.as_str(), |id| id));
            own.or_else(|| group.members().find(|member| member.is_fenced))
        });
        let known = known.map(size_of_member).or(modern.map(size_of_modern)).unwrap_or(0);
        let growth = member_bytes(&join.client_id, join.instance_id.as_deref(), &join.protocols)
            .saturating_sub(known);
        self.reserve(&join.owner, &join.group_id, growth)
    }

    /// Covers the member's subscription, and the partitions that it adds to the group.
    pub(super) fn reserve_for_heartbeat(
        &mut self,
        beat: &MemberHeartbeat,
    ) -> Result<Reservation, ErrorCode> {
        let group = self.groups.get(beat.group_id.as_str()).and_then(Group::modern);
        let known =
            group.and_then(|group| group.find(&beat.member_id, beat.instance_id.as_deref()));
        let topics = beat.topic_names().filter_map(|name| self.context.image.topic(name));
        let partitions: usize = topics.map(|topic| topic.partitions.len()).sum();
        let added = partitions.saturating_sub(group.map_or(0, |group| group.partition_count()));
        let names = beat.member_id.len() + beat.client_id.len();
        let bytes = MEMBER_BYTES
            + names
            + beat.text_bytes()
            + NAME_BYTES * beat.topics.as_ref().map_or(0, Vec::len);
        let is_matched = |text| group.is_some_and(|group| group.matched_topics(text).is_some());
        let regex = beat.regex.as_ref().filter(|regex| !is_matched(&regex.text));
        let has_no_windows = |name: &&String| {
            let topic = self.context.image.topic(name);
            topic.zip(group).is_none_or(|(topic, group)| !group.has_windows_in(topic.id))
        };
        let windows: usize = beat
            .topic_names()
            .filter(|_| beat.group_type == GroupType::Share)
            .filter(has_no_windows)
            .filter_map(|name| self.context.image.topic(name))
            .map(|topic| topic.partitions.len())
            .sum();
        let growth = bytes.saturating_sub(known.map_or(0, size_of_modern))
            + windows * window_bytes(&beat.group_id)
            + regex.map_or(0, |regex| names_bytes(&regex.topics))
            + added * PARTITION_BYTES;
        self.reserve(&beat.owner, &beat.group_id, growth)
    }

    /// Covers topics that an expression did not match before.
    pub(super) fn reserve_for_matches(
        &mut self,
        group_id: &str,
        added: &[String],
    ) -> Result<Reservation, ErrorCode> {
        let topics = added.iter().filter_map(|name| self.context.image.topic(name));
        let partitions: usize = topics.map(|topic| topic.partitions.len()).sum();
        self.reserve(&Owner::Unknown, group_id, names_bytes(added) + partitions * PARTITION_BYTES)
    }

    pub(super) fn reserve_for_windows(
        &mut self,
        sender: &Owner,
        group_id: &str,
        count: usize,
    ) -> Result<Reservation, ErrorCode> {
        self.reserve(sender, group_id, count * window_bytes(group_id))
    }

    /// A small join can cause a record with all members. Clients repeat a rejected one.
    fn check_unwritten(&self, group: &ClassicGroup) -> Result<(), ErrorCode> {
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
    pub(super) fn check_sync(&mut self, sync: &Sync) -> Result<(), ErrorCode> {
        let group = self
            .groups
            .get(sync.group_id.as_str())
            .and_then(Group::classic)
            .filter(|_| !sync.assignments.is_empty());
        let Some(group) = group else { return Ok(()) };
        let assigned: usize = sync.assignments.iter().map(|(_, bytes)| bytes.len()).sum();
        let members: usize = group.members.values().map(size_of_member).sum();
        self.reserve(&Owner::Unknown, &sync.group_id, assigned.saturating_sub(members)).map(drop)
    }

    /// The offsets of a transaction are kept beside the committed ones until it ends.
    pub(super) fn reserve_for_commit(
        &mut self,
        commit: &Commit,
        is_transactional: bool,
    ) -> Result<Reservation, ErrorCode> {
        let id = &commit.group_id;
        let group = self.groups.get(commit.group_id.as_str());
        let growth = commit.offsets.iter().map(|new| {
            let topic = new.topic.as_str();
            let partition = new.partition;
            let is_replaced = |group: &&Group| {
                !is_transactional || !group.pending_offsets.contains(topic, partition)
            };
            match group.filter(is_replaced).and_then(|group| group.offsets.get(topic, partition)) {
                Some(old) => new.metadata.len().saturating_sub(old.metadata.len()),
                None => offset_bytes(id, topic, &new.metadata),
            }
        });
        let growth = growth.sum();
        self.reserve(&commit.owner, id, growth)
    }

    /// The sender becomes the owner of a new group, and of one that has none.
    fn reserve(
        &mut self,
        sender: &Owner,
        group_id: &str,
        growth: usize,
    ) -> Result<Reservation, ErrorCode> {
        let settings = &self.context.settings;
        let take = |owner: &Owner, bytes: usize, count: u64| {
            let bytes = settings.bytes.take(owner, bytes as u64).ok()?;
            Some(Reservation { bytes, count: settings.count.take(owner, count).ok()? })
        };
        let reserved = match self.groups.get_mut(group_id) {
            None => take(sender, growth + GROUP_BYTES + group_id.len(), 1),
            Some(group) => {
                if *group.owner() == Owner::Unknown && *sender != Owner::Unknown {
                    group.bytes.transfer(sender);
                    group.count.transfer(sender);
                }
                take(group.owner(), growth, 0)
            }
        };
        reserved.ok_or(ErrorCode::PolicyViolation)
    }

    /// The request with this reservation has been applied or rejected.
    pub(super) fn on_added(&mut self, group_id: &str, reserved: Reservation) {
        let has_grown = reserved.bytes.amount() > 0 || reserved.count.amount() > 0;
        if has_grown && !sabotage::is_on(Sabotage::SkipRecount) {
            self.recount(group_id);
        } else {
            self.on_released(0);
        }
    }

    /// Charges a group with its size. It visits its members and its open transactions.
    pub(super) fn recount(&mut self, group_id: &str) {
        let released = self.groups.get_mut(group_id).map_or(0, Group::recount);
        self.on_released(released);
    }

    pub(super) fn recount_all(&mut self) {
        let released = self.groups.values_mut().map(Group::recount).sum();
        self.on_released(released);
    }

    /// Keeps the timers from holding state that has ended.
    pub(super) fn on_released(&mut self, bytes: u64) {
        self.out.timers.on_released(bytes as usize);
        self.out.timers.remove_stale(|timer, entry| {
            self.groups.get(timer.group()).is_some_and(|group| group.awaits(timer, entry))
        });
    }
}

impl ClassicGroup {
    fn members_bytes(&self) -> usize {
        let members: usize = self.members.values().map(size_of_member).sum();
        let assigned: usize = self.members.values().map(|member| member.assignment.len()).sum();
        members.max(assigned)
    }
}

impl Group {
    /// Returns by how much the charge has fallen.
    fn recount(&mut self) -> u64 {
        match &mut self.kind {
            GroupKind::Classic(group) => group.free_empty_maps(),
            GroupKind::Modern(group) => group.free_empty_maps(),
        }
        let before = self.bytes.amount();
        self.counted_bytes = self.size_without_offsets();
        self.recharge();
        before.saturating_sub(self.bytes.amount())
    }

    /// Must follow each change of the offsets. It visits the open transactions, but no members.
    pub(super) fn recharge(&mut self) {
        let count = self.offsets.len() + self.pending_offsets.offset_count();
        let topics = self.offsets.topic_count() + 2 * self.pending_offsets.producers().count();
        let offsets = count * (OFFSET_BYTES + self.id.len())
            + topics * TOPIC_BYTES
            + self.offsets.text_bytes()
            + self.pending_offsets.text_bytes();
        self.bytes.set((self.counted_bytes + offsets) as u64);
    }

    fn size_without_offsets(&self) -> usize {
        let members = match &self.kind {
            GroupKind::Classic(group) => {
                let pending: usize =
                    group.pending_members.keys().map(|id| MEMBER_BYTES + id.len()).sum();
                let names = group.subscribed.iter().flatten().map(|name| NAME_BYTES + name.len());
                group.members_bytes() + pending + names.sum::<usize>()
            }
            GroupKind::Modern(group) => {
                let members: usize = group.members().map(size_of_modern).sum();
                let matched: usize = group.all_matched_topics().map(names_bytes).sum();
                let windows = group.windows().map(|(_, window)| {
                    window_bytes(&self.id)
                        + RANGE_BYTES * window.unfinished.len()
                        + size_of_val(&window.dead_letters[..])
                });
                let names = group.read_topics().chain(group.awaited_topics());
                members
                    + matched
                    + names.map(|name| NAME_BYTES + name.len()).sum::<usize>()
                    + group.partition_count() * PARTITION_BYTES
                    + windows.sum::<usize>()
            }
        };
        let pending = self.classic().map_or(0, |group| group.pending_members.len());
        // The timers and the records of a member have the ID of the group.
        let maps = match self.member_count() + pending {
            0 => 0,
            count => MEMBER_MAPS_BYTES + count * self.id.len(),
        };
        let names = self.id.len() + self.protocol_type().map_or(0, str::len);
        GROUP_BYTES + names + maps + members
    }
}

fn names_bytes(names: &[String]) -> usize {
    names.iter().map(|name| NAME_BYTES + name.len()).sum()
}

fn size_of_modern(member: &ModernMember) -> usize {
    let metadata = &member.metadata;
    let texts = [&metadata.instance_id, &metadata.rack, &metadata.regex, &metadata.assignor]
        .into_iter()
        .flatten()
        .map(String::len);
    let protocols = metadata.classic.iter().flat_map(|classic| &classic.protocols);
    let protocols: usize = protocols
        .map(|protocol| PROTOCOL_BYTES + protocol.name.len() + protocol.metadata.len())
        .sum();
    MEMBER_BYTES
        + member.id.len()
        + metadata.client_id.len()
        + texts.sum::<usize>()
        + names_bytes(&metadata.topics)
        + 2 * protocols
}

fn size_of_member(member: &Member) -> usize {
    let topics = member.topics.as_slice().iter().map(|topic| NAME_BYTES + topic.name.len());
    member_bytes(&member.client_id, member.instance_id.as_deref(), &member.protocols)
        + topics.sum::<usize>()
}

/// The ID of a member repeats one of its names. The group has copies of its subscription and of its
/// instance ID.
fn member_bytes(client_id: &str, instance_id: Option<&str>, protocols: &[Protocol]) -> usize {
    let protocols = protocols
        .iter()
        .map(|protocol| PROTOCOL_BYTES + protocol.name.len() + protocol.metadata.len());
    let instance = instance_id.map_or(0, str::len);
    MEMBER_BYTES + 2 * (client_id.len() + protocols.sum::<usize>()) + 3 * instance
}

/// The record of each window has the ID of the group, and a reset writes all of them at once.
fn window_bytes(group_id: &str) -> usize {
    WINDOW_BYTES + group_id.len()
}

/// The record of each offset has the ID of the group, and a deletion writes all of them at once.
fn offset_bytes(group_id: &str, topic: &str, metadata: &str) -> usize {
    OFFSET_BYTES + group_id.len() + topic.len() + metadata.len()
}
