//! The consumer groups of one partition of the offsets topic, as a [`StateMachine`].
//!
//! It owns the groups whose IDs hash to the partition. Appends complete in order, so the committed
//! offsets in memory are always the replay of the durable log.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;

use varve_metadata::topic_config::ConfigLayers;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::vocabulary::{MonotonicMs, Now, ProducerId, TopicId};

use super::effect::{Effect, GroupEvent, JoinResponse, Response, SyncResponse};
use super::group::{Group, State, StateName};
use super::ids::GroupId;
use super::pending::{Pending, commit_error, metadata_error};
use super::records::CoordinatorRecord;
use super::replay::Replay;
use super::settings::GroupSettings;
use super::step::{Outbox, Step};
use super::timer::Timer;
use crate::state_machine::{AppendId, Phase, StateMachine};
use crate::usage::{ByteEstimate, Usage};

mod members;
mod positions;
mod removal;
mod restored;
mod size;
mod transactions;

/// The groups of one partition.
#[derive(Debug)]
pub struct Coordinator {
    settings: Arc<GroupSettings>,
    phase: Phase,
    groups: BTreeMap<GroupId, Group>,
    /// Producers and the groups for which they have pending offsets. An entry may outlive the
    /// offsets until the producer's transaction ends.
    transactions: BTreeSet<(ProducerId, GroupId)>,
    size: ByteEstimate,
    out: Outbox,
}

impl Coordinator {
    /// A coordinator of a partition that another broker leads.
    #[must_use]
    pub fn new(settings: Arc<GroupSettings>) -> Self {
        Self {
            settings,
            phase: Phase::Resigned,
            groups: BTreeMap::new(),
            transactions: BTreeSet::new(),
            size: ByteEstimate::default(),
            out: Outbox::default(),
        }
    }

    /// Whether requests are handled, or why not.
    ///
    /// # Errors
    /// COORDINATOR_LOAD_IN_PROGRESS and NOT_COORDINATOR.
    pub fn require_active(&self) -> Result<(), ErrorCode> {
        self.phase.require_active()
    }

    fn activate(&mut self, now: Now, replay: Replay) {
        self.phase = Phase::Active;
        for (id, replayed) in replay.groups {
            let group =
                Group::restored(id.into(), replayed, &mut step(&self.settings, &mut self.out, now));
            for producer_id in group.pending_offsets.producers() {
                self.transactions.insert((producer_id, group.id.clone()));
            }
            self.groups.insert(group.id.clone(), group);
        }
    }

    fn is_full(&self) -> bool {
        self.groups.len() + self.size.elsewhere.entries >= self.settings.groups_max
    }

    /// The group, if it exists.
    ///
    /// # Errors
    /// The coordinator's own state.
    pub fn group(&self, group_id: &str) -> Result<Option<&Group>, ErrorCode> {
        self.require_active()?;
        Ok(self.groups.get(group_id))
    }

    /// All groups, by id.
    pub fn groups(&self) -> impl Iterator<Item = &Group> {
        self.groups.values()
    }

    /// Removes a group that has no members, no pending members, no offsets and no records in the
    /// log.
    fn drop_if_unused(&mut self, id: &GroupId) {
        let is_unused = self.groups.get(id).is_some_and(|group| {
            group.state() == StateName::Empty
                && group.persisted_generation.is_none()
                && group.generation == 0
                && group.pending_members.is_empty()
                && group.offsets.is_empty()
                && group.pending_offsets.is_empty()
        });
        if is_unused {
            self.groups.remove(id);
        }
    }

    /// Checks what must be true between two inputs.
    ///
    /// # Panics
    /// When a bug has broken it.
    pub fn assert_invariants(&self) {
        for group in self.groups.values() {
            group.assert_invariants();
            for producer_id in group.pending_offsets.producers() {
                let transaction = (producer_id, group.id.clone());
                assert!(self.transactions.contains(&transaction), "transactions are indexed");
            }
        }
    }
}

impl StateMachine for Coordinator {
    type Record = CoordinatorRecord;
    type Replay = Replay;
    type Response = Response;
    type Event = GroupEvent;

    /// A deletion writes tombstones only for the offsets that the coordinator has.
    const NEEDS_ALL_RECORDS: bool = true;

    fn phase(&self) -> Phase {
        self.phase
    }

    fn on_elected(&mut self) {
        self.on_resigned();
        self.phase = Phase::Loading;
    }

    fn on_loaded(&mut self, now: Now, replay: Replay, is_live: impl Fn(&str, TopicId) -> bool) {
        assert_eq!(self.phase, Phase::Loading, "a coordinator loads once for each election");
        self.activate(now, replay);
        self.count_bytes(now);
        self.forget_deleted_topics(now, is_live);
    }

    fn on_resigned(&mut self) {
        self.phase = Phase::Resigned;
        let error = ErrorCode::NotCoordinator;
        let mut responses = Vec::new();
        for pending in std::mem::take(&mut self.out.appends).into_values() {
            match pending {
                Pending::Commit { token, .. } | Pending::Marker { token, .. } => {
                    responses.push((token, Response::Commit(error)));
                }
                Pending::DeleteGroup { token: Some(token), .. }
                | Pending::RemoveOffsets { token: Some(token), .. } => {
                    responses.push((token, Response::Delete(error)));
                }
                _ => {}
            }
        }
        for group in std::mem::take(&mut self.groups).into_values() {
            for member in group.members.into_values() {
                if let Some(token) = member.awaiting_join {
                    let response = JoinResponse::error(error, &member.id);
                    responses.push((token, Response::Join(response)));
                }
                if let Some(token) = member.awaiting_sync {
                    responses.push((token, Response::Sync(SyncResponse::error(error))));
                }
            }
        }
        self.transactions.clear();
        self.size.clear();
        self.out.timers.clear();
        for (token, response) in responses {
            self.out.effects.push_back(Effect::Response { token, response });
        }
    }

