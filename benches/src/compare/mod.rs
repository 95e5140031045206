//! Compares varve with Apache Kafka on this machine. Both get the same work from the same client
//! (librdkafka) in the same run, and take turns. varve syncs every group commit, and Kafka does not
//! sync at all.
//!
//! Absolute times on a small shared machine are not reliable, so the table also has spreads and ratios. The
//! processor time and the memory of the brokers are read from /proc. Apache Kafka consists of Maven
//! artefacts and needs Java 17 and Maven.
#![expect(
    clippy::disallowed_methods,
    reason = "a load generator reads the clock, starts threads and stops at the first surprise"
)]

mod arguments;
mod catch_up;
mod failover;
mod groups;
mod load;
mod machine;
mod members;
mod page;
mod report;
mod restart;
mod secure;
mod slow_disk;
mod suite;

use crate::Failure;
use crate::brokers::{Brokers, Kafka, MemoryLimit, Varve};

pub use arguments::Arguments;
use arguments::{LIMITED, SECURE, TRANSACTIONS};
use page::Page;
use report::Results;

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
    let words: Vec<String> = std::env::args().skip(1).collect();
    std::fs::create_dir_all(&arguments.folder)?;
    let mut notes = Vec::new();
    if arguments.has(LIMITED)
        && let Err(reason) = MemoryLimit::new(arguments.memory_limit_mib << 20)
    {
        notes.push(format!("The rows with a memory limit are left out: {reason}."));
        arguments.only.retain(|test| test != LIMITED);
    }
    let mut facts = machine::describe(&arguments.folder)?;
    facts.extend(SYNCS.map(|(system, syncs)| (system, syncs.to_owned())));
    facts.push(("Command", format!("just {}", words.join(" "))));
    let [mut varve, mut kafka] = [Results::default(), Results::default()];
    let measured = alternate(&arguments, &mut varve, &mut kafka);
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
    println!("The page with the distributions is {}", arguments.page.display());
    measured
}

/// Measures both systems in each round, one after the other.
fn alternate(
    arguments: &Arguments,
    varve: &mut Results,
    kafka: &mut Results,
) -> Result<(), Failure> {
    let (binary, folder) = (&arguments.varve, &arguments.folder);
    for round in 1..=arguments.rounds {
        eprintln!("round {round} of {}", arguments.rounds);
        measure(arguments, varve, |nodes| {
            Ok(Box::new(Varve::new(binary, folder, nodes)?.with_settings(&arguments.settings)))
        })?;
        if arguments.with_kafka {
            measure(arguments, kafka, |nodes| Ok(Box::new(Kafka::new(folder, nodes)?)))?;
        }
    }
    Ok(())
}

/// Runs the chosen tests. Three of them have brokers of their own: at least three, with limited memory, or
/// with TLS.
fn measure(
    arguments: &Arguments,
    results: &mut Results,
    prepare: impl Fn(u16) -> Result<Box<dyn Brokers>, Failure>,
) -> Result<(), Failure> {
    let tests = arguments.only.iter().cloned();
    let (transactions, others): (Vec<_>, Vec<_>) = tests.partition(|test| test == TRANSACTIONS);
    let (limited, others): (Vec<_>, Vec<_>) = others.into_iter().partition(|test| test == LIMITED);
    let (secure, others): (Vec<_>, Vec<_>) = others.into_iter().partition(|test| test == SECURE);
    let nodes = arguments.nodes;
    for (only, nodes) in
        [(others, nodes), (limited, nodes), (transactions, nodes.max(3)), (secure, nodes)]
    {
        if only.is_empty() {
            continue;
        }
        let arguments = Arguments { only, nodes, ..arguments.clone() };
        let mut brokers = prepare(nodes)?;
        if arguments.has(LIMITED) {
            brokers.limit_memory(MemoryLimit::new(arguments.memory_limit_mib << 20)?);
        }
        if arguments.has(SECURE) {
            brokers.secure(&secure::create_certificates(&arguments)?)?;
        }
        suite::run(&arguments, brokers.as_mut(), results)?;
    }
    Ok(())
}
