//! DescribeTiering (varve's own API): this broker's use of the bucket.

use std::sync::Arc;

use varve_jobs::tiering::check_bucket;
use varve_metadata::TopicImage;
use varve_protocol::acl::{Operation, Resource};
use varve_protocol::messages::describe_tiering::{LocalReplica, UnreadableLog};
use varve_protocol::messages::{DescribeTieringRequest, DescribeTieringResponse};
use varve_protocol::vocabulary::TopicIdPartition;
use varve_replication::BucketRequest;

use crate::broker::Broker;
use crate::handlers::{HandledBy, Handler, RequestContext};

impl Handler for DescribeTieringRequest {
    /// Each broker has its own credentials.
    const HANDLED_BY: HandledBy = HandledBy::AnyBroker;

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        let url = broker.remote.url();
        let image = broker.metadata.image();
        let test_failure = match url.as_ref().filter(|_| self.tests_bucket) {
            Some(url) => context.remotely(check_bucket(&broker.jobs.tiering, url)).await.err(),
            None => None,
        };
        let name = self
            .topic
            .filter(|name| context.gate.shows(Operation::Describe, Resource::topic(name)));
        let topic = name.and_then(|name| image.topic(&name));
        let unreadable = match topic {
            Some(topic) => unreadable_logs(broker, topic).await,
            None => Vec::new(),
        };
        let topic = topic.filter(|topic| {
            topic.is_tiered()
                || image.is_backed_up(topic, broker.metadata.fixed())
                || topic.partitions.iter().any(|partition| partition.remote.has_records())
        });
        let replica = |name: TopicIdPartition| {
            let requests = broker.partitions.bucket_requests().of(&name);
            let is_load =
                |request: &_| matches!(request, BucketRequest::Load(_) | BucketRequest::Producers);
            let log = broker.partitions.get(&name)?;
            Some(LocalReplica {
                partition: name.partition.0,
                local_start: log.log_start(),
                local_end: log.log_end(),
                is_loading: requests.iter().any(is_load),
            })
        };
        let names = topic.into_iter().flat_map(|topic| topic.topic_id_partitions());
        let replicas = names.filter_map(replica).collect();
        let partitions = topic
            .into_iter()
            .flat_map(|topic| &topic.partitions)
            .map(|partition| partition.remote)
            .collect();
        let failures = context.gate.visible(broker.jobs.tiering.failures());
        DescribeTieringResponse {
            url,
            test_failure,
            unreadable,
            failures,
            partitions,
            replicas,
            ..Default::default()
        }
    }
}

/// What a replica cannot read is no loss while the bucket serves it.
async fn unreadable_logs(broker: &Broker, topic: &TopicImage) -> Vec<UnreadableLog> {
    let mut logs = Vec::new();
    for name in topic.topic_id_partitions() {
        let Some(handle) = broker.partitions.get(&name) else { continue };
        let served = handle.remote().log.served();
        let lost = served.lost();
        let in_bucket = (!lost.is_empty() && lost.start < handle.log_start()).then_some(lost.start);
        let on_disk = handle.first_unreadable().await.filter(|offset| !served.contains(*offset));
        let offset = in_bucket.or(on_disk);
        logs.extend(offset.map(|offset| UnreadableLog { partition: name.partition.0, offset }));
    }
    logs
}
