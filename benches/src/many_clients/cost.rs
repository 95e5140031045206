//! The cost of clients, and how it grows with their number.

use std::fmt;
use std::time::Duration;

/// The cost of one client may be this many times higher with more clients.
const GROWTH_MAX: f64 = 2.0;
/// How much the totals of [`Cost::totals`] vary between runs, in the same order and units.
const NOISE: [f64; 4] = [200_000.0, 50_000.0, 8_192.0, 5_000.0];

/// What clients cost all brokers of a cluster together.
#[derive(Clone, Debug)]
pub(super) struct Cost {
    /// The number of connections, groups or members.
    pub(super) count: u32,
    /// From the start of the first client until all of them are served.
    pub(super) started_in: Duration,
    /// The processor time of the brokers until all clients are served.
    pub(super) start_cpu: Duration,
    /// The increase of the brokers' memory because of the clients, in bytes. Memory that belongs to
    /// files is not included.
    pub(super) memory_bytes: u64,
    /// The idle period before the clients started.
    pub(super) without_clients: IdleUsage,
    /// The idle period with all clients.
    pub(super) with_clients: IdleUsage,
    /// From the start of closing one member until the others have all partitions. `None` unless
    /// the clients are members of one group.
    pub(super) reassigned_in: Option<Duration>,
}

/// The brokers during an idle period.
#[derive(Clone, Copy, Debug)]
pub(super) struct IdleUsage {
    /// The processor time of all brokers, as a share of one core.
    pub(super) cpu_share: f64,
    /// What the producer received, if there was one.
    pub(super) acknowledgements: Option<Acknowledgements>,
}

/// The acknowledgements that a producer received for its batches.
#[derive(Clone, Copy, Debug)]
pub(super) struct Acknowledgements {
    /// The number of acknowledged batches.
    pub(super) count: u32,
    /// The median of the latencies.
    pub(super) p50: Duration,
    /// The 99th percentile of the latencies.
    pub(super) p99: Duration,
}

/// The cost of one client in two measurements.
#[derive(Clone, Copy, Debug)]
pub(super) struct Growth {
    /// The quantity, with its unit.
    pub(super) quantity: &'static str,
    /// The cost of one client with fewer clients.
    pub(super) with_fewer: f64,
    /// The cost of one client with more clients.
    pub(super) with_more: f64,
    /// Whether the total cost grows at most linearly, apart from noise.
    pub(super) is_linear: bool,
}

impl Cost {
    /// Compares the cost of one client with that in a measurement with fewer clients.
    pub(super) fn growth_from(&self, fewer: &Cost) -> Vec<Growth> {
        let (fewer_count, count) = (f64::from(fewer.count), f64::from(self.count));
        let totals = fewer.totals().into_iter().zip(self.totals()).zip(NOISE);
        let growth = totals.map(|(((quantity, fewer_total), (_, total)), noise)| {
            let (with_fewer, with_more) = (fewer_total / fewer_count, total / count);
            // Noise changes the cost of one client most when there are few of them.
            let with_more_max = with_fewer * GROWTH_MAX + noise / fewer_count;
            Growth { quantity, with_fewer, with_more, is_linear: with_more <= with_more_max }
        });
        growth.collect()
    }

    /// The quantities that are compared, each with its total for all clients.
    fn totals(&self) -> [(&'static str, f64); 4] {
        let idle_share = (self.with_clients.cpu_share - self.without_clients.cpu_share).max(0.0);
        // While the clients start, half of them on average already cause their usual traffic.
        let traffic_cpu = self.started_in.mul_f64(idle_share / 2.0);
        let start_cpu = self.start_cpu.saturating_sub(traffic_cpu);
        [
            ("time until served, µs", self.started_in.as_secs_f64() * 1e6),
            ("processor time until served, µs", start_cpu.as_secs_f64() * 1e6),
            ("memory, KiB", self.memory_bytes as f64 / 1024.0),
            ("processor time while idle, µs/s", idle_share * 1e6),
        ]
    }
}

impl fmt::Display for Cost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let memory_kib = self.memory_bytes as f64 / 1024.0 / f64::from(self.count);
        writeln!(f, "  all served in {:.2?}", self.started_in)?;
        writeln!(f, "  processor time until then: {:.2?}", self.start_cpu)?;
        writeln!(f, "  memory: {memory_kib:.1} KiB each")?;
        writeln!(f, "  idle: {}", self.with_clients)?;
        write!(f, "  idle without them: {}", self.without_clients)?;
        if let Some(reassigned_in) = self.reassigned_in {
            write!(f, "\n  all partitions assigned {reassigned_in:.2?} after one member closed")?;
        }
        Ok(())
    }
}

impl fmt::Display for IdleUsage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.2} % of one core", self.cpu_share * 100.0)?;
        if let Some(Acknowledgements { count, p50, p99 }) = self.acknowledgements {
            write!(f, ", {count} acknowledgements with p50 {p50:.2?} and p99 {p99:.2?}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cost(count: u32, start_ms: u64, memory_mib: u64) -> Cost {
        let idle = IdleUsage { cpu_share: 0.01, acknowledgements: None };
        Cost {
            count,
            started_in: Duration::from_millis(start_ms),
            start_cpu: Duration::ZERO,
            memory_bytes: memory_mib << 20,
            without_clients: idle,
            with_clients: idle,
            reassigned_in: None,
        }
    }

    #[track_caller]
    fn check(more: &Cost, expected: [bool; 4]) {
        let growth = more.growth_from(&cost(1_000, 1_000, 20));
        let found: Vec<bool> = growth.iter().map(|growth| growth.is_linear).collect();
        assert_eq!(found, expected, "{growth:?}");
    }

    #[test]
    fn only_growth_faster_than_linear_is_reported() {
        check(&cost(5_000, 5_000, 100), [true; 4]);
        check(&cost(5_000, 25_000, 100), [false, true, true, true]);
        check(&cost(5_000, 5_000, 500), [true, true, false, true]);
    }
}
