//! The share sessions of a broker, and the partitions that they use.
//!
//! A session belongs to a user, a group and a member, and its requests may use any connection. Its end releases
//! the member's records. The connection of its fetches is the sign of life. If that closes, the session ends unless
//! a request arrives soon: franz-go cancels a fetch by closing its connection, and then acknowledges on another.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use varve_coordinator::groups::{ConnectionId, Disconnect, reconnect_ms};
use varve_coordinator::window::Holder;
use varve_partition::shard::PartitionHandle;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::describe_lag::GroupLag;
use varve_protocol::messages::resume_dead_letters::WindowName;
use varve_protocol::messages::share_fetch::AcknowledgeType;
use varve_protocol::vocabulary::TopicIdPartition;
use varve_runtime::spawn::Tasks;

use super::context::ShareContext;
use super::partition::{SharePartition, StoredVersion};

/// The epochs that open and close a session.
pub(crate) const OPEN: i32 = 0;
pub(crate) const CLOSE: i32 = -1;
/// The partitions of all sessions.
const PARTITIONS_MAX: usize = 500_000;
/// One connection cannot take the sessions of all others.
const CONNECTION_SESSIONS_MAX: usize = 64;

/// A session may have this many more partitions than the cluster. Its client may know newer topics.
const UNKNOWN_PARTITIONS_MAX: usize = 1_000;
/// The windows whose dead letters one call resumes.
const RESUMED_MAX: usize = 1_000;

/// A group and a partition.
type Key = (Arc<str>, TopicIdPartition);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SessionId {
    pub(crate) group: Arc<str>,
    pub(crate) holder: Holder,
}

impl SessionId {
    /// A user cannot act for the member of another one.
    pub(crate) fn new(group: &str, principal: &str, member: &str) -> Self {
        Self {
            group: group.into(),
            holder: format!("{}:{principal}{member}", principal.len()).into(),
        }
    }
}

#[derive(Debug)]
pub(crate) struct SessionRequest {
    pub(crate) connection: ConnectionId,
    pub(crate) is_fetch: bool,
    pub(crate) epoch: i32,
    pub(crate) added: Vec<TopicIdPartition>,
    pub(crate) forgotten: Vec<TopicIdPartition>,
}

#[derive(Debug)]
pub(crate) struct ShareLeader {
    context: Arc<ShareContext>,
    sessions_max: usize,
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
    /// Invariant: the sum of the partitions of `sessions`.
    partition_count: usize,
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
}

impl ShareLeader {
    pub(crate) fn new(context: ShareContext, sessions_max: usize) -> Self {
        let (sessions, by_connection, partitions) = Default::default();
        let table = Table {
            sessions,
            by_connection,
            closed: BTreeSet::new(),
            partition_count: 0,
            partitions,
            tasks: Some(Tasks::new()),
        };
        Self { context: Arc::new(context), sessions_max, table: Arc::new(Mutex::new(table)) }
    }

    pub(crate) fn context(&self) -> &ShareContext {
        &self.context
    }

    /// Opens or continues a session. Returns its partitions, each time with another one first.
    ///
    /// # Errors
    /// SHARE_SESSION_NOT_FOUND, INVALID_SHARE_SESSION_EPOCH and SHARE_SESSION_LIMIT_REACHED.
    pub(crate) fn on_request(
        &self,
        id: &SessionId,
        request: SessionRequest,
    ) -> Result<Vec<TopicIdPartition>, ErrorCode> {
        let table = &mut *self.table.lock();
        // Clients that are gone cannot take the room of others.
        let is_crowded = table.sessions.len() >= self.sessions_max
            || table.partition_count >= PARTITIONS_MAX / 2;
        if is_crowded && request.epoch == OPEN {
            while let Some(connection) = table.closed.first().copied() {
                table.close_all(connection);
            }
        }
        let has_lost_connection = table
            .sessions
            .get(id)
            .is_some_and(|session| table.closed.contains(&session.connection));
        if has_lost_connection && request.epoch == OPEN {
            // The member has given up its records, and may not have received the last ones.
            table.close(id);
        }
        let known = table
            .sessions
            .get(id)
            .filter(|_| request.epoch != OPEN)
            .map(|session| &session.partitions);
        let added = request
            .added
            .iter()
            .filter(|name| known.is_none_or(|partitions| !partitions.contains_key(name)));
        let image = self.context.metadata.load();
        // Partitions that do not exist cannot take the room of those that do.
        let has_unknown = added.clone().any(|name| image.partition(name).is_none());
        let all_max = if has_unknown { PARTITIONS_MAX / 2 } else { PARTITIONS_MAX };
        let added = added.count();
        let own_max = image.partition_count() + UNKNOWN_PARTITIONS_MAX;
        if added > 0
            && (table.partition_count + added > all_max
                || known.map_or(0, BTreeMap::len) + added > own_max)
        {
            return Err(ErrorCode::ShareSessionLimitReached);
        }
        if request.epoch == OPEN {
            // The member keeps its locks, also if its old connection closes later (KAFKA-19950).
            table.remove(id);
            if table.sessions.len() >= self.sessions_max || table.is_full(request.connection) {
                return Err(ErrorCode::ShareSessionLimitReached);
            }
            table.by_connection.entry(request.connection).or_default().insert(id.clone());
            let session = Session {
                connection: request.connection,
                next_epoch: OPEN,
                partitions: BTreeMap::new(),
            };
            table.sessions.insert(id.clone(), session);
        }
        let session = table.sessions.get(id).ok_or(ErrorCode::ShareSessionNotFound)?;
        if request.epoch != session.next_epoch && request.epoch != CLOSE {
            return Err(ErrorCode::InvalidShareSessionEpoch);
        }
        if session.connection != request.connection && (request.is_fetch || has_lost_connection) {
            table.move_to(id, request.connection)?;
        }
        let session = table.sessions.get_mut(id).expect("found above");
        session.next_epoch = session.next_epoch.checked_add(1).unwrap_or(1);
        table.partition_count -= session.partitions.len();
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
        table.partition_count += session.partitions.len();
        let mut names: Vec<_> = session.partitions.keys().copied().collect();
        let first = (session.next_epoch.unsigned_abs() as usize).checked_rem(names.len());
        names.rotate_left(first.unwrap_or(0));
        Ok(names)
    }

