//! The mirror topics of a varve cluster.

use std::time::Duration;

use futures_util::future::join_all;
use varve_protocol::messages::{
    DescribeMirrorsRequest, DescribeMirrorsResponse, ManageMirrorsRequest, ManageMirrorsResponse,
};

use super::Admin;
use super::call::{ResponseOutcome, again_or, check};
use crate::error::{AdminError, ErrorContext};
use crate::net::Target;

/// A broker that has just died is still listed, and must not delay the others for long.
const BROKER_TIMEOUT: Duration = Duration::from_secs(5);

impl Admin {
    /// Checks or changes mirrors, through this broker or the controller. A change is
    /// durable on return, for each topic that has no error among the findings.
    ///
    /// # Errors
    /// The broker cannot reach the source or the controller, or rejects the whole request. Apache
    /// Kafka does not have this request.
    pub async fn manage_mirrors(
        &self,
        broker: Option<i32>,
        request: &ManageMirrorsRequest,
    ) -> Result<ManageMirrorsResponse, AdminError> {
        const WHAT: &str = "managing mirrors";
        let target = broker.map_or(Target::Controller, Target::Broker);
        self.call(
            WHAT,
            target,
            |_version| request.clone(),
            |response, _| {
                let context = ErrorContext { broker, ..Default::default() };
                match check(WHAT, response.error_code, response.error_message.as_deref(), context) {
                    Ok(()) => Ok(ResponseOutcome::Done(response)),
                    Err(error) => again_or(error, response.error_code),
                }
            },
        )
        .await
    }

    /// All mirrors and sources. A partition has no progress if its leader does not respond, and a source
    /// none if the controller does not.
    ///
    /// # Errors
    /// No broker responds, or the user may not describe the cluster.
    pub async fn describe_mirrors(&self) -> Result<DescribeMirrorsResponse, AdminError> {
        let brokers = self.describe_cluster().await?.brokers;
        let asking = brokers.iter().map(|broker| {
            tokio::time::timeout(BROKER_TIMEOUT, self.mirrors_at(Target::Broker(broker.id)))
        });
        let mut responses: Vec<_> =
            join_all(asking).await.into_iter().flatten().flatten().collect();
        // Some brokers may not have applied the last change yet.
        responses.sort_by_key(|response| response.applied_index);
        let mut all = match responses.pop() {
            Some(newest) => newest,
            None => self.mirrors_at(Target::Any).await?,
        };
        responses.into_iter().for_each(|response| merge(&mut all, response));
        Ok(all)
    }

    async fn mirrors_at(&self, target: Target<'_>) -> Result<DescribeMirrorsResponse, AdminError> {
        const WHAT: &str = "describing mirrors";
        self.call(
            WHAT,
            target,
            |_version| DescribeMirrorsRequest::default(),
            |response, _| {
                let message = response.error_message.as_deref();
                check(WHAT, response.error_code, message, ErrorContext::default())?;
                Ok(ResponseOutcome::Done(response))
            },
        )
        .await
    }
}

/// Adds what only one broker has.
fn merge(all: &mut DescribeMirrorsResponse, reported: DescribeMirrorsResponse) {
    for mirror in reported.mirrors {
        let found = all.mirrors.binary_search_by(|known| known.name.cmp(&mirror.name));
        let Some(known) = found.ok().map(|index| &mut all.mirrors[index]) else { continue };
        if known.topic_id != mirror.topic_id || known.source.promotion != mirror.source.promotion {
            continue;
        }
        for (known, partition) in known.partitions.iter_mut().zip(mirror.partitions) {
            known.progress = known.progress.take().or(partition.progress);
        }
    }
    for source in reported.sources.into_iter().filter(|source| source.sync.is_some()) {
        if let Some(known) = all.sources.iter_mut().find(|known| known.name == source.name) {
            *known = source;
        }
    }
}
