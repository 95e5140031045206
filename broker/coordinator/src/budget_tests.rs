//! The invariants of budgets, for both coordinators.
//!
//! One user exceeds its limit while another one keeps two groups or transactional IDs. Appends fail,
//! and the coordinator changes. After each step, a second coordinator loads the log with new
//! budgets. It must charge each owner the same.

use std::sync::Arc;

use bytes::Bytes;
use varve_budget::{Budget, Owner};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::vocabulary::{
    MonotonicMs, Now, Offset, ProducerEpoch, ProducerId, TimestampMs, TopicId,
};
use varve_sabotage::{self as sabotage, Sabotage};

use crate::groups::{self, Commit, CommitOffset, Coordinator, GroupSettings};
use crate::state_machine::{Effect, LogRecord, LogReplay, StateMachine, Token};
use crate::transactions::{
    self, AddPartitions, End, Init, Request, TransactionBudgets, TransactionEvent,
    TransactionMachine, TransactionSettings, TransactionalId,
};

const NOW: Now = Now { monotonic: MonotonicMs(0), wall: TimestampMs(0) };
const TOPIC: &str = "orders";
const TIMEOUT_MS: i32 = 60_000;
const LARGE_USER: &str = "User:guest";
const SMALL_USER: &str = "User:billing";

const CHARGES_MATCH: &str = "charges match the state";
const OWNERS_STAY: &str = "stored state keeps its owner";
const NO_LOCKOUT: &str = "an owner at its limit keeps no other one out";
const NO_EVICTION: &str = "a full budget evicts no stored state";

#[test]
fn groups_keep_the_invariants() {
    check::<Coordinator>();
}

#[test]
fn transactional_ids_keep_the_invariants() {
    check::<TransactionMachine>();
}

#[test]
fn the_deliberate_bugs_are_found() {
    for test in [check::<Coordinator> as fn(), check::<TransactionMachine>] {
        sabotage::assert_found(Sabotage::KeepCharges, test, CHARGES_MATCH);
        sabotage::assert_found(Sabotage::ForgetOwners, test, OWNERS_STAY);
        sabotage::assert_found(Sabotage::LeaveNoReserve, test, NO_LOCKOUT);
    }
    sabotage::assert_found(Sabotage::SkipRecount, check::<Coordinator>, CHARGES_MATCH);
    sabotage::assert_found(Sabotage::EvictOffsets, check::<Coordinator>, NO_EVICTION);
    sabotage::assert_found(
        Sabotage::ChargeFailedChanges,
        check::<TransactionMachine>,
        CHARGES_MATCH,
    );
}

fn check<M: Workload>() {
    for (count, bytes) in [(16, 1 << 20), (1_000, 40_000)] {
        for seed in 0..3 {
            let mut random = Random(seed);
            let mut model = Model::<M>::new(Budgets::new(count, bytes));
            for _ in 0..300 {
                let step = Step::new(&mut random);
                model.apply(&step);
                model.check_charges(&step);
                if random.below(20) == 0 {
                    model.fail_over();
                }
            }
            assert!(model.rejections > 0, "seed {seed} reaches no limit");
        }
    }
}

struct Model<M> {
    machine: M,
    budgets: Budgets,
    log: Vec<StoredRecord>,
    rejections: usize,
}

struct StoredRecord {
    key: Bytes,
    value: Option<Bytes>,
    owner_header: Option<Owner>,
}

impl<M: Workload> Model<M> {
    fn new(budgets: Budgets) -> Self {
        Self { machine: load(&[], &budgets), budgets, log: Vec::new(), rejections: 0 }
    }

    /// Sends a request, and completes all that follows from it.
    fn apply(&mut self, step: &Step) {
        self.machine.send(step);
        while let Some(effect) = self.machine.poll_effect() {
            match effect {
                Effect::Append { id, records } => {
                    for record in records.iter().filter(|_| step.append_result.is_ok()) {
                        let value = record.encode_value();
                        let may_delete = matches!(step.action, Action::Shrink | Action::Remove);
                        assert!(value.is_some() || may_delete, "{NO_EVICTION}: {step:?}");
                        let has_header = value.is_some() && self.machine.needs_owner_headers();
                        let owner_header =
                            self.machine.owner_of(id).filter(|_| has_header).cloned();
                        self.log.push(StoredRecord {
                            key: record.encode_key(),
                            value,
                            owner_header,
                        });
                    }
                    self.machine.on_appended(NOW, id, step.append_result);
                }
                Effect::Response { response, .. } if M::is_over_budget(&response) => {
                    assert_eq!(step.user, LARGE_USER, "{NO_LOCKOUT}: {step:?}");
                    self.rejections += 1;
                }
                Effect::Event(event) => self.machine.handle_event(event),
                _ => {}
            }
        }
    }

    fn check_charges(&self, step: &Step) {
        let loaded = Budgets::new(self.budgets.count.limit(), self.budgets.bytes.limit());
        let _successor: M = load(&self.log, &loaded);
        assert_eq!(loaded.count.held_by(&Owner::Unknown), 0, "{OWNERS_STAY}: {step:?}");
        assert_eq!(self.budgets.count.usage(), loaded.count.usage(), "{CHARGES_MATCH}: {step:?}");
        assert_eq!(self.budgets.bytes.usage(), loaded.bytes.usage(), "{CHARGES_MATCH}: {step:?}");
    }

    fn fail_over(&mut self) {
        self.machine.on_resigned();
        let held = [self.budgets.count.held(), self.budgets.bytes.held()];
        assert_eq!(held, [0, 0], "{CHARGES_MATCH}: the coordinator has resigned");
        self.machine = load(&self.log, &self.budgets);
    }
}

