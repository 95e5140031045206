//! Runs the mirror topics that this broker leads. `varve-mirror` decides, and these tasks perform.
//! docs/internals/mirrors.md explains the design.
//!
//! - `sources`: the files that describe other clusters.
//! - `follow`: one task for each source, which passes partitions between its rounds.
//! - `round`: one exchange with one broker of the source. `led`: a partition in it.
//! - `local_side`: reads the mirror for a verification.
//! - `cuts`: finishes the promotion of a partition.
//! - `starts`: plans new mirrors.
//! - `sync`: the rounds of the controller, which copy `offsets`, `settings` and `acls`, and find `strays`.
//! - `edits`: sends changes to the controller.
//! - `report`: what operators see.

mod acls;
mod cuts;
mod edits;
mod follow;
mod led;
mod local_side;
mod offsets;
mod report;
mod round;
mod settings;
mod sources;
mod starts;
mod strays;
mod sync;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use varve_config::BrokerConfig;
use varve_mirror::{Failure, Lag};
use varve_partition::shard::PartitionHandle;
use varve_protocol::codec::Text;
use varve_protocol::messages::describe_mirrors::{MirrorFailure, MirrorProgress, SyncProgress};
use varve_protocol::vocabulary::{MonotonicMs, Offset, TopicIdPartition};
use varve_runtime::spawn::{self, Thread};
use varve_runtime::{ThreadKind, clock};

pub(crate) use self::offsets::{list_ends, store_copies};
pub(crate) use self::report::{conditions, describe, write_metrics};
pub(crate) use self::sources::Sources;
pub(crate) use self::starts::{Plan, finding, plan_rules, plan_starts};
pub(crate) use self::sync::sync_now;
use crate::broker::Broker;

/// A look for mirrors reads all topics, so changes of the metadata wait this long for the next one.
const SCAN_INTERVAL: Duration = Duration::from_millis(200);

/// What the handlers and the tasks of mirrors share.
#[derive(Debug)]
pub(crate) struct Mirrors {
    pub(crate) sources: Sources,
    /// The partitions that the tasks have. Held for one entry.
    statuses: Mutex<BTreeMap<TopicIdPartition, Status>>,
    /// By source, while this broker is the controller. Held for one entry.
    syncs: Mutex<BTreeMap<String, sync::SyncStatus>>,
    /// Rises whenever a round of offsets that a client has requested may store them. A round holds
    /// the lock from its decision until its edits are applied, so that the next decision sees them.
    requested_rounds: tokio::sync::Mutex<u64>,
    /// The sources that have a thread. They share the memory.
    source_count: AtomicUsize,
}

#[derive(Clone, Debug, Default)]
struct Status {
    lag: Lag,
    /// The time of the first failed attempt, and the last cause.
    failure: Option<(MonotonicMs, Text)>,
    /// The same for the verification.
    unchecked: Option<(MonotonicMs, Text)>,
}

/// Updates a field of [`Status`] after an attempt to do `activity`.
fn note_result(
    known: &mut Option<(MonotonicMs, Text)>,
    activity: &str,
    result: &Result<(), Failure>,
) {
    let since = known.take().map_or_else(clock::monotonic, |(since, _)| since);
    let text = |failure| Text::new(format_args!("failed to {activity}: {failure}"));
    *known = result.as_ref().err().map(|failure| (since, text(failure)));
}

impl Mirrors {
    pub(crate) fn new(sources: Sources) -> Self {
        Self {
            sources,
            statuses: Mutex::default(),
            syncs: Mutex::default(),
            requested_rounds: tokio::sync::Mutex::new(0),
            source_count: AtomicUsize::new(0),
        }
    }

    /// The memory for the fetches from one source. Its verification gets as much again.
    fn bytes_max(&self, config: &BrokerConfig) -> usize {
        config.memory.mirror_bytes_max().as_usize()
            / self.source_count.load(Ordering::Relaxed).max(1)
    }

    /// `None` unless this broker is the controller.
    pub(crate) fn sync_progress(&self, source: &str) -> Option<SyncProgress> {
        Some(self.syncs.lock().get(source)?.progress(clock::monotonic()))
    }

    /// For a partition that this broker leads.
    pub(crate) fn progress(&self, handle: &PartitionHandle) -> MirrorProgress {
        let status = self.statuses.lock().get(&handle.partition()).cloned().unwrap_or_default();
        let end = handle.high_watermark();
        let now = clock::monotonic();
        let failure = status.failure.or(status.unchecked);
        MirrorProgress {
            start: handle.first_offset(),
            end,
            source_end: status.lag.source_end().unwrap_or(Offset(-1)),
            lag_ms: status.lag.complete_at(end).map_or(-1, |at| now - at),
            failure: failure.map(|(since, text)| MirrorFailure { age_ms: now - since, text }),
        }
    }
}

/// Runs until the broker stops. Each source has a thread, so that it delays neither clients nor other sources.
pub(crate) async fn run(broker: Arc<Broker>) {
    let mut running = BTreeMap::new();
    loop {
        let index = broker.metadata.applied_index();
        let names: BTreeSet<_> =
            broker.metadata.image().mirror_sources().into_iter().map(str::to_owned).collect();
        broker.mirrors.source_count.store(names.len(), Ordering::Relaxed);
        running.retain(|name, _| names.contains(name));
        let mut has_failed = false;
        for name in names {
            if running.contains_key(&name) {
                continue;
            }
            match Thread::start("mirror", ThreadKind::Network) {
                Ok(thread) => {
                    let task = follow::run(Arc::clone(&broker), name.clone());
                    running
                        .insert(name, (spawn::run_on(&*thread.executor(), "mirror", task), thread));
                }
                Err(error) => {
                    tracing::error!(source = name, %error, "failed to start the thread of a source");
                    has_failed = true;
                }
            }
        }
        if !has_failed {
            broker.metadata.wait_applied_change(index).await;
        }
        tokio::time::sleep(SCAN_INTERVAL).await;
    }
}
