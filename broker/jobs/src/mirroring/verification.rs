//! Verifies the partitions that have copied gaps, once they have caught up. They take turns.

use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures_util::future::BoxFuture;
use varve_mirror::{Bounds, Comparison, Failure, Page, RemoteSide, Side, Verdict, verify};
use varve_partition::reader::{PartitionReader, ReadRequest};
use varve_partition::shard::PartitionHandle;
use varve_protocol::backoff::Backoff;
use varve_protocol::messages::fetch::AbortedTransaction;
use varve_protocol::mirror::{HaltReason, MirrorReport, MirrorSource};
use varve_protocol::vocabulary::{Offset, TopicIdPartition};
use varve_runtime::spawn;

use super::edits::commit_edits;
use super::leader_partition::{edit, following_epoch};
use super::scope::Following;
use super::scope::Mirroring;
use super::scope::note_result;
use crate::failures;
use crate::runner::{Job, Leader, LeaderJob, Progress};

const PAGE_BYTES_MAX: usize = 1 << 20;
/// See [`Comparison::keys_max`].
const KEY_BYTES: usize = 64;

pub(crate) struct Verify {
    following: Arc<Following>,
    name: TopicIdPartition,
}

impl Job for Verify {
    type Scope = Following;
    type Place = Leader;
    const ACTIVITY: &'static str = "compare a mirror with its source";
    /// Each attempt may read the whole partition.
    const INTERVAL: Duration = Duration::from_secs(10);
    const BACKOFF: Backoff = Backoff::new(Self::INTERVAL, Self::INTERVAL);
    const STEP_TIME_MAX: Duration = Duration::from_hours(24);

    fn start(following: Arc<Following>, Leader(handle): Leader) -> Self {
        Self { following, name: handle.partition() }
    }

    async fn step(&mut self) -> Result<Progress, failures::Failure> {
        let Self { following, name } = &*self;
        let Some((handle, source)) = find_due(following, *name) else { return Ok(Progress::Idle) };
        let result = verify_one(following, &handle, &source).await;
        if let Some(status) = following.mirroring.state.statuses.lock().get_mut(name) {
            note_result(&mut status.unchecked, "verify the copy", &result);
            // `Follow` reports an outage of the source. This job would report it until its next
            // comparison has ended.
            if result.is_err() && status.failure.is_some() {
                return Ok(Progress::Paused);
            }
        }
        let failed = |error| failures::Failure::of_partition(&source.topic, name.partition, error);
        result.map(|()| Progress::Idle).map_err(failed)
    }
}

impl LeaderJob for Verify {
    /// A comparison uses all the memory that its source has for that.
    const STEPS_MAX: usize = 1;
    const SCAN_INTERVAL: Duration = Duration::from_secs(1);

    fn partitions(following: &Following) -> Vec<TopicIdPartition> {
        let mut names = Vec::from_iter(following.mirroring.state.statuses.lock().keys().copied());
        names.retain(|name| find_due(following, *name).is_some());
        names
    }
}

fn find_due(
    following: &Following,
    name: TopicIdPartition,
) -> Option<(PartitionHandle, Arc<MirrorSource>)> {
    let handle = following.mirroring.partitions.get(&name)?;
    let state = handle.mirror().filter(|state| state.is_unverified() && state.is_following())?;
    let source = following.mirroring.metadata.load().topic_by_id(name.topic_id)?.source.clone()?;
    (source.name == following.name && handle.high_watermark() >= state.gaps_end)
        .then_some((handle, source))
}

async fn verify_one(
    following: &Following,
    handle: &PartitionHandle,
    source: &MirrorSource,
) -> Result<(), Failure> {
    let mirroring = &following.mirroring;
    let Some(epoch) = following_epoch(handle) else { return Ok(()) };
    let partition = handle.partition().partition.0;
    let mut theirs = RemoteSide::new(following.source().await?.0, &source.topic, partition);
    let is_compacted = handle.config().is_some_and(|config| config.cleanup.compact);
    let comparison = Comparison {
        is_compacted: is_compacted || theirs.is_compacted().await?,
        keys_max: mirroring.bytes_max() / KEY_BYTES,
        limits: mirroring.sources.decompress_limits(),
        cut: None,
    };
    let mut own = LocalSide { mirroring: Arc::clone(mirroring), handle: handle.clone() };
    let report = match verify(&mut theirs, &mut own, comparison).await? {
        Verdict::Equal { end, .. } => MirrorReport::Verified { end },
        Verdict::Different(difference) => {
            tracing::warn!(
                topic = source.topic, partition, source = source.name, %difference,
                "halting a mirror that differs from its source; `varve mirror status` names the remedy"
            );
            MirrorReport::Halt { reason: HaltReason::MissedCleanup }
        }
    };
    commit_edits(mirroring, vec![edit(handle, epoch, report)]).await
}

struct LocalSide {
    mirroring: Arc<Mirroring>,
    handle: PartitionHandle,
}

impl Side for LocalSide {
    fn bounds(&mut self) -> BoxFuture<'_, Result<Bounds, Failure>> {
        Box::pin(std::future::ready(Ok(Bounds {
            start: self.handle.first_offset(),
            last_stable: self.handle.last_stable_offset(),
            high_watermark: self.handle.high_watermark(),
        })))
    }

    fn read(&mut self, offset: Offset) -> BoxFuture<'_, Result<Page, Failure>> {
        let mirroring = Arc::clone(&self.mirroring);
        let handle = self.handle.clone();
        Box::pin(spawn::blocking(move || read_page(&mirroring, &handle, offset)))
    }
}

fn read_page(
    mirroring: &Mirroring,
    handle: &PartitionHandle,
    offset: Offset,
) -> Result<Page, Failure> {
    let unreadable = |error: &dyn std::fmt::Display| {
        Failure::Request(format!("the mirror is unreadable: {error}"))
    };
    let readable_end = handle.last_stable_offset();
    let request = ReadRequest {
        offsets: offset..readable_end,
        readable_end,
        bytes_max: PAGE_BYTES_MAX,
        at_least_one: true,
        lists_aborted: true,
        downloaded_bytes: 0,
    };
    let read = match PartitionReader::new(handle, &*mirroring.remote).poll_read(&request) {
        Poll::Pending => return Ok(Page::default()),
        Poll::Ready(Ok(read)) => read,
        Poll::Ready(Err(_)) if offset < handle.first_offset() => {
            return Err(Failure::Rejected(varve_protocol::ErrorCode::OffsetOutOfRange));
        }
        Poll::Ready(Err(failure)) => return Err(unreadable(&failure)),
    };
    let entry = |aborted: &varve_storage::AbortedTransaction| AbortedTransaction {
        producer_id: aborted.producer_id.0,
        first_offset: aborted.first_offset.0,
    };
    let aborted = read.aborted.iter().map(entry).collect();
    Ok(Page {
        batches: read.into_record_set().to_bytes().map_err(|error| unreadable(&error))?,
        aborted,
    })
}
