//! Takes the cuts that backups store, while this broker is the controller.
//!
//! 1. The leaders of the offsets topic upload their records. The resulting pointers are the offsets of the cut.
//! 2. All leaders upload the records that they have.
//! 3. The controller commits the cut. Backups have its offsets until the next one is complete.
//!
//! A consumer commits an offset after its results are acknowledged. So the second step uploads the results of all
//! input that the offsets of the first step skip. A new controller begins a new cut.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use varve_cluster::metadata_log::MetadataHandle;
use varve_controller::{BeginCut, ChangeError, CompleteCut, RequestUploads};
use varve_metadata::record::Cut;
use varve_metadata::topic_config::REMOTE_UPLOAD_INTERVAL;
use varve_metadata::{CONSUMER_OFFSETS, MetadataImage, TopicImage};
use varve_protocol::condition::Condition;
use varve_protocol::messages::commit_remote_logs::CompletedUpload;
use varve_protocol::vocabulary::{MonotonicMs, TopicIdPartition};
use varve_runtime::clock;

use crate::broker::Broker;
use crate::remote::Tier;

const TICK: Duration = Duration::from_millis(100);
/// A cut is reported as late only when it has run for this long, whatever the upload interval is.
const LATE_MS_MIN: i64 = 60_000;
/// The losses of records that health names. The logs of the leaders have all.
const LOSSES_MAX: usize = 100;

/// What the controller knows about the running cut.
#[derive(Debug, Default)]
pub(crate) struct Cuts {
    /// Held for one pass over the partitions.
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The controller takes cuts without a pause until one has this number.
    wanted: u64,
    /// The partitions that the running cut waits for, and the request that each must complete.
    pending: BTreeMap<TopicIdPartition, u64>,
    /// The highest request that each leader has reported since the cut began. A report can precede its entry in `pending`.
    completed: BTreeMap<TopicIdPartition, u64>,
    running_since: Option<MonotonicMs>,
}

impl Cuts {
    pub(crate) fn want(&self, number: u64) {
        let wanted = &mut self.state.lock().wanted;
        *wanted = number.max(*wanted);
    }

    pub(crate) fn on_completed(&self, uploads: &[CompletedUpload]) {
        let state = &mut *self.state.lock();
        for upload in uploads.iter().filter(|_| state.running_since.is_some()) {
            let name = TopicIdPartition { topic_id: upload.topic_id, partition: upload.partition };
            let known = state.completed.entry(name).or_default();
            *known = upload.request.max(*known);
        }
    }

    /// The partitions that the running cut waits for.
    pub(crate) fn pending(&self) -> Vec<TopicIdPartition> {
        self.state.lock().pending.keys().copied().collect()
    }

    /// On the controller: the topics that backups leave out, the partitions that hold them back, and lost records.
    pub(crate) fn conditions(&self, metadata: &MetadataHandle) -> Vec<Condition> {
        let image = metadata.committed();
        if !metadata.is_controller() || image.bucket().owned_url.is_empty() {
            return Vec::new();
        }
        // The offsets topic gets its setting with the next backup or cut.
        let has_records =
            |topic: &TopicImage| !topic.is_internal || is_offsets_topic_configured(topic);
        let mut left_out = image
            .topics()
            .filter(|topic| has_records(topic) && !image.is_uploaded(topic, metadata.fixed()));
        let first = left_out.next().map(|topic| topic.name.to_string());
        let other_count = left_out.count() as u64;
        let left_out = first.map(|topic| Condition::NotBackedUp { topic, other_count });
        let lost = image.bucket().held.iter().filter_map(|backup| {
            Some(Condition::LostRecordsInBackup {
                topic: image.topic_by_id(backup.topic_id)?.name.to_string(),
                partition: backup.partition,
                number: backup.number,
            })
        });
        left_out
            .into_iter()
            .chain(self.delay(metadata, &image))
            .chain(lost.take(LOSSES_MAX))
            .collect()
    }

    /// On the controller: how long the running cut has been due. `None` unless it is a whole interval late.
    pub(crate) fn late_ms(&self, metadata: &MetadataHandle) -> Option<i64> {
        let image = metadata.committed();
        let running_ms = clock::monotonic() - self.state.lock().running_since?;
        let interval_ms = metadata.layers(&image).broker_integer(REMOTE_UPLOAD_INTERVAL);
        // Earlier controllers may have waited too.
        let late_ms = match image.bucket().cut.began_at.0 {
            0 => running_ms,
            began_at => running_ms.max(metadata.now().wall.0 - began_at - interval_ms),
        };
        (running_ms >= LATE_MS_MIN && late_ms >= interval_ms).then_some(late_ms)
    }

