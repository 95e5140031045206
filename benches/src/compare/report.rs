//! The measured values and their table.

use std::fmt::Write as _;

use crate::latency::Latencies;
use crate::spread::Spread;

/// Whether a lower or a higher value is better.
#[derive(Clone, Copy)]
pub(crate) enum Better {
    Lower,
    Higher,
}

impl Better {
    /// The word for the table.
    pub(crate) fn word(self) -> &'static str {
        match self {
            Better::Lower => "lower",
            Better::Higher => "higher",
        }
    }
}

/// One measured value of one system in one round.
pub(crate) struct Figure {
    name: String,
    unit: &'static str,
    value: f64,
    better: Better,
}

impl Figure {
    pub(crate) fn lower(name: impl Into<String>, unit: &'static str, value: f64) -> Figure {
        Figure { name: name.into(), unit, value, better: Better::Lower }
    }

    pub(crate) fn higher(name: impl Into<String>, unit: &'static str, value: f64) -> Figure {
        Figure { name: name.into(), unit, value, better: Better::Higher }
    }
}

/// What was measured for one system.
#[derive(Default)]
pub(crate) struct Results {
    pub(crate) figures: Vec<Figure>,
    /// The latencies of each test.
    pub(crate) latencies: Vec<(String, Latencies)>,
}

impl Results {
    /// Adds the results of a round to those of the earlier rounds.
    pub(crate) fn append(&mut self, round: Results) {
        self.figures.extend(round.figures);
        for (name, latencies) in round.latencies {
            match self.latencies.iter_mut().find(|(test, _)| *test == name) {
                Some((_, earlier)) => earlier.append(latencies),
                None => self.latencies.push((name, latencies)),
            }
        }
    }
}

/// The values of one figure, by round.
pub(crate) struct Row {
    pub(crate) name: String,
    pub(crate) unit: &'static str,
    pub(crate) better: Better,
    pub(crate) varve: Vec<f64>,
    /// Empty if Apache Kafka was not measured.
    pub(crate) kafka: Vec<f64>,
}

impl Row {
    /// The spreads of varve, of Apache Kafka, and of their ratio in each round.
    pub(crate) fn cells(&self) -> [String; 3] {
        let ratios = Spread::of_ratios(&self.varve, &self.kafka);
        [Spread::of(self.varve.clone()), Spread::of(self.kafka.clone()), ratios]
            .map(|spread| spread.map_or_else(|| "–".to_owned(), |spread| spread.to_string()))
    }
}

/// One row for each figure of varve, in the order in which they were measured.
pub(crate) fn rows(varve: &[Figure], kafka: &[Figure]) -> Vec<Row> {
    let mut rows: Vec<Row> = Vec::new();
    for Figure { name, unit, value, better } in varve {
        match rows.iter_mut().find(|row| row.name == *name) {
            Some(row) => row.varve.push(*value),
            None => rows.push(Row {
                name: name.clone(),
                unit,
                better: *better,
                varve: vec![*value],
                kafka: kafka
                    .iter()
                    .filter(|peer| peer.name == *name)
                    .map(|peer| peer.value)
                    .collect(),
            }),
        }
    }
    rows
}

/// A Markdown table with the medians and spreads of varve and Kafka, and their ratios.
pub(crate) fn table(rows: &[Row]) -> String {
    let mut text = String::from(
        "Median (lowest to highest)\n\n\
         | figure | unit | varve | Apache Kafka | ratio | better |\n|---|---|---|---|---|---|\n",
    );
    for row in rows {
        let [varve, kafka, ratio] = row.cells();
        let (name, unit, better) = (&row.name, row.unit, row.better.word());
        let _ = writeln!(text, "| {name} | {unit} | {varve} | {kafka} | {ratio} | {better} |");
    }
    text
}

/// The value of each figure in each round, with commas between the fields.
pub(crate) fn csv(rows: &[Row]) -> String {
    let mut text = String::from("figure,unit,better,round,varve,kafka\n");
    for Row { name, unit, better, varve, kafka } in rows {
        let better = better.word();
        for (index, varve) in varve.iter().enumerate() {
            let kafka = kafka.get(index).map_or(String::new(), |kafka| format!("{kafka:.2}"));
            let _ = writeln!(text, "\"{name}\",{unit},{better},{},{varve:.2},{kafka}", index + 1);
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_contains_the_values_of_all_rounds() {
        let varve = [3.0, 1.0, 2.0].map(|value| Figure::lower("latency", "ms", value));
        let kafka = [4.0, 10.0, 5.0].map(|value| Figure::lower("latency", "ms", value));
        let lines = table(&rows(&varve, &kafka));
        let line = "| latency | ms | 2.00 (1.00 to 3.00) | 5.00 (4.00 to 10.00) | \
                    0.40 (0.10 to 0.75) | lower |";
        assert_eq!(lines.lines().last(), Some(line));
        assert_eq!(
            csv(&rows(&varve, &kafka)).lines().last(),
            Some("\"latency\",ms,lower,3,2.00,5.00")
        );
    }

    #[test]
    fn a_row_without_kafka_has_no_ratio() {
        let rows = rows(&[Figure::higher("speed", "MB/s", 270.0)], &[]);
        assert_eq!(rows[0].cells(), ["270", "–", "–"]);
    }
}
