//! Estimates the memory of the large items of responses, for [`RequestContext::reserve`].

use varve_protocol::messages::consumer_group_describe::{
    DescribedAssignment, DescribedConsumerGroup, DescribedConsumerMember,
};
use varve_protocol::messages::create_topics::CreatableTopicConfigs;
use varve_protocol::messages::describe_groups::{DescribedGroup, DescribedGroupMember};

#[cfg(doc)]
use super::RequestContext;

/// What the allocator adds to each allocation.
const ALLOCATION_BYTES: usize = 16;

/// A text counts twice, because the encoded response has a copy.
pub(super) fn of_text(text: &str) -> usize {
    ALLOCATION_BYTES + 2 * text.len()
}

fn of_optional(text: Option<&str>) -> usize {
    text.map_or(0, of_text)
}

/// `of_item` returns what an item owns.
pub(super) fn of_list<T>(items: &[T], of_item: impl FnMut(&T) -> usize) -> usize {
    size_of_val(items) + items.iter().map(of_item).sum::<usize>()
}

pub(super) fn of_created_configs(configs: &[CreatableTopicConfigs]) -> usize {
    of_list(configs, |config| of_text(&config.name) + of_optional(config.value.as_deref()))
}

pub(super) fn of_group(group: &DescribedGroup) -> usize {
    of_list(&group.members, |member: &DescribedGroupMember| {
        of_text(&member.member_id)
            + of_optional(member.group_instance_id.as_deref())
            + of_text(&member.client_id)
            + 2 * (member.member_metadata.len() + member.member_assignment.len())
    })
}

pub(super) fn of_consumer_group(group: &DescribedConsumerGroup) -> usize {
    let of_assignment = |assignment: &DescribedAssignment| {
        of_list(&assignment.topic_partitions, |topic| {
            of_text(&topic.topic_name) + 2 * size_of_val(topic.partitions.as_slice())
        })
    };
    of_list(&group.members, |member: &DescribedConsumerMember| {
        of_text(&member.member_id)
            + of_optional(member.instance_id.as_deref())
            + of_optional(member.rack_id.as_deref())
            + of_text(&member.client_id)
            + of_list(&member.subscribed_topic_names, |name| of_text(name))
            + of_optional(member.subscribed_topic_regex.as_deref())
            + of_assignment(&member.assignment)
            + of_assignment(&member.target_assignment)
    })
}
