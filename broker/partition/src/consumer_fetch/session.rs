//! Fetch sessions (KIP-227). The broker remembers which partitions a client reads. The client sends
//! only changes, and gets only the partitions that have changed.
//!
//! ```text
//!   epoch 0  ─► new session: returns its id and every partition
//!   epoch n  ─► same session: applies the changes, returns only changed partitions; next is n + 1
//!   epoch −1 ─► ends the session, if there is one: returns every partition
//! ```
//! Source: KIP-227, KIP-516 (topic ids) and Kafka's `FetchSession`.
//!
//! A fetch reads only the marked partitions of its session. A partition is marked when the client
//! requests it, when it changes, and until a read finds nothing to return.
//!
//! A user who is alone may have all sessions and all their memory. At a limit, the largest owner loses
//! a session for a smaller one.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use parking_lot::Mutex;
use varve_budget::{Budget, Charge, Owner};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::fetch::PartitionData;
use varve_protocol::vocabulary::{MonotonicMs, Offset, TopicId};

use crate::shard::{Waiter, WatchGuard};

/// A session can be evicted after it was idle for this long. A session of this age can also be
/// evicted for a larger one, unless that takes it from a smaller owner.
const EVICTION_MS: i64 = 120_000;
/// The memory that a session needs for one partition: its entries in two maps, its watch, and its
/// share of the topic name.
const PARTITION_BYTES: u64 = 384;
const NAME_BYTES_MAX: usize = 255;
const NO_SESSION: i32 = 0;
const INITIAL_EPOCH: i32 = 0;
const FINAL_EPOCH: i32 = -1;

/// The topic in a request: its name up to version 12, its id from version 13 on.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum TopicKey {
    Name(Arc<str>),
    Id(TopicId),
}

/// The partition in a request.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct PartitionKey {
    pub topic: TopicKey,
    pub partition: i32,
}

/// What a client requests for a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestedPartition {
    pub fetch_offset: Offset,
    pub bytes_max: i32,
    /// −1 if the client does not know it.
    pub current_leader_epoch: i32,
    /// −1 if the client does not send it.
    pub last_fetched_epoch: i32,
}

/// What the results of all partitions depend on. When it changes, the next fetch reads all of them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReadConditions {
    pub is_read_committed: bool,
    /// The rack of the client; empty if it sends none.
    pub rack: String,
    /// How much of the metadata log this broker has applied.
    pub metadata_index: u64,
}

/// The part of a request that concerns its session.
#[derive(Debug)]
pub struct SessionRequest {
    pub id: i32,
    pub epoch: i32,
    /// The principal of the client. Others cannot use or end its session.
    pub principal: Arc<str>,
    /// Whom a new session is charged to.
    pub owner: Owner,
    /// Whether the request has topic ids instead of names.
    pub uses_ids: bool,
    pub conditions: ReadConditions,
    pub partitions: Vec<(PartitionKey, RequestedPartition)>,
    pub forgotten: Vec<PartitionKey>,
}

/// A partition that the fetch must read.
#[derive(Clone, Debug)]
pub struct MarkedPartition {
    /// Identifies the partition in its session.
    pub slot: u64,
    pub key: PartitionKey,
    pub requested: RequestedPartition,
}

