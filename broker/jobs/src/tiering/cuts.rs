//! Takes the cuts that backups store.
//!
//! 1. The leaders of the offsets topic upload their records. The resulting pointers are the offsets of the cut.
//! 2. All leaders upload the records that they have.
//! 3. The controller commits the cut. Backups have its offsets until the next one is complete.
//!
//! A new controller begins a new cut, because its predecessor may have received some reports.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use varve_controller::{BeginCut, ChangeError, CompleteCut, RequestUploads};
use varve_metadata::record::Cut;
use varve_metadata::{CONSUMER_OFFSETS, MetadataImage, TopicImage};
use varve_protocol::vocabulary::TopicIdPartition;
use varve_runtime::clock;
use varve_tier::schedule::{CutStage, Schedule};

use super::scope::{OpenBucket, SharedSchedule};
use crate::failures::Failure;
use crate::runner::{Controller, Job, Progress};

/// Each further such number of awaited partitions adds an interval between two steps.
const PARTITIONS_PER_INTERVAL: usize = 2_000;

pub(crate) struct TakeCuts {
    bucket: Arc<OpenBucket>,
    schedule: SharedSchedule,
}

impl Job for TakeCuts {
    type Scope = OpenBucket;
    type Place = Controller;
    const ACTIVITY: &'static str = "choose the offsets of groups for a backup";
    const INTERVAL: Duration = Duration::from_millis(100);

    fn start(bucket: Arc<OpenBucket>, _: Controller) -> Self {
        let schedule = bucket.tiering.schedule();
        // A full disk interrupts a controller within its term, also in the middle of a step.
        schedule.change(Schedule::end_cut);
        Self { schedule, bucket }
    }

    /// A cut that waits is no failure. The leaders report failed uploads, and a tenant's open transaction
    /// can hold it back.
    async fn step(&mut self) -> Result<Progress, Failure> {
        let advanced = self.advance().await;
        if advanced.is_err() {
            self.schedule.change(Schedule::end_cut);
        }
        advanced.map_err(Failure::of_cluster)
    }

    async fn until_due(&mut self) {
        let count = self.schedule.read(Schedule::awaited_uploads).len();
        let intervals = u32::try_from(1 + count / PARTITIONS_PER_INTERVAL).unwrap_or(u32::MAX);
        tokio::time::sleep(Self::INTERVAL * intervals).await;
    }
}

impl TakeCuts {
    async fn advance(&self) -> Result<Progress, ChangeError> {
        let OpenBucket { tiering, tier, .. } = &*self.bucket;
        let metadata = &tiering.metadata;
        let image = metadata.committed();
        let facts = tiering.facts(&image, &tier.url);
        if self.schedule.change(|schedule| schedule.begin_cut(&facts, clock::monotonic())) {
            let requested = metadata.submit(BeginCut { url: tier.url.clone() }).await?;
            let stage =
                CutStage::Offsets { number: requested.bucket().begun_cut, began_at: facts.now };
            self.await_uploads(stage, &requested, |topic| &*topic.name == CONSUMER_OFFSETS);
            return Ok(Progress::Made);
        }
        match self.poll(&image) {
            None => return Ok(Progress::Idle),
            Some(CutStage::Offsets { number, began_at }) => {
                let requested = metadata.submit(RequestUploads).await?;
                let cut = Cut { number, began_at, offsets: requested.offset_pointers() };
                self.await_uploads(CutStage::Records(cut), &requested, |topic| !topic.is_internal);
            }
            Some(CutStage::Records(cut)) => {
                metadata.submit(CompleteCut(cut)).await?;
                self.schedule.change(Schedule::end_cut);
                return Ok(Progress::Idle);
            }
        }
        Ok(Progress::Made)
    }

    fn await_uploads(
        &self,
        stage: CutStage,
        requested: &MetadataImage,
        is_wanted: fn(&TopicImage) -> bool,
    ) {
        let mut pending = BTreeMap::new();
        for topic in requested.stored_topics().filter(|topic| is_wanted(topic)) {
            let request = requested.bucket().upload_request(topic);
            pending.extend(topic.topic_id_partitions().map(|name| (name, request)));
        }
        self.schedule.change(|schedule| schedule.on_cut_stage(stage, pending));
    }

    /// An excluded topic does not count. A deleted one counts while it has a leader, because an undo can
    /// bring it back.
    fn poll(&self, image: &MetadataImage) -> Option<CutStage> {
        let fixed = self.bucket.tiering.metadata.fixed();
        let mut is_uploaded = BTreeMap::new();
        let is_awaited = |name: &TopicIdPartition| {
            let Some(topic) = image.stored_topic(name.topic_id) else { return false };
            let has_leader =
                topic.partition(name.partition).is_some_and(|own| own.leader.is_some());
            (topic.deleted_by.is_none() || has_leader)
                && *is_uploaded.entry(topic.id).or_insert_with(|| image.is_uploaded(topic, fixed))
        };
        self.schedule.change(|schedule| schedule.poll_cut(is_awaited))
    }
}
