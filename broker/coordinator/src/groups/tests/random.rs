//! Random interleavings of clients, time, slow and failing disks and crashes.
//!
//! The test checks these properties. Every request gets one response. Generations strictly increase,
//! also across crashes, and each has one leader. A commit of an old generation is rejected once a
//! newer one is complete. Committed offsets match the acknowledged commits, also after crashes. The
//! offsets of a transaction appear together when it commits. After the faults end, every group
//! becomes stable with all its clients, and no offset stays pending.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use proptest::prelude::*;
use varve_budget::Owner;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::vocabulary::{MonotonicMs, Now, Offset, TimestampMs, TopicId};

use super::log::{append_id, replay};
use crate::groups::{
    AppendId, Commit, CommitOffset, ConnectionId, Coordinator, Effect, GroupSettings, Heartbeat,
    Join, JoinResponse, LeavingMember, Protocol, Response, StateName, Sync, Token,
};
use crate::state_machine::StateMachine;

mod transactions;

use transactions::Producer;

const GROUPS: [&str; 2] = ["g", "h"];
const CLIENTS: usize = 5;
const PRODUCERS: usize = 2;

#[derive(Clone, Debug)]
enum Op {
    /// The client takes the next step of the protocol.
    Behave(usize),
    /// It rejoins, in any state.
    Join(usize, bool),
    /// It forgets its member id, as after a restart.
    Forget(usize),
    Leave(usize),
    Commit(usize, i32),
    /// A commit without membership.
    CommitSimple(usize),
    /// A producer commits an offset of a group in its transaction.
    CommitInTransaction(usize, usize),
    /// A producer's transaction is committed or aborted.
    EndTransaction(usize, bool),
    Delete(usize),
    Durable,
    Fail,
    Advance(i64),
    Expire,
    Crash,
}

fn op() -> impl Strategy<Value = Op> {
    let client = 0..CLIENTS;
    prop_oneof![
        12 => client.clone().prop_map(Op::Behave),
        2 => (client.clone(), any::<bool>()).prop_map(|(client, changed)| Op::Join(client, changed)),
        1 => client.clone().prop_map(Op::Forget),
        1 => client.clone().prop_map(Op::Leave),
        4 => (client, -1..=1).prop_map(|(client, back)| Op::Commit(client, back)),
        1 => (0..GROUPS.len()).prop_map(Op::CommitSimple),
        3 => (0..PRODUCERS, 0..GROUPS.len())
            .prop_map(|(producer, group)| Op::CommitInTransaction(producer, group)),
        2 => (0..PRODUCERS, any::<bool>())
            .prop_map(|(producer, is_commit)| Op::EndTransaction(producer, is_commit)),
        1 => (0..GROUPS.len()).prop_map(Op::Delete),
        8 => Just(Op::Durable),
        1 => Just(Op::Fail),
        3 => prop_oneof![Just(1), Just(500), Just(3_000), Just(7_000), Just(20_000)]
            .prop_map(Op::Advance),
        1 => Just(Op::Expire),
        1 => Just(Op::Crash),
    ]
}

#[derive(Clone, Debug, Default)]
struct Client {
    member_id: String,
    generation: i32,
    /// The request that it waits for.
    waiting: Option<Token>,
    is_leader: bool,
    others: Vec<String>,
    is_synced: bool,
    wants_join: bool,
    metadata: u8,
}

#[derive(Debug)]
enum Asked {
    Join(usize),
    Sync(usize, i32),
    Commit { group: usize, offset: i64, is_stale: bool },
    TransactionalCommit { producer: usize, group: usize, offset: i64 },
    EndTransaction { producer: usize },
    Delete(usize),
}

struct GroupModel {
    settings: Arc<GroupSettings>,
    core: Coordinator,
    now_ms: i64,
    next: u64,
    clients: Vec<Client>,
    producers: Vec<Producer>,
    asked: BTreeMap<Token, Asked>,
    waiting: VecDeque<(AppendId, Effect)>,
    log: Vec<Effect>,
    committed: BTreeMap<usize, i64>,
    /// The highest generation for which a member received its assignment.
    complete: BTreeMap<usize, i32>,
    /// The members that became the leader of a generation.
    leaders: BTreeMap<(usize, i32), BTreeSet<String>>,
    /// The highest generation that any member received.
    highest: BTreeMap<usize, i32>,
}

