//! One partition of one share group, in one leader epoch: its [`Window`], and the task that stores
//! it, ends its locks and writes its dead letters.

use std::ops::Range;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use varve_budget::{OverBudget, Owner};
use varve_coordinator::window::{
    FailedRecords, Failure, Holder, Moment, Read, Window, WindowRules,
};
use varve_metadata::MetadataImage;
use varve_metadata::topic_config::OffsetReset;
use varve_partition::reader::{PartitionReader, ReadFailure, ReadRequest};
use varve_partition::shard::{PartitionHandle, Waiter, Watch, WatchGuard};
use varve_protocol::backoff::{Backoff, Jitter};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::AppendDeadLettersRequest;
use varve_protocol::messages::manage_dead_letters::{DeadLetterAction, DeadLetterRange};
use varve_protocol::messages::share_fetch::{AcknowledgeType, AcquiredRecords};
use varve_protocol::messages::store_windows::{StoredWindow, WindowUpdate, WindowVersion};
use varve_protocol::release::ClusterVersion;
use varve_protocol::vocabulary::{LeaderEpoch, Offset, TimestampMs};
use varve_protocol::wire::RecordSet;
use varve_runtime::metrics::Counter;
use varve_runtime::{clock, random, spawn};
use varve_sabotage::{self as sabotage, Sabotage};
use varve_storage::ReadError;

use super::charge::PartitionCharge;
use super::context::ShareContext;
use super::dead_letters::{self, Source};
use super::read;

const STORE_BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(500));
const DEAD_LETTER_BACKOFF: Backoff =
    Backoff::new(Duration::from_millis(50), Duration::from_secs(5));
/// Failed writes of dead letters are logged from this many on. Fewer are usual during a failover.
const QUIET_FAILURES: u32 = 5;
/// About a minute of failures.
const ABANDON_FAILURES: u32 = 18;
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// The runs of failed records that one batch of dead letters is built from.
const FAILED_RUNS_MAX: usize = 1_000;

#[derive(Debug)]
pub struct SharePartition {
    context: Arc<ShareContext>,
    group: Arc<str>,
    /// The owner of the session that opened it. Searches and dead letters use its turns.
    owner: Owner,
    log: PartitionHandle,
    leader_epoch: LeaderEpoch,
    /// Held for one input of the window.
    state: Mutex<State>,
    /// For the task and for acknowledgements: `state` has changed.
    changed: Notify,
    /// For fetches: records may have become available.
    available: Watch,
    /// Held during a read, so that two members do not read the same records.
    reading: tokio::sync::Mutex<()>,
}

#[derive(Debug, Default)]
struct State {
    /// `None` until the coordinator has returned it, and after the end.
    window: Option<Window>,
    /// Invariant: covers `window`. `None` after the end.
    charge: Option<PartitionCharge>,
    /// The number of the newest state. Invariant: at least `stored`.
    version: i64,
    stored: i64,
    /// Nothing is delivered until this is stored. That fixes the start of a new window, and shows
    /// that nobody has reset an old one.
    required: i64,
    sessions: usize,
    /// Why it has ended. The next fetch opens it again.
    end: Option<ErrorCode>,
}

impl State {
    /// Frees the memory at once, because sessions can refer to the partition for long.
    fn end(&mut self, reason: ErrorCode) {
        self.end.get_or_insert(reason);
        self.window = None;
        self.charge = None;
    }

    /// Charges the window, or ends the partition if the owner gets no more memory. That is like a
    /// failover: members lose their locks and unconfirmed acknowledgements, and fetch again.
    fn charge_window(&mut self) -> Result<(), OverBudget> {
        let bytes = self.window.as_ref().map_or(0, Window::memory_bytes);
        let charged = self.charge.as_mut().map_or(Err(OverBudget), |charge| charge.resize(bytes));
        charged.inspect_err(|OverBudget| self.end(ErrorCode::NotLeaderOrFollower))
    }
}

/// What a fetch still takes.
#[derive(Clone, Copy, Debug)]
pub struct Demand {
    pub records: i64,
    pub bytes: usize,
    /// Whether `records` also cuts a batch (KIP-1206).
    pub is_exact: bool,
    /// Whether it has no records yet.
    pub is_first: bool,
}

/// A state of a window that an acknowledgement waits for.
#[derive(Debug)]
pub struct StoredVersion(Arc<SharePartition>, i64);

