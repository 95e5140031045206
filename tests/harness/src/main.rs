//! The program that runs the scenarios, the fault bed and the checker.
#![forbid(unsafe_code)]

use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Args, Parser, ValueEnum};
use serde_json::json;
use varve_harness::bed::{self, Fault, sandbox};
use varve_harness::checker::{Progress, check_file};
use varve_harness::clients::{ClientKind, run_copier};
use varve_harness::scenarios::{crash, exactly_once, failover, hostile, queue};
use varve_harness::{peers, responses};

/// The input is not a history that can be checked (EX_DATAERR).
const INVALID: u8 = 65;
/// The exit code for "skipped", as in `automake` and the test suites of this repository.
const SKIPPED: u8 = 77;

/// Tests with real brokers. VARVE_BIN names another broker binary than the `varve` beside this program.
///
/// Exit codes: 0 passed, 1 failed, 2 wrong arguments, 65 a history cannot be checked, 77 this machine
/// lacks something, 101 a broker or a client hung or ended, 130 Ctrl-C.
#[derive(Parser)]
#[command(name = "harness", args_override_self = true)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
    /// The seed for the choice of faults and their times; by default a random one.
    #[arg(long, global = true)]
    seed: Option<u64>,
    /// The folder for all files; by default a temporary one, which is kept after a failure.
    #[arg(long, global = true)]
    folder: Option<PathBuf>,
}

#[derive(clap::Subcommand)]
enum Command {
    CrashRounds(crash::Options),
    FailoverRounds(failover::Options),
    MixedClients(failover::MixedOptions),
    ExactlyOnceRounds(exactly_once::Options),
    QueueRounds(queue::Options),
    /// Runs brokers in network namespaces, and injects a different fault in each round. Needs root.
    FaultBed {
        #[command(flatten)]
        plan: bed::Plan,
        /// Only prints the faults.
        #[arg(long)]
        list: bool,
        /// Only prints the table of a file that --log has written.
        #[arg(long, value_name = "FILE")]
        table: Option<PathBuf>,
    },
    /// Sends hostile requests of every API to a broker, beside an ordinary producer.
    HostileRequests {
        #[arg(long, default_value_t = 1_000_000)]
        requests: u64,
    },
    CheckHistory(CheckHistory),
    /// Sends the same requests to varve and to Apache Kafka, and prints each
    /// difference between their responses.
    CompareAnswers {
        /// Runs the scripts whose names contain this text.
        #[arg(long, default_value = "", value_parser = parse_scripts)]
        only: String,
    },
    /// Runs a worker of `queue-rounds`.
    #[command(hide = true)]
    Worker {
        bootstrap: String,
    },
    /// Runs a copier of `exactly-once-rounds`.
    #[command(hide = true)]
    Copier {
        process: u32,
        job: String,
    },
}

/// Checks histories that clients wrote, as Jepsen's Kafka workload does.
#[derive(Args)]
struct CheckHistory {
    #[arg(long, value_parser = ["text", "json"], default_value = "text")]
    format: String,
    /// Also requires that every record was acknowledged, and that every group read to the end.
    #[arg(long)]
    complete: bool,
    #[arg(required = true)]
    histories: Vec<PathBuf>,
}

fn main() -> ExitCode {
    let Arguments { command, seed, folder } = Arguments::parse();
    let run = Run { seed: seed.unwrap_or_else(rand::random), folder, is_kept: false };
    match command {
        Command::CrashRounds(options) => {
            run.start(|seed, folder| crash::run(&options, seed, folder).has_passed())
        }
        Command::FailoverRounds(options) if options.client.prepare() => {
            run.start(|seed, folder| failover::run(&options, seed, folder))
        }
        Command::ExactlyOnceRounds(options) if options.client.prepare() => {
            run.start(|seed, folder| exactly_once::run(&options, seed, folder))
        }
        Command::FailoverRounds(_) | Command::ExactlyOnceRounds(_) => SKIPPED.into(),
        Command::MixedClients(mut options) => {
            options.clients.retain(|kind| kind.prepare());
            run.start(|seed, folder| failover::run_mixed(&options, seed, folder))
        }
        Command::FaultBed { list: true, .. } => {
            Fault::value_variants().iter().for_each(|fault| println!("{fault}"));
            ExitCode::SUCCESS
        }
        Command::FaultBed { table: Some(log), .. } => {
            let printed = bed::print_table(&log);
            exit_code(printed.inspect_err(|error| eprintln!("{}: {error}", log.display())).is_ok())
        }
        Command::FaultBed { plan, .. } => fault_bed(plan, run),
        Command::HostileRequests { requests } => run.start(|seed, folder| {
            let harm = hostile::run(folder, requests, seed);
            println!("{harm:#?}");
            harm.is_bounded()
        }),
        Command::CheckHistory(options) => check_histories(&options),
        Command::CompareAnswers { only } => compare_responses(&only, run.folder.as_deref()),
        Command::QueueRounds(options) => {
            run.start(|seed, folder| queue::run(&options, seed, folder))
        }
        Command::Worker { bootstrap } => {
            queue::work(&bootstrap);
            ExitCode::SUCCESS
        }
        Command::Copier { process, job } => {
            run_copier(process, &job);
            ExitCode::SUCCESS
        }
    }
}