impl GroupModel {
    fn new(initial_delay_ms: i64) -> Self {
        let settings = Arc::new(GroupSettings {
            initial_rebalance_delay_ms: initial_delay_ms,
            members_max: 4,
            offsets_retention_ms: i64::MAX,
            ..GroupSettings::default()
        });
        let mut model = Self {
            core: Coordinator::new(settings.clone()),
            settings,
            now_ms: 0,
            next: 0,
            clients: vec![Client::default(); CLIENTS],
            producers: vec![Producer::default(); PRODUCERS],
            asked: BTreeMap::new(),
            waiting: VecDeque::new(),
            log: Vec::new(),
            committed: BTreeMap::new(),
            complete: BTreeMap::new(),
            leaders: BTreeMap::new(),
            highest: BTreeMap::new(),
        };
        model.crash();
        model
    }

    fn now(&self) -> Now {
        Now { monotonic: MonotonicMs(self.now_ms), wall: TimestampMs(self.now_ms) }
    }

    fn ask(&mut self, what: Asked) -> Token {
        self.next += 1;
        self.asked.insert(Token(self.next), what);
        Token(self.next)
    }

    fn apply(&mut self, op: &Op) {
        match *op {
            Op::Behave(client) => self.behave(client),
            Op::Join(client, changed) => {
                self.clients[client].metadata += u8::from(changed);
                self.join(client);
            }
            Op::Forget(client) => self.clients[client].member_id.clear(),
            Op::Leave(client) => self.leave(client),
            Op::Commit(client, back) => self.commit(client, back),
            Op::CommitSimple(group) => self.submit(group, String::new(), -1, None),
            Op::CommitInTransaction(producer, group) => self.commit_in_transaction(producer, group),
            Op::EndTransaction(producer, is_commit) => self.end_transaction(producer, is_commit),
            Op::Delete(group) => {
                let token = self.ask(Asked::Delete(group));
                self.core.on_delete_group(self.now(), GROUPS[group], token);
            }
            Op::Durable => self.complete_append(true),
            Op::Fail => self.complete_append(false),
            Op::Advance(ms) => self.advance(ms),
            Op::Expire => {
                let now = self.now();
                self.core.on_expiry_check(now, |_, _| true);
            }
            Op::Crash => self.crash(),
        }
        self.drain();
        self.core.assert_invariants();
        self.check_offsets();
        self.check_pending_offsets();
        self.forget_removed();
    }

    /// A group that was deleted or has expired starts again when a member joins it.
    fn forget_removed(&mut self) {
        for (index, group) in GROUPS.iter().enumerate() {
            if self.core.group(group).expect("the coordinator is active").is_none() {
                self.complete.remove(&index);
                self.highest.remove(&index);
                self.leaders.retain(|(of, _), _| *of != index);
            }
        }
    }

    fn group_of(client: usize) -> usize {
        usize::from(client >= 4)
    }

    fn instance_of(client: usize) -> Option<String> {
        (client == 1).then(|| "static".to_owned())
    }

    fn behave(&mut self, client: usize) {
        let state = self.clients[client].clone();
        if state.waiting.is_some() {
            return;
        }
        if state.member_id.is_empty() || state.generation == 0 || state.wants_join {
            self.join(client);
        } else if !state.is_synced {
            self.sync(client);
        } else {
            self.beat(client);
        }
    }

    fn join(&mut self, client: usize) {
        let token = self.ask(Asked::Join(client));
        let state = &mut self.clients[client];
        state.waiting = Some(token);
        state.is_synced = false;
        state.wants_join = false;
        let join = Join {
            owner: Owner::Unknown,
            group_id: GROUPS[Self::group_of(client)].to_owned(),
            member_id: state.member_id.clone(),
            new_member_id: format!("m{client}-{}", token.0),
            instance_id: Self::instance_of(client),
            protocol_type: "consumer".to_owned(),
            protocols: vec![Protocol {
                name: "range".to_owned(),
                metadata: Bytes::copy_from_slice(&[0, 0, 0, 0, 0, 0, state.metadata]),
            }],
            session_timeout_ms: 10_000,
            rebalance_timeout_ms: 30_000,
            client_id: format!("m{client}"),
            client_host: "/127.0.0.1".to_owned(),
            requires_known_member_id: client != 3,
            supports_skipping_assignment: client != 2,
            reason: None,
        };
        self.core.on_join(self.now(), join, token);
    }

    fn sync(&mut self, client: usize) {
        let generation = self.clients[client].generation;
        let token = self.ask(Asked::Sync(client, generation));
        let state = &mut self.clients[client];
        state.waiting = Some(token);
        let assignments = state.others.iter().map(|id| (id.clone(), Bytes::from(id.clone())));
        let sync = Sync {
            group_id: GROUPS[Self::group_of(client)].to_owned(),
            member_id: state.member_id.clone(),
            instance_id: Self::instance_of(client),
            generation,
            protocol_type: None,
            protocol_name: None,
            assignments: if state.is_leader { assignments.collect() } else { Vec::new() },
            connection: ConnectionId::default(),
        };
        self.core.on_sync(self.now(), sync, token);
    }

