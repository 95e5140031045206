//! What the operator wants of a broker.

use varve_protocol::codec::{DecodeError, EncodeError, Field, Reader, Writer};

/// The numbers are stored in the metadata log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum BrokerIntent {
    /// It gets its share of the replicas.
    #[default]
    Serve = 0,
    /// Its replicas move to other brokers, and it gets no new ones.
    Drain = 1,
    /// It is drained, loses its vote, stops, and is removed from the cluster.
    Decommission = 2,
}

impl BrokerIntent {
    const ALL: [Self; 3] = [Self::Serve, Self::Drain, Self::Decommission];

    /// The state of a broker with this intent, for operators.
    #[must_use]
    pub fn state(self) -> &'static str {
        match self {
            Self::Serve => "in service",
            Self::Drain => "drained",
            Self::Decommission => "decommissioned",
        }
    }
}

impl Field for BrokerIntent {
    fn decode(reader: &mut Reader, version: i16, flexible: bool) -> Result<Self, DecodeError> {
        let position = reader.position();
        let found = i8::decode(reader, version, flexible)?;
        let intent = Self::ALL.into_iter().find(|intent| *intent as i8 == found);
        intent.ok_or(DecodeError::UnknownVariant { position, found })
    }

    fn encode(&self, writer: &mut Writer, version: i16, flexible: bool) -> Result<(), EncodeError> {
        (*self as i8).encode(writer, version, flexible)
    }
}
