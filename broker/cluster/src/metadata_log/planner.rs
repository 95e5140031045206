//! Plans changes on the controller, and keeps each one until its log entry is committed.
//!
//! Each change is planned on the image that results once all earlier ones are committed, so that
//! many changes can share one sync.

use std::collections::{BTreeMap, VecDeque};

use varve_controller::plan::PlanSettings;
use varve_controller::{ChangeError, IdSource, LogReports, Planning};
use varve_metadata::events::CLIENT_REASON;
use varve_metadata::record::{CauseRecord, MetadataRecord};
use varve_metadata::{MetadataImage, encode_batch};
use varve_protocol::history::Actor;
use varve_protocol::release::ClusterVersion;
use varve_protocol::vocabulary::{BrokerEpoch, BrokerId};
use varve_replication::quorum::{LogEntry, MembershipChange, Proposed, Quorum};
use varve_runtime::clock;

use super::queued_change::{PlannedChange, QueuedChange};
use super::store::QuorumLog;

/// Changes that wait until a newly elected controller has applied all earlier entries.
const WAITING_MAX: usize = 4_096;
/// Changes that wait for their commit.
const PENDING_MAX: usize = 4_096;

/// A change that is proposed but not committed.
struct Pending {
    proposed: Proposed,
    change: Box<dyn PlannedChange>,
}

/// The planner of this broker. It works while this broker is the controller.
pub(super) struct Planner {
    broker: BrokerId,
    settings: PlanSettings,
    /// The id for a new cluster; random if none is configured.
    cluster_id: Option<String>,
    ids: IdSource,
    /// Changes that are not planned yet.
    waiting: Vec<Box<dyn QueuedChange>>,
    /// On the controller: the image that results once all proposed entries are committed.
    image: Option<MetadataImage>,
    pending: VecDeque<Pending>,
    reports: LogReports,
    /// See [`Planning::restarted`].
    restarted: BTreeMap<BrokerId, BrokerEpoch>,
}

impl Planner {
    pub(super) fn new(
        broker: BrokerId,
        settings: PlanSettings,
        cluster_id: Option<String>,
        ids: IdSource,
    ) -> Self {
        let waiting = Vec::new();
        let pending = VecDeque::new();
        let (reports, restarted) = Default::default();
        Self {
            broker,
            settings,
            cluster_id,
            ids,
            waiting,
            image: None,
            pending,
            reports,
            restarted,
        }
    }

    /// Takes the epochs of unfenced brokers for which a new process has tried to register.
    pub(super) fn take_restarted(&mut self) -> BTreeMap<BrokerId, BrokerEpoch> {
        std::mem::take(&mut self.restarted)
    }

    /// On the controller: the image that results once all proposed entries are committed.
    pub(super) fn image(&self) -> Option<&MetadataImage> {
        self.image.as_ref()
    }

    /// Whether changes wait to be planned.
    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Queues changes for [`Self::plan_waiting`].
    pub(super) fn push(&mut self, changes: Vec<Box<dyn QueuedChange>>) {
        for change in changes {
            if self.waiting.len() < WAITING_MAX {
                self.waiting.push(change);
            } else {
                change.reject(ChangeError::Busy);
            }
        }
    }

    /// Starts or stops planning when the leader of the quorum changes. A leader plans changes once
    /// it has applied all entries of its log. `applied` is the image as of the last applied entry.
    pub(super) fn follow_role(&mut self, quorum: &Quorum, applied: &MetadataImage) {
        let role = quorum.role();
        if !role.is_leader {
            if self.image.is_some() {
                tracing::info!("lost controller leadership");
            }
            // Another leader may still commit the pending changes.
            self.stop(&ChangeError::NotController);
        } else if self.image.is_none() && self.pending.is_empty() && quorum.is_ready_to_lead() {
            tracing::info!(term = role.term, "gained controller leadership");
            self.image = Some(applied.clone());
        }
    }

    /// Stops planning. Pending changes fail with `error`.
    pub(super) fn stop(&mut self, error: &ChangeError) {
        self.image = None;
        self.reports = LogReports::default();
        for pending in self.pending.drain(..) {
            pending.change.reject(error.clone());
        }
    }

