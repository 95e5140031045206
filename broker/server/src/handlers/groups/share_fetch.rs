//! ShareFetch and ShareAcknowledge (APIs 78 and 79): a member of a share group acknowledges records,
//! and acquires new ones (KIP-932).

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use varve_coordinator::groups::fits_share_session;
use varve_groups::share::{
    CLOSE, Demand, OPEN, SessionId, SessionRequest, SharePartition, StoredVersion,
};
use varve_partition::leadership::{LeaderHints, leader_partition};
use varve_partition::shard::{PartitionHandle, Waiter};
use varve_protocol::acl::Operation;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::share_acknowledge::{AcknowledgedPartition, AcknowledgedTopic};
use varve_protocol::messages::share_fetch::{
    AcknowledgeType, AcknowledgementBatch, ShareFetchedPartition, ShareFetchedTopic, ShareLeader,
    ShareNodeEndpoint,
};
use varve_protocol::messages::{
    ShareAcknowledgeRequest, ShareAcknowledgeResponse, ShareFetchRequest, ShareFetchResponse,
};
use varve_protocol::quota::QuotaKey;
use varve_protocol::vocabulary::{PartitionIndex, TopicId, TopicIdPartition};
use varve_runtime::clock;

use crate::broker::Broker;
use crate::handlers::{HandledBy, Handler, RequestContext};

/// An acknowledgement that is not durable by then fails, but may still take effect.
pub(super) const STORE_TIMEOUT: Duration = Duration::from_secs(5);
/// A fetch with an error and no records waits this long, so that its client does not spin.
const ERROR_WAIT: Duration = Duration::from_millis(50);
/// Memory for a result, a watch or a pending acknowledgement of a partition.
const ENTRY_BYTES: usize = 256;
/// The first version with renewals.
const RENEW_VERSION_MIN: i16 = 2;

type Results = BTreeMap<TopicIdPartition, ShareFetchedPartition>;

impl Handler for ShareFetchRequest {
    const HANDLED_BY: HandledBy = HandledBy::AnyBroker;

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        let has_acknowledgements = self
            .topics
            .iter()
            .flat_map(|topic| &topic.partitions)
            .any(|partition| !partition.acknowledgement_batches.is_empty());
        let limits = [self.max_wait_ms, self.min_bytes, self.max_bytes, self.max_records];
        let is_invalid = (self.share_session_epoch == OPEN && has_acknowledgements)
            || (self.is_renew_ack && limits != [0; 4])
            || !matches!(self.share_acquire_mode, 0 | 1);
        let exchanged = if is_invalid {
            Err(ErrorCode::InvalidRequest)
        } else {
            exchange(broker, context, self, Api::Fetch).await
        };
        exchanged.unwrap_or_else(|error| rejected(context, error))
    }
}

impl Handler for ShareAcknowledgeRequest {
    const HANDLED_BY: HandledBy = HandledBy::AnyBroker;

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        let Self { group_id, member_id, share_session_epoch, is_renew_ack, topics, is_rest_unused } =
            self;
        let request = ShareFetchRequest {
            group_id,
            member_id,
            share_session_epoch,
            is_renew_ack,
            topics,
            ..Default::default()
        };
        let exchanged = match share_session_epoch {
            OPEN => Err(ErrorCode::InvalidShareSessionEpoch),
            _ => exchange(broker, context, request, Api::Acknowledge { is_rest_unused }).await,
        };
        let response = exchanged.unwrap_or_else(|error| rejected(context, error));
        let partition = |partition: ShareFetchedPartition| AcknowledgedPartition {
            partition_index: partition.partition_index,
            error_code: partition.acknowledge_error_code,
            error_message: None,
            current_leader: partition.current_leader,
        };
        let topic = |topic: ShareFetchedTopic| AcknowledgedTopic {
            topic_id: topic.topic_id,
            partitions: topic.partitions.into_iter().map(partition).collect(),
        };
        ShareAcknowledgeResponse {
            error_code: response.error_code,
            acquisition_lock_timeout_ms: response.acquisition_lock_timeout_ms,
            responses: response.responses.into_iter().map(topic).collect(),
            node_endpoints: response.node_endpoints,
            ..Default::default()
        }
    }
}

