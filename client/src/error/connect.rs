//! Failures of connections, and of single requests over them. Each can be the cause of the other.

use super::ConnectHint;
use crate::config::ConfigError;
use std::sync::Arc;
use std::time::Duration;
use varve_protocol::condition::BrokerFault;
use varve_protocol::error_code::ErrorCode;

/// A client, producer or consumer could not be made ready, or a broker could not be reached.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum ConnectError {
    /// The configuration is wrong; nothing was tried.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// An address is not `host:port`.
    #[error("invalid address `{address}`: {reason}; write host:port, for example localhost:9092")]
    Address {
        /// The address as given.
        address: String,
        /// What is wrong with it.
        reason: String,
    },
    /// The TLS or QUIC handshake failed: a certificate is not trusted, or the peer uses another
    /// protocol.
    #[error(
        "failed to connect to {address} with TLS: {reason}; check the CA (ssl.ca.location), the \
         names in the broker's certificate, and that its listener uses TLS"
    )]
    Tls {
        /// The broker's address, as `host:port`.
        address: String,
        /// What was found.
        reason: String,
        /// See [`ConnectError::hint`].
        hint: Option<ConnectHint>,
    },
    /// One broker could not be reached.
    #[error(
        "failed to connect to {address}: {reason}; check that the broker runs and that its \
         advertised listener can be reached from here"
    )]
    Unreachable {
        /// The broker's address, as `host:port`.
        address: String,
        /// Why, for example the error of the operating system.
        reason: String,
        /// See [`ConnectError::hint`].
        hint: Option<ConnectHint>,
    },
    /// None of the bootstrap brokers could be reached.
    #[error("failed to connect to any broker: {}; check the address and that a broker listens \
             there",
            tried.iter().map(|(address, error)| format!("{address}: {error}")).collect::<Vec<_>>().join("; "))]
    NoBroker {
        /// Each address with what happened.
        tried: Vec<(String, String)>,
        /// See [`ConnectError::hint`].
        hint: Option<ConnectHint>,
    },
    /// The varve brokers that have responded serve no clients, because of their disks.
    #[error("no broker that responds can serve clients: {}; repair the disks and restart these \
             brokers, or use another broker",
            faulty.iter().map(ToString::to_string)
                .chain(others.iter().map(|(address, error)| format!("{address}: {error}")))
                .collect::<Vec<_>>().join("; "))]
    BrokerFaults {
        /// At least one.
        faulty: Vec<FaultyBroker>,
        /// Each other address that was tried, with what happened.
        others: Vec<(String, String)>,
    },
    /// The peer is not a Kafka broker, or the version handshake failed.
    #[error(
        "{address} rejected the version handshake: {reason}; check that this is the broker's \
         Kafka listener"
    )]
    Handshake {
        /// The broker's address, as `host:port`.
        address: String,
        /// The code that it gave, if it gave one.
        code: Option<ErrorCode>,
        /// What was found.
        reason: String,
    },
    /// The broker has rejected the login.
    #[error("failed to log in at {address}: {reason}; check the credentials and sasl.mechanism")]
    Authentication {
        /// The broker's address, as `host:port`.
        address: String,
        /// The broker's code.
        code: ErrorCode,
        /// The broker's error message.
        reason: String,
    },
    /// The login would send a password or a token to another machine without TLS. Nothing was sent.
    #[error(
        "refused to log in at {address}: the password or token would cross the network without TLS; \
         use tls:// or security.protocol=SASL_SSL, or security.protocol=SASL_PLAINTEXT in a trusted \
         network"
    )]
    PlaintextLogin {
        /// The broker's address, as `host:port`.
        address: String,
    },
    /// The client has no token for OAUTHBEARER.
    #[error("failed to get a token: {reason}; check the source of tokens and its credentials")]
    Token {
        /// What has failed.
        reason: String,
        /// False if the provider has rejected the credentials.
        is_retriable: bool,
    },
    /// No broker of the client's cluster responds, and a bootstrap address leads to another
    /// cluster. The client's producer IDs and offsets mean nothing there.
    #[error(
        "{address} belongs to cluster {found}, but this client was connected to cluster \
         {expected}; check the address, or build a new client if the cluster was replaced"
    )]
    OtherCluster {
        /// The broker's address.
        address: String,
        /// The cluster ID that the client received first.
        expected: String,
        /// The broker's cluster ID.
        found: String,
    },
    /// The metadata has no address for the broker.
    #[error("broker {broker} is not in the cluster's metadata; it may be restarting, retry later")]
    UnknownBroker {
        /// The broker's number.
        broker: i32,
    },
    /// A producer could not get its identity, or another first request failed.
    #[error("{what} failed: {source}; check the broker's log")]
    Setup {
        /// What was being asked.
        what: &'static str,
        /// Why it failed.
        source: Arc<RequestError>,
    },
    /// The broker rejected a first request.
    #[error("{what} failed: {code:?}{}; check {}",
            message.as_ref().map(|m| format!(" ({m})")).unwrap_or_default(),
            if code.is_retriable() { "that enough brokers are running" }
            else { "the broker's configuration and this client's permissions" })]
    Rejected {
        /// What was being asked.
        what: &'static str,
        /// The broker's code.
        code: ErrorCode,
        /// The broker's error message.
        message: Option<String>,
    },
    /// The client was closed.
    #[error("the client is closed")]
    Closed,
}

