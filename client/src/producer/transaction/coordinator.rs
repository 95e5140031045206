//! The requests of transactions: to the transaction coordinator, and to the coordinator of a consumer group.

use super::call::{Call, CallError};
use super::phase::Transactions;
use crate::config::ProducerConfig;
use crate::consumer::TransactionOffsets;
use crate::net::{Cluster, Connection, Target};
use crate::producer::batch::ProducerIdAndEpoch;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::{
    AddOffsetsToTxnRequest, AddPartitionsToTxnRequest, AddPartitionsToTxnResponse, EndTxnRequest,
    InitProducerIdRequest, add_partitions_to_txn::AddPartitionsToTxnTopic,
};

/// From this version of EndTxn on, brokers add partitions to transactions themselves (KIP-890).
const END_TXN_VERSION_2: i16 = 5;

impl Transactions {
    /// Ends the transactions of earlier producers with this transactional ID, and fences them. With `previous`, this
    /// producer only gets another epoch, and the call fails if another one has fenced it.
    pub(in crate::producer) async fn initialize(
        &self,
        cluster: &Cluster,
        config: &ProducerConfig,
        previous: Option<ProducerIdAndEpoch>,
    ) -> Result<ProducerIdAndEpoch, CallError> {
        let timeout_ms = i32::try_from(config.transaction_timeout.as_millis()).unwrap_or(i32::MAX);
        let previous = previous.unwrap_or(ProducerIdAndEpoch { id: -1, epoch: -1 });
        let build = |_version| InitProducerIdRequest {
            transactional_id: Some(self.id.clone()),
            transaction_timeout_ms: timeout_ms,
            producer_id: previous.id,
            producer_epoch: previous.epoch,
            ..Default::default()
        };
        let call = self.call(cluster, "getting the producer id of a transactional id");
        call.send(build, |response, connection| {
            check(response.error_code)?;
            self.note_version(connection);
            Ok(ProducerIdAndEpoch { id: response.producer_id, epoch: response.producer_epoch })
        })
        .await
    }

    /// Adds partitions to the transaction, for brokers that do not do so themselves.
    pub(super) async fn send_partitions(
        &self,
        cluster: &Cluster,
        identity: ProducerIdAndEpoch,
        partitions: BTreeMap<Arc<str>, Vec<i32>>,
    ) -> Result<(), CallError> {
        let topics: Vec<AddPartitionsToTxnTopic> = partitions
            .into_iter()
            .map(|(name, partitions)| AddPartitionsToTxnTopic {
                name: name.to_string(),
                partitions,
                ..Default::default()
            })
            .collect();
        let build = |_version| AddPartitionsToTxnRequest {
            v3_and_below_transactional_id: self.id.clone(),
            v3_and_below_producer_id: identity.id,
            v3_and_below_producer_epoch: identity.epoch,
            v3_and_below_topics: topics.clone(),
            ..Default::default()
        };
        let call = self.call(cluster, "adding partitions to the transaction");
        call.send(build, |response, _| check(first_error(&response))).await
    }

    /// Adds offsets of a consumer group to the transaction. The group's coordinator checks that the consumer is still a
    /// member (KIP-447).
    pub(super) async fn send_offsets(
        &self,
        cluster: &Cluster,
        identity: ProducerIdAndEpoch,
        offsets: &TransactionOffsets,
    ) -> Result<(), CallError> {
        if !self.has_version_2() {
            let build = |_version| AddOffsetsToTxnRequest {
                transactional_id: self.id.clone(),
                producer_id: identity.id,
                producer_epoch: identity.epoch,
                group_id: offsets.group().to_owned(),
                ..Default::default()
            };
            let call = self.call(cluster, "adding a consumer group to the transaction");
            call.send(build, |response, _| check(response.error_code)).await?;
        }
        let call = Call {
            cluster,
            what: "committing offsets in the transaction",
            target: Target::GroupCoordinator(offsets.group()),
        };
        let build = |_version| offsets.request(&self.id, identity.id, identity.epoch);
        call.send(build, |response, _| {
            let mut partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
            check(partitions.find(|one| one.error_code != 0).map_or(0, |one| one.error_code))
        })
        .await
    }

    /// Commits or aborts the transaction. Returns the identity for the next one if it has changed.
    pub(super) async fn send_end(
        &self,
        cluster: &Cluster,
        identity: ProducerIdAndEpoch,
        is_commit: bool,
    ) -> Result<Option<ProducerIdAndEpoch>, CallError> {
        let build = |_version| EndTxnRequest {
            transactional_id: self.id.clone(),
            producer_id: identity.id,
            producer_epoch: identity.epoch,
            committed: is_commit,
            ..Default::default()
        };
        let what =
            if is_commit { "committing the transaction" } else { "aborting the transaction" };
        self.call(cluster, what)
            .send(build, |response, connection| {
                check(response.error_code)?;
                self.note_version(connection);
                let next =
                    ProducerIdAndEpoch { id: response.producer_id, epoch: response.producer_epoch };
                Ok(Some(next).filter(|next| next.id >= 0))
            })
            .await
    }

    fn call<'a>(&'a self, cluster: &'a Cluster, what: &'static str) -> Call<'a> {
        Call { cluster, what, target: Target::TransactionCoordinator(&self.id) }
    }

    /// Whether brokers add partitions to the transaction themselves, and each transaction has its own epoch (KIP-890).
    /// Changes only between transactions.
    pub(in crate::producer) fn has_version_2(&self) -> bool {
        self.is_version_2.load(Ordering::Acquire)
    }

    fn note_version(&self, connection: &Connection) {
        let is_2 =
            connection.version::<EndTxnRequest>().is_ok_and(|version| version >= END_TXN_VERSION_2);
        self.is_version_2.store(is_2, Ordering::Release);
    }
}

fn check(code: i16) -> Result<(), ErrorCode> {
    match ErrorCode::from_code(code) {
        ErrorCode::None => Ok(()),
        code => Err(code),
    }
}

/// The error that explains why partitions were not added. If one partition is rejected, the others have the code
/// `OperationNotAttempted`.
fn first_error(response: &AddPartitionsToTxnResponse) -> i16 {
    let topics = &response.results_by_topic_v3_and_below;
    let partitions = topics.iter().flat_map(|topic| &topic.results_by_partition);
    let errors = partitions.map(|partition| partition.partition_error_code);
    let errors = errors.filter(|code| *code != ErrorCode::None.code());
    errors.min_by_key(|code| *code == ErrorCode::OperationNotAttempted.code()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use varve_protocol::messages::add_partitions_to_txn::{
        AddPartitionsToTxnPartitionResult, AddPartitionsToTxnTopicResult,
    };

    #[track_caller]
    fn check_error(codes: &[ErrorCode], expected: ErrorCode) {
        let results = codes.iter().map(|code| AddPartitionsToTxnPartitionResult {
            partition_error_code: code.code(),
            ..Default::default()
        });
        let topic = AddPartitionsToTxnTopicResult {
            results_by_partition: results.collect(),
            ..Default::default()
        };
        let response = AddPartitionsToTxnResponse {
            results_by_topic_v3_and_below: vec![topic],
            ..Default::default()
        };
        assert_eq!(ErrorCode::from_code(first_error(&response)), expected);
    }

    #[test]
    fn the_cause_of_a_rejection_is_found() {
        let none = ErrorCode::None;
        let other = ErrorCode::OperationNotAttempted;
        let denied = ErrorCode::TopicAuthorizationFailed;
        check_error(&[none, none], none);
        check_error(&[other, denied, other], denied);
        check_error(&[none, other], other);
    }
}
