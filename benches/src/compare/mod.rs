//! Compares varve with Apache Kafka on this machine. Both get the same work from the same client
//! (librdkafka) in the same run, and take turns. varve syncs every group commit, and Kafka does not
//! sync at all.
//!
//! Absolute times on a small shared machine are not reliable, so the table also has spreads and ratios. The
//! processor time and the memory of the brokers are read from /proc. Apache Kafka consists of Maven
//! artefacts and needs Java 25 and Maven.
#![expect(
    clippy::disallowed_methods,
    reason = "a load generator reads the clock, starts threads and stops at the first surprise"
)]

mod arguments;
pub(crate) mod catch_up;
mod failover;
mod groups;
pub(crate) mod load;
mod machine;
mod members;
mod page;
mod report;
mod restart;
mod secure;
mod slow_disk;
mod suite;
mod warm_up;

use std::time::Duration;

use crate::Failure;
use crate::brokers::{Brokers, Kafka, MemoryLimit, Varve};
use crate::spread::Spread;

pub use arguments::Arguments;
use arguments::{FIXED_RATE_TESTS, LIMITED, SECURE, TESTS, TRANSACTIONS};
use page::Page;
use report::Results;
use suite::{Round, Suite};
use warm_up::{WarmUp, compiler_percent};

/// The tests that kill processes. They measure timeouts and restarts, so they have no warm-up.
const COLD_TESTS: [&str; 3] = ["rebalance", "restart", "failover"];

/// Whether each system syncs the records to disk.
const SYNCS: [(&str, &str); 2] = [
    (
        "varve",
        "syncs each record on all in-sync replicas before the acknowledgement, except in the rows with “page cache”",
    ),
    ("Apache Kafka", "does not sync (default settings)"),
];

/// Runs the comparison, prints its table and writes its page.
pub fn run(mut arguments: Arguments) -> Result<(), Failure> {
    if arguments.together && arguments.only.iter().any(|test| !FIXED_RATE_TESTS.contains(&&**test))
    {
        let tests = FIXED_RATE_TESTS.join(",");
        return Err(
            format!("--together needs a fixed rate; use --only with some of {tests}").into()
        );
    }
    let words: Vec<String> = std::env::args().skip(1).collect();
    std::fs::create_dir_all(&arguments.folder)?;
    let mut notes = Vec::new();
    if arguments.has(LIMITED)
        && let Err(reason) = MemoryLimit::new(arguments.memory_limit_mib << 20)
    {
        notes.push(format!("The rows with a memory limit are left out: {reason}."));
        arguments.only.retain(|test| test != LIMITED);
    }
    for test in ["slow-disk", "failover"] {
        if arguments.has(test) && arguments.nodes < 3 {
            notes.push(format!("The test {test} is left out: it needs --nodes 3."));
            arguments.only.retain(|other| other != test);
        }
    }
    let mut facts = machine::describe(&arguments.folder)?;
    facts.extend(SYNCS.map(|(system, syncs)| (system, syncs.to_owned())));
    facts.push(("Command", format!("just {}", words.join(" "))));
    let mut results = [Results::default(), Results::default()];
    let measured = measure(&arguments, &mut results, &mut notes);
    let [mut varve, mut kafka] = results;
    if let Err(failure) = &measured {
        notes.push(format!("The run ended early: {failure}."));
    }
    let rows = report::rows(&varve.figures, &kafka.figures);
    facts.iter().for_each(|(name, value)| println!("{name}: {value}"));
    println!("\n{}", report::table(&rows));
    notes.iter().for_each(|note| println!("{note}"));
    let charts = page::charts(&mut varve.latencies, &mut kafka.latencies);
    let page = Page { facts: &facts, notes: &notes, rows: &rows, charts: &charts };
    std::fs::write(&arguments.page, page.to_string())?;
    std::fs::write(arguments.page.with_extension("csv"), report::csv(&rows))?;
    println!("The page with the distributions is {}", arguments.page.display());
    measured
}

