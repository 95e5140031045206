//! The producer's I/O: one task that sends due batches and passes the responses to the accumulator.
//!
//! Requests to one broker are sent in order over one connection, several at a time. The sender waits for their responses
//! itself. Tasks do everything else that takes time, and send the result here as an [`Event`].
//!
//! A record without a key cannot change its partition later. The sender therefore stays connected
//! to all brokers that such records may go to, so that it notices a dead one before a record goes
//! there.

mod event;
mod identity;
mod links;
mod responses;
mod transactions;

use super::accumulator::{BatchReference, DrainResult, ReadyBatch, SendFollowUp, SendResult};
use super::request::{Sent, Submitted};
use super::schedule::BrokerLane;
use super::shared::ProducerInner;
use crate::clock::{self, Instant};
use crate::error::{ProduceError, RequestError};
use crate::net::Lane;
use crate::spawn::spawn;
use bytes::Bytes;
use event::Event;
use links::{Link, ResponseCheck};
use responses::Responses;
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::mpsc;
use varve_protocol::backoff::Backoff;

/// The capacity of the queue of events. A task waits while it is full.
const EVENTS_MAX: usize = 256;
/// The wait between two metadata requests while a leader is missing.
const REFRESH_BACKOFF: Backoff =
    Backoff::new(Duration::from_millis(10), Duration::from_millis(200));

/// The sender's own state.
struct Sender {
    shared: Arc<ProducerInner>,
    links: BTreeMap<BrokerLane, Link>,
    /// The brokers that records without a key may go to.
    sticky_leaders: BTreeSet<i32>,
    responses: Responses,
    /// Requests so far.
    request_count: u64,
    events: mpsc::Sender<Event>,
    is_refreshing: bool,
    refresh_backoff: Backoff,
    /// No metadata is requested before this.
    refresh_at: Option<Instant>,
    must_refresh: bool,
    is_identifying: bool,
    is_adding_partitions: bool,
    /// The number of the last dropped transaction that a task aborts.
    dropped_transaction: u64,
}

/// Runs until the producer is closed and all batches have completed.
pub(super) async fn run(shared: Arc<ProducerInner>) {
    let (events, mut inbox) = mpsc::channel(EVENTS_MAX);
    let config = shared.cluster.config();
    let refresh_backoff = REFRESH_BACKOFF;
    // Zero is allowed, as in Kafka's clients, but time must still pass.
    let max_age = config.metadata_max_age.max(Duration::from_millis(1));
    let mut metadata = shared.cluster.watch();
    let mut aging = tokio::time::interval(max_age);
    aging.reset();
    // One for all steps: setting it to a later time, as each request does, is cheap.
    let mut timer = pin!(tokio::time::sleep(Duration::ZERO));
    let mut sender = Sender {
        shared,
        links: BTreeMap::new(),
        sticky_leaders: BTreeSet::new(),
        responses: Responses::default(),
        request_count: 0,
        events,
        is_refreshing: false,
        refresh_backoff,
        refresh_at: None,
        must_refresh: false,
        is_identifying: false,
        is_adding_partitions: false,
        dropped_transaction: 0,
    };
    loop {
        let next_at = sender.step();
        // Checked first, so that a transaction that was dropped just before the producer is still aborted.
        let is_done = sender.is_done();
        sender.abort_dropped_transaction();
        if is_done {
            break;
        }
        if let Some(at) = next_at {
            timer.as_mut().reset(at);
        }
        // Rare events first, so that frequent ones cannot delay them.
        tokio::select! {
            biased;
            changed = metadata.changed() => {
                if changed.is_ok() {
                    let known = Arc::clone(&metadata.borrow_and_update());
                    sender.shared.accumulator.lock().apply_metadata(&known);
                }
            }
            _ = aging.tick() => sender.must_refresh = true,
            event = inbox.recv() => {
                if let Some(event) = event {
                    sender.on_event(event);
                }
            }
            ended = sender.responses.ended() => {
                for event in ended {
                    sender.on_event(event);
                }
            }
            () = sender.shared.signal.wake.notified() => {}
            () = timer.as_mut(), if next_at.is_some() => {}
        }
        while let Ok(event) = inbox.try_recv() {
            sender.on_event(event);
        }
    }
    let number = sender.shared.lane;
    sender.shared.cluster.close_lanes(|lane| matches!(lane, Lane::Produce(of, _) if of == number));
}

