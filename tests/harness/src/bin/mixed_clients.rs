//! `mixed-clients [--rounds 6] [--rate 200] [--clients crate,crate-quic,librdkafka,java,franz-go]
//! [--faults kill,pause,terminate] [--seed N] [--folder DIR]`: runs one cluster of three brokers
//! with clients of all kinds at once. Each kind has a producer on its own topic and a consumer on
//! the topic of the next kind. Meanwhile, faults affect the leaders of those topics, one after the
//! other. Every acknowledged record must exist once, in order, on all brokers, and must have been
//! read.
//!
//! Exit codes: 0 success, 1 violations, 2 wrong arguments, 101 a client or the cluster hung.
//! Clients that are not available on this machine are listed and skipped.
#![forbid(unsafe_code)]

use std::path::PathBuf;
use std::process::ExitCode;

use varve_harness::clients::ClientKind;
use varve_harness::failover::LeaderFault;
use varve_harness::mixed::{Plan, run};

const USAGE: &str = "mixed-clients [--rounds 6] [--rate 200] \
    [--clients crate,crate-quic,librdkafka,java,franz-go] [--faults kill,pause,terminate] \
    [--seed N] [--folder DIR]";

fn main() -> ExitCode {
    let mut plan = Plan {
        rounds: 6,
        rate: 200,
        clients: ClientKind::ALL.to_vec(),
        faults: vec![LeaderFault::Kill, LeaderFault::Pause, LeaderFault::Terminate],
        seed: rand::random(),
        folder: PathBuf::new(),
    };
    let mut folder = None;
    let mut arguments = std::env::args().skip(1);
    while let Some(name) = arguments.next() {
        let value = arguments.next().unwrap_or_default();
        let has_passed = match name.as_str() {
            "--rounds" => value.parse().map(|value| plan.rounds = value).is_ok(),
            "--rate" => value.parse().map(|value| plan.rate = value).is_ok(),
            "--seed" => value.parse().map(|value| plan.seed = value).is_ok(),
            "--clients" => {
                let named: Option<Vec<_>> = value.split(',').map(ClientKind::parse).collect();
                named.map(|named| plan.clients = named).is_some()
            }
            "--faults" => {
                let named: Option<Vec<_>> = value.split(',').map(LeaderFault::parse).collect();
                named.map(|named| plan.faults = named).is_some()
            }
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
    plan.clients.retain(|kind| match kind.prepare() {
        Ok(()) => true,
        Err(missing) => {
            println!("SKIPPED {}: {missing}", kind.name());
            false
        }
    });
    let temporary = folder.is_none();
    plan.folder = folder.unwrap_or_else(|| {
        let folder = tempfile::Builder::new().prefix("varve-mixed-").tempdir();
        folder.expect("a temporary folder").keep()
    });
    let names: Vec<_> = plan.clients.iter().map(|kind| kind.name()).collect();
    println!("{} rounds, {}, seed {}", plan.rounds, names.join(", "), plan.seed);
    println!("the brokers' folder is {}", plan.folder.display());
    let reports = run(&plan, |round| println!("{round}"));
    let mut has_passed = true;
    for report in &reports {
        println!("{report}");
        has_passed &= report.has_passed();
    }
    if has_passed && temporary {
        let _ = std::fs::remove_dir_all(&plan.folder);
    } else {
        println!("the folder is kept: {}", plan.folder.display());
    }
    if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