/// The session of one request. If the client uses no session, this is a temporary one.
#[derive(Debug)]
pub struct RequestSession {
    kind: SessionKind,
    session: Arc<Mutex<FetchSession>>,
    waiter: Arc<Waiter>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SessionKind {
    /// The client does not use a session.
    Sessionless,
    /// The session is kept if there is room.
    New,
    /// Only changed partitions are returned.
    Incremental { id: i32 },
}

/// The state of a partition in the last response.
#[derive(Debug)]
struct CachedPartition {
    key: PartitionKey,
    requested: RequestedPartition,
    high_watermark: i64,
    log_start: i64,
    /// Reports the next change. `None` if this broker does not have the partition.
    watch: Option<WatchGuard>,
}

#[derive(Debug)]
struct FetchSession {
    /// The epoch of the next request.
    epoch: i32,
    principal: Arc<str>,
    owner: Owner,
    uses_ids: bool,
    conditions: ReadConditions,
    /// In the order in which partitions are read. A partition whose records were just sent moves to
    /// the end, so that the size limit of responses starves no partition.
    order: BTreeMap<u64, CachedPartition>,
    /// Invariant: the inverse of `order`.
    slots: HashMap<PartitionKey, u64>,
    next_slot: u64,
    /// The partitions that the next fetch must read. All others have a watch, and had nothing to
    /// return when they were read last.
    marked: BTreeSet<u64>,
    /// Receives the changes of the partitions.
    waiter: Arc<Waiter>,
}

#[derive(Debug)]
struct Entry {
    principal: Arc<str>,
    session: Arc<Mutex<FetchSession>>,
    created_at: MonotonicMs,
    used_at: MonotonicMs,
    /// The number of partitions at the last use.
    size: usize,
    /// Invariant: holds the memory for `size` partitions.
    memory: Charge,
    _count: Charge,
    waiter: Arc<Waiter>,
}

impl Drop for Entry {
    /// A waiting fetch would keep the session after its charge has ended.
    fn drop(&mut self) {
        self.waiter.cancel();
    }
}

/// The sessions of a broker.
#[derive(Debug)]
pub struct SessionCache {
    /// Invariant: only `sessions` hold charges of these budgets.
    count: Budget,
    memory: Budget,
    /// Guards the sessions by id. Each session has its own lock, which is taken after this one is
    /// released.
    sessions: Mutex<BTreeMap<i32, Entry>>,
}

impl SessionCache {
    pub fn new(sessions_max: usize, memory: Budget) -> Self {
        Self { count: Budget::new(sessions_max as u64), memory, sessions: Mutex::default() }
    }

    /// The number of sessions.
    #[cfg(test)]
    pub(crate) fn count(&self) -> usize {
        self.sessions.lock().len()
    }

    /// Applies a request to its session, and returns the partitions to read first.
    ///
    /// # Errors
    /// FETCH_SESSION_ID_NOT_FOUND (also if the session has exceeded the memory for sessions),
    /// INVALID_FETCH_SESSION_EPOCH (also while another request uses the session),
    /// FETCH_SESSION_TOPIC_ID_ERROR. After these errors the client starts a new session with epoch
    /// 0.
    pub fn resolve(
        &self,
        request: SessionRequest,
        now: MonotonicMs,
    ) -> Result<(RequestSession, Vec<MarkedPartition>), ErrorCode> {
        let SessionRequest {
            id,
            mut epoch,
            principal,
            owner,
            uses_ids,
            conditions,
            partitions,
            forgotten,
        } = request;
        // The memory for a session does not cover longer names, which no topic and no rack has.
        let is_long = |(key, _): &(PartitionKey, _)| matches!(&key.topic, TopicKey::Name(name) if name.len() > NAME_BYTES_MAX);
        if conditions.rack.len() > NAME_BYTES_MAX || partitions.iter().any(is_long) {
            epoch = FINAL_EPOCH;
        }
        if epoch == INITIAL_EPOCH || epoch == FINAL_EPOCH {
            if id != NO_SESSION {
                let mut sessions = self.sessions.lock();
                sessions
                    .extract_if(id..=id, |_, entry| entry.principal == principal)
                    .for_each(drop);
            }
            let kind = match epoch {
                FINAL_EPOCH => SessionKind::Sessionless,
                _ => SessionKind::New,
            };
            let mut session = FetchSession::new(principal, owner, uses_ids);
            session.update(conditions, partitions, &[]);
            return Ok(RequestSession::begin(kind, Arc::new(Mutex::new(session))));
        }
        let (session, is_in_use) = {
            let mut sessions = self.sessions.lock();
            let entry = sessions.get_mut(&id).filter(|entry| entry.principal == principal);
            let entry = entry.ok_or(ErrorCode::FetchSessionIdNotFound)?;
            entry.used_at = now;
            // `Waiter::take_changed` returns each change only once, so two requests at the same
            // time would miss changes.
            let is_in_use = Arc::strong_count(&entry.session) > 1;
            (Arc::clone(&entry.session), is_in_use)
        };
        let mut locked = session.lock();
        if locked.epoch != epoch || is_in_use {
            return Err(ErrorCode::InvalidFetchSessionEpoch);
        }
        if locked.uses_ids != uses_ids {
            return Err(ErrorCode::FetchSessionTopicIdError);
        }
        locked.update(conditions, partitions, &forgotten);
        let size = locked.order.len();
        if size == 0 {
            drop(locked);
            self.sessions.lock().remove(&id);
            return Ok(RequestSession::begin(SessionKind::Sessionless, session));
        }
        locked.epoch = next_epoch(epoch);
        drop(locked);
        let mut sessions = self.sessions.lock();
        if let Some(entry) = sessions.get_mut(&id).filter(|entry| entry.size != size) {
            if size > entry.size && !self.memory.has_room(bytes_of(size - entry.size)) {
                sessions.remove(&id);
                return Err(ErrorCode::FetchSessionIdNotFound);
            }
            entry.size = size;
            entry.memory.set(bytes_of(size));
        }
        drop(sessions);
        Ok(RequestSession::begin(SessionKind::Incremental { id }, session))
    }

