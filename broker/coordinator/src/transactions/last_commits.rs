//! The last commits of transactional IDs that were evicted before they expired.
//!
//! Flink repeats the commits of a savepoint when it restores a job, also days later. Such a commit
//! succeeds only if it is found here, so forgetting one never turns an abort into a success.

use std::collections::BTreeMap;

use varve_budget::{Evictable, Owner, choose_evicted};
use varve_protocol::vocabulary::{ProducerEpoch, TimestampMs};

use super::budgets::name_bytes;
use super::event::TransactionalId;
use super::producer_identity::ProducerIdentity;
use super::request::End;
use super::transaction::Transaction;

/// The memory of a commit, without names.
const COMMIT_BYTES: u64 = 160;
/// At the limit, this part of it is freed at once, so that the commits are rarely searched.
const REMOVED_DIVISOR: u64 = 10;

#[derive(Debug, Default)]
pub(super) struct LastCommits {
    commits: BTreeMap<TransactionalId, Commit>,
    /// Invariant: the sum of the bytes of `commits`.
    bytes: u64,
}

#[derive(Debug)]
struct Commit {
    producer: ProducerIdentity,
    at: TimestampMs,
    owner: Owner,
}

impl Commit {
    fn bytes(&self, id: &str) -> u64 {
        COMMIT_BYTES + name_bytes(id, &self.owner)
    }
}

impl LastCommits {
    /// `evicted` is a result of [`Transaction::evicted`].
    pub(super) fn insert(&mut self, id: TransactionalId, evicted: &Transaction, owner: Owner) {
        self.remove(&id);
        let producer = evicted.last_producer.unwrap_or(evicted.producer);
        let commit = Commit { producer, at: evicted.updated_at, owner };
        self.bytes += commit.bytes(&id);
        self.commits.insert(id, commit);
    }

    pub(super) fn remove(&mut self, id: &str) {
        if let Some(commit) = self.commits.remove(id) {
            self.bytes -= commit.bytes(id);
        }
    }

    /// Returns the identity for the response, if `end` repeats the last commit of this ID.
    pub(super) fn confirm(&self, id: &str, end: &End) -> Option<ProducerIdentity> {
        let producer = self.commits.get(id)?.producer;
        let next_epoch = ProducerEpoch(producer.1.0.saturating_add(i16::from(end.bumps_epoch)));
        (end.is_commit && end.producer == producer).then_some((producer.0, next_epoch))
    }

    /// The IDs whose commits are not later than `time`.
    pub(super) fn until(&self, time: TimestampMs) -> Vec<TransactionalId> {
        let found = self.commits.iter().filter(|(_, commit)| commit.at.0 <= time.0);
        found.map(|(id, _)| id.clone()).collect()
    }

    /// The IDs of the oldest commits of the largest owners, if all commits exceed `bytes_max`.
    pub(super) fn excess(&self, bytes_max: u64) -> Vec<TransactionalId> {
        if self.bytes <= bytes_max {
            return Vec::new();
        }
        let commits = self.commits.iter().map(|(id, commit)| Evictable {
            key: id.clone(),
            owner: &commit.owner,
            amount: commit.bytes(id),
            used_at: commit.at.0,
        });
        choose_evicted(commits.collect(), bytes_max - bytes_max / REMOVED_DIVISOR)
    }
}

#[cfg(test)]
mod tests {
    use varve_protocol::vocabulary::ProducerId;

    use super::*;
    use crate::transactions::request::Init;

    /// Regression: the oldest commits were removed, whoever had filled the memory.
    #[test]
    fn a_user_displaces_only_its_own_commits() {
        let mut commits = LastCommits::default();
        for number in 0..100 {
            let owner = Owner::parse(if number == 0 { "User:ann" } else { "User:bob" });
            let init = Init { timeout_ms: 1, expected: None, fresh: ProducerId(number), owner };
            let evicted = Transaction::new(&init, TimestampMs(number));
            commits.insert(number.to_string().into(), &evicted, init.owner);
        }
        let excess = commits.excess(50 * COMMIT_BYTES);
        let is_removed = |id: &str| excess.contains(&TransactionalId::from(id));
        assert_eq!(["0", "1", "99"].map(is_removed), [false, true, false]);
    }
}
