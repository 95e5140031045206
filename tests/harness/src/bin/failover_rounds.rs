//! `failover-rounds [--rounds 30] [--fault kill|pause|terminate|kill-all] [--client
//! crate|crate-quic|librdkafka|java|franz-go] [--rate 1000] [--compare-every N] [--settle-ms N]
//! [--p50-ms N] [--max-ms N] [--seed N] [--folder DIR]`: runs three brokers in three racks and a
//! producer at a steady rate, and repeatedly injects a fault into the leader. Prints how long the
//! producer received no acknowledgement. Also checks whether acknowledged records are lost,
//! duplicated or out of order, and whether all three brokers have the same bytes. `--p50-ms` and
//! `--max-ms` limit the time without an acknowledgement.
//!
//! Exit codes: 0 success, 1 violations, 2 wrong arguments, 77 the client is not available, 101 the
//! cluster hung or a broker ended.
#![forbid(unsafe_code)]

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use varve_harness::clients::ClientKind;
use varve_harness::failover::{FailoverReport, LeaderFault, Plan, run};

const USAGE: &str = "failover-rounds [--rounds 30] [--fault kill|pause|terminate|kill-all] \
    [--client crate|crate-quic|librdkafka|java|franz-go] [--rate 1000] [--compare-every N] [--settle-ms N] \
    [--p50-ms N] [--max-ms N] [--seed N] [--folder DIR]";

fn main() -> ExitCode {
    let mut plan = Plan::new(30, LeaderFault::Kill, rand::random(), &PathBuf::new());
    let mut folder = None;
    let (mut median_ms_max, mut longest_ms_max) = (u64::MAX, u64::MAX);
    let mut arguments = std::env::args().skip(1);
    while let Some(name) = arguments.next() {
        let value = arguments.next().unwrap_or_default();
        let has_passed = match name.as_str() {
            "--rounds" => value.parse().map(|value| plan.rounds = value).is_ok(),
            "--rate" => value.parse().map(|value| plan.rate = value).is_ok(),
            "--seed" => value.parse().map(|value| plan.seed = value).is_ok(),
            "--folder" => {
                folder = Some(PathBuf::from(&value));
                !value.is_empty()
            }
            "--fault" => {
                LeaderFault::parse(&value).map(|value| plan.leader_fault = value).is_some()
            }
            "--client" => ClientKind::parse(&value).map(|value| plan.client = value).is_some(),
            "--compare-every" => value.parse().map(|value| plan.compare_every = value).is_ok(),
            "--settle-ms" => {
                value.parse().map(|value| plan.settle = Duration::from_millis(value)).is_ok()
            }
            "--p50-ms" => value.parse().map(|value| median_ms_max = value).is_ok(),
            "--max-ms" => value.parse().map(|value| longest_ms_max = value).is_ok(),
            _ => false,
        };
        if !has_passed {
            eprintln!("{USAGE}, not {name} {value}");
            return ExitCode::from(2);
        }
    }
    if let Err(missing) = plan.client.prepare() {
        println!("SKIPPED {}: {missing}", plan.client.name());
        return ExitCode::from(77);
    }
    // The folder is kept on request or after a violation, so it must not delete itself.
    let temporary = folder.is_none();
    plan.folder = folder.unwrap_or_else(|| {
        let folder = tempfile::Builder::new().prefix("varve-failover-").tempdir();
        folder.expect("a temporary folder").keep()
    });
    let (leader_fault, client) = (plan.leader_fault.name(), plan.client.name());
    println!("{} rounds, {leader_fault}, {client}, seed {}", plan.rounds, plan.seed);
    println!("the brokers' folder is {}", plan.folder.display());
    let report = run(&plan, |round, silence| println!("{round}: {silence:?}"));
    println!("{} records acknowledged", report.acknowledged);
    let (median, longest) = print_times("silence", &report.silences);
    print_times("silence while a broker comes back", &report.calms);
    print_times("another leader", &report.moves);
    print_times("all in sync again", &report.returns);
    let is_quick = median.as_millis() <= u128::from(median_ms_max)
        && longest.as_millis() <= u128::from(longest_ms_max);
    if !is_quick {
        println!("TOO LONG: p50 {median:?}, max {longest:?}");
    }
    let has_passed = print_problems(&report);
    if has_passed && temporary {
        let _ = std::fs::remove_dir_all(&plan.folder);
    } else {
        println!("the folder is kept: {}", plan.folder.display());
    }
    if has_passed && is_quick { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Prints what is wrong. Returns whether everything is correct.
fn print_problems(report: &FailoverReport) -> bool {
    for violation in report.violations.iter().take(50) {
        println!("VIOLATION: {violation}");
    }
    for difference in &report.differences {
        println!("DIFFERENCE: {difference}");
    }
    let (violations, differences) = (report.violations.len(), report.differences.len());
    if violations + differences > 0 {
        println!("{violations} violations, {differences} differences");
        return false;
    }
    let (times, compared) = report.comparisons;
    println!("nothing lost, nothing twice, nothing out of order");
    println!(
        "the same on all three brokers: {} batches, {} bytes, compared {times} times",
        compared.batches, compared.bytes
    );
    true
}

/// Prints and returns the median and the maximum.
fn print_times(what: &str, times: &[Duration]) -> (Duration, Duration) {
    let mut sorted = times.to_vec();
    sorted.sort();
    let (Some(median), Some(longest)) = (sorted.get(sorted.len() / 2), sorted.last()) else {
        return Default::default();
    };
    println!("{what}: p50 {median:?}, max {longest:?}");
    (*median, *longest)
}
