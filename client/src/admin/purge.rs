//! The erasure of removed records from a varve cluster.

use varve_protocol::history::OperationId;
use varve_protocol::messages::PurgeRequest;
use varve_protocol::messages::purge::{PrefixEnd, PurgeRemains, PurgeScope};
use varve_protocol::vocabulary::{Offset, PartitionIndex};

use super::Admin;
use super::call::{ResponseOutcome, again_or, check};
use crate::error::{AdminError, ErrorContext};
use crate::net::Target;

/// Which records a purge destroys. It never includes one that clients can read.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum PurgeTarget {
    /// Those of all operations in the history.
    All,
    /// Those of the operation with this ID.
    Operation(u64),
    /// All deleted topics with this name, and what was removed from the topic that has it now.
    Topic(String),
    /// The removed records of a topic below an offset.
    Prefix {
        /// The name of the topic.
        topic: String,
        /// Partitions, each with its offset.
        ends: Vec<(i32, i64)>,
    },
}

/// How far a purge is.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct PurgeState {
    /// What is purged.
    pub target: PurgeTarget,
    /// The operations that could be undone before the purge.
    pub dropped: Vec<u64>,
    /// The brokers that may still have the records.
    pub brokers: Vec<i32>,
    /// Whether the bucket may still have them.
    pub waits_for_bucket: bool,
    /// What the purge leaves. It is known once the purge is complete.
    pub remains: PurgeRemains,
    applied_index: u64,
}

impl PurgeState {
    /// Whether no file of a broker and no object in the bucket has the records, apart from the [remains](Self::remains).
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.brokers.is_empty() && !self.waits_for_bucket
    }
}

impl Admin {
    /// Destroys removed records for good. Returns when the cluster has committed that. The erasure
    /// then continues by itself, and [`refresh_purge`](Self::refresh_purge) shows how far it is.
    ///
    /// # Errors
    /// The broker's rejection, or a failed request. Apache Kafka does not have this request.
    pub async fn purge(&self, target: &PurgeTarget) -> Result<PurgeState, AdminError> {
        self.send_purge(target, false, 0).await
    }

    /// The operations that could no longer be undone after a purge. Changes nothing.
    ///
    /// # Errors
    /// As for [`purge`](Self::purge).
    pub async fn preview_purge(&self, target: &PurgeTarget) -> Result<Vec<u64>, AdminError> {
        Ok(self.send_purge(target, true, 0).await?.dropped)
    }

    /// The present state of a purge. Changes nothing.
    ///
    /// # Errors
    /// As for [`purge`](Self::purge).
    pub async fn refresh_purge(&self, state: &PurgeState) -> Result<PurgeState, AdminError> {
        let present = self.send_purge(&state.target, true, state.applied_index).await?;
        Ok(PurgeState { dropped: state.dropped.clone(), ..present })
    }

    async fn send_purge(
        &self,
        target: &PurgeTarget,
        validate_only: bool,
        applied_index: u64,
    ) -> Result<PurgeState, AdminError> {
        const WHAT: &str = "purging";
        let request =
            |_version| PurgeRequest { scope: target.scope(), validate_only, applied_index };
        self.call(WHAT, Target::Any, request, |response, _| {
            let message = response.error_message.as_deref();
            if let Err(error) = check(WHAT, response.error_code, message, ErrorContext::default()) {
                return again_or(error, response.error_code);
            }
            Ok(ResponseOutcome::Done(PurgeState {
                target: target.clone(),
                dropped: response.dropped.iter().map(|id| id.0).collect(),
                brokers: response.pending.brokers.iter().map(|id| id.0).collect(),
                waits_for_bucket: response.pending.waits_for_bucket,
                remains: response.remains,
                applied_index: response.applied_index,
            }))
        })
        .await
    }
}

impl PurgeTarget {
    fn scope(&self) -> PurgeScope {
        let prefix_end = |(partition, end): &(i32, i64)| PrefixEnd {
            partition: PartitionIndex(*partition),
            end: Offset(*end),
        };
        match self {
            Self::All => PurgeScope::All,
            Self::Operation(id) => PurgeScope::Operation { id: OperationId(*id) },
            Self::Topic(name) => PurgeScope::Topic { name: name.clone() },
            Self::Prefix { topic, ends } => PurgeScope::Prefix {
                topic: topic.clone(),
                ends: ends.iter().map(prefix_end).collect(),
            },
        }
    }
}
