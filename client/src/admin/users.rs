//! Users with passwords (KIP-554), and varve's roles.

use super::Admin;
use super::call::{ResponseOutcome, check, first_failure};
use crate::error::{AdminError, ErrorContext};
use crate::net::Target;
use varve_protocol::codec::Secret;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::alter_user_scram_credentials::{
    ScramCredentialDeletion, ScramCredentialUpsertion,
};
use varve_protocol::messages::describe_security::{AclMode, DescribedDenial, RoleMember};
use varve_protocol::messages::{
    AlterRoleRequest, AlterUserScramCredentialsRequest, DescribeSecurityRequest,
    DescribeUserScramCredentialsRequest,
};
use varve_protocol::scram::ScramMechanism;

/// A user with a password.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct UserDescription {
    /// Without `User:`.
    pub name: String,
    /// The names of the SCRAM mechanisms for which it has a password.
    pub mechanisms: Vec<&'static str>,
}

/// What decides about access at one varve broker, besides the ACLs.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct SecurityDescription {
    /// How this broker applies ACLs.
    pub acl_mode: AclMode,
    /// The principals that the file of this broker allows everything.
    pub super_users: Vec<String>,
    /// The members of all roles.
    pub members: Vec<RoleMember>,
    /// The latest denials and failed logins at this broker.
    pub denials: Vec<DescribedDenial>,
}

impl Admin {
    /// The users that have a password, by name.
    ///
    /// # Errors
    /// The broker's rejection, or a failed request.
    pub async fn list_users(&self) -> Result<Vec<UserDescription>, AdminError> {
        const WHAT: &str = "listing users";
        let request = |_| DescribeUserScramCredentialsRequest { users: None };
        self.call(WHAT, Target::Any, request, |response, _| {
            check(
                WHAT,
                response.error_code,
                response.error_message.as_deref(),
                ErrorContext::default(),
            )?;
            let users = response.results.into_iter().map(|user| {
                let mechanisms = user
                    .credential_infos
                    .iter()
                    .filter_map(|credential| ScramMechanism::from_code(credential.mechanism));
                UserDescription {
                    name: user.user,
                    mechanisms: mechanisms.map(ScramMechanism::name).collect(),
                }
            });
            let mut users: Vec<_> = users.collect();
            users.sort_by(|left, right| left.name.cmp(&right.name));
            Ok(ResponseOutcome::Done(users))
        })
        .await
    }

    /// Creates a user or changes its password, for both SCRAM mechanisms and, on varve, for PLAIN. Durable on
    /// return. Open connections stay logged in.
    ///
    /// # Errors
    /// The broker's rejection, or a failed request. One mechanism may have the new password then.
    pub async fn set_password(&self, user: &str, password: &Secret) -> Result<(), AdminError> {
        const WHAT: &str = "setting a password";
        // Kafka accepts one change of a user in a request.
        for mechanism in ScramMechanism::ALL {
            let cluster = self.client.cluster();
            let salt = u128::from(cluster.random()) << 64 | u128::from(cluster.random());
            let upsertions =
                vec![ScramCredentialUpsertion::of_password(user, mechanism, password, salt)];
            let request = AlterUserScramCredentialsRequest { upsertions, deletions: Vec::new() };
            self.alter_credentials(WHAT, request).await?;
        }
        Ok(())
    }

    /// Deletes the passwords of a user, if it has any. varve closes its connections. Its ACLs, quotas and roles stay.
    ///
    /// # Errors
    /// The broker's rejection, or a failed request. An administrator of varve cannot delete itself.
    pub async fn delete_user(&self, user: &str) -> Result<(), AdminError> {
        for mechanism in ScramMechanism::ALL {
            let deletions =
                vec![ScramCredentialDeletion { name: user.to_owned(), mechanism: mechanism as i8 }];
            let request = AlterUserScramCredentialsRequest { deletions, upsertions: Vec::new() };
            match self.alter_credentials("deleting a user", request).await {
                Err(error) if error.code() != Some(ErrorCode::ResourceNotFound) => {
                    return Err(error);
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Adds users to a role and removes others, all or none. ACLs name the role as `Group:ROLE`. Durable on return.
    ///
    /// # Errors
    /// The broker's rejection, or a failed request. Apache Kafka does not have this request.
    pub async fn alter_role(
        &self,
        role: &str,
        added: &[String],
        removed: &[String],
    ) -> Result<(), AdminError> {
        const WHAT: &str = "changing a role";
        let request = |_| AlterRoleRequest {
            role: role.to_owned(),
            added: added.to_vec(),
            removed: removed.to_vec(),
        };
        self.call(WHAT, Target::Controller, request, |response, _| {
            first_failure(WHAT, [(response.error_code, &response.error_message)], ())
        })
        .await
    }

    /// Asks one broker, or any.
    ///
    /// # Errors
    /// The broker's rejection, or a failed request. Apache Kafka does not have this request.
    pub async fn describe_security(
        &self,
        broker: Option<i32>,
    ) -> Result<SecurityDescription, AdminError> {
        const WHAT: &str = "describing roles and denials";
        self.call(
            WHAT,
            broker.map_or(Target::Any, Target::Broker),
            |_| DescribeSecurityRequest {},
            |response, _| {
                check(
                    WHAT,
                    response.error_code,
                    response.error_message.as_deref(),
                    ErrorContext::default(),
                )?;
                let acl_mode = response.acl_mode;
                let super_users = response.super_users;
                let members = response.members;
                let denials = response.denials;
                Ok(ResponseOutcome::Done(SecurityDescription {
                    acl_mode,
                    super_users,
                    members,
                    denials,
                }))
            },
        )
        .await
    }

    async fn alter_credentials(
        &self,
        what: &'static str,
        request: AlterUserScramCredentialsRequest,
    ) -> Result<(), AdminError> {
        self.call(
            what,
            Target::Controller,
            |_| request.clone(),
            |response, _| {
                first_failure(
                    what,
                    response
                        .results
                        .iter()
                        .map(|result| (result.error_code, &result.error_message)),
                    (),
                )
            },
        )
        .await
    }
}
