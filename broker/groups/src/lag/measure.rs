//! Measures the lag of the groups that this broker coordinates.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use futures_util::future::join_all;
use parking_lot::Mutex;
use varve_budget::Owner;
use varve_cluster::metadata_log::MetadataHandle;
use varve_coordinator::groups::{Group, GroupType};
use varve_metadata::MetadataImage;
use varve_net::peers::{Peers, PrivateLink};
use varve_partition::shard::Partitions;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::CountUnreadRequest;
use varve_protocol::messages::count_unread::{ReadPosition, Unread};
use varve_protocol::messages::describe_lag::{
    GroupLag, PartitionLag, RebalanceCount, SilentMember, TopicLag, oldest_age_ms,
};
use varve_protocol::messages::manage_dead_letters::DeadLetterRange;
use varve_protocol::messages::store_windows::StoredWindow;
use varve_protocol::vocabulary::{BrokerId, PartitionIndex, TopicIdPartition};
use varve_runtime::fair_semaphore::FairSemaphore;
use varve_runtime::{clock, spawn};

use super::count::{UnreadCounter, request_for};
use crate::coordinator::groups::GroupCoordinator;

/// How long a measurement waits for a leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);
/// A network worker handles this many partitions without passing its other tasks on.
const SHORT_WORK_MAX: usize = 1_000;
/// The limit for each list of names in a [`GroupLag`].
const NAMES_MAX: usize = 10;
/// Clients send a heartbeat every three seconds by default.
const SILENCE_MS_MIN: i64 = 10_000;
/// The measurements that run at once for requests, and those of one user. Others wait.
const REQUESTS_MAX: usize = 8;
const OWNER_REQUESTS_MAX: usize = 2;

#[derive(Debug)]
pub struct LagMeter {
    metadata: MetadataHandle,
    groups: GroupCoordinator,
    logs: Partitions,
    /// `None` in a cluster of one broker.
    peers: Option<Peers>,
    /// Locked for a lookup.
    links: Mutex<BTreeMap<BrokerId, PrivateLink>>,
    counter: UnreadCounter,
    latest: ArcSwap<Measurement>,
    requests: FairSemaphore,
    /// The partitions of one measurement. Further ones of the largest owners count as unknown.
    partitions_max: usize,
}

/// The lag of all groups at one time.
#[derive(Debug, Default)]
pub struct Measurement {
    /// Sorted by name, and without history.
    pub groups: Vec<GroupLag>,
    /// For each group: since when this broker has measured it.
    since_ms: Vec<i64>,
    /// For each group: the first record that its members had to read in partitions without a commit.
    first_unread: BTreeMap<String, FirstUnread>,
}

type FirstUnread = BTreeMap<(String, i32), i64>;

impl Measurement {
    /// A group, and since when this broker has measured it.
    pub fn group(&self, name: &str) -> Option<(&GroupLag, i64)> {
        let index = self.groups.binary_search_by(|group| group.group.as_str().cmp(name)).ok()?;
        Some((&self.groups[index], self.since_ms[index]))
    }

    /// Unread records stay unread until a commit, however often the members restart.
    fn first_unread_after(&self, group: &GroupLag) -> FirstUnread {
        if group.members == 0 {
            return self.first_unread.get(&group.group).cloned().unwrap_or_default();
        }
        let unread = group
            .partitions()
            .filter(|(_, partition)| partition.committed < 0 && partition.unread.records > 0);
        let known = unread.filter(|(_, partition)| partition.unread.first_offset >= 0);
        known
            .map(|(topic, partition)| {
                ((topic.to_owned(), partition.partition), partition.unread.first_offset)
            })
            .collect()
    }
}

impl LagMeter {
    pub fn new(
        metadata: MetadataHandle,
        groups: GroupCoordinator,
        logs: Partitions,
        peers: Option<Peers>,
        partitions_max: usize,
    ) -> Self {
        Self {
            metadata,
            groups,
            logs,
            peers,
            links: Mutex::default(),
            counter: UnreadCounter::new(partitions_max),
            latest: ArcSwap::default(),
            requests: FairSemaphore::with_owner_limit(REQUESTS_MAX, OWNER_REQUESTS_MAX),
            partitions_max,
        }
    }

    /// The result of the last [`Self::measure_all`].
    pub fn latest(&self) -> Arc<Measurement> {
        self.latest.load_full()
    }

