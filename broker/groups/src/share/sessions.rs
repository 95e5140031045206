//! The share sessions of a broker, and the partitions that they use.
//!
//! A session belongs to a user, a group and a member, and its requests may use any connection. Its end releases
//! the member's records. The connection of its fetches is the sign of life. If that closes, the session ends unless
//! a request arrives soon: franz-go cancels a fetch by closing its connection, and then acknowledges on another.
//!
//! A user who is alone may have all sessions and all their memory. At a limit, the largest owner
//! loses a session for a smaller one.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use varve_budget::{Budget, Charge, Owner};
use varve_coordinator::groups::{ConnectionId, Disconnect, reconnect_ms};
use varve_coordinator::window::Holder;
use varve_partition::shard::PartitionHandle;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::describe_lag::GroupLag;
use varve_protocol::messages::manage_dead_letters::{DeadLetterAction, DeadLetterRange};
use varve_protocol::messages::resume_dead_letters::WindowName;
use varve_protocol::messages::share_fetch::AcknowledgeType;
use varve_protocol::vocabulary::TopicIdPartition;
use varve_runtime::spawn::Tasks;

use super::charge::PartitionCharge;
use super::context::ShareContext;
use super::partition::{SharePartition, StoredVersion};
use crate::budgets::StateBudgets;

/// The epochs that open and close a session.
pub const OPEN: i32 = 0;
pub const CLOSE: i32 = -1;

/// A session may have this many more partitions than the cluster. Its client may know newer topics.
const UNKNOWN_PARTITIONS_MAX: usize = 1_000;
/// The windows whose dead letters one call resumes.
const RESUMED_MAX: usize = 1_000;
/// The estimated memory of a session without its names, and of each partition in it.
const SESSION_BYTES: u64 = 1_024;
const ENTRY_BYTES: u64 = 64;

/// A group and a partition.
type Key = (Arc<str>, TopicIdPartition);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SessionId {
    pub group: Arc<str>,
    pub holder: Holder,
}

impl SessionId {
    /// A user cannot act for the member of another one.
    pub fn new(group: &str, principal: &str, member: &str) -> Self {
        Self {
            group: group.into(),
            holder: format!("{}:{principal}{member}", principal.len()).into(),
        }
    }

    /// The memory of this session with so many partitions. Two maps contain its names.
    fn session_bytes(&self, partition_count: usize) -> u64 {
        let names = 2 * (self.group.len() + self.holder.len());
        SESSION_BYTES + names as u64 + ENTRY_BYTES * partition_count as u64
    }
}

#[derive(Debug)]
pub struct SessionRequest {
    /// Whom a new session is charged to.
    pub owner: Owner,
    pub connection: ConnectionId,
    pub is_fetch: bool,
    pub epoch: i32,
    pub added: Vec<TopicIdPartition>,
    pub forgotten: Vec<TopicIdPartition>,
}

#[derive(Debug)]
pub struct ShareLeader {
    context: Arc<ShareContext>,
    /// Held for the changes of one request. Taken before the lock of a partition.
    table: Arc<Mutex<Table>>,
}

#[derive(Debug)]
struct Table {
    sessions: BTreeMap<SessionId, Session>,
    /// Invariant: the sessions of each connection that has any.
    by_connection: BTreeMap<ConnectionId, BTreeSet<SessionId>>,
    /// The closed connections whose sessions have not ended yet.
    closed: BTreeSet<ConnectionId>,
    session_budget: Budget,
    /// For `sessions` and `partitions`. A partition is charged to the owner of its first session.
    byte_budget: Budget,
    /// Those whose tasks run. A partition outlives its sessions while it has locks or unstored changes.
    partitions: BTreeMap<Key, Arc<SharePartition>>,
    /// `None` after the shutdown.
    tasks: Option<Tasks>,
}

