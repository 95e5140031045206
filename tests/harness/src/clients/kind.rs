//! The client libraries that the harness can run.

use std::fmt;

use clap::ValueEnum;

use super::verifiable;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum ClientKind {
    /// Varve's client crate over TCP.
    Crate,
    /// Varve's client crate over QUIC.
    CrateQuic,
    /// librdkafka through the confluent-kafka wheel.
    Librdkafka,
    /// Kafka's own Java clients.
    Java,
    FranzGo,
}

impl ClientKind {
    /// Whether this is the client of another project.
    pub const fn is_external(self) -> bool {
        !matches!(self, Self::Crate | Self::CrateQuic)
    }

    /// Installs what the client needs. If that fails, prints that it is skipped and returns false.
    pub fn prepare(self) -> bool {
        let skip = |missing: &String| println!("SKIPPED {self}: {missing}");
        !self.is_external() || verifiable::prepare(&self.to_string()).inspect_err(skip).is_ok()
    }
}

/// The name on the command line.
impl fmt::Display for ClientKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().ok_or(fmt::Error)?.get_name())
    }
}
