//! The follower side of replication. In a real broker, the tasks in `replica::fetcher` and
//! `replica::carrier` do this.

use std::collections::{BTreeMap, VecDeque};

use varve_protocol::messages::ReplicaFetchResponse;
use varve_protocol::vocabulary::{BrokerId, TopicIdPartition};

use super::dialing::Dialer;
use super::wire::{ConnectionId, Lane, Output, Packet};
use crate::replica::plan::FetchPlan;
use crate::replica::requests::{fetch_request, progress_request};
use crate::shard::{
    DurableProgress, FetchPosition, FollowerProgress, ReplicaAppend, ReplicaAppendError,
};

const SILENCE_MS_MAX: i64 = 5_000;
/// The pause before the next attempt to fetch, while this broker is not registered.
const UNREGISTERED_MS: i64 = 10;
/// The pause after the leader has rejected a request, because this broker is not registered there.
const REFUSED_MS: i64 = 20;

/// The fetchers of one broker, one for each leader.
#[derive(Debug, Default)]
pub(super) struct ReplicaFetchers {
    fetchers: BTreeMap<BrokerId, Fetcher>,
    /// The leader of each partition that this broker follows.
    leaders: BTreeMap<TopicIdPartition, BrokerId>,
}

#[derive(Debug)]
struct Fetcher {
    plan: FetchPlan,
    dialer: Dialer,
    in_flight: VecDeque<u64>,
    progress: Vec<FollowerProgress>,
    next_number: u64,
    /// When the last frame arrived, or when the oldest pending request was sent.
    quiet_since_ms: i64,
}

impl Fetcher {
    fn new(leader: BrokerId) -> Self {
        Self {
            plan: FetchPlan::default(),
            // The monotonic clock is never below 0, so the first attempt is due at once.
            dialer: Dialer::new(leader, Lane::Fetch, 0),
            in_flight: VecDeque::new(),
            progress: Vec::new(),
            next_number: 1,
            quiet_since_ms: 0,
        }
    }
}

impl ReplicaFetchers {
    fn fetcher(&mut self, leader: BrokerId) -> &mut Fetcher {
        self.fetchers.entry(leader).or_insert_with(|| Fetcher::new(leader))
    }

    pub(super) fn on_follow(&mut self, position: FetchPosition) {
        let (tp, leader) = (position.partition, position.leader);
        if let Some(before) = self.leaders.insert(tp, leader).filter(|before| *before != leader) {
            self.fetcher(before).plan.on_unfollow(&tp);
        }
        self.fetcher(leader).plan.on_follow(position);
    }

    pub(super) fn on_unfollow(&mut self, tp: &TopicIdPartition) {
        if let Some(leader) = self.leaders.remove(tp) {
            self.fetcher(leader).plan.on_unfollow(tp);
        }
    }

    pub(super) fn on_durable(&mut self, progress: DurableProgress) {
        let DurableProgress { leader, progress } = progress;
        let fetcher = self.fetcher(leader);
        if fetcher.plan.on_progress(progress) {
            fetcher.progress.push(progress);
        }
    }

    /// The dialer for the connection to a leader.
    pub(super) fn dialer(&mut self, leader: BrokerId) -> Option<&mut Dialer> {
        self.fetchers.get_mut(&leader).map(|fetcher| &mut fetcher.dialer)
    }

    pub(super) fn dialers(&mut self) -> impl Iterator<Item = &mut Dialer> {
        self.fetchers.values_mut().map(|fetcher| &mut fetcher.dialer)
    }

    /// Handles a new connection to a leader, after the handshake.
    pub(super) fn on_connected(&mut self, to: BrokerId, now_ms: i64) {
        let fetcher = self.fetcher(to);
        fetcher.in_flight.clear();
        fetcher.quiet_since_ms = now_ms;
        fetcher.progress = fetcher.plan.on_connected();
    }

