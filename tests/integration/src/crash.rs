//! The broker is repeatedly killed with SIGKILL, and no acknowledged record is lost.

use varve_harness::rounds::{Clients, Plan, run};

/// The number of kills. `crash-rounds` does 200.
const ROUNDS: u32 = 10;

#[test]
fn repeated_kills_lose_no_records() {
    check(Clients::Wire);
}

#[test]
fn repeated_kills_lose_no_records_of_the_client_crate() {
    check(Clients::Crate);
}

#[track_caller]
fn check(clients: Clients) {
    let folder = tempfile::tempdir().unwrap();
    let seed = std::env::var("VARVE_SEED")
        .ok()
        .and_then(|seed| seed.parse().ok())
        .unwrap_or_else(rand::random);
    println!("{ROUNDS} rounds, {clients:?} clients, seed {seed} (VARVE_SEED)");
    let plan = Plan { clients, ..Plan::new(ROUNDS, seed, folder.path()) };
    let report = run(&plan, |_| {});
    let violations: Vec<String> = report.violations.iter().map(ToString::to_string).collect();
    assert!(violations.is_empty(), "seed {seed}:\n{}", violations.join("\n"));
    assert!(report.acknowledged > 500, "only {} records", report.acknowledged);
    assert!(report.commits > 0, "no offset was committed");
}
