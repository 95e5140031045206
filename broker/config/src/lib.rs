//! The configuration of a broker, which is read at its start.
//!
//! The structs in `schema` define the name, type, default and documentation of every key. The
//! loader, `--dump-config`, `config/varve.toml` and `docs/reference/configuration.md` are based on
//! them. `validation` checks the values. `machine` and `memory_plan` compute the sizes that are not
//! set. `kafka` translates the configuration of a Kafka broker.
//!
//! The configuration of topics and of the whole cluster is stored in the metadata log and changed by
//! commands. The keys in `cluster_keys` supply its first values. For other such keys, the error
//! message names the command.
#![forbid(unsafe_code)]

mod cluster_keys;
mod credential_file;
mod kafka;
mod kubernetes;
mod listeners;
mod load;
mod machine;
mod memory_plan;
mod nearest;
mod peer_names;
mod problem;
mod reference;
mod schema;
mod static_config;
mod validation;
mod value;
mod voter;

#[cfg(test)]
mod tests;

pub use cluster_keys::cluster_setting;
pub use cluster_keys::warn_about_ignored_keys;
pub use credential_file::{MissingFile, require_file};
pub use kafka::KafkaNotes;
pub use listeners::KAFKA_LISTENER;
pub use load::{Loaded, Origin, Sources, SourcesBuilder};
pub use machine::Machine;
pub use nearest::nearest;
pub use peer_names::{ID_PLACEHOLDER, PeerNames};
pub use problem::{ConfigError, Problem};
pub use schema::*;
pub use value::{ByteSize, ConfigValue, DurationMs, Raw, ReplicaCount};
pub use varve_protocol::redaction::redact_urls;
pub use voter::Voter;

/// The exit code for an invalid configuration (`EX_CONFIG` in sysexits.h).
pub const EXIT_CONFIG: u8 = 78;
