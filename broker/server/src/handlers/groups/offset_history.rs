//! Stores the old offsets of a group in the history, and brings them back.
//!
//! The history and the offsets are in different logs. An operation is stored before the coordinator
//! changes offsets, and marked as undone after they have returned. So a crash between the two writes
//! loses no offset, and the request can be repeated.

use std::time::Duration;

use tokio::time::timeout;
use varve_budget::Owner;
use varve_coordinator::groups::Coordinator;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::history::{OffsetChanges, OffsetsCause, OperationId};
use varve_protocol::messages::alter_history::HistoryEdit;
use varve_protocol::messages::{RestoreOffsetsRequest, RestoreOffsetsResponse};
use varve_protocol::vocabulary::Now;
use varve_sabotage::{self as sabotage, Sabotage};
use varve_security::Denial;

use crate::broker::Broker;
use crate::handlers::RequestContext;

/// How long a commit waits for the history, if it may come from a consumer.
const COMMIT_WAIT: Duration = Duration::from_secs(1);
/// How long the controller waits for a coordinator. Later requests of the same broker wait too.
const RESTORE_TIMEOUT: Duration = Duration::from_secs(3);

/// Stores what a request is about to change. `plan` is a `plan_*` method of the group's coordinator.
///
/// # Errors
/// The rejection of the request, and COORDINATOR_NOT_AVAILABLE without a controller. The caller must not
/// perform the request then.
pub(crate) async fn record_offsets(
    broker: &Broker,
    context: &RequestContext,
    group_id: &str,
    plan: impl FnOnce(&Coordinator, Now) -> Result<Option<OffsetChanges>, ErrorCode>,
) -> Result<(), ErrorCode> {
    match broker.groups.plan(group_id, plan).await? {
        Some(changes) => Box::pin(store(broker, context, changes)).await,
        None => Ok(()),
    }
}

async fn store(
    broker: &Broker,
    context: &RequestContext,
    changes: OffsetChanges,
) -> Result<(), ErrorCode> {
    let metadata = &broker.metadata;
    let actor = context.actor();
    let now = metadata.now().wall;
    if metadata.committed().history().covers_changes(&actor.principal, &changes, now) {
        return Ok(());
    }
    let may_be_consumer = changes.cause == OffsetsCause::Commit;
    let edit = HistoryEdit::ChangeOffsets { actor, changes };
    let storing = broker.controller.edit_history(edit);
    if !may_be_consumer {
        return storing.await.map_err(|_| ErrorCode::CoordinatorNotAvailable);
    }
    // Consumers continue without a controller.
    if !broker.has_lost_controller() {
        let _ = timeout(COMMIT_WAIT, storing).await;
    }
    Ok(())
}

/// On the controller: brings back the offsets from before an operation. That is an operation too.
///
/// The coordinator cannot store it: its request would wait behind the undo that it has forwarded.
///
/// # Errors
/// Why the coordinator has not confirmed the offsets.
pub(crate) async fn restore_offsets(
    broker: &Broker,
    context: &RequestContext,
    operation: OperationId,
    changes: &OffsetChanges,
    validate_only: bool,
) -> Result<(), Denial> {
    let request = |validate_only| RestoreOffsetsRequest {
        operation,
        changes: changes.clone(),
        owner: context.gate.caller.owner().to_string(),
        validate_only,
    };
    let restoring = async {
        let planned = ask_coordinator(broker, request(true)).await?;
        if validate_only || sabotage::is_on(Sabotage::KeepOffsetsAfterUndo) {
            return Ok(());
        }
        if !planned.topics.is_empty() {
            store(broker, context, planned).await?;
        }
        ask_coordinator(broker, request(false)).await.map(drop)
    };
    restoring.await.map_err(explain)
}

fn explain(error: ErrorCode) -> Denial {
    let (code, message) = match error {
        ErrorCode::NonEmptyGroup => (error, "the group has members; stop its consumers first"),
        ErrorCode::GroupIdNotFound => (
            ErrorCode::PolicyViolation,
            "a group of another type has the name now; delete it first",
        ),
        ErrorCode::PolicyViolation | ErrorCode::InvalidCommitOffsetSize => (
            ErrorCode::PolicyViolation,
            "the offsets exceed a limit for groups; delete unused groups, or raise \
             groups.groups_max and memory.group_bytes_max",
        ),
        _ => (
            ErrorCode::CoordinatorNotAvailable,
            "the coordinator of the group has not confirmed the offsets; repeat the undo",
        ),
    };
    Denial { code, message: Some(message.to_owned()) }
}

async fn ask_coordinator(
    broker: &Broker,
    request: RestoreOffsetsRequest,
) -> Result<OffsetChanges, ErrorCode> {
    let asking = async {
        let coordinator = broker.groups.coordinator_of(&request.changes.group)?;
        if coordinator == broker.metadata.broker_id() {
            return Some(on_restore_offsets(broker, request).await);
        }
        let link = broker.forwarder.as_ref()?.peers().private_link(coordinator)?;
        link.request(&request, RESTORE_TIMEOUT).await.ok()
    };
    let response = timeout(RESTORE_TIMEOUT, asking).await.ok().flatten();
    let response = response.ok_or(ErrorCode::CoordinatorNotAvailable)?;
    match ErrorCode::from_code(response.error_code) {
        ErrorCode::None => Ok(response.changes),
        error => Err(error),
    }
}

/// On the coordinator.
pub(crate) async fn on_restore_offsets(
    broker: &Broker,
    request: RestoreOffsetsRequest,
) -> RestoreOffsetsResponse {
    let RestoreOffsetsRequest { operation, changes, owner, validate_only } = request;
    let groups = &broker.groups;
    let handling = async {
        if validate_only {
            groups
                .plan(&changes.group, |core, now| core.plan_restore(now, operation, &changes))
                .await
        } else {
            groups.restore(&Owner::parse(&owner), &changes).await.map(|()| None)
        }
    };
    match broker.lease.guard(handling).await {
        Ok(changes) => {
            RestoreOffsetsResponse { error_code: 0, changes: changes.unwrap_or_default() }
        }
        Err(error) => RestoreOffsetsResponse { error_code: error.code(), ..Default::default() },
    }
}