    /// Reports no groups until the next measurement, because other brokers may coordinate them.
    pub fn forget(&self) {
        self.latest.store(Arc::default());
    }

    pub async fn measure_all(&self) {
        let coordinator = self.groups.clone();
        let image = self.metadata.image();
        let listed = Arc::clone(&image);
        let partitions_max = self.partitions_max;
        let (mut groups, owners) =
            spawn::blocking(move || list_all(&coordinator, &listed, partitions_max)).await;
        self.complete(&mut groups, &owners, &image).await;
        let previous = self.latest();
        let now_ms = clock::wall().0;
        let since_ms =
            |group: &GroupLag| previous.group(&group.group).map_or(now_ms, |(_, since)| since);
        let since_ms = groups.iter().map(since_ms).collect();
        let first_unread = groups.iter().filter_map(|group| {
            let offsets = previous.first_unread_after(group);
            (!offsets.is_empty()).then(|| (group.group.clone(), offsets))
        });
        let first_unread = first_unread.collect();
        self.latest.store(Arc::new(Measurement { groups, since_ms, first_unread }));
    }

    /// Measures one group in the turns of `caller`.
    ///
    /// # Errors
    /// If the group does not exist, or this broker does not coordinate it.
    pub async fn measure(&self, name: &str, caller: Owner) -> Result<GroupLag, ErrorCode> {
        let _permit = self.requests.acquire(&caller).await;
        let image = self.metadata.image();
        let listed = self.groups.step(name, |coordinator, _| {
            let group = coordinator.group(name)?.ok_or(ErrorCode::GroupIdNotFound)?;
            Ok::<_, ErrorCode>(list(group, &image, &mut { self.partitions_max }))
        });
        let mut group = listed.await??;
        self.complete(std::slice::from_mut(&mut group), &[caller], &image).await;
        Ok(group)
    }

    /// Counts for a coordinator.
    pub async fn count_unread(&self, request: CountUnreadRequest) -> Vec<Unread> {
        self.counter.count(&self.logs, &self.metadata, request).await
    }

    /// Adds what the leaders know to listed groups. `owners` has one entry for each group.
    async fn complete(&self, groups: &mut [GroupLag], owners: &[Owner], image: &MetadataImage) {
        let is_long = groups.iter().flat_map(GroupLag::partitions).nth(SHORT_WORK_MAX).is_some();
        let previous = self.latest();
        let mut positions: BTreeMap<Option<BrokerId>, Vec<(Owner, ReadPosition)>> = BTreeMap::new();
        work(is_long, || {
            for_each_position(groups, image, &previous, |index, _, position| {
                let list = positions.entry(leader_of(image, &position)).or_default();
                list.push((owners[index].clone(), position));
            });
            for list in positions.values_mut() {
                list.sort_unstable();
                list.dedup();
            }
        });
        let asked = positions.into_iter().map(async |(leader, positions)| {
            let request = request_for(&positions);
            let results = match self.ask(leader, &request).await {
                Some(results) => results,
                None => self.count_unread(request).await,
            };
            (leader, (positions, results))
        });
        let counted: BTreeMap<_, _> = join_all(asked).await.into_iter().collect();
        let now_ms = clock::wall().0;
        work(is_long, || {
            for_each_position(groups, image, &previous, |index, partition, position| {
                let (positions, results) = &counted[&leader_of(image, &position)];
                let found = positions.binary_search(&(owners[index].clone(), position)).ok();
                partition.unread =
                    found.and_then(|at| results.get(at)).copied().unwrap_or_default();
                // The leader forgets deleted dead letters only while the window is open.
                let stored = partition.dead_letters_end - partition.unread.log_start.max(0);
                partition.dead_letters = partition.dead_letters.min(stored.max(0));
                let records = &mut partition.unread.records;
                *records -= partition.finished.min(*records - 1).max(0);
            });
            for group in groups {
                let before = previous.group(&group.group).map(|(group, _)| group);
                group.topics.iter_mut().for_each(|topic| sum_up(topic, before, now_ms));
            }
        });
    }

