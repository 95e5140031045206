//! `compare-answers [--only TEXT] [--folder DIR]`: sends the same requests of transactions to varve
//! and to Apache Kafka, and prints each difference between their answers. `--only` selects the
//! scripts whose names contain this text.
//!
//! Exit codes: 0 no difference, or only intentional ones, 1 other differences, 2 wrong arguments,
//! 77 Apache Kafka is not available, 101 a broker refuses what it must accept.
#![forbid(unsafe_code)]

use std::path::PathBuf;
use std::process::ExitCode;

use varve_harness::answers::{compare, names};

fn main() -> ExitCode {
    let mut only = String::new();
    let mut folder = None;
    let mut arguments = std::env::args().skip(1);
    while let Some(name) = arguments.next() {
        let value = arguments.next();
        match (name.as_str(), value) {
            ("--only", Some(text)) => only = text,
            ("--folder", Some(path)) => folder = Some(PathBuf::from(path)),
            (_, value) => {
                eprintln!(
                    "compare-answers [--only TEXT] [--folder DIR], not {name} {}",
                    value.unwrap_or_default()
                );
                return ExitCode::from(2);
            }
        }
    }
    if names(&only).is_empty() {
        eprintln!("no script has {only:?} in its name, the names are: {}", names("").join(", "));
        return ExitCode::from(2);
    }
    let temporary = tempfile::Builder::new().prefix("varve-answers-").tempdir().expect("a folder");
    let folder = folder.unwrap_or_else(|| temporary.path().to_owned());
    match compare(&folder, &only) {
        Ok(report) => {
            println!("{report}");
            if report.has_passed() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
        }
        Err(reason) => {
            println!("SKIPPED compare-answers: {reason}");
            ExitCode::from(77)
        }
    }
}
