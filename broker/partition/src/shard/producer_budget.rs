//! Charges the producer state of a shard's logs to its owners, and admits new state (compare KIP-936).
//!
//! Above half of the budget, the largest topics of the largest owner forget their idle producers, as
//! if they had expired. A leader admits new producers only while their owner has room. So a flood
//! is admitted as fast as its own producers become idle. A follower applies every batch, whatever
//! IDs clients invent.
//!
//! An entry belongs to the client whose batch has last enlarged it. Logs do not store owners, so
//! copied and recovered entries belong to [`Owner::Unknown`].

use std::collections::BTreeMap;
use std::ops::Range;

use varve_budget::{Budget, Charge, Owner};
use varve_protocol::vocabulary::{
    MonotonicMs, Now, ProducerId, TimestampMs, TopicId, TopicIdPartition,
};
use varve_storage::{Disk, Log, LogShard, ProducerAccount, ProducerGrowth};

use super::command::ProduceError;

/// Followers cannot reject state, so it can fill the budget. Each owner may still hold this
/// fraction of the limit.
const OWNER_RESERVE_DIVISOR: u64 = 256;
/// For this long after its last write, a producer is protected against eviction.
/// It is the default of `delivery.timeout.ms`, so a delayed producer of the Java client still succeeds.
const EVICTION_PROTECTION_MS: i64 = 120_000;
/// The search for protected producers visits all entries of a log, so its result is kept this long.
const EVICTION_CHECK_INTERVAL_MS: i64 = 1_000;
/// One round of evictions visits about this much state, which takes a few milliseconds for each MiB.
const ROUND_BYTES_MAX: u64 = 8 << 20;
/// The memory that each owner takes in a log, without its entries.
const ACCOUNT_BYTES: u64 = 256;

/// What the logs of one shard hold of `memory.producer_bytes_max`.
#[derive(Debug)]
pub(super) struct ProducerBudget {
    budget: Budget,
    /// Only logs that have producers.
    logs: BTreeMap<TopicIdPartition, LogAccounts>,
    /// The next round of evictions continues after this log.
    last_visited: Option<TopicIdPartition>,
}

#[derive(Debug)]
struct LogAccounts {
    /// The entries of [`ProducerAccount::NONE`].
    unknown: Charge,
    owners: BTreeMap<Owner, Account>,
    last_id: ProducerAccount,
    eviction_check: Option<EvictionCheck>,
    /// From the first to the last of consecutive checks that have found a protected producer.
    delay_period: Option<Range<MonotonicMs>>,
}

#[derive(Debug)]
struct Account {
    id: ProducerAccount,
    charge: Charge,
}

/// Whether the next eviction in a log removes a protected producer.
#[derive(Clone, Copy, Debug)]
struct EvictionCheck {
    checked_at: MonotonicMs,
    evicts_protected: bool,
}

impl ProducerBudget {
    pub(super) fn new(budget: Budget) -> Self {
        Self { budget, logs: BTreeMap::new(), last_visited: None }
    }

    /// Decides whether a client's batch may enlarge the producer state of a log.
    ///
    /// # Errors
    /// Retriable ones: the owner has too much of the budget, or the log has too many active producers.
    pub(super) fn admit<D: Disk>(
        &mut self,
        log: &Log<D>,
        owner: &Owner,
        growth: ProducerGrowth,
        now: Now,
    ) -> Result<(), ProduceError> {
        if !self.budget.admits(owner, growth.bytes) && !self.fits_reserve(owner, growth.bytes) {
            return Err(ProduceError::ProducerMemoryFull);
        }
        if growth.is_new_producer
            && let Some(accounts) = self.logs.get_mut(&log.partition())
            && accounts.must_delay(log, owner, now)
        {
            return Err(ProduceError::TooManyProducers);
        }
        Ok(())
    }

    /// Whether a mirror may append more. No eviction removes the open transactions of its source.
    pub(super) fn admits_mirror<D: Disk>(&mut self, log: &Log<D>) -> bool {
        self.update(log);
        let is_small = log.producer_bytes() <= self.budget.limit() / OWNER_RESERVE_DIVISOR;
        let has_room = is_small && self.budget.has_room(0);
        log.producer_bytes() == 0 || has_room || self.budget.admits(&Owner::Unknown, 1)
    }

    /// The known owners together never get more than the limit.
    fn fits_reserve(&self, owner: &Owner, bytes: u64) -> bool {
        let limit = self.budget.limit();
        let known = self.budget.held().saturating_sub(self.budget.held_by(&Owner::Unknown));
        self.budget.held_by(owner) + bytes <= limit / OWNER_RESERVE_DIVISOR
            && known + bytes <= limit
    }

    /// An admitted batch of this owner has enlarged the entry of a producer.
    pub(super) fn assign<D: Disk>(
        &mut self,
        log: &mut Log<D>,
        producer: ProducerId,
        owner: &Owner,
    ) {
        let budget = &self.budget;
        let accounts = self.logs.entry(log.partition()).or_insert_with(|| LogAccounts::new(budget));
        let account = accounts.owners.entry(owner.clone()).or_insert_with(|| {
            accounts.last_id = accounts.last_id.successor();
            Account { id: accounts.last_id, charge: budget.hold(owner, 0) }
        });
        log.assign_producer(producer, account.id);
        account.charge.set(ACCOUNT_BYTES + log.account_bytes(account.id));
    }

