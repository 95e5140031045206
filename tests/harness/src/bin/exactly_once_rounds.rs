//! `exactly-once-rounds [--kills 200] [--client crate|librdkafka] [--rate 500] [--seed N]
//! [--folder DIR]`: runs three brokers and an application that copies records exactly once. Every
//! 4 s, it kills a broker or a process of the application with SIGKILL, and starts it again. Checks
//! whether a `read_committed` consumer receives each copy once and no aborted one, and how long it
//! has to wait.
//!
//! Exit codes: 0 success, 1 violations, 2 wrong arguments, 77 the client is not available, 101 the
//! cluster or a client hung or ended.
#![forbid(unsafe_code)]

use std::path::PathBuf;
use std::process::ExitCode;

use varve_harness::clients::ClientKind;
use varve_harness::clock::now;
use varve_harness::exactly_once::{COPIER, Plan, Report, SILENCE_MAX, Silence, run, run_copier};

const USAGE: &str = "exactly-once-rounds [--kills 200] [--client crate|librdkafka] [--rate 500] \
    [--seed N] [--folder DIR]";
/// The number of kills for each line of the output.
const KILLS_PER_LINE: u32 = 10;

fn main() -> ExitCode {
    let mut plan = Plan {
        kills: 200,
        client: ClientKind::Crate,
        rate: 500,
        seed: rand::random(),
        folder: PathBuf::new(),
    };
    let mut folder = None;
    let mut arguments = std::env::args().skip(1);
    while let Some(name) = arguments.next() {
        let value = arguments.next().unwrap_or_default();
        let has_passed = match name.as_str() {
            COPIER => {
                run_copier(&value);
                return ExitCode::SUCCESS;
            }
            "--kills" => value.parse().map(|value| plan.kills = value).is_ok(),
            "--client" => parse_client(&value).map(|value| plan.client = value).is_some(),
            "--rate" => value.parse().map(|value| plan.rate = value).is_ok() && plan.rate > 0,
            "--seed" => value.parse().map(|value| plan.seed = value).is_ok(),
            "--folder" => {
                folder = Some(PathBuf::from(&value));
                !value.is_empty()
            }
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
        let folder = tempfile::Builder::new().prefix("varve-exactly-once-").tempdir();
        folder.expect("a temporary folder").keep()
    });
    println!("{} kills, {}, seed {}", plan.kills, plan.client.name(), plan.seed);
    println!("the folder of the brokers and the copiers is {}", plan.folder.display());
    let began = now();
    let report = run(&plan, |progress| {
        if progress.kills % KILLS_PER_LINE == 0 {
            let seconds = (now() - began).as_secs_f64();
            let (kills, copied) = (progress.kills, progress.copied);
            let silence = describe(progress.longest_silence);
            println!("{kills} kills, {seconds:.0} s: {copied} records copied, {silence}");
        }
    });
    let has_passed = print_report(&report);
    if has_passed && temporary {
        let _ = std::fs::remove_dir_all(&plan.folder);
    } else {
        println!("the folder is kept: {}", plan.folder.display());
    }
    if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn parse_client(name: &str) -> Option<ClientKind> {
    let client = ClientKind::parse(name)?;
    [ClientKind::Crate, ClientKind::Librdkafka].contains(&client).then_some(client)
}

fn describe(silence: Silence) -> String {
    format!("longest silence {:.1} s", silence.duration.as_secs_f64())
}

/// Prints the result. Returns whether everything is correct.
fn print_report(report: &Report) -> bool {
    let Report { inputs, transactions, aborted, .. } = report;
    let silence = describe(report.longest_silence);
    println!("{inputs} records in {transactions} transactions; {aborted} aborted copies");
    println!("{silence}, {:.0} s are allowed", SILENCE_MAX.as_secs_f64());
    for violation in report.violations.iter().take(50) {
        println!("VIOLATION: {violation}");
    }
    if report.violations.is_empty() {
        println!("each record was copied exactly once, and no aborted copy was returned");
    } else {
        println!("{} violations", report.violations.len());
    }
    report.violations.is_empty()
}
