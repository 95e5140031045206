//! Fetches the records of one leader for one shard, with its own task and connection.
//!
//! At most one response is being appended by the shard, and one fetch waits at the leader. A second
//! fetch is sent only if there are changes for the leader. It makes the leader respond to the first
//! one at once. Separate requests report the durable end after each commit of the shard.
//!
//! The next fetch does not wait for a commit on the sync thread. If the shard thread commits itself,
//! the fetcher receives the result of the append and the durable end together. It then sends both
//! requests with one write.

use std::collections::VecDeque;
use std::future::Future;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use thiserror::Error;
use tokio::time::Sleep;
use varve_net::listener::{Frame, FrameError, FrameReader, Outgoing as _};
use varve_net::peers::{self, Dialed, Lane, PeerOutgoing, PeerVersions, Peers, Reconnect};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::{ReplicaFetchRequest, ReplicaProgressRequest};
use varve_protocol::vocabulary::{BrokerId, TopicIdPartition};
use varve_protocol::wire::{DecodeError, EncodeError, EncodedFrame};
use varve_replication::{FollowerPosition, LogError, ReplicateError};
use varve_runtime::clock;

use super::fetcher_inbox::{FetcherUpdates, Inbox};
use super::plan::FetchPlan;
use super::requests::{fetch_request, progress_request};
use crate::shard::{FollowerProgress, Partitions};

/// The fetcher reconnects to a leader that does not respond for this long.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// The backoff while this broker is not registered, or while the leader does not know its
/// registration.
const UNREGISTERED_BACKOFF: Duration = Duration::from_millis(20);

/// Fetches the partitions of one shard that follow one leader.
#[derive(Debug)]
pub(super) struct Fetcher {
    dialer: Arc<peers::Dialer>,
    peers: Peers,
    partitions: Partitions,
    leader: BrokerId,
    shard: usize,
    inbox: Arc<Inbox>,
    plan: FetchPlan,
    /// Progress reports to send to the leader.
    progress: Vec<FollowerProgress>,
    /// The number of the next request. The correlation id is derived from it.
    next_number: u64,
}

