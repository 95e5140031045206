//! The mirror topics of a varve cluster.

use futures_util::future::join_all;
use varve_protocol::messages::describe_mirrors::MirrorDescription;
use varve_protocol::messages::manage_mirrors::MirrorFinding;
use varve_protocol::messages::{DescribeMirrorsRequest, ManageMirrorsRequest};

use super::Admin;
use super::call::{ResponseOutcome, again_or, check};
use crate::error::{AdminError, ErrorContext};
use crate::net::Target;

impl Admin {
    /// Checks, starts, pauses or resumes mirrors, through this broker or the controller. A change is
    /// durable on return, for each topic that has no error among the findings.
    ///
    /// # Errors
    /// The broker cannot reach the source or the controller, or rejects the whole request. Apache
    /// Kafka does not have this request.
    pub async fn manage_mirrors(
        &self,
        broker: Option<i32>,
        request: &ManageMirrorsRequest,
    ) -> Result<Vec<MirrorFinding>, AdminError> {
        const WHAT: &str = "managing mirrors";
        let target = broker.map_or(Target::Controller, Target::Broker);
        self.call(
            WHAT,
            target,
            |_version| request.clone(),
            |response, _| {
                let context = ErrorContext { broker, ..Default::default() };
                match check(WHAT, response.error_code, response.error_message.as_deref(), context) {
                    Ok(()) => Ok(ResponseOutcome::Done(response.findings)),
                    Err(error) => again_or(error, response.error_code),
                }
            },
        )
        .await
    }

    /// All mirrors, sorted by name. A partition has no progress if its leader does not respond.
    ///
    /// # Errors
    /// No broker responds, or the user may not describe the cluster.
    pub async fn describe_mirrors(&self) -> Result<Vec<MirrorDescription>, AdminError> {
        let brokers = self.describe_cluster().await?.brokers;
        let mut mirrors = self.mirrors_at(Target::Any).await?;
        let asking = brokers.iter().map(|broker| self.mirrors_at(Target::Broker(broker.id)));
        for reported in join_all(asking).await.into_iter().flatten().flatten() {
            let Ok(index) = mirrors.binary_search_by(|mirror| mirror.name.cmp(&reported.name))
            else {
                continue;
            };
            for (known, partition) in mirrors[index].partitions.iter_mut().zip(reported.partitions)
            {
                if partition.progress.is_some() {
                    *known = partition;
                }
            }
        }
        Ok(mirrors)
    }

    async fn mirrors_at(&self, target: Target<'_>) -> Result<Vec<MirrorDescription>, AdminError> {
        const WHAT: &str = "describing mirrors";
        self.call(
            WHAT,
            target,
            |_version| DescribeMirrorsRequest {},
            |response, _| {
                let message = response.error_message.as_deref();
                check(WHAT, response.error_code, message, ErrorContext::default())?;
                Ok(ResponseOutcome::Done(response.mirrors))
            },
        )
        .await
    }
}
