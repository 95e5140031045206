//! The requests of a consumer, and the records that it returns.

use varve_broker::simulation::SimulatedBroker;
use varve_client::simulation::{Fetched, OffsetLookupKind};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::vocabulary::{BrokerId, LeaderEpoch, Offset};

use super::{FetchEvent, FetchRequest};
use crate::clients::ClientEvent;
use crate::coverage::Branch;
use crate::invariants::{CheckResult, stable_reads, violated};
use crate::members::PATIENCE_US;
use crate::world::{Event, World, index_of};

/// The maximum number of bytes for one partition in a response.
const FETCH_BYTES_MAX: usize = 32 << 10;
/// The maximum number of records that an application takes at once.
const RECORDS_MAX: u64 = 400;

impl World {
    /// A member continues to read.
    pub(crate) fn consume(&mut self, member: usize) -> CheckResult {
        self.learn_leaders(member);
        self.find_positions(member)?;
        self.send_fetches(member);
        self.receive(member)
    }

    /// A random broker reports the leaders.
    fn learn_leaders(&mut self, member: usize) {
        let asked = self.random.index(self.machines.len());
        if let Some(leaders) = self.leaders_by(asked, &self.clients.tps()) {
            self.members.application(member).consumer.on_leaders(&leaders, self.now_us);
        }
    }

    /// The broker that a consumer considers the leader of a partition, and its epoch, if that
    /// broker can respond now.
    fn leader_for(&self, member: usize, partition: i32) -> Option<(&SimulatedBroker, i32)> {
        let (id, epoch) = self.members.consumer(member).leader(partition)?;
        let broker = self.machines[index_of(BrokerId(id))].responding_broker(self.now_us)?;
        Some((broker, epoch))
    }

    /// Leaders report where logs start and epochs end.
    fn find_positions(&mut self, member: usize) -> CheckResult {
        let now_us = self.now_us;
        for lookup in self.members.consumer(member).lookups(now_us) {
            let partition = lookup.partition;
            let tp = self.clients.tp(partition);
            let Some((broker, epoch)) = self.leader_for(member, partition) else { continue };
            match lookup.kind {
                // The coordinator responds to this.
                OffsetLookupKind::Committed => {}
                OffsetLookupKind::Beginning => {
                    let Ok(replica) = broker.led(&tp, epoch) else { continue };
                    // The log of another replica may start earlier than that of the replica that
                    // rejected the position.
                    let reader = (member, partition);
                    let seen = self.invariants.consumed.position(reader).unwrap_or(0);
                    let group = self.members.group(member);
                    let committed = self.invariants.groups.committed(group, partition);
                    let begin = replica.positions.log_start.0.max(seen).max(committed.unwrap_or(0));
                    let application = self.members.application(member);
                    application.consumer.on_beginning(&lookup.name, begin, now_us);
                    application.open.retain(|(other, _)| *other != partition);
                    self.invariants.consumed.on_position(reader, begin)?;
                    self.coverage.hit(Branch::PositionReset);
                }
                OffsetLookupKind::EpochEnd(asked) => {
                    let Ok(end) = broker.epoch_end_for(&tp, epoch, LeaderEpoch(asked)) else {
                        continue;
                    };
                    let end = (end.0.0, end.1.0);
                    let application = self.members.application(member);
                    let set_back =
                        application.consumer.on_epoch_end(&lookup.name, epoch, end, now_us);
                    if let Some(position) = set_back {
                        let what = format!(
                            "member {member} at {position} of {tp}: epoch {asked} ends at {end:?}"
                        );
                        return violated(
                            "A12: records that a consumer has read are not truncated",
                            what,
                        );
                    }
                    self.coverage.hit(Branch::PositionConfirmed);
                }
            }
        }
        Ok(())
    }

    fn send_fetches(&mut self, member: usize) {
        let now_us = self.now_us;
        let consumer = self.members.consumer(member);
        let leaders = consumer.share().into_iter().filter_map(|index| consumer.leader(index));
        let mut brokers: Vec<i32> = leaders.map(|(id, _)| id).collect();
        brokers.sort_unstable();
        brokers.dedup();
        for id in brokers {
            let machine = index_of(BrokerId(id));
            let application = self.members.application(member);
            if application.fetching.contains_key(&machine) {
                continue;
            }
            let fetches = application.consumer.plan_fetch(id, now_us);
            if fetches.is_empty() {
                continue;
            }
            let number = self.fetches.next_number;
            self.fetches.next_number += 1;
            application.fetching.insert(machine, number);
            self.fetches.requests.insert(number, FetchRequest { member, machine, fetches });
            let delay_us = self.random.skewed(self.profile.latency_us);
            self.after(delay_us, fetch_event(FetchEvent::Arrive { machine, number }));
            self.after(PATIENCE_US, fetch_event(FetchEvent::Answer { number, answers: None }));
        }
    }

    /// Handles an event of a member's fetch.
    pub(crate) fn on_fetch(&mut self, event: FetchEvent) -> CheckResult {
        match event {
            FetchEvent::Arrive { machine, number } => self.on_fetch_arrived(machine, number),
            FetchEvent::Answer { number, answers } => {
                self.on_fetch_answered(number, answers);
                Ok(())
            }
        }
    }

