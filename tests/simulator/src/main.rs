//! Simulates clusters: many seeds, one seed with its trace, or deliberate bugs that the simulation
//! must find.

use std::process::ExitCode;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use clap::Parser;
use parking_lot::Mutex;
use varve_simulator::Scenario;
use varve_simulator::clock;
use varve_simulator::sabotage::Bug;
use varve_simulator::seeds::{SeedsOptions, Summary};
use varve_simulator::stored_seeds::{FailedSeed, Finding, IntactRuns, StoredSeeds, Target};
use varve_simulator::{Length, Outcome, RunOptions, seeds, simulate, spawn};
use varve_test::coverage::Branch;

const SEEDS_FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/seeds.txt");

/// With the system's allocator, a run spends an eighth of its time on allocation.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Simulates clusters of real brokers with faults, and checks their invariants.
#[derive(Parser)]
struct Arguments {
    /// The number of seeds; 0: without end.
    #[arg(long, default_value_t = 200)]
    seeds: u64,
    /// The first seed.
    #[arg(long, default_value_t = 0)]
    from: u64,
    #[arg(long, default_value_t = 2)]
    threads: usize,
    /// Stops after this many failed seeds.
    #[arg(long, default_value_t = 1)]
    failures: usize,
    /// Prints the progress at this interval.
    #[arg(long, value_name = "SECONDS")]
    report: Option<u64>,
    /// Minutes of calm clients and rare faults, in place of seconds of busy ones and many.
    #[arg(long)]
    long: bool,
    /// Leaves out the seeds with another number of brokers.
    #[arg(long)]
    brokers: Option<i32>,
    /// Gives every seed this feature, and no other.
    #[arg(long, value_name = "SCENARIO")]
    only: Option<Scenario>,
    /// Runs only this seed.
    #[arg(long)]
    seed: Option<u64>,
    /// Prints the events of the seed, and the logs of its brokers and clients.
    #[arg(long, requires = "seed")]
    trace: bool,
    /// Checks that seeds show each deliberate bug and each rare branch.
    #[arg(long, value_name = "MODE", conflicts_with_all = ["seed", "seeds", "long", "only", "brokers"])]
    sabotages: Option<SabotageMode>,
    /// Enables a deliberate bug for --seed. With --sabotages, checks only this one.
    #[arg(long, value_name = "NAME", value_parser = find_bug)]
    bug: Option<Bug>,
}

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum SabotageMode {
    /// Runs the stored seeds.
    Replay,
    /// Runs the stored seeds, and replaces those that no longer show their bug or branch.
    Update,
    /// Ignores the stored seeds, and searches for each within its number of seeds.
    Search,
}

impl Arguments {
    fn length(&self) -> Length {
        if self.long { Length::Long } else { Length::Short }
    }
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if !varve_sabotage::IS_AVAILABLE && (arguments.sabotages.is_some() || arguments.bug.is_some()) {
        eprintln!("error: a release build has no deliberate bugs; use `--profile simulate`");
        return ExitCode::FAILURE;
    }
    // A panic is a verdict here, and its message is part of that verdict.
    std::panic::set_hook(Box::new(|_| {}));
    if let Some(mode) = arguments.sabotages {
        return check_targets(mode, &arguments);
    }
    match arguments.seed {
        Some(seed) => run_one(seed, &arguments),
        None => run_many(&arguments),
    }
}

fn find_bug(name: &str) -> Result<Bug, String> {
    let names = || Bug::ALL.iter().map(|bug| bug.name).collect::<Vec<_>>().join("\n  ");
    let found = Bug::ALL.iter().find(|bug| bug.name == name);
    found.copied().ok_or_else(|| format!("the bugs are:\n  {}", names()))
}

fn run_one(seed: u64, arguments: &Arguments) -> ExitCode {
    let (keeps_lines, bug, length) = (arguments.trace, arguments.bug, arguments.length());
    let options =
        RunOptions { keeps_lines, bug, length, only: arguments.only, ends_at_rest: false };

    let outcome = simulate(seed, options);
    for line in &outcome.lines {
        println!("{line}");
    }
    println!(
        "seed {seed}: {} events, {:.1} s, {} batches acknowledged, trace {:016x}",
        outcome.events,
        outcome.simulated_us as f64 / 1e6,
        outcome.acknowledged,
        outcome.hash
    );
    match outcome.violation {
        None => ExitCode::SUCCESS,
        Some(violation) => {
            println!("VIOLATED: {}: {}", violation.invariant, violation.what);
            ExitCode::FAILURE
        }
    }
}

