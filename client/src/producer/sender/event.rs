//! What tasks and requests report to the sender.

use crate::error::{ConnectError, RequestError};
use crate::net::Connection;
use crate::producer::batch::ProducerIdAndEpoch;
use crate::producer::request::Sent;
use crate::producer::schedule::BrokerLane;
use std::sync::Arc;
use varve_protocol::messages::ProduceResponse;

pub(super) enum Event {
    Connected {
        broker_lane: BrokerLane,
        result: Result<Arc<Connection>, ConnectError>,
    },
    /// A connection of the lane has closed.
    Disconnected(BrokerLane),
    /// A request has ended. With `acks=0` there is no response.
    Responded {
        broker_lane: BrokerLane,
        /// Of the request.
        number: u64,
        sent: Sent,
        result: Result<Option<ProduceResponse>, RequestError>,
    },
    Refreshed(Result<(), RequestError>),
    /// A request to add partitions to the transaction has ended.
    PartitionsAdded,
    Identified(Result<ProducerIdAndEpoch, ConnectError>),
}