    /// `None` if the leader is this broker, or does not respond.
    async fn ask(
        &self,
        leader: Option<BrokerId>,
        request: &CountUnreadRequest,
    ) -> Option<Vec<Unread>> {
        let leader = leader.filter(|leader| *leader != self.metadata.broker_id())?;
        let peers = self.peers.as_ref()?;
        let link = {
            let mut links = self.links.lock();
            links.retain(|broker, _| peers.is_connected(*broker));
            let link = links.get(&leader).cloned().or_else(|| peers.private_link(leader))?;
            links.entry(leader).or_insert(link).clone()
        };
        let response = link.request(request, LEADER_TIMEOUT).await;
        response
            .inspect_err(|_| drop(self.links.lock().remove(&leader)))
            .ok()
            .map(|response| response.results)
    }
}

fn work(is_long: bool, body: impl FnOnce()) {
    if is_long { spawn::long_work(body) } else { body() }
}

fn leader_of(image: &MetadataImage, position: &ReadPosition) -> Option<BrokerId> {
    let partition = PartitionIndex(position.partition);
    let name = TopicIdPartition { topic_id: position.topic_id, partition };
    image.partition(&name).and_then(|partition| partition.leader)
}

/// All groups, sorted by name, and the owner of each.
fn list_all(
    coordinator: &GroupCoordinator,
    image: &MetadataImage,
    partitions_max: usize,
) -> (Vec<GroupLag>, Vec<Owner>) {
    let mut demands: BTreeMap<Owner, usize> = BTreeMap::new();
    coordinator.each(|core| {
        for group in core.groups() {
            *demands.entry(group.owner().clone()).or_default() += partition_count(group, image);
        }
    });
    let mut shares = choose_shares(demands, partitions_max);
    // For groups that have grown since they were counted.
    let mut spare = partitions_max - shares.values().sum::<usize>();
    let mut groups = Vec::new();
    coordinator.each(|core| {
        for group in core.groups() {
            let share = shares.entry(group.owner().clone()).or_default();
            let mut room = *share + spare;
            groups.push((list(group, image, &mut room), group.owner().clone()));
            *share = room.saturating_sub(spare);
            spare = spare.min(room);
        }
    });
    groups.sort_unstable_by(|left, right| left.0.group.cmp(&right.0.group));
    groups.into_iter().unzip()
}

/// Divides `total` with max-min fairness: an owner gets its demand, or as much as any other.
fn choose_shares(demands: BTreeMap<Owner, usize>, total: usize) -> BTreeMap<Owner, usize> {
    let mut demands: Vec<_> = demands.into_iter().collect();
    demands.sort_by_key(|(_, demand)| *demand);
    let owner_count = demands.len();
    let mut left = total;
    let mut shares = BTreeMap::new();
    for (owner, demand) in demands {
        let share = demand.min(left / (owner_count - shares.len()));
        left -= share;
        shares.insert(owner, share);
    }
    shares
}

/// At least as many partitions as [`list`] finds.
fn partition_count(group: &Group, image: &MetadataImage) -> usize {
    let mut names = whole_topics(group, image);
    let shared = group.modern().into_iter().flat_map(|modern| modern.live_topics(image));
    names.extend(shared.map(|(_, topic)| &*topic.name));
    let topics = names.iter().filter_map(|name| image.topic(name));
    let whole: usize = topics.map(|topic| topic.partition_count().unsigned_abs() as usize).sum();
    whole + group.offsets().iter().filter(|(topic, ..)| !names.contains(topic)).count()
}

/// The topics in which a group must also read the partitions without a committed offset.
fn whole_topics<'a>(group: &'a Group, image: &'a MetadataImage) -> BTreeSet<&'a str> {
    // Members that have left had whole topics. Consumers that were never members choose their partitions.
    match group.member_count() {
        0 if group.protocol_type().is_none_or(str::is_empty) => BTreeSet::new(),
        0 => group.offsets().live(image).map(|(topic, ..)| topic).collect(),
        _ => group.subscribed_topics(),
    }
}

