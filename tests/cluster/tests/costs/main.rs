//! Finds requests that cost a broker much more than their sender, or that harm another user.
//!
//! This is a program of its own, because it replaces the allocator. docs/internals/simulator.md
//! describes the cases and the measures. `VARVE_COSTS=TEXT` runs only the cases with that text in
//! their names.

#![expect(clippy::unwrap_used, reason = "tests")]

mod cases;
mod check;
mod client;
mod scripts;
mod testbed;
mod values;

use crate::cases::Case;
use crate::check::Check;

/// A prime, so that the sample does not follow the order of the inflations.
const SAMPLE_ONE_IN: usize = 41;
/// Most of the time of a small case is the start of its broker.
const SMALL_CASES_PER_BROKER: usize = 8;

#[test]
fn sample_of_requests_costs_what_it_should() {
    check(SAMPLE_ONE_IN, "");
}

#[test]
#[ignore = "takes minutes; .ci/nightly runs it"]
fn every_request_costs_what_it_should() {
    check(1, &std::env::var("VARVE_COSTS").unwrap_or_default());
}

fn check(one_in: usize, filter: &str) {
    let check = Check::new();
    let mut cases = cases::all(&check.template);
    cases.retain(|case| case.to_string().contains(filter));
    assert!(!cases.is_empty(), "no case has \"{filter}\" in its name");

    let (small, large): (Vec<_>, Vec<_>) = cases.into_iter().partition(Case::is_small);
    let mut case_count = 0;
    let mut finding_count = 0;
    for cases in small.chunks(SMALL_CASES_PER_BROKER).chain(large.chunks(1)).step_by(one_in) {
        let findings = check.run(cases);
        findings.iter().for_each(|finding| println!("{finding}"));
        case_count += cases.len();
        finding_count += findings.len();
    }
    println!("{case_count} cases, {finding_count} findings");
    assert_eq!(finding_count, 0, "VARVE_COSTS=NAME repeats a case in the ignored test");
}
