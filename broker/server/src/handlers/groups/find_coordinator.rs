//! FindCoordinator (API 10): returns the coordinator of a group or a transactional ID.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use varve_coordinator::groups::partition_of;
use varve_metadata::{CONSUMER_OFFSETS, Endpoint, MetadataImage, TRANSACTION_STATE};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::find_coordinator::{
    Coordinator, FindCoordinatorRequest, FindCoordinatorResponse,
};
use varve_protocol::vocabulary::BrokerId;
use varve_runtime::clock;

use crate::broker::Broker;
use crate::handlers::{HandledBy, Handler, RequestContext};

/// How long a request waits until the internal topic exists and its partition has a leader.
const LEADER_WAIT: Duration = Duration::from_secs(2);
/// How often to retry, in addition to each metadata update. Some causes that prevent creating the
/// topic end without an update.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

const GROUP: i8 = 0;
const TRANSACTION: i8 = 1;
/// The coordinator of the state of share groups. Only the brokers of Kafka ask for it.
const SHARE: i8 = 2;
/// The first version with several keys per request.
const BATCH_VERSION_MIN: i16 = 4;

const MALFORMED: &str = "This most likely occurs because of a request being malformed by the client \
    library or the message was sent to an incompatible broker. See the broker logs for more details.";

impl Handler for FindCoordinatorRequest {
    const HANDLED_BY: HandledBy = HandledBy::AnyBroker;

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        let topic = if self.key_type == TRANSACTION { TRANSACTION_STATE } else { CONSUMER_OFFSETS };
        // A client that lost its coordinator sends this request before the cluster can have elected a
        // new one.
        let settled = crate::handlers::leader_wait::wait_for_new_leader(
            broker,
            |image, recently_disconnected| {
                let partitions = image.topic(topic).into_iter().flat_map(|topic| &topic.partitions);
                partitions
                    .filter_map(|found| found.leader)
                    .any(|leader| recently_disconnected.contains(&leader))
            },
        );
        context.remotely(settled).await;
        let found = respond(broker, context.listener(), context.api_version, self).await;
        let several = found.coordinators.iter().map(|coordinator| coordinator.error_code);
        context.note_codes(std::iter::once(found.error_code).chain(several));
        found
    }
}

async fn respond(
    broker: &Broker,
    listener: &str,
    version: i16,
    request: FindCoordinatorRequest,
) -> FindCoordinatorResponse {
    let FindCoordinatorRequest { key, key_type, coordinator_keys, .. } = request;
    let deadline = Instant::from(clock::now()) + LEADER_WAIT;
    if version >= BATCH_VERSION_MIN {
        let mut coordinators = Vec::with_capacity(coordinator_keys.len());
        for key in coordinator_keys {
            let mut found = find(broker, listener, key_type, key, deadline).await;
            if key_type == SHARE {
                found.error_message = Some(String::new());
            }
            coordinators.push(found);
        }
        return FindCoordinatorResponse { coordinators, ..Default::default() };
    }
    let found = find(broker, listener, key_type, key, deadline).await;
    let is_ok = found.error_code == ErrorCode::None.code();
    FindCoordinatorResponse {
        error_code: found.error_code,
        // In these versions, Kafka returns this text if there is no error.
        error_message: if is_ok { Some("NONE".to_owned()) } else { found.error_message },
        node_id: found.node_id,
        host: found.host,
        port: found.port,
        ..Default::default()
    }
}

async fn find(
    broker: &Broker,
    listener: &str,
    key_type: i8,
    key: String,
    deadline: Instant,
) -> Coordinator {
    let topic = match key_type {
        GROUP => CONSUMER_OFFSETS,
        TRANSACTION => TRANSACTION_STATE,
        _ => return reject(key, ErrorCode::InvalidRequest, MALFORMED),
    };
    let found = tokio::time::timeout_at(deadline, leader_of(broker, topic, &key)).await.ok();
    match found.and_then(|leader| address(&broker.metadata.load(), leader, listener)) {
        Some((id, endpoint)) => Coordinator {
            key,
            node_id: id.0,
            host: endpoint.host,
            port: i32::from(endpoint.port),
            ..Default::default()
        },
        None => {
            let error = ErrorCode::CoordinatorNotAvailable;
            reject(key, error, "The coordinator is not available.")
        }
    }
}

/// Returns the leader of a key's partition in an internal topic. Waits until the topic exists and
/// has a leader. While a leader is being replaced, waiting here is faster for the client than a
/// retry. The caller limits the time.
async fn leader_of(broker: &Broker, topic: &str, key: &str) -> BrokerId {
    let mut updates = broker.metadata.subscribe();
    loop {
        let partitions = match topic {
            TRANSACTION_STATE => broker.transactions.ensure().await,
            _ => broker.groups.ensure().await,
        };
        if let Ok(partitions) = partitions {
            let image = broker.metadata.load();
            let index = usize::try_from(partition_of(key, partitions)).ok();
            let topic = image.topic(topic);
            let partition = topic.zip(index).and_then(|(topic, index)| topic.partitions.get(index));
            if let Some(leader) = partition.and_then(|partition| partition.leader) {
                return leader;
            }
        }
        tokio::select! {
            biased;
            // Check the metadata again, whatever the update contains.
            _ = updates.recv() => {}
            () = tokio::time::sleep(RETRY_INTERVAL) => {}
        }
    }
}

/// Returns the address of a broker on this listener.
fn address(
    image: &MetadataImage,
    broker: BrokerId,
    listener: &str,
) -> Option<(BrokerId, Endpoint)> {
    let broker = image.broker(broker)?;
    Some((broker.id, broker.endpoint(listener)?.clone()))
}

fn reject(key: String, error: ErrorCode, message: &str) -> Coordinator {
    Coordinator {
        key,
        node_id: -1,
        port: -1,
        error_code: error.code(),
        error_message: Some(message.to_owned()),
        ..Default::default()
    }
}