fn rejected(context: &RequestContext, error: ErrorCode) -> ShareFetchResponse {
    context.note_error(error);
    ShareFetchResponse { error_code: error.code(), ..Default::default() }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Api {
    Fetch,
    Acknowledge { is_rest_unused: bool },
}

/// One request of a session.
struct Exchange<'a> {
    broker: &'a Broker,
    context: &'a RequestContext,
    id: SessionId,
    results: Results,
}

async fn exchange(
    broker: &Broker,
    context: &RequestContext,
    request: ShareFetchRequest,
    api: Api,
) -> Result<ShareFetchResponse, ErrorCode> {
    let is_fetch = api == Api::Fetch;
    let ids = request.group_id.as_deref().zip(request.member_id.as_deref());
    let (group, member) = ids
        .filter(|(group, member)| fits_share_session(group, member))
        .ok_or(ErrorCode::InvalidRequest)?;
    let connection = context.connection.as_ref().ok_or(ErrorCode::InvalidRequest)?;
    connection.note_share_session();
    let id = SessionId::new(group, context.gate.caller.principal.as_str(), member);
    let named: Vec<_> = request
        .topics
        .iter()
        .flat_map(|topic| {
            topic.partitions.iter().map(|partition| name(topic.topic_id, partition.partition_index))
        })
        .collect();
    let forgotten: Vec<_> = request
        .forgotten_topics_data
        .iter()
        .flat_map(|topic| topic.partitions.iter().map(|partition| name(topic.topic_id, *partition)))
        .collect();
    let change = SessionRequest {
        owner: context.gate.caller.owner(),
        connection: connection.id,
        is_fetch,
        epoch: request.share_session_epoch,
        added: if is_fetch { named.clone() } else { Vec::new() },
        forgotten,
    };
    let wait = context.fetch_wait(request.max_wait_ms);
    let partitions = match broker.shares.on_request(&id, change) {
        Err(error @ ErrorCode::ShareSessionLimitReached) => {
            drop(request);
            drop(named);
            context.hold_only(&broker.memory, 0);
            context.remotely(context.long_poll_over(&broker.memory, clock::now(), wait)).await;
            return Err(error);
        }
        other => other?,
    };
    let results = named.into_iter().map(|name| (name, ShareFetchedPartition::default())).collect();
    let mut exchange = Exchange { broker, context, id, results };
    let pending = exchange.acknowledge(&request);
    let is_closing = request.share_session_epoch == CLOSE;
    let is_acquiring = is_fetch && !request.is_renew_ack;
    let demand = Demand {
        records: request.max_records.into(),
        bytes: context.fetch_bytes_max(request.max_bytes),
        is_exact: request.share_acquire_mode == 1,
        is_first: true,
    };
    drop(request);
    let entry_count = exchange.results.len() + pending.len() + partitions.len();
    context.hold_only(&broker.memory, entry_count * ENTRY_BYTES);
    if is_closing {
        broker.shares.close_session(&exchange.id, api == Api::Acknowledge { is_rest_unused: true });
    } else if is_acquiring {
        exchange.fetch(partitions, demand, wait).await;
    }
    let deadline = tokio::time::Instant::from(clock::now() + STORE_TIMEOUT);
    for (name, version) in pending {
        let stored =
            context.remotely(tokio::time::timeout_at(deadline, version.until_stored())).await;
        if let Err(error) = stored.unwrap_or(Err(ErrorCode::RequestTimedOut)) {
            exchange.results.entry(name).or_default().acknowledge_error_code = error.code();
        }
    }
    Ok(exchange.into_response())
}

