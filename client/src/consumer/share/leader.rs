//! The share session with one broker: fetches records, sends decisions, and renews locks.

use super::super::chunk::{Chunk, Reading};
use super::super::partition_index::PartitionIndex as SlotIndex;
use super::ledger::{Lease, Outgoing, Ticket};
use super::shared::{Shared, State};
use crate::clock::{self, Instant};
use crate::error::{AcknowledgeError, ConnectError, ConsumeError, ErrorContext, RequestError};
use crate::net::{Connection, Lane, MetadataCache, Target};
use futures_util::future::OptionFuture;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::share_fetch::{
    AcknowledgeType, ForgottenShareTopic, ShareFetchedPartition, SharePartition, ShareTopic,
};
use varve_protocol::messages::{ShareAcknowledgeRequest, ShareFetchRequest};
use varve_protocol::vocabulary::{PartitionIndex, TopicIdPartition};

/// How long a fetch waits for records. A decision is sent only after the running fetch, so the wait is
/// short while this member holds records.
const IDLE_WAIT_MS: i32 = 500;
const BUSY_WAIT_MS: i32 = 50;
/// After this long without a response, the member checks whether the leader has changed.
const LEADER_CHECK_DELAY: Duration = Duration::from_secs(2);
const FETCH_BYTES_MAX: i32 = 16 << 20;
/// The first version with renewals and with an exact number of records.
const RENEW_VERSION_MIN: i16 = 2;

pub(super) fn of(metadata: &MetadataCache, partition: TopicIdPartition) -> Option<i32> {
    metadata.leader(metadata.topic_name(partition.topic_id)?, partition.partition.0)
}

/// Runs until the consumer is closed.
pub(super) async fn run(shared: Arc<Shared>, broker: i32) {
    let mut backoff = shared.cluster.config().backoff();
    let mut session = Session::new(&shared, broker);
    loop {
        let closed = session.connection.as_ref().map(|connection| connection.closed());
        let work = tokio::select! {
            biased;
            Some(()) = OptionFuture::from(closed) => {
                // The broker has released the records, so the application must not begin them.
                session = Session::new(&shared, broker);
                shared.update(|state| state.ledger.on_lost(broker));
                tokio::time::sleep(backoff.next(shared.cluster.jitter())).await;
                continue;
            }
            work = session.next_work() => work,
        };
        let result = session.exchange(&work).await;
        if work.is_last {
            return;
        }
        if let Err(error) = &result {
            tracing::debug!(group = shared.group, broker, %error, "share session failed");
            // That makes the broker release the records at once.
            session.connection.inspect(|connection| connection.close("the share session failed"));
            session = Session::new(&shared, broker);
            shared.update(|state| state.ledger.on_lost(broker));
            if !error.is_retriable() {
                let context = Box::new(ErrorContext::group(&shared.group));
                shared.fail(match error.code() {
                    Some(code @ ErrorCode::GroupAuthorizationFailed) => {
                        ConsumeError::Unauthorised { code, context }
                    }
                    _ => ConsumeError::Transport { source: Arc::clone(error), context },
                });
            }
        }
        if result.is_ok_and(|is_current| is_current) {
            backoff.reset();
        } else {
            // The next failure tries again.
            let _ = shared.cluster.refresh(Some(&shared.topic_names()), false).await;
            if session.partitions.is_empty() {
                tokio::time::sleep(backoff.next(shared.cluster.jitter())).await;
            }
        }
    }
}

struct Session<'a> {
    shared: &'a Shared,
    broker: i32,
    /// `None` until the session is open.
    connection: Option<Arc<Connection>>,
    epoch: i32,
    /// As the broker has them.
    partitions: BTreeSet<TopicIdPartition>,
    lock_time: Duration,
    may_renew: bool,
}

/// The next request.
#[derive(Debug, Default)]
struct Work {
    partitions: BTreeSet<TopicIdPartition>,
    /// 0 if the request only acknowledges.
    records_max: usize,
    renews: bool,
    is_last: bool,
}

