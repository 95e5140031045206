//! Computes the target assignment of a modern group.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use varve_metadata::{MetadataImage, PartitionImage, TopicImage};
use varve_protocol::assignor::{self, Racks};
use varve_protocol::vocabulary::{BrokerId, PartitionIndex, TopicId, TopicIdPartition};

use super::group::ModernGroup;
use super::member::{ModernMember, Partitions};
use super::records::ModernKey;
use crate::groups::effect::{GroupEvent, RebalanceCause};
use crate::groups::ids::MemberId;
use crate::groups::names::GroupType;
use crate::groups::step::Step;

/// Between two targets, a group waits a millisecond for this many members. So a thousand members that
/// start together do not cause a thousand targets.
const MEMBERS_PER_MS: usize = 4;

impl ModernGroup {
    /// Computes a new target if the members or the subscribed topics have changed.
    pub(super) fn update_target(&mut self, step: &mut Step<'_>) {
        let context = step.context;
        if self.epoch == self.target_epoch && self.image_number == Some(context.image_number) {
            return;
        }
        let interval_ms =
            self.setting(step, ["consumer.assignment.interval.ms", "share.assignment.interval.ms"]);
        let interval_ms = interval_ms.max((self.members.len() / MEMBERS_PER_MS) as i64);
        if self.computed_at.is_some_and(|at| step.now.monotonic - at < interval_ms) {
            return;
        }
        let names = self.subscribed_topics().into_iter();
        let topics: Vec<_> = names.filter_map(|name| context.image.topic(name)).collect();
        let hash = hash_of(&topics);
        self.image_number = Some(context.image_number);
        if self.epoch == self.target_epoch {
            if hash == self.metadata_hash {
                return;
            }
            self.raise_epoch(
                step,
                RebalanceCause::TopicsChanged,
                "subscribed topics changed".to_owned(),
            );
        }
        for (id, target) in self.assign(&context.image, &topics) {
            let member = self.members.get_mut(&id).expect("the assignor got these members");
            if member.target != target {
                member.target = target;
                self.unwritten.add(ModernKey::Target(id));
            }
        }
        if self.group_type == GroupType::Share {
            topics.iter().for_each(|topic| self.add_windows(topic));
            self.note_subscriptions();
        }
        self.target_epoch = self.epoch;
        self.metadata_hash = hash;
        self.assigned_at = step.now.wall;
        self.computed_at = Some(step.now.monotonic);
        self.unwritten.add(ModernKey::Group);
        self.unwritten.add(ModernKey::TargetEpoch);
        let group = self.id.clone();
        let members = self.members.len();
        step.event(GroupEvent::RebalanceCompleted { group, generation: self.epoch, members });
    }

    /// `topics` are sorted by name.
    fn assign(
        &self,
        image: &MetadataImage,
        topics: &[&Arc<TopicImage>],
    ) -> Vec<(MemberId, Partitions)> {
        // `range` gives a static member the same partitions after a restart.
        let mut members: Vec<&ModernMember> = self.members().collect();
        members.sort_by_key(|member| {
            (member.metadata.instance_id.is_none(), &member.metadata.instance_id)
        });
        let racks = RackBits::new(image, &members);
        let indexes: BTreeMap<TopicId, usize> =
            topics.iter().map(|topic| topic.id).zip(0..).collect();
        let indexed = |partition: &TopicIdPartition| {
            Some(assignor::Partition {
                topic: *indexes.get(&partition.topic_id)?,
                index: partition.partition.0.try_into().ok()?,
            })
        };
        let describe = |member: &&ModernMember| {
            let names = self.topics_of(member).into_iter().flatten();
            let found = names
                .filter_map(|name| topics.binary_search_by(|topic| (*topic.name).cmp(name)).ok());
            assignor::Member {
                topics: found.collect::<BTreeSet<_>>().into_iter().collect(),
                rack: racks.of_member(member),
                owned: member.target.iter().filter_map(indexed).collect(),
            }
        };
        let group = assignor::Group {
            topics: topics
                .iter()
                .map(|topic| {
                    topic.partitions.iter().map(|partition| racks.of_replicas(partition)).collect()
                })
                .collect(),
            members: members.iter().map(describe).collect(),
        };
        let shares = match self.assignor() {
            "simple" => group.simple(),
            "range" => group.range(),
            _ => group.uniform(),
        };
        let named = |partition: assignor::Partition| TopicIdPartition {
            topic_id: topics[partition.topic].id,
            partition: PartitionIndex(
                partition.index.try_into().expect("the planner bounds a topic's partitions"),
            ),
        };
        let shares = shares.into_iter().map(|share| share.into_iter().map(named).collect());
        members.iter().map(|member| member.id.clone()).zip(shares).collect()
    }
}

/// A bit for each rack that has both a member and a broker.
struct RackBits<'a> {
    by_name: BTreeMap<&'a str, Racks>,
    by_broker: BTreeMap<BrokerId, Racks>,
}

impl<'a> RackBits<'a> {
    fn new(image: &'a MetadataImage, members: &[&'a ModernMember]) -> Self {
        let of_members: BTreeSet<_> =
            members.iter().filter_map(|member| member.metadata.rack.as_deref()).collect();
        let brokers =
            || image.brokers().filter_map(|broker| Some((broker.id, broker.rack.as_deref()?)));
        let of_brokers: BTreeSet<_> = brokers().map(|(_, rack)| rack).collect();
        let bits = (0..Racks::BITS).map(|bit| 1 << bit);
        let by_name: BTreeMap<_, _> =
            of_members.intersection(&of_brokers).copied().zip(bits).collect();
        let by_broker =
            brokers().filter_map(|(id, rack)| Some((id, *by_name.get(rack)?))).collect();
        Self { by_name, by_broker }
    }

    fn of_member(&self, member: &ModernMember) -> Racks {
        member
            .metadata
            .rack
            .as_deref()
            .and_then(|rack| self.by_name.get(rack))
            .copied()
            .unwrap_or(0)
    }

    fn of_replicas(&self, partition: &PartitionImage) -> Racks {
        partition
            .replicas
            .iter()
            .filter_map(|id| self.by_broker.get(id))
            .fold(0, |all, bit| all | bit)
    }
}

/// FNV-1a, because the result is stored. Racks are left out: they never move an assigned partition.
fn hash_of(topics: &[&Arc<TopicImage>]) -> i64 {
    let bytes = topics.iter().flat_map(|topic| {
        topic.id.0.to_be_bytes().into_iter().chain(topic.partition_count().to_be_bytes())
    });
    let add = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3);
    bytes.fold(0xcbf2_9ce4_8422_2325, add).cast_signed()
}
