//! The names and properties of the kinds of clients.

/// The kind of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ClientKind {
    /// Varve's client crate over TCP.
    Crate,
    /// Varve's client crate over QUIC.
    CrateQuic,
    /// librdkafka through the confluent-kafka wheel.
    Librdkafka,
    /// Kafka's own Java clients.
    Java,
    /// franz-go.
    FranzGo,
}

impl ClientKind {
    /// All kinds.
    pub const ALL: [Self; 5] =
        [Self::Crate, Self::CrateQuic, Self::Librdkafka, Self::Java, Self::FranzGo];

    /// The name on the command line.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Crate => "crate",
            Self::CrateQuic => "crate-quic",
            Self::Librdkafka => "librdkafka",
            Self::Java => "java",
            Self::FranzGo => "franz-go",
        }
    }

    /// Returns the variant with this name.
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.name() == name)
    }

    /// Whether the client waits for the response of a broker that does not answer, until a timeout
    /// of half a minute or more. It does not use other brokers in the meantime, because a stopped
    /// process keeps its sockets open.
    pub const fn waits_for_a_silent_broker(self) -> bool {
        !matches!(self, Self::Crate | Self::CrateQuic)
    }
}
