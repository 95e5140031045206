//! Requests whose items are checked one by one, and then changed together.

use varve_controller::{Change, SecurityError};
use varve_protocol::error_code::ErrorCode;
use varve_security::{AclMode, Denial};

use crate::broker::Broker;
use crate::handlers::RequestContext;
use crate::handlers::message::message;

/// The result of one item.
pub(super) type ItemResult<T> = Result<T, Denial>;

pub(super) fn invalid(text: &str) -> Denial {
    Denial { code: ErrorCode::InvalidRequest, message: Some(text.to_owned()) }
}

pub(super) fn rejected(error: SecurityError) -> Denial {
    Denial { code: error.code(), message: message(&error) }
}

/// Only an administrator who has just logged in proves that another one is not needed.
pub(super) fn require_other(context: &RequestContext, user: &str) -> ItemResult<()> {
    let text = "administrators cannot remove themselves; log in as another administrator";
    match context.gate.caller.is_administrator(user) {
        true => Err(Denial { code: ErrorCode::PolicyViolation, message: Some(text.to_owned()) }),
        false => Ok(()),
    }
}

/// Fails like Kafka without an authorizer.
pub(super) fn require_acls(context: &RequestContext, text: &str) -> ItemResult<()> {
    match context.gate.caller.mode() {
        AclMode::Off => {
            Err(Denial { code: ErrorCode::SecurityDisabled, message: Some(text.to_owned()) })
        }
        _ => Ok(()),
    }
}

pub(super) async fn submit<C: Change>(
    broker: &Broker,
    context: &RequestContext,
    change: C,
) -> ItemResult<C::Outcome> {
    let outcome = context.remotely(context.metadata(broker).submit(change)).await;
    outcome.map_err(|error| Denial { code: error.code(), message: message(&error) })
}

/// Submits the valid items as one change. The results have the order of `items`.
pub(super) async fn submit_each<I, O, C: Change<Outcome = Vec<O>>>(
    broker: &Broker,
    context: &RequestContext,
    items: Vec<ItemResult<I>>,
    change: impl FnOnce(Vec<I>) -> C,
) -> Vec<ItemResult<O>> {
    let mut valid = Vec::new();
    let checked: Vec<_> = items.into_iter().map(|item| item.map(|item| valid.push(item))).collect();
    let outcomes = if valid.is_empty() {
        Ok(Vec::new())
    } else {
        submit(broker, context, change(valid)).await
    };
    let mut outcomes = outcomes.map(Vec::into_iter);
    let mut next = || {
        outcomes
            .as_mut()
            .map(|outcomes| outcomes.next().expect("each item has an outcome"))
            .map_err(|error| error.clone())
    };
    checked.into_iter().map(|checked| checked.and_then(|()| next())).collect()
}

/// The error code and the message of a result. A success is described in the audit log.
pub(super) fn finish(
    context: &RequestContext,
    result: ItemResult<()>,
    change: Option<String>,
) -> (i16, Option<String>) {
    match result {
        Ok(()) => {
            change.inspect(|change| context.gate.on_changed(change));
            (0, None)
        }
        Err(Denial { code, message }) => {
            context.note_error(code);
            (code.code(), message)
        }
    }
}