/// Why a connection ended.
#[derive(Debug, Error)]
enum Ended {
    #[error("{0}")]
    Frame(#[from] FrameError),
    #[error("failed to write: {0}")]
    Write(#[from] std::io::Error),
    #[error("{0}")]
    Encode(#[from] EncodeError),
    #[error("{0}")]
    Decode(#[from] DecodeError),
    #[error("received a response without a request")]
    UnexpectedResponse,
    #[error("the leader rejected the fetch: {}", .0.message())]
    Rejected(ErrorCode),
    #[error("no response within {RESPONSE_TIMEOUT:?}")]
    ResponseTimeout,
    #[error("no more partitions to fetch")]
    Idle,
}

type Appended = (Vec<TopicIdPartition>, Vec<Result<FollowerPosition, ReplicateError>>);

/// A response that the shard is appending.
type Appending = Pin<Box<dyn Future<Output = Appended> + Send>>;

impl Fetcher {
    pub(super) fn new(
        dialer: Arc<peers::Dialer>,
        peers: Peers,
        partitions: Partitions,
        leader: BrokerId,
        shard: usize,
        inbox: Arc<Inbox>,
    ) -> Fetcher {
        let plan = FetchPlan::default();
        let progress = Vec::new();
        Fetcher { dialer, peers, partitions, leader, shard, inbox, plan, progress, next_number: 1 }
    }

    /// Fetches until the broker shuts down.
    pub(super) async fn run(mut self) {
        let mut stopped = self.dialer.shared.stopped();
        tokio::select! {
                    biased;
                    _ = stopped.wait_for(|stop| *stop) => {}
        () = self.fetch() => {}
                }
    }

    async fn fetch(&mut self) {
        let mut reconnect = Reconnect::default();
        loop {
            self.take_updates();
            if self.plan.is_empty() {
                self.inbox.woken().await;
                continue;
            }
            let backoff = match self.dial().await {
                Some(dialed) => {
                    reconnect.on_connected();
                    let ended = self.exchange(dialed).await;
                    tracing::debug!(
                        broker = %self.leader, shard = self.shard, reason = %ended,
                        "disconnected from broker"
                    );
                    match ended {
                        Ended::Rejected(_) => UNREGISTERED_BACKOFF,
                        _ => continue,
                    }
                }
                None => reconnect.on_failed(),
            };
            // Updates that arrive during the backoff are processed after it.
            tokio::time::sleep(backoff).await;
        }
    }

    /// Connects to the leader. `None` if it is not reachable, or if this broker is not registered
    /// yet.
    async fn dial(&self) -> Option<Dialed> {
        self.peers.epoch()?;
        let addresses = self.peers.addresses(self.leader);
        Some(self.dialer.dial(self.leader, &addresses, Lane::Fetch, |_| ()).await?.dialed)
    }

    fn take_updates(&mut self) {
        let FetcherUpdates { followed, progress } = self.inbox.take();
        for (tp, position) in followed {
            match position {
                Some(position) => self.plan.on_follow(tp, position),
                None => self.plan.on_unfollow(&tp),
            }
        }
        for progress in progress.into_values() {
            if self.plan.on_progress(progress) {
                self.progress.push(progress);
            }
        }
    }

    /// Fetches until the connection ends. Then it waits for the result of the last append, because
    /// the plan needs that result on the next connection, too.
    async fn exchange(&mut self, dialed: Dialed) -> Ended {
        let mut appending = None;
        let ended = self.exchange_on(dialed, &mut appending).await;
        if let Some(appended) = appending {
            let (tps, results) = appended.await;
            self.on_appended(&tps, results);
        }
        ended
    }

    async fn exchange_on(&mut self, dialed: Dialed, appending: &mut Option<Appending>) -> Ended {
        let Dialed { incoming, mut outgoing, versions, .. } = dialed;
        let dialer = Arc::clone(&self.dialer);
        let shared = &dialer.shared;
        let budget = shared.budget(Lane::Fetch);
        let limits = shared.limits();
        let mut reader = FrameReader::new(incoming, budget, limits, shared.received());
        let mut in_flight: VecDeque<u64> = VecDeque::new();
        self.progress = self.plan.on_connected();
        // The response timeout. Updates from the shard do not restart it.
        let mut silence = pin!(tokio::time::sleep(RESPONSE_TIMEOUT));
        loop {
            self.take_updates();
            let was_waiting = !in_flight.is_empty();
            if let Err(ended) = self
                .send_requests(&mut outgoing, &versions, &mut in_flight, appending.is_some())
                .await
            {
                return ended;
            }
            if self.plan.is_empty() && appending.is_none() {
                return Ended::Idle;
            }
            if !was_waiting && !in_flight.is_empty() {
                restart(silence.as_mut());
            }
            let is_appending = appending.is_some();
            let resume = self.plan.next_resume().map(|until| {
                let left_ms = until - clock::monotonic();
                Duration::from_millis(u64::try_from(left_ms).unwrap_or(0))
            });
            tokio::select! {
                biased;
                (tps, results) = async { appending.as_mut().expect("checked").await },
                    if is_appending =>
                {
                    *appending = None;
                    self.on_appended(&tps, results);
                    restart(silence.as_mut());
                }
                frame = reader.next(), if !is_appending => {
                    let responded = frame.map_err(Ended::from)
                        .and_then(|frame| self.on_response(&versions, &mut in_flight, frame));
                    match responded {
                        Ok(appended) => *appending = appended,
                        Err(ended) => return ended,
                    }
                    restart(silence.as_mut());
                }
                // The updates are taken above.
                () = self.inbox.woken() => {}
                () = async { tokio::time::sleep(resume.expect("checked")).await }, if resume.is_some() => {
                    self.plan.resume(clock::monotonic());
                }
                () = silence.as_mut(), if !is_appending && !in_flight.is_empty() => {
                    // A large response may take longer than this to arrive. The reader limits that
                    // time.
                    if !reader.is_within_frame() {
                        return Ended::ResponseTimeout;
                    }
                    restart(silence.as_mut());
                }
            }
        }
    }

    /// Sends progress reports at once, and the next fetch if it is due.
    async fn send_requests(
        &mut self,
        outgoing: &mut PeerOutgoing,
        versions: &PeerVersions,
        in_flight: &mut VecDeque<u64>,
        is_appending: bool,
    ) -> Result<(), Ended> {
        let progress = progress_request(self.peers.epoch(), &mut self.progress);
        let fetch = self.take_fetch_request(in_flight, is_appending);
        if let Some(frame) = encode_together(versions, progress, fetch)? {
            outgoing.send(&frame, &|bytes| self.dialer.shared.sent().add(bytes)).await?;
        }
        Ok(())
    }

    /// Returns the next fetch and its correlation id, if it is due.
    fn take_fetch_request(
        &mut self,
        in_flight: &mut VecDeque<u64>,
        is_appending: bool,
    ) -> Option<(i32, ReplicaFetchRequest)> {
        let is_due = match in_flight.len() {
            0 => !is_appending && !self.plan.is_empty(),
            // Makes the leader respond to the waiting fetch, and sends it the changes.
            1 => !is_appending && self.plan.has_updates(),
            _ => false,
        };
        if !is_due {
            return None;
        }
        let number = self.next_number;
        self.next_number += 1;
        in_flight.push_back(number);
        let request = fetch_request(self.peers.epoch(), &mut self.plan, number);
        Some((correlation(number), request))
    }

    /// Passes the content of a response to the shard. `None` if there is nothing to append.
    fn on_response(
        &mut self,
        versions: &PeerVersions,
        in_flight: &mut VecDeque<u64>,
        frame: Frame,
    ) -> Result<Option<Appending>, Ended> {
        let (correlation_id, response) = versions.decode::<ReplicaFetchRequest>(frame.bytes)?;
        let number = in_flight.pop_front().ok_or(Ended::UnexpectedResponse)?;
        if correlation(number) != correlation_id {
            return Err(Ended::UnexpectedResponse);
        }
        if response.error_code != 0 {
            return Err(Ended::Rejected(ErrorCode::from_code(response.error_code)));
        }
        let now = clock::monotonic();
        let had_nothing = response.partitions.iter().all(|partition| partition.records.is_empty());
        let mut appends = Vec::with_capacity(response.partitions.len());
        for partition in response.partitions {
            appends.extend(self.plan.on_response(number, partition, now));
        }
        self.progress.extend(self.plan.unacknowledged_progress(had_nothing, now));
        if appends.is_empty() {
            return Ok(None);
        }
        let tps: Vec<TopicIdPartition> = appends.iter().map(|append| append.partition).collect();
        let partitions = self.partitions.clone();
        let shard = self.shard;
        Ok(Some(Box::pin(async move {
            let results = partitions.replica_append(shard, appends).await;
            (tps, results)
        })))
    }

    fn on_appended(
        &mut self,
        tps: &[TopicIdPartition],
        results: Vec<Result<FollowerPosition, ReplicateError>>,
    ) {
        let now = clock::monotonic();
        for (tp, result) in tps.iter().zip(results) {
            if let Err(error) = &result {
                self.log_rejection(tp, error);
            }
            self.plan.on_appended(tp, result, now);
        }
    }

    fn log_rejection(&self, tp: &TopicIdPartition, error: &ReplicateError) {
        match error {
            ReplicateError::RoleChanged | ReplicateError::ElectionPending => {}
            // The fetch is retried about every second, and the broker logs these once.
            ReplicateError::Log(LogError::DiskFull | LogError::DirectoryFailed) => {}
            error => tracing::warn!(
                partition = %tp, leader = %self.leader, %error,
                "failed to append records from the leader"
            ),
        }
    }
}

/// Postponing a timer costs less than a new one.
fn restart(timeout: Pin<&mut Sleep>) {
    timeout.reset((clock::now() + RESPONSE_TIMEOUT).into());
}

/// The correlation id of the request with this number. It wraps around.
fn correlation(number: u64) -> i32 {
    (number & 0x7fff_ffff) as i32
}

/// Encodes the requests for one write. The leader processes the progress first. `None` if there is
/// no request.
fn encode_together(
    versions: &PeerVersions,
    progress: Option<ReplicaProgressRequest>,
    fetch: Option<(i32, ReplicaFetchRequest)>,
) -> Result<Option<EncodedFrame>, EncodeError> {
    let progress = progress.map(|request| versions.encode(0, &request)).transpose()?;
    let fetch = fetch.map(|(id, request)| versions.encode(id, &request)).transpose()?;
    Ok(match (progress, fetch) {
        (Some(mut first), Some(second)) => {
            first.len += second.len;
            first.pieces.extend(second.pieces);
            Some(first)
        }
        (progress, fetch) => progress.or(fetch),
    })
}

#[cfg(test)]
mod tests {
    use varve_protocol::wire::ApiKey;

    use super::*;

    #[test]
    fn the_progress_and_the_next_fetch_are_sent_with_one_write() {
        let versions = PeerVersions::default();
        let encode_together = |progress, fetch| encode_together(&versions, progress, fetch);
        let progress = ReplicaProgressRequest::default();
        let fetch = (7, ReplicaFetchRequest::default());
        let together = encode_together(Some(progress.clone()), Some(fetch.clone())).unwrap();
        let together = together.unwrap().to_bytes().unwrap();
        let first = encode_together(Some(progress), None).unwrap().unwrap().to_bytes().unwrap();
        let second = encode_together(None, Some(fetch)).unwrap().unwrap().to_bytes().unwrap();
        assert_eq!(together, [&first[..], &second[..]].concat());
        // The API key follows the size.
        assert_eq!(first[4..6], ApiKey::ReplicaProgress.code().to_be_bytes());
        assert_eq!(second[4..6], ApiKey::ReplicaFetch.code().to_be_bytes());
        assert!(encode_together(None, None).unwrap().is_none());
    }
}
