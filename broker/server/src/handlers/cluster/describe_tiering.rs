//! DescribeTiering (varve's own API): this broker's use of the bucket.

use std::sync::Arc;

use varve_protocol::acl::{Operation, Resource};
use varve_protocol::messages::{DescribeTieringRequest, DescribeTieringResponse};

use crate::broker::Broker;
use crate::handlers::{HandledBy, Handler, RequestContext};
use crate::tiering::check_bucket;

impl Handler for DescribeTieringRequest {
    /// Each broker has its own credentials.
    const HANDLED_BY: HandledBy = HandledBy::AnyBroker;

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        let url = broker.remote.url();
        let image = broker.metadata.image();
        let test_failure = match url.as_ref().filter(|_| self.tests_bucket) {
            Some(url) => context.remotely(check_bucket(broker, url)).await.err(),
            None => None,
        };
        let name = self
            .topic
            .filter(|name| context.gate.shows(Operation::Describe, Resource::topic(name)));
        let topic = name.and_then(|name| image.topic(&name)).filter(|topic| topic.is_tiered());
        let partitions = topic
            .into_iter()
            .flat_map(|topic| &topic.partitions)
            .map(|partition| partition.remote)
            .collect();
        let failures = context.gate.visible(broker.remote.failures());
        DescribeTieringResponse { url, test_failure, failures, partitions, ..Default::default() }
    }
}
