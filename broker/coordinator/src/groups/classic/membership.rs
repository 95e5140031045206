//! Heartbeat, LeaveGroup, and expired sessions.

use varve_metadata::MetadataImage;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::vocabulary::MonotonicMs;

use super::group::{ClassicGroup, State};
use super::member::Member;
use crate::groups::effect::{GroupEvent, RebalanceCause};
use crate::groups::ids::{ConnectionId, MemberId};
use crate::groups::session::{Disconnect, OtherMembers, SessionTimer, members_after};
use crate::groups::step::Step;
use crate::groups::timer::Timer;

#[derive(Clone, Debug)]
pub struct Heartbeat<'a> {
    pub group_id: &'a str,
    pub member_id: &'a str,
    pub instance_id: Option<&'a str>,
    pub generation: i32,
    pub connection: ConnectionId,
}

/// A member that leaves, or that an administrator removes by its instance id.
#[derive(Clone, Debug)]
pub struct LeavingMember {
    /// Its id; empty when an administrator removes a static member.
    pub member_id: String,
    pub instance_id: Option<String>,
    /// Why, for the log.
    pub reason: Option<String>,
}

impl ClassicGroup {
    pub(crate) fn on_heartbeat(&mut self, step: &mut Step<'_>, beat: &Heartbeat<'_>) -> ErrorCode {
        if let Err(error) = self.validate_member(beat.member_id, beat.instance_id) {
            return error;
        }
        if beat.generation != self.generation {
            return ErrorCode::IllegalGeneration;
        }
        self.renew_session(step, beat.member_id);
        let member = self.members.get_mut(beat.member_id).expect("it was validated");
        member.session.on_heartbeat(step.now.monotonic, beat.connection, None);
        match self.state {
            State::PreparingRebalance(_) => ErrorCode::RebalanceInProgress,
            _ => ErrorCode::None,
        }
    }

    /// Handles LeaveGroup. Returns one result for each member.
    pub(crate) fn on_leave(
        &mut self,
        step: &mut Step<'_>,
        leaving: &[LeavingMember],
    ) -> Vec<ErrorCode> {
        let mut reason = None;
        let mut had_pending = false;
        let results: Vec<ErrorCode> = leaving
            .iter()
            .map(|member| {
                if self.pending_members.remove(member.member_id.as_str()).is_some() {
                    had_pending = true;
                    return ErrorCode::None;
                }
                let result = self.leave_one(step, member);
                if result == ErrorCode::None && reason.is_none() {
                    let why = member.reason.as_deref().unwrap_or("no reason given");
                    let instance = member.instance_id.as_deref().unwrap_or_default();
                    let name = [member.member_id.as_str(), instance].join(" ");
                    reason = Some(format!("member {} left ({why})", name.trim()));
                }
                result
            })
            .collect();
        match reason {
            Some(reason) => self.after_removal(step, RebalanceCause::Left, &reason),
            None if had_pending => self.after_pending_removal(step),
            None => {}
        }
        results
    }

    fn leave_one(&mut self, step: &mut Step<'_>, leaving: &LeavingMember) -> ErrorCode {
        if leaving.member_id.is_empty() {
            let instance = leaving.instance_id.as_deref();
            let id = instance.and_then(|id| self.static_members.get(id)).cloned();
            return match id {
                Some(id) if self.remove_member(step, &id) => ErrorCode::None,
                _ => ErrorCode::UnknownMemberId,
            };
        }
        match self.validate_member(&leaving.member_id, leaving.instance_id.as_deref()) {
            Err(error) if !self.is_fenced(&leaving.member_id) => error,
            _ => {
                self.remove_member(step, &leaving.member_id);
                ErrorCode::None
            }
        }
    }

    /// Whether this heartbeat must end the membership. A client that is already joining would keep its
    /// positions, so it gets the error in the next generation.
    pub(crate) fn is_outdated(&self, beat: &Heartbeat<'_>, image: &MetadataImage) -> bool {
        let is_outdated = |member: &Member| {
            !member.is_fenced && member.awaiting_join.is_none() && member.topics.is_outdated(image)
        };
        matches!(self.state, State::Stable(_) | State::PreparingRebalance(_))
            && beat.generation == self.generation
            && self.members.get(beat.member_id).is_some_and(is_outdated)
    }

    /// Ends the membership of a member whose positions may belong to a deleted topic.
    pub(crate) fn fence(&mut self, id: &str) {
        self.members.get_mut(id).expect("it was found to be outdated").is_fenced = true;
    }

    /// Returns whether any member was fenced.
    pub(super) fn remove_fenced(&mut self, step: &mut Step<'_>) -> bool {
        let fenced = self.members().filter(|member| member.is_fenced);
        let ids: Vec<MemberId> = fenced.map(|member| member.id.clone()).collect();
        for id in &ids {
            self.remove_member(step, id);
        }
        !ids.is_empty()
    }

    /// Starts or continues a rebalance after a member was removed.
    fn after_removal(&mut self, step: &mut Step<'_>, cause: RebalanceCause, reason: &str) {
        match self.state {
            State::Stable(_) | State::CompletingRebalance { .. } => {
                self.rebalance(step, cause, reason);
            }
            // No member is left to wait for. Pending members will join an empty group.
            State::PreparingRebalance(_) if self.members.is_empty() => self.complete_join(step),
            State::PreparingRebalance(_) => self.maybe_complete_join(step),
            State::Empty => {}
        }
    }

    /// Handles the removal of a pending member. It had no partitions, so no rebalance starts. A
    /// rebalance that waited for it may complete.
    fn after_pending_removal(&mut self, step: &mut Step<'_>) {
        if matches!(self.state, State::PreparingRebalance(_)) {
            self.maybe_complete_join(step);
        }
    }

    pub(crate) fn on_disconnected(
        &mut self,
        step: &mut Step<'_>,
        id: &str,
        disconnect: Disconnect,
    ) {
        let Some(member) = self.members.get_mut(id) else { return };
        let is_static = member.instance_id.is_some();
        if let Some(at) = member.session.on_disconnected(step.now.monotonic, disconnect, is_static)
        {
            step.out.timers.arm(at, Timer::Session(self.id.clone(), member.id.clone()));
        }
    }

    /// Handles a session timer.
    pub(crate) fn on_session_timer(
        &mut self,
        step: &mut Step<'_>,
        id: &MemberId,
        entry: MonotonicMs,
    ) {
        let now = step.now.monotonic;
        let others = members_after(&self.members, id);
        let others = others.map(|other| (&other.session, other.awaiting_join.is_some()));
        let others = self
            .members
            .get(id)
            .map_or(OtherMembers::Silent, |member| member.session.compare(now, others));
        let session = match (self.members.get_mut(id), self.pending_members.get_mut(id)) {
            (Some(member), _) => &mut member.session,
            (None, Some(pending)) => &mut pending.session,
            (None, None) => return,
        };
        match session.on_timer(entry, now, others) {
            SessionTimer::Stale => return,
            SessionTimer::Rearm(at) => {
                step.out.timers.arm(at, Timer::Session(self.id.clone(), id.clone()));
                return;
            }
            SessionTimer::Expired => {}
        }
        let is_early = session.is_shortened();
        if self.members.get(id).is_some_and(|member| member.satisfies_session()) {
            return;
        }
        if !self.remove_member(step, id) {
            self.after_pending_removal(step);
            return;
        }
        step.event(GroupEvent::MemberExpired {
            group: self.id.clone(),
            member: id.clone(),
            is_early,
        });
        let reason = format!("member {id} timed out");
        self.after_removal(step, RebalanceCause::Expired, &reason);
    }
}
