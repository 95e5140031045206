//! A counter as a replicated state machine. The log contains the added numbers.

use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;

use bytes::Bytes;
use varve_coordinator::{
    AppendId, Effect, LogRecord, LogReplay, Phase, StateMachine, Timers, Token, Usage,
};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::vocabulary::{MonotonicMs, Now, TopicId};

/// The total after an addition, or why it failed.
pub(super) type Total = Result<i64, ErrorCode>;

#[derive(Debug)]
pub(super) struct Counter {
    phase: Phase,
    /// The sum of all durable additions.
    total: i64,
    /// Additions that are not durable yet, with the request that waits for them.
    pending: BTreeMap<AppendId, (i64, Option<Token>)>,
    next_append: u64,
    /// Additions for later.
    timers: Timers<i64>,
    effects: VecDeque<Effect<Total, Added, i64>>,
}

/// A number that was added.
#[derive(Debug)]
pub(super) struct Added(i64);

#[derive(Debug, Default)]
pub(super) struct Sum(i64);

impl Counter {
    pub(super) fn new() -> Self {
        Self {
            phase: Phase::Resigned,
            total: 0,
            pending: BTreeMap::new(),
            next_append: 0,
            timers: Timers::default(),
            effects: VecDeque::new(),
        }
    }

    pub(super) fn total(&self) -> i64 {
        self.total
    }

    pub(super) fn on_add(&mut self, number: i64, token: Token) {
        match self.phase.require_active() {
            Ok(()) => self.append(number, Some(token)),
            Err(error) => self.effects.push_back(Effect::Response { token, response: Err(error) }),
        }
    }

    pub(super) fn on_add_later(&mut self, now: Now, number: i64, delay_ms: i64) {
        self.timers.arm(now.monotonic.after(delay_ms), number);
    }

    fn append(&mut self, number: i64, token: Option<Token>) {
        let id = AppendId(self.next_append);
        self.next_append += 1;
        self.pending.insert(id, (number, token));
        self.effects.push_back(Effect::Append { id, records: vec![Added(number)] });
    }
}

impl StateMachine for Counter {
    type Record = Added;
    type Replay = Sum;
    type Response = Total;
    /// The total after each addition.
    type Event = i64;

    const NEEDS_ALL_RECORDS: bool = true;

    fn phase(&self) -> Phase {
        self.phase
    }

    fn on_elected(&mut self) {
        self.on_resigned();
        self.phase = Phase::Loading;
    }

    fn on_loaded(&mut self, _: Now, Sum(total): Sum, _: impl Fn(&str, TopicId) -> bool) {
        self.phase = Phase::Active;
        self.total = total;
    }

    fn on_resigned(&mut self) {
        self.phase = Phase::Resigned;
        self.timers.clear();
        for (_, token) in std::mem::take(&mut self.pending).into_values() {
            let response = Err(ErrorCode::NotCoordinator);
            self.effects.extend(token.map(|token| Effect::Response { token, response }));
        }
    }

    fn on_appended(&mut self, _: Now, id: AppendId, result: Result<(), ErrorCode>) {
        let Some((number, token)) = self.pending.remove(&id) else { return };
        if result.is_ok() {
            self.total += number;
            self.effects.push_back(Effect::Event(self.total));
        }
        let response = result.map(|()| self.total);
        self.effects.extend(token.map(|token| Effect::Response { token, response }));
    }

    fn next_deadline(&self) -> Option<MonotonicMs> {
        self.timers.next()
    }

    fn on_tick(&mut self, now: Now) {
        while let Some((_, number)) = self.timers.pop_due(now.monotonic) {
            self.append(number, None);
        }
    }

    fn usage(&self) -> Usage {
        Usage { entries: 1, members: 0 }
    }

    fn poll_effect(&mut self) -> Option<Effect<Total, Added, i64>> {
        self.effects.pop_front()
    }
}

impl LogRecord for Added {
    type Error = Infallible;
    const TOPIC: &'static str = "counter";

    fn encode_key(&self) -> Bytes {
        Bytes::from_static(b"added")
    }

    fn encode_value(&self) -> Option<Bytes> {
        Some(Bytes::copy_from_slice(&[u8::try_from(self.0).unwrap()]))
    }

    fn decode(_: &[u8], value: Option<&[u8]>) -> Result<Option<Self>, Infallible> {
        Ok(value.map(|value| Self(value[0].into())))
    }
}

impl LogReplay for Sum {
    type Record = Added;

    fn apply(&mut self, Added(number): Added) {
        self.0 += number;
    }
}
