//! JoinGroup, SyncGroup, Heartbeat and LeaveGroup.

use std::collections::BTreeSet;

use bytes::Bytes;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::vocabulary::Now;

use super::super::classic::join::Join;
use super::super::classic::member::Protocol;
use super::super::classic::membership::{Heartbeat, LeavingMember};
use super::super::classic::sync::Sync;
use super::super::effect::{JoinResponse, Response, SyncResponse};
use super::super::group::Group;
use super::super::ids::GroupId;
use super::super::session::Disconnect;
use super::super::settings::TEXT_BYTES_MAX;
use super::Coordinator;
use crate::state_machine::{Phase, Token};

impl Coordinator {
    pub fn on_join(&mut self, now: Now, mut join: Join, token: Token) {
        let accepted = self.require_usable(&join.group_id).and_then(|()| self.validate_join(&join));
        if accepted.is_ok() && join.member_id.is_empty() {
            self.fence_absent_outdated(now, &join.group_id);
        }
        let reserved = match accepted.and_then(|()| self.reserve_for_join(&join)) {
            Ok(reserved) => reserved,
            Err(error) => {
                let response = JoinResponse::error(error, &join.member_id);
                return self.out.respond(token, Response::Join(response));
            }
        };
        own_protocols(&mut join.protocols);
        let id: GroupId = join.group_id.as_str().into();
        match self.group_or_new(&id, &join.owner, now).modern() {
            Some(_) => self.with_modern(now, &id, |group, step| group.on_join(step, join, token)),
            None => self.with_classic(now, &id, |group, step| group.on_join(step, join, token)),
        };
        self.on_added(&id, reserved);
    }

    fn is_modern(&self, id: &str) -> bool {
        self.groups.get(id).and_then(Group::modern).is_some()
    }

    fn validate_join(&self, join: &Join) -> Result<(), ErrorCode> {
        if join.group_id.is_empty() || join.group_id.len() > TEXT_BYTES_MAX {
            return Err(ErrorCode::InvalidGroupId);
        }
        let mut texts = vec![join.client_id.as_str(), &join.protocol_type, &join.client_host];
        texts.extend(join.instance_id.as_deref());
        texts.extend(join.protocols.iter().map(|protocol| protocol.name.as_str()));
        if texts.iter().any(|text| text.len() > TEXT_BYTES_MAX) {
            return Err(ErrorCode::InvalidRequest);
        }
        let min = self.context.settings.session_timeout_ms_min;
        let max = self.context.settings.session_timeout_ms_max;
        if !(min..=max).contains(&join.session_timeout_ms) {
            return Err(ErrorCode::InvalidSessionTimeout);
        }
        let bytes: usize = join.protocols.iter().map(|known| known.metadata.len()).sum();
        if bytes > self.context.settings.member_metadata_bytes_max {
            return Err(ErrorCode::InvalidRequest);
        }
        let may_exist = join.member_id.is_empty() || self.groups.contains_key(&*join.group_id);
        if may_exist { Ok(()) } else { Err(ErrorCode::UnknownMemberId) }
    }

    pub fn on_sync(&mut self, now: Now, sync: Sync, token: Token) {
        let rejection = if sync.group_id.is_empty() {
            Some(ErrorCode::InvalidGroupId)
        } else {
            self.require_usable(&sync.group_id).and_then(|()| self.check_sync(&sync)).err()
        };
        if rejection.is_none() {
            self.commit_starts_before_assignment(now, &sync);
        }
        let id = sync.group_id.clone();
        let handled = match rejection {
            Some(_) => None,
            None if self.is_modern(&id) => {
                self.with_modern(now, &id, |modern, step| modern.on_sync(step, &sync, token))
            }
            None => self.with_classic(now, &id, |classic, step| classic.on_sync(step, sync, token)),
        };
        if handled.is_none() {
            let error = rejection.unwrap_or(ErrorCode::UnknownMemberId);
            self.out.respond(token, Response::Sync(SyncResponse::error(error)));
        }
    }

    /// Heartbeat. Returns no error while the log is being loaded, so that members stay in their
    /// groups when the coordinator moves or restarts.
    pub fn on_heartbeat(&mut self, now: Now, beat: &Heartbeat<'_>) -> ErrorCode {
        if beat.group_id.is_empty() {
            return ErrorCode::InvalidGroupId;
        }
        if self.phase == Phase::Loading {
            return ErrorCode::None;
        }
        if let Err(error) = self.require_usable(beat.group_id) {
            return error;
        }
        self.fence_if_outdated(now, beat);
        self.with_classic(now, beat.group_id, |group, step| group.on_heartbeat(step, beat))
            .or_else(|| {
                self.with_modern(now, beat.group_id, |group, step| {
                    group.on_classic_heartbeat(step, beat)
                })
            })
            .unwrap_or(ErrorCode::UnknownMemberId)
    }

    /// A connection that has carried heartbeats of this member has closed.
    pub fn on_disconnected(
        &mut self,
        now: Now,
        group_id: &str,
        member_id: &str,
        disconnect: Disconnect,
    ) {
        self.with_classic(now, group_id, |classic, step| {
            classic.on_disconnected(step, member_id, disconnect)
        });
        self.with_modern(now, group_id, |modern, step| {
            modern.on_disconnected(step, member_id, disconnect)
        });
    }

    /// LeaveGroup: one result for each member.
    ///
    /// # Errors
    /// What concerns the whole request.
    pub fn on_leave(
        &mut self,
        now: Now,
        group_id: &str,
        leaving: &[LeavingMember],
    ) -> Result<Vec<ErrorCode>, ErrorCode> {
        if group_id.is_empty() {
            return Err(ErrorCode::InvalidGroupId);
        }
        self.require_usable(group_id)?;
        self.with_classic(now, group_id, |group, step| Ok(group.on_leave(step, leaving)))
            .or_else(|| {
                self.with_modern(now, group_id, |group, step| group.on_leave(step, leaving))
            })
            .unwrap_or_else(|| Ok(vec![ErrorCode::UnknownMemberId; leaving.len()]))
    }
}

/// Removes protocols with duplicate names, and copies the metadata out of the request's frame,
/// which would otherwise stay in memory as long as the member.
fn own_protocols(protocols: &mut Vec<Protocol>) {
    let mut seen = BTreeSet::new();
    protocols.retain(|protocol| seen.insert(protocol.name.clone()));
    for protocol in protocols {
        protocol.metadata = Bytes::copy_from_slice(&protocol.metadata);
    }
}
