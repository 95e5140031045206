//! Counts the failed attempts of background work: when to try again, and when to tell the operator.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use varve_metadata::MetadataImage;
use varve_protocol::backoff::{Backoff, Jitter};
use varve_protocol::codec::Text;
use varve_protocol::condition::Condition;
use varve_protocol::vocabulary::{MonotonicMs, PartitionIndex, TopicIdPartition};
use varve_runtime::{clock, random};
use varve_sabotage::{self as sabotage, Sabotage};

/// An error becomes a condition after this time without progress. An election takes less.
const ERROR_PATIENCE_MS: i64 = 10_000;
/// The same for a wait, which is normal for a while.
const STALL_PATIENCE_MS: i64 = 45_000;

/// Why work has made no progress. By default it is an error, which makes the cluster unhealthy if it lasts.
#[derive(Clone, Debug)]
pub(crate) struct Failure {
    /// The name of a topic is a field, so that it can be hidden.
    partition: Option<(String, PartitionIndex)>,
    error: Text,
    kind: Kind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Error,
    Stall,
    Warning,
    /// A step has run for too long already.
    Overdue,
}

/// The work that fails now. Work that succeeds has no entry.
#[derive(Debug, Default)]
pub(crate) struct FailureBoard(
    /// Held for one entry, or for a report.
    Mutex<Entries>,
);

#[derive(Debug, Default)]
struct Entries {
    /// By activity and a number of its own.
    failing: BTreeMap<(&'static str, u64), Failing>,
    count: u64,
    /// The activities whose failure is in the log.
    logged: BTreeSet<&'static str>,
}

#[derive(Debug)]
struct Failing {
    since: MonotonicMs,
    failure: Failure,
    is_lasting: bool,
    /// Whether it needs no further failed attempt to last.
    lasts_by_time: bool,
}

/// The attempts of one job, or of one partition in a job. Dropping it ends its failure.
#[derive(Debug)]
pub(crate) struct Attempts {
    board: Arc<FailureBoard>,
    activity: &'static str,
    backoff: Backoff,
    is_queued: bool,
    /// Of its entry on the board.
    number: Option<u64>,
}

impl Failure {
    /// Every user who may describe the cluster sees `error`, so it must not name a topic or a group.
    pub(crate) fn of_cluster(error: impl ToString) -> Self {
        Self { partition: None, error: Text::new(error), kind: Kind::Error }
    }

    pub(crate) fn of_partition(
        topic: &str,
        partition: PartitionIndex,
        error: impl ToString,
    ) -> Self {
        Self { partition: Some((topic.to_owned(), partition)), ..Self::of_cluster(error) }
    }

    /// Like [`Self::of_partition`]. A topic that `image` lacks has no name.
    pub(crate) fn of_stored(
        image: &MetadataImage,
        name: TopicIdPartition,
        error: impl ToString,
    ) -> Self {
        let topic = image.stored_topic(name.topic_id);
        let partition = topic.map(|topic| (topic.name.to_string(), name.partition));
        Self { partition, ..Self::of_cluster(error) }
    }

    /// The work waits for something that should happen by itself. It is reported later than an error.
    pub(crate) fn into_stall(self) -> Self {
        Self { kind: Kind::Stall, ..self }
    }

    /// The cluster stays healthy. For all that a tenant can cause.
    pub(crate) fn into_warning(self) -> Self {
        Self { kind: Kind::Warning, ..self }
    }

    pub(crate) fn warning_if(self, is_of_tenant: bool) -> Self {
        if is_of_tenant { self.into_warning() } else { self }
    }

    pub(crate) fn overdue(time: Duration) -> Self {
        let error = format!("a step has not ended in {} s", time.as_secs());
        Self { kind: Kind::Overdue, ..Self::of_cluster(error) }
    }

    fn patience_ms(&self) -> i64 {
        match self.kind {
            Kind::Error | Kind::Warning => ERROR_PATIENCE_MS,
            Kind::Stall => STALL_PATIENCE_MS,
            Kind::Overdue => 0,
        }
    }

    fn to_condition(&self, activity: &str, other_count: u64) -> Condition {
        let activity = Text::new(activity);
        let error = self.error.clone();
        let is_fault = self.kind != Kind::Warning;
        match self.partition.clone() {
            Some((topic, partition)) => Condition::FailedPartitionJob {
                activity,
                topic,
                partition,
                other_count,
                error,
                is_fault,
            },
            None => Condition::FailedJob { activity, error, is_fault },
        }
    }
}

impl Failing {
    fn lasts(&self, now: MonotonicMs) -> bool {
        self.is_lasting || (self.lasts_by_time && self.left_ms(now) <= 0)
    }

