//! The broker is repeatedly killed with SIGKILL, and no acknowledged record is lost.

use varve_harness::scenarios::crash::{Options, Workload, run};

/// The number of kills. `crash-rounds` does 200.
const ROUNDS: u32 = 10;

#[test]
fn repeated_kills_lose_no_records() {
    check(Workload::Wire);
}

#[test]
fn repeated_kills_lose_no_records_of_the_client_crate() {
    check(Workload::Crate);
}

#[track_caller]
fn check(clients: Workload) {
    let folder = tempfile::tempdir().unwrap();
    let seed = std::env::var("VARVE_SEED")
        .ok()
        .and_then(|seed| seed.parse().ok())
        .unwrap_or_else(rand::random);
    println!("{ROUNDS} rounds, {clients:?} clients, seed {seed} (VARVE_SEED)");
    let report = run(&Options { rounds: ROUNDS, clients, against: None }, seed, folder.path());
    assert!(report.has_passed(), "seed {seed}");
    assert!(report.counts.acknowledged > 500, "too few records");
    assert!(report.counts.commits > 0, "no offset was committed");
}
