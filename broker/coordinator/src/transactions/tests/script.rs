//! Runs scripts: each line is a command and what the state machine does about it.
//!
//! | command | meaning |
//! |---|---|
//! | `init ID [from=P/E] [fresh=P] [timeout=MS]` | InitProducerId, of the producer `from` if given; `fresh` is 1 by default |
//! | `add ID P/E TOPIC:PARTITION…` | AddPartitionsToTxn |
//! | `verify ID P/E TOPIC:PARTITION…` | the same, only to verify |
//! | `commit1`, `abort1`, `commit2`, `abort2 ID P/E [fresh=P]` | EndTxn of a client with this `transaction.version` |
//! | … `[age=MS] [once=true]` | on a connection of this age; of a client that never repeats EndTxn |
//! | … `[user=NAME]` | of this owner; `User:ann` by default |
//! | `charged` | what the owner is charged: IDs and bytes |
//! | `timer` | the time of the next timer |
//! | `exhaust ID` | InitProducerId until a producer with epoch 0 has the last epoch |
//! | `written ID [by=EPOCH]` | the markers that were requested last are written, for this coordinator |
//! | `wait MS`, `expire` | time passes; the check for expired IDs |
//! | `unused`, `remove ID` | the IDs that the owner may displace, oldest first; removes one unless it was used since |
//! | `hold`, `durable`, `fail ERROR` | appends stay pending; the first one completes |
//! | `crash`, `resign` | another election, with the state from the log; another broker is elected |
//! | `describe ID`, `list` | DescribeTransactions, ListTransactions |

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use varve_budget::{Budget, Owner};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::vocabulary::{
    LeaderEpoch, MonotonicMs, Now, ProducerEpoch, ProducerId, TimestampMs,
};

use crate::state_machine::{AppendId, LogRecord, LogReplay, StateMachine, Token};
use crate::transactions::ConnectionOrder;
use crate::transactions::budgets::TransactionBudgets;
use crate::transactions::event::{MarkerWork, TransactionEvent, TransactionalId};
use crate::transactions::machine::{Effect, TransactionMachine};
use crate::transactions::producer_identity::ProducerIdentity;
use crate::transactions::records::TransactionRecord;
use crate::transactions::replay::Replay;
use crate::transactions::request::{AddPartitions, End, Init, Request, Response};
use crate::transactions::settings::TransactionSettings;
use crate::transactions::transaction::{CLIENT_EPOCH_MAX, Transaction};

/// The wall clock differs from the monotonic one, so that no test confuses them.
const WALL_OFFSET_MS: i64 = 1_000_000;
const TIMEOUT_MS: i32 = 60_000;
const EXPIRATION_MS: i64 = 1_000_000;

/// Runs a script on a new state machine.
#[track_caller]
pub(super) fn check(script: &[(&str, &str)]) {
    let mut world = Script::new();
    for (number, (command, expected)) in script.iter().enumerate() {
        world.command(command);
        assert_eq!(world.trace(), *expected, "line {}: {command}", number + 1);
    }
}

struct Script {
    machine: TransactionMachine,
    budgets: TransactionBudgets,
    now_ms: i64,
    leader_epoch: i32,
    next_token: u64,
    holds_appends: bool,
    appends: VecDeque<(AppendId, Vec<TransactionRecord>)>,
    log: Vec<(Bytes, Option<Bytes>)>,
    /// The markers that were requested last.
    works: BTreeMap<String, MarkerWork>,
    /// What the last `unused` returned.
    unused: Vec<(TimestampMs, TransactionalId)>,
    trace: Vec<String>,
}

impl Script {
    fn new() -> Self {
        let settings =
            TransactionSettings { timeout_ms_max: TIMEOUT_MS, id_expiration_ms: EXPIRATION_MS };
        // An owner who is alone gets three IDs.
        let budgets = TransactionBudgets { bytes: Budget::new(1 << 20), id_count: Budget::new(4) };
        let mut world = Self {
            machine: TransactionMachine::new(Arc::new(settings), budgets.clone()),
            budgets,
            now_ms: 0,
            leader_epoch: 0,
            next_token: 0,
            holds_appends: false,
            appends: VecDeque::new(),
            log: Vec::new(),
            works: BTreeMap::new(),
            unused: Vec::new(),
            trace: Vec::new(),
        };
        world.elect();
        world
    }

    fn now(&self) -> Now {
        Now { monotonic: MonotonicMs(self.now_ms), wall: TimestampMs(self.now_ms + WALL_OFFSET_MS) }
    }

