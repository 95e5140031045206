//! Handlers for authentication, authorization and quotas.

pub(crate) mod acls;
pub(crate) mod authorized_operations;
pub(crate) mod client_quotas;
pub(crate) mod describe_user_scram_credentials;
pub(crate) mod sasl;
