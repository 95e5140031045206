//! The kinds of transports, as labels for logs and metrics.

/// The transport of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum TransportKind {
    /// Plain TCP.
    Tcp,
    /// TLS over TCP.
    Tls,
    /// A stream of a QUIC connection.
    Quic,
}

impl TransportKind {
    pub const ALL: [TransportKind; 3] =
        [TransportKind::Tcp, TransportKind::Tls, TransportKind::Quic];

    /// The name in metrics and logs.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            TransportKind::Tcp => "tcp",
            TransportKind::Tls => "tls",
            TransportKind::Quic => "quic",
        }
    }
}
