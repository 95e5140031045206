//! Takes back an operation in the history of a varve cluster.

use varve_protocol::history::OperationId;
use varve_protocol::messages::UndoOperationRequest;

use super::Admin;
use super::call::{ResponseOutcome, again_or, check};
use crate::error::{AdminError, ErrorContext};
use crate::net::Target;

/// What [`Admin::undo`] takes back, and how.
#[derive(Debug, Clone, PartialEq)]
#[must_use]
pub struct Undo(UndoOperationRequest);

/// The result of [`Admin::undo`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct UndoOutcome {
    /// Whether an earlier request, or an earlier attempt of this one, has undone the operation.
    pub was_undone: bool,
    /// Who may read the returning records, but could not before their removal. See [`Undo::accept_readers`].
    pub new_readers: Vec<String>,
}

impl Undo {
    /// An operation that [`Admin::history`] lists.
    pub fn of(id: OperationId) -> Self {
        Self(UndoOperationRequest { id, ..UndoOperationRequest::default() })
    }

    /// Gives a deleted topic another name.
    pub fn topic_name(self, name: &str) -> Self {
        Self(UndoOperationRequest { topic_name: Some(name.to_owned()), ..self.0 })
    }

    /// Deletes the topic that has the name of a deleted one, in the same step. That can be undone too.
    pub fn replace_topic(self, replaces_topic: bool) -> Self {
        Self(UndoOperationRequest { replaces_topic, ..self.0 })
    }

    /// Lets these principals gain access to the records. The undo fails if anybody else would.
    pub fn accept_readers(self, accepted_readers: Vec<String>) -> Self {
        Self(UndoOperationRequest { accepted_readers, ..self.0 })
    }

    /// Only checks that the undo would succeed, and returns who would gain access.
    pub fn validate_only(self, validate_only: bool) -> Self {
        Self(UndoOperationRequest { validate_only, ..self.0 })
    }
}

impl Admin {
    /// Takes back an operation completely, or changes nothing. It is durable on return, and can be
    /// repeated.
    ///
    /// # Errors
    /// The broker's rejection with its reason: it is too late, a later change conflicts, or the user
    /// lacks the rights of the operation. Apache Kafka does not have this request.
    pub async fn undo(&self, undo: &Undo) -> Result<UndoOutcome, AdminError> {
        const WHAT: &str = "undoing the operation";
        self.call(
            WHAT,
            Target::Controller,
            |_version| undo.0.clone(),
            |response, _| {
                let code = response.error_code;
                match check(WHAT, code, response.error_message.as_deref(), ErrorContext::default())
                {
                    Ok(()) => Ok(ResponseOutcome::Done(UndoOutcome {
                        was_undone: response.was_undone,
                        new_readers: response.new_readers,
                    })),
                    Err(error) => again_or(error, code),
                }
            },
        )
        .await
    }
}
