//! Configuration: one struct each for client, producer and consumer. Each can also be read from a
//! `.properties` file with Kafka's names.

mod client;
mod consumer;
mod producer;
mod property;
mod sasl;
mod security;
mod table;

pub use client::ClientConfig;
pub use consumer::{
    AssignmentStrategy, CommitPolicy, ConsumerConfig, GroupProtocol, IsolationLevel, OffsetReset,
};
pub use producer::{Partitioner, ProducerConfig};
pub use property::ConfigError;
pub use sasl::{SaslConfig, SaslMechanism};
pub use security::{TlsConfig, Transport};

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_are_valid() {
        ProducerConfig::default().validate().unwrap();
        ConsumerConfig::default().validate().unwrap();
        assert!(ClientConfig::default().validate().is_err(), "bootstrap.servers is not set");
    }
}