    fn on_appended(&mut self, now: Now, id: AppendId, result: Result<(), ErrorCode>) {
        let Some(first) = self.out.appends.keys().next().copied() else { return };
        let Some(pending) = self.out.appends.remove(&id) else { return };
        assert_eq!(first, id, "appends complete in their order");
        let mut step = step(&self.settings, &mut self.out, now);
        match pending {
            Pending::Commit { group, producer_id, offsets, token } => {
                let error = result.map_or_else(commit_error, |()| ErrorCode::None);
                step.respond(token, Response::Commit(error));
                match (result, producer_id) {
                    (Ok(()), None) => self.on_committed(now, group, offsets),
                    (Ok(()), Some(producer_id)) => {
                        self.on_committed_in_transaction(now, producer_id, group, offsets);
                    }
                    (Err(_), _) => {}
                }
            }
            Pending::Marker { marker, token } => {
                let error = result.map_or_else(commit_error, |()| ErrorCode::None);
                step.respond(token, Response::Commit(error));
                if result.is_ok() {
                    self.on_marker_durable(marker);
                }
            }
            Pending::Reserve { group: id, generation } => {
                if let Some(group) = self.groups.get_mut(&id) {
                    group.on_reserved(&mut step, generation, result);
                }
                self.drop_if_unused(&id);
            }
            Pending::Assignment { group, generation, assignments } => {
                if let Some(group) = self.groups.get_mut(&group) {
                    group.on_assigned(&mut step, generation, assignments, result);
                }
            }
            Pending::Replacement(replacement) => {
                if let Some(group) = self.groups.get_mut(&replacement.group) {
                    group.on_replaced(&mut step, *replacement, result);
                }
            }
            Pending::Emptied { group, generation } => {
                if let (Some(group), Ok(())) = (self.groups.get_mut(&group), result) {
                    group.persisted_generation = group.persisted_generation.max(Some(generation));
                }
            }
            Pending::DeleteGroup { group, token } => {
                match result {
                    Ok(()) => {
                        self.groups.remove(&group);
                    }
                    Err(_) => {
                        if let Some(group) = self.groups.get_mut(&group) {
                            group.state = State::Empty;
                        }
                    }
                }
                if let Some(token) = token {
                    let error = result.map_or_else(metadata_error, |()| ErrorCode::None);
                    step.respond(token, Response::Delete(error));
                }
            }
            Pending::RemoveOffsets { group, offsets, token } => {
                if let (Some(group), Ok(())) = (self.groups.get_mut(&group), result) {
                    for (topic, partition) in &offsets {
                        group.offsets.remove(topic, *partition);
                        group.pending_offsets.on_replaced(topic, *partition);
                    }
                }
                if let Some(token) = token {
                    let error = result.map_or_else(metadata_error, |()| ErrorCode::None);
                    step.respond(token, Response::Delete(error));
                }
            }
        }
    }

    fn next_deadline(&self) -> Option<MonotonicMs> {
        self.out.timers.next()
    }

    fn on_tick(&mut self, now: Now) {
        while let Some((entry, timer)) = self.out.timers.pop_due(now.monotonic) {
            let id = match &timer {
                Timer::Session(group, _) | Timer::Join(group) | Timer::Sync(group) => group.clone(),
            };
            let Some(group) = self.groups.get_mut(&id) else { continue };
            let mut step = step(&self.settings, &mut self.out, now);
            match timer {
                Timer::Session(_, member) => group.on_session_timer(&mut step, &member, entry),
                Timer::Join(_) => group.on_join_timer(&mut step, entry),
                Timer::Sync(_) => group.on_sync_timer(&mut step, entry),
            }
            self.drop_if_unused(&id);
        }
    }

    fn on_cluster_settings(&mut self, settings: &ConfigLayers<'_>) {
        Arc::make_mut(&mut self.settings).offsets_retention_ms =
            settings.broker_integer("offsets.retention.ms");
    }

    fn on_topics_deleted(&mut self, now: Now, topics: &[(String, TopicId)]) {
        let mut deleted: HashSet<(&str, TopicId)> = HashSet::with_capacity(2 * topics.len());
        for (name, id) in topics {
            // An old commit has no topic ID.
            deleted.extend([(name.as_str(), *id), (name.as_str(), TopicId::ZERO)]);
        }
        self.forget_deleted_topics(now, |name, id| !deleted.contains(&(name, id)));
    }

    fn on_expiry_check(&mut self, now: Now, is_live: impl Fn(&str, TopicId) -> bool) {
        if self.phase == Phase::Active {
            self.forget_deleted_topics(now, is_live);
            self.expire_offsets(now);
            self.count_bytes(now);
        }
    }

    fn usage(&self) -> Usage {
        Usage { entries: self.groups.len(), bytes: self.size.bytes() }
    }

    fn on_usage_elsewhere(&mut self, usage: Usage) {
        self.size.elsewhere = usage;
    }

    fn poll_effect(&mut self) -> Option<Effect> {
        self.out.effects.pop_front()
    }
}

fn step<'a>(settings: &'a GroupSettings, out: &'a mut Outbox, now: Now) -> Step<'a> {
    Step { now, settings, out }
}
