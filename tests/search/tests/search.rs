//! `docs/internals/replication.md` lists the number of states for each search.

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use varve_sabotage::Sabotage;
use varve_search::{Bounds, Origin, Topic, search, walk};

const NOTHING: Bounds =
    Bounds { records: 0, uploads: 0, operations: 0, failures: 0, bad_disks: 0, changes: 3 };
const ONE_FAILURE: Bounds = Bounds { records: 1, failures: 1, ..NOTHING };
const BAD_DISK: Bounds = Bounds { bad_disks: 1, ..NOTHING };
const PROMOTION: Bounds = Bounds { records: 1, operations: 1, changes: 2, ..NOTHING };
const TRIM: Bounds = Bounds { uploads: 1, operations: 1, changes: 1, ..BAD_DISK };

/// The search passes without a deliberate bug, and finds each of these.
#[track_caller]
fn check(topic: Topic, origin: Origin, bounds: Bounds, bugs: &[Sabotage]) {
    let count = search(topic, origin, bounds).expect("the invariants hold");
    println!("{topic:?}, {origin:?}, {bounds:?}: {count} states");
    for bug in bugs {
        varve_sabotage::set(Some(*bug));
        assert!(search(topic, origin, bounds).is_err(), "{bug:?}");
    }
    varve_sabotage::set(None);
}

fn check_walks(count: u64) {
    for seed in 0..count {
        let mut choices = [0; 1_000];
        StdRng::seed_from_u64(seed).fill_bytes(&mut choices);
        assert_eq!(walk(&choices), Ok(()), "seed {seed}");
    }
}

#[test]
fn one_failure_loses_nothing() {
    check(
        Topic::Tiered,
        Origin::OneBehind,
        ONE_FAILURE,
        &[
            Sabotage::FetchWithoutEpochs,
            Sabotage::HighWatermarkAheadOfDurable,
            Sabotage::IgnorePendingIsr,
            Sabotage::JoinFromAnywhere,
            Sabotage::StayInSyncOnRestart,
        ],
    );
}

#[test]
fn a_bad_disk_after_a_power_failure_loses_nothing() {
    check(
        Topic::Tiered,
        Origin::PowerFailure,
        BAD_DISK,
        &[
            Sabotage::ElectFirstReport,
            Sabotage::ElectAnybody,
            Sabotage::IgnoreMinInsync,
            Sabotage::TruncateToHighWatermark,
        ],
    );
}

#[test]
fn a_promotion_separates_the_records_of_the_source_from_those_of_clients() {
    check(Topic::Mirror, Origin::Diverged, PROMOTION, &[Sabotage::WriteToMirror]);
}

#[test]
fn replicas_keep_hidden_and_backed_up_records_until_a_trim_is_dropped() {
    check(Topic::BackedUp, Origin::Healthy, TRIM, &[]);
}

#[test]
fn long_random_histories_lose_nothing() {
    check_walks(500);
}

#[test]
#[ignore = "takes minutes; `.ci/nightly searches` runs it"]
fn combined_faults_lose_nothing() {
    check(Topic::Tiered, Origin::PowerFailure, Bounds { changes: 4, ..BAD_DISK }, &[]);
    check(Topic::Tiered, Origin::Diverged, Bounds { failures: 1, changes: 2, ..BAD_DISK }, &[]);
    check(
        Topic::Tiered,
        Origin::Healthy,
        Bounds { records: 2, uploads: 2, changes: 1, ..BAD_DISK },
        &[],
    );
    check(Topic::Mirror, Origin::Diverged, Bounds { failures: 1, ..PROMOTION }, &[]);
    check(Topic::BackedUp, Origin::OneBehind, TRIM, &[]);
    check(Topic::Tiered, Origin::OneBehind, Bounds { bad_disks: 0, changes: 2, ..TRIM }, &[]);

    check_walks(10_000);
}