#[derive(Debug)]
struct Session {
    connection: ConnectionId,
    next_epoch: i32,
    /// `None` until a fetch has found that this broker leads the partition.
    partitions: BTreeMap<TopicIdPartition, Option<Arc<SharePartition>>>,
    count: Charge,
    /// Invariant: [`SessionId::session_bytes`] for `partitions`.
    bytes: Charge,
}

/// Keeps a partition running like a session, until it is dropped.
struct OpenPartition(Arc<SharePartition>);

impl Drop for OpenPartition {
    fn drop(&mut self) {
        self.0.remove_session();
    }
}

impl ShareLeader {
    pub fn new(context: ShareContext, budgets: &StateBudgets) -> Self {
        let table = Table::new(budgets.share_session_count.clone(), budgets.share_sessions.clone());
        Self { context: Arc::new(context), table: Arc::new(Mutex::new(table)) }
    }

    pub fn context(&self) -> &ShareContext {
        &self.context
    }

    /// Opens or continues a session. Returns its partitions, each time with another one first.
    ///
    /// # Errors
    /// SHARE_SESSION_NOT_FOUND, INVALID_SHARE_SESSION_EPOCH and SHARE_SESSION_LIMIT_REACHED.
    pub fn on_request(
        &self,
        id: &SessionId,
        request: SessionRequest,
    ) -> Result<Vec<TopicIdPartition>, ErrorCode> {
        let own_max = self.context.metadata.load().partition_count() + UNKNOWN_PARTITIONS_MAX;
        self.table.lock().on_request(id, request, own_max)
    }

    /// The running partition of a session. `log` is the error if the session cannot use it here.
    pub fn attach(
        &self,
        id: &SessionId,
        name: TopicIdPartition,
        log: Result<PartitionHandle, ErrorCode>,
    ) -> Result<Arc<SharePartition>, ErrorCode> {
        let mut table = self.table.lock();
        let Table { sessions, partitions, tasks, .. } = &mut *table;
        let slot = sessions.get_mut(id).and_then(|session| session.partitions.get_mut(&name));
        let slot = slot.filter(|_| tasks.is_some()).ok_or(ErrorCode::NotLeaderOrFollower)?;
        slot.take_if(|partition| log.is_err() || partition.check().is_err())
            .inspect(|partition| partition.remove_session());
        let log = log?;
        let key = (Arc::clone(&id.group), name);
        let running = slot.clone().or_else(|| {
            partitions
                .get(&key)
                .filter(|partition| partition.check().is_ok() && partition.add_session())
                .cloned()
        });
        if let Some(partition) = running {
            return Ok(Arc::clone(slot.insert(partition)));
        }
        // Clients accept only a few errors for a partition. They repeat the fetch after this one.
        let charge = table.charge_partition(id).ok_or(ErrorCode::NotLeaderOrFollower)?;
        let partition = self.start(&mut table, key, log, charge);
        let session = table.sessions.get_mut(id).expect("an owner displaces only larger ones");
        session.partitions.insert(name, Some(Arc::clone(&partition)));
        Ok(partition)
    }

    /// Starts a partition with one session. The table must have its tasks.
    fn start(
        &self,
        table: &mut Table,
        key: Key,
        log: PartitionHandle,
        charge: PartitionCharge,
    ) -> Arc<SharePartition> {
        let context = Arc::clone(&self.context);
        let partition = Arc::new(SharePartition::new(context, Arc::clone(&key.0), charge, log));
        table.partitions.insert(key.clone(), Arc::clone(&partition));
        table.tasks.as_mut().expect("no partition starts after the shutdown").spawn_critical(
            "share partition",
            run(Arc::downgrade(&self.table), key, Arc::clone(&partition)),
        );
        partition
    }

