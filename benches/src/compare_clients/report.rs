//! The table: medians, spreads, and ratios to rdkafka.

use std::fmt::Write as _;

use crate::spread::Spread;

use super::client::Client;
use super::job::{Job, Outcome};
use super::row::Row;

/// The outcomes of each client, in the order of [`Client::ALL`].
pub(crate) type Outcomes = [Vec<Outcome>; Client::ALL.len()];

/// A column of [`Client::ALL`].
const RDKAFKA: usize = 1;

/// The name of a figure, and its value for an outcome. Rows to which it does not apply have no value.
type Figure = (&'static str, fn(&Job, &Outcome) -> Option<f64>);

const FIGURES: [Figure; 7] = [
    ("thousand records/s", |job, outcome| {
        (outcome.p50_ms.is_none() && job.records > 0)
            .then(|| job.records as f64 / 1e3 / outcome.seconds)
    }),
    ("p50, ms", |_, outcome| outcome.p50_ms),
    ("p99, ms", |_, outcome| outcome.p99_ms),
    ("CPU µs per record", |job, outcome| {
        (job.records > 0).then(|| outcome.cpu_seconds * 1e6 / job.records as f64)
    }),
    ("CPU, % of a core", |job, outcome| {
        (job.records == 0).then(|| outcome.cpu_seconds * 100.0 / outcome.seconds)
    }),
    ("JIT compiler, % of CPU", |_, outcome| outcome.compiler_percent),
    ("peak memory, MiB", |_, outcome| Some(outcome.peak_mib)),
];

/// The beginning of the Markdown table for one broker.
pub(crate) fn header(broker: &str) -> String {
    let [varve, rdkafka, java] = Client::ALL.map(Client::name);
    format!(
        "\n## Broker: {broker}\n\nMedian (lowest to highest). A higher number of records/s is \
         better; all other figures are better when lower.\n\n\
         | row | figure | {varve} | {rdkafka} | {java} | {varve} / {rdkafka} | {java} / {rdkafka} |\n\
         |---|---|---|---|---|---|---|\n"
    )
}

/// The lines of one row, one for each figure.
pub(crate) fn lines(row: &Row, job: &Job, outcomes: &Outcomes) -> String {
    let mut text = String::new();
    for (name, value) in FIGURES {
        let spreads = outcomes.each_ref().map(|outcomes| {
            Spread::of(outcomes.iter().filter_map(|outcome| value(job, outcome)).collect())
        });
        if spreads.iter().all(Option::is_none) {
            continue;
        }
        let [varve, rdkafka, java] = spreads.each_ref().map(|spread| cell(spread.as_ref()));
        let [varve_ratio, _, java_ratio] =
            spreads.each_ref().map(|spread| ratio(spread.as_ref(), spreads[RDKAFKA].as_ref()));
        let _ = writeln!(
            text,
            "| {row} | {name} | {varve} | {rdkafka} | {java} | {varve_ratio} | {java_ratio} |"
        );
    }
    text
}

fn cell(spread: Option<&Spread>) -> String {
    spread.map_or_else(|| "–".to_owned(), Spread::to_string)
}

fn ratio(spread: Option<&Spread>, reference: Option<&Spread>) -> String {
    match spread.zip(reference) {
        Some((spread, reference)) if reference.median > 0.0 => {
            format!("{:.2}", spread.median / reference.median)
        }
        _ => "–".to_owned(),
    }
}
