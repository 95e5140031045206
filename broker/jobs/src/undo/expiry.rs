//! Drops the operations whose time has passed, and the erasures that all brokers have completed.

use std::sync::Arc;
use std::time::Duration;

use varve_controller::{CompleteErasures, ExpireOperations};

use super::scope::Undo;
use crate::failures::Failure;
use crate::runner::{Controller, Job, Progress};

pub(crate) struct Expire(Arc<Undo>);

impl Job for Expire {
    type Scope = Undo;
    type Place = Controller;
    const ACTIVITY: &'static str = "end the operations whose time for an undo has passed";
    const INTERVAL: Duration = Duration::from_millis(500);

    fn start(undo: Arc<Undo>, _: Controller) -> Self {
        Self(undo)
    }

    async fn step(&mut self) -> Result<Progress, Failure> {
        let Undo { metadata, cleanup, .. } = &*self.0;
        let image = metadata.committed();
        if !cleanup.is_allowed(&image) {
            return Ok(Progress::Paused);
        }
        if CompleteErasures::is_due(&image, metadata.fixed()) {
            metadata.submit(CompleteErasures).await.map_err(Failure::of_cluster)?;
        }
        if !metadata.allows_expiry() {
            return Ok(Progress::Paused);
        }
        if ExpireOperations::is_due(&image, metadata.fixed(), metadata.now().wall) {
            metadata.submit(ExpireOperations).await.map_err(Failure::of_cluster)?;
        }
        Ok(Progress::Idle)
    }
}
