//! The socket addresses of a broker: looks them up, and combines the errors of the attempts to
//! connect to them.

use super::address::Address;
use crate::error::ConnectError;
use std::net::SocketAddr;

/// The socket addresses of a host name, at least one, in the system's order of preference.
pub(super) async fn resolve(address: &Address) -> Result<Vec<SocketAddr>, ConnectError> {
    let unreachable = |reason: String| ConnectError::unreachable(address, reason);
    let found: Vec<SocketAddr> = tokio::net::lookup_host((address.host.as_str(), address.port))
        .await
        .map_err(|error| unreachable(error.to_string()))?
        .collect();
    if found.is_empty() {
        return Err(unreachable("the host name has no address".to_owned()));
    }
    Ok(found)
}

/// One error for all endpoints of a broker. One that was reached says more than those that were
/// not.
pub(super) fn combine_errors(address: &Address, errors: Vec<ConnectError>) -> ConnectError {
    let hint = errors.iter().filter_map(ConnectError::hint).min();
    let mut reasons = Vec::with_capacity(errors.len());
    for error in errors {
        match error {
            ConnectError::Unreachable { reason, .. } => reasons.push(reason),
            error => return error,
        }
    }
    ConnectError::Unreachable { address: address.to_string(), reason: reasons.join("; "), hint }
}
