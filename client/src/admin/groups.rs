//! Groups: list, describe, delete.

use super::call::{ResponseOutcome, again_or, check, is_target_unavailable};
use super::{Admin, PerSubject, only};
use crate::error::{AdminError, ErrorContext};
use crate::net::Target;
use crate::record::TopicPartition;
use bytes::Bytes;
use varve_protocol::consumer_protocol::Assignment;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::{
    ConsumerGroupDescribeRequest, DeleteGroupsRequest, DescribeGroupsRequest, ListGroupsRequest,
    ShareGroupDescribeRequest,
    consumer_group_describe::DescribedAssignment,
    describe_groups::{DescribedGroup, DescribedGroupMember},
};

const DESCRIBE: &str = "describing a group";
const SHARE: &str = "share";

/// One line of a list of groups.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupListing {
    /// The `group.id` of its members.
    pub group: String,
    /// The protocol type of its members: `consumer` for consumers.
    pub protocol_type: String,
    /// Its state in Kafka's terms, such as `Stable` or `Empty`. Empty if the broker is too old to
    /// return it.
    pub state: String,
    /// Its type in Kafka's terms, such as `classic` or `consumer`. Empty if the broker is too old
    /// to return it.
    pub group_type: String,
    /// The broker that coordinates it.
    pub coordinator: i32,
}

/// A group and its members.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupDescription {
    /// The `group.id` of its members.
    pub group: String,
    /// Its state in Kafka's terms.
    pub state: String,
    /// The protocol type of its members.
    pub protocol_type: String,
    /// The strategy that its members agreed on.
    pub protocol: String,
    /// The broker that coordinates it.
    pub coordinator: i32,
    /// The current members; none if the group is empty.
    pub members: Vec<MemberDescription>,
}

/// One member of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemberDescription {
    /// The name that the coordinator gave it.
    pub member_id: String,
    /// The name that it gave itself, if it did.
    pub group_instance_id: Option<String>,
    /// Its client's id.
    pub client_id: String,
    /// The address from which the member connected.
    pub client_host: String,
    /// Its partitions; empty if they are not in a consumer's format.
    pub assignment: Vec<TopicPartition>,
    /// The metadata with which it joined, as raw bytes.
    pub metadata: Bytes,
}

impl Admin {
    /// Lists the groups of the cluster. `states` and `types` filter by Kafka's terms; empty means
    /// all.
    ///
    /// # Errors
    /// A broker's rejection, or a failed request.
    pub async fn list_groups(
        &self,
        states: &[&str],
        types: &[&str],
    ) -> Result<Vec<GroupListing>, AdminError> {
        const WHAT: &str = "listing groups";
        let brokers = self.describe_cluster().await?.brokers;
        let owned =
            |words: &[&str]| words.iter().map(|word| (*word).to_owned()).collect::<Vec<_>>();
        let mut groups = Vec::new();
        for broker in brokers {
            let listed = self
                .call(
                    WHAT,
                    Target::Broker(broker.id),
                    |version| ListGroupsRequest {
                        states_filter: if version >= 4 { owned(states) } else { Vec::new() },
                        types_filter: if version >= 5 { owned(types) } else { Vec::new() },
                        ..Default::default()
                    },
                    |response, _| {
                        let context =
                            ErrorContext { broker: Some(broker.id), ..Default::default() };
                        match check(WHAT, response.error_code, None, context) {
                            Ok(()) => Ok(ResponseOutcome::Done(response.groups)),
                            Err(error) => again_or(error, response.error_code),
                        }
                    },
                )
                .await;
            let listed = match listed {
                Err(_) if !self.is_registered(broker.id) => continue,
                listed => listed?,
            };
            groups.extend(listed.into_iter().map(|group| GroupListing {
                group: group.group_id,
                protocol_type: group.protocol_type,
                state: group.group_state,
                group_type: group.group_type,
                coordinator: broker.id,
            }));
        }
        groups.sort_by(|a, b| a.group.cmp(&b.group));
        Ok(groups)
    }

    /// Groups with their members. A group that does not exist is `Dead`, or rejected with
    /// `GroupIdNotFound` by newer brokers.
    ///
    /// # Errors
    /// The call as a whole; each group's own rejection is in the result.
    pub async fn describe_groups(
        &self,
        groups: &[&str],
    ) -> Result<PerSubject<String, GroupDescription>, AdminError> {
        let mut results = Vec::with_capacity(groups.len());
        for group in groups {
            results.push(((*group).to_owned(), self.describe_group(group).await));
        }
        Ok(results)
    }

    /// One group with its members.
    ///
    /// # Errors
    /// The broker's rejection, or a failed request.
    pub async fn describe_group(&self, group: &str) -> Result<GroupDescription, AdminError> {
        // Apache Kafka has another request for each type of group.
        match self.describe_classic_group(group).await {
            Err(error) if error.code() == Some(ErrorCode::GroupIdNotFound) => {
                match self.describe_consumer_group(group).await {
                    Ok(described) => Ok(described),
                    Err(_) => self.describe_share_group(group).await.map_err(|_| error),
                }
            }
            described => described,
        }
    }

