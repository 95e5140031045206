//! DescribeUserScramCredentials (API 50; KIP-554). varve stores no SCRAM credentials, so no user
//! has any.

use std::collections::HashMap;
use std::sync::Arc;

use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::describe_user_scram_credentials::{
    DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse,
    DescribeUserScramCredentialsResult,
};

use crate::broker::Broker;
use crate::handlers::message::message;
use crate::handlers::{HandledBy, Handler, RequestContext};
use crate::security::{Access, Operation, Resource};

impl Handler for DescribeUserScramCredentialsRequest {
    const HANDLED_BY: HandledBy = HandledBy::AnyBroker;

    fn accesses(&self) -> impl Iterator<Item = Access<'_>> {
        Operation::Describe.on([Resource::Cluster])
    }

    async fn handle(self, _broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        let mut counts: HashMap<&str, usize> = HashMap::new();
        let users = self.users.unwrap_or_default();
        for user in &users {
            *counts.entry(&user.name).or_default() += 1;
        }
        // The response contains each user once, at its first position in the request.
        let once =
            users.iter().filter_map(|user| Some((&user.name, counts.remove(user.name.as_str())?)));
        let results = once.map(|(user, count)| {
            let (code, text) = match count {
                1 => (
                    ErrorCode::ResourceNotFound,
                    format!("Attempt to describe a user credential that does not exist: {user}"),
                ),
                _ => (
                    ErrorCode::DuplicateResource,
                    format!(
                        "Cannot describe SCRAM credentials for the same user twice in a single \
                         request: {user}"
                    ),
                ),
            };
            DescribeUserScramCredentialsResult {
                user: user.clone(),
                error_code: code.code(),
                error_message: message(&text),
                ..DescribeUserScramCredentialsResult::default()
            }
        });
        let results: Vec<_> = results.collect();
        context.note_codes(results.iter().map(|result| result.error_code));
        DescribeUserScramCredentialsResponse {
            results,
            ..DescribeUserScramCredentialsResponse::default()
        }
    }
}
