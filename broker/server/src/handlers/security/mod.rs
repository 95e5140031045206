//! Handlers for authentication, authorization and quotas.

mod acls;
mod client_quotas;
mod disabled;
mod items;
mod roles;
mod users;
