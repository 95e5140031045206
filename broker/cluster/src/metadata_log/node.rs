//! One member of the metadata quorum: the quorum, its log, and the metadata image that results from
//! the log.
//!
//! The quorum's leader is the controller. Its [`Planner`] turns each change into one log entry. The
//! change gets its response when the entry is committed and the publisher is done with it. All members
//! apply committed entries in the same way.
//!
//! It accesses its own disk. Everything else, including the time, is passed in.

use std::sync::Arc;

use bytes::Bytes;
use varve_controller::{BrokerRegistration, ChangeError};
use varve_metadata::events::{EntryEvents, Event, list};
use varve_metadata::{BrokerImage, Delta, MetadataImage, decode_batch, diff};
use varve_net::peers::LogExtent;
use varve_protocol::vocabulary::{BrokerEpoch, BrokerId, IncarnationId};
use varve_replication::quorum::{
    LogEntry, MembershipChange, Payload, Persist, Quorum, QuorumDoubt, QuorumRole, QuorumStatus,
};

use super::event_log::EventLog;
use super::planner::Planner;
use super::queued_change::{PlannedChange, QueuedChange};
use super::store::{AppendError, QuorumLog};

/// Sends messages to the other members. Messages may be lost.
pub trait QuorumTransport: Send + Sync + 'static {
    /// Must not block.
    fn send(&self, to: BrokerId, messages: Vec<Bytes>);
}

/// Committed entries for the publisher.
#[derive(Debug)]
pub(super) struct Batch {
    pub(super) image: Arc<MetadataImage>,
    pub(super) delta: Delta,
    /// The last entry that is part of the image.
    pub(super) index: u64,
    /// Changes that are complete once the image is published.
    pub(super) complete: Vec<Box<dyn PlannedChange>>,
}

/// A member of the quorum.
pub(super) struct Node {
    broker: BrokerId,
    incarnation: IncarnationId,
    quorum: Quorum,
    /// The doubt of the quorum, as it was last logged.
    doubt: Option<QuorumDoubt>,
    log: Box<dyn QuorumLog>,
    log_state: LogState,
    /// Set once the leader has sent entries that this release does not support.
    unsupported: Option<AppendError>,
    /// As of the last applied entry.
    image: Arc<MetadataImage>,
    applied: u64,
    /// The last round in which a majority confirmed this broker as the leader.
    confirmed: u64,
    planner: Planner,
    events: Arc<EventLog>,
}

/// Whether this member can write its log. If not, it takes no part in the quorum.
enum LogState {
    Writable,
    /// Data that did not fit on the full disk. Nothing else happens before it is written.
    Full(Persist),
    /// After one failure the log is never written again: only a restart can find out which bytes
    /// are on the disk.
    Failed(ChangeError),
}

impl Node {
    pub(super) fn new(
        quorum: Quorum,
        log: Box<dyn QuorumLog>,
        image: MetadataImage,
        registration: &BrokerRegistration,
        planner: Planner,
    ) -> Self {
        Self {
            broker: registration.id,
            incarnation: registration.incarnation,
            doubt: quorum.doubt(),
            applied: quorum.status().applied,
            quorum,
            log,
            log_state: LogState::Writable,
            unsupported: None,
            image: Arc::new(image),
            confirmed: 0,
            planner,
            events: Arc::default(),
        }
    }

    pub(super) fn events(&self) -> &Arc<EventLog> {
        &self.events
    }

    /// Whether the process has to end, because its partitions use metadata that the cluster has
    /// replaced. The next start discards that metadata before it opens them.
    fn must_restart(&self) -> bool {
        self.quorum.has_diverged()
            && self.image.broker(self.broker).is_some_and(|own| own.incarnation == self.incarnation)
    }

    /// Why the process has to end, if it has to.
    pub(super) fn exit_reason(&self) -> Option<String> {
        let diverged = || "the metadata has to be discarded; start the broker again".to_owned();
        self.unsupported
            .as_ref()
            .map(AppendError::to_string)
            .or_else(|| self.must_restart().then(diverged))
    }

    fn is_writable(&self) -> bool {
        matches!(self.log_state, LogState::Writable)
    }

    /// As of the last applied entry.
    pub(super) fn image(&self) -> &Arc<MetadataImage> {
        &self.image
    }

    /// The controller, as far as this broker knows. It names itself only after it has applied all
    /// earlier entries.
    pub(super) fn controller(&self) -> Option<BrokerId> {
        if matches!(self.log_state, LogState::Failed(_)) {
            return None;
        }
        let QuorumRole { leader, is_leader, .. } = self.quorum.role();
        if is_leader { self.planner.image().map(|_| self.broker) } else { leader }
    }

    /// Whether this broker is the controller.
    pub(super) fn is_controller(&self) -> bool {
        self.controller() == Some(self.broker)
    }

