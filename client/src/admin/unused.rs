//! The groups and transactional IDs that one owner has left. Apache Kafka does not have these calls.

use std::time::Duration;

use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::DeleteUnusedRequest;

use super::call::{ResponseOutcome, again_or, check};
use super::{Admin, PerSubject};
use crate::error::{AdminError, ErrorContext};
use crate::net::Target;

/// Keeps a request with the longest names below the limits of a small broker.
const NAMES_MAX: usize = 64;

/// What an [`UnusedFilter`] selects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnusedKind {
    /// Groups with their offsets, if they have no members, or only static ones that are gone.
    Groups,
    /// Transactional IDs without an open transaction.
    TransactionalIds,
}

/// Selects what one owner no longer uses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnusedFilter {
    /// Groups or transactional IDs.
    pub kind: UnusedKind,
    /// A principal such as `User:ann`, or the address of clients without a login.
    pub owner: String,
    /// What was used within this time is not selected.
    pub idle: Duration,
}

/// An unused group or transactional ID.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct UnusedListing {
    /// The group ID or transactional ID.
    pub name: String,
    /// The broker that coordinates it.
    pub coordinator: i32,
}

impl Admin {
    /// Lists what [`delete_unused`](Self::delete_unused) can delete, ordered by the coordinator.
    ///
    /// # Errors
    /// A broker's rejection, or a failed request. A broker that fails during the call fails it too,
    /// because the list would lack what that broker coordinated.
    pub async fn list_unused(
        &self,
        filter: &UnusedFilter,
    ) -> Result<Vec<UnusedListing>, AdminError> {
        const WHAT: &str = "listing what an owner has left";
        let mut unused = Vec::new();
        for broker in self.describe_cluster().await?.brokers {
            let request = |_version| filter.request();
            let listed = self
                .call(WHAT, Target::Broker(broker.id), request, |response, _| {
                    let context = ErrorContext { broker: Some(broker.id), ..Default::default() };
                    let message = response.error_message.as_deref();
                    match check(WHAT, response.error_code, message, context) {
                        Ok(()) => Ok(ResponseOutcome::Done(response.results)),
                        Err(error) => again_or(error, response.error_code),
                    }
                })
                .await?;
            let names = listed.into_iter().map(|result| result.name);
            unused.extend(names.map(|name| UnusedListing { name, coordinator: broker.id }));
        }
        Ok(unused)
    }

    /// Deletes those of `listed` that the filter still selects.
    ///
    /// # Errors
    /// The call as a whole; each name's own rejection is in the result.
    pub async fn delete_unused(
        &self,
        filter: &UnusedFilter,
        listed: &[UnusedListing],
    ) -> Result<PerSubject<String, ()>, AdminError> {
        let mut results = Vec::with_capacity(listed.len());
        let mut rest = listed;
        while let Some(first) = rest.first() {
            let same = rest.iter().take_while(|next| next.coordinator == first.coordinator);
            let names: Vec<_> = same.take(NAMES_MAX).map(|next| next.name.clone()).collect();
            rest = &rest[names.len()..];
            results.extend(self.delete_unused_at(first.coordinator, filter, &names).await?);
        }
        Ok(results)
    }

    async fn delete_unused_at(
        &self,
        broker: i32,
        filter: &UnusedFilter,
        names: &[String],
    ) -> Result<PerSubject<String, ()>, AdminError> {
        const WHAT: &str = "deleting what an owner has left";
        let done = match filter.kind {
            UnusedKind::Groups => ErrorCode::GroupIdNotFound,
            UnusedKind::TransactionalIds => ErrorCode::TransactionalIdNotFound,
        };
        let request = |_version| DeleteUnusedRequest {
            deletes: true,
            names: names.to_vec(),
            ..filter.request()
        };
        self.call(WHAT, Target::Broker(broker), request, |response, attempt| {
            let context = || ErrorContext { broker: Some(broker), ..Default::default() };
            check(WHAT, response.error_code, response.error_message.as_deref(), context())?;
            let results = response.results.into_iter().map(|result| {
                let message = result.error_message.as_deref();
                let checked = check(WHAT, result.error_code, message, context());
                (result.name, attempt.change_result(checked, done))
            });
            Ok(ResponseOutcome::Done(results.collect()))
        })
        .await
    }
}

impl UnusedFilter {
    fn request(&self) -> DeleteUnusedRequest {
        DeleteUnusedRequest {
            is_transactional: self.kind == UnusedKind::TransactionalIds,
            owner: self.owner.clone(),
            idle_ms: i64::try_from(self.idle.as_millis()).unwrap_or(i64::MAX),
            ..Default::default()
        }
    }
}