fn load<M: Workload>(log: &[StoredRecord], budgets: &Budgets) -> M {
    let mut replay = <M::Replay as Default>::default();
    for StoredRecord { key, value, owner_header } in log {
        let record = <M::Record as LogRecord>::decode(key, value.as_deref());
        let record = record.ok().flatten().expect("the coordinator has written this record");
        if let Some(owner) = owner_header {
            replay.apply_owner(&record, owner.clone());
        }
        replay.apply(record);
    }
    let mut machine = M::with_budgets(budgets.clone());
    machine.on_elected();
    machine.on_loaded(NOW, replay, |_, _| true);
    machine
}

#[derive(Clone)]
struct Budgets {
    count: Budget,
    bytes: Budget,
}

impl Budgets {
    fn new(count: u64, bytes: u64) -> Self {
        Self { count: Budget::new(count), bytes: Budget::new(bytes) }
    }
}

/// One request for a group or a transactional ID.
#[derive(Debug)]
struct Step {
    user: &'static str,
    id: String,
    action: Action,
    /// Never 0.
    partition: i32,
    append_result: Result<(), ErrorCode>,
}

#[derive(Clone, Copy, Debug)]
enum Action {
    Create,
    Grow,
    Shrink,
    Remove,
}

impl Step {
    fn new(random: &mut Random) -> Self {
        let (user, id) = match random.below(5) {
            0 => (SMALL_USER, format!("billing-{}", random.below(2))),
            _ => (LARGE_USER, format!("guest-{}", random.below(40))),
        };
        let action = match random.below(6) {
            0 | 1 => Action::Create,
            2 | 3 => Action::Grow,
            4 => Action::Shrink,
            _ => Action::Remove,
        };
        let partition = 1 + i32::from(random.below(3));
        let append_result =
            if random.below(8) == 0 { Err(ErrorCode::NotEnoughReplicas) } else { Ok(()) };
        Self { user, id, action, partition, append_result }
    }
}

/// A linear congruential generator.
struct Random(u64);

impl Random {
    fn below(&mut self, end: u8) -> u8 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        u8::try_from((self.0 >> 33) % u64::from(end)).unwrap()
    }
}

/// What the steps mean for one kind of coordinator.
trait Workload: StateMachine {
    fn with_budgets(budgets: Budgets) -> Self;

    fn send(&mut self, step: &Step);

    fn is_over_budget(response: &Self::Response) -> bool;

    fn handle_event(&mut self, _event: Self::Event) {}
}

/// A group always keeps its offset of partition 0. Without offsets, it would be only in memory.
impl Workload for Coordinator {
    fn with_budgets(Budgets { count, bytes }: Budgets) -> Self {
        Self::new(Arc::new(GroupSettings { count, bytes, ..GroupSettings::default() }))
    }

    fn send(&mut self, step: &Step) {
        match step.action {
            Action::Create => self.on_commit(NOW, commit(step, &[0]), Token(0)),
            Action::Grow => self.on_commit(NOW, commit(step, &[0, step.partition]), Token(0)),
            Action::Shrink => {
                let offsets = vec![(TOPIC.to_owned(), step.partition)];
                self.on_delete_offsets(NOW, &step.id, offsets, Token(0));
            }
            Action::Remove => self.on_delete_group(NOW, &step.id, Token(0)),
        }
    }

    fn is_over_budget(response: &groups::Response) -> bool {
        *response == groups::Response::Commit(ErrorCode::PolicyViolation)
    }
}

fn commit(step: &Step, partitions: &[i32]) -> Commit {
    let offsets = partitions.iter().map(|partition| CommitOffset {
        topic: TOPIC.to_owned(),
        topic_id: TopicId(1),
        partition: *partition,
        offset: Offset(1),
        leader_epoch: -1,
        metadata: String::new(),
        mirror_epoch: None,
    });
    Commit {
        owner: Owner::parse(step.user),
        group_id: step.id.clone(),
        member_id: String::new(),
        instance_id: None,
        generation: -1,
        offsets: offsets.collect(),
        retention_ms: None,
        knows_member_epochs: false,
    }
}

impl Workload for TransactionMachine {
    fn with_budgets(Budgets { count, bytes }: Budgets) -> Self {
        let settings = TransactionSettings::new(TIMEOUT_MS);
        Self::new(Arc::new(settings), TransactionBudgets { bytes, id_count: count })
    }

    fn send(&mut self, step: &Step) {
        let owner = Owner::parse(step.user);
        let fresh = ProducerId(1);
        let producer =
            self.describe(&step.id).map_or((fresh, ProducerEpoch(0)), |found| found.producer);
        let request = match step.action {
            Action::Create => {
                Request::Init(Init { timeout_ms: TIMEOUT_MS, expected: None, fresh, owner })
            }
            Action::Grow => {
                let partitions = vec![(TOPIC.to_owned(), step.partition)];
                Request::AddPartitions(AddPartitions {
                    producer,
                    partitions,
                    connection: None,
                    owner,
                })
            }
            Action::Shrink => Request::End(End {
                producer,
                is_commit: true,
                bumps_epoch: false,
                fresh: None,
                connection: None,
                is_repeatable: true,
            }),
            Action::Remove => {
                return self.remove_unused(&TransactionalId::from(step.id.as_str()), NOW.wall);
            }
        };
        self.on_request(NOW, &step.id, request, Token(0));
    }

    fn is_over_budget(response: &transactions::Response) -> bool {
        *response == transactions::Response::Failed(ErrorCode::PolicyViolation)
    }

    fn handle_event(&mut self, event: TransactionEvent) {
        if let TransactionEvent::WriteMarkers(work) = event {
            self.on_markers_written(NOW, &work);
        }
    }
}
