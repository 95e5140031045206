//! Renews the mark that keeps a restore from taking the bucket over. `varve_tier::ownership` explains it.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;
use varve_tier::Store;
use varve_tier::backups::OwnerError;

use super::scope::OpenBucket;
use crate::failures::Failure;
use crate::runner::{Controller, Job, Progress};

pub(crate) struct RenewMark {
    bucket: Arc<OpenBucket>,
    /// Whether the last step has written the mark.
    has_renewed: bool,
}

impl Job for RenewMark {
    type Scope = OpenBucket;
    type Place = Controller;
    const ACTIVITY: &'static str = "mark the bucket as in use";
    /// Until the first renewal, which an election may have made overdue.
    const INTERVAL: Duration = Duration::from_millis(500);

    fn start(bucket: Arc<OpenBucket>, _: Controller) -> Self {
        Self { bucket, has_renewed: false }
    }

    async fn step(&mut self) -> Result<Progress, Failure> {
        self.has_renewed = false;
        let image = self.bucket.tiering.metadata.committed();
        if !self.bucket.is_usable(&image) {
            return Ok(Progress::Paused);
        }
        let store = &self.bucket.tier.store;
        // Slow reads must not delay the renewal.
        let patience = self.bucket.tiering.remote.limits.mark_interval / 5;
        if timeout(patience, is_taken_over(store, image.cluster_id())).await == Ok(true) {
            // The refusal of that backup ends the uploads, and makes the cluster unhealthy.
            let wanted = image.bucket().sequence + 1;
            self.bucket.tiering.schedule().change(|schedule| schedule.want_backup(wanted));
            return Ok(Progress::Paused);
        }
        store.renew_mark(image.cluster_id()).await.map_err(Failure::of_cluster)?;
        self.has_renewed = true;
        Ok(Progress::Idle)
    }

    async fn until_due(&mut self) {
        let interval = self.bucket.tiering.remote.limits.mark_interval;
        tokio::time::sleep(if self.has_renewed { interval } else { Self::INTERVAL }).await;
    }
}

/// Only a backup proves it, but a mark is cheaper to read.
async fn is_taken_over(store: &Store, own_id: &str) -> bool {
    store.mark_writer().await.is_ok_and(|writer| writer.is_some_and(|writer| writer != own_id))
        && matches!(store.newest_own_backup(own_id).await, Err(OwnerError::OtherCluster(_)))
}