impl Exchange<'_> {
    /// The log of a partition, if this broker leads it and the client may read it.
    fn find(&self, name: TopicIdPartition) -> Result<PartitionHandle, ErrorCode> {
        let image = self.broker.metadata.load();
        self.context
            .gate
            .topic_by_id(&image, Operation::Read, name.topic_id)
            .map_err(|denial| denial.code)?;
        leader_partition(&image, &self.broker.partitions, &name, -1)
    }

    /// Applies the acknowledgements. Returns what must be stored before the response.
    fn acknowledge(
        &mut self,
        request: &ShareFetchRequest,
    ) -> Vec<(TopicIdPartition, StoredVersion)> {
        let may_renew = self.context.api_version >= RENEW_VERSION_MIN && request.is_renew_ack;
        let mut pending = Vec::new();
        for topic in &request.topics {
            for partition in topic
                .partitions
                .iter()
                .filter(|partition| !partition.acknowledgement_batches.is_empty())
            {
                let name = name(topic.topic_id, partition.partition_index);
                let applied = parse(&partition.acknowledgement_batches, may_renew).and_then(
                    |acknowledgements| {
                        self.find(name)?;
                        self.broker.shares.acknowledge(&self.id, name, &acknowledgements)
                    },
                );
                match applied {
                    Ok(version) => pending.push((name, version)),
                    Err(error) => {
                        self.results.entry(name).or_default().acknowledge_error_code = error.code()
                    }
                }
            }
        }
        pending
    }

    /// Acquires records, and waits for some if there are none.
    async fn fetch(
        &mut self,
        names: Vec<TopicIdPartition>,
        mut demand: Demand,
        mut wait: Duration,
    ) {
        let began = clock::now();
        self.context.remotely(self.broker.until_up_to_date()).await;
        let mut partitions: Vec<Arc<SharePartition>> = Vec::new();
        for name in names {
            match self.broker.shares.attach(&self.id, name, self.find(name)) {
                Ok(partition) => partitions.push(partition),
                Err(error) => {
                    self.results.entry(name).or_default().error_code = error.code();
                    wait = wait.min(ERROR_WAIT);
                }
            }
        }
        let waiter = Arc::new(Waiter::default());
        let mut watches = BTreeMap::new();
        let mut changed: Vec<u64> = (0..partitions.len() as u64).collect();
        loop {
            for slot in changed {
                let partition = &partitions[slot as usize];
                watches.insert(slot, partition.watch(&waiter, slot));
                // A replaced leader does not know what members have accepted since.
                let is_leader = || self.broker.has_latest(partition.log());
                // The client may have lost its right while it waited.
                let acquired = match self.find(partition.log().partition()) {
                    Ok(_) => partition.acquire(&self.id.holder, &mut demand, is_leader).await,
                    Err(error) => Err(error),
                };
                match acquired {
                    Ok(None) => {}
                    Ok(Some((records, acquired_records))) => {
                        self.count_bytes_out(partition.log(), records.len());
                        let result = self.results.entry(partition.log().partition()).or_default();
                        result.records = records;
                        result.acquired_records = acquired_records;
                    }
                    Err(error) => {
                        watches.remove(&slot);
                        self.results.entry(partition.log().partition()).or_default().error_code =
                            error.code();
                        wait = wait.min(ERROR_WAIT);
                    }
                }
            }
            let is_over = async {
                tokio::select! {
                    biased;
                    () = self.context.long_poll_over(&self.broker.memory, began, wait) => true,
                    () = waiter.woken() => false,
                }
            };
            if !demand.is_first
                || clock::since(began) >= wait
                || self.context.remotely(is_over).await
            {
                return;
            }
            changed = waiter.take_changed();
            changed.retain(|slot| watches.contains_key(slot));
            changed.sort_unstable();
            changed.dedup();
        }
    }

    fn count_bytes_out(&self, log: &PartitionHandle, bytes: usize) {
        self.context.charge(QuotaKey::ConsumerByteRate, bytes as f64);
        let name = || {
            Some(Arc::clone(
                &self.broker.metadata.load().topic_by_id(log.partition().topic_id)?.name,
            ))
        };
        log.known_metrics(&self.broker.metrics, name)
            .into_iter()
            .for_each(|metrics| metrics.bytes_out.add(bytes as u64));
    }

    fn into_response(self) -> ShareFetchResponse {
        let image = self.broker.metadata.load();
        let mut hints = LeaderHints::default();
        let partitions = self.results.into_iter().map(|(name, mut result)| {
            let codes = [result.error_code, result.acknowledge_error_code];
            self.context.note_codes(codes);
            // Without such an error, Kafka sends zeros.
            let (leader_id, leader_epoch) = match codes.into_iter().any(LeaderHints::is_due) {
                true => hints
                    .note(&image, &self.broker.partitions, &name)
                    .map_or((-1, -1), |(leader, epoch)| (leader.0, epoch.0)),
                false => (0, 0),
            };
            result.current_leader = ShareLeader { leader_id, leader_epoch };
            (name.topic_id, ShareFetchedPartition { partition_index: name.partition.0, ..result })
        });
        let responses = super::grouped(partitions)
            .map(|(topic_id, partitions)| ShareFetchedTopic { topic_id, partitions });
        let responses = responses.collect();
        let endpoints =
            hints.endpoints(&image, self.context.listener()).map(|(id, endpoint, rack)| {
                ShareNodeEndpoint {
                    node_id: id.0,
                    host: endpoint.host.clone(),
                    port: endpoint.port.into(),
                    rack,
                }
            });
        let lock_ms = image.group_values(&self.id.group).integer("share.record.lock.duration.ms");
        ShareFetchResponse {
            acquisition_lock_timeout_ms: lock_ms.try_into().expect("the setting has 32 bits"),
            responses,
            node_endpoints: endpoints.collect(),
            ..Default::default()
        }
    }
}

