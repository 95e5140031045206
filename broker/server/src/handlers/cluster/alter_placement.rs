//! AlterPlacement (varve's own API): drains and decommissions brokers, changes replication factors,
//! releases partitions, and describes what the balancer plans.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use varve_cluster::metadata_log::MetadataHandle;
use varve_controller::balancer::{
    Move, PlacementError, Plan, Situation, plan_intent, plan_moves, plan_replication_factor,
    why_not_balancing, why_waiting,
};
use varve_controller::{ChangeError, Loads, ReleasePartitions, StartMoves};
use varve_jobs::balancing::with_situation;
use varve_metadata::BrokerIntent;
use varve_metadata::record::BrokerIntentRecord;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::alter_placement::{self as action, PlannedMove};
use varve_protocol::messages::{AlterPlacementRequest, AlterPlacementResponse};
use varve_protocol::vocabulary::{BrokerId, PartitionIndex};

use crate::broker::Broker;
use crate::handlers::message::message;
use crate::handlers::{HandledBy, Handler, RequestContext};

/// A new controller, or a new topic, waits for the sizes of the logs in this many checks.
const SIZE_CHECKS_MAX: usize = 15;
const SIZE_CHECK_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug, thiserror::Error)]
enum Rejection {
    #[error(transparent)]
    Placement(#[from] PlacementError),
    #[error(transparent)]
    Change(#[from] ChangeError),
    #[error("{0} is not supported")]
    Unsupported(&'static str),
}

impl Handler for AlterPlacementRequest {
    const HANDLED_BY: HandledBy = HandledBy::Controller;

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        let response =
            context.remotely(respond(broker, context, self)).await.unwrap_or_else(|rejection| {
                let code = match &rejection {
                    Rejection::Placement(error) => error.code(),
                    Rejection::Change(error) => error.code(),
                    Rejection::Unsupported(_) => ErrorCode::InvalidRequest,
                };
                let error_code = code.code();
                let error_message = message(&rejection);
                AlterPlacementResponse { error_code, error_message, ..Default::default() }
            });
        context.note_codes([response.error_code]);
        response
    }
}

async fn respond(
    broker: &Broker,
    context: &RequestContext,
    request: AlterPlacementRequest,
) -> Result<AlterPlacementResponse, Rejection> {
    let metadata = &context.metadata(broker);
    if !metadata.is_controller() {
        return Err(ChangeError::NotController.into());
    }
    if broker.forwarder.is_some() && request.action != action::DESCRIBE {
        wait_for_sizes(metadata).await;
    }
    let _planning = broker.jobs.planning.lock().await;
    let plan = match request.action {
        action::DESCRIBE => return Ok(with_situation(metadata, describe).await),
        action::DRAIN => set_intent(metadata, &request, BrokerIntent::Drain).await?,
        action::DECOMMISSION => set_intent(metadata, &request, BrokerIntent::Decommission).await?,
        action::RECOMMISSION => set_intent(metadata, &request, BrokerIntent::Serve).await?,
        action::SET_REPLICATION_FACTOR if !request.partitions.is_empty() => {
            return Err(Rejection::Unsupported("a replication factor for single partitions"));
        }
        action::RELEASE if request.validate_only => {
            return Err(Rejection::Unsupported("a dry run of a release"));
        }
        action::SET_REPLICATION_FACTOR => set_replication_factor(metadata, request).await?,
        action::RELEASE => {
            let partitions = request.partitions.into_iter().map(PartitionIndex).collect();
            metadata.submit(ReleasePartitions { topic: request.topic, partitions }).await??;
            Plan::default()
        }
        _ => return Err(Rejection::Unsupported("this action")),
    };
    Ok(response_of(plan, &metadata.loads().lock()))
}

/// Without the sizes, a plan could overlook that a disk is too small.
async fn wait_for_sizes(metadata: &MetadataHandle) {
    for _ in 0..SIZE_CHECKS_MAX {
        if with_situation(metadata, |situation| situation.loads.is_complete(situation.image)).await
        {
            return;
        }
        tokio::time::sleep(SIZE_CHECK_INTERVAL).await;
    }
}

async fn set_intent(
    metadata: &MetadataHandle,
    request: &AlterPlacementRequest,
    intent: BrokerIntent,
) -> Result<Plan, Rejection> {
    let record = BrokerIntentRecord { id: BrokerId(request.broker_id), intent };
    let allows = request.allow_fewer_racks;
    let plan =
        with_situation(metadata, move |situation| plan_intent(situation, record, allows)).await?;
    if !request.validate_only {
        metadata.submit(record).await?;
    }
    Ok(plan)
}

async fn set_replication_factor(
    metadata: &MetadataHandle,
    request: AlterPlacementRequest,
) -> Result<Plan, Rejection> {
    let topic = request.topic;
    let factor = usize::try_from(request.replication_factor).unwrap_or(0);
    let plan = with_situation(metadata, move |situation| {
        plan_replication_factor(situation, &topic, factor)
    })
    .await?;
    if !request.validate_only {
        metadata.submit(StartMoves(plan.moves.clone())).await?;
    }
    Ok(plan)
}

fn describe(situation: &Situation<'_>) -> AlterPlacementResponse {
    let pause = why_not_balancing(situation);
    let mut response = response_of(plan_moves(situation, pause.is_none()), situation.loads);
    response.obstacles.extend(why_waiting(situation).into_iter().chain(pause));
    response
}

fn response_of(Plan { moves, blocked }: Plan, loads: &Loads) -> AlterPlacementResponse {
    let mut by_cause = BTreeMap::new();
    for one in &blocked {
        by_cause.entry((one.reason, one.obstacle)).or_insert((one, 0)).1 += 1;
    }
    let obstacles = by_cause.into_values().map(|(first, count)| match count {
        1 => format!("{}, but {first}", first.reason),
        count => format!("{}, but {first} ({count} partitions)", first.reason),
    });
    let numbers = |brokers: &[BrokerId]| brokers.iter().map(|id| id.0).collect();
    let moves = moves.iter().map(|planned: &Move| PlannedMove {
        topic: planned.topic.to_string(),
        partition: planned.partition.partition.0,
        from: numbers(&planned.from),
        to: numbers(&planned.to),
        bytes: i64::try_from(planned.bytes()).unwrap_or(i64::MAX),
        reason: planned.reason.to_string(),
        is_size_unknown: planned.added().next().is_some() && !loads.has_report(&planned.partition),
    });
    AlterPlacementResponse {
        moves: moves.collect(),
        obstacles: obstacles.collect(),
        ..Default::default()
    }
}
