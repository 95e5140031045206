//! Log Matching, Committed On Quorum, Committed Immutable, Leader Completeness (Raft §5.3, §5.4): a
//! leader has all entries that were committed in earlier terms. It does not need entries of later
//! terms, because a paused candidate may learn of its election when another broker already leads.

use std::collections::BTreeMap;

use varve_protocol::vocabulary::BrokerId;
use varve_replication::quorum::QuorumStatus;

use super::{CheckResult, Seen, violated};
use crate::coverage::{Branch, Coverage};
use crate::durable_log::{DurableEntry, DurableLogState};

#[derive(Debug, Default)]
pub(super) struct QuorumCommit {
    /// By index and term.
    payloads: BTreeMap<(u64, u64), u64>,
    committed: BTreeMap<u64, DurableEntry>,
    /// For each entry, the term in which it was committed.
    terms: BTreeMap<u64, u64>,
    /// The last entry that is known to be committed.
    commit: u64,
    /// The voters at that time. They also commit the entry that replaces them.
    voters: Vec<BrokerId>,
    /// The voters that each broker has applied. A leader may commit an entry with them before it
    /// learns that the next change of the voters is committed.
    applied_voters: BTreeMap<BrokerId, Vec<BrokerId>>,
    /// The last term in which each broker led.
    led: BTreeMap<BrokerId, u64>,
    /// The logs that brokers had before they restarted with a damaged disk. A leader may still
    /// count what they confirmed then.
    pub(super) lost_logs: BTreeMap<BrokerId, Vec<DurableLogState>>,
}

impl QuorumCommit {
    /// Whether a log has all committed entries. Those of a learner count only if it reports them as
    /// committed: no election can require entries that every voter may lack.
    pub(super) fn has_all(
        &self,
        id: BrokerId,
        status: &QuorumStatus,
        log: &DurableLogState,
    ) -> bool {
        let mut committed = self.committed.range(log.snapshot_index + 1..);
        (self.voters.contains(&id) || status.commit >= self.commit)
            && committed.all(|(index, entry)| log.entries.get(index) == Some(entry))
    }

    /// Whether most voters have restarted with less than they had confirmed.
    pub(super) fn has_lost_majority(&self) -> bool {
        2 * self.voters.iter().filter(|id| self.lost_logs.contains_key(id)).count()
            > self.voters.len()
    }

    /// Checks the log of a member after a change.
    pub(super) fn on_log(
        &mut self,
        id: BrokerId,
        durable_log: &DurableLogState,
        before: Option<&DurableLogState>,
        coverage: &mut Coverage,
    ) -> CheckResult {
        if let Some(before) = before {
            if durable_log.snapshot_index > before.snapshot_index {
                let is_own = before.last() >= durable_log.snapshot_index
                    && before.term_at(durable_log.snapshot_index).is_some();
                let branch = if is_own { Branch::Snapshot } else { Branch::SnapshotInstalled };
                coverage.hit(branch);
            }
            let replaced = |(index, entry): (&u64, &DurableEntry)| {
                *index > durable_log.snapshot_index && durable_log.entries.get(index) != Some(entry)
            };
            if before.entries.iter().next_back().is_some_and(replaced) {
                coverage.hit(Branch::QuorumLogCut);
            }
        }
        // Only the end of the log can be new.
        let from =
            before.map_or(0, |before| before.last().min(durable_log.last()).saturating_sub(64));
        for (index, entry) in durable_log.entries.range(from..) {
            let known = *self.payloads.entry((*index, entry.term)).or_insert(entry.hash);
            if known != entry.hash {
                let what = format!("broker {id} has another entry {index} of term {}", entry.term);
                return violated("log matching", what);
            }
            if let Some(committed) = self.committed.get(index)
                && committed != entry
                && before.is_some_and(|before| before.entries.get(index) == Some(committed))
            {
                let what =
                    format!("broker {id} replaced the committed entry {index} with {entry:?}");
                return violated("committed immutable", what);
            }
        }
        Ok(())
    }

    pub(super) fn on_status(
        &mut self,
        seen: &Seen,
        durable_logs: &BTreeMap<BrokerId, DurableLogState>,
    ) -> CheckResult {
        let status = &seen.metadata.status;
        let Some(own) = durable_logs.get(&seen.id) else { return Ok(()) };
        // Leader completeness does not cover a leader with a lower term than the lost entries.
        let index = status.commit.min(self.commit);
        if let Some((found, known)) = own.entries.get(&index).zip(self.committed.get(&index))
            && found != known
            && own.uncertain_from.is_none()
        {
            let what = format!("broker {} commits {found:?} at {index}, not {known:?}", seen.id);
            return violated("the quorum has one history", what);
        }
        if status.commit > self.commit {
            self.on_commit(seen, own, durable_logs)?;
        }
        self.applied_voters.entry(seen.id).or_default().clone_from(&status.membership.voters);
        let (term, is_leader) = (status.role.term, status.role.is_leader);
        if is_leader && self.led.insert(seen.id, term) != Some(term) {
            for (index, entry) in self.committed.range(own.snapshot_index + 1..) {
                if self.terms[index] < term && own.entries.get(index) != Some(entry) {
                    let found = own.entries.get(index);
                    let what = format!(
                        "broker {} leads term {term} with {found:?} at {index}, but {entry:?} is \
                         committed",
                        seen.id
                    );
                    return violated("leader completeness", what);
                }
            }
        }
        Ok(())
    }

    fn on_commit(
        &mut self,
        seen: &Seen,
        own: &DurableLogState,
        durable_logs: &BTreeMap<BrokerId, DurableLogState>,
    ) -> CheckResult {
        let status = &seen.metadata.status;
        let voters = &status.membership.voters;
        for index in self.commit + 1..=status.commit {
            let Some(entry) = own.entries.get(&index) else { continue };
            let holds = |id: &&BrokerId| {
                let lost = self.lost_logs.get(id).into_iter().flatten();
                durable_logs.get(id).into_iter().chain(lost).any(|durable_log| {
                    durable_log.snapshot_index >= index
                        || durable_log.entries.get(&index) == Some(entry)
                })
            };
            let holders = voters.iter().filter(holds).count();
            let mut earlier = self.applied_voters.get(&seen.id).into_iter().chain([&self.voters]);
            let had_majority = earlier.any(|it| it.iter().filter(holds).count() * 2 > it.len());
            if holders * 2 <= voters.len() && !had_majority {
                let what = format!(
                    "broker {} reports entry {index} as committed, but {holders} of {} have it",
                    seen.id,
                    voters.len()
                );
                return violated("committed entries are on a majority", what);
            }
            self.committed.insert(index, *entry);
            self.terms.insert(index, status.role.term);
        }
        self.commit = status.commit;
        self.voters.clone_from(voters);
        Ok(())
    }
}