impl<'a> Session<'a> {
    fn new(shared: &'a Shared, broker: i32) -> Self {
        Self {
            shared,
            broker,
            connection: None,
            epoch: 0,
            partitions: BTreeSet::new(),
            lock_time: Duration::ZERO,
            may_renew: true,
        }
    }

    async fn next_work(&self) -> Work {
        let shared = self.shared;
        let renew_at =
            shared.state.lock().ledger.next_renewal(self.broker).filter(|_| self.may_renew);
        let renewal = async {
            match renew_at {
                Some(at) => tokio::time::sleep_until(at).await,
                None => std::future::pending().await,
            }
        };
        if renew_at.is_some_and(|at| at <= clock::now()) {
            return Work { renews: true, ..Work::default() };
        }
        tokio::select! {
            biased;
            work = shared.until(&shared.work, |state| self.choose_work(state)) => work,
            () = renewal => Work { renews: true, ..Work::default() },
        }
    }

    fn choose_work(&self, state: &State) -> Option<Work> {
        if state.is_closing {
            return Some(Work { is_last: true, ..Work::default() });
        }
        // Each fetch can repeat a batch, so it asks for at least half of the prefetch.
        let room = state.prefetch.saturating_sub(state.ledger.ready_count());
        if state.end.is_none() && room >= state.prefetch.div_ceil(2) {
            let metadata = self.shared.cluster.metadata();
            let led = state
                .assignment
                .iter()
                .filter(|partition| of(&metadata, **partition) == Some(self.broker));
            let partitions: BTreeSet<_> = led.copied().collect();
            if !partitions.is_empty() {
                return Some(Work { partitions, records_max: room, ..Work::default() });
            }
        }
        state.ledger.has_decisions(self.broker).then(Work::default)
    }

    fn lease(&self, from: Instant) -> Lease {
        Lease { renew_at: from + self.lock_time / 3, expires_at: from + self.lock_time }
    }

    /// Sends one request. Returns whether the leaders in the metadata were right.
    async fn exchange(&mut self, work: &Work) -> Result<bool, Arc<RequestError>> {
        let connection = match &self.connection {
            Some(connection) => Arc::clone(connection),
            None if work.records_max == 0 => return Ok(true),
            None => {
                let connected = self
                    .shared
                    .cluster
                    .connection(self.broker, Lane::Fetch(self.shared.lane))
                    .await;
                Arc::clone(self.connection.insert(connected.map_err(RequestError::from)?))
            }
        };
        let now = clock::now();
        let (mut outgoing, holds_records) = {
            let ledger = &mut self.shared.state.lock().ledger;
            if work.is_last {
                ledger.release_used(self.broker);
            }
            (
                ledger.take_outgoing(self.broker, now, work.renews.then(|| self.lease(now))),
                ledger.next_renewal(self.broker).is_some(),
            )
        };
        let results = match work.records_max {
            0 => self.acknowledge(&connection, work, &outgoing).await,
            _ => self.fetch(&connection, work, &outgoing, holds_records).await,
        };
        self.epoch = self.epoch.checked_add(1).unwrap_or(1);
        let results = results.map_err(Arc::new).inspect_err(|error| {
            let failed = Err(AcknowledgeError::Transport(Arc::clone(error)));
            std::mem::take(&mut outgoing)
                .into_values()
                .for_each(|acknowledgements| acknowledgements.confirm(&failed));
        })?;
        let mut is_current = true;
        let mut failure = None;
        for (name, result) in results {
            let code = ErrorCode::from_code(result.acknowledge_error_code);
            if let Some(outgoing) = outgoing.remove(&name) {
                match code {
                    ErrorCode::None => {}
                    ErrorCode::InvalidRequest if outgoing.renews() => self.may_renew = false,
                    _ => failure = Some(code),
                }
                outgoing.confirm(&if code == ErrorCode::None {
                    Ok(())
                } else {
                    Err(AcknowledgeError::Rejected(code))
                });
            }
            is_current &= self.on_fetched(name, result, now);
        }
        // After a failed acknowledgement, it is not known which locks this member has.
        failure.map_or(Ok(is_current), |code| Err(Arc::new(ended(code))))
    }