    /// Handles a fetch response. Returns the records for the shard. After an error, the connection
    /// must be closed.
    pub(super) fn on_fetched(
        &mut self,
        connection: ConnectionId,
        number: u64,
        answer: ReplicaFetchResponse,
        now_ms: i64,
    ) -> Result<Option<(BrokerId, Vec<ReplicaAppend>)>, ()> {
        let found =
            self.fetchers.iter_mut().find(|(_, one)| one.dialer.connection() == Some(connection));
        let Some((leader, fetcher)) = found else { return Ok(None) };
        fetcher.quiet_since_ms = now_ms;
        if fetcher.in_flight.pop_front() != Some(number) || answer.error_code != 0 {
            fetcher.dialer.on_closed(connection, now_ms);
            fetcher.dialer.wait_until(now_ms + REFUSED_MS);
            return Err(());
        }
        let had_nothing = answer.partitions.iter().all(|partition| partition.records.is_empty());
        let mut appends = Vec::new();
        for partition in answer.partitions {
            appends.extend(fetcher.plan.on_answer(number, partition, now_ms));
        }
        fetcher.progress.extend(fetcher.plan.unacknowledged_progress(had_nothing, now_ms));
        Ok((!appends.is_empty()).then_some((*leader, appends)))
    }

    pub(super) fn on_appended(
        &mut self,
        leader: BrokerId,
        tps: &[TopicIdPartition],
        results: Vec<Result<FetchPosition, ReplicaAppendError>>,
        now_ms: i64,
    ) {
        let fetcher = self.fetcher(leader);
        for (tp, result) in tps.iter().zip(results) {
            fetcher.plan.on_appended(tp, result, now_ms);
        }
    }

    /// When [`Self::poll_outputs`] must be called next.
    pub(super) fn next_due_ms(&self) -> Option<i64> {
        let due =
            self.fetchers.values().filter(|fetcher| !fetcher.plan.is_empty()).map(|fetcher| {
                let dial = fetcher.dialer.next_due_ms();
                let silence = (dial.is_none() && !fetcher.in_flight.is_empty())
                    .then_some(fetcher.quiet_since_ms + SILENCE_MS_MAX);
                let resume = fetcher.plan.next_resume_ms();
                [dial, silence, resume].into_iter().flatten().min()
            });
        due.flatten().min()
    }

    /// Returns the connections to dial and the requests to send. `addresses` returns the addresses
    /// of a leader.
    pub(super) fn poll_outputs(
        &mut self,
        broker_epoch: i64,
        addresses: impl Fn(BrokerId) -> Vec<String>,
        now_ms: i64,
    ) -> Vec<Output> {
        let mut outputs = Vec::new();
        for (leader, fetcher) in &mut self.fetchers {
            fetcher.plan.resume(now_ms);
            let Some(connection) = fetcher.dialer.connection() else {
                let is_due = fetcher.dialer.next_due_ms().is_some_and(|due_ms| now_ms >= due_ms);
                if is_due && !fetcher.plan.is_empty() {
                    if broker_epoch < 0 && !fetcher.dialer.is_dialing() {
                        fetcher.dialer.wait_until(now_ms + UNREGISTERED_MS);
                    } else {
                        outputs.extend(fetcher.dialer.dial(&addresses(*leader), now_ms));
                    }
                }
                continue;
            };
            if fetcher.plan.is_empty() && fetcher.in_flight.is_empty()
                || (!fetcher.in_flight.is_empty()
                    && now_ms - fetcher.quiet_since_ms >= SILENCE_MS_MAX)
            {
                fetcher.dialer.on_closed(connection, now_ms);
                outputs.push(Output::Close(connection));
                continue;
            }
            outputs.extend(fetcher.poll_session(connection, broker_epoch, now_ms));
        }
        outputs
    }
}

impl Fetcher {
    fn poll_session(
        &mut self,
        connection: ConnectionId,
        broker_epoch: i64,
        now_ms: i64,
    ) -> Vec<Output> {
        let mut outputs = Vec::new();
        if let Some(request) = progress_request(broker_epoch, &mut self.progress) {
            outputs.push(Output::Send(connection, Packet::Progress(request)));
        }
        let is_due = match self.in_flight.len() {
            0 => !self.plan.is_empty(),
            1 => self.plan.has_updates(),
            _ => false,
        };
        if is_due {
            let number = self.next_number;
            self.next_number += 1;
            let request = fetch_request(broker_epoch, &mut self.plan, number);
            if self.in_flight.is_empty() {
                self.quiet_since_ms = now_ms;
            }
            self.in_flight.push_back(number);
            outputs.push(Output::Send(connection, Packet::Fetch(number, request)));
        }
        outputs
    }
}