    /// Waiting changes fail with `error`.
    pub(super) fn reject_waiting(&mut self, error: &ChangeError) {
        for change in self.waiting.drain(..) {
            change.reject(error.clone());
        }
    }

    /// Plans and proposes the waiting changes, if this broker is the controller. Adds changes to
    /// `complete` if they have no effect and nothing is pending. Stops at the first change whose
    /// records cannot be proposed, and returns its error.
    pub(super) fn plan_waiting(
        &mut self,
        quorum: &mut Quorum,
        log: &mut dyn QuorumLog,
        applied: &MetadataImage,
        complete: &mut Vec<Box<dyn PlannedChange>>,
    ) -> Result<(), ChangeError> {
        if self.waiting.is_empty() {
            return Ok(());
        }
        let Some(mut image) = self.image.take() else { return Ok(()) };
        self.settings.voter_count = quorum.membership().voters.len();
        let mut waiting = std::mem::take(&mut self.waiting).into_iter();
        while let Some(change) = waiting.next() {
            if self.pending.len() >= PENDING_MAX {
                change.reject(ChangeError::Busy);
                continue;
            }
            let mut planning = Planning {
                image: &mut image,
                records: Vec::new(),
                reason: CLIENT_REASON.to_owned(),
                actor: Actor::default(),
                undone: None,
                now: clock::wall(),
                membership: None,
                settings: &self.settings,
                quorum,
                broker: self.broker,
                cluster_id: self.cluster_id.as_deref(),
                ids: &mut self.ids,
                reports: &mut self.reports,
                restarted: &mut self.restarted,
            };
            let Some(change) = change.plan(&mut planning) else { continue };
            planning.limit_history();
            let Planning { mut records, reason, actor, now, membership, .. } = planning;
            if !records.is_empty() {
                records.insert(0, CauseRecord { time: now, reason, actor }.into());
            }
            match propose(&records, image.cluster_version(), membership, quorum, log) {
                Ok(proposed) => {
                    // A change without effect gets its response after the entry that it was planned on.
                    let last = || self.pending.back().map(|last| last.proposed);
                    match proposed.or_else(last) {
                        Some(proposed) => self.pending.push_back(Pending { proposed, change }),
                        None => complete.push(change),
                    }
                }
                Err(error) if records.is_empty() => change.reject(error),
                Err(error) => {
                    change.reject(error.clone());
                    self.waiting = waiting.collect();
                    // The image contains the rejected records. The other changes must be planned on
                    // the accepted state, at once if nothing is pending. This broker stays the
                    // controller in the meantime. Otherwise brokers would take it for a new
                    // controller after each rejection and repeat their requests at once.
                    self.image = self.pending.is_empty().then(|| applied.clone());
                    return Err(error);
                }
            }
        }
        self.image = Some(image);
        Ok(())
    }

    /// An entry is committed. Returns the changes that are complete now.
    pub(super) fn on_committed(&mut self, entry: &LogEntry) -> Vec<Box<dyn PlannedChange>> {
        let mut complete = Vec::new();
        let is_reached = |pending: &mut Pending| pending.proposed.index <= entry.index;
        while let Some(Pending { proposed, change }) = self.pending.pop_front_if(is_reached) {
            // Otherwise another leader has replaced the entry.
            if proposed.index < entry.index || proposed.term == entry.term {
                complete.push(change);
            } else {
                change.reject(ChangeError::NotController);
            }
        }
        complete
    }
}

/// Proposes the entries of one change. Returns the position of the last one, or none if the change
/// has no effect.
fn propose(
    records: &[MetadataRecord],
    version: ClusterVersion,
    membership: Option<MembershipChange>,
    quorum: &mut Quorum,
    log: &mut dyn QuorumLog,
) -> Result<Option<Proposed>, ChangeError> {
    let mut proposed = None;
    if let Some(change) = membership {
        proposed = Some(quorum.propose_membership(change)?);
    }
    if !records.is_empty() {
        let entry = encode_batch(records, version).map_err(ChangeError::TooLong)?;
        if let Err(error) = log.reserve(entry.len()) {
            tracing::warn!(%error, "rejected metadata change");
            return Err(error.into());
        }
        proposed = Some(quorum.propose(&entry)?);
    }
    Ok(proposed)
}
