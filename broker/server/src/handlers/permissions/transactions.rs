//! The permissions for producers and transactions.

use varve_protocol::acl::Operation::{
    self, Alter, ClusterAction, Describe, IdempotentWrite, Read, Write,
};
use varve_protocol::acl::Resource;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::*;
use varve_protocol::vocabulary::PartitionIndex;
use varve_security::{Denial, Gate};

use super::verdict::{Permissions, Verdict, take_denied, whole_requests};
use crate::handlers::context::RequestContext;

whole_requests! {
    EndTxnRequest: "Write TransactionalId", Write, |request| Resource::transactional_id(&request.transactional_id);
}

impl Permissions for InitProducerIdRequest {
    const NEEDS: &'static str = "Write TransactionalId. Without an ID: IdempotentWrite Cluster, or Write Topic for any topic";

    fn authorize(&mut self, context: &RequestContext) -> Verdict<Self::Response> {
        let checked = match &self.transactional_id {
            Some(id) => context.gate.check(Write, Resource::transactional_id(id)),
            None => context.gate.check_any_topic(Write, IdempotentWrite),
        };
        Verdict::of(checked, |error_code, _| InitProducerIdResponse {
            error_code,
            producer_id: -1,
            producer_epoch: -1,
            ..Default::default()
        })
    }
}

impl Permissions for AddPartitionsToTxnRequest {
    const NEEDS: &'static str = "Write TransactionalId, Write Topic";

    /// If one topic is denied, none is added.
    fn authorize(&mut self, context: &RequestContext) -> Verdict<Self::Response> {
        use add_partitions_to_txn::{
            AddPartitionsToTxnPartitionResult, AddPartitionsToTxnTopicResult,
        };
        let gate = &context.gate;
        let topics = &self.v3_and_below_topics;
        let id = gate.check(Write, Resource::transactional_id(&self.v3_and_below_transactional_id));
        let id = id.map_err(|denial| denial.code);
        let check = |name| {
            id.and_then(|()| gate.check(Write, Resource::topic(name)).map_err(|denial| denial.code))
        };
        let checked: Vec<_> = topics.iter().map(|topic| check(&topic.name)).collect();
        if id.is_ok() && checked.iter().all(Result::is_ok) {
            return Verdict::Allowed;
        }
        let image = gate.caller.security.metadata.load();
        let results = topics.iter().zip(checked).map(|(topic, checked)| {
            let partitions = topic.partitions.iter().map(|index| {
                let found = image
                    .topic(&topic.name)
                    .and_then(|topic| topic.partition(PartitionIndex(*index)));
                let other = found.map_or(ErrorCode::UnknownTopicOrPartition, |_| {
                    ErrorCode::OperationNotAttempted
                });
                AddPartitionsToTxnPartitionResult {
                    partition_index: *index,
                    partition_error_code: checked.err().unwrap_or(other).code(),
                }
            });
            AddPartitionsToTxnTopicResult {
                name: topic.name.clone(),
                results_by_partition: partitions.collect(),
            }
        });
        Verdict::Denied(AddPartitionsToTxnResponse {
            results_by_topic_v3_and_below: results.collect(),
            ..Default::default()
        })
    }
}

fn check_id_and_group(gate: &Gate, transactional_id: &str, group: &str) -> Result<(), Denial> {
    gate.check(Write, Resource::transactional_id(transactional_id))?;
    gate.check(Read, Resource::group(group))
}

impl Permissions for AddOffsetsToTxnRequest {
    const NEEDS: &'static str = "Write TransactionalId, Read Group";

    fn authorize(&mut self, context: &RequestContext) -> Verdict<Self::Response> {
        let checked = check_id_and_group(&context.gate, &self.transactional_id, &self.group_id);
        Verdict::of(checked, |error_code, _| AddOffsetsToTxnResponse {
            error_code,
            ..Default::default()
        })
    }
}

