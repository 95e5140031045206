//! The requests of the producer over its connections, and the results of its records.

use std::time::Duration;

use bytes::Bytes;
use varve_broker::shard::ProduceError;
use varve_broker::simulation::produce_error;
use varve_client::simulation::{Outcome, ReadyBatch, Reply};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::records::{DecompressLimits, RecordBatch, ValidationLimits, validate_batch};
use varve_protocol::vocabulary::{BrokerId, Offset, TopicIdPartition};

use super::{CrateEvent, IDS_FROM, Made, Request};
use crate::clients::ClientEvent;
use crate::coverage::Branch;
use crate::invariants::{CheckResult, Sent, spurious, violated};
use crate::world::{Event, World, index_of};

/// After this time without a response, the producer switches to another broker if that one leads by
/// then, like the sender of the crate.
const SILENCE_US: u64 = 1_000_000;
/// After this time without a response, the producer asks other brokers for the leader.
const SUSPICION_US: u64 = 200_000;
/// The pause between two requests for the leader.
const LEARN_PAUSE_US: u64 = 10_000;
/// The average time until delayed data arrives after its connection was closed.
const HELD_BACK_US: u64 = 100_000;
/// The producer creates no more records while this many have no result.
const OPEN_MAX: usize = 200;
/// Events have a resolution of a microsecond.
const TIMER_TOLERANCE: Duration = Duration::from_micros(10);

impl World {
    pub(crate) fn begin_crate_producer(&mut self) {
        self.invariants.committed.records.set_ids(IDS_FROM);
        let delay_us = self.random.below(500_000);
        self.crate_event(delay_us, CrateEvent::Make);
        self.identify();
    }

    pub(crate) fn crate_producer(&mut self, event: CrateEvent) -> CheckResult {
        match event {
            CrateEvent::Make => self.make_records(),
            CrateEvent::Step => {
                self.producer.step_us = None;
                self.step_producer()
            }
            CrateEvent::Arrive { machine, number } => self.on_crate_request(machine, number),
            CrateEvent::Answer { number, result } => self.on_crate_answer(number, result),
            CrateEvent::Unanswered { number } => {
                let request = self.producer.requests.get(&number);
                let Some((machine, connection)) = request.map(|it| (it.machine, it.connection))
                else {
                    return Ok(());
                };
                self.give_up(machine, connection);
                self.step_producer()
            }
            CrateEvent::Break { machine, connection } => {
                self.give_up(machine, connection);
                self.step_producer()
            }
            CrateEvent::Learn => self.on_learned(),
            CrateEvent::Identify => {
                self.producer.is_identifying = false;
                self.producer.core.on_identity(self.producer.next_id);
                self.producer.next_id += 1;
                self.step_producer()
            }
        }
    }

    fn crate_event(&mut self, delay_us: u64, event: CrateEvent) {
        self.after(delay_us, Event::Client(ClientEvent::Crate(event)));
    }

    fn make_records(&mut self) -> CheckResult {
        let delay_us = self.random.skewed(self.profile.produce_every_us);
        self.crate_event(delay_us, CrateEvent::Make);
        let tps = self.clients.tps();
        if tps.is_empty() || self.clients.is_stopped() || self.producer.open.len() > OPEN_MAX {
            return Ok(());
        }
        if !self.producer.core.is_ready() {
            self.learn();
            return Ok(());
        }
        if self.oldest_in_flight().any(|it| it.sent_us + SUSPICION_US < self.now_us) {
            self.learn();
        }
        let partition = i32::try_from(self.random.index(tps.len())).expect("it is small");
        let timestamp_ms = self.timestamp().0;
        for _ in 0..self.random.between(1, 3) {
            let record = self.producer.next_record;
            self.producer.next_record += 1;
            let bytes = usize::try_from(self.random.between(1, self.profile.value_bytes_max));
            let value = format!("{record}/{}", "x".repeat(bytes.expect("it is small")));
            let now_us = self.now_us;
            let taken = self.producer.core.enqueue(record, partition, value, timestamp_ms, now_us);
            taken.expect("a producer that is not fenced has no fatal error");
            self.producer.open.insert(record, Made { partition, made_us: now_us });
        }
        self.step_producer()
    }

