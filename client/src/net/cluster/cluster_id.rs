//! A client belongs to the first cluster whose ID it receives.
//!
//! Producer IDs, offsets and member IDs are valid in one cluster only, and another cluster accepts
//! many of them without an error. The client therefore checks the cluster ID of each new connection
//! before it uses the connection.

use super::super::connection::Connection;
use crate::error::{ConnectError, RequestError};
use std::time::Duration;
use varve_protocol::messages::{MetadataRequest, MetadataResponse};

/// Requests the broker's cluster ID, and compares it with `expected`.
pub(super) async fn verify(
    connection: &Connection,
    expected: &str,
    timeout: Duration,
) -> Result<(), ConnectError> {
    let failed = |error: RequestError| ConnectError::Unreachable {
        address: connection.address().to_string(),
        reason: format!("failed to get the cluster id: {error}"),
        hint: error.hint(),
    };
    let version = connection.version::<MetadataRequest>().map_err(failed)?;
    let request = MetadataRequest { topics: Some(Vec::new()), ..Default::default() };
    let response = connection.request(version, &request, timeout).await.map_err(failed)?;
    compare(connection, expected, &response)
}

/// Closes the connection if the response is from another cluster.
pub(super) fn compare(
    connection: &Connection,
    expected: &str,
    response: &MetadataResponse,
) -> Result<(), ConnectError> {
    match response.cluster_id.as_deref() {
        Some(found) if !found.is_empty() && found != expected => {
            connection.close("the broker belongs to another cluster");
            Err(ConnectError::OtherCluster {
                address: connection.address().to_string(),
                expected: expected.to_owned(),
                found: found.to_owned(),
            })
        }
        _ => Ok(()),
    }
}

/// One broker of another cluster does not prove that the cluster was replaced: it may have got the
/// address of a broker that has moved. Such a broker counts as unreachable.
pub(super) fn as_unreachable(error: ConnectError) -> ConnectError {
    match error {
        ConnectError::OtherCluster { address, found, .. } => {
            let reason = format!("the broker belongs to another cluster, {found}");
            ConnectError::unreachable(address, reason)
        }
        error => error,
    }
}