    fn beat(&mut self, client: usize) {
        let instance = Self::instance_of(client);
        let now = self.now();
        let state = &mut self.clients[client];
        let beat = Heartbeat {
            group_id: GROUPS[Self::group_of(client)],
            member_id: &state.member_id,
            instance_id: instance.as_deref(),
            generation: state.generation,
            connection: ConnectionId::default(),
        };
        match self.core.on_heartbeat(now, &beat) {
            ErrorCode::None | ErrorCode::CoordinatorNotAvailable => {}
            ErrorCode::RebalanceInProgress => state.wants_join = true,
            _ => *state = Client { metadata: state.metadata, ..Client::default() },
        }
    }

    fn leave(&mut self, client: usize) {
        let leaving = LeavingMember {
            member_id: std::mem::take(&mut self.clients[client].member_id),
            instance_id: Self::instance_of(client),
            reason: None,
        };
        let group = GROUPS[Self::group_of(client)];
        let results = self.core.on_leave(self.now(), group, &[leaving]);
        assert!(results.is_err() || results.is_ok_and(|results| results.len() == 1));
        self.clients[client].generation = 0;
        self.clients[client].is_synced = false;
    }

    fn commit(&mut self, client: usize, back: i32) {
        let state = &self.clients[client];
        let member_id = state.member_id.clone();
        let generation = (state.generation + back).max(0);
        self.submit(Self::group_of(client), member_id, generation, Self::instance_of(client));
    }

    fn submit(
        &mut self,
        group: usize,
        member_id: String,
        generation: i32,
        instance_id: Option<String>,
    ) {
        let offset = i64::try_from(self.next).unwrap() + 1;
        let complete = self.complete.get(&group).copied().unwrap_or(0);
        let is_stale = generation >= 0 && generation < complete;
        let token = self.ask(Asked::Commit { group, offset, is_stale });
        let commit = commit_request(group, member_id, generation, instance_id, offset);
        self.core.on_commit(self.now(), commit, token);
    }

    fn complete_append(&mut self, ok: bool) {
        let Some((id, append)) = self.waiting.pop_front() else { return };
        if ok {
            self.log.push(append);
        }
        let result = if ok { Ok(()) } else { Err(ErrorCode::NotEnoughReplicas) };
        self.core.on_appended(self.now(), id, result);
    }

    fn advance(&mut self, ms: i64) {
        let target = self.now_ms + ms;
        while let Some(next) = self.core.next_deadline().filter(|next| next.0 <= target) {
            self.now_ms = self.now_ms.max(next.0);
            self.core.on_tick(self.now());
            self.drain();
        }
        self.now_ms = target;
    }

    fn crash(&mut self) {
        self.waiting.clear();
        // Connections break: pending responses are lost, and all clients repeat their requests.
        self.asked.clear();
        for client in &mut self.clients {
            client.waiting = None;
        }
        self.producers.iter_mut().for_each(Producer::on_disconnected);
        self.core = Coordinator::new(self.settings.clone());
        self.core.on_elected();
        self.core.on_loaded(self.now(), replay(&self.log), |_, _| true);
    }

    fn drain(&mut self) {
        while let Some(effect) = self.core.poll_effect() {
            match effect {
                Effect::Event(_) => {}
                Effect::Response { token, response } => {
                    let asked = self.asked.remove(&token).expect("a request gets one response");
                    self.on_response(token, asked, response);
                }
                append => self.waiting.push_back((append_id(&append).unwrap(), append)),
            }
        }
    }

