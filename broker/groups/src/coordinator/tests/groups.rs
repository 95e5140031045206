//! The coordinator with a log shard and a simulated disk that can lose its power at any sync.
//!
//! Acknowledged changes survive. Committed offsets never decrease, and deleted groups stay
//! deleted. A group's generation is at least the last one whose assignment a member received.
//! Offsets of an open transaction stay pending, and can be committed afterwards. Changes in
//! progress may or may not survive. Checkpoints, rolls and compaction run during the test.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use varve_budget::{Budget, Owner};
use varve_coordinator::groups::{
    AppendId, Commit, CommitOffset, Coordinator, Effect, GroupSettings, Join, Protocol, Response,
    StateName, Sync, Token, TransactionalCommit,
};
use varve_coordinator::{LogAppend, Operation, StateMachine, TransactionMarker};
use varve_partition::shard::{
    self, AppendItem, Command, CoreSettings, NewLog, Outcome, PartitionRole, ShardCore,
};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::vocabulary::{
    Acks, BrokerId, LeaderEpoch, MonotonicMs, Now, Offset, PartitionIndex, ProducerEpoch,
    ProducerId, TimestampMs, TopicId, TopicIdPartition,
};
use varve_storage::config::{CleanupPolicy, LogConfig, ShardId, ShardOptions};
use varve_storage::{LogShard, SimDisk, TransactionCheck};

use crate::coordinator::load::load;

const PARTITION: TopicIdPartition =
    TopicIdPartition { topic_id: TopicId(7), partition: PartitionIndex(0) };
const GROUPS: u64 = 3;

/// splitmix64: the test's only randomness.
struct Draw(u64);

impl Draw {
    fn below(&mut self, end: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut word = self.0;
        word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (word ^ (word >> 31)) % end
    }
}

/// The value of a register, and the values that it may have after a power cut.
#[derive(Debug, Default)]
struct Register {
    acknowledged: Option<i64>,
    under_way: Vec<Option<i64>>,
}

#[derive(Debug)]
enum Asked {
    Commit(u64, i64),
    Delete(u64),
    Join(u64),
    Sync(u64, i32),
    CommitInTransaction(u64, i64),
    EndTransaction(u64, i64),
}

struct GroupsOnDisk {
    disk: SimDisk,
    shard: ShardCore<SimDisk, Vec<AppendId>>,
    core: Coordinator,
    settings: Arc<GroupSettings>,
    now_ms: i64,
    token: u64,
    asked: BTreeMap<Token, Asked>,
    queue: VecDeque<Operation>,
    in_flight: bool,
    /// A deliberate bug: an append counts as durable as soon as it is written.
    is_sabotaged: bool,
    coverage: Coverage,
    registers: BTreeMap<u64, Register>,
    /// The last generation of a group that received its assignment.
    synced: BTreeMap<u64, i32>,
    joined: BTreeMap<u64, (String, i32)>,
    /// The acknowledged offsets of open transactions, by group.
    pending: BTreeMap<u64, i64>,
}

fn options() -> ShardOptions {
    ShardOptions {
        shard_count: 1,
        journal_file_bytes: 64 << 10,
        checkpoint_bytes_max: 8 << 10,
        checkpoint_interval_ms: 500,
        ..ShardOptions::default()
    }
}

fn log_config() -> LogConfig {
    LogConfig {
        segment_bytes: 4 << 10,
        cleanup: CleanupPolicy::COMPACT,
        min_cleanable_dirty_ratio: 0.01,
        delete_retention_ms: 2_000,
        ..LogConfig::default()
    }
}

impl GroupsOnDisk {
    fn new(seed: u64, is_sabotaged: bool) -> Self {
        let disk = SimDisk::new(seed);
        let settings =
            Arc::new(GroupSettings { initial_rebalance_delay_ms: 0, ..GroupSettings::default() });
        let now_ms = 1_000_000;
        let mut shard = open(&disk, now_ms);
        let log = NewLog { partition: PARTITION, config: log_config().into() };
        shard.on_command(Command::Create { logs: vec![log], response: Vec::new() }, at(now_ms));
        lead(&mut shard, now_ms);
        shard.take_effects().for_each(drop);
        let mut world = Self {
            core: Coordinator::new(Arc::clone(&settings)),
            disk,
            shard,
            settings,
            now_ms,
            token: 0,
            asked: BTreeMap::new(),
            queue: VecDeque::new(),
            in_flight: false,
            is_sabotaged,
            coverage: Coverage::default(),
            registers: BTreeMap::new(),
            synced: BTreeMap::new(),
            joined: BTreeMap::new(),
            pending: BTreeMap::new(),
        };
        world.take_over();
        world
    }

    fn now(&self) -> Now {
        Now { monotonic: MonotonicMs(self.now_ms), wall: TimestampMs(self.now_ms) }
    }

