//! Some simulated clusters. `just simulate` runs thousands.

use varve_simulator::seeds::SeedsOptions;
use varve_simulator::{Length, RunOptions, seeds, simulate};

#[test]
fn seeds_pass() {
    let options = SeedsOptions {
        seeds: 0..4,
        length: Length::Short,
        brokers: None,
        only: None,
        threads: 2,
        failures_max: 1,
    };
    let summary = seeds::run(&options, |_, _, _| {});
    if let Some((seed, outcome)) = summary.failed.first() {
        let replay = format!("just simulate 1 --seed {seed} --trace");
        panic!("seed {seed}: {:?}; replay: {replay}", outcome.violation);
    }
    assert_eq!(summary.seeds, 4);
    assert!(summary.acknowledged > 0);
}

/// The seed determines everything that happens.
#[test]
fn the_same_seed_gives_the_same_trace() {
    let run = |seed| {
        let outcome = simulate(seed, RunOptions { keeps_lines: true, ..RunOptions::default() });
        (outcome.hash, outcome.events, outcome.lines)
    };
    let first = run(3);
    assert_eq!(run(3), first);
    assert_ne!(run(4).0, first.0);
}
