//! Formats the rounds as a table, by kind of fault.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::io;
use std::path::Path;
use std::time::Duration;

use crate::bed::round::Round;
use crate::clients::{CRATE, LIBRDKAFKA};

/// A row of the table.
#[derive(Default)]
struct Row {
    rounds: usize,
    crate_ms: Vec<u128>,
    librdkafka_ms: Vec<u128>,
    healed_ms: u128,
    acknowledged: usize,
    violations: usize,
}

impl Row {
    fn add(&mut self, round: &Round) {
        let ms = |client| round.silences.get(client).map(Duration::as_millis);
        self.rounds += 1;
        self.crate_ms.extend(ms(CRATE));
        self.librdkafka_ms.extend(ms(LIBRDKAFKA));
        self.healed_ms = self.healed_ms.max(round.healed_in.as_millis());
        self.acknowledged += round.acknowledged;
        self.violations += usize::from(!round.violations.is_empty());
    }
}

/// Prints the table of the rounds in a log.
///
/// # Errors
/// If the file cannot be read or parsed.
pub fn print_table(log: &Path) -> io::Result<()> {
    // If the end of a cluster run reveals a problem, its last round is reported again and replaces
    // the earlier report.
    let mut rounds = BTreeMap::new();
    for line in std::fs::read_to_string(log)?.lines() {
        let round: Round = serde_json::from_str(line)?;
        rounds.insert((round.seed, round.cluster_run, round.number), round);
    }
    print!("{}", table(&rounds.into_values().collect::<Vec<_>>()));
    Ok(())
}

/// A table in Markdown. Each kind of fault shows the median and the maximum of its silences in
/// milliseconds.
pub(super) fn table(rounds: &[Round]) -> String {
    let mut rows: BTreeMap<&str, Row> = BTreeMap::new();
    let mut all = Row::default();
    for round in rounds {
        rows.entry(&round.fault).or_default().add(round);
        all.add(round);
    }
    let mut text = "| fault | rounds | silence ms, client crate: p50 | worst | librdkafka: p50 | worst | recovered in ms, worst \
                    | acknowledged | rounds with anomalies |\n|---|---|---|---|---|---|---|---|---|\n"
        .to_owned();
    for (name, row) in rows.iter_mut().map(|(name, row)| (*name, row)).chain([("all", &mut all)]) {
        let (own, own_worst) = median_and_worst(&mut row.crate_ms);
        let (librdkafka, librdkafka_worst) = median_and_worst(&mut row.librdkafka_ms);
        let Row { rounds, healed_ms, acknowledged, violations, .. } = row;
        let _ = writeln!(
            text,
            "| {name} | {rounds} | {own} | {own_worst} | {librdkafka} | {librdkafka_worst} | {healed_ms} | {acknowledged} | {violations} |"
        );
    }
    text
}

fn median_and_worst(values: &mut [u128]) -> (String, String) {
    values.sort_unstable();
    let text = |value: Option<&u128>| value.map_or_else(|| "–".to_owned(), u128::to_string);
    (text(values.get(values.len() / 2)), text(values.last()))
}