    /// Makes the leaders write the dead letters of these groups, also if they have no members.
    pub async fn resume_dead_letters(&self, groups: &[GroupLag]) {
        let image = self.context.metadata.image();
        let mut windows = Vec::new();
        for group in groups.iter().filter(|group| group.is_share()) {
            for (topic, partition) in group
                .partitions()
                .filter(|(_, partition)| partition.failed > 0)
                .take(RESUMED_MAX - windows.len())
            {
                windows.extend(image.topic_id(topic).map(|topic_id| WindowName {
                    group_id: group.group.clone(),
                    topic_id,
                    partition: partition.partition,
                }));
            }
        }
        self.open_windows(self.context.resume_dead_letters(windows).await);
    }

    /// They close again when they have nothing to do.
    pub fn open_windows(&self, windows: Vec<WindowName>) {
        let mut table = self.table.lock();
        if table.tasks.is_none() {
            return;
        }
        for (window, log) in
            windows.iter().filter_map(|window| Some((window, self.context.log_of(window)?)))
        {
            let key: Key = (window.group_id.as_str().into(), log.partition());
            if table.partitions.get(&key).is_none_or(|partition| partition.check().is_err()) {
                let charge = PartitionCharge::new(&table.byte_budget, &Owner::Unknown, &key.0);
                self.start(&mut table, key, log, charge).remove_session();
            }
        }
    }

    /// Returns the kept dead letters as they were before the action, once it is durable.
    ///
    /// # Errors
    /// UNKNOWN_TOPIC_OR_PARTITION if the group has no window there, and NOT_LEADER_OR_FOLLOWER if
    /// the window has ended or `owner` gets no memory for it.
    pub async fn manage_dead_letters(
        &self,
        group: &str,
        log: PartitionHandle,
        owner: &Owner,
        action: DeadLetterAction,
    ) -> Result<Vec<DeadLetterRange>, ErrorCode> {
        let opened = self.open_for(owner, (group.into(), log.partition()), log);
        let opened = opened.ok_or(ErrorCode::NotLeaderOrFollower)?;
        opened.0.manage_dead_letters(action).await
    }

    fn open_for(&self, owner: &Owner, key: Key, log: PartitionHandle) -> Option<OpenPartition> {
        let mut table = self.table.lock();
        table.tasks.as_ref()?;
        let running = table.partitions.get(&key);
        if let Some(partition) =
            running.filter(|partition| partition.check().is_ok() && partition.add_session())
        {
            return Some(OpenPartition(Arc::clone(partition)));
        }
        let charge = table.charge_for(owner, &key.0)?;
        Some(OpenPartition(self.start(&mut table, key, log, charge)))
    }

    /// The partition need not be in the session any more.
    pub fn acknowledge(
        &self,
        id: &SessionId,
        name: TopicIdPartition,
        acknowledgements: &[(Range<i64>, AcknowledgeType)],
    ) -> Result<StoredVersion, ErrorCode> {
        let partition = self.table.lock().partitions.get(&(Arc::clone(&id.group), name)).cloned();
        partition.ok_or(ErrorCode::InvalidRecordState)?.acknowledge(&id.holder, acknowledgements)
    }

    pub fn close_session(&self, id: &SessionId, is_rest_unused: bool) {
        let mut table = self.table.lock();
        for partition in table.partitions_of(id) {
            match is_rest_unused {
                true => partition.undo_deliveries(&id.holder),
                false => partition.release_without_backoff(&id.holder),
            }
        }
        table.remove(id);
    }

    /// Ends the sessions of a connection, unless their members continue on another in time.
    pub fn on_disconnected(&self, Disconnect { connection, setup_ms }: Disconnect) {
        let Table { by_connection, closed, tasks: Some(tasks), .. } = &mut *self.table.lock()
        else {
            return;
        };
        if !by_connection.contains_key(&connection) {
            return;
        }
        closed.insert(connection);
        let table = Arc::downgrade(&self.table);
        tasks.spawn_critical("end of share sessions", async move {
            tokio::time::sleep(Duration::from_millis(reconnect_ms(setup_ms).unsigned_abs())).await;
            if let Some(table) = table.upgrade() {
                table.lock().close_all(connection);
            }
        });
    }

