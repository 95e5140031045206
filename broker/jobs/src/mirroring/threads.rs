//! Starts the jobs of each source on a thread of its own, so that it delays neither clients nor other sources.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use varve_runtime::ThreadKind;
use varve_runtime::spawn::Thread;

use super::scope::{Following, Mirroring, SCAN_INTERVAL};
use crate::failures::Failure;
use crate::runner::{EachBroker, Job, Progress, Running};

pub(crate) struct StartSources {
    mirroring: Arc<Mirroring>,
    /// The entry of the metadata that the last step has seen.
    seen: Option<u64>,
    running: BTreeMap<String, (Running, Thread)>,
}

impl Job for StartSources {
    type Scope = Mirroring;
    type Place = EachBroker;
    const ACTIVITY: &'static str = "start the thread of a mirror's source";
    const INTERVAL: Duration = SCAN_INTERVAL;

    fn start(mirroring: Arc<Mirroring>, _: EachBroker) -> Self {
        Self { mirroring, seen: None, running: BTreeMap::new() }
    }

    async fn step(&mut self) -> Result<Progress, Failure> {
        let mirroring = &self.mirroring;
        self.seen = Some(mirroring.metadata.applied_index());
        let image = mirroring.metadata.image();
        let names: BTreeSet<_> = image.mirror_sources().into_iter().collect();
        mirroring.state.source_count.store(names.len(), Ordering::Relaxed);
        self.running.retain(|name, _| names.contains(name.as_str()));
        for name in names {
            if !self.running.contains_key(name) {
                let thread =
                    Thread::start("mirror", ThreadKind::Network).map_err(Failure::of_cluster)?;
                let following = Arc::new(Following::new(Arc::clone(mirroring), name.to_owned()));
                let jobs = mirroring.runner.start(&following, &*thread.executor());
                self.running.insert(name.to_owned(), (jobs, thread));
            }
        }
        Ok(Progress::Idle)
    }

    async fn until_due(&mut self) {
        if let Some(index) = self.seen {
            self.mirroring.metadata.wait_applied_change(index).await;
            tokio::time::sleep(Self::INTERVAL).await;
        }
    }
}