/// A broker that runs, but serves no clients.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct FaultyBroker {
    /// The broker's `node.id`.
    pub id: i32,
    /// As `host:port`.
    pub address: String,
    /// What is wrong with its disk.
    pub fault: BrokerFault,
}

impl std::fmt::Display for FaultyBroker {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "broker {} at {} has a {}", self.id, self.address, self.fault)
    }
}

impl ConnectError {
    pub(crate) fn unreachable(address: impl ToString, reason: String) -> Self {
        Self::Unreachable { address: address.to_string(), reason, hint: None }
    }

    /// What is probably wrong with the security settings, if the failure points to them.
    pub fn hint(&self) -> Option<ConnectHint> {
        match self {
            ConnectError::Tls { hint, .. } => hint.or(Some(ConnectHint::TlsFailed)),
            ConnectError::Unreachable { hint, .. } | ConnectError::NoBroker { hint, .. } => *hint,
            ConnectError::Setup { source, .. } => source.hint(),
            _ => None,
        }
    }

    /// Kafka's code, if a broker gave one.
    pub fn code(&self) -> Option<ErrorCode> {
        match self {
            ConnectError::Handshake { code, .. } => *code,
            ConnectError::Rejected { code, .. } | ConnectError::Authentication { code, .. } => {
                Some(*code)
            }
            ConnectError::Setup { source, .. } => source.code(),
            _ => None,
        }
    }

    /// Whether the same call may succeed later.
    pub fn is_retriable(&self) -> bool {
        match self {
            ConnectError::Unreachable { .. }
            | ConnectError::NoBroker { .. }
            | ConnectError::BrokerFaults { .. }
            | ConnectError::UnknownBroker { .. } => true,
            ConnectError::Setup { source, .. } => source.is_retriable(),
            ConnectError::Rejected { code, .. } => code.is_retriable(),
            ConnectError::Token { is_retriable, .. } => *is_retriable,
            _ => false,
        }
    }

    /// Whether the client can never use the cluster again: its credentials are wrong or cannot be
    /// sent, or another cluster has replaced its own. Producers and consumers end then.
    pub(crate) fn is_refused(&self) -> bool {
        use ConnectError::{Authentication, OtherCluster, PlaintextLogin, Token};
        matches!(
            self,
            OtherCluster { .. }
                | Authentication { .. }
                | PlaintextLogin { .. }
                | Token { is_retriable: false, .. }
        )
    }

    /// Whether only a change of configuration or of the cluster can help.
    pub fn is_fatal(&self) -> bool {
        !self.is_retriable()
    }