    fn on_response(&mut self, token: Token, asked: Asked, response: Response) {
        match (asked, response) {
            (Asked::Join(client), Response::Join(response)) => {
                self.on_joined(token, client, response)
            }
            (Asked::Sync(client, generation), Response::Sync(response)) => {
                let group = Self::group_of(client);
                if response.error == ErrorCode::None {
                    let complete = self.complete.entry(group).or_default();
                    *complete = generation.max(*complete);
                }
                let state = &mut self.clients[client];
                if state.waiting != Some(token) {
                    return;
                }
                state.waiting = None;
                match response.error {
                    ErrorCode::None => state.is_synced = true,
                    ErrorCode::UnknownMemberId | ErrorCode::FencedInstanceId => {
                        *state = Client { metadata: state.metadata, ..Client::default() };
                    }
                    _ => state.wants_join = true,
                }
            }
            (Asked::Commit { group, offset, is_stale }, Response::Commit(error)) => {
                if error == ErrorCode::None {
                    assert!(!is_stale, "a commit of an old generation is rejected");
                    self.committed.insert(group, offset);
                    self.producers
                        .iter_mut()
                        .for_each(|producer| producer.on_replaced(group, token));
                }
            }
            (Asked::TransactionalCommit { producer, group, offset }, Response::Commit(error)) => {
                self.on_committed_in_transaction(token, producer, group, offset, error);
            }
            (Asked::EndTransaction { producer }, Response::Commit(error)) => {
                self.on_transaction_ended(producer, error);
            }
            (Asked::Delete(group), Response::Delete(error)) => {
                if error == ErrorCode::None {
                    self.committed.remove(&group);
                    self.producers
                        .iter_mut()
                        .for_each(|producer| producer.on_replaced(group, token));
                }
            }
            (asked, response) => panic!("{asked:?} received {response:?}"),
        }
    }

    fn on_joined(&mut self, token: Token, client: usize, response: JoinResponse) {
        let group = Self::group_of(client);
        if response.error == ErrorCode::None {
            let highest = self.highest.entry(group).or_default();
            *highest = response.generation.max(*highest);
            if !response.members.is_empty() && !response.skip_assignment {
                assert_eq!(response.leader, response.member_id);
                let leaders = self.leaders.entry((group, response.generation)).or_default();
                leaders.insert(response.member_id.clone());
                assert_eq!(leaders.len(), 1, "generation {} has one leader", response.generation);
            }
        }
        let state = &mut self.clients[client];
        if state.waiting != Some(token) {
            return;
        }
        state.waiting = None;
        match response.error {
            ErrorCode::None => {
                state.is_leader = !response.members.is_empty();
                state.others =
                    response.members.into_iter().map(|member| member.member_id).collect();
                state.member_id = response.member_id;
                state.generation = response.generation;
            }
            ErrorCode::MemberIdRequired => state.member_id = response.member_id,
            ErrorCode::UnknownMemberId | ErrorCode::FencedInstanceId => {
                state.member_id.clear();
                state.generation = 0;
            }
            _ => state.wants_join = true,
        }
    }

    fn check_offsets(&self) {
        for (index, group) in GROUPS.iter().enumerate() {
            let group = self.core.group(group).expect("the coordinator is active");
            let is = group
                .and_then(|group| group.offsets().get("t", 0))
                .map(|committed| committed.offset.0);
            assert_eq!(is, self.committed.get(&index).copied());
        }
    }

    /// The faults end, all clients follow the protocol, and the groups must become stable.
    fn heal(&mut self) {
        for _ in 0..40 {
            for client in 0..CLIENTS {
                self.apply(&Op::Behave(client));
            }
            for producer in 0..PRODUCERS {
                self.apply(&Op::EndTransaction(producer, true));
            }
            while !self.waiting.is_empty() {
                self.apply(&Op::Durable);
            }
            self.apply(&Op::Advance(2_000));
        }
        self.check_nothing_pending();
        for group in GROUPS {
            let group = self.core.group(group).unwrap().expect("its clients are there");
            assert_eq!(group.state(), StateName::Stable, "{group:?}");
        }
        for (index, client) in self.clients.iter().enumerate() {
            let group = self.core.group(GROUPS[Self::group_of(index)]).unwrap().unwrap();
            assert!(client.is_synced && !client.wants_join, "client {index}: {client:?}");
            assert_eq!(client.generation, group.classic().unwrap().generation());
        }
        self.core.on_resigned();
        self.waiting.clear();
        self.drain();
        assert!(self.asked.is_empty(), "nobody is left without a response: {:?}", self.asked);
    }
}

fn commit_request(
    group: usize,
    member_id: String,
    generation: i32,
    instance_id: Option<String>,
    offset: i64,
) -> Commit {
    Commit {
        owner: Owner::Unknown,
        group_id: GROUPS[group].to_owned(),
        member_id,
        instance_id,
        generation,
        offsets: vec![CommitOffset {
            topic: "t".to_owned(),
            topic_id: TopicId(1),
            partition: 0,
            offset: Offset(offset),
            leader_epoch: -1,
            metadata: String::new(),
            mirror_epoch: None,
        }],
        retention_ms: None,
        knows_member_epochs: true,
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn any_interleaving_keeps_the_invariants(
        delay in prop_oneof![Just(0_i64), Just(3_000)],
        ops in prop::collection::vec(op(), 1..200),
    ) {
        let mut model = GroupModel::new(delay);
        for op in &ops {
            model.apply(op);
        }
        model.heal();
    }
}