    async fn fetch(
        &mut self,
        connection: &Connection,
        work: &Work,
        outgoing: &BTreeMap<TopicIdPartition, Outgoing>,
        holds_records: bool,
    ) -> Result<Vec<(TopicIdPartition, ShareFetchedPartition)>, RequestError> {
        let version = connection.version::<ShareFetchRequest>()?;
        self.may_renew &= version >= RENEW_VERSION_MIN;
        let added = work.partitions.difference(&self.partitions);
        let forgotten = self
            .partitions
            .iter()
            .chain(outgoing.keys())
            .filter(|partition| !work.partitions.contains(partition));
        let forgotten = forgotten.map(|partition| ForgottenShareTopic {
            topic_id: partition.topic_id,
            partitions: vec![partition.partition.0],
        });
        let max_records = work.records_max.try_into().unwrap_or(i32::MAX);
        let request = ShareFetchRequest {
            group_id: Some(self.shared.group.clone()),
            member_id: Some(self.shared.member_id.clone()),
            share_session_epoch: self.epoch,
            max_wait_ms: match (outgoing.is_empty(), holds_records) {
                (false, _) => 0,
                (true, true) => BUSY_WAIT_MS,
                (true, false) => IDLE_WAIT_MS,
            },
            min_bytes: 1,
            max_bytes: FETCH_BYTES_MAX,
            max_records,
            batch_size: max_records,
            share_acquire_mode: (version >= RENEW_VERSION_MIN).into(),
            is_renew_ack: false,
            topics: topics(added.chain(outgoing.keys()).copied().collect(), outgoing),
            forgotten_topics_data: forgotten.collect(),
        };
        self.partitions.clone_from(&work.partitions);
        let wait = Duration::from_millis(request.max_wait_ms.unsigned_abs().into());
        let responding = connection.request(version, &request, connection.request_timeout() + wait);
        let response = self.response_unless_moved(responding).await?;
        check(response.error_code)?;
        self.lock_time =
            Duration::from_millis(response.acquisition_lock_timeout_ms.unsigned_abs().into());
        let results = response.responses.into_iter().flat_map(|topic| {
            topic.partitions.into_iter().map(move |partition| {
                (
                    TopicIdPartition {
                        topic_id: topic.topic_id,
                        partition: PartitionIndex(partition.partition_index),
                    },
                    partition,
                )
            })
        });
        Ok(results.collect())
    }

    async fn acknowledge(
        &self,
        connection: &Connection,
        work: &Work,
        outgoing: &BTreeMap<TopicIdPartition, Outgoing>,
    ) -> Result<Vec<(TopicIdPartition, ShareFetchedPartition)>, RequestError> {
        let request = ShareAcknowledgeRequest {
            group_id: Some(self.shared.group.clone()),
            member_id: Some(self.shared.member_id.clone()),
            share_session_epoch: if work.is_last { -1 } else { self.epoch },
            is_rest_unused: work.is_last,
            is_renew_ack: outgoing.values().any(Outgoing::renews),
            topics: topics(outgoing.keys().copied().collect(), outgoing),
        };
        let version = connection.version::<ShareAcknowledgeRequest>()?;
        let responding = connection.request(version, &request, connection.request_timeout());
        let response = self.response_unless_moved(responding).await?;
        check(response.error_code)?;
        let results = response.responses.into_iter().flat_map(|topic| {
            topic.partitions.into_iter().map(move |partition| {
                let name = TopicIdPartition {
                    topic_id: topic.topic_id,
                    partition: PartitionIndex(partition.partition_index),
                };
                (
                    name,
                    ShareFetchedPartition {
                        acknowledge_error_code: partition.error_code,
                        ..Default::default()
                    },
                )
            })
        });
        Ok(results.collect())
    }

