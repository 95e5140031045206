//! Assigns the partitions of a group to its members. Coordinators use it, and so does the leader of
//! a classic group.
//!
//! Topics and members are indexes into the lists of a [`Group`]. Equal groups get equal results.
//!
//! Source: KIP-54 and KIP-848 (`uniform`, `range`), KIP-881 (racks), KIP-932 (`simple`).

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

/// Limits the time for balancing a group whose members have very different subscriptions. The
/// assignment is complete in any case.
const BALANCE_STEPS_MAX: usize = 20_000_000;

/// A set of racks, with one bit for each. Empty if the rack is unknown.
pub type Racks = u64;

/// One partition of a [`Group`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Partition {
    /// The index of its topic.
    pub topic: usize,
    /// Its index in the topic.
    pub index: usize,
}

/// The input of an assignor.
#[derive(Clone, Debug, Default)]
pub struct Group {
    /// For each partition of each topic: the racks of its replicas.
    pub topics: Vec<Vec<Racks>>,
    /// `range` follows this order.
    pub members: Vec<Member>,
}

/// A member of a [`Group`].
#[derive(Clone, Debug, Default)]
pub struct Member {
    /// Its subscribed topics, in ascending order.
    pub topics: Vec<usize>,
    /// Its own rack.
    pub rack: Racks,
    /// Its previous partitions. They need not exist any more.
    pub owned: Vec<Partition>,
}

/// The partitions of each member, in ascending order.
pub type Shares = Vec<Vec<Partition>>;

impl Member {
    fn subscribes_to(&self, topic: usize) -> bool {
        self.topics.binary_search(&topic).is_ok()
    }
}

impl Group {
    /// Cuts each topic into contiguous ranges. Members with equal subscriptions get the same
    /// partition numbers of topics with equal sizes.
    pub fn range(&self) -> Shares {
        let mut shares = vec![Vec::new(); self.members.len()];
        for (topic, subscribers) in self.subscribers().iter().enumerate() {
            let mut rest = 0..self.topics[topic].len();
            for (position, member) in subscribers.iter().enumerate() {
                let count = rest.len().div_ceil(subscribers.len() - position);
                shares[*member]
                    .extend(rest.by_ref().take(count).map(|index| Partition { topic, index }));
            }
        }
        shares
    }

    /// Balances the members: no partition could move to a subscriber that has at least two fewer.
    /// Moves only the partitions that the balance needs. Those prefer a member in one of their racks.
    pub fn uniform(&self) -> Shares {
        let mut is_taken: Vec<_> =
            self.topics.iter().map(|partitions| vec![false; partitions.len()]).collect();
        let keep = |member: &Member| {
            let is_free = |partition: &Partition| {
                !std::mem::replace(&mut is_taken[partition.topic][partition.index], true)
            };
            self.valid_owned(member).filter(is_free).collect()
        };
        let shares = self.members.iter().map(keep).collect();
        let subscribers = self.subscribers();
        let mut plan = Plan { group: self, subscribers, shares, steps_left: BALANCE_STEPS_MAX };
        plan.place(&is_taken);
        while plan.balance() {}
        plan.shares.iter_mut().for_each(|share| share.sort_unstable());
        plan.shares
    }

    /// Like [`Self::uniform`], but members that would be idle share the partitions of others.
    pub fn simple(&self) -> Shares {
        let mut shares = self.uniform();
        let mut sharers: Vec<_> =
            self.topics.iter().map(|partitions| vec![1; partitions.len()]).collect();
        let sharers_max = self.members.len().div_ceil(self.subscribed_count().max(1));
        for (member, share) in
            self.members.iter().zip(&mut shares).filter(|(_, share)| share.is_empty())
        {
            let count = |partition: &Partition| sharers[partition.topic][partition.index];
            let kept = self.valid_owned(member).find(|partition| count(partition) < sharers_max);
            let all = member.topics.iter().flat_map(|topic| self.partitions_of(*topic));
            if let Some(chosen) = kept.or_else(|| all.min_by_key(count)) {
                sharers[chosen.topic][chosen.index] += 1;
                share.push(chosen);
            }
        }
        shares
    }

    fn partitions_of(&self, topic: usize) -> impl Iterator<Item = Partition> + use<> {
        (0..self.topics[topic].len()).map(move |index| Partition { topic, index })
    }

    fn valid_owned(&self, member: &Member) -> impl Iterator<Item = Partition> {
        let owned = member.owned.iter().copied();
        owned.filter(|partition| {
            member.subscribes_to(partition.topic)
                && partition.index < self.topics[partition.topic].len()
        })
    }

    fn subscribers(&self) -> Vec<Vec<usize>> {
        let mut subscribers = vec![Vec::new(); self.topics.len()];
        for (index, member) in self.members.iter().enumerate() {
            member.topics.iter().for_each(|topic| subscribers[*topic].push(index));
        }
        subscribers
    }