/// What all runs with faults have in common.
struct Run {
    seed: u64,
    folder: Option<PathBuf>,
    /// Keeps a temporary folder after a successful run too.
    is_kept: bool,
}

impl Run {
    /// Calls `scenario` with the seed and the folder. It returns whether it has passed.
    fn start(self, scenario: impl FnOnce(u64, &Path) -> bool) -> ExitCode {
        let is_kept = self.is_kept || self.folder.is_some();
        let folder = self.folder.unwrap_or_else(|| {
            tempfile::Builder::new().prefix("varve-").tempdir().expect("a temporary folder").keep()
        });
        fs::create_dir_all(&folder).expect("the folder can be created");
        println!("seed {}, folder {}", self.seed, folder.display());
        let has_passed = scenario(self.seed, &folder);
        if has_passed && !is_kept {
            let _ = fs::remove_dir_all(&folder);
        } else {
            println!("the folder is kept: {}", folder.display());
        }
        println!("{}", if has_passed { "passed" } else { "FAILED" });
        exit_code(has_passed)
    }
}

/// Starts this program again in the sandbox, and runs the bed there.
fn fault_bed(mut plan: bed::Plan, run: Run) -> ExitCode {
    if sandbox::is_inside() {
        plan.with_librdkafka &= peers::cache().join("venv-librdkafka/installed.txt").exists();
        return Run { is_kept: plan.keep, ..run }
            .start(|seed, folder| bed::run(&plan, seed, folder));
    }
    if let Err(missing) = sandbox::probe() {
        println!("SKIPPED fault-bed: {missing}");
        return SKIPPED.into();
    }
    if plan.with_librdkafka {
        // The sandbox has no network for the installation.
        ClientKind::Librdkafka.prepare();
    }
    eprintln!("failed to enter the sandbox: {}", sandbox::enter());
    ExitCode::FAILURE
}

fn check_histories(options: &CheckHistory) -> ExitCode {
    let progress = if options.complete { Progress::Complete } else { Progress::Partial };
    let (mut has_passed, mut is_checked) = (true, true);
    for path in &options.histories {
        let report = check_file(path, progress);
        has_passed &= report.as_ref().is_ok_and(|report| report.has_passed());
        is_checked &= report.is_ok();
        match (report, options.format == "json") {
            (Ok(report), false) => println!("{}:\n{report}", path.display()),
            (Err(error), false) => println!("{}: REJECTED: {error}", path.display()),
            (Ok(report), true) => {
                let passed = report.has_passed();
                println!("{}", json!({ "history": path, "passed": passed, "report": report }));
            }
            (Err(error), true) => println!("{}", json!({ "history": path, "rejected": error })),
        }
    }
    if is_checked { exit_code(has_passed) } else { INVALID.into() }
}

fn parse_scripts(only: &str) -> Result<String, String> {
    if responses::names(only).is_empty() {
        return Err(format!("the scripts are {}", responses::names("").join(", ")));
    }
    Ok(only.to_owned())
}

fn compare_responses(only: &str, folder: Option<&Path>) -> ExitCode {
    let temporary = tempfile::tempdir().expect("a temporary folder");
    match responses::compare(folder.unwrap_or(temporary.path()), only) {
        Ok(report) => {
            println!("{report}");
            exit_code(report.has_passed())
        }
        Err(reason) => {
            println!("SKIPPED compare-answers: {reason}");
            SKIPPED.into()
        }
    }
}

fn exit_code(has_passed: bool) -> ExitCode {
    if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
