//! Decides when brokers are warm, from the processor time of their JIT compiler threads.
//!
//! A fixed time is not enough: three JVMs on two cores can compile for over ten minutes.

use std::time::{Duration, Instant};

use super::suite::{Round, Suite};
use crate::Failure;
use crate::brokers::Processes;
use crate::spread::Spread;

/// The most that the compiler threads of warm brokers use of the brokers' processor time.
const COMPILER_PERCENT_MAX: f64 = 5.0;
/// The compiler works in bursts, so a shorter time can look idle by chance.
const WINDOW: Duration = Duration::from_mins(1);

/// How a warm-up has ended.
pub(super) struct WarmUp {
    duration: Duration,
    /// The share of the compiler threads in the last window.
    compiler_percent: f64,
}

impl WarmUp {
    /// Repeats `test` until the brokers are warm or `limit` has passed, and at least once. varve has
    /// no compiler threads, so it runs for one window.
    pub(super) fn run(
        suite: &mut Suite<'_>,
        test: &str,
        limit: Duration,
    ) -> Result<WarmUp, Failure> {
        let began = Instant::now();
        loop {
            let window_end = limit.min(began.elapsed() + WINDOW);
            let compiler_percent = compiler_percent(&suite.brokers().processes(), || {
                loop {
                    suite.run(test, Round::WarmUp)?;
                    if began.elapsed() >= window_end {
                        return Ok(());
                    }
                }
            })?;
            let warm_up = WarmUp { duration: began.elapsed(), compiler_percent };
            if warm_up.is_complete() || warm_up.duration >= limit {
                return Ok(warm_up);
            }
        }
    }

    fn is_complete(&self) -> bool {
        self.duration >= WINDOW && self.compiler_percent <= COMPILER_PERCENT_MAX
    }

    /// States how warm Kafka was. `rounds` is the share of its compiler in the measured rounds.
    pub(super) fn note(&self, rounds: Spread) -> String {
        let verdict = if !self.is_complete() {
            "KAFKA WAS NOT WARM: the warm-up reached --warm-up-limit, so the figures favour varve"
        } else if rounds.median > 2.0 * COMPILER_PERCENT_MAX {
            "KAFKA WAS NOT WARM: its compiler became busy again, so the figures favour varve"
        } else {
            "Kafka was warm"
        };
        format!(
            "{verdict}. Its compiler threads used {:.2} % of its processor time after {} s of \
             warm-up, and {rounds} % in the measured rounds.",
            self.compiler_percent,
            self.duration.as_secs()
        )
    }
}

/// Runs `work`, and returns the share of the compiler threads in the processor time of `brokers`.
pub(super) fn compiler_percent(
    brokers: &Processes,
    work: impl FnOnce() -> Result<(), Failure>,
) -> Result<f64, Failure> {
    let total_before = brokers.cpu_seconds()?;
    let compiler_before = brokers.compiler_seconds()?;
    work()?;
    let compiler = brokers.compiler_seconds()? - compiler_before;
    if compiler <= 0.0 {
        return Ok(0.0);
    }
    let percent = 100.0 * compiler / (brokers.cpu_seconds()? - total_before);
    eprintln!("  compiler threads: {percent:.1} % of the processor time");
    Ok(percent)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(seconds: u64, compiler_percent: f64, rounds: &[f64], expected: &str) {
        let warm_up = WarmUp { duration: Duration::from_secs(seconds), compiler_percent };
        let note = warm_up.note(Spread::of(rounds.to_vec()).unwrap());
        assert!(note.contains(expected), "{note}");
    }

    #[test]
    fn kafka_is_warm_only_if_its_compiler_stays_nearly_idle() {
        check(300, 4.0, &[3.0, 6.0, 12.0], "Kafka was warm");
        check(300, 4.0, &[3.0, 11.0, 12.0], "became busy again");
        check(1200, 8.0, &[4.0], "reached --warm-up-limit");
        check(20, 1.0, &[4.0], "reached --warm-up-limit");
    }
}
