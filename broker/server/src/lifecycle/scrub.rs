//! Reads all records in the background, to detect corruption while other replicas still have intact
//! copies.
//!
//! The scrubber reads one partition after another, in small pieces and at a limited rate. It
//! reports corruption in the same way as a fetch request that finds it.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use varve_partition::shard::PartitionHandle;
use varve_runtime::{clock, spawn};
use varve_storage::ReadError;

use crate::broker::Broker;

/// The bytes per read. A small size, so that no flush is delayed for long.
const PIECE_BYTES: usize = 256 << 10;

/// Scrubs until the broker shuts down.
pub(super) async fn scrub(broker: Arc<Broker>, mut stopped: watch::Receiver<bool>) {
    let rate = broker.config.storage.scrub_bytes_per_second.0;
    if rate == 0 {
        return;
    }
    let interval = Duration::from_millis(broker.config.storage.scrub_interval_ms.0);
    let scrubbing = async {
        loop {
            let began = clock::now();
            for partition in broker.partitions.all() {
                scrub_one(&partition, rate).await;
            }
            tokio::time::sleep(interval.saturating_sub(clock::since(began)).max(PAUSE_MIN)).await;
        }
    };
    tokio::select! {
        biased;
        _ = stopped.wait_for(|stopped| *stopped) => {}
        () = scrubbing => {}
    }
}

/// The minimum pause between two passes over all partitions, even if the interval is shorter.
const PAUSE_MIN: Duration = Duration::from_secs(1);

/// Reads the current content of one log. A repair reads the rest of a damaged segment itself.
async fn scrub_one(partition: &PartitionHandle, rate: u64) {
    let mut from = partition.log_start();
    let end = partition.log_end();
    while from < end {
        let reader = partition.reader().clone();
        let name = partition.partition();
        let job = move || reader.scrub(from, PIECE_BYTES);
        let len = match spawn::blocking(move || ReadError::catch_panic(name, job)).await {
            Ok(Some((next, len))) => {
                from = next;
                len
            }
            Ok(None) => return,
            Err(error) => {
                partition.report(&error);
                if error.is_unexpected() {
                    tracing::warn!(partition = %name, %error, "failed to scrub a log, skipping it");
                }
                let ReadError::Corrupt(corruption) = error else { return };
                from = partition.reader().segment_end(from.max(corruption.segment)).max(from + 1);
                PIECE_BYTES
            }
        };
        let took = Duration::from_secs(1).mul_f64(len as f64 / rate as f64);
        tokio::time::sleep(took).await;
    }
}
