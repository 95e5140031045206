//! Watches the free disk space of the data directory. A [`SpaceGuard`](varve_storage::SpaceGuard)
//! decides whether the broker accepts records. This task logs changes, updates the vitals, and
//! retries the creation of logs once there is space again. It also logs when the disk waits for file
//! descriptors, and runs the [`SetAsideMonitor`], which can free space.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use varve_runtime::vitals::{SpaceLevel, low_inodes, low_space_bytes};
use varve_runtime::{clock, spawn};
use varve_storage::{AnyDisk, AppendOrigin, Disk, DiskSpace};

use super::set_aside::SetAsideMonitor;
use crate::broker::Broker;

/// The interval of the measurements. It limits how long producers are rejected after space was
/// freed.
const MEASURE_INTERVAL: Duration = Duration::from_millis(500);

/// Watches the free space until the broker shuts down.
pub(super) async fn monitor_disk_space(
    broker: Arc<Broker>,
    disk: AnyDisk,
    mut stopped: watch::Receiver<bool>,
) {
    let free_bytes_min = broker.config.storage.free_bytes_min.0;
    let mut is_low = false;
    let mut has_failed = false;
    let mut descriptor_waits = 0;
    let mut was_waiting = false;
    let mut set_aside = SetAsideMonitor::new(broker.config.storage.set_aside_retention_ms.0);
    loop {
        let count = disk.descriptor_wait_count();
        let is_waiting = std::mem::replace(&mut descriptor_waits, count) != count;
        if is_waiting && !was_waiting {
            tracing::warn!(
                "ran out of file descriptors, writes wait until some are free; raise the limit \
                 (ulimit -n, LimitNOFILE=, fs.file-max)"
            );
        }
        was_waiting = is_waiting;
        let measured;
        (set_aside, measured) = {
            let disk = disk.clone();
            let vitals = Arc::clone(&broker.vitals);
            let image = broker.metadata.image();
            spawn::blocking(move || {
                set_aside.check(&disk, &image, &vitals, clock::wall());
                (set_aside, disk.space_guard().measure(&disk))
            })
            .await
        };
        match measured {
            Ok(space) => {
                has_failed = false;
                let rejects = disk.space_guard().refuses(AppendOrigin::Client);
                let is_exhausted = disk.space_guard().failed_probes() > 0;
                let level = space_level(space, free_bytes_min, rejects);
                broker.vitals.on_space_measured(space, level, is_exhausted);
                let free_bytes = space.free_bytes;
                if is_exhausted && !is_low {
                    tracing::warn!(
                        "writes failed for lack of space although the file system reports free \
                         space, rejecting records; check quotas and inodes (df -i), delete topics \
                         or records, or lower retention"
                    );
                } else if rejects && !is_low {
                    tracing::warn!(
                        free_bytes,
                        free_bytes_min,
                        "disk space low, rejecting records; delete topics or records, or lower \
                         retention"
                    );
                } else if is_low && !rejects {
                    tracing::info!(free_bytes, "disk space available again, accepting records");
                    broker.metadata.retry_logs();
                }
                is_low = rejects;
            }
            Err(error) if !has_failed => {
                has_failed = true;
                tracing::warn!(%error, "failed to read free disk space");
            }
            Err(_) => {}
        }
        tokio::select! {
            biased;
            _ = stopped.wait_for(|stopped| *stopped) => return,
            () = tokio::time::sleep(MEASURE_INTERVAL) => {}
        }
    }
}

fn space_level(space: DiskSpace, free_bytes_min: u64, rejects: bool) -> SpaceLevel {
    let is_low = space.free_bytes < low_space_bytes(space, free_bytes_min)
        || space.inodes.is_some_and(|inodes| inodes.free < low_inodes(inodes));
    match (rejects, is_low) {
        (true, _) => SpaceLevel::Full,
        (false, true) => SpaceLevel::Low,
        (false, false) => SpaceLevel::Enough,
    }
}

#[cfg(test)]
mod tests {
    use varve_storage::Inodes;

    use super::*;

    #[test]
    fn a_disk_that_fills_raises_an_alert() {
        const GIB: u64 = 1 << 30;
        let alert = |free_bytes, total_bytes, rejects| {
            space_level(DiskSpace { free_bytes, total_bytes, inodes: None }, GIB / 16, rejects)
        };
        assert_eq!(alert(100 * GIB, 1_000 * GIB, false), SpaceLevel::Enough);
        assert_eq!(alert(40 * GIB, 1_000 * GIB, false), SpaceLevel::Low);
        assert_eq!(alert(GIB / 8, GIB, false), SpaceLevel::Enough);
        assert_eq!(alert(GIB / 9, GIB, false), SpaceLevel::Low);
        assert_eq!(alert(GIB / 20, GIB, true), SpaceLevel::Full);
        let inodes = Some(Inodes { free: 4, total: 100 });
        let space = DiskSpace { free_bytes: GIB, total_bytes: GIB, inodes };
        assert_eq!(space_level(space, 0, false), SpaceLevel::Low);
    }
}
