//! The first request and response on a connection to another broker.

use varve_protocol::messages::PeerHelloRequest;
use varve_protocol::messages::peer_hello::KnownPeer;
use varve_protocol::vocabulary::{BrokerId, IncarnationId};

use super::dial_error::DialError;
use super::frames::PeerVersions;
use super::hello::HelloError;
use super::identity::Lane;
use super::link_context::LinkContext;
use super::wire::{Halves, PeerIncoming, PeerOutgoing, tls_rejection};
use crate::listener::{FrameError, FrameReader, Outgoing as _};

/// An open connection whose peer was accepted.
#[derive(Debug)]
pub struct Dialed {
    pub incoming: PeerIncoming,
    pub outgoing: PeerOutgoing,
    pub versions: PeerVersions,
    /// Identifies the peer's process.
    pub(crate) incarnation: IncarnationId,
}

/// Exchanges hellos over a new connection to `peer`.
pub(super) async fn exchange_hello(
    shared: &LinkContext,
    peer: BrokerId,
    lane: Lane,
    halves: Halves,
) -> Result<Dialed, DialError> {
    let Halves { mut incoming, mut outgoing } = halves;
    let hello = shared.identity.hello(&shared.host.image(), &shared.host.log(), lane);
    let own_versions = PeerVersions::default();
    let frame = own_versions.encode(0, &hello)?;
    outgoing.send(&frame, &|bytes| shared.sent.add(bytes)).await.map_err(DialError::Write)?;
    let budget = shared.budget(lane);
    let limits = &shared.limits;
    let response = FrameReader::new(&mut incoming, budget, limits, &shared.received).next().await;
    let response = response.map_err(|error| match &error {
        // A rejected certificate is reported only with the first read.
        FrameError::Io(broken) => {
            tls_rejection(peer, broken).map_or(error.into(), DialError::Hello)
        }
        _ => DialError::Frame(error),
    })?;
    let (_, mut response) = own_versions.decode::<PeerHelloRequest>(response.bytes)?;
    let cluster = response.cluster_id.clone();
    let incarnation = response.incarnation;
    if incarnation == shared.identity.incarnation {
        return Err(DialError::ConnectedToSelf);
    }
    let image = shared.host.image();
    let log = shared.host.log();
    let versions = PeerVersions::negotiate(&response.apis);
    let known = std::mem::take(&mut response.known);
    let checked = shared.identity.check_response(&image, &log, peer, response);
    if let Err(lost @ (HelloError::LostDirectory(id) | HelloError::Replaced(id))) = &checked
        && *id == shared.identity.broker
    {
        shared.host.on_directory_lost(lost);
    }
    let log = checked?;
    shared.on_hello(peer, lane, &cluster, log);
    for KnownPeer { broker_id, address } in known {
        shared.host.on_reported_address(BrokerId(broker_id), &address);
    }
    Ok(Dialed { incoming, outgoing, versions, incarnation })
}
