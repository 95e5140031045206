//! Configuration of a [`Client`](crate::Client): addresses, security and timeouts.

use super::property::{ConfigError, duration_serde};
use super::sasl::SaslConfig;
use super::security::{TlsConfig, Transport};
use serde::{Deserialize, Serialize};
use std::time::Duration;
use varve_protocol::backoff::Backoff;

/// How to reach a cluster. Producer, consumer and admin share it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct ClientConfig {
    /// The first brokers to contact, as `host:port`. They return the rest of the cluster.
    /// `tls://host:port` and `quic://host:port` select the transport for all brokers.
    /// `bootstrap.servers`.
    pub bootstrap_servers: Vec<String>,
    /// The transport, unless the addresses select one. `security.protocol`.
    pub transport: Transport,
    /// Certificates, for TLS and QUIC.
    pub tls: TlsConfig,
    /// Credentials, for brokers that require a login.
    pub sasl: SaslConfig,
    /// The name that brokers put into their logs and quotas. `client.id`.
    pub client_id: String,
    /// How long to wait for the response to one request before the connection is closed.
    /// `request.timeout.ms`.
    #[serde(with = "duration_serde")]
    pub request_timeout: Duration,
    /// How long opening a connection may take: resolving the host name, connecting, TLS, the
    /// version handshake and the login. `socket.connection.setup.timeout.ms`.
    #[serde(with = "duration_serde")]
    pub connect_timeout: Duration,
    /// Wait before the first reconnection to a broker that failed. `reconnect.backoff.ms`.
    #[serde(with = "duration_serde")]
    pub reconnect_backoff: Duration,
    /// Longest wait between two reconnections. `reconnect.backoff.max.ms`.
    #[serde(with = "duration_serde")]
    pub reconnect_backoff_max: Duration,
    /// Wait before the first retry of a failed request. `retry.backoff.ms`.
    #[serde(with = "duration_serde")]
    pub retry_backoff: Duration,
    /// Longest wait between two retries. `retry.backoff.max.ms`.
    #[serde(with = "duration_serde")]
    pub retry_backoff_max: Duration,
    /// The maximum age of metadata before it is refreshed. `metadata.max.age.ms`.
    #[serde(with = "duration_serde")]
    pub metadata_max_age: Duration,
    /// How long an administrative call, or a look-up on behalf of a caller, may take with all its
    /// retries. `default.api.timeout.ms`.
    #[serde(with = "duration_serde")]
    pub api_timeout: Duration,
    /// Largest response that is accepted from a broker. `receive.message.max.bytes`.
    pub response_bytes_max: usize,
    /// The maximum number of requests in flight on one connection, of all types.
    pub requests_in_flight_max: usize,
}

impl Default for ClientConfig {
    fn default() -> Self {
        ClientConfig {
            bootstrap_servers: Vec::new(),
            transport: Transport::Tcp,
            tls: TlsConfig::default(),
            sasl: SaslConfig::default(),
            client_id: "varve-client".to_owned(),
            request_timeout: Duration::from_secs(30),
            connect_timeout: Duration::from_secs(10),
            reconnect_backoff: Duration::from_millis(50),
            reconnect_backoff_max: Duration::from_secs(1),
            retry_backoff: Duration::from_millis(100),
            retry_backoff_max: Duration::from_secs(1),
            metadata_max_age: Duration::from_secs(300),
            api_timeout: Duration::from_secs(60),
            response_bytes_max: 256 << 20,
            requests_in_flight_max: 256,
        }
    }
}

impl ClientConfig {
    /// The backoff between the attempts of one request.
    pub(crate) fn backoff(&self) -> Backoff {
        Backoff::new(self.retry_backoff, self.retry_backoff_max)
    }

    /// Checks values that depend on each other.
    pub(crate) fn validate(&self) -> Result<(), ConfigError> {
        if self.bootstrap_servers.iter().all(|server| server.is_empty()) {
            return Err(ConfigError::invalid(
                "bootstrap.servers is not set; set it to host:port[,host:port]",
            ));
        }
        self.tls.validate()?;
        if self.requests_in_flight_max == 0 {
            return Err(ConfigError::invalid("requests_in_flight_max must be at least 1"));
        }
        Ok(())
    }
}