    /// Stores the results in the session. Returns the session id (0 for none) and the partitions of
    /// the response. An incremental response has only changed ones. `draw` returns random ids.
    pub fn finish(
        &self,
        request: RequestSession,
        mut results: Vec<(MarkedPartition, PartitionData)>,
        now: MonotonicMs,
        draw: impl FnMut() -> i32,
    ) -> (i32, Vec<(PartitionKey, PartitionData)>) {
        let RequestSession { kind, session, .. } = request;
        let mut locked = session.lock();
        if kind != SessionKind::Sessionless {
            results.retain(|(partition, data)| {
                let is_changed = locked.note(partition, data);
                is_changed || kind == SessionKind::New
            });
        }
        drop(locked);
        let id = match kind {
            SessionKind::Sessionless => NO_SESSION,
            SessionKind::New => self.keep(session, now, draw).unwrap_or(NO_SESSION),
            SessionKind::Incremental { id } => id,
        };
        (id, results.into_iter().map(|(partition, data)| (partition.key, data)).collect())
    }

    /// Stores a new session, and returns its id. `None` if there is no room for it.
    fn keep(
        &self,
        session: Arc<Mutex<FetchSession>>,
        now: MonotonicMs,
        mut draw: impl FnMut() -> i32,
    ) -> Option<i32> {
        let locked = session.lock();
        let size = locked.order.len();
        let principal = Arc::clone(&locked.principal);
        let owner = locked.owner.clone();
        let waiter = Arc::clone(&locked.waiter);
        drop(locked);
        let mut sessions = self.sessions.lock();
        for (budget, amount) in [(&self.count, 1), (&self.memory, bytes_of(size))] {
            while !budget.has_room(amount) {
                let newcomer = Newcomer { owner: &owner, size, budget, amount };
                let evicted = choose_evicted(&sessions, &newcomer, now)?;
                sessions.remove(&evicted);
            }
        }
        let id = loop {
            let id = draw() & i32::MAX;
            if id != NO_SESSION && !sessions.contains_key(&id) {
                break id;
            }
        };
        let entry = Entry {
            principal,
            session,
            created_at: now,
            used_at: now,
            size,
            memory: self.memory.hold(&owner, bytes_of(size)),
            _count: self.count.hold(&owner, 1),
            waiter,
        };
        sessions.insert(id, entry);
        Some(id)
    }
}

impl RequestSession {
    /// Also returns the marked partitions.
    fn begin(kind: SessionKind, session: Arc<Mutex<FetchSession>>) -> (Self, Vec<MarkedPartition>) {
        let mut locked = session.lock();
        locked.mark_changed();
        let partitions = locked.partitions(&locked.marked);
        let waiter = Arc::clone(&locked.waiter);
        drop(locked);
        (Self { kind, session, waiter }, partitions)
    }

