//! The health of this broker.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use super::MonitoredBroker;

/// A broker is not ready while a sync has run for this long.
const HUNG_SYNC_MIN: Duration = Duration::from_secs(3);

/// The conditions for readiness. Each component sets its own.
#[derive(Debug, Default)]
pub struct Health {
    /// The broker is registered in the metadata log.
    registered: AtomicBool,
    /// The listeners are open.
    listening: AtomicBool,
    /// The replicas that have not caught up since the start.
    lagging_replicas: AtomicUsize,
    /// An orderly shutdown has begun.
    draining: AtomicBool,
}

/// One condition of readiness.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Check {
    pub name: &'static str,
    /// Whether it holds.
    pub passed: bool,
    /// Why the condition holds, or why not.
    pub reason: String,
}

impl Health {
    /// Sets whether the broker is registered in the metadata log.
    pub fn set_registered(&self, registered: bool) {
        self.registered.store(registered, Ordering::Release);
    }

    /// Sets whether the listeners are open.
    pub fn set_listening(&self, listening: bool) {
        self.listening.store(listening, Ordering::Release);
    }

    /// Sets how many replicas have not caught up since the start.
    pub fn set_lagging_replicas(&self, count: usize) {
        self.lagging_replicas.store(count, Ordering::Release);
    }

    /// Records that an orderly shutdown has begun. This cannot be undone.
    pub fn set_draining(&self) {
        self.draining.store(true, Ordering::Release);
    }

    /// Evaluates all conditions for readiness.
    #[must_use]
    pub fn checks(&self, observed: &dyn MonitoredBroker) -> Vec<Check> {
        let recovery = &observed.vitals().recovery;
        let fenced = observed.fenced();
        let lagging = self.lagging_replicas.load(Ordering::Acquire);
        let unfinished = observed.vitals().syncs.unfinished_with_pauses();
        let check = |name, passed: bool, good: &str, bad: String| Check {
            name,
            passed,
            reason: if passed { good.to_owned() } else { bad },
        };
        vec![
            check(
                "recovery",
                recovery.is_finished(),
                "done",
                format!("{} of {} logs", recovery.logs.done(), recovery.logs.total()),
            ),
            check(
                "registered",
                self.registered.load(Ordering::Acquire),
                "the broker is registered",
                "the broker is not registered yet".to_owned(),
            ),
            check(
                "fenced",
                fenced.is_none(),
                "the broker is neither fenced nor ejected",
                fenced.unwrap_or_default().to_owned(),
            ),
            check(
                "listening",
                self.listening.load(Ordering::Acquire),
                "the listeners are open",
                "the listeners are not open yet".to_owned(),
            ),
            check(
                "log_directories",
                !observed.has_failed_disk(),
                "all log directories accept writes",
                "1 failed; check the disk and restart the broker".to_owned(),
            ),
            check(
                "disk",
                unfinished < HUNG_SYNC_MIN,
                "syncs finish",
                format!("a sync has not finished for {} ms", unfinished.as_millis()),
            ),
            check(
                "caught_up",
                lagging == 0,
                "all replicas have caught up since the start",
                format!("{lagging} replicas are not in sync yet"),
            ),
            check(
                "draining",
                !self.draining.load(Ordering::Acquire),
                "the broker is not shutting down",
                "the broker is shutting down".to_owned(),
            ),
        ]
    }
}
