//! The metadata thread: runs this broker's member of the quorum.
//!
//! It has its own thread because it waits for the disk. It takes all queued commands at once, so
//! that many changes share one sync, and passes committed batches to the publisher (see
//! [`super::publisher`]).

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, watch};
use tokio::time::{MissedTickBehavior, interval_at};
use varve_controller::{
    Ejections, EnsureClusterId, Heartbeat, HeartbeatOutcome, Liveness, LivenessChange,
    SessionTimeout,
};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::vocabulary::{BrokerEpoch, BrokerId, IncarnationId, MonotonicMs};
use varve_replication::quorum::QuorumStatus;
use varve_runtime::{clock, with_environment};

use super::handle::{Command, Contact, MetadataState};
use super::node::{Batch, Node, QuorumTransport};
use super::pending_heartbeats::PendingHeartbeats;
use super::queued_change::{QueuedChange, queued_by_controller};

/// Between two ticks of the quorum's clock.
pub(crate) const QUORUM_TICK: Duration = Duration::from_millis(50);
/// Commands processed together.
const BATCH_COMMANDS_MAX: usize = 256;
/// A longer gap between two ticks means that the disk or the machine held the thread up.
const STALL_MS_MAX: i64 = 500;
/// The interval between the attempts of a sick controller to transfer its role. The quorum accepts
/// no change while an attempt runs.
const RESIGNATION_INTERVAL_MS: i64 = 3_000;
/// Committed batches that may wait for the publisher before the quorum has to wait too.
const BACKLOG_MAX: usize = 4_096;

/// The state of the metadata thread. The owner calls [`Self::run`] on its own thread.
pub struct MetadataWriter {
    pub(super) commands: mpsc::Receiver<Command>,
    /// This broker is the only member of the quorum, and needs no ticks.
    pub(super) is_alone: bool,
    pub(super) batches: mpsc::Sender<Batch>,
    /// Batches that the publisher had no room for.
    pub(super) backlog: VecDeque<Batch>,
    pub(super) node: Node,
    pub(super) transport: Arc<dyn QuorumTransport>,
    pub(super) controller: watch::Sender<Option<BrokerId>>,
    pub(super) status: watch::Sender<Arc<QuorumStatus>>,
    pub(super) liveness: Liveness,
    pub(super) ejections: Ejections,
    /// When this broker last tried to give up the controller's role because it is sick.
    pub(super) resigned_at: Option<MonotonicMs>,
    /// The ID of this process.
    pub(super) incarnation: IncarnationId,
    pub(super) is_controller: bool,
    /// Heartbeats whose responses are pending.
    pub(super) pending_heartbeats: PendingHeartbeats,
    /// Brokers whose processes have died and that are not fenced yet, as far as this broker knows.
    pub(super) lost: BTreeMap<BrokerId, BrokerEpoch>,
    /// When the last tick was seen.
    pub(super) ticked_at: MonotonicMs,
    pub(super) shared: Arc<MetadataState>,
}