/// Runs the chosen tests, and adds to the `results` of varve and of Kafka. Three tests have brokers
/// of their own: at least three, with limited memory, or with TLS.
fn measure(
    arguments: &Arguments,
    results: &mut [Results; 2],
    notes: &mut Vec<String>,
) -> Result<(), Failure> {
    let tests: Vec<_> = TESTS.into_iter().filter(|test| arguments.has(test)).collect();
    let shares_brokers = |test: &str| ![LIMITED, TRANSACTIONS, SECURE].contains(&test);
    for tests in tests.chunk_by(|test, next| shares_brokers(test) && shares_brokers(next)) {
        let nodes = if tests[0] == TRANSACTIONS { arguments.nodes.max(3) } else { arguments.nodes };
        let arguments = Arguments { nodes, ..arguments.clone() };
        let mut suites = start(&arguments, tests[0])?;
        for test in tests {
            if COLD_TESTS.contains(test) {
                alternate_cold(test, &mut suites, results, &arguments)?;
            } else {
                notes.extend(alternate_warm(test, &mut suites, results, &arguments)?);
            }
        }
    }
    Ok(())
}

/// Starts the brokers for `test`: first those of varve, then those of Kafka.
fn start<'a>(arguments: &'a Arguments, test: &str) -> Result<Vec<Suite<'a>>, Failure> {
    let certificates =
        (test == SECURE).then(|| secure::create_certificates(arguments)).transpose()?;
    let start = |mut brokers: Box<dyn Brokers>| {
        if test == LIMITED {
            brokers.limit_memory(MemoryLimit::new(arguments.memory_limit_mib << 20)?);
        }
        if let Some(certificates) = &certificates {
            brokers.secure(certificates)?;
        }
        brokers.start()?;
        Ok::<_, Failure>(Suite::new(arguments, brokers))
    };
    let varve = Varve::new(&arguments.varve, &arguments.folder, arguments.nodes)?;
    let mut suites = vec![start(Box::new(varve.with_settings(&arguments.settings)))?];
    if arguments.with_kafka {
        let mut kafka = start(Box::new(Kafka::new(&arguments.folder, arguments.nodes)?))?;
        if kafka.brokers().processes().compiler_seconds()? <= 0.0 {
            return Err("failed to find Kafka's compiler threads; use a HotSpot JVM".into());
        }
        suites.push(kafka);
    }
    Ok(suites)
}

/// Warms up the systems with `test`, and measures them in turn. Returns how warm Kafka was.
fn alternate_warm(
    test: &str,
    suites: &mut [Suite<'_>],
    results: &mut [Results; 2],
    arguments: &Arguments,
) -> Result<Option<String>, Failure> {
    let limit = Duration::from_secs(arguments.warm_up_seconds_max);
    let warm_ups = for_each(suites, arguments, |suite| WarmUp::run(suite, test, limit))?;
    let mut percents = [Vec::new(), Vec::new()];
    for round in 1..=arguments.rounds {
        let rounds = for_each(suites, arguments, |suite| {
            suite.pause();
            let mut measured = Results::default();
            let percent = compiler_percent(&suite.brokers().processes(), || {
                measured = suite.run(test, Round::Measured(round))?;
                Ok(())
            })?;
            Ok((measured, percent))
        })?;
        for (system, (measured, percent)) in rounds.into_iter().enumerate() {
            results[system].append(measured);
            percents[system].push(percent);
        }
    }
    suites.iter_mut().for_each(Suite::end_test);
    let [_, kafka_percents] = percents;
    let kafka = warm_ups.get(1).zip(Spread::of(kafka_percents));
    Ok(kafka.map(|(warm_up, rounds)| format!("{test}: {}", warm_up.note(rounds))))
}

/// Runs `work` for each system: in turn, or with `--together` at the same time.
fn for_each<T: Send>(
    suites: &mut [Suite<'_>],
    arguments: &Arguments,
    work: impl Fn(&mut Suite<'_>) -> Result<T, Failure> + Sync,
) -> Result<Vec<T>, Failure> {
    if !arguments.together {
        return suites.iter_mut().map(work).collect();
    }
    std::thread::scope(|scope| {
        let threads = Vec::from_iter(suites.iter_mut().map(|suite| scope.spawn(|| work(suite))));
        threads.into_iter().map(|thread| thread.join().expect("a test does not panic")).collect()
    })
}

/// Measures the systems in turn. Each round has new brokers, so that earlier kills do not affect it.
fn alternate_cold(
    test: &str,
    suites: &mut [Suite<'_>],
    results: &mut [Results; 2],
    arguments: &Arguments,
) -> Result<(), Failure> {
    suites.iter_mut().try_for_each(Suite::discard)?;
    for round in 1..=arguments.rounds {
        for (system, suite) in suites.iter_mut().enumerate() {
            suite.brokers().start()?;
            suite.pause();
            results[system].append(suite.run(test, Round::Measured(round))?);
            suite.discard()?;
        }
    }
    Ok(())
}