    fn ask(&mut self, what: Asked) -> Token {
        self.token += 1;
        self.asked.insert(Token(self.token), what);
        Token(self.token)
    }

    fn step(&mut self, draw: &mut Draw) {
        self.now_ms += 10;
        let group = draw.below(GROUPS);
        match draw.below(16) {
            0..=5 => self.commit(group),
            6 => {
                let register = self.registers.entry(group).or_default();
                register.under_way.push(None);
                let token = self.ask(Asked::Delete(group));
                self.core.on_delete_group(self.now(), &name(group), token);
            }
            7..=8 => self.member(GROUPS + group),
            9 => self.maintain(),
            10 => self.transaction(2 * GROUPS + group),
            _ => self.flush_shard(),
        }
        self.pump();
    }

    fn commit(&mut self, group: u64) {
        let offset = i64::try_from(self.token).unwrap() + 1;
        self.registers.entry(group).or_default().under_way.push(Some(offset));
        let token = self.ask(Asked::Commit(group, offset));
        self.core.on_commit(self.now(), commit_request(group, offset), token);
    }

    /// The next request of the producer that commits the offsets of this group.
    fn transaction(&mut self, group: u64) {
        let is_waiting = self.asked.values().any(|asked| match asked {
            Asked::CommitInTransaction(other, _) | Asked::EndTransaction(other, _) => {
                *other == group
            }
            _ => false,
        });
        if is_waiting {
            return;
        }
        let producer_id = ProducerId(i64::try_from(group).unwrap());
        let producer_epoch = ProducerEpoch(0);
        if let Some(offset) = self.pending.get(&group).copied() {
            self.registers.entry(group).or_default().under_way.push(Some(offset));
            let token = self.ask(Asked::EndTransaction(group, offset));
            let marker = TransactionMarker {
                number: None,
                producer_id,
                producer_epoch,
                coordinator_epoch: 0,
                is_commit: true,
                transaction_version: 0,
            };
            self.core.on_marker(self.now(), marker, token);
            return;
        }
        let offset = i64::try_from(self.token).unwrap() + 1;
        let token = self.ask(Asked::CommitInTransaction(group, offset));
        let commit = commit_request(group, offset);
        let commit = TransactionalCommit { commit, producer_id, producer_epoch, connection: None };
        let verified_from = self.shard.high_watermark(&PARTITION).unwrap();
        let check =
            TransactionCheck { verified_from, coordinator_epoch: i32::MAX, starts_at_zero: false };
        self.core.on_transactional_commit(self.now(), commit, check, token);
    }

    /// Runs the next step of a group with one member.
    fn member(&mut self, group: u64) {
        if let Some((member_id, generation)) = self.joined.remove(&group) {
            let token = self.ask(Asked::Sync(group, generation));
            let sync = Sync {
                group_id: name(group),
                member_id: member_id.clone(),
                instance_id: None,
                generation,
                protocol_type: None,
                protocol_name: None,
                assignments: vec![(member_id, generation.to_string().into())],
                connection: Default::default(),
            };
            self.core.on_sync(self.now(), sync, token);
            return;
        }
        let token = self.ask(Asked::Join(group));
        let join = Join {
            owner: Owner::Unknown,
            group_id: name(group),
            member_id: String::new(),
            new_member_id: format!("i-{}", token.0),
            instance_id: Some("i".to_owned()),
            protocol_type: "connect".to_owned(),
            protocols: vec![Protocol {
                // Each join uses another protocol, so that it starts a new generation.
                name: token.0.to_string(),
                metadata: bytes::Bytes::new(),
            }],
            session_timeout_ms: 1_800_000,
            rebalance_timeout_ms: 60_000,
            client_id: "c".to_owned(),
            client_host: "/h".to_owned(),
            requires_known_member_id: true,
            supports_skipping_assignment: true,
            reason: None,
        };
        self.core.on_join(self.now(), join, token);
    }

    /// Executes the effects of the core, and starts the next append.
    fn pump(&mut self) {
        loop {
            while let Some(effect) = self.core.poll_effect() {
                match effect {
                    Effect::Append { id, records } => {
                        self.queue.push_back(Operation::encode(id, None, &records));
                    }
                    Effect::AppendInTransaction { id, transaction, records } => {
                        self.queue.push_back(Operation::encode(id, Some(transaction), &records));
                    }
                    Effect::AppendMarker { id, marker } => {
                        self.queue.push_back(Operation::marker(id, marker));
                    }
                    Effect::Response { token, response } => self.on_response(token, response),
                    Effect::Event(_) => {}
                }
            }
            if !self.in_flight && !self.queue.is_empty() {
                self.append();
            }
            let outcomes: Vec<_> = self.shard.take_effects().collect();
            if outcomes.is_empty() {
                return;
            }
            for effect in outcomes {
                if let shard::Effect::Response { to, outcome: Outcome::Appended(results) } = effect
                {
                    self.in_flight = false;
                    let is_ok = results.iter().all(Result::is_ok);
                    let result = if is_ok { Ok(()) } else { Err(ErrorCode::KafkaStorageError) };
                    for id in to {
                        self.core.on_appended(self.now(), id, result);
                    }
                }
            }
        }
    }