    /// The state of the quorum.
    pub(super) fn status(&self) -> QuorumStatus {
        self.quorum.status()
    }

    /// Whether [`Self::status`] would return the same value again.
    pub(super) fn is_unchanged(&self, status: &QuorumStatus) -> bool {
        self.quorum.is_unchanged(status)
    }

    /// On the controller: the image that results once all proposed entries are committed.
    pub(super) fn planned_image(&self) -> Option<&MetadataImage> {
        self.planner.image()
    }

    /// See [`Planner::take_restarted`].
    pub(super) fn take_restarted(&mut self) -> std::collections::BTreeMap<BrokerId, BrokerEpoch> {
        self.planner.take_restarted()
    }

    /// The clock has ticked.
    pub(super) fn on_tick(&mut self) {
        if self.is_writable() {
            self.quorum.on_tick();
        }
    }

    /// Messages from another member.
    pub(super) fn on_messages(&mut self, from: BrokerId, messages: Vec<Bytes>) {
        if !self.is_writable() {
            return;
        }
        // A broker epoch is the index of the registration, which a broker applies before it is unfenced.
        let epoch = self.image.broker(from).and_then(|broker| broker.unfenced_epoch);
        self.quorum.on_applied_by(from, epoch.map_or(0, |epoch| epoch.0.unsigned_abs()));
        for message in messages {
            if let Err(error) = self.quorum.on_message(from, message) {
                tracing::warn!(broker = %from, %error, "rejected quorum message");
            }
        }
    }

    /// Another broker has connected and reported how far its log goes.
    pub(super) fn on_member_log(&mut self, broker: BrokerId, log: &LogExtent) {
        if !self.is_writable() {
            return;
        }
        let status = self.quorum.status();
        let is_other = !log.first_voters.is_empty() && log.first_voters != status.first_voters;
        if status.last == 0 && log.commit > 0 && is_other {
            let voters = &log.first_voters;
            tracing::info!(%broker, voters = list(voters), "adopting the voters of the existing cluster");
            let state = self.quorum.adopt_voters(voters.clone());
            if let Err(error) = self.log.adopt_voters(voters, &state) {
                self.on_log_failed(error.to_string());
            }
        }
        self.quorum.on_peer_connected(broker);
    }

    /// The process of another broker has died.
    pub(super) fn on_peer_lost(&mut self, broker: BrokerId) {
        if self.is_writable() {
            self.quorum.on_peer_lost(broker);
        }
    }

    /// Asks the quorum whether this broker still leads; see [`Self::confirmed`].
    pub(super) fn confirm(&mut self, round: u64, is_urgent: bool) {
        if self.is_writable() {
            self.quorum.confirm(round, is_urgent);
        }
    }

    /// The last round of [`Self::confirm`] that a majority has confirmed.
    pub(super) fn confirmed(&self) -> u64 {
        self.confirmed
    }

    /// The last entry of this broker's log.
    pub(super) fn last_index(&self) -> u64 {
        self.quorum.last()
    }

    /// Queues changes for [`Self::step`].
    pub(super) fn on_changes(&mut self, changes: Vec<Box<dyn QueuedChange>>) {
        self.planner.push(changes);
    }

    /// Transfers leadership to the suitable voter that has most of the log.
    pub(super) fn resign_leadership(&mut self, is_suitable: impl Fn(&BrokerImage) -> bool) {
        let status = self.quorum.status();
        let suits =
            |id: &BrokerId| self.image.broker(*id).is_some_and(|broker| is_suitable(broker));
        let others = status.matched.iter().filter(|(id, _)| *id != self.broker);
        let voters = others.filter(|(id, _)| status.membership.voters.contains(id) && suits(id));
        if let Some((successor, _)) = voters.max_by_key(|(_, matched)| *matched) {
            self.quorum.transfer_leadership(*successor);
        }
    }

    /// Transfers leadership to another voter.
    pub(super) fn transfer_leadership(&mut self, to: BrokerId) {
        self.quorum.transfer_leadership(to);
    }

    /// Does all pending work: plans, writes, sends and applies. Blocks on the disk. Returns what
    /// was committed.
    pub(super) fn step(&mut self, transport: &dyn QuorumTransport) -> Option<Batch> {
        if self.is_idle() {
            self.snapshot_if_due();
            return None;
        }
        let mut committed = Committed::on(&self.image);
        self.retry_full_disk(transport, &mut committed);
        if self.quorum.has_diverged() && self.is_writable() {
            self.discard_log(&mut committed);
        }
        loop {
            self.planner.follow_role(&self.quorum, &self.image);
            self.plan_waiting(&mut committed);
            if !self.is_writable() {
                break;
            }
            let Some(step) = self.quorum.poll() else {
                // Changes behind a rejected one are planned again on the accepted state.
                if self.planner.has_waiting() && self.planner.image().is_some() {
                    continue;
                }
                break;
            };
            send(transport, step.messages);
            self.confirmed = self.confirmed.max(step.confirmed.unwrap_or(0));
            if let Some(persist) = step.persist
                && let Err(error) = self.log.persist(&persist)
            {
                self.on_persist_failed(error, persist);
                break;
            }
            self.finish_step(transport, &mut committed);
        }
        self.snapshot_if_due();
        self.log_doubt();
        committed.into_batch(&self.image, self.applied)
    }

