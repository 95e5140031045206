//! ConsumerGroupHeartbeat and ShareGroupHeartbeat.

use varve_protocol::error_code::ErrorCode;
use varve_sabotage::{self as sabotage, Sabotage};

use super::group::ModernGroup;
use super::member::{MemberState, Partitions};
use super::records::{MemberValue, ModernKey, RegexValue};
use super::request::{LEAVE, MatchedRegex, MemberHeartbeat, RESTART};
use crate::groups::effect::{HeartbeatResponse, RebalanceCause, Response};
use crate::groups::ids::MemberId;
use crate::groups::names::GroupType;
use crate::groups::step::Step;
use crate::state_machine::Token;

/// The interval of an idle member that is near, on a broker with few members.
const IDLE_INTERVAL_MS_MIN: i64 = 400;
/// The interval grows, so that a broker receives this many heartbeats a second from idle members.
const HEARTBEATS_PER_SECOND: usize = 1_000;
/// A member in a rebalance sends this many times as often.
const REBALANCE_FACTOR: i64 = 4;
/// An expression is matched again after new topics, but at most this often. Changed ACLs take the
/// longer time.
const MATCH_INTERVAL_MS: std::ops::Range<i64> = 1_000..600_000;

impl ModernGroup {
    pub(crate) fn on_heartbeat(
        &mut self,
        step: &mut Step<'_>,
        beat: MemberHeartbeat,
        token: Token,
    ) {
        let id = MemberId::from(beat.member_id.as_str());
        let response = match self.check_heartbeat(step, &beat) {
            Err(rejection) => return step.respond(token, Response::Heartbeat(rejection)),
            Ok(()) if beat.epoch < 0 => self.leave(step, &id, beat.epoch),
            Ok(()) => self.stay(step, &id, beat),
        };
        let key = ModernKey::Assignment(id);
        match sabotage::is_on(Sabotage::AssignBeforeStoring) {
            true => step.respond(token, Response::Heartbeat(response)),
            false => self.unwritten.respond_after(
                Some(&key),
                step.out,
                token,
                Response::Heartbeat(response),
            ),
        }
    }

    fn check_heartbeat(
        &self,
        step: &Step<'_>,
        beat: &MemberHeartbeat,
    ) -> Result<(), HeartbeatResponse> {
        let id = beat.member_id.as_str();
        let instance_id = beat.instance_id.as_deref();
        if self.is_converting {
            return Err(ErrorCode::CoordinatorLoadInProgress.into());
        }
        if beat.epoch == 0 {
            return match self.find(id, instance_id) {
                None if self.members.len() >= step.settings.members_max => {
                    Err(ErrorCode::GroupMaxSizeReached.into())
                }
                Some(other) if *other.id != *id => {
                    let has_left = other.epoch == RESTART || other.is_classic();
                    let is_free = has_left && !self.members.contains_key(id);
                    if is_free { Ok(()) } else { Err(ErrorCode::UnreleasedInstanceId.into()) }
                }
                _ => Ok(()),
            };
        }
        let member = self.validate_member(id, instance_id)?;
        if member.is_classic() {
            return Err(ErrorCode::UnknownMemberId.into());
        }
        // After a lost response, a member reads nothing that it was not given.
        let reads_only_its_own = match &beat.owned {
            Some(owned) => owned.iter().all(|partition| member.epoch_of(partition).is_some()),
            None => self.group_type == GroupType::Share,
        };
        let is_repeated =
            beat.epoch == member.previous_epoch && member.epoch != RESTART && reads_only_its_own;
        if beat.epoch < 0 || beat.epoch == member.epoch || is_repeated {
            return Ok(());
        }
        let message = format!(
            "The member has the epoch {}, not {}. It must abandon all its partitions and rejoin.",
            member.epoch, beat.epoch
        );
        Err(HeartbeatResponse::rejected(ErrorCode::FencedMemberEpoch, message))
    }

    fn leave(&mut self, step: &mut Step<'_>, id: &MemberId, epoch: i32) -> HeartbeatResponse {
        if epoch == LEAVE {
            self.remove_member(step, id, RebalanceCause::Left);
        } else {
            // Its partitions wait for the next process with this instance ID.
            let member = self.members.get_mut(id).expect("it was checked");
            member.release_revoked(&mut self.held);
            member.assigned.values_mut().for_each(|since| *since = 0);
            member.epoch = RESTART;
            member.state = MemberState::Stable;
            member.due_at = None;
            self.unwritten.add(ModernKey::Assignment(id.clone()));
        }
        HeartbeatResponse { member_epoch: epoch, ..ErrorCode::None.into() }
    }

