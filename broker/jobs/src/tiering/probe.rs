//! Reads one byte of the newest backup. Its loss starts the audit that makes replicas keep their records.

use std::sync::Arc;
use std::time::Duration;

use varve_protocol::backoff::Backoff;

use super::scope::{OpenBucket, SharedSchedule};
use crate::failures::Failure;
use crate::runner::{Controller, Job, Progress};

pub(crate) struct Probe {
    bucket: Arc<OpenBucket>,
    schedule: SharedSchedule,
}

impl Job for Probe {
    type Scope = OpenBucket;
    type Place = Controller;
    const ACTIVITY: &'static str = "read the bucket";
    const INTERVAL: Duration = Duration::from_secs(5);
    const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(4));

    fn start(bucket: Arc<OpenBucket>, _: Controller) -> Self {
        Self { schedule: bucket.tiering.schedule(), bucket }
    }

    async fn step(&mut self) -> Result<Progress, Failure> {
        let image = self.bucket.tiering.metadata.committed();
        if !self.bucket.is_usable(&image) {
            return Ok(Progress::Paused);
        }
        let is_missing = self.bucket.tier.store.lacks_backup(image.bucket().newest_backup).await;
        let found = is_missing.as_ref().ok().copied();
        self.schedule.change(|schedule| schedule.on_probed(image.bucket(), found));
        match is_missing.map_err(Failure::of_cluster)? {
            // The next backup shows whether the store has failed.
            true => Ok(Progress::Paused),
            false => Ok(Progress::Idle),
        }
    }
}