    fn delay(&self, metadata: &MetadataHandle, image: &MetadataImage) -> Option<Condition> {
        let late_ms = self.late_ms(metadata)?;
        let state = self.state.lock();
        let first = state.pending.keys().next()?;
        let topic = image.stored_topic(first.topic_id)?;
        Some(Condition::BackupHeldBack {
            topic: topic.name.to_string(),
            partition: first.partition,
            other_count: state.pending.len() as u64 - 1,
            late_ms,
            deleted_by: topic.deleted_by.map_or(0, |operation| operation.0),
        })
    }

    fn reset(&self, running_since: Option<MonotonicMs>) {
        let state = &mut *self.state.lock();
        *state = State { wanted: state.wanted, running_since, ..State::default() };
    }
}

fn is_offsets_topic_configured(topic: &TopicImage) -> bool {
    &*topic.name == CONSUMER_OFFSETS
        && topic.configs.contains_key(varve_metadata::topic_config::REMOTE_ENABLE)
}

pub(super) async fn run(broker: &Broker, tier: &Tier) {
    let cuts = &broker.remote.cuts;
    loop {
        cuts.reset(None);
        tokio::time::sleep(TICK).await;
        let image = broker.metadata.committed();
        if !broker.metadata.is_controller() || image.bucket().usable_url() != Some(&tier.url) {
            continue;
        }
        let last = &image.bucket().cut;
        let interval_ms = broker.metadata.layers(&image).broker_integer(REMOTE_UPLOAD_INTERVAL);
        let is_recent =
            (0..interval_ms).contains(&(broker.metadata.now().wall.0 - last.began_at.0));
        if is_recent && cuts.state.lock().wanted <= last.number {
            continue;
        }
        cuts.reset(Some(clock::monotonic()));
        if let Err(error) = take_cut(broker, tier).await {
            tracing::debug!(%error, "failed to complete a cut");
        }
    }
}

async fn take_cut(broker: &Broker, tier: &Tier) -> Result<(), ChangeError> {
    let metadata = &broker.metadata;
    let term = metadata.quorum_status().role.term;
    let began_at = metadata.now().wall;
    let image = metadata.submit(BeginCut { url: tier.url.clone() }).await?;
    let number = image.bucket().begun_cut;
    wait_for_uploads(broker, &image, term, |topic| &*topic.name == CONSUMER_OFFSETS).await?;
    let image = metadata.submit(RequestUploads).await?;
    wait_for_uploads(broker, &image, term, |topic| !topic.is_internal).await?;
    metadata.submit(CompleteCut(Cut { number, began_at, offsets: image.offset_pointers() })).await
}

/// Waits until the leaders of some topics have completed the request in `requested`. An excluded topic does not count.
/// A deleted one counts while it has a leader, because an undo can bring it back.
async fn wait_for_uploads(
    broker: &Broker,
    requested: &MetadataImage,
    term: u64,
    is_wanted: fn(&TopicImage) -> bool,
) -> Result<(), ChangeError> {
    let metadata = &broker.metadata;
    let state = &broker.remote.cuts.state;
    let mut pending = BTreeMap::new();
    for topic in requested.stored_topics().filter(|topic| is_wanted(topic)) {
        let request = requested.bucket().upload_request(topic);
        pending.extend(topic.topic_id_partitions().map(|name| (name, request)));
    }
    state.lock().pending = pending;
    loop {
        // Another controller may have received some reports.
        if !metadata.is_controller() || metadata.quorum_status().role.term != term {
            return Err(ChangeError::NotController);
        }
        let image = metadata.committed();
        let count = {
            let State { pending, completed, .. } = &mut *state.lock();
            let mut is_uploaded = BTreeMap::new();
            pending.retain(|name, request| {
                let topic = image.stored_topic(name.topic_id);
                let is_awaited = |topic: &TopicImage| {
                    topic.deleted_by.is_none()
                        || topic.partition(name.partition).is_some_and(|own| own.leader.is_some())
                };
                completed.get(name).is_none_or(|known| known < request)
                    && topic.is_some_and(|topic| is_awaited(topic))
                    && *is_uploaded.entry(name.topic_id).or_insert_with(|| {
                        topic.is_some_and(|topic| image.is_uploaded(topic, metadata.fixed()))
                    })
            });
            pending.len()
        };
        if count == 0 {
            return Ok(());
        }
        // A pass over many partitions is repeated less often.
        tokio::time::sleep(TICK * u32::try_from(1 + count / 2_000).unwrap_or(u32::MAX)).await;
    }
}
