//! The context of one input, and the queue of its effects.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use varve_metadata::MetadataImage;
use varve_protocol::vocabulary::Now;

use super::effect::{Effect, GroupEvent, JoinResponse, Response, SyncResponse};
use super::pending::Pending;
use super::records::CoordinatorRecord;
use super::settings::GroupSettings;
use super::timer::GroupTimers;
use crate::marker::TransactionMarker;
use crate::state_machine::{AppendId, Token, VerifiedTransaction};

/// The effects, deadlines and pending appends of a coordinator.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    pub(super) effects: VecDeque<Effect>,
    pub(super) timers: GroupTimers,
    /// Invariant: keys are below `next_append`; they leave in order.
    pub(super) appends: BTreeMap<AppendId, Pending>,
    next_append: u64,
}

impl Outbox {
    pub(super) fn respond(&mut self, token: Token, response: Response) {
        self.effects.push_back(Effect::Response { token, response });
    }
}

/// What all groups of a coordinator depend on.
#[derive(Debug, Default)]
pub(crate) struct Context {
    pub(super) settings: Arc<GroupSettings>,
    pub(super) image: Arc<MetadataImage>,
    /// Changes with the image.
    pub(super) image_number: u64,
    /// The members of modern groups in this coordinator, and in the broker's other ones.
    pub(super) members_here: usize,
    pub(super) members_elsewhere: usize,
}

/// The context in which one input is handled.
pub(crate) struct Step<'a> {
    pub(super) now: Now,
    pub(super) settings: &'a GroupSettings,
    pub(super) context: &'a Context,
    pub(super) out: &'a mut Outbox,
}

impl Step<'_> {
    pub(super) fn join(&mut self, token: Token, response: JoinResponse) {
        self.respond(token, Response::Join(response));
    }

    pub(super) fn sync(&mut self, token: Token, response: SyncResponse) {
        self.respond(token, Response::Sync(response));
    }

    pub(super) fn respond(&mut self, token: Token, response: Response) {
        self.out.respond(token, response);
    }

    pub(super) fn event(&mut self, event: GroupEvent) {
        self.out.effects.push_back(Effect::Event(event));
    }

    /// Requests an append. `pending` is what to do when it completes.
    pub(super) fn append(&mut self, pending: Pending, records: Vec<CoordinatorRecord>) -> AppendId {
        assert!(!records.is_empty(), "an append carries records");
        let id = self.begin_append(pending);
        self.out.effects.push_back(Effect::Append { id, records });
        id
    }

    pub(super) fn append_in_transaction(
        &mut self,
        pending: Pending,
        transaction: VerifiedTransaction,
        records: Vec<CoordinatorRecord>,
    ) {
        assert!(!records.is_empty(), "an append carries records");
        let id = self.begin_append(pending);
        self.out.effects.push_back(Effect::AppendInTransaction { id, transaction, records });
    }

    pub(super) fn append_marker(&mut self, marker: TransactionMarker, token: Token) {
        let id = self.begin_append(Pending::Marker { marker, token });
        self.out.effects.push_back(Effect::AppendMarker { id, marker });
    }

    fn begin_append(&mut self, pending: Pending) -> AppendId {
        let id = AppendId(self.out.next_append);
        self.out.next_append += 1;
        self.out.appends.insert(id, pending);
        id
    }
}
