//! The heartbeat of a member, and the checks that need no group.

use varve_budget::Owner;
use varve_metadata::MetadataImage;
use varve_protocol::error_code::ErrorCode;

use super::member::Partitions;
use crate::groups::classic::subscription::names_max;
use crate::groups::effect::HeartbeatResponse;
use crate::groups::ids::ConnectionId;
use crate::groups::names::GroupType;
use crate::groups::settings::TEXT_BYTES_MAX;

/// The assignors of consumer groups. The first one is the default.
pub(super) const ASSIGNORS: [&str; 2] = ["uniform", "range"];
/// The epoch with which a member leaves.
pub(super) const LEAVE: i32 = -1;
/// The epoch with which a static member leaves for a restart.
pub(super) const RESTART: i32 = -2;

/// ConsumerGroupHeartbeat or ShareGroupHeartbeat. `None` means that a field has not changed.
#[derive(Clone, Debug)]
pub struct MemberHeartbeat {
    /// The sender. A new group is charged to it.
    pub owner: Owner,
    pub group_type: GroupType,
    pub group_id: String,
    pub member_id: String,
    /// 0 joins, -1 leaves, and -2 leaves for a restart.
    pub epoch: i32,
    pub instance_id: Option<String>,
    pub rack: Option<String>,
    pub rebalance_timeout_ms: Option<i32>,
    pub topics: Option<Vec<String>>,
    /// An empty text ends the subscription.
    pub regex: Option<MatchedRegex>,
    pub assignor: Option<String>,
    /// The partitions that the member reads.
    pub owned: Option<Partitions>,
    pub client_id: String,
    pub client_host: String,
    pub connection: ConnectionId,
    /// How long the client took for its versions and its login on that connection.
    pub setup_ms: i64,
}

/// A regular expression, and the topics that it matches and its sender may describe.
#[derive(Clone, Debug, Default)]
pub struct MatchedRegex {
    pub text: String,
    /// Sorted.
    pub topics: Vec<String>,
    /// How many topics had ever been created at that time.
    pub version: i64,
}

/// Every leader keeps the IDs of a share group's members, so they are shorter than other texts.
#[must_use]
pub fn fits_share_session(group_id: &str, member_id: &str) -> bool {
    (1..=1_024).contains(&group_id.len()) && (1..=255).contains(&member_id.len())
}

impl MemberHeartbeat {
    /// A heartbeat that changes nothing.
    #[must_use]
    pub fn new(group_type: GroupType, group_id: String, member_id: String, epoch: i32) -> Self {
        Self {
            owner: Owner::Unknown,
            group_type,
            group_id,
            member_id,
            epoch,
            instance_id: None,
            rack: None,
            rebalance_timeout_ms: None,
            topics: None,
            regex: None,
            assignor: None,
            owned: None,
            client_id: String::new(),
            client_host: String::new(),
            connection: ConnectionId::default(),
            setup_ms: 0,
        }
    }

    /// The messages are Kafka's, if it has the check.
    pub(crate) fn validate(
        &self,
        bytes_max: usize,
        image: &MetadataImage,
    ) -> Result<(), HeartbeatResponse> {
        let is_blank = |text: &str| text.trim().is_empty();
        let is_consumer = self.group_type == GroupType::Consumer;
        let joins = self.epoch == 0;
        let has_topics =
            self.topics.as_ref().is_some_and(|topics| is_consumer || !topics.is_empty());
        let mut texts = self.texts().chain([&self.group_id, &self.member_id, &self.client_id]);
        let faults = [
            (is_blank(&self.member_id), "MemberId can't be empty."),
            (is_blank(&self.group_id), "GroupId can't be empty."),
            (self.instance_id.as_deref().is_some_and(is_blank), "InstanceId can't be empty."),
            (self.rack.as_deref().is_some_and(is_blank), "RackId can't be empty."),
            (self.epoch < if is_consumer { RESTART } else { LEAVE }, "MemberEpoch is invalid."),
            (self.epoch == RESTART && self.instance_id.is_none(), "InstanceId can't be null."),
            (
                joins && is_consumer && self.rebalance_timeout_ms.is_none(),
                "RebalanceTimeoutMs must be provided in first request.",
            ),
            (
                joins && is_consumer && !self.owned.as_ref().is_some_and(Partitions::is_empty),
                "TopicPartitions must be empty when (re-)joining.",
            ),
            (
                joins && !has_topics && self.regex.is_none(),
                "The first request must have a subscription.",
            ),
            (
                self.rebalance_timeout_ms.is_some_and(|ms| ms < 0),
                "RebalanceTimeoutMs can't be negative.",
            ),
            (texts.any(|text| text.len() > TEXT_BYTES_MAX), "A text is too long."),
            (
                !is_consumer && !fits_share_session(&self.group_id, &self.member_id),
                "An ID is too long.",
            ),
            (self.text_bytes() > bytes_max, "The subscription is too large."),
            (
                self.topics.as_ref().is_some_and(|topics| topics.len() > names_max(image)),
                "The subscription has too many missing topics. Create them, or use a pattern.",
            ),
        ];
        if let Some((_, message)) = faults.into_iter().find(|(is_fault, _)| *is_fault) {
            return Err(HeartbeatResponse::rejected(ErrorCode::InvalidRequest, message));
        }
        match self.assignor.as_deref().filter(|name| !ASSIGNORS.contains(name)) {
            Some(name) => Err(HeartbeatResponse::rejected(
                ErrorCode::UnsupportedAssignor,
                format!(
                    "ServerAssignor {name} is not supported. Supported assignors: {}.",
                    ASSIGNORS.join(", ")
                ),
            )),
            None => Ok(()),
        }
    }

    /// Whether the member has sent all that it knows, as it does after a lost response.
    pub(super) fn is_full(&self) -> bool {
        let has_subscription = self.topics.is_some() || self.regex.is_some();
        let has_rest = self.rebalance_timeout_ms.is_some() && self.owned.is_some();
        has_subscription && (has_rest || self.group_type == GroupType::Share)
    }

    /// Whether it only keeps a member in its group, or removes it.
    #[must_use]
    pub fn adds_nothing(&self) -> bool {
        self.epoch < 0 || (self.epoch > 0 && self.text_bytes() == 0 && self.topics.is_none())
    }

    /// The named and the matched topics.
    pub(crate) fn topic_names(&self) -> impl Iterator<Item = &String> {
        self.topics.iter().flatten().chain(self.regex.iter().flat_map(|regex| &regex.topics))
    }

    /// The size of the texts that the member changes.
    pub(crate) fn text_bytes(&self) -> usize {
        self.texts().map(String::len).sum()
    }

    fn texts(&self) -> impl Iterator<Item = &String> {
        let texts = [&self.instance_id, &self.rack, &self.assignor].into_iter().flatten();
        texts
            .chain(self.regex.as_ref().map(|regex| &regex.text))
            .chain(self.topics.iter().flatten())
    }
}