    /// Charges what a log has now: after copied batches, markers, evictions, expiry or a truncation.
    pub(super) fn update<D: Disk>(&mut self, log: &Log<D>) {
        if log.producer_bytes() == 0 {
            self.remove(&log.partition());
            return;
        }
        let budget = &self.budget;
        let accounts = self.logs.entry(log.partition()).or_insert_with(|| LogAccounts::new(budget));
        accounts.unknown.set(log.account_bytes(ProducerAccount::NONE));
        accounts.owners.retain(|_, account| {
            let bytes = log.account_bytes(account.id);
            account.charge.set(ACCOUNT_BYTES + bytes);
            bytes > 0
        });
    }

    pub(super) fn remove(&mut self, partition: &TopicIdPartition) {
        self.logs.remove(partition);
    }

    /// Runs one round of evictions. Protected producers go only while the whole budget is exceeded,
    /// which copied state can cause.
    pub(super) fn evict<D: Disk>(&mut self, logs: &mut LogShard<D>, now: Now) {
        let mut visited_bytes = 0;
        for tp in self.choose_evicting_logs() {
            if !self.is_half_full() || visited_bytes >= ROUND_BYTES_MAX {
                return;
            }
            let Some(log) = logs.log_mut(&tp) else { continue };
            visited_bytes += log.producer_bytes();
            self.last_visited = Some(tp);
            log.evict_producers(self.budget.has_room(0).then(|| protected_since(now)));
            self.update(log);
        }
    }

    fn is_half_full(&self) -> bool {
        self.budget.held() > self.budget.limit() / 2
    }

    /// The logs of the largest owner, in the topics where it holds at least half as much as in its
    /// largest one. Copied state has no owner, so only its topic shows who has caused it.
    fn choose_evicting_logs(&self) -> Vec<TopicIdPartition> {
        if !self.is_half_full() {
            return Vec::new();
        }
        let Some((owner, _)) = self.budget.usage().largest.into_iter().next() else {
            return Vec::new();
        };
        let mut topics: BTreeMap<TopicId, u64> = BTreeMap::new();
        let mut chosen = Vec::new();
        for (tp, accounts) in &self.logs {
            let bytes = accounts.held_by(&owner);
            if bytes > 0 {
                *topics.entry(tp.topic_id).or_default() += bytes;
                chosen.push(*tp);
            }
        }
        let largest = topics.values().copied().max().unwrap_or(0);
        chosen.retain(|tp| 2 * topics[&tp.topic_id] >= largest);
        let visited = chosen.partition_point(|tp| Some(*tp) <= self.last_visited);
        chosen.rotate_left(visited);
        chosen
    }
}

impl LogAccounts {
    fn new(budget: &Budget) -> Self {
        Self {
            unknown: budget.hold(&Owner::Unknown, 0),
            owners: BTreeMap::new(),
            last_id: ProducerAccount::NONE,
            eviction_check: None,
            delay_period: None,
        }
    }

    fn held_by(&self, owner: &Owner) -> u64 {
        match owner {
            Owner::Unknown => self.unknown.amount(),
            _ => self.owners.get(owner).map_or(0, |account| account.charge.amount()),
        }
    }

    /// New producers of a full log wait while the next eviction would remove a protected producer. The
    /// owner of most of the log waits earlier, so that the remaining room is for the others. The wait ends
    /// after [`EVICTION_PROTECTION_MS`], because the oldest producers are then still writing.
    fn must_delay<D: Disk>(&mut self, log: &Log<D>, owner: &Owner, now: Now) -> bool {
        if !log.is_producer_eviction_near() {
            self.eviction_check = None;
            return false;
        }
        let own_bytes = self.owners.get(owner).map_or(0, |account| log.account_bytes(account.id));
        if 2 * own_bytes <= log.producer_bytes() && !log.is_full_of_producers() {
            return false;
        }
        let is_fresh =
            |check: &EvictionCheck| now.monotonic - check.checked_at < EVICTION_CHECK_INTERVAL_MS;
        let check = self.eviction_check.filter(is_fresh).unwrap_or_else(|| {
            let evicts_protected = log.evicts_active_producer(protected_since(now));
            EvictionCheck { checked_at: now.monotonic, evicts_protected }
        });
        self.eviction_check = Some(check);
        let recent = |period: &Range<_>| now.monotonic - period.end < EVICTION_PROTECTION_MS;
        let since =
            self.delay_period.take().filter(recent).map_or(now.monotonic, |period| period.start);
        self.delay_period = check.evicts_protected.then_some(since..now.monotonic);
        check.evicts_protected
            && now.monotonic - since <= EVICTION_PROTECTION_MS + EVICTION_CHECK_INTERVAL_MS
    }
}

fn protected_since(now: Now) -> TimestampMs {
    TimestampMs(now.wall.0.saturating_sub(EVICTION_PROTECTION_MS))
}
