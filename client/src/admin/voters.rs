//! The voters of the metadata quorum.

use super::Admin;
use super::call::{ResponseOutcome, check, is_target_unavailable};
use crate::error::{AdminError, ErrorContext};
use crate::net::Target;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::{AddRaftVoterRequest, RemoveRaftVoterRequest};

impl Admin {
    /// Adds a broker to the voters of the metadata quorum. The change is durable on return.
    /// `allow_even` permits an even number of voters, as a step to the next odd one. A varve
    /// cluster accepts a broker that is a voter already.
    ///
    /// # Errors
    /// The broker is not registered, is fenced or lags behind; the
    /// number of voters would be even; or too few voters are alive.
    pub async fn add_voter(&self, broker: i32, allow_even: bool) -> Result<(), AdminError> {
        const WHAT: &str = "adding a voter";
        let timeout_ms = self.client.cluster().timeout_ms();
        self.call(
            WHAT,
            Target::Controller,
            |_version| AddRaftVoterRequest {
                cluster_id: None,
                timeout_ms,
                voter_id: broker,
                allow_even,
                ..AddRaftVoterRequest::default()
            },
            |response, attempt| {
                let message = response.error_message.as_deref();
                let result = check(WHAT, response.error_code, message, ErrorContext::default());
                let result = attempt.change_result(result, ErrorCode::DuplicateVoter);
                outcome(response.error_code, result)
            },
        )
        .await
    }

    /// Takes a broker's vote in the metadata quorum; it goes on getting the metadata. Durable on
    /// return.
    ///
    /// # Errors
    /// As [`Self::add_voter`].
    pub async fn remove_voter(&self, broker: i32, allow_even: bool) -> Result<(), AdminError> {
        const WHAT: &str = "removing a voter";
        self.call(
            WHAT,
            Target::Controller,
            |_version| RemoveRaftVoterRequest {
                cluster_id: None,
                voter_id: broker,
                allow_even,
                ..RemoveRaftVoterRequest::default()
            },
            |response, attempt| {
                let message = response.error_message.as_deref();
                let result = check(WHAT, response.error_code, message, ErrorContext::default());
                let result = attempt.change_result(result, ErrorCode::VoterNotFound);
                outcome(response.error_code, result)
            },
        )
        .await
    }
}

fn outcome(code: i16, result: Result<(), AdminError>) -> Result<ResponseOutcome<()>, AdminError> {
    match result {
        // A controller transfers its leadership before it is removed from the voters.
        Err(error) if is_target_unavailable(code) => Ok(ResponseOutcome::Retry(error)),
        result => result.map(ResponseOutcome::Done),
    }
}