    /// Until it lasts.
    fn left_ms(&self, now: MonotonicMs) -> i64 {
        self.failure.patience_ms() - (now - self.since)
    }
}

impl FailureBoard {
    /// One condition for each activity whose failure has lasted.
    pub(crate) fn lasting(&self) -> Vec<Condition> {
        self.lasting_except("", clock::monotonic())
    }

    pub(crate) fn lasting_except(&self, hidden: &str, now: MonotonicMs) -> Vec<Condition> {
        let is_on = !sabotage::is_on(Sabotage::HideFailedJobs);
        self.report(|activity, failing| is_on && failing.lasts(now) && activity != hidden)
    }

    /// Like [`Self::lasting`], also for errors that have just begun.
    pub(crate) fn current(&self) -> Vec<Condition> {
        self.report(|_, failing| failing.is_lasting || failing.failure.kind != Kind::Stall)
    }

    fn report(&self, is_wanted: impl Fn(&str, &Failing) -> bool) -> Vec<Condition> {
        let entries = self.0.lock();
        let wanted: Vec<_> =
            entries.failing.iter().filter(|(key, failing)| is_wanted(key.0, failing)).collect();
        let by_activity = wanted.chunk_by(|(one, _), (next, _)| one.0 == next.0);
        let conditions = by_activity.filter_map(|all| {
            let ((activity, _), worst) =
                all.iter().min_by_key(|(_, failing)| failing.failure.kind == Kind::Warning)?;
            Some(worst.failure.to_condition(activity, all.len() as u64 - 1))
        });
        conditions.collect()
    }
}

impl Attempts {
    /// `activity` follows "cannot" in a condition.
    pub(crate) fn new(board: &Arc<FailureBoard>, activity: &'static str, backoff: Backoff) -> Self {
        Self { board: Arc::clone(board), activity, backoff, is_queued: false, number: None }
    }

    /// For work whose next attempt can wait long behind that of other partitions. Its failure lasts
    /// without a second one.
    pub(crate) fn queued(mut self) -> Self {
        self.is_queued = true;
        self
    }

    /// The work has advanced, or none is left. Nothing else ends a failure.
    pub(crate) fn on_progress(&mut self) {
        self.backoff.reset();
        if !sabotage::is_on(Sabotage::KeepFailures) && self.remove() {
            tracing::info!(activity = self.activity, "background job resumed");
        }
    }

    /// A user holds the work back. A failure is not reported meanwhile, but keeps its start.
    pub(crate) fn on_paused(&mut self) {
        let Some(number) = self.number else { return };
        if let Some(failing) = self.board.0.lock().failing.get_mut(&(self.activity, number)) {
            (failing.is_lasting, failing.lasts_by_time) = (false, false);
        }
    }

    /// Returns the pause before the next attempt.
    pub(crate) fn on_failure(&mut self, failure: Failure) -> Duration {
        self.on_failure_at(failure, clock::monotonic())
    }

    fn on_failure_at(&mut self, failure: Failure, now: MonotonicMs) -> Duration {
        let activity = self.activity;
        let Entries { failing, count, logged } = &mut *self.board.0.lock();
        let number = *self.number.get_or_insert_with(|| {
            tracing::debug!(activity, error = %failure.error, "attempt of a background job failed");
            *count += 1;
            *count
        });
        let is_queued = self.is_queued;
        let new = || Failing {
            since: now,
            failure: failure.clone(),
            is_lasting: false,
            lasts_by_time: false,
        };
        let known = failing.entry((activity, number)).or_insert_with(new);
        // A lasting error says more than the wait that follows it.
        if failure.kind != Kind::Stall || !known.is_lasting {
            known.failure = failure;
        }
        known.lasts_by_time = is_queued;
        let left_ms = known.left_ms(now);
        known.is_lasting |= left_ms <= 0;
        if known.is_lasting && logged.insert(activity) {
            let Failure { partition, error, .. } = &known.failure;
            let partition = partition.as_ref().map(|(topic, index)| format!("{topic}/{index}"));
            tracing::warn!(activity, partition, %error, "background job failed, retrying");
        }
        let pause = self.backoff.next(Jitter(random::number() as f64 / u64::MAX as f64));
        // One attempt falls at the end of the patience, so that the backoff delays no condition.
        match u64::try_from(left_ms) {
            Ok(left_ms @ 1..) => pause.min(Duration::from_millis(left_ms)),
            _ => pause,
        }
    }

    /// Returns whether this has ended a failure that is in the log.
    fn remove(&mut self) -> bool {
        let Some(number) = self.number.take() else { return false };
        let activity = self.activity;
        let entries = &mut *self.board.0.lock();
        entries.failing.remove(&(activity, number));
        let mut others = entries.failing.range((activity, 0)..=(activity, u64::MAX));
        others.next().is_none() && entries.logged.remove(activity)
    }
}

impl Drop for Attempts {
    fn drop(&mut self) {
        self.remove();
    }
}