impl Sender {
    /// Sends due batches. Returns the time of the next call.
    fn step(&mut self) -> Option<Instant> {
        loop {
            let now = clock::now();
            let must_flush =
                self.shared.memory.is_exhausted() || self.shared.is_closing.load(Ordering::Acquire);
            let in_flight_max = self.shared.config.max_in_flight;
            let links = &self.links;
            let can_take = |broker_lane: BrokerLane| {
                links.get(&broker_lane).is_some_and(|link| link.can_take(in_flight_max))
            };
            let (drained, sticky_leaders) = {
                let mut accumulator = self.shared.accumulator.lock();
                (accumulator.drain(must_flush, can_take, now), accumulator.poll_sticky_leaders())
            };
            let DrainResult {
                requests,
                wanted,
                leaderless,
                next_at,
                released_bytes,
                needs_producer_id,
                partitions_to_add,
            } = drained;
            self.shared.memory.give_back(released_bytes);
            let has_sent = !requests.is_empty();
            for (broker_lane, due) in requests {
                self.send(broker_lane, due);
            }
            let connect_at =
                wanted.iter().filter_map(|broker_lane| self.connect(*broker_lane, now)).min();
            let reconnect_at = self.connect_sticky_leaders(sticky_leaders, now);
            if needs_producer_id {
                self.identify();
            }
            self.add_partitions(partitions_to_add);
            self.must_refresh |= !leaderless.is_empty();
            let response_check_at = self.check_responses(&wanted, now);
            let refresh_at = self.refresh(leaderless, now);
            if !has_sent {
                return [next_at, refresh_at, response_check_at, connect_at, reconnect_at]
                    .into_iter()
                    .flatten()
                    .min();
            }
        }
    }

    fn is_done(&self) -> bool {
        self.shared.is_closing.load(Ordering::Acquire) && self.shared.accumulator.lock().is_empty()
    }

    fn on_event(&mut self, event: Event) {
        match event {
            Event::Connected { broker_lane, result } => {
                let broker = broker_lane.broker;
                if let Err(error) = &result {
                    tracing::debug!(broker, %error, "failed to connect to broker");
                    self.must_refresh = true;
                }
                let error = result.as_ref().err().map(ToString::to_string);
                self.shared.accumulator.lock().note_broker(broker, error);
                let link = self.links.entry(broker_lane).or_default();
                link.on_connected(result.as_ref().ok().cloned(), clock::now());
                if let Err(error) = result {
                    self.end_if_refused(error.into());
                }
            }
            Event::Disconnected(broker_lane) => {
                let link = self.links.entry(broker_lane).or_default();
                // The lane may have a new connection already.
                if !link.is_connected() {
                    link.forget_connection();
                    self.must_refresh = true;
                    let broker = broker_lane.broker;
                    let reason = format!("the connection to broker {broker} closed");
                    self.shared.accumulator.lock().note_broker(broker, Some(reason));
                }
            }
            Event::Responded { broker_lane, number, sent, result } => {
                if let Some(link) = self.links.get_mut(&broker_lane) {
                    link.on_response(number, clock::now());
                }
                let responses = match result {
                    Ok(Some(response)) => sent.read(&self.shared.cluster, response),
                    Ok(None) => sent.assume_written(),
                    Err(error) => failed(sent.batches, error),
                };
                self.settle(responses);
            }
            Event::Refreshed(result) => self.on_refreshed(result),
            Event::PartitionsAdded => self.is_adding_partitions = false,
            Event::Identified(result) => self.on_identified(result),
        }
    }