    /// Whether the client fetches no partitions.
    pub fn is_empty(&self) -> bool {
        self.session.lock().order.is_empty()
    }

    /// Receives the changes of the partitions.
    pub fn waiter(&self) -> &Arc<Waiter> {
        &self.waiter
    }

    /// Keeps the watch of a partition. Call this each time before the partition is read.
    pub fn keep_watch(&self, slot: u64, watch: WatchGuard) {
        if let Some(cached) = self.session.lock().order.get_mut(&slot) {
            cached.watch = Some(watch);
        }
    }

    /// Returns the partitions that have changed since the last call.
    pub fn take_changed(&self) -> Vec<MarkedPartition> {
        let mut session = self.session.lock();
        let changed = session.mark_changed();
        session.partitions(&changed)
    }
}

impl FetchSession {
    fn new(principal: Arc<str>, owner: Owner, uses_ids: bool) -> Self {
        Self {
            principal,
            owner,
            epoch: next_epoch(INITIAL_EPOCH),
            uses_ids,
            conditions: ReadConditions::default(),
            order: BTreeMap::new(),
            slots: HashMap::new(),
            next_slot: 0,
            marked: BTreeSet::new(),
            waiter: Arc::default(),
        }
    }

    fn update(
        &mut self,
        conditions: ReadConditions,
        partitions: Vec<(PartitionKey, RequestedPartition)>,
        forgotten: &[PartitionKey],
    ) {
        if self.conditions != conditions {
            self.conditions = conditions;
            self.marked.extend(self.order.keys());
        }
        for (key, requested) in partitions {
            self.put(key, requested);
        }
        for key in forgotten {
            if let Some(slot) = self.slots.remove(key) {
                self.order.remove(&slot);
                self.marked.remove(&slot);
            }
        }
        if !forgotten.is_empty() {
            // Forgotten partitions are not charged, so the map must not keep their memory.
            self.slots.shrink_to(2 * self.slots.len());
        }
    }

    /// Adds a partition at the end, or updates it in its current slot.
    fn put(&mut self, key: PartitionKey, requested: RequestedPartition) {
        if let Some(slot) = self.slots.get(&key) {
            if let Some(cached) = self.order.get_mut(slot) {
                cached.requested = requested;
            }
            self.marked.insert(*slot);
            return;
        }
        let slot = self.next_slot;
        self.next_slot += 1;
        self.slots.insert(key.clone(), slot);
        self.marked.insert(slot);
        // −1 differs from every real offset, so a new partition is returned at least once.
        let high_watermark = -1;
        let log_start = -1;
        let cached = CachedPartition { key, requested, high_watermark, log_start, watch: None };
        self.order.insert(slot, cached);
    }

    /// Marks the partitions that have changed, and returns their slots.
    fn mark_changed(&mut self) -> BTreeSet<u64> {
        let mut changed = BTreeSet::from_iter(self.waiter.take_changed());
        changed.retain(|slot| self.order.contains_key(slot));
        self.marked.extend(&changed);
        changed
    }

    fn partitions(&self, slots: &BTreeSet<u64>) -> Vec<MarkedPartition> {
        let partition = |slot: &u64| {
            let CachedPartition { key, requested, .. } = self.order.get(slot)?;
            Some(MarkedPartition { slot: *slot, key: key.clone(), requested: *requested })
        };
        slots.iter().filter_map(partition).collect()
    }