    /// Ends all partitions. Their members continue at the next leaders.
    pub fn close(&self) {
        let mut table = self.table.lock();
        table
            .partitions
            .values()
            .for_each(|partition| partition.end(ErrorCode::NotLeaderOrFollower));
        let tasks = table.tasks.take();
        drop(table);
        drop(tasks);
    }
}

impl Table {
    fn new(session_budget: Budget, byte_budget: Budget) -> Self {
        Self {
            sessions: BTreeMap::new(),
            by_connection: BTreeMap::new(),
            closed: BTreeSet::new(),
            session_budget,
            byte_budget,
            partitions: BTreeMap::new(),
            tasks: Some(Tasks::new()),
        }
    }

    /// See [`ShareLeader::on_request`]. The session may have `own_max` partitions.
    fn on_request(
        &mut self,
        id: &SessionId,
        request: SessionRequest,
        own_max: usize,
    ) -> Result<Vec<TopicIdPartition>, ErrorCode> {
        let has_lost_connection =
            self.sessions.get(id).is_some_and(|session| self.closed.contains(&session.connection));
        if request.epoch == OPEN {
            if has_lost_connection {
                // The member has given up its records, and may not have received the last ones.
                self.close(id);
            }
            if request.added.len() > own_max {
                return Err(ErrorCode::ShareSessionLimitReached);
            }
            self.open(id, &request)?;
        } else {
            let session = self.sessions.get(id).ok_or(ErrorCode::ShareSessionNotFound)?;
            if request.epoch != session.next_epoch && request.epoch != CLOSE {
                return Err(ErrorCode::InvalidShareSessionEpoch);
            }
            let added = request.added.iter().filter(|name| !session.partitions.contains_key(name));
            let added = added.count();
            if added > 0 {
                if session.partitions.len() + added > own_max {
                    return Err(ErrorCode::ShareSessionLimitReached);
                }
                let owner = session.count.owner().clone();
                self.make_room(&self.byte_budget.clone(), &owner, ENTRY_BYTES * added as u64)?;
            }
            if request.is_fetch || has_lost_connection {
                self.move_to(id, request.connection);
            }
        }
        let session = self.sessions.get_mut(id).expect("an owner displaces only larger ones");
        session.next_epoch = session.next_epoch.checked_add(1).unwrap_or(1);
        for name in request.added {
            session.partitions.entry(name).or_default();
        }
        // A closing session releases the records of all its partitions.
        for name in request.forgotten.iter().filter(|_| request.epoch != CLOSE) {
            session
                .partitions
                .remove(name)
                .flatten()
                .inspect(|partition| partition.remove_session());
        }
        session.bytes.set(id.session_bytes(session.partitions.len()));
        let mut names: Vec<_> = session.partitions.keys().copied().collect();
        let first = (session.next_epoch.unsigned_abs() as usize).checked_rem(names.len());
        names.rotate_left(first.unwrap_or(0));
        Ok(names)
    }

    /// Starts a session without partitions, if there is room for it and for those of the request.
    fn open(&mut self, id: &SessionId, request: &SessionRequest) -> Result<(), ErrorCode> {
        // The member keeps its locks, also if its old connection closes later (KAFKA-19950).
        self.remove(id);
        let owner = &request.owner;
        let bytes = id.session_bytes(request.added.len());
        if !self.session_budget.has_room(1) || !self.byte_budget.has_room(bytes) {
            self.close_disconnected(owner);
        }
        self.make_room(&self.session_budget.clone(), owner, 1)?;
        self.make_room(&self.byte_budget.clone(), owner, bytes)?;
        self.by_connection.entry(request.connection).or_default().insert(id.clone());
        let session = Session {
            connection: request.connection,
            next_epoch: OPEN,
            partitions: BTreeMap::new(),
            count: self.session_budget.hold(owner, 1),
            bytes: self.byte_budget.hold(owner, 0),
        };
        self.sessions.insert(id.clone(), session);
        Ok(())
    }