    /// Passes the results of batches to the accumulator, and releases their memory.
    fn settle(&mut self, responses: Vec<(BatchReference, SendResult)>) {
        let now = clock::now();
        let mut released = 0;
        let requests_in_flight = self.requests_in_flight();
        // The batches of a request are retried together.
        let jitter = self.shared.cluster.jitter();
        let mut accumulator = self.shared.accumulator.lock();
        accumulator.stats.requests_in_flight = requests_in_flight;
        for (reference, response) in responses {
            let SendFollowUp { released_bytes, must_refresh } =
                accumulator.on_response(&reference, response, jitter, now);
            released += released_bytes;
            self.must_refresh |= must_refresh;
        }
        drop(accumulator);
        self.shared.memory.give_back(released);
    }

    fn send(&mut self, broker_lane: BrokerLane, due: Vec<ReadyBatch>) {
        let mut failed = Vec::new();
        let mut batches = Vec::with_capacity(due.len());
        for ReadyBatch { reference, outgoing } in due {
            match outgoing.build() {
                Ok(bytes) => batches.push((reference, bytes)),
                Err(error) => {
                    failed.push((reference, SendResult::EncodeFailed { reason: error.to_string() }))
                }
            }
        }
        if !batches.is_empty() {
            failed.extend(self.submit(broker_lane, batches));
        }
        let requests_in_flight = self.requests_in_flight();
        let mut accumulator = self.shared.accumulator.lock();
        accumulator.stats.requests_sent += 1;
        accumulator.stats.requests_in_flight = requests_in_flight;
        drop(accumulator);
        if !failed.is_empty() {
            self.settle(failed);
        }
    }

    /// Sends one request, whose result comes as an event. Returns the results of its batches if it cannot be sent.
    fn submit(
        &mut self,
        broker_lane: BrokerLane,
        batches: Vec<(BatchReference, Bytes)>,
    ) -> Vec<(BatchReference, SendResult)> {
        let link = self.links.entry(broker_lane).or_default();
        let connection = link.connection().expect("a lane is drained only while it is connected");
        let connection = Arc::clone(connection);
        match Sent::submit(&self.shared, &connection, batches) {
            Ok(Submitted { sent, pending }) => {
                let keys = sent.batches.iter().map(|(reference, _)| reference.key).collect();
                self.request_count += 1;
                let number = self.request_count;
                let sent_at = clock::now();
                link.on_sent(number, keys, sent_at);
                let timeout = self.shared.config.request_timeout;
                #[cfg(feature = "metrics")]
                let client_id = self.shared.cluster.config().client_id.clone();
                self.responses.push(broker_lane, async move {
                    let result = pending.result(&connection, timeout).await;
                    #[cfg(feature = "metrics")]
                    if matches!(result, Ok(Some(_))) {
                        crate::metrics::record_produce_request(client_id, clock::now() - sent_at);
                    }
                    Event::Responded { broker_lane, number, sent, result }
                });
                Vec::new()
            }
            Err((batches, error)) => {
                link.forget_connection();
                failed(batches, error)
            }
        }
    }

    fn requests_in_flight(&self) -> u64 {
        self.links.values().map(|link| link.requests_in_flight() as u64).sum()
    }

    /// Checks whether the brokers respond. If one does not, refreshes the metadata. Once there is a new leader, fails
    /// the requests to the previous one, so that their batches go to the new one. Returns the time of the next call.
    fn check_responses(&mut self, wanted: &BTreeSet<BrokerLane>, now: Instant) -> Option<Instant> {
        let accumulator = self.shared.accumulator.lock();
        let mut next_at = None;
        for (lane, link) in &mut self.links {
            let is_wanted = wanted.contains(lane);
            let check_at = match link.check_response(lane.broker, is_wanted, &accumulator, now) {
                ResponseCheck::Wait(check_at) => check_at,
                ResponseCheck::Late(check_at) => {
                    self.must_refresh = true;
                    Some(check_at)
                }
                ResponseCheck::Moved => {
                    link.close("the broker stopped responding, and the partition has a new leader");
                    None
                }
            };
            next_at = check_at.into_iter().chain(next_at).min();
        }
        next_at
    }

