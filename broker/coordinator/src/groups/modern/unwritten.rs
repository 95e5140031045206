//! The changes of a modern group that are not durable yet, and the responses that wait for them.
//!
//! A group has one append at a time, with the present values of all its changed keys. So the log
//! always has a state that the group once had. After a failure, the next append includes those keys.

use std::collections::BTreeSet;

use varve_protocol::error_code::ErrorCode;

use super::records::ModernKey;
use crate::groups::effect::Response;
use crate::groups::step::Outbox;
use crate::state_machine::Token;

#[derive(Debug, Default)]
pub(super) struct Unwritten {
    next: Changes,
    running: Option<Changes>,
}

#[derive(Debug, Default)]
struct Changes {
    keys: BTreeSet<ModernKey>,
    /// The append also deletes the record of the classic group.
    replaces_classic: bool,
    responses: Vec<(Token, Response)>,
}

impl Unwritten {
    pub(super) fn add(&mut self, key: ModernKey) {
        self.next.keys.insert(key);
    }

    pub(super) fn replace_classic(&mut self) {
        self.next.replaces_classic = true;
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &ModernKey> {
        self.next.keys.iter().chain(self.running.iter().flat_map(|write| &write.keys))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.next.keys.is_empty() && self.running.is_none()
    }

    /// Responds once the present value of `key` is durable; without a key, once all values are.
    pub(super) fn respond_after(
        &mut self,
        key: Option<&ModernKey>,
        out: &mut Outbox,
        token: Token,
        response: Response,
    ) {
        let mut newest_first = std::iter::once(&mut self.next).chain(&mut self.running);
        match newest_first
            .find(|write| key.map_or(!write.keys.is_empty(), |key| write.keys.contains(key)))
        {
            Some(changes) => changes.responses.push((token, response)),
            None => out.respond(token, response),
        }
    }

    /// Starts an append, if there are changes and none is running. Returns its keys, and whether it
    /// deletes the classic group.
    pub(super) fn start(&mut self) -> Option<(Vec<ModernKey>, bool)> {
        if self.running.is_some() || self.next.keys.is_empty() {
            return None;
        }
        let running = self.running.insert(std::mem::take(&mut self.next));
        Some((running.keys.iter().cloned().collect(), running.replaces_classic))
    }

    pub(super) fn on_written(&mut self, out: &mut Outbox) {
        for (token, response) in self.running.take().into_iter().flat_map(|write| write.responses) {
            out.respond(token, response);
        }
    }

    /// Fails all waiting responses, and keeps the changes.
    pub(super) fn on_failed(&mut self, out: &mut Outbox, error: ErrorCode) {
        let mut failed = self.running.take().unwrap_or_default();
        self.next.keys.append(&mut failed.keys);
        self.next.replaces_classic |= failed.replaces_classic;
        for (token, response) in failed.responses.into_iter().chain(self.next.responses.drain(..)) {
            out.respond(token, response.failed(error));
        }
    }
}