/// The state of a group, with its committed offsets and its other subscribed partitions.
fn list(group: &Group, image: &MetadataImage, room: &mut usize) -> GroupLag {
    let mut topics: BTreeMap<&str, TopicLag> = BTreeMap::new();
    let mut add = |topic, partition: PartitionLag| {
        let lag = topics.entry(topic).or_default();
        lag.has_offsets |= partition.committed >= 0;
        let Some(left) = room.checked_sub(1) else {
            lag.unknown_partitions += 1;
            lag.age_ms = -1;
            return false;
        };
        *room = left;
        lag.partitions.push(partition);
        true
    };
    for (topic, partition, committed) in group.offsets().live(image) {
        add(
            topic,
            PartitionLag { partition, committed: committed.offset.0, ..PartitionLag::default() },
        );
    }
    let windows: BTreeMap<_, _> =
        group.modern().into_iter().flat_map(|modern| modern.windows()).collect();
    let shared = group.modern().into_iter().flat_map(|modern| modern.live_topics(image));
    // Partitions that were added later start at their first record.
    let added = StoredWindow { end_offset: 0, ..StoredWindow::default() };
    for (_, topic) in shared {
        topic.topic_id_partitions().all(|at| {
            add(&topic.name, of_window(at.partition.0, windows.get(&at).unwrap_or(&&added)))
        });
    }
    let mut missing_topics = Vec::new();
    for name in whole_topics(group, image) {
        let Some(topic) = image.topic(name) else {
            missing_topics.extend((missing_topics.len() < NAMES_MAX).then(|| name.to_owned()));
            continue;
        };
        let numbers = 0..topic.partition_count();
        let offset_of = group.offsets().of_topic(topic);
        // In a share group, they all have windows.
        let lacks_offset = |partition: &i32| {
            group.group_type() != GroupType::Share && offset_of(*partition).is_none()
        };
        numbers
            .filter(lacks_offset)
            .all(|partition| add(name, PartitionLag { partition, ..PartitionLag::default() }));
    }
    let unmatched = group.modern().into_iter().flat_map(|modern| modern.unmatched_expressions());
    let named = |(name, mut lag): (&str, TopicLag)| {
        lag.partitions.sort_unstable_by_key(|partition| partition.partition);
        TopicLag { topic: name.to_owned(), ..lag }
    };
    let rebalances = group
        .rebalances()
        .iter()
        .map(|(cause, count)| RebalanceCount { cause: *cause, count: count.cast_signed() });
    let now = clock::both();
    let silent =
        group.silences_ms(now.monotonic).into_iter().filter(|(_, ms)| *ms >= SILENCE_MS_MIN);
    let silent = silent.map(|(id, silence_ms)| SilentMember {
        member_id: id.to_owned(),
        since_ms: now.wall.0 - silence_ms,
    });
    GroupLag {
        group: group.id().to_owned(),
        group_type: group.group_type().as_str().to_owned(),
        state: group.state().as_str().to_owned(),
        state_since_ms: group.state_since().map_or(0, |time| time.0),
        members: i32::try_from(group.member_count()).unwrap_or(i32::MAX),
        waiting_for: group
            .awaited_members()
            .into_iter()
            .take(NAMES_MAX)
            .map(str::to_owned)
            .collect(),
        silent_members: silent.take(NAMES_MAX).collect(),
        pending_producers: group
            .pending_offsets()
            .producers()
            .take(NAMES_MAX)
            .map(|producer_id| producer_id.0)
            .collect(),
        rebalances: rebalances.collect(),
        missing_topics,
        unmatched_expressions: unmatched.take(NAMES_MAX).map(str::to_owned).collect(),
        topics: topics.into_iter().map(named).collect(),
        history: Vec::new(),
    }
}

fn of_window(partition: i32, window: &StoredWindow) -> PartitionLag {
    let committed = window.start_offset();
    let ranges = window.unfinished.iter();
    PartitionLag {
        partition,
        committed,
        finished: window.end_offset - committed - window.unfinished_count(),
        retried: ranges
            .clone()
            .filter(|range| range.failure == 0 && range.delivery_count > 0)
            .map(|range| range.count)
            .sum(),
        failed: ranges.filter(|range| range.failure != 0).map(|range| range.count).sum(),
        dead_letters: window.dead_letters.iter().map(DeadLetterRange::count).sum(),
        dead_letters_end: window.dead_letters.last().map_or(0, |range| range.end_offset),
        ..PartitionLag::default()
    }
}

