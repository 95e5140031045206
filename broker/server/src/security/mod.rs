//! Identity and permissions of clients.
//!
//! - `principal`: who sends a request. It comes with the connection, and with a request that another broker
//!   forwards.
//! - `access`: operations and resources. `authorizer`: decides whether they are allowed.

mod access;
mod authorizer;
mod principal;

pub(crate) use access::{Access, Operation, Resource};
pub(crate) use authorizer::{AllowAll, Authorizer, authorize};
pub(crate) use principal::Principal;
