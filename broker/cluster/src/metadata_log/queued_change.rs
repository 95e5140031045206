//! Changes of all types in one queue. Each keeps the channel for its result, so that the result has
//! the type that belongs to the change.

use std::fmt::Debug;

use tokio::sync::oneshot;
use varve_controller::{Change, ChangeError, FailedLogs, Planning};
use varve_protocol::history::Actor;
use varve_protocol::vocabulary::TimestampMs;
use varve_runtime::clock;

/// A change that waits until the controller plans it.
pub(crate) trait QueuedChange: Debug + Send {
    /// Plans the change. If that fails, the requester receives the error, and there is no result.
    fn plan(self: Box<Self>, planning: &mut Planning<'_>) -> Option<Box<dyn PlannedChange>>;

    /// Sends an error to the requester.
    fn reject(self: Box<Self>, error: ChangeError);
}

/// A change that waits until its log entry is committed.
pub(crate) trait PlannedChange: Debug + Send {
    /// Sends the outcome to the requester.
    fn complete(self: Box<Self>, failed: &FailedLogs);

    /// Sends an error to the requester.
    fn reject(self: Box<Self>, error: ChangeError);
}

type OutcomeSender<C> = oneshot::Sender<Result<<C as Change>::Outcome, ChangeError>>;
type OutcomeReceiver<C> = oneshot::Receiver<Result<<C as Change>::Outcome, ChangeError>>;

/// A change for the queue, and the receiver of its result.
pub(crate) fn queued<C: Change>(
    change: C,
    actor: Actor,
    now: TimestampMs,
) -> (Box<dyn QueuedChange>, OutcomeReceiver<C>) {
    let (response, responded) = oneshot::channel();
    (Box::new(Queued { change, actor, now, response }), responded)
}

/// A change that the controller makes by itself. Nobody receives the result.
pub(crate) fn queued_by_controller(change: impl Change) -> Box<dyn QueuedChange> {
    queued(change, Actor::default(), clock::wall()).0
}

#[derive(Debug)]
struct Queued<C: Change> {
    change: C,
    actor: Actor,
    now: TimestampMs,
    response: OutcomeSender<C>,
}

#[derive(Debug)]
struct Planned<C: Change> {
    outcome: C::Outcome,
    response: OutcomeSender<C>,
}

// The receiver of a response may be gone: dropping a request does not cancel its change.

impl<C: Change> QueuedChange for Queued<C> {
    fn plan(self: Box<Self>, planning: &mut Planning<'_>) -> Option<Box<dyn PlannedChange>> {
        let Self { change, actor, now, response } = *self;
        planning.actor = actor;
        planning.now = now;
        match change.plan(planning) {
            Ok(outcome) => Some(Box::new(Planned::<C> { outcome, response })),
            Err(error) => {
                let _ = response.send(Err(error));
                None
            }
        }
    }

    fn reject(self: Box<Self>, error: ChangeError) {
        let _ = self.response.send(Err(error));
    }
}

impl<C: Change> PlannedChange for Planned<C> {
    fn complete(mut self: Box<Self>, failed: &FailedLogs) {
        C::report_failed_logs(&mut self.outcome, failed);
        let _ = self.response.send(Ok(self.outcome));
    }

    fn reject(self: Box<Self>, error: ChangeError) {
        let _ = self.response.send(Err(error));
    }
}