impl StoredVersion {
    /// # Errors
    /// If the partition has another leader, or the window was reset.
    pub async fn until_stored(self) -> Result<(), ErrorCode> {
        let Self(partition, version) = self;
        let is_stored = |state: &State| {
            state.stored >= version || sabotage::is_on(Sabotage::AcknowledgeBeforeStoring)
        };
        partition
            .until(|state| if is_stored(state) { Some(Ok(())) } else { state.end.map(Err) })
            .await
    }
}

impl SharePartition {
    /// It has one session.
    pub(super) fn new(
        context: Arc<ShareContext>,
        group: Arc<str>,
        charge: PartitionCharge,
        log: PartitionHandle,
    ) -> Self {
        let leader_epoch = log.leader_epoch();
        let owner = charge.owner().clone();
        let state = Mutex::new(State { sessions: 1, charge: Some(charge), ..State::default() });
        let (changed, available, reading) = Default::default();
        Self { context, group, owner, log, leader_epoch, state, changed, available, reading }
    }

    pub fn log(&self) -> &PartitionHandle {
        &self.log
    }

    /// Whom its memory is charged to.
    pub(super) fn owner(&self) -> &Owner {
        &self.owner
    }

    /// Reports the next change of the log or the window.
    pub fn watch(&self, waiter: &Arc<Waiter>, slot: u64) -> [WatchGuard; 2] {
        [self.log.watch(waiter, slot), self.available.add(waiter, slot)]
    }

    /// # Errors
    /// Why it has ended.
    pub(super) fn check(&self) -> Result<(), ErrorCode> {
        if !self.log.is_leader() || self.log.leader_epoch() != self.leader_epoch {
            self.end(ErrorCode::NotLeaderOrFollower);
        }
        self.state.lock().end.map_or(Ok(()), Err)
    }

    pub(super) fn end(&self, reason: ErrorCode) {
        self.state.lock().end(reason);
        self.changed.notify_waiters();
        self.available.wake();
    }

    /// Adds a session. Returns false if it has ended.
    pub(super) fn add_session(&self) -> bool {
        let mut state = self.state.lock();
        if state.end.is_none() {
            state.sessions += 1;
            state.version += i64::from(state.window.is_some());
            state.required = state.version;
        }
        self.changed.notify_waiters();
        state.end.is_none()
    }

    pub(super) fn remove_session(&self) {
        self.state.lock().sessions -= 1;
        self.changed.notify_waiters();
    }

    pub(super) fn release_all(&self, holder: &str) {
        self.update(|window, at| window.release_all(at, holder));
    }

    pub(super) fn release_without_backoff(&self, holder: &str) {
        self.update(|window, at| window.release_without_backoff(at, holder));
    }

    /// See [`Window::manage_dead_letters`]. The caller must count as a session.
    pub(super) async fn manage_dead_letters(
        self: &Arc<Self>,
        action: DeadLetterAction,
    ) -> Result<Vec<DeadLetterRange>, ErrorCode> {
        let is_ready = |state: &State| state.window.is_some() && state.stored >= state.required;
        self.until(|state| if is_ready(state) { Some(Ok(())) } else { state.end.map(Err) }).await?;
        let ranges = self.update(|window, at| window.manage_dead_letters(at, action));
        let ranges = ranges.ok_or(ErrorCode::NotLeaderOrFollower)?;
        let version = self.state.lock().version;
        StoredVersion(Arc::clone(self), version).until_stored().await?;
        if action != DeadLetterAction::List && !ranges.is_empty() {
            let count: i64 = ranges.iter().map(DeadLetterRange::count).sum();
            let partition = self.log.partition();
            tracing::info!(group = %self.group, %partition, %action, count, "changed dead letters");
        }
        Ok(ranges)
    }

    pub(super) fn undo_deliveries(&self, holder: &str) {
        self.update(|window, at| window.undo_deliveries(at, holder));
    }

    pub(super) fn acknowledge(
        self: &Arc<Self>,
        holder: &str,
        acknowledgements: &[(Range<i64>, AcknowledgeType)],
    ) -> Result<StoredVersion, ErrorCode> {
        self.check()?;
        let renews = acknowledgements.iter().any(|(_, kind)| *kind == AcknowledgeType::Renew);
        if renews
            && !self
                .context
                .metadata
                .load()
                .group_values(&self.group)
                .boolean("share.renew.acknowledge.enable")
        {
            return Err(ErrorCode::InvalidRecordState);
        }
        let applied = self.update(|window, at| window.acknowledge(at, holder, acknowledgements));
        applied.ok_or_else(|| self.state.lock().end.unwrap_or(ErrorCode::InvalidRecordState))??;
        Ok(StoredVersion(Arc::clone(self), self.state.lock().version))
    }