    /// Sets aside committed entries that the cluster has replaced, and continues like a broker with
    /// an empty disk.
    fn discard_log(&mut self, committed: &mut Committed) {
        let QuorumStatus { commit, last, .. } = self.quorum.status();
        tracing::error!(
            commit_index = commit,
            last_index = last,
            "found committed metadata that the cluster does not have, probably because another \
             broker started with an old copy of its disk while this one was down; setting the \
             metadata and all partition logs of this broker aside"
        );
        if self.must_restart() {
            return self.on_log_failed("the cluster has replaced committed entries".to_owned());
        }
        let state = self.quorum.discard_log();
        self.doubt = state.doubt;
        if let Err(error) = self.log.discard(&state) {
            return self.on_log_failed(error.to_string());
        }
        self.image = Arc::default();
        self.events.clear();
        self.applied = 0;
        committed.delta = diff(&committed.base, &self.image);
        committed.has_advanced = true;
    }

    fn log_doubt(&mut self) {
        let doubt = self.quorum.doubt();
        match (std::mem::replace(&mut self.doubt, doubt), doubt) {
            (None, Some(_)) => tracing::warn!(
                "found that the metadata log has lost acknowledged entries, not voting until it \
                 has caught up"
            ),
            (Some(_), None) if self.applied > 0 => {
                tracing::info!(applied_index = self.applied, "metadata log has caught up");
            }
            _ => {}
        }
    }

    /// Whether there is nothing to do for the quorum or any waiting change, as at most ticks.
    fn is_idle(&self) -> bool {
        let follows_role = self.quorum.role().is_leader == self.planner.image().is_some();
        let is_full = matches!(self.log_state, LogState::Full(_));
        let has_work = self.quorum.has_work() || self.quorum.has_diverged();
        follows_role && !is_full && !self.planner.has_waiting() && !has_work
    }

    fn plan_waiting(&mut self, committed: &mut Committed) {
        let rejection = match &self.log_state {
            LogState::Failed(failure) => failure.clone(),
            LogState::Full(_) => ChangeError::DiskFull,
            LogState::Writable if !self.quorum.role().is_leader => ChangeError::NotController,
            LogState::Writable => {
                let quorum = &mut self.quorum;
                let log = &mut *self.log;
                let complete = &mut committed.complete;
                let planned = self.planner.plan_waiting(quorum, log, &self.image, complete);
                // A controller that can write nothing must let the others elect another one.
                if let Err(ChangeError::StoreFailed(reason)) = planned {
                    self.on_log_failed(reason);
                }
                return;
            }
        };
        self.planner.reject_waiting(&rejection);
    }

    /// The data of a quorum step is durable: its messages can be sent and its entries applied.
    fn finish_step(&mut self, transport: &dyn QuorumTransport, committed: &mut Committed) {
        let done = self.quorum.on_persisted();
        send(transport, done.messages);
        if let Some(snapshot) = done.snapshot {
            let mut image = MetadataImage::default();
            self.apply(&mut image, &snapshot.data, &mut Delta::default(), snapshot.index);
            committed.delta = diff(&committed.base, &image);
            self.image = Arc::new(image);
            self.applied = snapshot.index;
            committed.has_advanced = true;
        }
        if done.committed.is_empty() {
            return;
        }
        let mut image = (*self.image).clone();
        for entry in done.committed {
            self.apply_entry(&mut image, &entry, committed);
        }
        self.image = Arc::new(image);
    }

    fn apply_entry(
        &mut self,
        image: &mut MetadataImage,
        entry: &LogEntry,
        committed: &mut Committed,
    ) {
        if let Payload::Data(data) = &entry.payload {
            self.apply(image, data, &mut committed.delta, entry.index);
        }
        self.applied = entry.index;
        committed.has_advanced = true;
        committed.complete.extend(self.planner.on_committed(entry));
    }

