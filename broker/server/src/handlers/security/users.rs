//! DescribeUserScramCredentials and AlterUserScramCredentials (APIs 50 and 51; KIP-554).

use std::collections::BTreeMap;
use std::sync::Arc;

use varve_controller::{AlterCredentials, CredentialChange};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::alter_user_scram_credentials::{
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse,
    AlterUserScramCredentialsResult,
};
use varve_protocol::messages::describe_user_scram_credentials::{
    CredentialInfo, DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse,
    DescribeUserScramCredentialsResult,
};
use varve_protocol::scram::{Credential, ScramMechanism};
use varve_security::Denial;

use super::items::{ItemResult, finish, rejected, require_other, submit_each};
use crate::broker::Broker;
use crate::handlers::{HandledBy, Handler, RequestContext};

/// Each user once. A user that the request names twice gets an error.
fn once_each<T>(
    items: impl Iterator<Item = (String, ItemResult<T>)>,
) -> BTreeMap<String, ItemResult<T>> {
    let mut users = BTreeMap::new();
    for (user, item) in items {
        let twice = || Denial {
            code: ErrorCode::DuplicateResource,
            message: Some("the request has this user twice".to_owned()),
        };
        users.entry(user).and_modify(|first| *first = Err(twice())).or_insert(item);
    }
    users
}

impl Handler for DescribeUserScramCredentialsRequest {
    const HANDLED_BY: HandledBy = HandledBy::AnyBroker;

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        let image = broker.metadata.load();
        let users = &image.security().users;
        let mut names: Vec<_> = self.users.into_iter().flatten().map(|user| user.name).collect();
        if names.is_empty() {
            names.extend(users.keys().cloned());
        }
        let unknown = || Denial {
            code: ErrorCode::ResourceNotFound,
            message: Some("the user has no credential".to_owned()),
        };
        let found = names.into_iter().map(|name| {
            let user = users.get(&name).ok_or_else(unknown);
            (name, user)
        });
        let results = once_each(found).into_iter().map(|(user, found)| {
            let info = |credential: &Credential| CredentialInfo {
                mechanism: credential.mechanism as i8,
                iterations: credential.iterations,
            };
            let credential_infos =
                found.iter().flat_map(|user| &user.credentials).map(info).collect();
            let (error_code, error_message) = finish(context, found.map(drop), None);
            DescribeUserScramCredentialsResult { user, error_code, error_message, credential_infos }
        });
        DescribeUserScramCredentialsResponse { results: results.collect(), ..Default::default() }
    }
}

impl Handler for AlterUserScramCredentialsRequest {
    const HANDLED_BY: HandledBy = HandledBy::Controller;

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        let mechanism = |code| {
            ScramMechanism::from_code(code).ok_or(Denial::from(ErrorCode::UnsupportedSaslMechanism))
        };
        let deletions = self.deletions.into_iter().map(|deletion| {
            let mechanism =
                require_other(context, &deletion.name).and_then(|()| mechanism(deletion.mechanism));
            (deletion.name, mechanism.map(CredentialChange::Delete))
        });
        let upsertions = self.upsertions.into_iter().map(|upsertion| {
            let credential = |mechanism| {
                Credential::new(
                    mechanism,
                    upsertion.salt,
                    upsertion.iterations,
                    &upsertion.salted_password,
                )
            };
            (
                upsertion.name,
                mechanism(upsertion.mechanism).map(credential).map(CredentialChange::Set),
            )
        });
        let mut described = Vec::new();
        let mut changes = Vec::new();
        for (user, change) in once_each(deletions.chain(upsertions)) {
            let text = change.as_ref().ok().map(|change| match change {
                CredentialChange::Set(credential) => {
                    format!("set the password of {user} for {}", credential.mechanism.name())
                }
                CredentialChange::Delete(mechanism) => {
                    format!("deleted the password of {user} for {}", mechanism.name())
                }
            });
            changes.push(change.map(|change| (user.clone(), change)));
            described.push((user, text));
        }
        let outcomes = submit_each(broker, context, changes, AlterCredentials).await;
        let results = described.into_iter().zip(outcomes).map(|((user, change), outcome)| {
            let (error_code, error_message) =
                finish(context, outcome.and_then(|result| result.map_err(rejected)), change);
            AlterUserScramCredentialsResult { user, error_code, error_message }
        });
        AlterUserScramCredentialsResponse { results: results.collect(), ..Default::default() }
    }
}
