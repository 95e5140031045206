//! What each request of a client defines.

use std::sync::Arc;

use varve_protocol::wire::Request;

use super::context::RequestContext;
use super::permissions::Permissions;
use crate::broker::Broker;

/// The handler of a request. Nothing here has a default, so the compiler reports what is missing.
///
/// `Response` differs from the declared response only if the handler returns it already encoded.
pub(crate) trait Handler<Response = <Self as Request>::Response>:
    Permissions<Response>
{
    /// Which broker handles the request. Other brokers forward it.
    const HANDLED_BY: HandledBy;

    /// Handles what the client may do of the request. The dispatcher adds the throttle time to the response.
    fn handle(
        self,
        broker: &Arc<Broker>,
        context: &RequestContext,
    ) -> impl Future<Output = Response> + Send;
}

/// Which broker handles a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HandledBy {
    /// The broker that receives it.
    AnyBroker,
    /// The controller, because the request changes the metadata (KIP-590). The request waits for an
    /// election.
    Controller,
    /// The controller, if one is known and responds soon. For requests that only read.
    ControllerIfKnown,
}
