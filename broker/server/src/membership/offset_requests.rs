//! Requests of other brokers that count, copy or restore the offsets of groups.

use varve_net::listener::Handled;
use varve_net::peers::{PeerHost, PeerIdentity};
use varve_protocol::messages::{
    CopyOffsetsRequest, CountUnreadRequest, CountUnreadResponse, ListMirrorEndsRequest,
    RestoreOffsetsRequest,
};

use super::incoming::{IncomingRequest, StartedParts, later, respond, started};

pub(super) fn on_count_unread(
    host: &dyn PeerHost,
    parts: &StartedParts,
    peer: PeerIdentity,
    incoming: IncomingRequest,
) -> Result<Handled, String> {
    let header = incoming.header;
    let request: CountUnreadRequest = incoming.decode()?;
    if host.image().broker(peer.broker).is_none() {
        return Err(format!("broker {} is not registered", peer.broker));
    }
    let broker = parts.broker.clone();
    Ok(later(async move {
        let results = started(broker).await?.lag.count_unread(request).await;
        respond::<CountUnreadRequest>(header, &CountUnreadResponse { results })
    }))
}

pub(super) fn on_copy_offsets(
    parts: &StartedParts,
    incoming: IncomingRequest,
) -> Result<Handled, String> {
    let header = incoming.header;
    let request: CopyOffsetsRequest = incoming.decode()?;
    let broker = parts.broker.clone();
    Ok(later(async move {
        let response =
            varve_jobs::mirroring::store_copies(&started(broker).await?.jobs.mirroring, &request)
                .await;
        respond::<CopyOffsetsRequest>(header, &response)
    }))
}

pub(super) fn on_list_mirror_ends(
    parts: &StartedParts,
    incoming: IncomingRequest,
) -> Result<Handled, String> {
    let header = incoming.header;
    let request: ListMirrorEndsRequest = incoming.decode()?;
    let broker = parts.broker.clone();
    Ok(later(async move {
        let response =
            varve_jobs::mirroring::list_ends(&started(broker).await?.jobs.mirroring, &request);
        respond::<ListMirrorEndsRequest>(header, &response)
    }))
}

pub(super) fn on_restore_offsets(
    parts: &StartedParts,
    incoming: IncomingRequest,
) -> Result<Handled, String> {
    let header = incoming.header;
    let request: RestoreOffsetsRequest = incoming.decode()?;
    let broker = parts.broker.clone();
    Ok(later(async move {
        let broker = started(broker).await?;
        let response = crate::handlers::on_restore_offsets(&broker, request).await;
        respond::<RestoreOffsetsRequest>(header, &response)
    }))
}