    /// Charges a partition that a session starts. `None` if its owner gets no more memory.
    fn charge_partition(&mut self, id: &SessionId) -> Option<PartitionCharge> {
        let owner = self.sessions.get(id)?.count.owner().clone();
        self.charge_for(&owner, &id.group)
    }

    fn charge_for(&mut self, owner: &Owner, group: &str) -> Option<PartitionCharge> {
        let bytes = PartitionCharge::bytes_min(group);
        self.make_room(&self.byte_budget.clone(), owner, bytes).ok()?;
        Some(PartitionCharge::new(&self.byte_budget, owner, group))
    }

    /// Ends the sessions of an owner whose connections are closed.
    fn close_disconnected(&mut self, owner: &Owner) {
        let is_own = |id: &SessionId| {
            self.sessions.get(id).is_some_and(|session| session.count.owner() == owner)
        };
        let all = self.closed.iter().filter_map(|connection| self.by_connection.get(connection));
        let ids: Vec<SessionId> = all.flatten().filter(|id| is_own(id)).cloned().collect();
        for id in ids {
            self.close(&id);
        }
    }

    /// Ends sessions of larger owners, those with the most partitions first, and then their
    /// partitions, until `budget` has room for `amount`.
    fn make_room(&mut self, budget: &Budget, owner: &Owner, amount: u64) -> Result<(), ErrorCode> {
        // A partition can end meanwhile, so each loop must compare the current amounts.
        let must_yield = |larger: &Owner| {
            !budget.has_room(amount) && budget.held_by(larger) > budget.held_by(owner) + amount
        };
        while !budget.has_room(amount) {
            let larger =
                budget.larger_owner(owner, amount).ok_or(ErrorCode::ShareSessionLimitReached)?;
            let owned =
                self.sessions.iter().filter(|(_, session)| *session.count.owner() == larger);
            let mut owned: Vec<(usize, SessionId)> =
                owned.map(|(id, session)| (session.partitions.len(), id.clone())).collect();
            if owned.is_empty() {
                // A partition outlives its sessions for as long as the group's backoff lasts.
                let owned =
                    self.partitions.values().filter(|partition| *partition.owner() == larger);
                let held = budget.held_by(&larger);
                for partition in owned.take_while(|_| must_yield(&larger)) {
                    partition.end(ErrorCode::NotLeaderOrFollower);
                }
                if budget.held_by(&larger) >= held {
                    return Err(ErrorCode::ShareSessionLimitReached);
                }
            }
            owned.sort_by_key(|(partition_count, _)| *partition_count);
            while must_yield(&larger)
                && let Some((_, id)) = owned.pop()
            {
                self.close(&id);
            }
        }
        Ok(())
    }

    fn partitions_of(&self, id: &SessionId) -> impl Iterator<Item = &Arc<SharePartition>> {
        self.sessions.get(id).into_iter().flat_map(|session| session.partitions.values().flatten())
    }

    fn close(&mut self, id: &SessionId) {
        self.partitions_of(id).for_each(|partition| partition.release_all(&id.holder));
        self.remove(id);
    }

    fn close_all(&mut self, connection: ConnectionId) {
        self.closed.remove(&connection);
        for id in self.by_connection.remove(&connection).unwrap_or_default() {
            self.close(&id);
        }
    }

    fn remove(&mut self, id: &SessionId) {
        let Some(session) = self.sessions.remove(id) else { return };
        session.partitions.into_values().flatten().for_each(|partition| partition.remove_session());
        self.leave(id, session.connection);
    }

