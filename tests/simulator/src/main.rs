//! Simulates clusters: many seeds, one seed with its trace, or deliberate bugs that the simulation
//! must find.

use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use clap::Parser;
use parking_lot::Mutex;
use varve_simulator::Scenario;
use varve_simulator::clock;
use varve_simulator::coverage::Branch;
use varve_simulator::profile::Profile;
use varve_simulator::sabotage::Bug;
use varve_simulator::seeds::{BugSearch, BugSearchObserver, Observer, SeedsOptions, Summary};
use varve_simulator::{Length, RunOptions, seeds, simulate};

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
    /// Runs only this cluster, for every seed.
    #[arg(long, value_name = "SCENARIO")]
    only: Option<Scenario>,
    /// Runs only this seed.
    #[arg(long)]
    seed: Option<u64>,
    /// Prints the events of the seed, and the logs of its brokers and clients.
    #[arg(long, requires = "seed")]
    trace: bool,
    /// Searches for the deliberate bugs.
    #[arg(long)]
    sabotages: bool,
    /// Leaves out the bugs whose search takes minutes.
    #[arg(long)]
    skip_slow: bool,
    /// The number of searches for each bug.
    #[arg(long, default_value_t = 1)]
    rounds: u64,
    /// Enables a deliberate bug. With --sabotages, searches only for it.
    #[arg(long, value_name = "NAME", value_parser = find_bug)]
    bug: Option<Bug>,
}

impl Arguments {
    fn length(&self) -> Length {
        if self.long { Length::Long } else { Length::Short }
    }
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    // A panic is a verdict here, and its message is part of that verdict.
    std::panic::set_hook(Box::new(|_| {}));
    if arguments.sabotages {
        return search(&arguments);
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
    let options = RunOptions { keeps_lines, bug, length, only: arguments.only };
    if keeps_lines {
        println!("{:?}", Profile::of(seed, length));
    }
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
    let summary = seeds::run(&options, &reporter(arguments, began));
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
fn reporter(arguments: &Arguments, began: Instant) -> Observer {
    let (from, length) = (arguments.from, arguments.length());
    let every = arguments.report.map(Duration::from_secs);
    let only =
        arguments.only.map(|it| format!(" --only {it:?}").to_lowercase()).unwrap_or_default();
    let reported = Mutex::new(began);
    Arc::new(move |summary, seed, outcome| {
        if let Some(violation) = &outcome.violation {
            let (invariant, what) = (violation.invariant, &violation.what);
            let length = if length == Length::Long { " --long" } else { "" };
            println!(
                "seed {seed} VIOLATED: {invariant}: {what}\n\
                 replay: cargo run --profile simulate -p varve-simulator -- --seed {seed}{length}{only} --trace"
            );
        }
        let mut reported = reported.lock();
        if every.is_some_and(|every| reported.elapsed() >= every) {
            *reported = clock::now();
            println!("{}", totals(summary, from, began.elapsed()));
        }
    })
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

fn search(arguments: &Arguments) -> ExitCode {
    let rounds = arguments.rounds;
    let threads = arguments.threads;
    let is_wanted = |bug: &&Bug| arguments.bug.is_none_or(|only| only.name == bug.name);
    let is_fast_enough = |bug: &&Bug| !(arguments.skip_slow && bug.is_slow);
    let bugs: Vec<Bug> =
        Bug::ALL.iter().filter(is_wanted).filter(is_fast_enough).copied().collect();
    let has_missed = Arc::new(AtomicBool::new(false));
    let missed = Arc::clone(&has_missed);
    let observer: BugSearchObserver = Arc::new(move |bug, search| {
        println!("{}", reported(bug, search));
        missed.fetch_or(search.mean().is_none(), Ordering::Relaxed);
    });
    seeds::search_all(&bugs, arguments.from, rounds, threads, &observer);
    match has_missed.load(Ordering::Relaxed) {
        true => ExitCode::FAILURE,
        false => ExitCode::SUCCESS,
    }
}

fn reported(bug: Bug, search: &BugSearch) -> String {
    let mut invariants: Vec<_> =
        search.violations.iter().map(|(_, invariant)| *invariant).collect();
    invariants.sort_unstable();
    invariants.dedup();
    let (name, seeds_max, by) = (bug.name, bug.seeds_max, invariants.join("; "));
    match search.mean() {
        Some(mean) => {
            let counts: Vec<_> = search.seeds.iter().flatten().collect();
            let seeds: Vec<_> = search.violations.iter().map(|(seed, _)| seed).collect();
            format!(
                "found   {name}: after {mean:.1} seeds on average ({counts:?}, {seeds_max} allowed) by {by}; \
                 seeds {seeds:?}"
            )
        }
        None => format!("MISSED  {name}: {:?}, {seeds_max} allowed; by {by}", search.seeds),
    }
}
