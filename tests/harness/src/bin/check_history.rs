//! `check-history [--format text|json] HISTORY…`: checks each of the histories that clients wrote
//! (`fault-bed --keep`), in the same way as Jepsen's Kafka workload.
//!
//! Cycles of transactions that write before one another are normal in Kafka. They are counted, and
//! are no violations.
//!
//! Exit codes: 0 success, 1 violations, 2 wrong arguments, 65 a history is corrupt, truncated, or
//! cannot be checked.
#![forbid(unsafe_code)]

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use serde_json::json;
use varve_harness::checker::{CheckReport, check_history, file};

const USAGE: &str = "check-history [--format text|json] HISTORY…";
/// The input is not a history that can be checked (EX_DATAERR).
const REFUSED: u8 = 65;

fn main() -> ExitCode {
    let mut is_json = false;
    let mut paths: Vec<PathBuf> = Vec::new();
    let mut arguments = std::env::args().skip(1);
    while let Some(argument) = arguments.next() {
        match argument.as_str() {
            "--format" => match arguments.next().as_deref() {
                Some("json") => is_json = true,
                Some("text") => is_json = false,
                _ => return usage(),
            },
            "--help" | "-h" => {
                println!("{USAGE}");
                return ExitCode::SUCCESS;
            }
            option if option.starts_with('-') => return usage(),
            path => paths.push(path.into()),
        }
    }
    if paths.is_empty() {
        return usage();
    }
    let (mut has_passed, mut is_checked) = (true, true);
    for path in &paths {
        let report = check_file(path);
        has_passed &= report.as_ref().map_or(true, CheckReport::has_passed);
        is_checked &= report.is_ok();
        print_report(path, &report, is_json);
    }
    match (is_checked, has_passed) {
        (false, _) => ExitCode::from(REFUSED),
        (true, false) => ExitCode::FAILURE,
        (true, true) => ExitCode::SUCCESS,
    }
}

fn usage() -> ExitCode {
    eprintln!("{USAGE}");
    ExitCode::from(2)
}

fn check_file(path: &Path) -> Result<CheckReport, String> {
    let recorded = file::read(path).map_err(|error| error.to_string())?;
    check_history(&recorded.lines).map_err(|error| error.to_string())
}

fn print_report(path: &Path, report: &Result<CheckReport, String>, is_json: bool) {
    let shown = path.display();
    match (report, is_json) {
        (Ok(report), false) => println!("{shown}:\n{report}"),
        (Err(refusal), false) => println!("{shown}: REFUSED: {refusal}"),
        (Ok(report), true) => {
            let right = report.has_passed();
            println!("{}", json!({ "history": path, "right": right, "verdict": report }));
        }
        (Err(refusal), true) => println!("{}", json!({ "history": path, "refused": refusal })),
    }
}
