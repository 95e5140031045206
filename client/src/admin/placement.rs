//! Where a varve cluster places replicas, and when its brokers may stop.

use varve_protocol::messages::alter_placement as action;
use varve_protocol::messages::{AlterPlacementRequest, AlterStopPermitRequest};

use super::Admin;
use super::call::{ResponseOutcome, again_or, check};
use crate::error::{AdminError, ErrorContext};
use crate::net::Target;
use crate::record::TopicPartition;

/// What the controller should do with replicas. It continues without the client.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum PlacementChange {
    /// Moves all replicas away from a broker, and gives it no new ones.
    Drain {
        /// Its `node.id`.
        broker: i32,
        /// Accepts that partitions end up in fewer racks.
        allow_fewer_racks: bool,
    },
    /// Drains a broker and replaces its vote. It then stops, and is removed from the cluster.
    Decommission {
        /// Its `node.id`.
        broker: i32,
        /// Accepts that partitions end up in fewer racks.
        allow_fewer_racks: bool,
    },
    /// Takes a drain or an unfinished decommission back.
    Recommission {
        /// Its `node.id`.
        broker: i32,
    },
    /// Adds or removes replicas of all partitions of a topic.
    ReplicationFactor {
        /// The name of the topic.
        topic: String,
        /// The new number of replicas.
        factor: i16,
    },
    /// Lets the balancer move partitions whose replicas a user has chosen. It cannot be validated.
    Release {
        /// The name of the topic.
        topic: String,
        /// Empty for all partitions.
        partitions: Vec<i32>,
    },
}

/// The moves that the controller plans. It plans again as the cluster changes.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct PlacementPlan {
    /// The most urgent ones come first.
    pub moves: Vec<PlannedMove>,
    /// One sentence for each thing that the controller waits for, or cannot do.
    pub obstacles: Vec<String>,
}

/// New replicas for a partition, or a new preferred leader.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct PlannedMove {
    /// The partition to move.
    pub partition: TopicPartition,
    /// Its replicas before the move.
    pub from: Vec<i32>,
    /// Its replicas after the move, the preferred leader first.
    pub to: Vec<i32>,
    /// The bytes to copy. `None` if the controller does not know the size of the partition.
    pub bytes: Option<i64>,
    /// Such as `balance bytes`. The text is for people, and may change between versions.
    pub reason: String,
}

impl Admin {
    /// The moves that the controller plans, without those that are running.
    ///
    /// # Errors
    /// A failed request. Apache Kafka does not have it.
    pub async fn describe_placement(&self) -> Result<PlacementPlan, AdminError> {
        self.request_placement("describing the planned moves", AlterPlacementRequest::default())
            .await
    }

    /// Returns the moves that follow from a change. The change is durable on return, but its moves
    /// are not complete. With `validate_only`, nothing changes.
    ///
    /// # Errors
    /// The controller's rejection, which names the rule that the change would break, or a failed
    /// request. Apache Kafka does not have it.
    pub async fn alter_placement(
        &self,
        change: PlacementChange,
        validate_only: bool,
    ) -> Result<PlacementPlan, AdminError> {
        let of = |action| AlterPlacementRequest { action, validate_only, ..Default::default() };
        let (what, request) = match change {
            PlacementChange::Drain { broker: broker_id, allow_fewer_racks } => (
                "draining the broker",
                AlterPlacementRequest { broker_id, allow_fewer_racks, ..of(action::DRAIN) },
            ),
            PlacementChange::Decommission { broker: broker_id, allow_fewer_racks } => (
                "decommissioning the broker",
                AlterPlacementRequest { broker_id, allow_fewer_racks, ..of(action::DECOMMISSION) },
            ),
            PlacementChange::Recommission { broker: broker_id } => (
                "recommissioning the broker",
                AlterPlacementRequest { broker_id, ..of(action::RECOMMISSION) },
            ),
            PlacementChange::ReplicationFactor { topic, factor: replication_factor } => (
                "changing the replication factor",
                AlterPlacementRequest {
                    topic,
                    replication_factor,
                    ..of(action::SET_REPLICATION_FACTOR)
                },
            ),
            PlacementChange::Release { topic, partitions } => (
                "releasing partitions",
                AlterPlacementRequest { topic, partitions, ..of(action::RELEASE) },
            ),
        };
        self.request_placement(what, request).await
    }

    async fn request_placement(
        &self,
        what: &'static str,
        request: AlterPlacementRequest,
    ) -> Result<PlacementPlan, AdminError> {
        self.call(
            what,
            Target::Controller,
            |_version| request.clone(),
            |response, _| {
                let message = response.error_message.as_deref();
                if let Err(error) =
                    check(what, response.error_code, message, ErrorContext::default())
                {
                    return again_or(error, response.error_code);
                }
                let moves = response.moves.into_iter().map(|one| PlannedMove {
                    partition: TopicPartition::new(one.topic.as_str(), one.partition),
                    from: one.from,
                    to: one.to,
                    bytes: (!one.is_size_unknown).then_some(one.bytes),
                    reason: one.reason,
                });
                Ok(ResponseOutcome::Done(PlacementPlan {
                    moves: moves.collect(),
                    obstacles: response.obstacles,
                }))
            },
        )
        .await
    }

    /// Requests the permit to stop a broker, or returns it unless `is_wanted`. Returns the reasons
    /// against it, so an empty list means that it is granted. A permit is durable on return. It ends
    /// when the broker restarts, or after ten minutes.
    ///
    /// # Errors
    /// The broker is not registered, or a failed request. Apache Kafka does not have it.
    pub async fn alter_stop_permit(
        &self,
        broker: i32,
        is_wanted: bool,
    ) -> Result<Vec<String>, AdminError> {
        const WHAT: &str = "changing the permit to stop";
        let request = |_version| AlterStopPermitRequest { broker_id: broker, is_wanted };
        self.call(WHAT, Target::Controller, request, |response, _| {
            let message = response.error_message.as_deref();
            match check(WHAT, response.error_code, message, ErrorContext::default()) {
                Ok(()) => Ok(ResponseOutcome::Done(response.reasons)),
                Err(error) => again_or(error, response.error_code),
            }
        })
        .await
    }
}
