//! Finds requests that cost a broker much more than their sender, or that harm another user.
//!
//! This is a program of its own, because it replaces the allocator. docs/internals/simulator.md
//! describes the cases and the measures. `VARVE_COSTS=TEXT` runs only the cases with that text in
//! their names.

mod cases;
mod check;
mod client;
mod scripts;
mod testbed;
mod values;

use std::num::NonZero;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use crate::cases::Case;
use crate::check::Check;

/// A prime, so that the sample does not follow the order of the inflations.
const SAMPLE_ONE_IN: usize = 41;
/// Most of the time of a small case is the start of its broker.
const SMALL_CASES_PER_BROKER: usize = 8;

#[test]
fn sample_of_requests_costs_what_it_should() {
    check(SAMPLE_ONE_IN, "", 1);
}

#[test]
#[ignore = "takes minutes; .ci/nightly runs it"]
fn every_request_costs_what_it_should() {
    let thread_count = thread::available_parallelism().map_or(1, NonZero::get);
    check(1, &std::env::var("VARVE_COSTS").unwrap_or_default(), thread_count);
}

fn check(one_in: usize, filter: &str, thread_count: usize) {
    let check = Check::new();
    let mut cases = cases::all(&check.template);
    cases.retain(|case| case.to_string().contains(filter));
    assert!(!cases.is_empty(), "no case has \"{filter}\" in its name");

    let (small, large): (Vec<_>, Vec<_>) = cases.into_iter().partition(Case::is_small);
    let runs: Vec<_> =
        small.chunks(SMALL_CASES_PER_BROKER).chain(large.chunks(1)).step_by(one_in).collect();
    let next_run = AtomicUsize::new(0);
    let finding_count = AtomicUsize::new(0);
    // A simulated broker runs on one thread, and allocations and time are counted for each thread.
    let work = |check: Check| {
        while let Some(cases) = runs.get(next_run.fetch_add(1, Ordering::Relaxed)) {
            let findings = check.run(cases);
            findings.iter().for_each(|finding| println!("{finding}"));
            finding_count.fetch_add(findings.len(), Ordering::Relaxed);
        }
    };
    thread::scope(|scope| {
        for _ in 1..thread_count {
            scope.spawn(|| work(Check::new()));
        }
        work(check);
    });
    let case_count: usize = runs.iter().map(|cases| cases.len()).sum();
    let finding_count = finding_count.into_inner();
    println!("{case_count} cases, {finding_count} findings");
    assert_eq!(finding_count, 0, "VARVE_COSTS=NAME repeats a case in the ignored test");
}
