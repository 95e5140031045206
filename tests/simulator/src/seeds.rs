//! Runs many seeds on several threads.

use std::ops::Range;

use parking_lot::Mutex;
use varve_test::coverage::Coverage;

use super::profile::{Length, Profile};
use crate::profile::Scenario;
use crate::{Outcome, RunOptions, simulate, spawn};

/// The combined result of many seeds.
#[derive(Debug, Default)]
pub struct Summary {
    /// The number of seeds that were run.
    pub seeds: u64,
    /// The failed seeds with their results, in ascending order.
    pub failed: Vec<(u64, Outcome)>,
    /// The coverage of all runs.
    pub coverage: Coverage,
    pub events: u64,
    /// The simulated time of all runs.
    pub simulated_us: u64,
    /// The number of acknowledged batches.
    pub acknowledged: u64,
    /// A hash of all traces, independent of their order.
    pub hash: u64,
}

/// The options for many runs.
#[derive(Clone, Debug)]
pub struct SeedsOptions {
    pub seeds: Range<u64>,
    /// The length of each run.
    pub length: Length,
    /// If set, only seeds with this number of brokers are run.
    pub brokers: Option<i32>,
    /// See [`RunOptions::only`].
    pub only: Option<Scenario>,
    pub threads: usize,
    /// After this many failures, the remaining seeds are skipped.
    pub failures_max: usize,
}

impl SeedsOptions {
    fn wants(&self, seed: u64) -> bool {
        self.brokers
            .is_none_or(|brokers| Profile::of(seed, self.length, self.only).brokers == brokers)
    }
}

/// Calls `observer` after each seed, with the results so far.
#[must_use]
pub fn run(options: &SeedsOptions, observer: impl Fn(&Summary, u64, &Outcome) + Sync) -> Summary {
    let summary = Mutex::new(Summary::default());
    let is_running = |_: &u64| summary.lock().failed.len() < options.failures_max.max(1);
    let seeds = options.seeds.clone().take_while(is_running).filter(|seed| options.wants(*seed));
    let how = RunOptions { length: options.length, only: options.only, ..RunOptions::default() };
    spawn::for_each(options.threads, seeds, |seed| {
        let outcome = simulate(seed, how);
        let mut summary = summary.lock();
        summary.add(&outcome);
        observer(&summary, seed, &outcome);
        if outcome.violation.is_some() {
            summary.failed.push((seed, outcome));
        }
    });
    let mut summary = summary.into_inner();
    summary.failed.sort_by_key(|(seed, _)| *seed);
    summary
}

impl Summary {
    fn add(&mut self, outcome: &Outcome) {
        self.seeds += 1;
        self.coverage.add(&outcome.coverage);
        self.events += outcome.events;
        self.simulated_us += outcome.simulated_us;
        self.acknowledged += outcome.acknowledged;
        self.hash ^= outcome.hash;
    }
}
