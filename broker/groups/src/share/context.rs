//! What the partitions of share groups need from this broker and from others.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use varve_cluster::metadata_log::MetadataHandle;
use varve_net::peers::{Peers, PrivateLink};
use varve_partition::leadership::leader_partition;
use varve_partition::reader::ReadResources;
use varve_partition::shard::error_codes::produce_error;
use varve_partition::shard::{PartitionHandle, Partitions};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::resume_dead_letters::{ResumeDeadLettersRequest, WindowName};
use varve_protocol::messages::store_windows::{StoredWindow, WindowResult, WindowUpdate};
use varve_protocol::messages::{AppendDeadLettersRequest, StoreWindowsRequest};
use varve_protocol::records::{ValidationLimits, patch_create_time, validate_batch};
use varve_protocol::vocabulary::{Acks, BrokerId, PartitionIndex, TopicIdPartition};
use varve_protocol::wire::Request;
use varve_runtime::fair_semaphore::FairSemaphore;
use varve_runtime::metrics::Metrics;
use varve_storage::AppendOrigin;

use crate::coordinator::groups::GroupCoordinator;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
const UPDATES_MAX: usize = 256;
/// The batches of dead letters that are read, built or written at once, and those of one owner.
const DEAD_LETTER_BATCHES_MAX: usize = 8;
const OWNER_DEAD_LETTER_BATCHES_MAX: usize = 2;

#[derive(Debug)]
pub struct ShareContext {
    pub(super) metadata: MetadataHandle,
    pub(super) metrics: Arc<Metrics>,
    pub(super) remote: Arc<dyn ReadResources>,
    /// Held for as long as a batch of dead letters or its records are in memory.
    pub(super) dead_letter_turns: FairSemaphore,
    partitions: Partitions,
    groups: GroupCoordinator,
    /// `None` in a cluster of one broker.
    peers: Option<Peers>,
    /// Locked for a lookup.
    remotes: Mutex<BTreeMap<BrokerId, Arc<Remote>>>,
}

/// Another broker. Each link carries one request at a time.
#[derive(Debug, Default)]
struct Remote {
    /// At most one for each window. Whoever gets the link next sends them together.
    updates: Mutex<Vec<(WindowUpdate, oneshot::Sender<WindowResult>)>>,
    for_windows: tokio::sync::Mutex<Option<PrivateLink>>,
    for_dead_letters: tokio::sync::Mutex<Option<PrivateLink>>,
}

impl ShareContext {
    pub fn new(
        metadata: MetadataHandle,
        partitions: Partitions,
        groups: GroupCoordinator,
        peers: Option<Peers>,
        metrics: Arc<Metrics>,
        remote: Arc<dyn ReadResources>,
    ) -> Self {
        let dead_letter_turns =
            FairSemaphore::with_owner_limit(DEAD_LETTER_BATCHES_MAX, OWNER_DEAD_LETTER_BATCHES_MAX);
        let remotes = Mutex::default();
        Self { metadata, metrics, remote, dead_letter_turns, partitions, groups, peers, remotes }
    }

    /// Like [`GroupCoordinator::update_window`], on whichever broker coordinates the group.
    pub(super) async fn update_window(
        &self,
        update: WindowUpdate,
    ) -> Result<StoredWindow, ErrorCode> {
        let coordinator = self
            .groups
            .coordinator_of(&update.group_id)
            .ok_or(ErrorCode::CoordinatorNotAvailable)?;
        let Some(remote) = self.remote(coordinator) else {
            return self.groups.update_window(update).await;
        };
        let (sender, mut receiver) = oneshot::channel();
        remote.updates.lock().push((update, sender));
        let mut link = tokio::select! {
            biased;
            result = &mut receiver => return into_window(result.ok()),
            link = remote.for_windows.lock() => link,
        };
        let (updates, senders): (Vec<_>, Vec<_>) = {
            let mut waiting = remote.updates.lock();
            let count = waiting.len().min(UPDATES_MAX);
            waiting.drain(..count).unzip()
        };
        let response = self.request(coordinator, &mut link, &StoreWindowsRequest { updates }).await;
        for (sender, result) in
            senders.into_iter().zip(response.into_iter().flat_map(|response| response.results))
        {
            // Its window may have ended.
            let _ = sender.send(result);
        }
        into_window(receiver.try_recv().ok())
    }