    /// Sends what is due and handles the results of records.
    fn step_producer(&mut self) -> CheckResult {
        let in_flight_max = self.profile.in_flight_max;
        let next_us = loop {
            let (links, machines) = (&self.producer.links, &self.machines);
            let can_take = |broker| {
                let index = index_of(BrokerId(broker));
                machines[index].broker.is_some() && links[index].in_flight.len() < in_flight_max
            };
            let due = self.producer.core.drain(can_take, self.now_us);
            if due.needs_producer_id {
                self.identify();
            }
            if due.wants_leaders {
                self.learn();
            }
            if due.ready_batches.is_empty() {
                break due.next_us;
            }
            for ready_batch in due.ready_batches {
                self.send_crate_batch(ready_batch);
            }
        };
        if let Some(next_us) = next_us.map(|next_us| next_us.max(self.now_us + 1))
            && self.producer.step_us.is_none_or(|step_us| next_us < step_us)
        {
            self.producer.step_us = Some(next_us);
            self.at(next_us, Event::Client(ClientEvent::Crate(CrateEvent::Step)));
        }
        self.note_repairs();
        for outcome in self.producer.core.take_outcomes() {
            self.on_outcome(&outcome)?;
        }
        Ok(())
    }

    fn note_repairs(&mut self) {
        let (retried, raised) = self.producer.core.repairs();
        let before = std::mem::replace(&mut self.producer.repairs, (retried, raised));
        if retried > before.0 {
            self.coverage.hit(Branch::CrateRetried);
        }
        if raised > before.1 {
            self.coverage.hit(Branch::CrateEpochRaised);
        }
    }

    fn on_outcome(&mut self, outcome: &Outcome) -> CheckResult {
        let Outcome { record, result } = outcome;
        let Some(Made { partition, made_us }) = self.producer.open.remove(record) else {
            return Ok(());
        };
        let line = format_args!("crate's producer: record {record} is {result:?}");
        self.trace.line(self.now_us, line);
        let waited = Duration::from_micros(self.now_us - made_us);
        if waited > self.producer.delivery_timeout + TIMER_TOLERANCE {
            let what = format!("record {record} has its result after {waited:?}");
            return violated("a record has its result within delivery_timeout", what);
        }
        let committed = &mut self.invariants.committed;
        match result {
            Ok(offset) => {
                let index = usize::try_from(partition).expect("it is an index");
                let latest = &mut self.producer.acknowledged_made_us[index];
                *latest = (*latest).max(Some(made_us));
                committed.records.on_written(*record, *offset)
            }
            Err(error) if error.possibly_written() => {
                self.coverage.hit(Branch::CrateUnknown);
                Ok(())
            }
            Err(_) => {
                self.coverage.hit(Branch::CrateUnwritten);
                committed.records.on_unwritten(*record)
            }
        }
    }

    fn send_crate_batch(&mut self, ready_batch: ReadyBatch) {
        let ReadyBatch { broker, partition, bytes, name } = ready_batch;
        let machine = index_of(BrokerId(broker));
        let tp = self.clients.tps()[usize::try_from(partition).expect("it is an index")];
        let (mark, records) = read(&bytes);
        let number = self.producer.next_number;
        self.producer.next_number += 1;
        let line = format_args!(
            "crate's producer sends {number}: partition {partition}, epoch {}, sequence {}, records {records:?}, to {broker}",
            mark.1, mark.2
        );
        self.trace.line(self.now_us, line);
        self.invariants.committed.records.on_sent(tp, mark, records);
        let at_us = self.now_us + self.random.skewed(self.profile.latency_us);
        let fails = !self.is_healed && self.random.one_in(40);
        let link = &mut self.producer.links[machine];
        let at_us = link.request_order.next_arrival_us(at_us);
        link.in_flight.push_back(number);
        let connection = link.connection;
        let mut request = Request {
            name,
            bytes,
            partition,
            machine,
            run: self.machines[machine].run,
            connection,
            sent_us: self.now_us,
            is_stuck: false,
            is_given_up: false,
        };
        if fails && !link.is_stuck {
            link.is_stuck = self.random.one_in(2);
            if !link.is_stuck {
                let delay_us = self.random.skewed(self.profile.latency_us);
                self.crate_event(delay_us, CrateEvent::Break { machine, connection });
            }
        }
        if self.producer.links[machine].is_stuck {
            request.is_stuck = true;
        } else {
            let event = CrateEvent::Arrive { machine, number };
            self.at(at_us, Event::Client(ClientEvent::Crate(event)));
        }
        self.producer.requests.insert(number, request);
        self.crate_event(self.producer.patience_us, CrateEvent::Unanswered { number });
    }