    /// Waits for a response, unless it is late and the broker has lost a partition. One partition
    /// suffices, because a broker that fails loses all.
    async fn response_unless_moved<T>(
        &self,
        response: impl Future<Output = Result<T, RequestError>>,
    ) -> Result<T, RequestError> {
        let mut response = std::pin::pin!(response);
        if let Ok(result) = tokio::time::timeout(LEADER_CHECK_DELAY, response.as_mut()).await {
            return result;
        }
        let cluster = &self.shared.cluster;
        let metadata = cluster.metadata();
        let target = self.partitions.iter().find_map(|name| {
            let topic: &str = metadata.topic_name(name.topic_id)?;
            Some(Target::Leader { topic, partition: name.partition.0 })
        });
        cluster.response_unless_moved(target.unwrap_or(Target::Any), self.broker, response).await
    }

    /// Adds the acquired records to the ledger. Returns false after an error.
    fn on_fetched(
        &self,
        name: TopicIdPartition,
        result: ShareFetchedPartition,
        sent_at: Instant,
    ) -> bool {
        let code = ErrorCode::from_code(result.error_code);
        let Some(topic) = self.shared.cluster.metadata().topic_name(name.topic_id).cloned() else {
            return false;
        };
        if code == ErrorCode::TopicAuthorizationFailed {
            self.shared.fail(ConsumeError::Unauthorised {
                code,
                context: Box::new(ErrorContext::topic(&topic)),
            });
        }
        let Some(first) = result.acquired_records.first() else { return code == ErrorCode::None };
        let chunk = Chunk {
            topic,
            partition: name.partition.0,
            index: SlotIndex(0),
            token: 0,
            from: first.first_offset,
            bytes: result.records.to_bytes().unwrap_or_default(),
            aborted: <_>::default(),
            is_read_committed: false,
        };
        let mut reading = Reading::new(chunk, true);
        let mut acquired = Vec::new();
        // The rest of an undecodable response is released, so the delivery limit applies to it.
        let mut missing = AcknowledgeType::Gap;
        for range in &result.acquired_records {
            for offset in range.first_offset..=range.last_offset {
                let record = loop {
                    match if missing == AcknowledgeType::Gap { reading.next() } else { Ok(None) } {
                        Ok(Some(record)) if record.offset < offset => {}
                        Ok(Some(record)) if record.offset == offset => break Ok(record),
                        Ok(later) => {
                            later.into_iter().for_each(|record| reading.put_back(record));
                            break Err(missing);
                        }
                        Err(error) => {
                            tracing::warn!(partition = %name, offset, %error, "failed to decode records, releasing them");
                            missing = AcknowledgeType::Release;
                        }
                    }
                };
                let ticket = Ticket {
                    broker: self.broker,
                    partition: name,
                    offset,
                    number: 0,
                    delivery_count: range.delivery_count,
                };
                acquired.push((ticket, record));
            }
        }
        // The locks began after the request was sent.
        let lease = self.lease(sent_at);
        self.shared.update(|state| {
            acquired
                .into_iter()
                .for_each(|(ticket, record)| state.ledger.on_acquired(ticket, lease, record))
        });
        true
    }
}

fn topics(
    names: BTreeSet<TopicIdPartition>,
    outgoing: &BTreeMap<TopicIdPartition, Outgoing>,
) -> Vec<ShareTopic> {
    let mut topics: BTreeMap<_, Vec<SharePartition>> = BTreeMap::new();
    for name in names {
        let acknowledgement_batches = outgoing
            .get(&name)
            .map(|acknowledgements| acknowledgements.batches.clone())
            .unwrap_or_default();
        topics
            .entry(name.topic_id)
            .or_default()
            .push(SharePartition { partition_index: name.partition.0, acknowledgement_batches });
    }
    topics.into_iter().map(|(topic_id, partitions)| ShareTopic { topic_id, partitions }).collect()
}

fn check(code: i16) -> Result<(), RequestError> {
    match ErrorCode::from_code(code) {
        ErrorCode::None => Ok(()),
        code => {
            Err(ConnectError::Rejected { what: "the share session", code, message: None }.into())
        }
    }
}

/// An error after which the member opens a new session.
fn ended(cause: ErrorCode) -> RequestError {
    let message = Some(format!("an acknowledgement failed with {cause:?}"));
    ConnectError::Rejected {
        what: "the share session",
        code: ErrorCode::ShareSessionNotFound,
        message,
    }
    .into()
}
