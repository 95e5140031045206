//! Measures a consumer that starts far behind, while a producer continues at half load.

use std::fs::{self, File};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use crate::brokers::Brokers;
use rustix::fs::{Advice, fadvise};

use super::load::{self, Produce};
use super::report::Figure;
use crate::Failure;

/// Records of 1 KiB that are stored before the consumer starts.
const BACKLOG_RECORDS: u64 = 3_000_000;
/// The maximum time for producing the backlog.
const BACKLOG_SECONDS: u64 = 600;

/// Stores records, removes them from the page cache, and measures the producer with and without a
/// consumer that reads them. The producer sends `rate` records per second. The default is half of
/// the rate at which the records were stored.
pub(crate) fn measure(
    brokers: &dyn Brokers,
    backlog: &Produce<'_>,
    rate: Option<u64>,
    pause: Duration,
) -> Result<Vec<Figure>, Failure> {
    let (records_max, seconds) = (BACKLOG_RECORDS, BACKLOG_SECONDS);
    let stored = load::produce(&Produce { records_max, seconds, ..backlog.clone() })?;
    evict(brokers.folder())?;
    // The disk may still be busy with these records.
    thread::sleep(pause);
    let rate = rate.unwrap_or((stored.records as f64 / stored.seconds / 2.0) as u64);
    let load = (rate * backlog.record_bytes as u64) as f64 / 1e6;
    let at_a_rate = Produce {
        rate: Some(rate),
        idempotent: false,
        unmeasured_seconds: 5,
        seconds: 5 + backlog.seconds,
        ..backlog.clone()
    };
    let mut alone = load::produce(&at_a_rate)?;
    // Latencies count only while the consumer runs. Otherwise a fast consumer would hide its effect.
    let has_consumed = AtomicBool::new(false);
    let at_a_rate = Produce { stop: Some(&has_consumed), ..at_a_rate };
    let (mut beside, consumed) = thread::scope(|scope| {
        let producer = scope.spawn(|| load::produce(&at_a_rate).map_err(|error| error.to_string()));
        thread::sleep(Duration::from_secs(at_a_rate.unmeasured_seconds));
        let consumed = load::consume_as(backlog, stored.records, || !producer.is_finished());
        has_consumed.store(true, Ordering::Relaxed);
        let produced = producer.join().expect("the producer does not panic");
        Ok::<_, Failure>((produced?, consumed?))
    })?;
    let p99 = |outcome: &mut load::Outcome| {
        outcome.latencies.percentile_ms(0.99).ok_or("no latency was measured")
    };
    let (alone, beside) = (p99(&mut alone)?, p99(&mut beside)?);
    let speed = consumed.megabytes_per_second();
    eprintln!("  {speed:.0} MB/s consumed, p99 {beside:.1} ms, {alone:.1} ms without the consumer");
    Ok(vec![
        Figure::higher("half load: produce", "MB/s", load),
        Figure::lower("half load: p99", "ms", alone),
        Figure::higher("half load and a consumer that catches up: consume", "MB/s", speed),
        Figure::lower("half load and a consumer that catches up: p99", "ms", beside),
    ])
}

/// Removes all files below `folder` from the page cache, as if they had not been read for a long
/// time.
pub(crate) fn evict(folder: &Path) -> Result<(), Failure> {
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if path.is_dir() {
            evict(&path)?;
        } else if let Ok(file) = File::open(&path) {
            // The kernel only removes pages that are on the disk. A broker may delete files at any time.
            file.sync_data()?;
            fadvise(&file, 0, None, Advice::DontNeed)?;
        }
    }
    Ok(())
}