    fn append(&mut self) {
        let mut batch = LogAppend::default();
        while let Some(next) = self.queue.pop_front() {
            batch.push(next);
        }
        let built = batch.build(self.now().wall).unwrap().into_iter();
        let item = |(batch, transaction)| AppendItem {
            partition: PARTITION,
            batch,
            epoch: None,
            transaction,
            rejection_lost_at: None,
            is_relayable: false,
        };
        let items = built.map(item).collect();
        self.in_flight = true;
        let command = Command::Append {
            items,
            origin: batch.origin(),
            owner: Owner::Unknown,
            acks: Acks::All,
            deadline: MonotonicMs::MAX,
            response: batch.ids(),
        };
        self.shard.on_command(command, at(self.now_ms));
        if self.is_sabotaged && !self.disk.is_off() {
            for id in batch.ids() {
                self.core.on_appended(self.now(), id, Ok(()));
            }
        }
    }

    fn flush_shard(&mut self) {
        if let Some(job) = self.shard.poll_flush() {
            let done = job.run();
            self.shard.on_flushed(done);
        }
    }

    fn maintain(&mut self) {
        for job in self.shard.poll_maintenance(at(self.now_ms)) {
            // The power may have gone off.
            let _ = self.shard.on_maintained(job.run(), at(self.now_ms));
        }
    }

    fn on_response(&mut self, token: Token, response: Response) {
        // Responses after a power cut are lost.
        let Some(asked) = self.asked.remove(&token) else { return };
        match (asked, response) {
            (Asked::Commit(group, offset), Response::Commit(ErrorCode::None)) => {
                self.coverage.commits += 1;
                self.settle(group, Some(offset));
            }
            (Asked::Delete(group), Response::Delete(ErrorCode::None)) => {
                self.coverage.deletions += 1;
                self.settle(group, None);
            }
            (Asked::Join(group), Response::Join(response)) if response.error == ErrorCode::None => {
                let synced = self.synced.get(&group).copied().unwrap_or(0);
                assert!(response.generation > synced, "{} then {}", synced, response.generation);
                self.joined.insert(group, (response.member_id, response.generation));
            }
            (Asked::Sync(group, generation), Response::Sync(response))
                if response.error == ErrorCode::None =>
            {
                assert_eq!(response.assignment, generation.to_string());
                self.coverage.syncs += 1;
                self.synced.insert(group, generation);
            }
            (Asked::CommitInTransaction(group, offset), Response::Commit(ErrorCode::None)) => {
                self.pending.insert(group, offset);
            }
            (Asked::EndTransaction(group, offset), Response::Commit(ErrorCode::None)) => {
                self.coverage.transactions += 1;
                self.pending.remove(&group);
                self.settle(group, Some(offset));
            }
            _ => {}
        }
    }

    /// An operation was acknowledged, so earlier states are no longer valid.
    fn settle(&mut self, group: u64, value: Option<i64>) {
        let register = self.registers.get_mut(&group).unwrap();
        register.acknowledged = value;
        let at = register.under_way.iter().position(|other| *other == value);
        register.under_way.drain(..=at.expect("it was under way"));
    }

    fn crash(&mut self, seed: u64) {
        self.disk = self.disk.after_power_cut(seed);
        self.shard = open(&self.disk, self.now_ms);
        self.shard.take_effects().for_each(drop);
        self.queue.clear();
        self.asked.clear();
        self.joined.clear();
        self.in_flight = false;
        self.core = Coordinator::new(Arc::clone(&self.settings));
        self.take_over();
        self.check();
    }

    fn take_over(&mut self) {
        let reader = self.shard.reader(&PARTITION).expect("the log is there");
        let log = load(&reader, reader.durable_end()).expect("the log can be read");
        self.core.on_elected();
        self.core.on_loaded(self.now(), log.replay, |_, _| true);
        self.pump();
    }