impl Permissions for TxnOffsetCommitRequest {
    const NEEDS: &'static str = "Write TransactionalId, Read Group, Read Topic";

    fn authorize(&mut self, context: &RequestContext) -> Verdict<Self::Response> {
        use txn_offset_commit::{
            TxnOffsetCommitRequestTopic, TxnOffsetCommitResponsePartition,
            TxnOffsetCommitResponseTopic,
        };
        let both = check_id_and_group(&context.gate, &self.transactional_id, &self.group_id)
            .map_err(|denial| denial.code);
        let check = |topic: &TxnOffsetCommitRequestTopic| {
            both?;
            match context.api_version {
                ..6 => context.gate.check(Read, Resource::topic(&topic.name)),
                _ => context.gate.check_topic_id(Read, topic.topic_id),
            }
        };
        let denied = take_denied(&mut self.topics, check, |topic, error_code, _| {
            let partitions = topic.partitions.iter();
            let partitions = partitions.map(|partition| TxnOffsetCommitResponsePartition {
                partition_index: partition.partition_index,
                error_code,
            });
            TxnOffsetCommitResponseTopic {
                name: topic.name.clone(),
                topic_id: topic.topic_id,
                partitions: partitions.collect(),
            }
        });
        Verdict::with_denied(denied, |response: &mut Self::Response| &mut response.topics)
    }
}

impl Permissions for WriteTxnMarkersRequest {
    const NEEDS: &'static str = "Alter Cluster or ClusterAction Cluster";

    fn authorize(&mut self, context: &RequestContext) -> Verdict<Self::Response> {
        use write_txn_markers::{
            WritableTxnMarkerPartitionResult, WritableTxnMarkerResult, WritableTxnMarkerTopic,
            WritableTxnMarkerTopicResult,
        };
        let checked = context.gate.check_or_cluster(Alter, Resource::CLUSTER, ClusterAction);
        Verdict::of(checked, |error_code, _| {
            let topic = |topic: &WritableTxnMarkerTopic| {
                let partitions = topic.partition_indexes.iter();
                let partitions = partitions.map(|index| WritableTxnMarkerPartitionResult {
                    partition_index: *index,
                    error_code,
                });
                WritableTxnMarkerTopicResult {
                    name: topic.name.clone(),
                    partitions: partitions.collect(),
                }
            };
            let markers = self.markers.iter().map(|marker| WritableTxnMarkerResult {
                producer_id: marker.producer_id,
                topics: marker.topics.iter().map(topic).collect(),
            });
            WriteTxnMarkersResponse { markers: markers.collect() }
        })
    }
}

impl Permissions for DescribeTransactionsRequest {
    const NEEDS: &'static str = "Describe TransactionalId. Lists the topics with Describe Topic";

    fn authorize(&mut self, context: &RequestContext) -> Verdict<Self::Response> {
        let check = |id: &String| context.gate.check(Describe, Resource::transactional_id(id));
        let denied = take_denied(&mut self.transactional_ids, check, |id, error_code, _| {
            describe_transactions::TransactionState {
                transactional_id: id.clone(),
                error_code,
                ..Default::default()
            }
        });
        let verdict = Verdict::with_denied(denied, |response: &mut Self::Response| {
            &mut response.transaction_states
        });
        verdict.filtered(&context.gate, |response, gate| {
            for state in &mut response.transaction_states {
                state.topics.retain(|topic| gate.shows(Describe, Resource::topic(&topic.topic)));
            }
        })
    }
}

impl Permissions for ListTransactionsRequest {
    const NEEDS: &'static str = "Lists the IDs with Describe TransactionalId";

    fn authorize(&mut self, context: &RequestContext) -> Verdict<Self::Response> {
        Verdict::Allowed.filtered(&context.gate, |response: &mut Self::Response, gate| {
            let states = &mut response.transaction_states;
            states.retain(|state| {
                gate.shows(Describe, Resource::transactional_id(&state.transactional_id))
            });
        })
    }
}
