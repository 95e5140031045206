//! `crash-rounds [--rounds 200] [--seed N] [--clients wire|crate] [--folder DIR]`: repeatedly kills
//! a broker under load, and checks whether acknowledged records are lost, duplicated or out of
//! order. The clients are those of the test harness (`wire`), or varve's client crate. With
//! `--against HOST:PORT`, the same clients run against an existing broker, which is not killed.
//!
//! Exit codes: 0 success, 1 violations, 2 wrong arguments, 101 the broker hung or ended.
#![forbid(unsafe_code)]

use std::path::PathBuf;
use std::process::ExitCode;

use varve_harness::clock::now;
use varve_harness::rounds::{Clients, Plan, run};

const USAGE: &str = "crash-rounds [--rounds 200] [--seed N] [--clients wire|crate] [--folder DIR] \
    [--against HOST:PORT]";

fn main() -> ExitCode {
    let mut rounds = 200;
    let mut seed = None;
    let mut folder = None;
    let mut against = None;
    let mut clients = Clients::Wire;
    let mut arguments = std::env::args().skip(1);
    while let Some(name) = arguments.next() {
        let value = arguments.next().unwrap_or_default();
        let has_passed = match name.as_str() {
            "--rounds" => value.parse().map(|value| rounds = value).is_ok(),
            "--seed" => value.parse().map(|value| seed = Some(value)).is_ok(),
            "--folder" => {
                folder = Some(PathBuf::from(&value));
                !value.is_empty()
            }
            "--against" => value.parse().map(|value| against = Some(value)).is_ok(),
            "--clients" => match value.as_str() {
                "wire" => true,
                "crate" => {
                    clients = Clients::Crate;
                    true
                }
                _ => false,
            },
            _ => false,
        };
        if !has_passed {
            eprintln!("{USAGE}, not {name} {value}");
            return ExitCode::from(2);
        }
    }
    let seed = seed.unwrap_or_else(rand::random);
    // The folder is kept on request or after a violation, so it must not delete itself.
    let temporary = folder.is_none();
    let folder = folder.unwrap_or_else(|| {
        tempfile::Builder::new()
            .prefix("varve-rounds-")
            .tempdir()
            .expect("a temporary folder")
            .keep()
    });
    println!("{rounds} rounds, {clients:?} clients, seed {seed}");
    println!("the broker's folder is {}", folder.display());
    let begun = now();
    let report = run(&Plan { against, clients, ..Plan::new(rounds, seed, &folder) }, |round| {
        if round % 20 == 0 {
            println!("{round} kills, {:.0} s", (now() - begun).as_secs_f64());
        }
    });
    let mut starts = report.starts.clone();
    starts.sort();
    println!(
        "{} records acknowledged, {} read, {} offsets committed",
        report.acknowledged, report.read, report.commits,
    );
    if let (Some(median), Some(longest)) = (starts.get(starts.len() / 2), starts.last()) {
        println!("from start to serving: p50 {median:?}, max {longest:?}");
    }
    if report.violations.is_empty() {
        println!(
            "nothing lost, nothing twice, nothing out of order, no committed offset went back"
        );
        if temporary {
            let _ = std::fs::remove_dir_all(&folder);
        }
        return ExitCode::SUCCESS;
    }
    for violation in report.violations.iter().take(50) {
        println!("VIOLATION: {violation}");
    }
    println!("{} violations; the folder is kept: {}", report.violations.len(), folder.display());
    ExitCode::FAILURE
}