/// Visits each partition with the index of its group.
///
/// Without a committed offset, a member starts wherever its settings say. In any case it has to read
/// what has arrived while the group had members. Without members, all records are unread.
fn for_each_position(
    groups: &mut [GroupLag],
    image: &MetadataImage,
    previous: &Measurement,
    mut visit: impl FnMut(usize, &mut PartitionLag, ReadPosition),
) {
    for (index, group) in groups.iter_mut().enumerate() {
        let first_unread = previous.first_unread.get(&group.group).filter(|_| group.members > 0);
        for topic in &mut group.topics {
            let Some(topic_id) = image.topic_id(&topic.topic) else { continue };
            for lag in &mut topic.partitions {
                let partition = lag.partition;
                let first_unread = first_unread.filter(|_| lag.committed < 0);
                let first_unread =
                    first_unread.and_then(|offsets| offsets.get(&(topic.topic.clone(), partition)));
                let offset = first_unread.copied().unwrap_or(lag.committed);
                let since_ms = match (offset, group.members) {
                    (0.., _) => -1,
                    (_, 0) => 0,
                    _ => group.state_since_ms,
                };
                visit(index, lag, ReadPosition { topic_id, partition, offset, since_ms });
            }
        }
    }
}

/// Adds up the partitions, and compares them with the previous measurement.
fn sum_up(topic: &mut TopicLag, before: Option<&GroupLag>, now_ms: i64) {
    for lag in &mut topic.partitions {
        let before = before.and_then(|group| group.partition(&topic.topic, lag.partition));
        let before = before.copied().unwrap_or_default();
        let was_stalled = before.stalled_since_ms > 0;
        let has_moved = (before.committed, before.finished) != (lag.committed, lag.finished);
        lag.previous_stall_ms = match was_stalled && has_moved {
            true => now_ms - before.stalled_since_ms,
            false => before.previous_stall_ms,
        };
        lag.stalled_since_ms = match lag.unread.records {
            0 => 0,
            _ if was_stalled && !has_moved => before.stalled_since_ms,
            _ => now_ms,
        };
        (lag.goal_offset, lag.goal_since_ms, lag.previous_goal_ms) = match before.goal_since_ms {
            _ if lag.unread.records <= 0 => (0, 0, 0),
            0 => (lag.unread.high_watermark, now_ms, 0),
            since_ms if lag.committed + lag.finished >= before.goal_offset => {
                (lag.unread.high_watermark, now_ms, now_ms - since_ms)
            }
            since_ms => (before.goal_offset, since_ms, before.previous_goal_ms),
        };
        let Unread { records, age_ms, time_to_loss_ms, .. } = lag.unread;
        topic.unknown_partitions += i32::from(records < 0);
        topic.records = topic.records.saturating_add(records.max(0));
        topic.records_max = topic.records_max.max(records);
        topic.age_ms = oldest_age_ms(topic.age_ms, age_ms);
        let times = [topic.time_to_loss_ms, time_to_loss_ms].into_iter();
        topic.time_to_loss_ms = times.filter(|time_ms| *time_ms >= 0).min().unwrap_or(-1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: a topic had the age 0 if the ages of its partitions were unknown.
    #[test]
    fn an_unknown_age_is_not_zero() {
        #[track_caller]
        fn check(ages_ms: &[i64], expected: Option<i64>) {
            let partitions = ages_ms.iter().map(|age_ms| PartitionLag {
                unread: Unread { age_ms: *age_ms, ..Unread::default() },
                ..PartitionLag::default()
            });
            let mut topic = TopicLag { partitions: partitions.collect(), ..TopicLag::default() };
            sum_up(&mut topic, None, 0);
            let group =
                GroupLag { topics: vec![topic, TopicLag::default()], ..GroupLag::default() };
            assert_eq!(group.age_ms(), expected);
        }
        check(&[0, 0], Some(0));
        check(&[-1, 0], None);
        check(&[0, -1], None);
        check(&[-1, 7, -1], Some(7));
    }

    /// Regression: the first groups took all partitions of a measurement, whoever owned them.
    #[test]
    fn only_the_largest_owners_lose_partitions() {
        #[track_caller]
        fn check(demands: &[usize], expected: &[usize]) {
            let owners = (0..).map(|number: u8| Owner::parse(&format!("User:{number}")));
            let shares = choose_shares(owners.zip(demands.iter().copied()).collect(), 100);
            assert_eq!(shares.into_values().collect::<Vec<_>>(), expected);
        }
        check(&[500], &[100]);
        check(&[70, 20], &[70, 20]);
        check(&[9_000, 10], &[90, 10]);
        check(&[9_000, 10, 60], &[45, 10, 45]);
    }
}
