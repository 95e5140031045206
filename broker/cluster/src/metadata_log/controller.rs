//! Access to the controller and to the state of the quorum.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::task::Poll;

use bytes::Bytes;
use tokio::sync::{oneshot, watch};
use varve_controller::{
    ChangeError, Heartbeat, HeartbeatOutcome, VoterAttempt, VoterChange, VoterChanged, VoterError,
};
use varve_metadata::record::VoterRecord;
use varve_net::peers::LogExtent;
use varve_protocol::vocabulary::{BrokerId, IncarnationId, MonotonicMs};
use varve_replication::quorum::{QuorumDoubt, QuorumStatus};
use varve_runtime::clock;

use super::gateway::ControllerGateway;
use super::handle::{Command, MetadataHandle, PriorityInput};

/// A broker that needs longer to sync an entry does not count as alive when the voters change.
const VOTER_SYNC_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(1);

impl MetadataHandle {
    /// Sets how this broker sends its own requests to a controller on another broker. Called once,
    /// before requests are served.
    pub fn set_gateway(&self, gateway: Weak<dyn ControllerGateway>) {
        let first = self.shared.gateway.set(gateway).is_ok();
        assert!(first, "the gateway is set once");
    }

    /// The gateway to the controller, if another broker is the controller.
    pub(super) fn gateway(&self) -> Option<Arc<dyn ControllerGateway>> {
        self.shared.gateway.get().filter(|_| !self.is_controller())?.upgrade()
    }

    /// The active controller, as far as this broker knows.
    #[must_use]
    pub fn controller(&self) -> Option<BrokerId> {
        *self.shared.controller.borrow()
    }

    /// Whether this broker is the active controller.
    #[must_use]
    pub fn is_controller(&self) -> bool {
        self.controller() == Some(self.broker_id())
    }

    /// The term in which this broker is the active controller, if it is.
    fn controller_term(&self) -> Option<u64> {
        self.is_controller().then(|| self.shared.status.borrow().role.term)
    }

    /// Waits until this broker is the active controller. Returns its term.
    pub async fn until_controller(&self) -> u64 {
        let mut controllers = self.watch_controller();
        loop {
            if let Some(term) = self.controller_term() {
                return term;
            }
            if controllers.changed().await.is_err() {
                // The broker is shutting down.
                return std::future::pending().await;
            }
        }
    }

    /// Runs `work` as long as this broker is the controller of this term. `None` if that ends first.
    pub async fn during_term<T>(&self, term: u64, work: impl Future<Output = T>) -> Option<T> {
        let mut controllers = self.watch_controller();
        let mut changes = pin!(async {
            while controllers.changed().await.is_ok() {}
            std::future::pending::<()>().await;
        });
        let mut work = pin!(work);
        poll_fn(|context| {
            // It only wakes this task.
            let _ = changes.as_mut().poll(context);
            if self.controller_term() != Some(term) {
                return Poll::Ready(None);
            }
            work.as_mut().poll(context).map(Some)
        })
        .await
    }