    /// Stores the positions in a response. Returns whether the partition must be in the response.
    fn note(&mut self, partition: &MarkedPartition, data: &PartitionData) -> bool {
        let slot = partition.slot;
        let Some(cached) = self.order.get_mut(&slot) else { return true };
        let mut is_changed = has_result(data);
        is_changed |= cached.high_watermark != data.high_watermark;
        is_changed |= cached.log_start != data.log_start_offset;
        // −1 makes the next response include the partition, so that the client learns that the
        // error is over.
        cached.high_watermark = if data.error_code == 0 { data.high_watermark } else { -1 };
        cached.log_start = data.log_start_offset;
        if cached.watch.is_some() && is_idle(partition.requested, data, &self.conditions) {
            self.marked.remove(&slot);
        }
        if !data.records.is_empty() {
            self.move_to_end(slot);
        }
        is_changed
    }

    /// The partition stays marked.
    fn move_to_end(&mut self, slot: u64) {
        let Some(cached) = self.order.remove(&slot) else { return };
        let end = self.next_slot;
        self.next_slot += 1;
        self.slots.insert(cached.key.clone(), end);
        self.order.insert(end, cached);
        self.marked.remove(&slot);
        self.marked.insert(end);
    }
}

/// Whether the client must get the result, even if the positions have not changed.
fn has_result(data: &PartitionData) -> bool {
    !data.records.is_empty()
        || data.error_code != 0
        || data.preferred_read_replica >= 0
        || data.diverging_epoch.epoch >= 0
}

/// Whether there is nothing to return before the partition changes. If this is uncertain, returns
/// `false`, and the next fetch reads the partition again. Examples: the response had no room for
/// the records, or the client is ahead of the high watermark.
fn is_idle(
    requested: RequestedPartition,
    data: &PartitionData,
    conditions: &ReadConditions,
) -> bool {
    let readable_end = match conditions.is_read_committed {
        true => data.last_stable_offset,
        false => data.high_watermark,
    };
    !has_result(data)
        && requested.last_fetched_epoch < 0
        && (readable_end..=data.high_watermark).contains(&requested.fetch_offset.0)
}

/// The epoch after the largest one is 1, because 0 and −1 have other meanings.
fn next_epoch(epoch: i32) -> i32 {
    epoch.checked_add(1).unwrap_or(1)
}

fn bytes_of(partition_count: usize) -> u64 {
    partition_count as u64 * PARTITION_BYTES
}

/// A new session for which a budget has no room.
struct Newcomer<'a> {
    owner: &'a Owner,
    /// The number of its partitions.
    size: usize,
    budget: &'a Budget,
    /// What it needs of `budget`.
    amount: u64,
}

/// The session that makes room for a new one. In this order:
///
/// 1. the one that was idle longest, if it was idle long enough;
/// 2. the smallest old one, if it is smaller than the new one and its owner is not;
/// 3. the least recently used one of the largest owner, if that is larger than the new one's.
fn choose_evicted(
    sessions: &BTreeMap<i32, Entry>,
    newcomer: &Newcomer<'_>,
    now: MonotonicMs,
) -> Option<i32> {
    let Newcomer { owner, size, budget, amount } = *newcomer;
    let is_old = |since: MonotonicMs| now - since > EVICTION_MS;
    let silent = sessions.iter().min_by_key(|(_, entry)| entry.used_at);
    let silent = silent.filter(|(_, entry)| is_old(entry.used_at));
    let small = || {
        let own = budget.held_by(owner) + amount;
        let may_lose = |other: &Owner| other == owner || budget.held_by(other) >= own;
        let old = sessions.iter().filter(|(_, entry)| {
            is_old(entry.created_at) && entry.size < size && may_lose(entry.memory.owner())
        });
        old.min_by_key(|(_, entry)| entry.size)
    };
    let of_largest = || {
        let largest = budget.larger_owner(owner, amount)?;
        let owned = sessions.iter().filter(|(_, entry)| *entry.memory.owner() == largest);
        owned.min_by_key(|(_, entry)| entry.used_at)
    };
    silent.or_else(small).or_else(of_largest).map(|(id, _)| *id)
}

#[cfg(test)]
mod tests;
