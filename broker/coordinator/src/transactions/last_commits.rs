//! The last commits of transactional IDs that were evicted before they expired.
//!
//! Flink repeats the commits of a savepoint when it restores a job, also days later. Such a commit
//! succeeds only if it is found here, so forgetting one never turns an abort into a success.

use std::collections::BTreeMap;

use varve_protocol::vocabulary::{ProducerEpoch, TimestampMs};

use super::event::TransactionalId;
use super::producer_identity::ProducerIdentity;
use super::request::End;
use super::transaction::Transaction;

/// The memory of a commit, without its transactional ID.
const COMMIT_BYTES: usize = 96;
/// At the limit, this part of the commits is removed at once, so that they are rarely searched.
const REMOVED_DIVISOR: usize = 10;

#[derive(Debug, Default)]
pub(super) struct LastCommits {
    /// The producer that has committed, and the time.
    commits: BTreeMap<TransactionalId, (ProducerIdentity, TimestampMs)>,
    bytes: usize,
}

impl LastCommits {
    /// `evicted` is a result of [`Transaction::evicted`].
    pub(super) fn insert(&mut self, id: TransactionalId, evicted: &Transaction) {
        self.remove(&id);
        self.bytes += COMMIT_BYTES + id.len();
        let producer = evicted.last_producer.unwrap_or(evicted.producer);
        self.commits.insert(id, (producer, evicted.updated_at));
    }

    pub(super) fn remove(&mut self, id: &str) {
        if self.commits.remove(id).is_some() {
            self.bytes -= COMMIT_BYTES + id.len();
        }
    }

    /// Returns the identity for the response, if `end` repeats the last commit of this ID.
    pub(super) fn confirm(&self, id: &str, end: &End) -> Option<ProducerIdentity> {
        let (producer, _) = *self.commits.get(id)?;
        let next_epoch = ProducerEpoch(producer.1.0.saturating_add(i16::from(end.bumps_epoch)));
        (end.is_commit && end.producer == producer).then_some((producer.0, next_epoch))
    }

    /// The IDs whose commits are not later than `time`.
    pub(super) fn until(&self, time: TimestampMs) -> Vec<TransactionalId> {
        let found = self.commits.iter().filter(|(_, (_, at))| at.0 <= time.0);
        found.map(|(id, _)| id.clone()).collect()
    }

    /// The IDs of the oldest commits, if all of them exceed `bytes_max`.
    pub(super) fn excess(&self, bytes_max: usize) -> Vec<TransactionalId> {
        if self.bytes <= bytes_max {
            return Vec::new();
        }
        let mut times: Vec<i64> = self.commits.values().map(|(_, at)| at.0).collect();
        let index = times.len() / REMOVED_DIVISOR;
        self.until(TimestampMs(*times.select_nth_unstable(index).1))
    }
}