fn name(topic_id: TopicId, partition: i32) -> TopicIdPartition {
    TopicIdPartition { topic_id, partition: PartitionIndex(partition) }
}

/// The batches must ascend, and have one type or one for each offset.
fn parse(
    batches: &[AcknowledgementBatch],
    may_renew: bool,
) -> Result<Vec<(Range<i64>, AcknowledgeType)>, ErrorCode> {
    let mut parsed = Vec::new();
    let mut end = 0;
    for AcknowledgementBatch { first_offset, last_offset, acknowledge_types: codes } in batches {
        let is_ordered =
            end <= *first_offset && first_offset <= last_offset && *last_offset < i64::MAX;
        if !is_ordered || (codes.len() != 1 && codes.len() as i64 != last_offset + 1 - first_offset)
        {
            return Err(ErrorCode::InvalidRequest);
        }
        end = *first_offset;
        for equal in codes.chunk_by(|left, right| left == right) {
            let kind = AcknowledgeType::from_code(equal[0])
                .filter(|kind| may_renew || *kind != AcknowledgeType::Renew);
            let start = end;
            end = if codes.len() == 1 { last_offset + 1 } else { start + equal.len() as i64 };
            parsed.push((start..end, kind.ok_or(ErrorCode::InvalidRequest)?));
        }
    }
    Ok(parsed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn acknowledgements_ascend_and_cover_their_offsets() {
        let check = |batches: &[(i64, i64, &[i8])]| {
            let batch =
                |&(first_offset, last_offset, codes): &(i64, i64, &[i8])| AcknowledgementBatch {
                    first_offset,
                    last_offset,
                    acknowledge_types: codes.to_vec(),
                };
            parse(&batches.iter().map(batch).collect::<Vec<_>>(), false).ok()
        };
        let expected = [
            (0..9, AcknowledgeType::Accept),
            (9..11, AcknowledgeType::Release),
            (11..12, AcknowledgeType::Gap),
        ];
        assert_eq!(check(&[(0, 8, &[1]), (9, 11, &[2, 2, 0])]).unwrap(), expected);
        let overlapping = [(0, 8, &[1][..]), (8, 9, &[1])];
        for invalid in [
            &overlapping[..],
            &[(3, 2, &[1])],
            &[(-1, 2, &[1])],
            &[(0, 2, &[1, 1])],
            &[(0, 0, &[])],
            &[(0, 0, &[4])],
            &[(0, i64::MAX, &[1])],
        ] {
            assert_eq!(check(invalid), None, "{invalid:?}");
        }
    }
}