    /// Always false: nothing is written while connecting.
    pub fn possibly_written(&self) -> bool {
        false
    }
}

/// One request to one broker failed before its response could be decoded.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum RequestError {
    /// No connection could be made.
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// The connection closed before the response. The broker may have processed the request.
    #[error("the connection to {address} closed: {reason}")]
    Disconnected {
        /// The broker's address.
        address: String,
        /// Why, for example the error of the operating system.
        reason: String,
        /// See [`ConnectError::hint`].
        hint: Option<ConnectHint>,
    },
    /// The response timed out. The broker may have processed the request.
    #[error("{address} did not respond to {api} within {timeout:?}")]
    TimedOut {
        /// The broker's address.
        address: String,
        /// The request's name.
        api: String,
        /// How long the client waited for the response.
        timeout: Duration,
    },
    /// Another broker took over while the request waited for its response.
    #[error("{target} moved from broker {previous} to broker {broker} before it responded; retry")]
    Moved {
        /// What moved: the controller, the coordinator of a group, or the leader of a partition.
        target: String,
        /// The broker that did not respond; -1 if it is not known.
        previous: i32,
        /// The broker that took over.
        broker: i32,
        /// Whether the previous broker may have received and processed the request.
        was_sent: bool,
    },
    /// The broker and this client have no version of the request in common.
    #[error(
        "{address} supports no version of {api} that this client supports (client {client_min} to \
         {client_max}, broker {broker}); use a broker of Kafka 2.1 or later"
    )]
    Unsupported {
        /// The broker's address.
        address: String,
        /// The request's name.
        api: String,
        /// Lowest version of this client.
        client_min: i16,
        /// Highest version of this client.
        client_max: i16,
        /// The broker's range, or that it has none.
        broker: String,
    },
    /// The response could not be decoded.
    #[error(
        "failed to decode the {api} v{version} response of {address}: {reason}; please report \
         this as a bug"
    )]
    Malformed {
        /// The broker's address.
        address: String,
        /// The request's name.
        api: String,
        /// The API version of the request.
        version: i16,
        /// What was found, and where.
        reason: String,
    },
    /// The request cannot be encoded in a version that the broker supports.
    #[error("failed to encode the {api} v{version} request: {reason}")]
    Unwritable {
        /// The request's name.
        api: String,
        /// The API version of the request.
        version: i16,
        /// What does not fit.
        reason: String,
    },
    /// The client was closed.
    #[error("the client is closed")]
    Closed,
}

impl RequestError {
    /// See [`ConnectError::hint`].
    pub(crate) fn hint(&self) -> Option<ConnectHint> {
        match self {
            RequestError::Connect(error) => error.hint(),
            RequestError::Disconnected { hint, .. } => *hint,
            _ => None,
        }
    }

    /// Whether the same request may succeed later.
    pub fn is_retriable(&self) -> bool {
        match self {
            RequestError::Connect(error) => error.is_retriable(),
            RequestError::Disconnected { .. }
            | RequestError::TimedOut { .. }
            | RequestError::Moved { .. } => true,
            RequestError::Unsupported { .. }
            | RequestError::Malformed { .. }
            | RequestError::Unwritable { .. }
            | RequestError::Closed => false,
        }
    }

    /// See [`ConnectError::is_refused`].
    pub(crate) fn is_refused(&self) -> bool {
        matches!(self, RequestError::Connect(error) if error.is_refused())
    }

    /// Whether the broker may have processed the request.
    pub fn possibly_written(&self) -> bool {
        matches!(
            self,
            RequestError::Disconnected { .. }
                | RequestError::TimedOut { .. }
                | RequestError::Moved { was_sent: true, .. }
                | RequestError::Malformed { .. }
        )
    }

    /// The Kafka code behind the failure, where there is one.
    pub fn code(&self) -> Option<ErrorCode> {
        match self {
            RequestError::Connect(error) => error.code(),
            _ => None,
        }
    }
}
