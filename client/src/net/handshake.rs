//! The first request on a connection: ApiVersions, from the highest version down (KIP-511).

use super::address::Address;
use super::connection::Connection;
use super::connector::{Connector, Endpoint};
use super::socket_addresses::combine_errors;
use super::versions::{BrokerVersions, FIRST_VERSION};
use crate::config::ClientConfig;
use crate::error::{ConnectError, ConnectHint, FaultyBroker, RequestError};
use bytes::{Buf, Bytes};
use std::sync::Arc;
use varve_dns::{ATTEMPT_DELAY, race};
use varve_protocol::condition::BrokerFault;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::{ApiVersionsRequest, ApiVersionsResponse};
use varve_protocol::wire::{ApiKey, Message, Reader};

impl Connection {
    /// Connects to the first endpoint of a broker that answers ApiVersions. A stopped process does
    /// not, although its operating system accepts connections.
    pub(crate) async fn open(
        connector: &Connector,
        address: &Address,
        broker: Option<i32>,
        config: &ClientConfig,
    ) -> Result<Arc<Self>, ConnectError> {
        let endpoints = connector.endpoints(address, config.connect_timeout).await?;
        let opening = async {
            let attempts: Vec<_> = endpoints
                .into_iter()
                .map(|endpoint| open_endpoint(connector, address, endpoint, broker, config))
                .collect();
            let opened = race(attempts, ATTEMPT_DELAY, |_| ()).await;
            opened.map_err(|errors| combine_errors(address, errors))
        };
        tokio::time::timeout(config.connect_timeout, opening).await.unwrap_or_else(|_| {
            Err(ConnectError::Unreachable {
                address: address.to_string(),
                reason: format!("timed out after {:?}", config.connect_timeout),
                hint: None,
            })
        })
    }
}

/// Connects, negotiates versions, and logs in.
async fn open_endpoint(
    connector: &Connector,
    address: &Address,
    endpoint: Endpoint,
    broker: Option<i32>,
    config: &ClientConfig,
) -> Result<Arc<Connection>, ConnectError> {
    let halves = connector.open(address, endpoint).await?;
    let mut connection = Connection::new(halves, address, broker, config);
    let versions = negotiate(&connection).await?;
    connection.set_versions(versions);
    let connection = Arc::new(connection);
    if let Some(authenticator) = &connector.authenticator {
        authenticator.start(&connection).await?;
    }
    Ok(connection)
}

/// Requests the supported versions.
async fn negotiate(connection: &Connection) -> Result<BrokerVersions, ConnectError> {
    let mut version = FIRST_VERSION;
    loop {
        let bytes = ask(connection, version).await?;
        let refused = |code, reason: String| ConnectError::Handshake {
            address: connection.address().to_string(),
            code,
            reason,
        };
        match read(bytes, version).map_err(|reason| refused(None, reason))? {
            Answer::Versions(versions) => return Ok(versions),
            Answer::Lower(lower) if lower < version => version = lower,
            Answer::Lower(_) => {
                let code = ErrorCode::UnsupportedVersion;
                return Err(refused(
                    Some(code),
                    format!("ApiVersions v{version} is not supported"),
                ));
            }
            Answer::Fault(id, fault) => {
                let address = connection.address().to_string();
                let faulty = vec![FaultyBroker { id, address, fault }];
                return Err(ConnectError::BrokerFaults { faulty, others: Vec::new() });
            }
            Answer::Refused(code) => return Err(refused(Some(code), format!("{code:?}"))),
        }
    }
}

