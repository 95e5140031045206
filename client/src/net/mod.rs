//! Addresses of brokers, connections, and metadata.
//!
//! IO is in `connection` (one ordered stream of requests), in `connector` with `socket_addresses`,
//! `transport`, `tls`, `quic` and `dial` (the byte streams), and in `cluster` (the choice of a
//! connection). The rest are values.
//!
//! No call depends on one broker. How long each may wait:
//!
//! | call | waits for | at most |
//! |---|---|---|
//! | looking up a host name | the first answer of DNS; with an earlier answer, 100 ms | `connect_timeout` |
//! | opening a connection | TCP, TLS, ApiVersions, the login and the cluster ID; the next socket address starts after 250 ms | `connect_timeout` |
//! | reopening a connection | the backoff after a failure, then as above | `reconnect_backoff_max` more |
//! | request to any broker: metadata, FindCoordinator, InitProducerId | the first response; the next broker is asked after 250 ms, or up to 1 s if the cluster responds slowly | `connect_timeout` and `request_timeout` |
//! | request to the controller, a coordinator or a leader | the response, or another broker that took over, looked up every second | `request_timeout` |
//! | request to one broker by its ID | the response | `request_timeout` |
//! | [`Cluster::coordinator`] | a coordinator, while brokers respond that there is none yet | `api_timeout` |
//! | administrative call | success; retriable errors are retried | `api_timeout` |
//! | topic that a broker does not know | metadata that reaches the broker | [`MISSING_TOPIC_TIMEOUT`] |
//!
//! A connection whose oldest request gets no response within its timeout, at least one second, is
//! closed, also if the caller is gone. After a broker was late, other brokers are preferred for
//! three seconds.

mod address;
mod cluster;
mod connection;
mod connector;
mod credential_file;
mod dial;
mod environment;
mod erased;
mod handshake;
mod metadata;
#[cfg(feature = "oidc")]
mod oidc;
#[cfg(feature = "quic")]
mod quic;
mod sasl;
mod socket_addresses;
#[cfg(feature = "tls")]
mod tls;
mod token;
mod transport;
mod versions;

pub(crate) use cluster::{Cluster, Lane, MISSING_TOPIC_TIMEOUT, Target};
pub(crate) use connection::{Connection, PendingResponse, PendingWrite};
pub use dial::{Dial, Dialing, Stream};
pub(crate) use environment::Environment;
pub(crate) use erased::{ErasedRequest, ErasedResponse};
#[cfg(test)]
pub(crate) use metadata::test_topic;
pub(crate) use metadata::{LeaderHint, MetadataCache, TopicMetadata};
pub use token::Token;