    /// Returns when all in-sync replicas have the batch.
    pub(super) async fn append_dead_letters(
        &self,
        request: AppendDeadLettersRequest,
    ) -> Result<(), ErrorCode> {
        let leader = self
            .metadata
            .load()
            .partition(&destination(&request))
            .and_then(|partition| partition.leader);
        let leader = leader.ok_or(ErrorCode::LeaderNotAvailable)?;
        let Some(remote) = self.remote(leader) else { return self.append_here(request).await };
        let response =
            self.request(leader, &mut *remote.for_dead_letters.lock().await, &request).await;
        check(response.ok_or(ErrorCode::NetworkException)?.error_code)
    }

    pub async fn append_here(&self, request: AppendDeadLettersRequest) -> Result<(), ErrorCode> {
        let log =
            leader_partition(&self.metadata.load(), &self.partitions, &destination(&request), -1)?;
        // The sender may have another time, if no majority of the clocks agrees.
        let mut batch = Vec::from(request.batch);
        patch_create_time(&mut batch, self.metadata.now().wall)
            .map_err(|_| ErrorCode::CorruptMessage)?;
        let batch = validate_batch(batch.into(), &ValidationLimits::default())
            .map_err(|_| ErrorCode::CorruptMessage)?;
        let appended = log.append(batch, log.leader_epoch(), AppendOrigin::Client, Acks::All).await;
        appended.map(drop).map_err(|error| produce_error(&error))
    }

    /// Sends windows to the leaders of their partitions. Returns those of this broker.
    pub(super) async fn resume_dead_letters(&self, windows: Vec<WindowName>) -> Vec<WindowName> {
        let mut by_leader: BTreeMap<BrokerId, Vec<WindowName>> = BTreeMap::new();
        for window in windows {
            let leader = self
                .metadata
                .load()
                .partition(&partition_of(&window))
                .and_then(|partition| partition.leader);
            leader
                .into_iter()
                .for_each(|leader| by_leader.entry(leader).or_default().push(window.clone()));
        }
        let own = by_leader.remove(&self.metadata.broker_id()).unwrap_or_default();
        let requests = by_leader.into_iter().map(async |(leader, windows)| {
            let remote = self.remote(leader)?;
            // The next call tries again.
            let mut link = remote.for_dead_letters.try_lock().ok()?;
            self.request(leader, &mut link, &ResumeDeadLettersRequest { windows }).await
        });
        join_all(requests).await;
        own
    }

    /// The log of a window, if this broker leads it.
    pub(super) fn log_of(&self, window: &WindowName) -> Option<PartitionHandle> {
        leader_partition(&self.metadata.load(), &self.partitions, &partition_of(window), -1).ok()
    }

    /// `None` for this broker.
    fn remote(&self, broker: BrokerId) -> Option<Arc<Remote>> {
        (broker != self.metadata.broker_id())
            .then(|| Arc::clone(self.remotes.lock().entry(broker).or_default()))
    }

    async fn request<R: Request>(
        &self,
        to: BrokerId,
        link: &mut Option<PrivateLink>,
        request: &R,
    ) -> Option<R::Response> {
        // A link that has failed is not put back.
        let used = link.take().or_else(|| self.peers.as_ref()?.private_link(to))?;
        let response = used.request(request, REQUEST_TIMEOUT).await.ok()?;
        *link = Some(used);
        Some(response)
    }
}

fn destination(request: &AppendDeadLettersRequest) -> TopicIdPartition {
    TopicIdPartition { topic_id: request.topic_id, partition: PartitionIndex(request.partition) }
}

fn partition_of(window: &WindowName) -> TopicIdPartition {
    TopicIdPartition { topic_id: window.topic_id, partition: PartitionIndex(window.partition) }
}

fn into_window(result: Option<WindowResult>) -> Result<StoredWindow, ErrorCode> {
    let result = result.ok_or(ErrorCode::CoordinatorNotAvailable)?;
    check(result.error_code).map(|()| result.window)
}

fn check(code: i16) -> Result<(), ErrorCode> {
    if code == 0 { Ok(()) } else { Err(ErrorCode::from_code(code)) }
}