    async fn describe_consumer_group(&self, group: &str) -> Result<GroupDescription, AdminError> {
        let request = |_version| ConsumerGroupDescribeRequest {
            group_ids: vec![group.to_owned()],
            ..Default::default()
        };
        self.call(DESCRIBE, Target::GroupCoordinator(group), request, |mut response, attempt| {
            let found = response.groups.pop().unwrap_or_default();
            check(DESCRIBE, found.error_code, None, ErrorContext::group(group))?;
            let members = found.members.into_iter().map(|member| MemberDescription {
                group_instance_id: member.instance_id,
                ..MemberDescription::assigned(
                    member.member_id,
                    member.client_id,
                    member.client_host,
                    &member.assignment,
                )
            });
            Ok(ResponseOutcome::Done(GroupDescription {
                group: found.group_id,
                state: found.group_state,
                protocol_type: "consumer".to_owned(),
                protocol: found.assignor_name,
                coordinator: attempt.connection.broker().unwrap_or(-1),
                members: members.collect(),
            }))
        })
        .await
    }

    async fn describe_share_group(&self, group: &str) -> Result<GroupDescription, AdminError> {
        let request = |_version| ShareGroupDescribeRequest {
            group_ids: vec![group.to_owned()],
            ..Default::default()
        };
        self.call(DESCRIBE, Target::GroupCoordinator(group), request, |mut response, attempt| {
            let found = response.groups.pop().unwrap_or_default();
            check(DESCRIBE, found.error_code, None, ErrorContext::group(group))?;
            let members = found.members.into_iter().map(|member| {
                MemberDescription::assigned(
                    member.member_id,
                    member.client_id,
                    member.client_host,
                    &member.assignment,
                )
            });
            Ok(ResponseOutcome::Done(GroupDescription {
                group: found.group_id,
                state: found.group_state,
                protocol_type: SHARE.to_owned(),
                protocol: found.assignor_name,
                coordinator: attempt.connection.broker().unwrap_or(-1),
                members: members.collect(),
            }))
        })
        .await
    }

    async fn describe_classic_group(&self, group: &str) -> Result<GroupDescription, AdminError> {
        const WHAT: &str = DESCRIBE;
        self.call(
            WHAT,
            Target::GroupCoordinator(group),
            |_version| DescribeGroupsRequest {
                groups: vec![group.to_owned()],
                ..Default::default()
            },
            |mut response, attempt| {
                let missing = || AdminError::Missing { what: WHAT, subject: group.to_owned() };
                let described = response.groups.pop().ok_or_else(missing)?;
                let message = described.error_message.as_deref();
                match check(WHAT, described.error_code, message, ErrorContext::group(group)) {
                    Ok(()) => {
                        let coordinator = attempt.connection.broker().unwrap_or(-1);
                        Ok(ResponseOutcome::Done(GroupDescription::from_wire(
                            described,
                            coordinator,
                        )))
                    }
                    Err(error) => again_or(error, described.error_code),
                }
            },
        )
        .await
    }

    /// Deletes groups with their offsets. Groups with members are rejected.
    ///
    /// # Errors
    /// The call as a whole; each group's own rejection is in the result.
    pub async fn delete_groups(
        &self,
        groups: &[&str],
    ) -> Result<PerSubject<String, ()>, AdminError> {
        let mut results = Vec::with_capacity(groups.len());
        for group in groups {
            results.push(((*group).to_owned(), self.delete_group(group).await));
        }
        Ok(results)
    }

    /// Deletes one group with its offsets.
    ///
    /// # Errors
    /// The broker's rejection, or a failed request.
    pub async fn delete_group(&self, group: &str) -> Result<(), AdminError> {
        const WHAT: &str = "deleting a group";
        let results: PerSubject<(), ()> = self
            .call(
                WHAT,
                Target::GroupCoordinator(group),
                |_version| DeleteGroupsRequest {
                    groups_names: vec![group.to_owned()],
                    ..Default::default()
                },
                |mut response, attempt| {
                    let missing = || AdminError::Missing { what: WHAT, subject: group.to_owned() };
                    let deleted = response.results.pop().ok_or_else(missing)?;
                    match check(WHAT, deleted.error_code, None, ErrorContext::group(group)) {
                        Err(error) if is_target_unavailable(deleted.error_code) => {
                            Ok(ResponseOutcome::Retry(error))
                        }
                        result => {
                            let result = attempt.change_result(result, ErrorCode::GroupIdNotFound);
                            Ok(ResponseOutcome::Done(vec![((), result)]))
                        }
                    }
                },
            )
            .await?;
        only(WHAT, results)
    }
}

impl GroupDescription {
    /// Whether this is a share group. Its offsets have their own calls, such as
    /// [`Admin::list_share_offsets`].
    pub fn is_share(&self) -> bool {
        self.protocol_type == SHARE
    }

    fn from_wire(group: DescribedGroup, coordinator: i32) -> Self {
        GroupDescription {
            group: group.group_id,
            state: group.group_state,
            protocol_type: group.protocol_type,
            protocol: group.protocol_data,
            coordinator,
            members: group.members.into_iter().map(MemberDescription::from_wire).collect(),
        }
    }
}

impl MemberDescription {
    fn assigned(
        member_id: String,
        client_id: String,
        client_host: String,
        assignment: &DescribedAssignment,
    ) -> Self {
        let topics = assignment.topic_partitions.iter();
        let assignment = topics.flat_map(|topic| {
            topic
                .partitions
                .iter()
                .map(|partition| TopicPartition::new(&topic.topic_name, *partition))
        });
        Self {
            member_id,
            group_instance_id: None,
            client_id,
            client_host,
            assignment: assignment.collect(),
            metadata: Bytes::new(),
        }
    }

    fn from_wire(member: DescribedGroupMember) -> Self {
        let assignment =
            Assignment::decode(member.member_assignment).map(|a| a.partitions).unwrap_or_default();
        MemberDescription {
            member_id: member.member_id,
            group_instance_id: member.group_instance_id,
            client_id: member.client_id,
            client_host: member.client_host,
            assignment,
            metadata: member.member_metadata,
        }
    }
}
