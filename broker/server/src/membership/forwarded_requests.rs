//! Requests of clients that other brokers pass on.

use varve_cluster::forward;
use varve_net::listener::{Handled, Response, ResponseFuture};
use varve_net::peers::{PeerHost, PeerIdentity};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::{ForwardRequest, ForwardResponse};

use super::incoming::{Header, IncomingRequest, StartedParts, later, respond, started};
use crate::handlers::{handle_forwarded, handle_relayed};

/// Starts at once, whatever else the connection waits for.
pub(super) fn on_forward(
    host: &dyn PeerHost,
    parts: &StartedParts,
    peer: PeerIdentity,
    incoming: IncomingRequest,
) -> Result<Handled, String> {
    let header = incoming.header;
    let request: ForwardRequest = incoming.decode()?;
    // A broker that is not registered has no clients.
    if host.image().broker(peer.broker).is_none() {
        return Err(format!("broker {} is not registered", peer.broker));
    }
    if request.is_relayed {
        return on_relayed(parts, header, request);
    }
    let broker = parts.broker.clone();
    Ok(later(async move {
        let response = handle_forwarded(started(broker).await?, request).await;
        respond::<ForwardRequest>(header, &response)
    }))
}

fn on_relayed(
    parts: &StartedParts,
    header: Header,
    request: ForwardRequest,
) -> Result<Handled, String> {
    let wrap = move |produced: ResponseFuture| -> ResponseFuture {
        Box::pin(async move {
            let response = forward::respond(0, Some(&produced.await?));
            respond::<ForwardRequest>(header, &response).map(Response::from)
        })
    };
    let Some(broker) = parts.broker.borrow().clone() else {
        let error_code = ErrorCode::NotLeaderOrFollower.code();
        let response = ForwardResponse { error_code, ..ForwardResponse::default() };
        let frame = respond::<ForwardRequest>(header, &response);
        return Ok(Handled::Ready(frame.expect("it has a fixed size")));
    };
    Ok(match handle_relayed(broker, request)? {
        Handled::Later(produced) => Handled::Later(wrap(produced)),
        Handled::Blocking(produced) => Handled::Blocking(wrap(produced)),
        _ => unreachable!("relayed batches get a response after their append"),
    })
}
