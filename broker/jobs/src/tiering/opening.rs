//! Opens the bucket of the cluster, and starts its jobs.

use std::sync::Arc;
use std::time::Duration;

use varve_tier::schedule::Schedule;

use super::scope::{OpenBucket, Tiering};
use crate::failures::Failure;
use crate::runner::{EachBroker, Job, Progress, Running};

pub(crate) struct Open {
    tiering: Arc<Tiering>,
    /// The entry of the metadata that the last step has seen.
    seen: Option<u64>,
    /// The URL, and its jobs.
    running: Option<(String, Running)>,
}

impl Job for Open {
    type Scope = Tiering;
    type Place = EachBroker;
    const ACTIVITY: &'static str = "open the bucket";
    const INTERVAL: Duration = Duration::from_millis(500);

    fn start(tiering: Arc<Tiering>, _: EachBroker) -> Self {
        Self { tiering, seen: None, running: None }
    }

    async fn step(&mut self) -> Result<Progress, Failure> {
        let tiering = &self.tiering;
        self.seen = Some(tiering.metadata.applied_index());
        let url = tiering.remote.url();
        if self.running.take_if(|(known, _)| url.as_ref() != Some(known)).is_some() {
            tiering.schedule().change(Schedule::on_bucket_replaced);
        }
        if self.running.is_none()
            && let Some(tier) =
                tiering.remote.open_own().transpose().map_err(Failure::of_cluster)?
        {
            let bucket = Arc::new(OpenBucket::new(Arc::clone(tiering), Arc::clone(&tier)));
            self.running = Some((tier.url.clone(), tiering.runner.start(&bucket, tier.executor())));
        }
        Ok(Progress::Idle)
    }

    async fn until_due(&mut self) {
        match (self.seen, self.running.is_some()) {
            (None, _) => {}
            (Some(index), false) => self.tiering.metadata.wait_applied_change(index).await,
            (Some(_), true) => tokio::time::sleep(Self::INTERVAL).await,
        }
    }
}