fn run_many(arguments: &Arguments) -> ExitCode {
    let (from, length) = (arguments.from, arguments.length());
    let seeds = match arguments.seeds {
        0 => u64::MAX - from,
        seeds => seeds,
    };
    let options = SeedsOptions {
        seeds: from..from + seeds,
        length,
        brokers: arguments.brokers,
        only: arguments.only,
        threads: arguments.threads,
        failures_max: arguments.failures,
    };
    let began = clock::now();
    let summary = seeds::run(&options, reporter(arguments, began));
    let took = began.elapsed();
    for branch in Branch::ALL {
        println!("{:>10}  {}", summary.coverage.count(*branch), branch.name());
    }
    println!("{}, traces {:016x}", totals(&summary, from, took), summary.hash);
    if !summary.failed.is_empty() {
        return ExitCode::FAILURE;
    }
    let missing: Vec<_> = summary.coverage.missing(seeds).map(Branch::name).collect();
    // Few seeds do not cover every situation. Long runs, and runs with one cluster size, do not
    // have to.
    let has_all =
        length == Length::Short && arguments.brokers.is_none() && arguments.only.is_none();
    if seeds >= 500 && has_all && !missing.is_empty() {
        println!("NOT VALID: never happened: {}", missing.join(", "));
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

/// Reports each failure at once, and the progress from time to time. If a long run is interrupted,
/// the reports so far remain.
fn reporter(arguments: &Arguments, began: Instant) -> impl Fn(&Summary, u64, &Outcome) + Sync {
    let (from, length) = (arguments.from, arguments.length());
    let every = arguments.report.map(Duration::from_secs);
    let only = arguments.only;
    let reported = Mutex::new(began);
    move |summary, seed, outcome| {
        if let Some(violation) = &outcome.violation {
            let (invariant, what) = (violation.invariant, &violation.what);
            let replay = replay_command(seed, length, only);
            println!("seed {seed} VIOLATED: {invariant}: {what}\nreplay: {replay}");
        }
        let mut reported = reported.lock();
        if every.is_some_and(|every| reported.elapsed() >= every) {
            *reported = clock::now();
            println!("{}", totals(summary, from, began.elapsed()));
        }
    }
}

fn replay_command(seed: u64, length: Length, only: Option<Scenario>) -> String {
    let length = if length == Length::Long { " --long" } else { "" };
    let only = only.map(|only| format!(" --only {only:?}").to_lowercase()).unwrap_or_default();
    format!(
        "cargo run --profile simulate -p varve-simulator -- --seed {seed}{length}{only} --trace"
    )
}

fn totals(summary: &Summary, from: u64, took: Duration) -> String {
    let (simulated, took) = (summary.simulated_us as f64 / 1e6, took.as_secs_f64());
    format!(
        "{} seeds from {from}, {} events, {:.2} hours simulated in {took:.1} s ({:.0} times as fast), \
         {:.0} events a second, {} batches acknowledged",
        summary.seeds,
        summary.events,
        simulated / 3_600.0,
        simulated / took,
        summary.events as f64 / took,
        summary.acknowledged,
    )
}

fn check_targets(mode: SabotageMode, arguments: &Arguments) -> ExitCode {
    let text = std::fs::read_to_string(SEEDS_FILE).map_err(|error| error.to_string());
    let stored = match text.and_then(|text| text.parse()) {
        Ok(stored) => Mutex::new(stored),
        Err(error) => {
            eprintln!("error: failed to read {SEEDS_FILE}: {error}");
            return ExitCode::FAILURE;
        }
    };
    let is_wanted = |target: &Target| arguments.bug.is_none_or(|bug| bug.name == target.name());
    let targets: Vec<_> = Target::all().filter(is_wanted).collect();
    let failures = AtomicUsize::new(0);
    let intact = IntactRuns::default();
    spawn::for_each(arguments.threads, targets.iter(), |&target| {
        let began = clock::now();
        let name = target.name();
        match check_target(target, mode, arguments.from, &stored, &intact) {
            Ok(Finding { seed, invariant }) => {
                let by = invariant.map(|name| format!(" violates \"{name}\"")).unwrap_or_default();
                println!(
                    "found   {name}: seed {seed}{by} ({:.1} s)",
                    began.elapsed().as_secs_f64()
                );
            }
            Err(error) => {
                println!("error: {name}: {error}");
                failures.fetch_add(1, Ordering::Relaxed);
            }
        }
    });
    let failures = failures.into_inner();
    println!("sabotages: {} passed, {failures} failed", targets.len() - failures);
    if failures == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn check_target(
    target: Target,
    mode: SabotageMode,
    from: u64,
    stored: &Mutex<StoredSeeds>,
    intact: &IntactRuns,
) -> Result<Finding, String> {
    let describe = |FailedSeed { seed, invariant }| {
        let replay = replay_command(seed, Length::Short, target.scenario());
        format!("seed {seed} violates \"{invariant}\" without a deliberate bug\nreplay: {replay}")
    };
    let seed = stored.lock().get(target).filter(|_| mode != SabotageMode::Search);
    if let Some(seed) = seed
        && let Some(finding) = target.replay(seed, intact).map_err(describe)?
    {
        return Ok(finding);
    }
    if mode == SabotageMode::Replay {
        return Err("no stored seed shows it; run `just update-seeds`".to_owned());
    }
    let finding = target.search(from, seed, intact).map_err(describe)?.ok_or_else(|| {
        format!(
            "none of {} seeds shows it; a fault or an invariant may have become weaker",
            target.seeds_max()
        )
    })?;
    if mode == SabotageMode::Update {
        // Each seed is written at once, so that an interrupted search can continue.
        let mut stored = stored.lock();
        stored.set(target, finding.seed);
        std::fs::write(SEEDS_FILE, stored.to_string())
            .map_err(|error| format!("failed to write {SEEDS_FILE}: {error}"))?;
    }
    Ok(finding)
}
