//! The syncs that are running, and the time that finished ones took.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::clock;

/// A shard may need this long for one step. Further time counts like that of an unfinished sync.
const STEP_MAX: Duration = Duration::from_secs(1);

/// Any thread can read it while the threads that sync are blocked.
#[derive(Debug, Default)]
pub struct Syncs(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// When each running sync began, oldest first. At most one for each thread.
    running: Vec<Instant>,
    finished: FinishedSyncs,
    /// The last tick of each shard.
    ticked_at: BTreeMap<usize, Instant>,
}

/// All syncs that have finished since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FinishedSyncs {
    pub count: u64,
    pub duration: Duration,
}

impl Syncs {
    /// Runs and measures code that syncs on the calling thread.
    pub async fn measure<T>(&self, sync: impl FnOnce() -> T) -> (T, Duration) {
        let began = clock::now();
        self.0.lock().running.push(began);
        crate::spawn::disk_latency().await;
        let result = sync();
        let duration = clock::since(began);
        let State { running, finished, .. } = &mut *self.0.lock();
        running
            .remove(running.iter().position(|start| *start == began).expect("it was added above"));
        finished.count += 1;
        finished.duration += duration;
        (result, duration)
    }

    /// The thread of a shard is not blocked. It can be so outside of a sync: in a write, in a page
    /// fault, or while it waits for a file descriptor.
    pub fn on_shard_tick(&self, shard: usize) {
        let now = clock::now();
        self.0.lock().ticked_at.insert(shard, now);
    }

    /// The age of the oldest sync that is running, or for how long a shard has been blocked. Zero
    /// if neither is the case.
    #[must_use]
    pub fn unfinished(&self) -> Duration {
        let now = clock::now();
        let State { running, ticked_at, .. } = &*self.0.lock();
        let blocked = ticked_at.values().map(|at| *at + STEP_MAX);
        let oldest = running.first().copied().into_iter().chain(blocked).min();
        oldest.map_or(Duration::ZERO, |since| now.saturating_duration_since(since))
    }

    #[must_use]
    pub fn finished(&self) -> FinishedSyncs {
        self.0.lock().finished
    }
}
