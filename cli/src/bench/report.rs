//! The results of a benchmark.

use std::time::Duration;

use hdrhistogram::Histogram;
use serde_json::{Map, json};
use varve_inspect::units::{count, latency, plural};

use super::payload::Verifier;
use crate::exit::{CliError, EXIT_UNHEALTHY};
use crate::output::{OutputArgs, print_json, print_text};

const PERCENTILES: [(&str, f64); 5] =
    [("p50", 0.5), ("p90", 0.9), ("p99", 0.99), ("p99.9", 0.999), ("max", 1.0)];

/// What one side of a benchmark has measured.
#[derive(Debug)]
pub(super) struct Side {
    pub(super) records: u64,
    pub(super) bytes: u64,
    /// Until the last record.
    pub(super) elapsed: Duration,
    /// In microseconds. Empty without a schedule.
    latencies: Histogram<u64>,
}

impl Side {
    pub(super) fn new() -> Self {
        let latencies = Histogram::new(3).expect("three digits are allowed");
        Self { records: 0, bytes: 0, elapsed: Duration::ZERO, latencies }
    }

    pub(super) fn add(&mut self, bytes: usize, elapsed: Duration) {
        self.records += 1;
        self.bytes += bytes as u64;
        self.elapsed = elapsed;
    }

    /// The last record was due at this time.
    pub(super) fn add_latency(&mut self, due: Duration) {
        let microseconds = self.elapsed.saturating_sub(due).as_micros() as u64;
        self.latencies.record(microseconds).expect("the histogram grows");
    }

    fn rates(&self) -> (f64, f64) {
        let seconds = self.elapsed.as_secs_f64().max(1e-6);
        (self.records as f64 / seconds, self.bytes as f64 / seconds)
    }

    fn percentiles(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let known = PERCENTILES.into_iter().filter(|_| !self.latencies.is_empty());
        known.map(|(name, quantile)| (name, self.latencies.value_at_quantile(quantile)))
    }
}

/// Prints the sides by their names. Fails if the verifier has found a fault.
pub(super) fn print(
    sides: &[(&str, Side)],
    verifier: Option<&Verifier>,
    output: &OutputArgs,
) -> Result<(), CliError> {
    let mut document = Map::new();
    let mut lines = Vec::new();
    for (name, side) in sides {
        let (records, bytes) = side.rates();
        let latency_us: Map<_, _> =
            side.percentiles().map(|(name, us)| (name.to_owned(), us.into())).collect();
        let fields = json!({
            "records": side.records,
            "seconds": side.elapsed.as_secs_f64(),
            "records_per_second": records,
            "bytes_per_second": bytes,
            "latency_us": latency_us,
        });
        document.insert((*name).to_owned(), fields);
        let total = plural(side.records, "record");
        let seconds = side.elapsed.as_secs_f64();
        lines.push(format!(
            "{name:<10}{total} in {seconds:.1} s: {} records/s, {:.1} MB/s",
            count(records as u64),
            bytes / 1e6
        ));
        let times: Vec<_> =
            side.percentiles().map(|(name, us)| format!("{name} {}", latency(us))).collect();
        lines.extend((!times.is_empty()).then(|| format!("{:<10}{}", "", times.join("   "))));
    }
    if let Some(Verifier { missing, repeated, corrupt, .. }) = verifier {
        document.insert(
            "verified".to_owned(),
            json!({"missing": missing, "repeated": repeated, "corrupt": corrupt}),
        );
        lines.push(format!("verified  {missing} missing, {repeated} repeated, {corrupt} corrupt or from another program"));
    }
    if output.is_json() {
        print_json(&document.into())?
    } else {
        print_text(&lines.join("\n"))?
    }
    match verifier.map(|verifier| verifier.missing + verifier.repeated + verifier.corrupt) {
        Some(1..) => Err(CliError::reported(EXIT_UNHEALTHY)),
        _ => Ok(()),
    }
}