async fn ask(connection: &Connection, version: i16) -> Result<Bytes, ConnectError> {
    let request = ApiVersionsRequest {
        client_software_name: "varve-client".to_owned(),
        client_software_version: env!("CARGO_PKG_VERSION").to_owned(),
        accepts_fault: true,
        ..Default::default()
    };
    let address = || connection.address().to_string();
    let setup = |error: RequestError| match error {
        // A broker that is stopping or starting does this, too, so the next attempt may succeed.
        RequestError::Disconnected { reason, hint, .. } => ConnectError::Unreachable {
            address: address(),
            reason: format!(
                "disconnected during the version handshake, the listener may require TLS: {reason}"
            ),
            hint: hint.or(Some(ConnectHint::MayRequireTls)),
        },
        RequestError::TimedOut { .. } => ConnectError::unreachable(address(), error.to_string()),
        error => {
            ConnectError::Handshake { address: address(), code: None, reason: error.to_string() }
        }
    };
    let pending = connection.submit(version, &request).map_err(setup)?;
    let timeout = connection.request_timeout();
    let mut bytes =
        connection.response_bytes(ApiKey::ApiVersions, pending, timeout).await.map_err(setup)?;
    // The header is the correlation id alone, in every version.
    bytes.advance(4);
    Ok(bytes)
}

#[derive(Debug, PartialEq, Eq)]
enum Answer {
    Versions(BrokerVersions),
    /// Try again with this version.
    Lower(i16),
    /// The broker with this ID serves no clients.
    Fault(i32, BrokerFault),
    Refused(ErrorCode),
}

/// Decodes a response to ApiVersions. If the broker does not support the version of the request, it
/// responds in version 0.
fn read(bytes: Bytes, version: i16) -> Result<Answer, String> {
    let code = match bytes.get(..2) {
        Some(code) => i16::from_be_bytes([code[0], code[1]]),
        None => return Err(format!("the response has only {} bytes", bytes.len())),
    };
    let response_version = if code == ErrorCode::UnsupportedVersion.code() { 0 } else { version };
    let mut reader = Reader::new(bytes);
    let response = <ApiVersionsResponse as Message>::decode(&mut reader, response_version)
        .map_err(|error| error.to_string())?;
    Ok(match ErrorCode::from_code(code) {
        ErrorCode::None => Answer::Versions(BrokerVersions::from_wire(&response)),
        ErrorCode::UnsupportedVersion => {
            // Brokers before KIP-511 do not return their versions. Version 0 always works.
            let own =
                response.api_keys.iter().find(|api| api.api_key == ApiKey::ApiVersions.code());
            Answer::Lower(own.map_or(0, |own| own.max_version.min(version - 1).max(0)))
        }
        ErrorCode::KafkaStorageError if response.fault >= 0 => {
            // The client must retry also after a fault that only a newer release knows.
            let fault = BrokerFault::from_code(response.fault).unwrap_or(BrokerFault::FailedDisk);
            Answer::Fault(response.broker_id, fault)
        }
        code => Answer::Refused(code),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_version_is_read_in_version_0() {
        // Error 35, one key: ApiVersions 0 to 3.
        let bytes = Bytes::from_static(&[0, 35, 0, 0, 0, 1, 0, 18, 0, 0, 0, 3]);
        assert_eq!(read(bytes, 4), Ok(Answer::Lower(3)));
        // Error 35 and no keys, as brokers before KIP-511 answer.
        let bytes = Bytes::from_static(&[0, 35, 0, 0, 0, 0]);
        assert_eq!(read(bytes, 4), Ok(Answer::Lower(0)));
        assert!(read(Bytes::from_static(&[0]), 4).is_err());
    }

    #[test]
    fn the_highest_common_version_is_chosen() {
        // No error; ApiVersions 0 to 2.
        let bytes = Bytes::from_static(&[0, 0, 0, 0, 0, 1, 0, 18, 0, 0, 0, 2]);
        let Ok(Answer::Versions(versions)) = read(bytes, 0) else { panic!("not read") };
        assert_eq!(versions.choose(ApiKey::ApiVersions, 0, 4), Some(2));
        assert_eq!(versions.choose(ApiKey::ApiVersions, 0, 1), Some(1));
        assert_eq!(versions.choose(ApiKey::Produce, 3, 9), None);
    }
}
