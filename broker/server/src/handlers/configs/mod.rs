//! Handlers for the configuration of topics and brokers.

pub(crate) mod alter_configs;
pub(crate) mod config_changes;
pub(crate) mod config_resource;
pub(crate) mod describe_configs;
pub(crate) mod list_config_resources;

#[cfg(test)]
mod tests;
