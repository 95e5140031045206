//! Combines the errors of the attempts to connect to the socket addresses of a broker.

use super::address::Address;
use crate::error::ConnectError;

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