    fn on_fetch_arrived(&mut self, machine: usize, number: u64) -> CheckResult {
        let Some(request) = self.fetches.requests.get(&number) else { return Ok(()) };
        let at = &self.machines[machine];
        let Some(broker) = &at.broker else {
            let event = fetch_event(FetchEvent::Answer { number, answers: None });
            self.refuse_connection(machine, event);
            return Ok(());
        };
        let mut answers = Vec::with_capacity(request.fetches.len());
        for fetch in &request.fetches {
            let tp = self.clients.tp(fetch.partition);
            let (epoch, from) = (fetch.leader_epoch, Offset(fetch.offset));
            let answer = match broker.serve(&tp, epoch, from, FETCH_BYTES_MAX) {
                Ok(served) => {
                    let known = &self.invariants.committed;
                    stable_reads::check((tp, false), at.id, served.records.clone(), known)?;
                    Ok(Fetched {
                        records: served.records,
                        high_watermark: served.replica.positions.high_watermark.0,
                        log_start: served.replica.positions.log_start.0,
                    })
                }
                // A broker without a valid lease may have been replaced, so it does not report
                // where the log ends.
                Err(ErrorCode::OffsetOutOfRange)
                    if !self.invariants.newest.is_leader(tp, at.id)
                        && broker.replica(&tp).is_some_and(|own| own.positions.log_end < from) =>
                {
                    Err(ErrorCode::NotLeaderOrFollower)
                }
                Err(code) => Err(code),
            };
            answers.push(answer);
        }
        self.trace.note(&[number, machine as u64]);
        let delay_us = self.random.skewed(self.profile.latency_us);
        self.after(delay_us, fetch_event(FetchEvent::Answer { number, answers: Some(answers) }));
        Ok(())
    }

    fn on_fetch_answered(&mut self, number: u64, answers: Option<Vec<Result<Fetched, ErrorCode>>>) {
        let Some(FetchRequest { member, .. }) = self.fetches.requests.get(&number) else { return };
        let until_us = self.members.paused_until_us(*member);
        if until_us > self.now_us {
            self.at(until_us, fetch_event(FetchEvent::Answer { number, answers }));
            return;
        }
        let request = self.fetches.requests.remove(&number).expect("it was there a moment ago");
        let FetchRequest { member, machine, fetches } = request;
        let id = self.machines[machine].id.0;
        let now_us = self.now_us;
        let application = self.members.application(member);
        application.fetching.remove(&machine);
        let Some(answers) = answers else {
            application.consumer.on_broker_failure(id);
            return;
        };
        for (fetch, answer) in fetches.iter().zip(answers) {
            application.consumer.on_fetched(&fetch.name, id, answer, now_us);
        }
    }

    /// The application takes records, and processes them at some time.
    fn receive(&mut self, member: usize) -> CheckResult {
        let now_us = self.now_us;
        let count = match self.is_healed {
            true => RECORDS_MAX,
            false => self.random.below(RECORDS_MAX),
        };
        let application = self.members.application(member);
        let mut is_empty = true;
        for _ in 0..count {
            if !application.marks {
                self.invariants.consumed.on_all_processed(member);
            }
            let Some(record) = application.consumer.recv(now_us) else { break };
            is_empty = false;
            let reader = (member, record.partition);
            self.trace.note(&[member as u64, record.offset.unsigned_abs()]);
            self.invariants.consumed.on_record(reader, record.offset)?;
            if application.marks {
                application.open.push((record.partition, record.offset));
            }
        }
        if !is_empty {
            self.coverage.hit(Branch::RecordsReturned);
        }
        let mut left = Vec::new();
        for (partition, offset) in std::mem::take(&mut application.open) {
            if self.is_healed || !self.random.one_in(5) {
                application.consumer.mark(partition, offset);
                self.invariants.consumed.on_processed((member, partition), offset);
            } else {
                left.push((partition, offset));
            }
        }
        application.open = left;
        let errors = application.consumer.take_errors();
        if errors.is_empty() {
            return Ok(());
        }
        violated("a consumer reports no error", format!("member {member}: {errors:?}"))
    }

    /// The coordinator of a member has returned the committed offsets.
    pub(crate) fn on_committed_found(
        &mut self,
        member: usize,
        offsets: &[(i32, i64)],
    ) -> CheckResult {
        let now_us = self.now_us;
        let application = self.members.application(member);
        for lookup in application.consumer.lookups(now_us) {
            let found = offsets.iter().find(|(partition, _)| *partition == lookup.partition);
            let Some((partition, offset)) =
                found.filter(|_| lookup.kind == OffsetLookupKind::Committed)
            else {
                continue;
            };
            let offset = Some(*offset).filter(|offset| *offset >= 0);
            application.consumer.on_committed_found(&lookup.name, offset, now_us);
            if let Some(offset) = offset {
                self.invariants.consumed.on_position((member, *partition), offset)?;
            }
        }
        Ok(())
    }

    /// A member loses its assignment.
    pub(crate) fn revoke_assignment(&mut self, member: usize) {
        let application = self.members.application(member);
        application.consumer.on_partitions_lost();
        application.open.clear();
        self.invariants.consumed.on_lost(member);
    }
}

fn fetch_event(event: FetchEvent) -> Event {
    Event::Client(ClientEvent::Fetch(event))
}
