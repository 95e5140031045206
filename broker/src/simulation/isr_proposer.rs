//! Sends the ISR changes that leaders propose to the controller. In a real broker, the task in
//! `replica::isr_proposer` does this.

use std::collections::BTreeMap;

use varve_protocol::messages::{AlterPartitionRequest, AlterPartitionResponse};
use varve_protocol::vocabulary::{BrokerId, TopicIdPartition};

use crate::replica::isr_proposer::{apply_response, request, stale};
use crate::shard::{IsrResponse, ProposedIsr};

const PAUSE_MS_MIN: i64 = 10;
const PAUSE_MS_MAX: i64 = 500;
/// How long to wait for a response.
const RESPONSE_TIMEOUT_MS: i64 = 2_000;

/// Pending proposals, and the request in flight.
#[derive(Debug)]
pub(super) struct IsrProposer {
    fresh: BTreeMap<TopicIdPartition, ProposedIsr>,
    waiting: BTreeMap<TopicIdPartition, ProposedIsr>,
    asked: Option<(u64, i64)>,
    pause_ms: i64,
    from_ms: i64,
}

impl Default for IsrProposer {
    fn default() -> Self {
        Self {
            fresh: BTreeMap::new(),
            waiting: BTreeMap::new(),
            asked: None,
            pause_ms: PAUSE_MS_MIN,
            // The monotonic clock is never below 0, so the first request is due at once.
            from_ms: 0,
        }
    }
}

impl IsrProposer {
    pub(super) fn add(&mut self, proposal: ProposedIsr) {
        self.fresh.insert(proposal.partition, proposal);
    }

    pub(super) fn next_due_ms(&self) -> Option<i64> {
        if let Some((_, until_ms)) = self.asked {
            return Some(until_ms);
        }
        (!self.fresh.is_empty() || !self.waiting.is_empty()).then_some(self.from_ms)
    }

    /// Returns the next request, and the results of outdated proposals, which are not sent.
    pub(super) fn ask(
        &mut self,
        number: u64,
        (broker, epoch): (BrokerId, i64),
        is_over: impl Fn(&ProposedIsr) -> bool,
        now_ms: i64,
    ) -> (Option<AlterPartitionRequest>, Vec<IsrResponse>) {
        if let Some((_, until_ms)) = self.asked {
            if now_ms < until_ms {
                return (None, Vec::new());
            }
            self.asked = None;
            self.pause(now_ms);
        }
        if now_ms < self.from_ms {
            return (None, Vec::new());
        }
        self.waiting.append(&mut self.fresh);
        let mut answers = Vec::new();
        self.waiting.retain(|tp, proposal| {
            let is_over = is_over(proposal);
            if is_over {
                answers.push(stale(*tp, proposal));
            }
            !is_over
        });
        if self.waiting.is_empty() {
            self.pause_ms = PAUSE_MS_MIN;
            return (None, answers);
        }
        self.asked = Some((number, now_ms + RESPONSE_TIMEOUT_MS));
        (Some(request(broker, epoch, &self.waiting)), answers)
    }

    /// Handles a request that could not be sent, because the controller is unknown or not
    /// connected.
    pub(super) fn on_unasked(&mut self, now_ms: i64) {
        self.asked = None;
        self.pause(now_ms);
    }

    pub(super) fn on_answer(
        &mut self,
        number: u64,
        answer: AlterPartitionResponse,
        now_ms: i64,
    ) -> Vec<IsrResponse> {
        if self.asked.is_none_or(|(asked, _)| asked != number) {
            return Vec::new();
        }
        self.asked = None;
        let answers = apply_response(answer, &mut self.waiting);
        if self.waiting.is_empty() {
            self.pause_ms = PAUSE_MS_MIN;
            self.from_ms = now_ms;
        } else {
            self.pause(now_ms);
        }
        answers
    }

    fn pause(&mut self, now_ms: i64) {
        self.from_ms = now_ms + self.pause_ms;
        self.pause_ms = (self.pause_ms * 2).min(PAUSE_MS_MAX);
    }
}