    fn on_crate_request(&mut self, machine: usize, number: u64) -> CheckResult {
        let Some(request) = self.producer.requests.get(&number) else { return Ok(()) };
        let (run, at) = (request.run, &self.machines[machine]);
        if at.broker.is_none() || at.run != run {
            if request.is_given_up {
                self.producer.requests.remove(&number);
            } else if at.is_on {
                // The connection is reset.
                let delay_us = self.random.skewed(self.profile.latency_us);
                self.crate_event(delay_us, CrateEvent::Unanswered { number });
            }
            return Ok(());
        }
        let (bytes, partition) = (request.bytes.clone(), request.partition);
        let tp = self.clients.tps()[usize::try_from(partition).expect("it is an index")];
        let batch =
            validate_batch(bytes, &ValidationLimits::default()).expect("the batch is valid");
        let timeout_ms = i64::try_from(self.producer.patience_us / 1_000).expect("it is small");
        self.step(machine, run, "produce", |broker| broker.produce(number, tp, batch, timeout_ms))
    }

    /// Handles the response of a leader.
    pub(crate) fn on_crate_produced(
        &mut self,
        index: usize,
        number: u64,
        result: Result<Offset, ProduceError>,
    ) -> CheckResult {
        let id = self.machines[index].id;
        self.trace.line(self.now_us, format_args!("  {id} answers {number}: {result:?}"));
        let Some(request) = self.producer.requests.get(&number) else { return Ok(()) };
        let tp = self.clients.tps()[usize::try_from(request.partition).expect("an index")];
        let ((producer, _, sequence, crc), _) = read(&request.bytes);
        match &result {
            Ok(offset) => {
                self.trace.note(&[number, u64::try_from(offset.0).unwrap_or(u64::MAX)]);
                self.coverage.hit(Branch::Acknowledged);
                self.check_acknowledged(index, Sent { tp, crc, producer, sequence }, *offset)?;
            }
            Err(error) if produce_error(error) == ErrorCode::OutOfOrderSequenceNumber => {
                spurious::check(tp, id, (producer, crc), &self.invariants.replicas)?;
            }
            Err(_) => {}
        }
        let at_us = self.now_us + self.random.skewed(self.profile.latency_us);
        let at_us = self.producer.links[index].response_order.next_arrival_us(at_us);
        let event = CrateEvent::Answer { number, result };
        self.at(at_us, Event::Client(ClientEvent::Crate(event)));
        Ok(())
    }

    fn on_crate_answer(
        &mut self,
        number: u64,
        result: Result<Offset, ProduceError>,
    ) -> CheckResult {
        let Some(request) = self.producer.requests.remove(&number) else { return Ok(()) };
        if request.is_given_up {
            return Ok(());
        }
        self.trace.line(self.now_us, format_args!("crate's producer gets {number}: {result:?}"));
        self.producer.links[request.machine].in_flight.retain(|other| *other != number);
        let reply = match result {
            Ok(offset) => Reply::Written(offset.0),
            Err(error) => Reply::Refused(produce_error(&error)),
        };
        self.reply(&request, reply);
        self.step_producer()
    }

    fn reply(&mut self, request: &Request, reply: Reply) {
        let jitter = f64::from(u32::try_from(self.random.below(1_000)).expect("small")) / 1e3;
        let back = (reply, request.bytes.clone());
        if self.producer.core.on_reply(&request.name, back, jitter, self.now_us) {
            self.learn();
        }
    }