    /// Like [`Self::during_term`], for the current term.
    pub async fn while_controller<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        self.during_term(self.controller_term()?, work).await
    }

    /// A receiver that is notified when the controller changes.
    #[must_use]
    pub fn watch_controller(&self) -> watch::Receiver<Option<BrokerId>> {
        self.shared.controller.clone()
    }

    /// How far the quorum is, as of the last step of this broker's member.
    #[must_use]
    pub fn quorum_status(&self) -> Arc<QuorumStatus> {
        Arc::clone(&self.shared.status.borrow())
    }

    /// How much of the metadata log the image shows.
    #[must_use]
    pub fn applied_index(&self) -> u64 {
        *self.shared.applied.borrow()
    }

    /// Returns when the image shows the log up to `index`.
    pub async fn wait_applied(&self, index: u64) {
        // An error means that the broker is shutting down.
        let _ = self.shared.applied.subscribe().wait_for(|applied| *applied >= index).await;
    }

    /// Returns when the image shows the log up to another entry than `index`. That can be an earlier
    /// one, if the broker discards its log before it has registered.
    pub async fn wait_applied_change(&self, index: u64) {
        // An error means that the broker is shutting down.
        let _ = self.shared.applied.subscribe().wait_for(|applied| *applied != index).await;
    }

    /// Messages of another broker's member of the quorum. They are dropped when the thread has too
    /// much to do: the quorum sends again what matters.
    pub fn on_quorum_messages(&self, from: BrokerId, messages: Vec<Bytes>) {
        // An error means that the queue is full or the broker is shutting down.
        let _ = self.commands.try_send(Command::Messages(from, messages));
    }

    /// The process of another broker is known to be dead.
    pub fn on_peer_lost(&self, broker: BrokerId, incarnation: IncarnationId) {
        // Another process of it may have registered, or may do so before this broker is the controller.
        let image = self.load();
        let known = image.broker(broker).filter(|known| known.incarnation == incarnation);
        let epoch = known.map(|known| known.epoch);
        self.push_priority_input(|input| {
            input.lost.insert(broker, epoch);
        });
    }

    /// A broker has connected and reported how far its log goes.
    pub fn on_peer_log(&self, broker: BrokerId, log: LogExtent) {
        self.push_priority_input(|input| drop(input.logs.insert(broker, log)));
    }

    /// How far this broker's log goes, as of the last step of its member of the quorum.
    #[must_use]
    pub fn log_extent(&self) -> LogExtent {
        let status = self.shared.status.borrow();
        let first_voters = status.first_voters.clone();
        let is_leaderless = status.role.leader.is_none();
        let is_restored = status.doubt == Some(QuorumDoubt::Restored);
        LogExtent {
            last: status.last,
            commit: status.commit,
            first_voters,
            is_leaderless,
            is_restored,
        }
    }

    fn push_priority_input(&self, push: impl FnOnce(&mut PriorityInput)) {
        push(&mut self.shared.priority_input.lock());
        // The thread is awake if its queue is full, and has ended if the queue is closed.
        let _ = self.commands.try_send(Command::Wake);
    }

    /// Passes a broker's heartbeat to the controller, which must be this broker.
    ///
    /// # Errors
    /// [`ChangeError::ShuttingDown`].
    pub async fn heartbeat(&self, heartbeat: Heartbeat) -> Result<HeartbeatOutcome, ChangeError> {
        let (response, responded) = oneshot::channel();
        let sent = self.commands.send(Command::Heartbeat(heartbeat, response)).await;
        sent.map_err(|_| ChangeError::ShuttingDown)?;
        responded.await.map_err(|_| ChangeError::ShuttingDown)
    }

    pub fn voters_edited_at(&self) -> Option<MonotonicMs> {
        *self.shared.voters_edited_at.lock()
    }

    /// Adds or removes a voter, and lists that among the events. The controller cannot remove
    /// itself, so it transfers its role instead.
    pub async fn change_voter(
        &self,
        change: VoterChange,
        reason: Option<String>,
    ) -> Result<Result<(), VoterError>, ChangeError> {
        let commit = self.quorum_status().commit;
        let mut outcome =
            self.attempt(VoterAttempt { change, synced_index: commit, is_probe: true }).await?;
        if let Ok(Some(synced_index)) = outcome {
            outcome = self.attempt(VoterAttempt { change, synced_index, is_probe: false }).await?;
        }
        if matches!(outcome, Ok(Some(_))) {
            if !change.is_automatic {
                *self.shared.voters_edited_at.lock() = Some(clock::monotonic());
            }
            let record = VoterRecord { id: change.broker, is_voter: change.votes };
            // The voters have changed, even if the event is lost.
            let _ = self.submit(VoterChanged { record, reason }).await;
        } else if let Err(VoterError::IsController(_)) = outcome {
            self.resign_leadership();
        }
        Ok(outcome.map(drop))
    }

    /// Gives the running brokers that the attempt counts the time to sync.
    async fn attempt(
        &self,
        attempt: VoterAttempt,
    ) -> Result<Result<Option<u64>, VoterError>, ChangeError> {
        let image = self.committed();
        let mut status = self.shared.status.clone();
        let synced = status.wait_for(|status| {
            let counts = |id| id == attempt.change.broker || status.membership.voters.contains(&id);
            let runs = |id| image.broker(id).is_some_and(|broker| !broker.is_fenced);
            let mut behind =
                status.matched.iter().filter(|matched| matched.1 < attempt.synced_index);
            !behind.any(|(id, _)| counts(*id) && runs(*id))
        });
        let _ = tokio::time::timeout(VOTER_SYNC_TIMEOUT, synced).await;
        self.submit(attempt).await
    }

    /// Transfers the quorum's leadership to the live voter with the most of the log, if this broker
    /// is the leader.
    pub(crate) fn resign_leadership(&self) {
        let _ = self.commands.try_send(Command::ResignLeadership);
    }

    /// Transfers the quorum's leadership to another voter, if this broker is the leader.
    pub fn transfer_leadership(&self, to: BrokerId) {
        let _ = self.commands.try_send(Command::TransferLeadership(to));
    }
}