    fn stay(
        &mut self,
        step: &mut Step<'_>,
        id: &MemberId,
        mut beat: MemberHeartbeat,
    ) -> HeartbeatResponse {
        let is_full = beat.is_full();
        let known_epoch = beat.epoch;
        let connection = beat.connection;
        let setup_ms = beat.setup_ms;
        let is_new = known_epoch == 0 && self.admit_member(id, beat.instance_id.as_deref());
        let member = &self.members[id];
        let is_behind = known_epoch != member.epoch;
        let is_late_join =
            known_epoch == 0 && member.epoch > 0 && member.session.has_newer_connection(connection);
        let owned: Option<Partitions> = beat.owned.take();
        let regex = beat.regex.clone().filter(|regex| !regex.text.is_empty());
        // A member sends a new subscription only once, so a late join must not undo it.
        let has_changed = !is_late_join
            && updated(&self.members[id].metadata, beat)
                .is_some_and(|new| self.update_member(id, new));
        let has_new_matches =
            !is_late_join && regex.is_some_and(|regex| self.store_matches(step, regex));
        if is_new {
            self.raise_epoch(step, RebalanceCause::Joined, format!("member {id} joined"));
        } else if has_changed || has_new_matches {
            self.raise_epoch(
                step,
                RebalanceCause::JoinedAgain,
                format!("member {id} changed its subscription"),
            );
        }
        self.update_target(step);
        // A heartbeat of the previous epoch may be late, and so may a join on an older connection.
        // Neither shows what the member reads now.

        let is_repeated = is_late_join || (is_behind && known_epoch > 0);
        let is_reassigned = !is_repeated && self.reconcile(step, id, known_epoch, owned.as_ref());
        self.renew_session(step, id);
        let least_ms =
            self.members[id].session.interval_ms_min(step.now.monotonic, connection, setup_ms);
        let idle_ms = self.idle_interval_ms(step, least_ms);
        let stale_regex = self.take_stale_regex(step, id);
        let member = self.members.get_mut(id).expect("it was checked");
        // The member may not have read the last response, if that used another connection.
        let has_other_connection = !member.session.has_connection(connection);
        if !is_late_join {
            member.session.on_heartbeat(step.now.monotonic, connection, Some(idle_ms));
        }
        let is_idle = member.is_settled(self.epoch) && stale_regex.is_none();
        let busy_ms = (idle_ms / REBALANCE_FACTOR).max(least_ms).min(idle_ms);
        let interval_ms = if is_idle { idle_ms } else { busy_ms };
        let must_send = is_full || is_reassigned || is_behind || has_other_connection;
        HeartbeatResponse {
            member_epoch: member.epoch,
            interval_ms: interval_ms.try_into().expect("the setting has 32 bits"),
            assignment: must_send.then(|| member.assigned.keys().copied().collect()),
            stale_regex,
            ..ErrorCode::None.into()
        }
    }

    fn idle_interval_ms(&self, step: &Step<'_>, least_ms: i64) -> i64 {
        let longest_ms =
            self.setting(step, ["consumer.heartbeat.interval.ms", "share.heartbeat.interval.ms"]);
        let session_ms =
            self.setting(step, ["consumer.session.timeout.ms", "share.session.timeout.ms"]);
        let longest_ms = longest_ms.min(session_ms / 3);
        let members = step.context.members_here + step.context.members_elsewhere;
        let loaded_ms = (1_000 * members / HEARTBEATS_PER_SECOND) as i64;
        loaded_ms.max(IDLE_INTERVAL_MS_MIN).max(least_ms).min(longest_ms)
    }

    /// Returns a member's expression if it is due. It is due again soon, until its topics arrive.
    fn take_stale_regex(&mut self, step: &Step<'_>, id: &MemberId) -> Option<String> {
        let text = self.members[id].metadata.regex.as_ref()?;
        let regex = self.regexes.get_mut(text)?;
        let has_new_topics = regex.version < step.context.image.topics_created().cast_signed();
        let wait_ms = if has_new_topics { MATCH_INTERVAL_MS.start } else { MATCH_INTERVAL_MS.end };
        ((step.now.wall.0 - regex.matched_at.0).abs() >= wait_ms).then(|| {
            regex.matched_at = step.now.wall;
            regex.version = -1;
            text.clone()
        })
    }

    /// The topics that a result would replace. `None` if it is outdated: its member has left or has
    /// another expression, or a newer result is stored.
    pub(crate) fn replaced_topics(&self, member_id: &str, new: &MatchedRegex) -> Option<&[String]> {
        let text = self.members.get(member_id)?.metadata.regex.as_ref()?;
        let known = self.regexes.get(text)?;
        (*text == new.text && known.version <= new.version).then_some(&known.topics)
    }

    pub(crate) fn on_regex_matched(&mut self, step: &mut Step<'_>, regex: MatchedRegex) {
        if self.store_matches(step, regex) {
            self.raise_epoch(
                step,
                RebalanceCause::TopicsChanged,
                "an expression matches other topics".to_owned(),
            );
        }
    }

    /// Returns whether the topics have changed.
    fn store_matches(
        &mut self,
        step: &Step<'_>,
        MatchedRegex { text, topics, version }: MatchedRegex,
    ) -> bool {
        let has_changed = self.matched_topics(&text) != Some(&topics);
        self.regexes
            .insert(text.clone(), RegexValue { topics, version, matched_at: step.now.wall });
        if has_changed {
            self.unwritten.add(ModernKey::Regex(text));
        }
        has_changed
    }
}

/// The member after this heartbeat. `None` for the usual one that only repeats the member's names.
fn updated(old: &MemberValue, beat: MemberHeartbeat) -> Option<MemberValue> {
    let has_fields = beat.topics.is_some()
        || beat.regex.is_some()
        || beat.rebalance_timeout_ms.is_some()
        || beat.rack.is_some()
        || beat.assignor.is_some();
    let sorted = |mut topics: Vec<String>| {
        topics.sort_unstable();
        topics.dedup();
        topics
    };
    // A join has all that the member wants.
    let kept = if beat.epoch == 0 { &MemberValue::default() } else { old };
    has_fields.then(|| MemberValue {
        instance_id: beat.instance_id.or_else(|| kept.instance_id.clone()),
        rack: beat.rack.or_else(|| kept.rack.clone()),
        client_id: beat.client_id,
        client_host: beat.client_host,
        topics: beat.topics.map_or_else(|| kept.topics.clone(), sorted),
        regex: beat.regex.map_or_else(
            || kept.regex.clone(),
            |regex| Some(regex.text).filter(|text| !text.is_empty()),
        ),
        rebalance_timeout_ms: beat.rebalance_timeout_ms.unwrap_or(kept.rebalance_timeout_ms),
        assignor: beat.assignor.or_else(|| kept.assignor.clone()),
        classic: None,
    })
}
