//! Why a request to another broker got no response.

use std::time::Duration;

use thiserror::Error;
use varve_protocol::vocabulary::BrokerId;
use varve_protocol::wire::{DecodeError, EncodeError};

/// Why a request to another broker got no response. Whether the other broker acted on it is known
/// only where it was not sent.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum PeerError {
    /// No address is known for it. Not sent.
    #[error("unknown broker {0}")]
    Unknown(BrokerId),
    /// It did not respond, or there was no connection, until the time was over.
    #[error("broker {0} did not respond within {1:?}")]
    TimedOut(BrokerId, Duration),
    /// The connection broke while the response was awaited.
    #[error("lost the connection to broker {0}")]
    Broken(BrokerId),
    /// As many requests as may be are waiting for it. Not sent.
    #[error("too many requests are queued for broker {0}")]
    Full(BrokerId),
    /// The request has no form on the wire. Not sent.
    #[error(transparent)]
    Encode(#[from] EncodeError),
    /// The response cannot be read.
    #[error("failed to decode the response of broker {broker}: {source}")]
    Decode { broker: BrokerId, source: DecodeError },
}
