//! Renews the mark that keeps a restore from taking the bucket over. `varve_tier::ownership` explains it.

use std::sync::Arc;
use std::time::Duration;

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
        self.bucket.tier.store.renew_mark(image.cluster_id()).await.map_err(Failure::of_cluster)?;
        self.has_renewed = true;
        Ok(Progress::Idle)
    }

    async fn until_due(&mut self) {
        let interval = self.bucket.tiering.remote.limits.mark_interval;
        tokio::time::sleep(if self.has_renewed { interval } else { Self::INTERVAL }).await;
    }
}
