//! A request from another broker, and the possible responses.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use varve_net::listener::{Handled, Response};
use varve_net::peers::{PeerHost, PeerIdentity};
use varve_partition::shard::Partitions;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::vocabulary::{BrokerEpoch, BrokerId};
use varve_protocol::wire::{EncodedFrame, Message, Reader, Request, encode_response};
use varve_runtime::spawn;

use crate::broker::Broker;

/// How long a request waits for a broker that is still starting.
const START_TIMEOUT: Duration = Duration::from_secs(5);

/// Parts of the broker that exist only once it has started.
#[derive(Clone, Debug)]
pub(crate) struct StartedParts {
    pub(crate) partitions: watch::Receiver<Option<Partitions>>,
    /// The whole broker.
    pub(crate) broker: watch::Receiver<Option<Arc<Broker>>>,
}

/// A request whose body is still to be read.
pub(crate) struct IncomingRequest {
    pub(crate) header: Header,
    pub(crate) body: Reader,
}

/// What a response takes from its request.
#[derive(Clone, Copy)]
pub(crate) struct Header {
    pub(crate) version: i16,
    pub(crate) correlation_id: i32,
}

impl IncomingRequest {
    /// Decodes the body. The error is the reason to close the connection.
    pub(crate) fn decode<R: Request>(mut self) -> Result<R, String> {
        Message::decode(&mut self.body, self.header.version)
            .map_err(|error| format!("{}: {error}", R::API.name()))
    }
}

/// A response that is prepared from now on, even while earlier ones are pending.
pub(crate) fn later(
    response: impl Future<Output = Option<EncodedFrame>> + Send + 'static,
) -> Handled {
    let started = spawn::started(response);
    Handled::Later(Box::pin(async move { started.await.flatten().map(Response::from) }))
}

/// Waits for a part of the broker that is still starting; none after the timeout.
pub(crate) async fn started<T: Clone>(mut part: watch::Receiver<Option<T>>) -> Option<T> {
    let started = tokio::time::timeout(START_TIMEOUT, part.wait_for(Option::is_some)).await;
    started.ok()?.ok()?.clone()
}

/// Encodes a response. If that fails, it is logged and the result is none.
pub(crate) fn respond<R: Request>(header: Header, response: &R::Response) -> Option<EncodedFrame> {
    let Header { version, correlation_id } = header;
    match encode_response(R::API, version, correlation_id, response) {
        Ok(frame) => Some(frame),
        Err(error) => {
            tracing::error!(api = R::API.name(), version, %error, "failed to encode response");
            None
        }
    }
}

/// Checks that a broker sent a request on its own behalf.
pub(crate) fn check_sender(peer: PeerIdentity, named: i32) -> Result<(), String> {
    if named == peer.broker.0 {
        return Ok(());
    }
    Err(format!("broker {} sent a request in the name of broker {named}", peer.broker))
}

/// Checks the epoch that a broker reports for its registration.
pub(crate) fn check_epoch(
    host: &dyn PeerHost,
    broker: BrokerId,
    epoch: Option<BrokerEpoch>,
) -> ErrorCode {
    match host.image().broker(broker) {
        Some(registered) if Some(registered.epoch) == epoch => ErrorCode::None,
        Some(_) => ErrorCode::StaleBrokerEpoch,
        None => ErrorCode::BrokerIdNotRegistered,
    }
}