    /// Another election of this broker. Appends that are not durable are lost.
    fn elect(&mut self) {
        self.leader_epoch += 1;
        self.appends.clear();
        self.machine.on_leader_epoch(LeaderEpoch(self.leader_epoch));
        self.machine.on_elected();
        let mut replay = Replay::default();
        for (key, value) in &self.log {
            replay.apply(TransactionRecord::decode(key, value.as_deref()).unwrap().unwrap());
        }
        self.machine.on_loaded(self.now(), replay, |_, _| true);
    }

    fn command(&mut self, line: &str) {
        let (options, words): (Vec<&str>, Vec<&str>) =
            line.split(' ').partition(|word| word.contains('='));
        let options: BTreeMap<&str, &str> =
            options.into_iter().filter_map(|word| word.split_once('=')).collect();
        let fresh = options.get("fresh").map(|id| ProducerId(id.parse().unwrap()));
        let owner = Owner::parse(options.get("user").copied().unwrap_or("User:ann"));
        // A connection is named by its age. By default, each request has a new one.
        let age_ms: i64 = options.get("age").map_or(0, |ms| ms.parse().unwrap());
        let connection =
            Some(ConnectionOrder { opened_at: MonotonicMs(self.now_ms - age_ms), number: 0 });
        match words.as_slice() {
            ["init", id] => {
                let timeout_ms = options.get("timeout").map(|ms| ms.parse().unwrap());
                let init = Init {
                    timeout_ms: timeout_ms.unwrap_or(TIMEOUT_MS),
                    expected: options.get("from").map(|text| producer(text)),
                    fresh: fresh.unwrap_or(ProducerId(1)),
                    owner,
                };
                self.request(id, Request::Init(init));
            }
            ["add", id, from, names @ ..] => {
                let add = AddPartitions {
                    producer: producer(from),
                    partitions: partitions(names),
                    connection,
                    owner,
                };
                self.request(id, Request::AddPartitions(add));
            }
            ["verify", id, from, names @ ..] => {
                let verified = self.machine.verify(id, producer(from), partitions(names));
                let codes = |found: Vec<(_, ErrorCode)>| -> Vec<ErrorCode> {
                    found.into_iter().map(|(_, code)| code).collect()
                };
                self.trace.push(format!("{:?}", verified.map(codes)));
            }
            [end @ ("commit1" | "abort1" | "commit2" | "abort2"), id, from] => {
                let end = End {
                    producer: producer(from),
                    is_commit: end.starts_with("commit"),
                    bumps_epoch: end.ends_with('2'),
                    is_repeatable: !options.contains_key("once"),
                    connection,
                    fresh,
                };
                self.request(id, Request::End(end));
            }
            ["written", id] => {
                let mut work = self.works[*id].clone();
                if let Some(epoch) = options.get("by") {
                    work.coordinator_epoch = epoch.parse().unwrap();
                }
                self.machine.on_markers_written(self.now(), &work);
            }
            ["exhaust", id] => {
                for _ in 0..CLIENT_EPOCH_MAX.0 {
                    let fresh = ProducerId(1);
                    let owner = owner.clone();
                    let init = Init { timeout_ms: TIMEOUT_MS, expected: None, fresh, owner };
                    self.request(id, Request::Init(init));
                    self.drain();
                }
                self.trace.clear();
            }
            ["wait", ms] => self.advance(ms.parse().unwrap()),
            ["expire"] => self.machine.on_expiry_check(self.now(), |_, _| true),
            ["unused"] => {
                self.unused = self.machine.unused(&owner, self.now().wall);
                self.unused.sort_unstable();
                self.trace.extend(self.unused.iter().map(|(_, id)| id.to_string()));
            }
            ["remove", id] => {
                let (since, id) = self.unused.iter().find(|(_, unused)| **unused == **id).unwrap();
                self.machine.remove_unused(id, *since);
            }
            ["charged"] => {
                let TransactionBudgets { bytes, id_count } = &self.budgets;
                self.trace.push(format!("{} {}", id_count.held_by(&owner), bytes.held_by(&owner)));
            }
            ["timer"] => self.trace.extend(self.machine.next_deadline().map(|at| at.0.to_string())),
            ["hold"] => self.holds_appends = true,
            ["durable"] => self.complete_append(Ok(())),
            ["fail", "NotEnoughReplicas"] => {
                self.complete_append(Err(ErrorCode::NotEnoughReplicas));
            }
            ["crash"] => self.elect(),
            ["resign"] => self.machine.on_resigned(),
            ["describe", id] => {
                let description = self.machine.describe(id).map(|found| {
                    let partitions = found.partitions.len();
                    (found.state, show(found.producer), partitions, found.started_at.is_some())
                });
                self.trace.push(format!("{description:?}"));
            }
            ["list"] => {
                let listed = self.machine.list().into_iter();
                self.trace.extend(listed.map(|one| {
                    format!("{} {} {}", one.transactional_id, one.state.name(), one.producer_id)
                }));
            }
            _ => panic!("unknown command: {line}"),
        }
        self.drain();
    }