    fn move_to(&mut self, id: &SessionId, connection: ConnectionId) {
        let session = self.sessions.get_mut(id).expect("the caller has found it");
        let earlier = std::mem::replace(&mut session.connection, connection);
        if earlier != connection {
            self.leave(id, earlier);
            self.by_connection.entry(connection).or_default().insert(id.clone());
        }
    }

    fn leave(&mut self, id: &SessionId, connection: ConnectionId) {
        let own = self.by_connection.get_mut(&connection);
        if own.is_some_and(|sessions| sessions.remove(id) && sessions.is_empty()) {
            self.by_connection.remove(&connection);
        }
    }
}

async fn run(table: Weak<Mutex<Table>>, key: Key, partition: Arc<SharePartition>) {
    partition.run().await;
    let Some(table) = table.upgrade() else { return };
    let partitions = &mut table.lock().partitions;
    if partitions.get(&key).is_some_and(|current| Arc::ptr_eq(current, &partition)) {
        partitions.remove(&key);
    }
}

#[cfg(test)]
mod tests {
    use varve_protocol::vocabulary::{PartitionIndex, TopicId};

    use super::*;

    /// Opens a session. Returns whether there was room for it.
    fn open(table: &mut Table, user: &str, member: &str, partition_count: i32) -> bool {
        let name =
            |index| TopicIdPartition { topic_id: TopicId(1), partition: PartitionIndex(index) };
        let request = SessionRequest {
            owner: Owner::parse(user),
            connection: ConnectionId(1),
            is_fetch: true,
            epoch: OPEN,
            added: (0..partition_count).map(name).collect(),
            forgotten: Vec::new(),
        };
        table.on_request(&SessionId::new("group", user, member), request, 100).is_ok()
    }

    #[test]
    fn an_owner_that_keeps_all_sessions_is_found() {
        use varve_sabotage::{Sabotage, assert_found};
        let test: fn() = the_largest_owner_loses_a_session_for_another;
        assert_found(Sabotage::KeepLargestOwner, test, "User:ann");
    }

    /// Regression: one user could keep all sessions, or all their partitions.
    #[tokio::test]
    async fn the_largest_owner_loses_a_session_for_another() {
        let bytes = |partition_count| {
            SessionId::new("group", "User:bob", "a").session_bytes(partition_count)
        };
        for (sessions_max, bytes_max) in [(2, 100 * bytes(5)), (100, 2 * bytes(5))] {
            let mut table = Table::new(Budget::new(sessions_max), Budget::new(bytes_max));
            let opened = ["a", "b", "c"].map(|member| open(&mut table, "User:bob", member, 5));
            assert_eq!(opened, [true, true, false]);
            assert!(open(&mut table, "User:ann", "a", 1));
            assert!(!open(&mut table, "User:bob", "c", 5));
            assert_eq!(table.byte_budget.usage().held, bytes(5) + bytes(1));
            table.close_all(ConnectionId(1));
            assert_eq!(table.session_budget.usage().held, 0);
            assert_eq!(table.byte_budget.usage().held, 0);
        }
    }

    /// Regression: each group that a user invented started a task for each partition, at no charge.
    #[tokio::test]
    async fn running_partitions_are_charged() {
        let id = |user| SessionId::new("group", user, "a");
        let bytes_max =
            3 * id("User:bob").session_bytes(1) + 2 * PartitionCharge::bytes_min("group");
        let mut table = Table::new(Budget::new(100), Budget::new(bytes_max));
        assert!(open(&mut table, "User:bob", "a", 1));
        let charges = [(); 3].map(|()| table.charge_partition(&id("User:bob")));
        assert_eq!(charges.each_ref().map(Option::is_some), [true, true, false]);

        assert!(open(&mut table, "User:ann", "a", 1));
        assert!(table.charge_partition(&id("User:ann")).is_none());
        assert!(!table.sessions.contains_key(&id("User:bob")));
        drop(charges);
        assert!(table.charge_partition(&id("User:ann")).is_some());
    }
}
