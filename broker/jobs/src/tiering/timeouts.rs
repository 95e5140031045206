//! Reports requests that get no response. The steps of other jobs retry them for minutes before they fail.

use std::sync::Arc;
use std::time::Duration;

use super::scope::OpenBucket;
use crate::failures::Failure;
use crate::runner::{EachBroker, Job, Progress};

pub(crate) struct WatchTimeouts(Arc<OpenBucket>);

impl Job for WatchTimeouts {
    type Scope = OpenBucket;
    type Place = EachBroker;
    const ACTIVITY: &'static str = "reach the bucket";
    const INTERVAL: Duration = Duration::from_secs(1);

    fn start(bucket: Arc<OpenBucket>, _: EachBroker) -> Self {
        Self(bucket)
    }

    async fn step(&mut self) -> Result<Progress, Failure> {
        match self.0.tier.store.silent_operation() {
            Some(operation) => Err(Failure::of_cluster(format!("each {operation} times out"))),
            None => Ok(Progress::Idle),
        }
    }
}