    /// # Panics
    /// When an entry does not fit the image: from here on the brokers' images would differ.
    fn apply(&self, image: &mut MetadataImage, data: &[u8], delta: &mut Delta, index: u64) {
        let records = decode_batch(data);
        let records = records.unwrap_or_else(|error| {
            panic!("entry {index} of the metadata log cannot be read here: {error}")
        });
        let mut events = EntryEvents::new(&records);
        for record in &records {
            events.on_record(record, image);
            if let Err(error) = image.apply(record, delta) {
                panic!("entry {index} of the metadata log does not fit what comes before: {error}");
            }
        }
        // A controller applies only entries that it has planned itself.
        let is_planned = self.planner.image().is_some();
        let details = if is_planned { events.audit_details() } else { Vec::new() };
        for event in events.finish() {
            if is_planned {
                let Event { kind, subject, reason, .. } = &event;
                let change = event.change.to_string();
                tracing::info!(kind = kind.name(), %subject, change, %reason, "cluster changed");
                self.events.audit(&event.in_full(image));
            }
            self.events.push(event);
        }
        details.iter().for_each(|event| self.events.audit(event));
    }

    /// Adds registered brokers to the quorum as learners, so that they receive the log, and removes
    /// unregistered ones.
    pub(super) fn admit_registered(&mut self) {
        if !self.is_controller() || !self.is_writable() {
            return;
        }
        let membership = self.quorum.membership();
        let takes_part =
            |id: &BrokerId| membership.voters.contains(id) || membership.learners.contains(id);
        let newcomer = self.image.brokers().map(|broker| broker.id).find(|id| !takes_part(id));
        let is_gone = |id: &&BrokerId| self.image.broker(**id).is_none();
        let gone = membership.learners.iter().find(is_gone);
        let change = newcomer
            .map(MembershipChange::AddLearner)
            .or_else(|| gone.copied().map(MembershipChange::Remove));
        if let Some(change) = change {
            // If another change is pending, the next tick tries again.
            let _ = self.quorum.propose_membership(change);
        }
    }

    fn retry_full_disk(&mut self, transport: &dyn QuorumTransport, committed: &mut Committed) {
        let LogState::Full(persist) = &self.log_state else { return };
        match self.log.persist(persist) {
            Ok(()) => {
                tracing::info!("disk space available again, accepting metadata changes");
                self.log_state = LogState::Writable;
                self.finish_step(transport, committed);
            }
            Err(error) => {
                let persist = persist.clone();
                self.on_persist_failed(error, persist);
            }
        }
    }

    fn on_persist_failed(&mut self, error: AppendError, persist: Persist) {
        match error {
            AppendError::Full => {
                tracing::warn!("disk full, rejecting metadata changes");
                self.log_state = LogState::Full(persist);
                // Other members may have the pending changes already.
                self.planner.stop(&ChangeError::Uncertain);
            }
            AppendError::Failed(reason) => self.on_log_failed(reason),
            AppendError::Newer(_) | AppendError::Older(_) => {
                self.unsupported = Some(error.clone());
                self.log_state = LogState::Failed(error.into());
            }
        }
    }

    fn on_log_failed(&mut self, reason: String) {
        tracing::error!(
            error = reason,
            "metadata log failed, rejecting metadata changes; check the disk and restart the broker"
        );
        let failure = ChangeError::StoreFailed(reason);
        self.planner.stop(&failure);
        self.log_state = LogState::Failed(failure);
    }

    fn snapshot_if_due(&mut self) {
        let is_due = self.log.is_snapshot_due() || self.quorum.is_snapshot_wanted();
        if !self.is_writable() || !is_due {
            return;
        }
        let data = self.image.to_snapshot();
        let snapshot = self.quorum.snapshot(data);
        if let Err(AppendError::Failed(reason)) = self.log.compact(&snapshot) {
            // Applied entries are durable and stay valid. Only later changes are rejected.
            self.on_log_failed(reason);
        }
    }
}

/// The result of a step.
struct Committed {
    /// The image before the step.
    base: Arc<MetadataImage>,
    has_advanced: bool,
    delta: Delta,
    complete: Vec<Box<dyn PlannedChange>>,
}

impl Committed {
    fn on(base: &Arc<MetadataImage>) -> Self {
        let base = Arc::clone(base);
        Self { base, has_advanced: false, delta: Delta::default(), complete: Vec::new() }
    }

    fn into_batch(self, image: &Arc<MetadataImage>, index: u64) -> Option<Batch> {
        let Self { has_advanced, delta, complete, .. } = self;
        let image = Arc::clone(image);
        (has_advanced || !complete.is_empty()).then_some(Batch { image, delta, index, complete })
    }
}

fn send(transport: &dyn QuorumTransport, messages: Vec<(BrokerId, Bytes)>) {
    let mut rest = messages.into_iter().peekable();
    while let Some((to, first)) = rest.next() {
        let mut same = vec![first];
        while let Some((_, next)) = rest.next_if(|(other, _)| *other == to) {
            same.push(next);
        }
        transport.send(to, same);
    }
}
