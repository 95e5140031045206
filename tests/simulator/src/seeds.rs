//! Runs many seeds on several threads.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use parking_lot::Mutex;

use super::coverage::Coverage;
use super::profile::{Length, Profile};
use super::sabotage::Bug;
use super::world::{Outcome, RunOptions, simulate};
use crate::profile::Scenario;
use crate::spawn;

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
        self.brokers.is_none_or(|brokers| Profile::of(seed, self.length).brokers == brokers)
    }
}

/// Called after each seed, with the results so far.
pub type Observer = Arc<dyn Fn(&Summary, u64, &Outcome) + Send + Sync>;

/// An observer that does nothing.
#[must_use]
pub fn unobserved() -> Observer {
    Arc::new(|_: &Summary, _, _: &Outcome| {})
}

#[must_use]
pub fn run(options: &SeedsOptions, observer: &Observer) -> Summary {
    let next = Arc::new(AtomicU64::new(options.seeds.start));
    let is_over = Arc::new(AtomicBool::new(false));
    let summary = Arc::new(Mutex::new(Summary::default()));
    let runner = |number: usize| {
        let (next, is_over, summary) =
            (Arc::clone(&next), Arc::clone(&is_over), Arc::clone(&summary));
        let (options, observer) = (options.clone(), Arc::clone(observer));
        spawn::thread(format!("simulate-{number}"), move || {
            loop {
                let seed = next.fetch_add(1, Ordering::Relaxed);
                if seed >= options.seeds.end || is_over.load(Ordering::Relaxed) {
                    return;
                }
                if !options.wants(seed) {
                    continue;
                }
                let how = RunOptions {
                    length: options.length,
                    only: options.only,
                    ..RunOptions::default()
                };
                let outcome = simulate(seed, how);
                let mut summary = summary.lock();
                summary.add(&outcome);
                observer(&summary, seed, &outcome);
                if outcome.violation.is_some() {
                    summary.failed.push((seed, outcome));
                    is_over.store(summary.failed.len() >= options.failures_max, Ordering::Relaxed);
                }
            }
        })
    };
    let runners: Vec<_> = (0..options.threads.max(1)).map(runner).collect();
    for runner in runners {
        runner.join().expect("a run catches its panics");
    }
    let mut summary = Arc::try_unwrap(summary).expect("the runners have ended").into_inner();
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

/// How soon a bug was found.
#[derive(Clone, Debug, Default)]
pub struct BugSearch {
    /// For each round, the number of seeds until the bug was found, or `None` if it was not found.
    /// Skipped seeds do not count.
    pub seeds: Vec<Option<u64>>,
    /// The seeds that found it, with the violated invariants.
    pub violations: Vec<(u64, &'static str)>,
}

impl BugSearch {
    /// The average number of seeds, or `None` if the bug was not found in every round.
    #[must_use]
    pub fn mean(&self) -> Option<f64> {
        let found: Option<u64> = self.seeds.iter().copied().sum();
        found.map(|found| found as f64 / self.seeds.len() as f64)
    }
}

/// Called after the search for each bug.
pub type BugSearchObserver = Arc<dyn Fn(Bug, &BugSearch) + Send + Sync>;

/// Searches for bugs on several threads, with one thread for each bug.
pub fn search_all(
    bugs: &[Bug],
    from: u64,
    rounds: u64,
    threads: usize,
    observer: &BugSearchObserver,
) {
    let bugs: Arc<[Bug]> = bugs.into();
    let next = Arc::new(AtomicUsize::new(0));
    let hunter = |number: usize| {
        let (bugs, next) = (Arc::clone(&bugs), Arc::clone(&next));
        let observer = Arc::clone(observer);
        spawn::thread(format!("search-{number}"), move || {
            while let Some(bug) = bugs.get(next.fetch_add(1, Ordering::Relaxed)) {
                observer(*bug, &search(*bug, from, rounds));
            }
        })
    };
    let hunters: Vec<_> = (0..threads.max(1)).map(hunter).collect();
    for hunter in hunters {
        hunter.join().expect("a run catches its panics");
    }
}

/// The distance between the first seeds of two rounds.
const ROUND_SEEDS: u64 = 100_000;

/// Searches for a bug in several rounds on one thread. Each round starts with another seed, and
/// skips the seeds that are not relevant to the bug.
#[must_use]
pub fn search(bug: Bug, from: u64, rounds: u64) -> BugSearch {
    let options = RunOptions { bug: Some(bug), only: bug.scenario, ..RunOptions::default() };
    let is_relevant = |seed: &u64| bug.is_relevant(&Profile::of(*seed, options.length));
    let mut search = BugSearch::default();
    for round in 0..rounds {
        let first = from + round * ROUND_SEEDS;
        let seeds = (first..first + ROUND_SEEDS).filter(is_relevant);
        let mut found = None;
        for (count, seed) in (1..=bug.seeds_max).zip(seeds) {
            // A seed that also fails without the bug does not show it.
            if let Some(violation) = simulate(seed, options).violation
                && simulate(seed, RunOptions { bug: None, ..options }).violation.is_none()
            {
                found = Some(count);
                search.violations.push((seed, violation.invariant));
                break;
            }
        }
        search.seeds.push(found);
    }
    search
}
