//! DescribeCluster (API 60): returns the brokers, without topics (KIP-700).

use std::sync::Arc;

use varve_cluster::metadata_log::MetadataHandle;
use varve_metadata::BrokerImage;
use varve_protocol::acl::Resource;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::describe_cluster::{
    DescribeClusterBroker, DescribeClusterRequest, DescribeClusterResponse,
};

use crate::broker::Broker;
use crate::handlers::topics::metadata::controller_id;
use crate::handlers::{HandledBy, Handler, RequestContext};

const BROKERS: i8 = 1;
const CONTROLLERS: i8 = 2;

impl Handler for DescribeClusterRequest {
    const HANDLED_BY: HandledBy = HandledBy::AnyBroker;

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        let mut response = respond(&broker.metadata, context.listener(), &self);
        if self.include_cluster_authorized_operations && response.error_code == 0 {
            response.cluster_authorized_operations = context.gate.operations(Resource::CLUSTER);
        }
        context.note_codes([response.error_code]);
        response
    }
}

pub(crate) fn respond(
    metadata: &MetadataHandle,
    listener: &str,
    request: &DescribeClusterRequest,
) -> DescribeClusterResponse {
    match request.endpoint_type {
        BROKERS => {}
        CONTROLLERS => {
            return reject(
                ErrorCode::MismatchedEndpointType,
                "The request was sent to an endpoint of type BROKER, but we wanted an endpoint of \
                 type CONTROLLER"
                    .to_owned(),
            );
        }
        other => {
            let message = format!("Unsupported endpoint type {other}");
            return reject(ErrorCode::UnsupportedEndpointType, message);
        }
    }
    let image = metadata.load();
    let describe = |broker: &Arc<BrokerImage>| {
        let endpoint = broker.endpoint(listener)?;
        Some(DescribeClusterBroker {
            broker_id: broker.id.0,
            host: endpoint.host.clone(),
            port: i32::from(endpoint.port),
            rack: broker.rack.clone(),
            is_fenced: broker.is_fenced,
            ejected_for: broker.ejected_for.map_or(-1, |fault| fault as i8),
            release: broker.release.clone(),
            newest_version: broker.newest_version.0,
            intent: broker.intent as i8,
            has_stop_permit: broker.stop_permit.is_some(),
        })
    };
    let is_wanted =
        |broker: &&Arc<BrokerImage>| !broker.is_fenced || request.include_fenced_brokers;
    DescribeClusterResponse {
        cluster_id: image.cluster_id().to_owned(),
        controller_id: controller_id(metadata, &image),
        brokers: image.brokers().filter(is_wanted).filter_map(describe).collect(),
        cluster_version: image.cluster_version().0,
        ..DescribeClusterResponse::default()
    }
}

fn reject(error: ErrorCode, message: String) -> DescribeClusterResponse {
    DescribeClusterResponse {
        error_code: error.code(),
        error_message: Some(message),
        controller_id: -1,
        ..DescribeClusterResponse::default()
    }
}
