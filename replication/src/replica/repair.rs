//! Decides which replica a damaged log asks for which offset, and when.
//!
//! The log verifies and writes the copies. The role of a replica does not matter, so replicas that
//! are damaged in different places repair each other. Source: Alagappan and others, "Protocol-Aware
//! Recovery for Consensus-Based Storage", FAST 2018.

use std::collections::VecDeque;

use varve_protocol::vocabulary::{BrokerId, MonotonicMs, Offset};

/// The pause after a round without a usable response.
const BACKOFF_MS: i64 = 2_000;

/// A request for the batches from an offset on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct CopyRequest {
    pub source: BrokerId,
    pub offset: Offset,
}

/// How a request has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CopyResult {
    Usable,
    Unusable,
    Unreachable,
}

/// The repair of one log. A round asks every other replica for every wanted offset, one request at
/// a time. A follower also continues to fetch. So a truncation or a new log start ends a range that
/// no replica has.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Repair {
    pending: Option<CopyRequest>,
    /// The requests of this round that are not sent yet.
    round: VecDeque<CopyRequest>,
    next_round_at: Option<MonotonicMs>,
    /// The last replica whose copies were usable. It is asked first.
    source: Option<BrokerId>,
    /// The end of the readable records in the replica's last report for an election.
    pub(super) reported_end: Option<Offset>,
    /// The value of `reported_end` when the replica last withdrew because it blocked a follower.
    pub(super) yielded_end: Option<Offset>,
}

impl Repair {
    pub(super) fn awaits(&self, request: CopyRequest) -> bool {
        self.pending == Some(request)
    }

    /// The request to send now. The log waits for copies at `wanted`, and `sources` are the other
    /// replicas.
    pub(super) fn poll_request(
        &mut self,
        wanted: &[Offset],
        mut sources: Vec<BrokerId>,
        now: MonotonicMs,
    ) -> Option<CopyRequest> {
        if self.pending.is_some() {
            return None;
        }
        self.round.retain(|next| wanted.contains(&next.offset) && sources.contains(&next.source));
        if self.round.is_empty() && self.next_round_at.is_none_or(|at| now >= at) {
            sources.sort_by_key(|source| Some(*source) != self.source);
            let ask = |source| wanted.iter().map(move |&offset| CopyRequest { source, offset });
            self.round = sources.into_iter().flat_map(ask).collect();
        }
        self.pending = self.round.pop_front();
        self.pending
    }

    pub(super) fn on_response(&mut self, result: CopyResult, now: MonotonicMs) {
        let request = self.pending.take().expect("the caller has checked `awaits`");
        self.next_round_at = Some(now.after(BACKOFF_MS));
        match result {
            CopyResult::Usable => {
                self.round.clear();
                self.source = Some(request.source);
                self.next_round_at = None;
            }
            CopyResult::Unusable => {}
            CopyResult::Unreachable => self.round.retain(|next| next.source != request.source),
        }
    }
}
