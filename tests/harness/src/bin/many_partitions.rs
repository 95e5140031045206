//! `many-partitions [--partitions 10000] [--idle-partitions 10000] [--idle-seconds 30] [--folder
//! DIR]`: runs three brokers and many partitions with three replicas. Measures the creation, the
//! failover after a leader is killed under load, its restart, memory, and the processor time for
//! idle partitions. A count of 0 skips a part.
//!
//! Exit codes: 0 within the limits below, 1 over a limit, 2 wrong arguments, 101 a step hung.
#![forbid(unsafe_code)]

use std::process::ExitCode;
use std::time::Duration;

use varve_harness::many_partitions::{idle_cost, run};

const USAGE: &str = "many-partitions [--partitions 10000] [--idle-partitions 10000] \
    [--idle-seconds 30] [--folder DIR]";
/// The limits for 10,000 partitions.
const CREATED_MAX: Duration = Duration::from_secs(20);
const MOVED_MAX: Duration = Duration::from_secs(2);
const SERVED_MAX: Duration = Duration::from_secs(3);
/// A fraction of one core, for each broker.
const IDLE_MAX: f64 = 0.02;

fn main() -> ExitCode {
    let (mut partitions, mut idle_partitions, mut idle_seconds) = (10_000, 10_000, 30);
    let temporary = tempfile::Builder::new().prefix("varve-many-").tempdir().expect("a folder");
    let mut folder = temporary.path().to_owned();
    let mut arguments = std::env::args().skip(1);
    while let Some(name) = arguments.next() {
        let value = arguments.next().unwrap_or_default();
        let has_passed = match name.as_str() {
            "--partitions" => value.parse().map(|value| partitions = value).is_ok(),
            "--idle-partitions" => value.parse().map(|value| idle_partitions = value).is_ok(),
            "--idle-seconds" => value.parse().map(|value| idle_seconds = value).is_ok(),
            "--folder" => {
                folder = value.clone().into();
                !value.is_empty()
            }
            _ => false,
        };
        if !has_passed {
            eprintln!("{USAGE}, not {name} {value}");
            return ExitCode::from(2);
        }
    }
    let mut has_passed = true;
    if idle_partitions > 0 {
        let time = Duration::from_secs(idle_seconds);
        let shares = idle_cost(&folder.join("idle"), idle_partitions, time);
        let total: f64 = shares.iter().sum();
        let each: Vec<_> = shares.iter().map(|share| format!("{:.2} %", share * 100.0)).collect();
        let total_percent = total * 100.0;
        println!(
            "{idle_partitions} idle partitions: {total_percent:.2} % of one core ({})",
            each.join(", ")
        );
        has_passed &= shares.iter().all(|share| *share <= IDLE_MAX);
    }
    if partitions > 0 {
        println!("{partitions} partitions");
        let figures = run(&folder.join("many"), partitions, |step| println!("{step}"));
        for (id, (resident, anonymous)) in (1..).zip(&figures.resident) {
            let mebibytes = |bytes: u64| bytes >> 20;
            let (resident, anonymous) = (mebibytes(*resident), mebibytes(*anonymous));
            println!("broker {id}: {resident} MiB resident, {anonymous} MiB of no file");
        }
        has_passed &= figures.created_in <= CREATED_MAX
            && figures.moved_in <= MOVED_MAX
            && figures.served_in <= SERVED_MAX;
    }
    println!("{}", if has_passed { "within the limits" } else { "BEYOND THE LIMITS" });
    if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
