//! A group as its leader sees it when it assigns partitions.

use crate::record::TopicPartition;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use varve_protocol::assignor;

/// A member of the group.
#[derive(Debug, Clone, Default)]
pub(in crate::consumer) struct Member {
    /// Its subscribed topics.
    pub(in crate::consumer) topics: BTreeSet<Arc<str>>,
    pub(in crate::consumer) instance_id: Option<String>,
    /// Its current or last partitions, if its strategy reports them.
    pub(in crate::consumer) owned: Vec<TopicPartition>,
    /// The generation in which it received them; -1 if unknown.
    pub(in crate::consumer) generation: i32,
}

/// The members and the partitions to assign.
#[derive(Debug, Clone, Default)]
pub(in crate::consumer) struct Group {
    /// By member id.
    pub(in crate::consumer) members: BTreeMap<String, Member>,
    /// Number of partitions of each topic that exists.
    pub(in crate::consumer) partition_counts: BTreeMap<Arc<str>, i32>,
}

/// Each member's partitions; every member is named.
pub(in crate::consumer) type Shares = BTreeMap<String, Vec<TopicPartition>>;

impl Group {
    /// An empty share for each member.
    pub(super) fn no_shares(&self) -> Shares {
        self.members.keys().map(|id| (id.clone(), Vec::new())).collect()
    }

    /// Members in Kafka's order: static ones first, by instance id; then by member id.
    pub(super) fn members_in_order(&self) -> Vec<(&String, &Member)> {
        let mut members: Vec<_> = self.members.iter().collect();
        members.sort_by_key(|(id, member)| {
            (member.instance_id.is_none(), member.instance_id.clone(), (*id).clone())
        });
        members
    }

    /// Runs an assignor that brokers have too. `owned` names every member.
    pub(super) fn assign_with(
        &self,
        assign: fn(&assignor::Group) -> assignor::Shares,
        owned: &Shares,
    ) -> Shares {
        let names: Vec<&Arc<str>> = self.partition_counts.keys().collect();
        let index_of = |topic: &Arc<str>| names.binary_search(&topic).ok();
        let indexed = |at: &TopicPartition| {
            Some(assignor::Partition {
                topic: index_of(&at.topic)?,
                index: at.partition.try_into().ok()?,
            })
        };
        let order = self.members_in_order();
        let members = order.iter().map(|(id, member)| assignor::Member {
            topics: member.topics.iter().filter_map(index_of).collect(),
            rack: 0,
            owned: owned[*id].iter().filter_map(indexed).collect(),
        });
        let topics = self.partition_counts.values().map(|count| (0..*count).map(|_| 0).collect());
        let shares =
            assign(&assignor::Group { topics: topics.collect(), members: members.collect() });
        let named = |partition: assignor::Partition| TopicPartition {
            topic: Arc::clone(names[partition.topic]),
            partition: partition.index.try_into().expect("the count of partitions has 32 bits"),
        };
        let shares = shares.into_iter().map(|share| share.into_iter().map(named).collect());
        order.iter().map(|(id, _)| (*id).clone()).zip(shares).collect()
    }

    /// All subscribed partitions, in order.
    pub(super) fn partitions(&self) -> Vec<TopicPartition> {
        let subscribed: BTreeSet<&Arc<str>> =
            self.members.values().flat_map(|m| &m.topics).collect();
        self.partition_counts
            .iter()
            .filter(|(topic, _)| subscribed.contains(topic))
            .flat_map(|(topic, count)| {
                (0..*count).map(|partition| TopicPartition { topic: Arc::clone(topic), partition })
            })
            .collect()
    }
}
