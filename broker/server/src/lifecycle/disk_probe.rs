//! Syncs a small file while the logs sync nothing. The broker thus notices a sick disk without
//! clients, and also if the disk blocks the writes that come before a sync.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use varve_runtime::vitals::Vitals;
use varve_storage::{AnyDisk, AppendOrigin, Disk, DiskProbe};

/// The disk is probed after an interval in which no sync has finished.
const PROBE_INTERVAL: Duration = Duration::from_millis(250);

/// Runs until the broker shuts down. It blocks on the disk, so it needs its own thread.
pub(super) async fn probe_disk(
    disk: AnyDisk,
    vitals: Arc<Vitals>,
    mut stopped: watch::Receiver<bool>,
) {
    let syncs = &vitals.syncs;
    let mut probe = DiskProbe::new(disk.clone());
    while !disk.latch().is_closed() {
        let before = syncs.finished();
        tokio::select! {
            biased;
            _ = stopped.wait_for(|stopped| *stopped) => return,
            () = tokio::time::sleep(PROBE_INTERVAL) => {}
        }
        // On a full copy-on-write file system, the sync could fail the directory.
        if syncs.finished() == before
            && !disk.space_guard().refuses(AppendOrigin::Client)
            && let (Err(error), _) = syncs.measure(|| probe.run()).await
        {
            // The shards report a failure of the directory.
            tracing::debug!(%error, "failed to probe the disk");
        }
    }
}
