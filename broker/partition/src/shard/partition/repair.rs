//! Decides which replica a damaged log asks for which offset, and when.
//!
//! The log verifies and writes the copies. The role of a replica does not matter, so replicas that
//! are damaged in different places repair each other. Source: Alagappan and others, "Protocol-Aware
//! Recovery for Consensus-Based Storage", FAST 2018.

use std::collections::VecDeque;

use varve_protocol::vocabulary::{BrokerId, MonotonicMs, Offset};

/// The time for a response, and the backoff after a round without a usable one.
const RETRY_MS: i64 = 2_000;

/// A request for the batches from an offset on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CopyRequest {
    pub(crate) source: BrokerId,
    pub(crate) offset: Offset,
}

/// The repair of one log. A round asks every other replica for every wanted offset.
///
/// ```text
///             on_tick                    unusable response or timeout
///   idle ───────────────► asking ◄────────────────────────────────┐
///    ▲ ▲  usable response  │ │ └──────────────────────────────────┘
///    │ └───────────────────┘ │ end of the round
///    └─────── pause ◄────────┘
/// ```
/// A follower fetches from its leader as usual unless it is asking. So a truncation or a new log
/// start ends a range that no replica has.
#[derive(Debug, Default)]
pub(crate) struct Repair {
    /// The rest of the round. The first request is in progress.
    round: VecDeque<CopyRequest>,
    /// The end of the request or the pause. `None` while idle.
    deadline: Option<MonotonicMs>,
    /// The last replica whose copies were usable. It is asked first.
    source: Option<BrokerId>,
    /// The end of the readable records in the replica's last report for an election.
    pub(crate) reported_end: Option<Offset>,
}

impl Repair {
    /// What the replica fetches instead of its log end.
    pub(crate) fn request(&self) -> Option<CopyRequest> {
        self.round.front().copied()
    }

    /// Advances the clock. The log waits for copies at `wanted`, and `sources` are the other
    /// replicas.
    pub(crate) fn on_tick(&mut self, wanted: &[Offset], sources: &[BrokerId], now: MonotonicMs) {
        let before = self.request();
        let is_due = self.deadline.is_none_or(|deadline| now >= deadline);
        let silent = before.filter(|_| is_due).map(|request| request.source);
        self.round.retain(|CopyRequest { source, offset }| {
            wanted.contains(offset) && sources.contains(source) && Some(*source) != silent
        });
        if before.is_none() && is_due {
            let mut sources = sources.to_vec();
            sources.sort_by_key(|source| Some(*source) != self.source);
            let ask = |source| wanted.iter().map(move |&offset| CopyRequest { source, offset });
            self.round = sources.into_iter().flat_map(ask).collect();
        }
        if self.request() != before {
            self.deadline = Some(now.after(RETRY_MS));
        }
    }

    /// The current request has got a response.
    pub(crate) fn on_response(&mut self, is_usable: bool, now: MonotonicMs) {
        let Some(request) = self.round.pop_front() else { return };
        self.deadline = Some(now.after(RETRY_MS));
        if is_usable {
            self.round.clear();
            self.source = Some(request.source);
            self.deadline = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each line is `time input -> source@offset`. The input is the wanted offsets of a tick, or a
    /// response: `usable` or `unusable`. The other replicas are 2 and 3.
    #[track_caller]
    fn check(script: &str) {
        let mut repair = Repair::default();
        for line in script.lines() {
            let (input, expected) = line.split_once("->").unwrap();
            let words: Vec<_> = input.split_whitespace().collect();
            let now = MonotonicMs(words[0].parse().unwrap());
            match &words[1..] {
                ["usable"] => repair.on_response(true, now),
                ["unusable"] => repair.on_response(false, now),
                wanted => {
                    let wanted: Vec<_> =
                        wanted.iter().map(|offset| Offset(offset.parse().unwrap())).collect();
                    repair.on_tick(&wanted, &[BrokerId(2), BrokerId(3)], now);
                }
            }
            let request =
                repair.request().map(|request| format!("{}@{}", request.source, request.offset));
            assert_eq!(request.unwrap_or_default(), expected.trim(), "{line}");
        }
    }

    #[test]
    fn the_replica_that_had_copies_is_asked_first_and_without_a_backoff() {
        check(
            "0 ->
             500 7 -> 2@7
             510 unusable -> 3@7
             520 usable ->
             1000 ->
             1500 9 -> 3@9
             1510 unusable -> 2@9",
        );
    }

    #[test]
    fn a_range_that_nobody_has_blocks_neither_other_ranges_nor_ordinary_fetches() {
        check(
            "0 7 40 -> 2@7
             10 unusable -> 2@40
             20 unusable -> 3@7
             30 unusable -> 3@40
             40 unusable ->
             2000 7 40 ->
             2500 7 40 -> 2@7",
        );
    }

    #[test]
    fn a_silent_replica_costs_one_timeout_in_a_round() {
        check(
            "0 7 40 -> 2@7
             1500 7 40 -> 2@7
             2000 7 40 -> 3@7
             4000 7 40 ->
             5500 7 40 ->
             6000 7 40 -> 2@7",
        );
    }

    #[test]
    fn a_range_that_has_left_the_log_is_not_asked_for() {
        check(
            "0 7 40 -> 2@7
             500 40 -> 2@40
             1000 ->
             1010 usable ->",
        );
    }
}
