//! The latest changes in a varve cluster.

use varve_protocol::codec::Text;
use varve_protocol::messages::DescribeEventsRequest;
use varve_protocol::messages::describe_events::{DescribedOperation, Subject, Transition};

use super::Admin;
use super::call::{ResponseOutcome, check};
use crate::error::{AdminError, ErrorContext};
use crate::net::Target;

/// One change of a cluster's metadata. The texts are for people, and may change between versions.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClusterEvent {
    /// By the controller's clock, in milliseconds since 1970.
    pub time_ms: i64,
    /// `broker`, `config`, `election`, `group`, `isr`, `move` or `topic`.
    pub kind: String,
    /// What has changed, such as `orders/3` or `broker 2`.
    pub subject: Subject,
    /// The change, for programs.
    pub transition: Transition,
    /// How it has changed, such as `leader 1 -> 2`.
    pub change: Text,
    /// Why it has changed, such as `broker 1: process exited`.
    pub reason: Text,
    /// The user who has requested the change, such as `User:deploy`. Empty if a broker has made it.
    pub principal: String,
    /// The IP address of that user.
    pub address: String,
    /// Present for the kinds of changes that can be [undone](Admin::undo).
    pub operation: Option<DescribedOperation>,
}

impl Admin {
    /// The latest `count_max` events from `since_ms` on, oldest first. With a `topic`, only its
    /// events, and the counts of events that were too many to list.
    ///
    /// # Errors
    /// The broker's rejection, or a failed request. Apache Kafka does not have this request.
    pub async fn describe_events(
        &self,
        topic: Option<&str>,
        since_ms: i64,
        count_max: u32,
    ) -> Result<Vec<ClusterEvent>, AdminError> {
        self.events(topic, since_ms, count_max, false).await
    }

    /// Like [`Self::describe_events`], but only what clients have requested. It needs no right on the
    /// cluster: a user then sees the changes of the topics and groups that it may describe.
    ///
    /// # Errors
    /// The broker's rejection, or a failed request. Apache Kafka does not have this request.
    pub async fn history(
        &self,
        topic: Option<&str>,
        since_ms: i64,
        count_max: u32,
    ) -> Result<Vec<ClusterEvent>, AdminError> {
        self.events(topic, since_ms, count_max, true).await
    }

    async fn events(
        &self,
        topic: Option<&str>,
        since_ms: i64,
        count_max: u32,
        is_history: bool,
    ) -> Result<Vec<ClusterEvent>, AdminError> {
        const WHAT: &str = "describing the events of the cluster";
        let count_max = i32::try_from(count_max).unwrap_or(i32::MAX);
        let request = |_version| DescribeEventsRequest {
            topic: topic.map(str::to_owned),
            since_ms,
            count_max,
            is_history,
        };
        self.call(WHAT, Target::Any, request, |response, _| {
            check(
                WHAT,
                response.error_code,
                response.error_message.as_deref(),
                ErrorContext::default(),
            )?;
            let events = response.events.into_iter().map(|event| ClusterEvent {
                time_ms: event.time_ms,
                kind: event.kind,
                subject: event.subject,
                transition: event.transition,
                change: event.change,
                reason: event.reason,
                principal: event.actor.principal,
                address: event.actor.address,
                operation: event.operation,
            });
            Ok(ResponseOutcome::Done(events.collect()))
        })
        .await
    }
}
