//! A commit of an old generation is rejected (KIP-62, KAFKA-20066). No commit is acknowledged
//! if a newer generation was complete when it was requested.

use std::collections::BTreeMap;

use super::{CheckResult, violated};

/// By group: the newest generation in which a member received its assignment.
#[derive(Debug, Default)]
pub(super) struct Fencing {
    complete: BTreeMap<String, i32>,
}

impl Fencing {
    /// The newest complete generation.
    pub(super) fn of(&self, group: &str) -> i32 {
        self.complete.get(group).copied().unwrap_or(-1)
    }

    /// A member receives its assignment.
    pub(super) fn on_assigned(&mut self, group: &str, generation: i32) {
        let complete = self.complete.entry(group.to_owned()).or_insert(generation);
        *complete = (*complete).max(generation);
    }

    /// A commit is acknowledged. `complete` was the newest generation at the time of its request.
    pub(super) fn on_acknowledged(&self, generation: i32, complete: i32) -> CheckResult {
        if generation < complete {
            let what = format!("generation {generation}, when {complete} was complete");
            return violated("commits of an old generation are rejected", what);
        }
        Ok(())
    }
}
