//! Makes one background job of all brokers fail.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use varve_server::JobFaults;

/// Jobs are named by their activity, as in [`varve_server::job_activities`].
#[derive(Debug, Default)]
pub struct SimJobs(
    /// Held for one access.
    Mutex<State>,
);

#[derive(Debug, Default)]
struct State {
    /// The jobs that have had a step.
    started: BTreeSet<&'static str>,
    failing: Option<&'static str>,
    /// Whether that job has had a step since.
    has_failed: bool,
}

impl SimJobs {
    /// The jobs that have had a step on any broker.
    #[must_use]
    pub fn started(&self) -> Vec<&'static str> {
        self.0.lock().started.iter().copied().collect()
    }

    /// Each step of this job fails from now on, and those of no other one.
    pub fn set_failing(&self, activity: Option<&'static str>) {
        let state = &mut *self.0.lock();
        (state.failing, state.has_failed) = (activity, false);
    }

    /// The failing job, once it has had work.
    #[must_use]
    pub fn failed(&self) -> Option<&'static str> {
        let state = self.0.lock();
        state.failing.filter(|_| state.has_failed)
    }
}

impl JobFaults for SimJobs {
    fn fails(&self, activity: &'static str) -> bool {
        let state = &mut *self.0.lock();
        state.started.insert(activity);
        let fails = state.failing == Some(activity);
        state.has_failed |= fails;
        fails
    }
}