    /// The running partition of a session. `log` is the error if the session cannot use it here.
    pub(crate) fn attach(
        &self,
        id: &SessionId,
        name: TopicIdPartition,
        log: Result<PartitionHandle, ErrorCode>,
    ) -> Result<Arc<SharePartition>, ErrorCode> {
        let Table { sessions, partitions, tasks, .. } = &mut *self.table.lock();
        let slot = sessions.get_mut(id).and_then(|session| session.partitions.get_mut(&name));
        let (slot, tasks) = slot.zip(tasks.as_mut()).ok_or(ErrorCode::NotLeaderOrFollower)?;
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
        let partition = running.unwrap_or_else(|| self.start(key, log, partitions, tasks));
        Ok(Arc::clone(slot.insert(partition)))
    }

    /// Starts a partition with one session.
    fn start(
        &self,
        key: Key,
        log: PartitionHandle,
        running: &mut BTreeMap<Key, Arc<SharePartition>>,
        tasks: &mut Tasks,
    ) -> Arc<SharePartition> {
        let partition =
            Arc::new(SharePartition::new(Arc::clone(&self.context), Arc::clone(&key.0), log));
        running.insert(key.clone(), Arc::clone(&partition));
        tasks.spawn_critical(
            "share partition",
            run(Arc::downgrade(&self.table), key, Arc::clone(&partition)),
        );
        partition
    }

    /// Makes the leaders write the dead letters of these groups, also if they have no members.
    pub(crate) async fn resume_dead_letters(&self, groups: &[GroupLag]) {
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
    pub(crate) fn open_windows(&self, windows: Vec<WindowName>) {
        let Table { partitions, tasks: Some(tasks), .. } = &mut *self.table.lock() else { return };
        for (window, log) in
            windows.iter().filter_map(|window| Some((window, self.context.log_of(window)?)))
        {
            let key = (window.group_id.as_str().into(), log.partition());
            if partitions.get(&key).is_none_or(|partition| partition.check().is_err()) {
                self.start(key, log, partitions, tasks).remove_session();
            }
        }
    }

    /// The partition need not be in the session any more.
    pub(crate) fn acknowledge(
        &self,
        id: &SessionId,
        name: TopicIdPartition,
        acknowledgements: &[(Range<i64>, AcknowledgeType)],
    ) -> Result<StoredVersion, ErrorCode> {
        let partition = self.table.lock().partitions.get(&(Arc::clone(&id.group), name)).cloned();
        partition.ok_or(ErrorCode::InvalidRecordState)?.acknowledge(&id.holder, acknowledgements)
    }

    pub(crate) fn close_session(&self, id: &SessionId, is_rest_unused: bool) {
        let mut table = self.table.lock();
        if is_rest_unused {
            table.partitions_of(id).for_each(|partition| partition.undo_deliveries(&id.holder));
        }
        table.close(id);
    }

    /// Ends the sessions of a connection, unless their members continue on another in time.
    pub(crate) fn on_disconnected(&self, Disconnect { connection, setup_ms }: Disconnect) {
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
    pub(crate) fn close(&self) {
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
        self.partition_count -= session.partitions.len();
        session.partitions.into_values().flatten().for_each(|partition| partition.remove_session());
        self.leave(id, session.connection);
    }

    fn is_full(&self, connection: ConnectionId) -> bool {
        self.by_connection.get(&connection).is_some_and(|own| own.len() >= CONNECTION_SESSIONS_MAX)
    }

    fn move_to(&mut self, id: &SessionId, connection: ConnectionId) -> Result<(), ErrorCode> {
        if self.is_full(connection) {
            return Err(ErrorCode::ShareSessionLimitReached);
        }
        let session = self.sessions.get_mut(id).expect("the caller has found it");
        let earlier = std::mem::replace(&mut session.connection, connection);
        self.leave(id, earlier);
        self.by_connection.entry(connection).or_default().insert(id.clone());
        Ok(())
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
