//! The request with which a broker registers at the controller (KIP-631).

use std::time::Duration;

use varve_cluster::metadata_log::MetadataHandle;
use varve_controller::BrokerRegistration;
use varve_metadata::Endpoint;
use varve_net::peers::Peers;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::broker_registration::{Feature, Listener};
use varve_protocol::messages::{BrokerRegistrationRequest, BrokerRegistrationResponse};
use varve_protocol::release::ClusterVersion;

use super::decide;

/// How long a registration or a heartbeat waits for its response.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_millis(800);

/// Sends the registration to the controller, or to any broker that may know it.
pub(super) async fn ask_registration(
    metadata: &MetadataHandle,
    peers: &Peers,
    request: &BrokerRegistrationRequest,
) -> Option<BrokerRegistrationResponse> {
    if metadata.is_controller() {
        return Some(decide::register(metadata, request.clone()).await);
    }
    if let Some(controller) = metadata.controller() {
        return peers.request(controller, request, REQUEST_TIMEOUT).await.ok();
    }
    for broker in peers.connected() {
        match peers.request(broker, request, REQUEST_TIMEOUT).await {
            Ok(response) if response.error_code != ErrorCode::NotController.code() => {
                return Some(response);
            }
            _ => {}
        }
    }
    None
}

pub(crate) fn registration_request(
    registration: &BrokerRegistration,
    cluster_id: &str,
) -> BrokerRegistrationRequest {
    let listener = |endpoint: &Endpoint| Listener {
        name: endpoint.listener.clone(),
        host: endpoint.host.clone(),
        port: endpoint.port,
        security_protocol: 0,
    };
    BrokerRegistrationRequest {
        broker_id: registration.id.0,
        cluster_id: cluster_id.to_owned(),
        incarnation_id: registration.incarnation,
        listeners: registration.endpoints.iter().map(listener).collect(),
        features: vec![Feature {
            name: ClusterVersion::FEATURE.to_owned(),
            min_supported_version: ClusterVersion::FIRST.0,
            max_supported_version: registration.release.newest_version.0,
        }],
        release: registration.release.name.clone(),
        rack: registration.rack.clone(),
        log_dirs: vec![registration.directory],
        ..BrokerRegistrationRequest::default()
    }
}
