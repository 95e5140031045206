//! The term, the commit index, the applied index and the vote never go back, and snapshot ≤ applied
//! ≤ committed ≤ last. The metadata of a broker never goes back while it runs.

use std::collections::BTreeMap;

use varve_protocol::vocabulary::BrokerId;

use super::{CheckResult, Seen, violated};
use crate::coverage::{Branch, Coverage};
use crate::durable_log::DurableLogState;

#[derive(Clone, Copy, Debug, Default)]
struct Known {
    run: u64,
    term: u64,
    commit: u64,
    applied: u64,
    published: u64,
    snapshot: u64,
}

#[derive(Debug, Default)]
pub(super) struct Monotonic {
    known: BTreeMap<BrokerId, Known>,
    votes: BTreeMap<(BrokerId, u64), BrokerId>,
}

impl Monotonic {
    pub(super) fn is_new_run(&self, id: BrokerId, run: u64) -> bool {
        self.known.get(&id).is_none_or(|known| known.run != run)
    }

    /// A broker restarts with a damaged disk. Election safety must hold all the same.
    pub(super) fn forget_votes(&mut self, id: BrokerId) {
        self.votes.retain(|(voter, _), _| *voter != id);
    }

    /// A voter grants only one vote in each term, even after a crash.
    pub(super) fn on_vote(
        &mut self,
        id: BrokerId,
        durable_log: &DurableLogState,
        coverage: &mut Coverage,
    ) -> CheckResult {
        self.known.entry(id).or_default().snapshot = durable_log.snapshot_index;
        let Some(vote) = durable_log.hard_state.vote else { return Ok(()) };
        let term = durable_log.hard_state.term;
        match self.votes.insert((id, term), vote) {
            Some(other) if other != vote => violated(
                "a broker votes once per term",
                format!("broker {id} voted for {other} and for {vote} in term {term}"),
            ),
            Some(_) => Ok(()),
            None => {
                if vote != id {
                    coverage.hit(Branch::VoteGiven);
                }
                Ok(())
            }
        }
    }

    pub(super) fn on_status(&mut self, seen: &Seen) -> CheckResult {
        let status = &seen.metadata.status;
        let known = self.known.entry(seen.id).or_default();
        if known.run != seen.run {
            // Only the durable state of the log survives the process.
            *known = Known { run: seen.run, snapshot: known.snapshot, ..Known::default() };
        }
        let snapshot = known.snapshot;
        let now = Known {
            run: seen.run,
            term: status.role.term,
            commit: status.commit,
            applied: status.applied,
            published: seen.metadata.published,
            snapshot,
        };
        let before = std::mem::replace(known, now);
        for (what, before, now) in [
            ("term", before.term, now.term),
            ("commit", before.commit, now.commit),
            ("applied", before.applied, now.applied),
            ("published", before.published, now.published),
        ] {
            if now < before {
                let what = format!("broker {}'s {what} went from {before} to {now}", seen.id);
                return violated("monotonic quorum state", what);
            }
        }
        let places = [
            ("snapshot", snapshot),
            ("applied", now.applied),
            ("committed", now.commit),
            ("last", status.last),
        ];
        for pair in places.windows(2) {
            if pair[0].1 > pair[1].1 {
                let what = format!("broker {}: {pair:?}", seen.id);
                return violated("snapshot <= applied <= committed <= last", what);
            }
        }
        Ok(())
    }
}