impl MetadataWriter {
    /// Runs until [`super::MetadataHandle::shutdown`] or until every handle is dropped. It blocks on
    /// the disk, so it needs its own thread.
    pub async fn run(mut self) {
        let mut commands = Vec::with_capacity(BATCH_COMMANDS_MAX);
        let mut ticks = interval_at((clock::now() + QUORUM_TICK).into(), QUORUM_TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while self.step(clock::monotonic()).await {
            if let Some(reason) = self.node.exit_reason() {
                tracing::error!(reason, "exiting");
                return with_environment(|environment| environment.exit());
            }
            let has_ticked = tokio::select! {
                biased;
                _ = ticks.tick(), if !self.is_alone => true,
                count = self.commands.recv_many(&mut commands, BATCH_COMMANDS_MAX) => match count {
                    0 => return,
                    _ => false,
                },
            };
            if has_ticked {
                let queued = std::iter::from_fn(|| self.commands.try_recv().ok());
                commands.extend(queued.take(BATCH_COMMANDS_MAX));
            }
            if !self.on_commands(&mut commands, has_ticked, clock::monotonic()) {
                return;
            }
        }
    }

    /// Does all pending work, first what the start has left. Returns false once the publisher has
    /// ended.
    async fn step(&mut self, now: MonotonicMs) -> bool {
        if let Some(batch) = self.node.step(&*self.transport) {
            self.shared.committed.store(Arc::clone(&batch.image));
            self.backlog.push_back(batch);
        }
        if !self.forward_batches().await {
            return false;
        }
        self.publish();
        self.follow_role(now);
        self.pending_heartbeats.respond(self.node.confirmed());
        true
    }

    /// Processes commands. Returns false on a stop command. Ticks that were missed because of a
    /// slow disk count as one: a broker must not be fenced while its heartbeats wait in this queue.
    fn on_commands(
        &mut self,
        commands: &mut Vec<Command>,
        has_ticked: bool,
        now: MonotonicMs,
    ) -> bool {
        let input = std::mem::take(&mut *self.shared.priority_input.lock());
        // These come before messages of the same brokers, and before anything that the quorum has
        // to make durable first.
        for (broker, log) in input.logs {
            self.node.on_member_log(broker, &log);
        }
        for (broker, epoch) in input.lost {
            self.node.on_peer_lost(broker);
            self.lost.extend(epoch.map(|epoch| (broker, epoch)));
        }
        self.lost.extend(self.node.take_restarted());
        let mut changes = Vec::new();
        let mut own_changes = Vec::new();
        for command in commands.drain(..) {
            match command {
                Command::Change(change) => changes.push(change),
                Command::Wake => {}
                Command::Messages(from, messages) => {
                    self.note_contact(from, now);
                    self.node.on_messages(from, messages);
                }
                Command::Heartbeat(heartbeat, response) => {
                    self.lost.remove(&heartbeat.broker);
                    let wants_shutdown = heartbeat.wants_shutdown;
                    let (responded, change) = self.on_heartbeat(heartbeat, now);
                    own_changes.extend(change.map(queued_by_controller));
                    self.pending_heartbeats.push(responded, wants_shutdown, response);
                }
                Command::TransferLeadership(to) => self.node.transfer_leadership(to),
                Command::ResignLeadership => self.resign(),
                Command::Stop => return false,
            }
        }
        if has_ticked {
            // After the queued heartbeats, so that only brokers that sent none count as silent.
            own_changes.extend(self.on_tick(now));
        }
        if let Some(round) = self.pending_heartbeats.next_round() {
            self.node.confirm(round.number, round.is_urgent);
        }
        own_changes.extend(self.fence_lost(now).map(queued_by_controller));
        changes.extend(own_changes);
        self.node.on_changes(changes);
        true
    }

    fn note_contact(&self, member: BrokerId, now: MonotonicMs) {
        let status = self.status.borrow();
        let Some((_, matched)) = status.matched.iter().find(|(id, _)| *id == member) else {
            return;
        };
        let mut contacts = self.shared.contacts.lock();
        let before = contacts.get(&member).and_then(|contact| contact.caught_up_at);
        let caught_up_at = (*matched >= status.commit).then_some(now).or(before);
        contacts.insert(member, Contact { at: now, caught_up_at });
    }

    fn on_tick(&mut self, now: MonotonicMs) -> Vec<Box<dyn QueuedChange>> {
        self.node.on_tick();
        self.node.admit_registered();
        let has_stalled = now - self.ticked_at > STALL_MS_MAX;
        self.ticked_at = now;
        let Some(image) = self.node.planned_image() else { return Vec::new() };
        if has_stalled {
            // Brokers are not fenced because this broker was slow.
            self.liveness.on_elected(now, image);
            self.ejections.on_elected(now);
        }
        let timeout = SessionTimeout::of(image, &self.shared.fixed);
        let changes =
            self.liveness.on_tick(now, image, timeout).into_iter().map(queued_by_controller);
        let ejections =
            self.ejections.on_tick(self.shared.broker_id, now, image, &self.shared.fixed);
        let is_new = image.cluster_id().is_empty();
        self.resign_if_sick(now);
        changes
            .chain(ejections.into_iter().map(queued_by_controller))
            .chain(is_new.then(|| queued_by_controller(EnsureClusterId)))
            .collect()
    }

    /// Every change of the metadata waits for the controller's disk and links.
    fn resign_if_sick(&mut self, now: MonotonicMs) {
        let own = self.node.image().broker(self.shared.broker_id);
        if own.is_some_and(|own| self.ejections.is_sick(own))
            && self.resigned_at.is_none_or(|at| now - at >= RESIGNATION_INTERVAL_MS)
        {
            self.resigned_at = Some(now);
            self.resign();
        }
    }

    fn resign(&mut self) {
        self.node.resign_leadership(|broker| !broker.is_fenced && !self.ejections.is_sick(broker));
    }

    fn follow_role(&mut self, now: MonotonicMs) {
        let leads = self.node.is_controller();
        if leads && !self.is_controller {
            if let Some(image) = self.node.planned_image() {
                self.liveness.on_elected(now, image);
                self.ejections.on_elected(now);
                if !image.brokers().any(|broker| broker.incarnation == self.incarnation) {
                    self.liveness.on_elected_after_start(image);
                }
            }
        } else if !leads && self.is_controller {
            self.liveness.on_resigned();
        }
        if !leads {
            self.pending_heartbeats.reject();
        }
        self.is_controller = leads;
    }

    /// Fences brokers whose processes have died, if this broker is the controller. It may have
    /// become the controller because of such a death.
    fn fence_lost(&mut self, now: MonotonicMs) -> Option<LivenessChange> {
        self.liveness.on_peers_lost(&mut self.lost, now, self.node.planned_image()?)
    }

    fn on_heartbeat(
        &mut self,
        heartbeat: Heartbeat,
        now: MonotonicMs,
    ) -> (HeartbeatOutcome, Option<LivenessChange>) {
        let Some(image) = self.node.planned_image() else {
            return (HeartbeatOutcome::rejected(ErrorCode::NotController), None);
        };
        let last = self.node.last_index();
        let (mut outcome, change) = self.liveness.on_heartbeat(&heartbeat, last, now, image);
        if outcome.code == ErrorCode::None {
            let timeout = SessionTimeout::of(image, &self.shared.fixed);
            self.liveness.note_timeout(timeout, now);
            outcome.lease_ms = timeout.lease_ms(self.node.image());
            self.ejections.on_heartbeat(heartbeat, &mut outcome, last, now, image);
        }
        (outcome, change)
    }

    /// Passes batches to the publisher. Returns whether the publisher still runs. With several
    /// voters this does not wait: a broker that creates many logs must keep sending heartbeats.
    async fn forward_batches(&mut self) -> bool {
        while let Some(batch) = self.backlog.pop_front() {
            let status = Arc::clone(&self.status.borrow());
            let members = &status.membership;
            let is_alone = members.voters.len() + members.learners.len() <= 1;
            if is_alone || self.backlog.len() >= BACKLOG_MAX {
                if self.batches.send(batch).await.is_err() {
                    return false;
                }
                continue;
            }
            match self.batches.try_send(batch) {
                Ok(()) => {}
                // The next tick tries again.
                Err(TrySendError::Full(batch)) => {
                    self.backlog.push_front(batch);
                    return true;
                }
                Err(TrySendError::Closed(_)) => return false,
            }
        }
        true
    }

    fn publish(&self) {
        let controller = self.node.controller();
        self.controller
            .send_if_modified(|known| std::mem::replace(known, controller) != controller);
        if self.node.is_unchanged(&self.status.borrow()) {
            return;
        }
        let status = self.node.status();
        let leader = status.role.leader;
        if leader.is_some() && leader != self.status.borrow().role.leader {
            self.shared.metrics.leader_changes.increment();
        }
        self.status.send_replace(Arc::new(status));
    }
}