    /// Reads and locks the next records, if there are any and `is_leader` confirms it after the read.
    pub async fn acquire(
        &self,
        holder: &Holder,
        demand: &mut Demand,
        is_leader: impl Fn() -> bool,
    ) -> Result<Option<(RecordSet, Vec<AcquiredRecords>)>, ErrorCode> {
        let _reading = self.reading.lock().await;
        while demand.records > 0 && (demand.is_first || demand.bytes > 0) {
            self.check()?;
            let (readable_end, skips_aborted) = self.readable_end();
            let is_ready = {
                let state = self.state.lock();
                state.stored >= state.required
            };
            let found = self
                .update(|window, at| window.candidates(at, readable_end.0, demand.records))
                .flatten();
            let Some(candidates) =
                found.filter(|candidates| is_ready && (demand.is_first || !candidates.is_suspect))
            else {
                break;
            };
            let request = ReadRequest {
                offsets: Offset(candidates.offsets.start)..Offset(candidates.offsets.end),
                readable_end,
                bytes_max: demand.bytes,
                at_least_one: true,
                lists_aborted: skips_aborted,
                downloaded_bytes: 0,
            };
            let Poll::Ready(batches) = self.read(request).await else { break };
            let batches = match batches {
                Ok(batches) => batches,
                // The next update finishes the deleted records.
                Err(ReadFailure::Disk(ReadError::OutOfRange { offset, log_start, .. }))
                    if offset < log_start && offset < self.log.first_offset() =>
                {
                    continue;
                }
                Err(failure) => return Err(self.reader().error_code(&failure, is_leader())),
            };
            let is_too_large = !demand.is_first && batches.records.len() > demand.bytes;
            if batches.records.is_empty() || is_too_large || !is_leader() {
                break;
            }
            self.check()?;
            let count_max = if demand.is_exact { demand.records } else { i64::MAX };
            let read = Read { batches: batches.deliverable, end: batches.end, count_max };
            let acquired = self
                .update(|window, at| window.acquire(at, holder, &candidates, &read))
                .unwrap_or_default();
            self.changed.notify_waiters();
            if acquired.is_empty() {
                // A log can have many markers and aborted records in a row.
                tokio::task::yield_now().await;
                continue;
            }
            let count = self.count(&acquired);
            demand.records = if candidates.is_suspect { 0 } else { demand.records - count };
            demand.bytes = demand.bytes.saturating_sub(batches.records.len());
            demand.is_first = false;
            return Ok(Some((batches.records, acquired)));
        }
        Ok(None)
    }