    fn check(&mut self) {
        for (group, register) in &mut self.registers {
            let found = self.core.group(&name(*group)).unwrap();
            let offset = found
                .and_then(|group| group.offsets().get("t", 0))
                .map(|committed| committed.offset.0);
            let is_allowed =
                offset == register.acknowledged || register.under_way.contains(&offset);
            assert!(is_allowed, "group {group}: found {offset:?}, expected {register:?}");
            if !register.under_way.is_empty() {
                let is_lost = offset == register.acknowledged;
                self.coverage.lost += u64::from(is_lost);
                self.coverage.kept += u64::from(!is_lost);
            }
            *register = Register { acknowledged: offset, under_way: Vec::new() };
        }
        let pending = self.pending.iter().filter(|_| !self.is_sabotaged);
        for (group, offset) in pending {
            let found = self.core.group(&name(*group)).unwrap().expect("it has offsets");
            let committed = found.offsets().get("t", 0).map(|committed| committed.offset.0);
            let is_pending = found.pending_offsets().contains("t", 0);
            assert!(is_pending || committed == Some(*offset), "{group}: {offset} is lost");
        }
        for (group, generation) in &self.synced {
            let found =
                self.core.group(&name(*group)).unwrap().expect("it has members").classic().unwrap();
            assert!(found.generation() >= *generation, "{group}: {generation}");
            if found.generation() == *generation {
                assert_eq!(found.state(), StateName::Stable);
                let assignment = &found.members().next().unwrap().assignment;
                assert_eq!(*assignment, generation.to_string());
            }
        }
    }
}

fn at(now_ms: i64) -> Now {
    Now { wall: TimestampMs(now_ms), monotonic: MonotonicMs(now_ms) }
}

fn commit_request(group: u64, offset: i64) -> Commit {
    Commit {
        owner: Owner::Unknown,
        group_id: name(group),
        member_id: String::new(),
        instance_id: None,
        generation: -1,
        offsets: vec![CommitOffset {
            topic: "t".to_owned(),
            topic_id: TopicId(1),
            partition: 0,
            offset: Offset(offset),
            leader_epoch: -1,
            metadata: "x".repeat(usize::try_from(offset % 300).unwrap()),
            mirror_epoch: None,
        }],
        retention_ms: None,
        knows_member_epochs: true,
    }
}

fn name(group: u64) -> String {
    format!("group-{group}")
}

fn open(disk: &SimDisk, now_ms: i64) -> ShardCore<SimDisk, Vec<AppendId>> {
    let (mut logs, _) = LogShard::open(disk.clone(), ShardId(0), options(), TimestampMs(now_ms))
        .expect("the shard recovers");
    if let Some(log) = logs.log_mut(&PARTITION) {
        log.set_config(log_config());
    }
    let settings = CoreSettings { broker: BrokerId(1), lag_ms_max: 30_000 };
    let mut shard = ShardCore::new(settings, logs, Budget::new(u64::MAX));
    lead(&mut shard, now_ms);
    shard.take_effects().for_each(drop);
    shard
}

fn lead(shard: &mut ShardCore<SimDisk, Vec<AppendId>>, now_ms: i64) {
    let roles = vec![PartitionRole::single_replica(PARTITION, BrokerId(1), LeaderEpoch(0))];
    shard.on_command(Command::SetRoles { roles, response: Vec::new() }, at(now_ms));
}

/// The cases that a run has covered. A run that covers none proves nothing.
#[derive(Debug, Default)]
struct Coverage {
    commits: u64,
    deletions: u64,
    syncs: u64,
    transactions: u64,
    lost: u64,
    kept: u64,
}

#[track_caller]
fn check(seed: u64, is_sabotaged: bool) -> Coverage {
    let mut draw = Draw(seed);
    let mut world = GroupsOnDisk::new(seed, is_sabotaged);
    for _ in 0..6 {
        world.disk.power_cut_at_sync(draw.below(60));
        for _ in 0..2_000 {
            world.step(&mut draw);
            if world.disk.is_off() {
                break;
            }
        }
        world.crash(draw.below(u64::MAX));
    }
    world.coverage
}

#[test]
fn acknowledged_requests_survive_power_cuts() {
    let (from, count) = match std::env::var("GROUPS_SEED") {
        Ok(seed) => (seed.parse().unwrap(), 1),
        Err(_) => (0, 60),
    };
    let mut total = Coverage::default();
    for seed in from..from + count {
        eprintln!("GROUPS_SEED={seed} cargo test -p varve-groups coordinator::tests::groups");
        let run = check(seed, false);
        total.commits += run.commits;
        total.deletions += run.deletions;
        total.syncs += run.syncs;
        total.transactions += run.transactions;
        total.lost += run.lost;
        total.kept += run.kept;
    }
    eprintln!("{total:?}");
    if count > 1 {
        let Coverage { commits, deletions, syncs, transactions, lost, kept } = total;
        for seen in [commits, deletions, syncs, transactions, lost, kept] {
            assert!(seen > 0, "every case comes up: {total:?}");
        }
    }
}

#[test]
#[should_panic(expected = "expected Register")]
fn responding_before_the_sync_is_detected() {
    for seed in 0..20 {
        check(seed, true);
    }
}