    /// The number of partitions that have a subscriber.
    fn subscribed_count(&self) -> usize {
        let topics = self.topics.iter().zip(self.subscribers());
        topics
            .filter(|(_, subscribers)| !subscribers.is_empty())
            .map(|(partitions, _)| partitions.len())
            .sum()
    }

    fn is_near(&self, partition: Partition, member: usize) -> bool {
        self.topics[partition.topic][partition.index] & self.members[member].rack != 0
    }
}

/// The state of [`Group::uniform`]. The newest partitions of a share are its last ones.
struct Plan<'a> {
    group: &'a Group,
    subscribers: Vec<Vec<usize>>,
    shares: Shares,
    steps_left: usize,
}

impl Plan<'_> {
    /// Assigns the partitions without an owner. Topics with few subscribers come first, because they
    /// have the least choice.
    fn place(&mut self, is_taken: &[Vec<bool>]) {
        let fair_count = self.group.subscribed_count() / self.shares.len().max(1);
        let mut topics: Vec<usize> = (0..is_taken.len()).collect();
        topics.sort_by_key(|topic| self.subscribers[*topic].len());
        for topic in topics {
            let all = self.group.partitions_of(topic);
            let open = all.filter(|partition| !is_taken[topic][partition.index]).collect();
            let racks = &self.group.topics[topic];
            let far = self.deal(open, |partition, rack, count| {
                racks[partition.index] & rack != 0 && count < fair_count
            });
            self.deal(far, |_, _, _| true);
        }
    }

    /// Gives each of these partitions of one topic to the smallest subscriber that `accepts` allows
    /// by its rack and its number of partitions. Returns the partitions that have none.
    fn deal(
        &mut self,
        mut open: Vec<Partition>,
        accepts: impl Fn(Partition, Racks, usize) -> bool,
    ) -> Vec<Partition> {
        let mut by_rack: BTreeMap<Racks, BinaryHeap<Reverse<(usize, usize)>>> = BTreeMap::new();
        for member in
            open.first().into_iter().flat_map(|partition| &self.subscribers[partition.topic])
        {
            let heap = by_rack.entry(self.group.members[*member].rack).or_default();
            heap.push(Reverse((self.shares[*member].len(), *member)));
        }
        open.retain(|partition| {
            let smallest =
                by_rack.iter_mut().filter_map(|(rack, members)| Some((*rack, members.peek_mut()?)));
            let allowed = smallest.filter(|(rack, member)| accepts(*partition, *rack, member.0.0));
            let Some((_, mut chosen)) = allowed.min_by_key(|(_, member)| member.0) else {
                return true;
            };
            let Reverse((count, member)) = &mut *chosen;
            *count += 1;
            self.shares[*member].push(*partition);
            false
        });
        open
    }

    /// Moves partitions from the largest members to the smallest. Returns whether it has moved any.
    /// Each move lowers the sum of the squares of the sizes, so repeated calls end.
    fn balance(&mut self) -> bool {
        let mut by_size: BTreeSet<_> = self.shares.iter().map(Vec::len).zip(0..).collect();
        let mut has_moved = false;
        while let Some((size, giver)) = by_size.pop_last()
            && let Some((smallest_size, smallest)) = by_size.first().copied()
            && smallest_size + 1 < size
            && self.steps_left > 0
        {
            let found = self.choose_partition(giver, smallest).map(|at| (smallest, at));
            let Some((taker, at)) = found.or_else(|| self.choose_other_taker(giver)) else {
                continue;
            };
            let partition = self.shares[giver].remove(at);
            by_size.remove(&(self.shares[taker].len(), taker));
            self.shares[taker].push(partition);
            by_size.extend([(size - 1, giver), (self.shares[taker].len(), taker)]);
            has_moved = true;
        }
        has_moved
    }

    /// The position in the giver's share of the partition that suits the taker best.
    fn choose_partition(&mut self, giver: usize, taker: usize) -> Option<usize> {
        /// A partition in the taker's rack is searched among this many.
        const CANDIDATES_MAX: usize = 256;
        let group = self.group;
        let newest_first = self.shares[giver].iter().copied().enumerate().rev();
        let counted = newest_first.inspect(|_| self.steps_left = self.steps_left.saturating_sub(1));
        let candidates =
            counted.filter(|(_, partition)| group.members[taker].subscribes_to(partition.topic));
        let has_racks = group.members[taker].rack | group.members[giver].rack != 0;
        let candidates = candidates.take(if has_racks { CANDIDATES_MAX } else { 1 });
        let best = candidates.min_by_key(|(_, partition)| {
            (!group.is_near(*partition, taker), group.is_near(*partition, giver))
        });
        best.map(|(at, _)| at)
    }

    /// The smallest subscriber of the giver's partitions, if it has at least two fewer.
    fn choose_other_taker(&mut self, giver: usize) -> Option<(usize, usize)> {
        let topics: BTreeSet<usize> =
            self.shares[giver].iter().map(|partition| partition.topic).collect();
        let subscribers = topics.iter().flat_map(|topic| &self.subscribers[*topic]).copied();
        self.steps_left = self.steps_left.saturating_sub(subscribers.clone().count());
        let taker = subscribers.min_by_key(|member| self.shares[*member].len())?;
        let is_smaller = self.shares[taker].len() + 1 < self.shares[giver].len();
        Some((taker, is_smaller.then(|| self.choose_partition(giver, taker))??))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Every member subscribes to all topics.
    fn group(sizes: &[usize], member_count: usize) -> Group {
        let member = Member { topics: (0..sizes.len()).collect(), ..Member::default() };
        let topics = sizes.iter().map(|size| vec![0; *size]).collect();
        Group { topics, members: vec![member; member_count] }
    }

    fn adopt(group: &mut Group, shares: &Shares) {
        group
            .members
            .iter_mut()
            .zip(shares)
            .for_each(|(member, share)| member.owned.clone_from(share));
    }

    fn moved(group: &Group, shares: &Shares) -> usize {
        let kept = group.members.iter().zip(shares);
        kept.map(|(member, share)| member.owned.iter().filter(|at| !share.contains(at)).count())
            .sum()
    }

    fn any_group() -> impl Strategy<Value = Group> {
        let topics = prop::collection::vec(prop::collection::vec(0..8_u64, 0..9), 4);
        let owned = (0..5_usize, 0..10_usize).prop_map(|(topic, index)| Partition { topic, index });
        let member = (
            prop::collection::btree_set(0..4_usize, 0..5),
            0..3_u32,
            prop::collection::vec(owned, 0..9),
        );
        let member = member.prop_map(|(topics, rack, owned)| Member {
            topics: topics.into_iter().collect(),
            rack: (1_u64 << rack) / 2,
            owned,
        });
        (topics, prop::collection::vec(member, 0..7))
            .prop_map(|(topics, members)| Group { topics, members })
    }

    proptest! {
        #[test]
        fn each_subscribed_partition_has_one_subscriber(group in any_group()) {
            for shares in [group.range(), group.uniform()] {
                let all: BTreeSet<_> = shares.iter().flatten().collect();
                prop_assert_eq!(all.len(), group.subscribed_count());
                prop_assert_eq!(shares.iter().map(Vec::len).sum::<usize>(), all.len());
                for (member, share) in group.members.iter().zip(&shares) {
                    prop_assert!(share.iter().all(|partition| member.subscribes_to(partition.topic)));
                }
            }
        }

        #[test]
        fn uniform_is_balanced_and_then_moves_nothing(mut group in any_group()) {
            let shares = group.uniform();
            let subscribers = group.subscribers();
            for share in &shares {
                let mut others = share.iter().flat_map(|partition| &subscribers[partition.topic]);
                prop_assert!(others.all(|other| shares[*other].len() + 1 >= share.len()));
            }
            adopt(&mut group, &shares);
            prop_assert_eq!(group.uniform(), shares);
        }

        #[test]
        fn a_join_or_a_leave_moves_the_least(sizes in prop::collection::vec(0..30_usize, 1..4), count in 2..9_usize) {
            let mut group = group(&sizes, count);
            let shares = group.uniform();
            adopt(&mut group, &shares);
            let leaver = group.members.remove(0);
            prop_assert_eq!(moved(&group, &group.uniform()), 0);
            group.members.extend([leaver.clone(), Member { owned: Vec::new(), ..leaver }]);
            prop_assert_eq!(moved(&group, &group.uniform()), group.subscribed_count() / (count + 1));
        }

        #[test]
        fn simple_leaves_no_subscriber_idle(group in any_group()) {
            for (member, share) in group.members.iter().zip(group.simple()) {
                prop_assert_eq!(share.is_empty(), member.topics.iter().all(|topic| group.topics[*topic].is_empty()));
            }
        }
    }

    #[test]
    fn simple_spreads_members_evenly_and_keeps_them() {
        let mut group = group(&[3], 8);
        let shares = group.simple();
        let sharers = |index| shares.iter().filter(|share| share[0].index == index).count();
        assert_eq!([0, 1, 2].map(sharers), [3, 3, 2]);
        adopt(&mut group, &shares);
        assert_eq!(group.simple(), shares);
    }

    #[test]
    fn uniform_prefers_the_rack_of_a_replica() {
        let mut group = group(&[0], 2);
        group.topics[0] = vec![1, 1, 2, 4, 2, 4];
        group.members[0].rack = 2;
        group.members[1].rack = 1;
        let shares = group.uniform();
        let racks = |group: &Group, share: &[Partition]| -> Vec<_> {
            share.iter().map(|partition| group.topics[0][partition.index]).collect()
        };
        assert_eq!([racks(&group, &shares[0]), racks(&group, &shares[1])], [[2, 4, 2], [1, 1, 4]]);
        adopt(&mut group, &shares);
        group.members.push(Member { topics: vec![0], rack: 4, owned: Vec::new() });
        assert_eq!(racks(&group, &group.uniform()[2]), [4, 4]);
    }
}