    fn request(&mut self, id: &str, request: Request) {
        self.next_token += 1;
        self.machine.on_request(self.now(), id, request, Token(self.next_token));
    }

    fn advance(&mut self, ms: i64) {
        let end = self.now_ms + ms;
        while let Some(next) = self.machine.next_deadline().filter(|next| next.0 <= end) {
            self.now_ms = self.now_ms.max(next.0);
            self.machine.on_tick(self.now());
            self.drain();
        }
        self.now_ms = end;
    }

    fn complete_append(&mut self, result: Result<(), ErrorCode>) {
        let (id, records) = self.appends.pop_front().expect("an append is pending");
        if result.is_ok() {
            self.log.extend(records.iter().map(|one| (one.encode_key(), one.encode_value())));
        }
        self.machine.on_appended(self.now(), id, result);
    }

    fn drain(&mut self) {
        loop {
            while let Some(effect) = self.machine.poll_effect() {
                self.execute(effect);
            }
            if self.holds_appends || self.appends.is_empty() {
                return;
            }
            self.complete_append(Ok(()));
        }
    }

    fn execute(&mut self, effect: Effect) {
        let line = match effect {
            Effect::Response { response: Response::Done(producer), .. } => {
                format!("ok {}", show(producer))
            }
            Effect::Response { response: Response::Failed(error), .. } => format!("{error:?}"),
            Effect::Response { response, .. } => format!("{response:?}"),
            Effect::Append { id, records } => {
                let line = records.iter().map(show_record).collect::<Vec<_>>().join(" ");
                self.appends.push_back((id, records));
                line
            }
            Effect::AppendInTransaction { .. } | Effect::AppendMarker { .. } => {
                panic!("the log of transactions has no transactions")
            }
            Effect::Event(TransactionEvent::WriteMarkers(work)) => {
                let outcome = if work.is_commit { "commit" } else { "abort" };
                let producer = show((work.producer_id, work.producer_epoch));
                let version = work.transaction_version;
                let epoch = work.coordinator_epoch;
                let count = work.partitions.len();
                self.works.insert(work.id.to_string(), work);
                format!("{count} markers {outcome} {producer} v{version} by {epoch}")
            }
            Effect::Event(TransactionEvent::Completed { is_commit, .. }) => {
                let outcome = if is_commit { "committed" } else { "aborted" };
                outcome.to_owned()
            }
            Effect::Event(TransactionEvent::TimedOut { .. }) => "timed out".to_owned(),
            Effect::Event(TransactionEvent::Expired { .. }) => "expired".to_owned(),
        };
        self.trace.push(line);
    }

    fn trace(&mut self) -> String {
        std::mem::take(&mut self.trace).join("; ")
    }
}

/// Reads a producer ID and epoch, such as `1/0`.
fn producer(text: &str) -> ProducerIdentity {
    let (id, epoch) = text.split_once('/').unwrap();
    (ProducerId(id.parse().unwrap()), ProducerEpoch(epoch.parse().unwrap()))
}

fn partitions(names: &[&str]) -> Vec<(String, i32)> {
    let names = names.iter().map(|name| name.split_once(':').unwrap());
    names.map(|(topic, index)| (topic.to_owned(), index.parse().unwrap())).collect()
}

fn show((id, epoch): ProducerIdentity) -> String {
    format!("{id}/{epoch}")
}

fn show_record(record: &TransactionRecord) -> String {
    let id = &record.transactional_id;
    let Some(transaction) = &record.value else { return format!("[{id} removed]") };
    let Transaction { producer, last_producer, next_producer_id, state, .. } = transaction;
    let mut line = format!("[{id} {} {}", state.name(), show(*producer));
    if let Some(last) = last_producer {
        line += &format!(" last={}", show(*last));
    }
    if let Some(next) = next_producer_id {
        line += &format!(" next={next}");
    }
    for (topic, index) in transaction.partition_names() {
        line += &format!(" {topic}:{index}");
    }
    line + "]"
}