    fn reader(&self) -> PartitionReader<'_> {
        PartitionReader::new(&self.log, &*self.context.remote)
    }

    /// Waits for the disk, but not for the bucket.
    async fn read(&self, request: ReadRequest) -> Poll<Result<read::Batches, ReadFailure>> {
        if self.log.reader().is_hot(request.offsets.start) {
            return read::poll_read(self.reader(), &request);
        }
        let log = self.log.clone();
        let remote = Arc::clone(&self.context.remote);
        spawn::blocking(move || read::poll_read(PartitionReader::new(&log, &*remote), &request))
            .await
    }

    /// Adds delivered records to the metrics, and returns their number.
    fn count(&self, acquired: &[AcquiredRecords]) -> i64 {
        let counts = acquired.iter().map(|range| {
            let metrics = &self.context.metrics.groups;
            let count = range.last_offset + 1 - range.first_offset;
            metrics.records_delivered.add(count.unsigned_abs());
            metrics.records_redelivered.add(if range.delivery_count > 1 {
                count.unsigned_abs()
            } else {
                0
            });
            count
        });
        counts.sum()
    }

    /// The end of the records that members may receive, and whether aborted ones are skipped.
    fn readable_end(&self) -> (Offset, bool) {
        match self.context.metadata.load().group_values(&self.group).text("share.isolation.level") {
            "read_committed" => (self.log.last_stable_offset(), true),
            _ => (self.log.high_watermark(), false),
        }
    }

    /// Passes the time and then an input to the window. `None` if it is not open, or has ended
    /// because the result did not fit.
    fn update<T>(&self, input: impl FnOnce(&mut Window, Moment) -> T) -> Option<T> {
        let rules = WindowRules::of(self.context.metadata.load().group_values(&self.group));
        let mut state = self.state.lock();
        let at = Moment {
            now: clock::monotonic(),
            rules,
            jitter: Jitter(random::number() as f64 / u64::MAX as f64),
        };
        let window = state.window.as_mut()?;
        let version = window.version();
        window.on_tick(at, self.log.first_offset().0);
        let result = input(window, at);
        let has_changed = window.version() != version;
        let fits = state.charge_window().is_ok();
        if has_changed || !fits {
            state.version += 1;
            drop(state);
            self.changed.notify_waiters();
            self.available.wake();
        }
        fits.then_some(result)
    }

    async fn until<T>(&self, mut reached: impl FnMut(&mut State) -> Option<T>) -> T {
        loop {
            let changed = self.changed.notified();
            if let Some(result) = reached(&mut self.state.lock()) {
                return result;
            }
            changed.await;
        }
    }

    // ---- the task ----

    /// Runs until the partition has ended, or nobody needs it.
    pub(super) async fn run(&self) {
        let ended = self.until(|state| {
            let is_busy = |window: &Window| {
                window.next_deadline(clock::monotonic()).is_some()
                    || window.failed().next().is_some()
            };
            if state.sessions == 0
                && state.stored == state.version
                && !state.window.as_ref().is_none_or(is_busy)
            {
                state.end(ErrorCode::NotLeaderOrFollower);
            }
            state.end
        });
        let reason = tokio::select! {
            biased;
            reason = ended => reason,
            Err(reason) = self.store() => reason,
            reason = self.expire() => reason,
            reason = self.write_dead_letters() => reason,
        };
        self.end(reason);
    }

    /// Opens the window, and then writes each new state.
    async fn store(&self) -> Result<std::convert::Infallible, ErrorCode> {
        let owner = random::number().cast_signed() | 1;
        let mut writer =
            WindowVersion { leader_epoch: self.leader_epoch.0, owner, sequence: 0, attempt: 0 };
        let mut stored = self.send(&mut writer, WindowUpdate::default()).await?;
        let is_new = !(0..=self.log.log_end().0).contains(&stored.end_offset);
        if stored.end_offset < 0 {
            stored.end_offset = self.choose_start().await?.0;
        }
        {
            let mut state = self.state.lock();
            state.window =
                Some(Window::restored(&stored, self.log.log_end().0, clock::monotonic()));
            state.charge_window().map_err(|OverBudget| ErrorCode::NotLeaderOrFollower)?;
            state.version = is_new.into();
            state.required = is_new.into();
        }
        let mut stored_letters = stored.dead_letters;
        loop {
            self.changed.notify_waiters();
            self.available.wake();
            let next = |state: &mut State| {
                state
                    .window
                    .as_ref()
                    .filter(|_| state.version > state.stored)
                    .map(|window| (state.version, window.stored()))
            };
            let (version, mut window) = self.until(next).await;
            writer.sequence = version;
            let keeps_dead_letters =
                !stored_letters.is_empty() && window.dead_letters == stored_letters;
            match keeps_dead_letters {
                true => window.dead_letters.clear(),
                false => stored_letters.clone_from(&window.dead_letters),
            }
            let update = WindowUpdate { window, keeps_dead_letters, ..WindowUpdate::default() };
            self.send(&mut writer, update).await?;
            self.state.lock().stored = version;
        }
    }

    /// Adds the names and the version to an update, and repeats it until the coordinator has stored
    /// or refused it.
    ///
    /// Each request to open the window is a new attempt, so the successful one has no late copy.
    async fn send(
        &self,
        version: &mut WindowVersion,
        update: WindowUpdate,
    ) -> Result<StoredWindow, ErrorCode> {
        let name = self.log.partition();
        let mut update = WindowUpdate {
            group_id: self.group.to_string(),
            topic_id: name.topic_id,
            partition: name.partition.0,
            version: *version,
            ..update
        };
        let mut backoff = STORE_BACKOFF;
        loop {
            match self.context.update_window(update.clone()).await {
                Ok(window) => return Ok(window),
                // Clients retry after these two codes.
                Err(ErrorCode::FencedLeaderEpoch | ErrorCode::FencedStateEpoch) => {
                    return Err(ErrorCode::NotLeaderOrFollower);
                }
                Err(ErrorCode::GroupIdNotFound | ErrorCode::UnknownTopicOrPartition) => {
                    return Err(ErrorCode::UnknownTopicOrPartition);
                }
                Err(_) => tokio::time::sleep(backoff.next(Jitter::NONE)).await,
            }
            self.check()?;
            if version.sequence == 0 {
                version.attempt += 1;
                update.version = *version;
            }
        }
    }

    async fn choose_start(&self) -> Result<Offset, ErrorCode> {
        while !self.log.is_high_watermark_current() {
            tokio::time::sleep(STORE_BACKOFF.initial()).await;
            self.check()?;
        }
        let reset = OffsetReset::parse(
            self.context
                .metadata
                .committed()
                .group_values(&self.group)
                .text("share.auto.offset.reset"),
        );
        let (end, _) = self.readable_end();
        match reset.expect("the value was validated") {
            OffsetReset::Earliest => Ok(self.log.first_offset()),
            OffsetReset::Latest => Ok(end),
            OffsetReset::ByDuration { ms } => {
                let time = TimestampMs((self.context.metadata.now().wall.0 - ms).max(0));
                let reader = self.reader();
                let found = reader.search(Some(time), end, &self.owner).await;
                let found = found.map_err(|failure| reader.error_code(&failure, false))?;
                Ok(found.map_or(end, |record| record.offset))
            }
        }
    }

    /// Ends locks and backoffs when they are due.
    async fn expire(&self) -> ErrorCode {
        let mut checked_at = clock::monotonic();
        loop {
            let next = |state: &mut State| state.window.as_ref()?.next_deadline(checked_at);
            let due = self.until(next).await;
            let wait = Duration::from_millis(u64::try_from(due - clock::monotonic()).unwrap_or(0));
            let is_earlier =
                self.until(|state| next(state).is_none_or(|deadline| deadline < due).then_some(()));
            if tokio::time::timeout(wait, is_earlier).await.is_ok() {
                continue;
            }
            if let Err(reason) = self.check() {
                return reason;
            }
            checked_at = self.update(|_, at| at.now).unwrap_or(checked_at);
            self.changed.notify_waiters();
            self.available.wake();
        }
    }

    async fn write_dead_letters(&self) -> ErrorCode {
        let mut backoff = DEAD_LETTER_BACKOFF;
        let mut from = 0;
        let mut may_warn = warning_limit();
        // It has its own limit, so that it cannot hide a failed write.
        let mut may_warn_of_reader = warning_limit();
        let group = &self.group;
        let partition = self.log.partition();
        loop {
            self.until(|state| state.window.as_ref()?.failed().next()).await;
            let failed = self.next_failed(from);
            if failed.is_empty() {
                // The partition has ended in the meantime.
                continue;
            }
            let image = self.context.metadata.image();
            let topic = image.group_values(group).text("errors.deadletterqueue.topic.name");
            if topic.is_empty() || sabotage::is_on(Sabotage::SkipDeadLetters) {
                // Older releases would not read or keep the offsets.
                let keeps = image.cluster_version() >= ClusterVersion::DEAD_LETTERS
                    && !sabotage::is_on(Sabotage::SkipDeadLetters);
                if let Some(run) = failed
                    .iter()
                    .find(|run| run.failure == Failure::DeliveryLimit)
                    .filter(|_| may_warn())
                {
                    let offset = run.offsets.start;
                    if keeps {
                        tracing::warn!(%group, %partition, offset, "gave up on records at the delivery limit; `varve group dead-letters` lists and retries them");
                    } else {
                        tracing::warn!(%group, %partition, offset, "dropped records at the delivery limit; give the group a dead-letter topic, or finalize the upgrade");
                    }
                }
                self.finish(
                    failed.into_iter().map(|run| run.offsets),
                    &self.context.metrics.groups.records_dropped,
                    if keeps { Window::keep_dead_letters } else { Window::on_dead_lettered },
                );
                continue;
            }
            let copies =
                image.group_values(group).boolean("errors.deadletterqueue.copy.record.enable");
            // Whoever may change the settings of the group need not be allowed to read its topics.
            let reader = image
                .topic_by_id(partition.topic_id)
                .filter(|_| copies)
                .and_then(|source| image.security().unauthorized_reader(topic, &source.name));
            if let Some(reader) = reader.as_deref().filter(|_| may_warn_of_reader()) {
                tracing::warn!(
                    %group,
                    %partition,
                    topic,
                    reader,
                    "left records out of dead letters, because a reader of the dead-letter topic \
                     may not read their topic; grant it Read on that topic, or use a dead-letter \
                     topic that it cannot read"
                );
            }
            let target = Target { topic, copies_records: copies && reader.is_none() };
            let Err(error) = self.write_letters(&image, target, failed, &mut from).await else {
                backoff.reset();
                continue;
            };
            self.context.metrics.groups.dead_letter_failures.increment();
            if backoff.failures() >= QUIET_FAILURES && may_warn() {
                tracing::warn!(%group, %partition, topic, error, "failed to write dead letters, keeping their records");
            }
            tokio::time::sleep(backoff.next(Jitter::NONE)).await;
            // The group may be gone. If it is not, its coordinator has the window opened again.
            let is_abandoned = |state: &State| state.sessions == 0 && state.stored == state.version;
            if self.check().is_err()
                || (backoff.failures() >= ABANDON_FAILURES && is_abandoned(&self.state.lock()))
            {
                return ErrorCode::NotLeaderOrFollower;
            }
        }
    }

    /// The failed records from an offset on, or else the first ones.
    fn next_failed(&self, from: i64) -> Vec<FailedRecords> {
        let list = |window: &Window, from: i64| -> Vec<_> {
            let later = window.failed().filter(|run| run.offsets.end > from).take(FAILED_RUNS_MAX);
            later
                .map(|run| FailedRecords {
                    offsets: run.offsets.start.max(from)..run.offsets.end,
                    ..run
                })
                .collect()
        };
        let found = self.update(|window, _| {
            Some(list(window, from))
                .filter(|runs| !runs.is_empty())
                .unwrap_or_else(|| list(window, 0))
        });
        found.unwrap_or_default()
    }

    fn finish(
        &self,
        ranges: impl Iterator<Item = Range<i64>>,
        counter: &Counter,
        input: fn(&mut Window, Range<i64>),
    ) {
        self.update(|window, _| {
            for offsets in ranges {
                counter.add((offsets.end - offsets.start).unsigned_abs());
                input(window, offsets);
            }
        });
    }

    /// Writes one batch, and moves `from` past its first letter. So a letter that fails does not block later ones.
    async fn write_letters(
        &self,
        image: &MetadataImage,
        Target { topic, copies_records }: Target<'_>,
        failed: Vec<FailedRecords>,
        from: &mut i64,
    ) -> Result<(), String> {
        let name = self.log.partition();
        let target = image.topic(topic).ok_or("the topic does not exist")?;
        let (is_enabled, batch_bytes_max) = {
            let layers = self.context.metadata.layers(image);
            let values = layers.topic_values(&target.configs);
            (
                values.boolean("errors.deadletterqueue.group.enable"),
                values.integer("max.message.bytes"),
            )
        };
        if !is_enabled {
            return Err("the topic lacks errors.deadletterqueue.group.enable=true".to_owned());
        }
        let _turn = self.context.dead_letter_turns.acquire(&self.owner).await;
        let first = Offset(failed[0].offsets.start).max(self.log.first_offset());
        *from = failed[0].offsets.start + 1;
        let originals = match copies_records {
            true => Some(self.reader().read_batch(first).await.map_err(|error| error.to_string())?),
            false => None,
        };
        let source = Source {
            originals,
            group: self.group.to_string(),
            topic: image
                .topic_by_id(name.topic_id)
                .ok_or("the source was deleted")?
                .name
                .to_string(),
            partition: name,
            batch_bytes_max: batch_bytes_max.try_into().unwrap_or(0),
        };
        let now = self.context.metadata.now().wall;
        // A build decompresses a batch, like a search by time.
        let turn = self.context.remote.searches().acquire(&self.owner).await;
        let built = spawn::blocking(move || {
            let _turn = turn;
            ReadError::catch_panic(name, || dead_letters::build(&source, &failed, now))
        })
        .await;
        let (batch, covered) = built.map_err(|error| error.to_string())?;
        let request = AppendDeadLettersRequest {
            topic_id: target.id,
            partition: name.partition.0 % target.partition_count(),
            batch,
        };
        self.context
            .append_dead_letters(request)
            .await
            .map_err(|error| error.message().to_owned())?;
        self.finish(
            covered.into_iter(),
            &self.context.metrics.groups.dead_letters,
            Window::on_dead_lettered,
        );
        Ok(())
    }
}

/// Where dead letters go, and whether they contain their records.
struct Target<'a> {
    topic: &'a str,
    copies_records: bool,
}

/// Returns a function that is true at most once in a [`WARNING_INTERVAL`].
fn warning_limit() -> impl FnMut() -> bool {
    let mut warned_at = None;
    move || {
        warned_at
            .is_none_or(|at| clock::since(at) >= WARNING_INTERVAL)
            .then(|| warned_at = Some(clock::now()))
            .is_some()
    }
}
