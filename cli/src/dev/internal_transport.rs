//! The transport between the brokers of `varve dev`.

use std::path::Path;

use varve_config::InternalListenerConfig;

use crate::exit::CliError;
use crate::security::certificates::{Authority, CA, broker_file, key_file};

/// The directory of the certificates.
pub(super) const CERTIFICATES: &str = "certs";

/// The transport between brokers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum InternalTransport {
    /// TCP without TLS
    #[default]
    Tcp,
    /// TLS over TCP, with certificates on both sides
    Tls,
    /// QUIC, with certificates on both sides
    Quic,
}

impl InternalTransport {
    /// Creates a certificate for each of `nodes` brokers in `folder`, unless they exist.
    pub(super) fn make_certificates(self, folder: &Path, nodes: u16) -> Result<(), CliError> {
        let directory = folder.join(CERTIFICATES);
        if directory.join(key_file(&broker_file(nodes))).exists() {
            return Ok(());
        }
        let hosts = ["localhost".to_owned(), "127.0.0.1".to_owned()];
        let authority = Authority::create(&directory)?;
        (1..=nodes).try_for_each(|id| authority.issue_for_broker(id, &hosts))
    }

    /// Configures the internal listener of broker `id` for this transport.
    pub(super) fn configure(self, listener: &mut InternalListenerConfig, folder: &Path, id: u16) {
        if self == InternalTransport::Tcp {
            return;
        }
        let directory = folder.join(CERTIFICATES);
        listener.quic = self == InternalTransport::Quic;
        listener.tls.cert = Some(directory.join(broker_file(id)));
        listener.tls.key = Some(directory.join(key_file(&broker_file(id))));
        listener.tls.ca = Some(directory.join(CA));
    }
}