    /// Opens the missing connections to the brokers that records without a key may go to. `changed`
    /// replaces these brokers. Returns the time of the next call.
    fn connect_sticky_leaders(
        &mut self,
        changed: Option<BTreeSet<i32>>,
        now: Instant,
    ) -> Option<Instant> {
        if let Some(leaders) = changed {
            for &broker in &leaders {
                self.links.entry(BrokerLane { broker, lane: 0 }).or_default();
            }
            self.sticky_leaders = leaders;
        }
        let missing = self.links.iter().filter(|(lane, link)| {
            link.connection().is_none() && self.sticky_leaders.contains(&lane.broker)
        });
        let missing: Vec<BrokerLane> = missing.map(|(lane, _)| *lane).collect();
        missing.into_iter().filter_map(|lane| self.connect(lane, now)).min()
    }

    /// Opens a connection, unless there is one. Returns the time of the next call.
    fn connect(&mut self, broker_lane: BrokerLane, now: Instant) -> Option<Instant> {
        let link = self.links.entry(broker_lane).or_default();
        if let Err(connect_at) = link.begin_connecting(now) {
            return connect_at;
        }
        let cluster = Arc::clone(&self.shared.cluster);
        let lane = Lane::Produce(self.shared.lane, broker_lane.lane);
        let events = self.events.clone();
        spawn(async move {
            let result = cluster.connection(broker_lane.broker, lane).await;
            // The cluster owns the connection. This task must not keep either alive.
            drop(cluster);
            let closed = result.as_ref().ok().map(|connection| connection.closed());
            let is_received = events.send(Event::Connected { broker_lane, result }).await.is_ok();
            if let Some(closed) = closed.filter(|_| is_received) {
                closed.await;
                let _ = events.send(Event::Disconnected(broker_lane)).await;
            }
        });
        None
    }

    /// Refreshes the metadata of all topics if that is due. Returns when it will be.
    fn refresh(&mut self, leaderless: BTreeSet<Arc<str>>, now: Instant) -> Option<Instant> {
        if !self.must_refresh || self.is_refreshing {
            return None;
        }
        if let Some(at) = self.refresh_at.filter(|at| *at > now) {
            return Some(at);
        }
        self.must_refresh = false;
        self.is_refreshing = true;
        if leaderless.is_empty() {
            self.refresh_backoff.reset();
        }
        self.refresh_at = Some(now + self.refresh_backoff.next(self.shared.cluster.jitter()));
        let mut names = self.shared.accumulator.lock().topic_names();
        names.extend(leaderless);
        let cluster = Arc::clone(&self.shared.cluster);
        let events = self.events.clone();
        spawn(async move {
            let topics: BTreeSet<&str> = names.iter().map(|name| &**name).collect();
            let result = cluster.refresh(Some(&topics), false).await.map(drop);
            let _ = events.send(Event::Refreshed(result)).await;
        });
        None
    }

    fn on_refreshed(&mut self, result: Result<(), RequestError>) {
        self.is_refreshing = false;
        let Err(error) = result else { return };
        tracing::debug!(%error, "failed to refresh metadata");
        self.end_if_refused(error);
    }

    fn end_if_refused(&self, error: RequestError) {
        if error.is_refused() {
            let source = Arc::new(error);
            let context = Box::default();
            let error = ProduceError::Transport { source, possibly_written: false, context };
            let released = self.shared.accumulator.lock().fail_all(error);
            self.shared.memory.give_back(released);
        }
    }
}

/// The results of the batches of a request that failed.
fn failed(
    batches: Vec<(BatchReference, Bytes)>,
    error: RequestError,
) -> Vec<(BatchReference, SendResult)> {
    let error = Arc::new(error);
    let failed = |(reference, bytes)| {
        let error = Arc::clone(&error);
        (reference, SendResult::Failed { error, bytes: Some(bytes) })
    };
    batches.into_iter().map(failed).collect()
}