    /// Closes a connection if it is still the current one. Its requests fail, but data that was
    /// already sent still arrives, even if it was delayed.
    fn give_up(&mut self, machine: usize, connection: u64) {
        let link = &mut self.producer.links[machine];
        if link.connection != connection {
            return;
        }
        let before = std::mem::take(link);
        link.connection = connection + 1;
        let line = format_args!("crate's producer gives up a connection to {}", machine + 1);
        self.trace.line(self.now_us, line);
        let mut at_us = self.now_us + self.random.skewed(HELD_BACK_US);
        for number in before.in_flight {
            let Some(mut request) = self.producer.requests.remove(&number) else { continue };
            request.is_given_up = true;
            if request.is_stuck {
                at_us += 1;
                let event = CrateEvent::Arrive { machine, number };
                self.at(at_us, Event::Client(ClientEvent::Crate(event)));
            }
            self.reply(&request, Reply::Broken);
            self.producer.requests.insert(number, request);
        }
        self.learn();
    }

    fn identify(&mut self) {
        if !std::mem::replace(&mut self.producer.is_identifying, true) {
            let delay_us = 2 * self.random.skewed(self.profile.latency_us);
            self.crate_event(delay_us, CrateEvent::Identify);
        }
    }

    fn learn(&mut self) {
        if !std::mem::replace(&mut self.producer.is_learning, true) {
            let delay_us = LEARN_PAUSE_US + 2 * self.random.skewed(self.profile.latency_us);
            self.crate_event(delay_us, CrateEvent::Learn);
        }
    }

    fn on_learned(&mut self) -> CheckResult {
        self.producer.is_learning = false;
        let asked = self.random.index(self.machines.len());
        let tps = self.clients.tps();
        let Some(leaders) = self.leaders_by(asked, &tps) else {
            self.learn();
            return Ok(());
        };
        self.producer.core.on_leaders(&leaders, self.now_us);
        let is_left = |oldest: &Request| {
            let is_silent = oldest.sent_us + SILENCE_US <= self.now_us;
            let leader = self.producer.core.leader(oldest.partition)?;
            let is_elsewhere = index_of(BrokerId(leader)) != oldest.machine;
            (is_silent && is_elsewhere).then_some((oldest.machine, oldest.connection))
        };
        let left: Vec<_> = self.oldest_in_flight().filter_map(is_left).collect();
        for (machine, connection) in left {
            self.give_up(machine, connection);
        }
        self.step_producer()
    }

    /// The request of each link that has waited longest for its response.
    fn oldest_in_flight(&self) -> impl Iterator<Item = &Request> {
        let oldest = self.producer.links.iter().filter_map(|link| link.in_flight.front());
        oldest.filter_map(|number| self.producer.requests.get(number))
    }

    /// The leaders and their epochs, according to the broker of a machine. Returns `None` if that
    /// broker does not respond or does not know them.
    pub(crate) fn leaders_by(
        &self,
        machine: usize,
        tps: &[TopicIdPartition],
    ) -> Option<Vec<(Option<i32>, i32)>> {
        let image = self.machines[machine].responding_broker(self.now_us)?.metadata().image;
        let leader = |tp| {
            let partition = image.partition(tp)?;
            Some((partition.leader.map(|id| id.0), partition.leader_epoch.0))
        };
        tps.iter().map(leader).collect()
    }
}

/// The identity of a batch (its producer id, epoch, first sequence and CRC), and the numbers of its
/// records.
fn read(bytes: &Bytes) -> ((i64, i16, i32, u32), Vec<u64>) {
    let batch = RecordBatch::parse(bytes).expect("it was just made");
    let header = batch.header();
    let mark = (header.producer_id.0, header.producer_epoch.0, header.base_sequence, header.crc);
    let records = batch.records(&DecompressLimits::default()).expect("it is not compressed");
    let number = |value: &[u8]| {
        let text = std::str::from_utf8(value).expect("it is text");
        text.split('/').next().expect("it begins with a number").parse().expect("it is one")
    };
    let numbers = records.map(|record| {
        let value = record.expect("it was just made").value.expect("it has a value");
        number(&value)
    });
    (mark, numbers.collect())
}
