//! Authenticates brokers by certificates that contain the broker's number.
//!
//! A certificate is valid if a CA in `listeners.internal.tls.ca` signed it for both sides of a
//! connection, and if it has the name of the broker that presents it. So the certificate of a
//! client or of another broker is rejected even if the same CA signed it, and addresses can change
//! without new certificates. The connecting side checks the name during the handshake, the
//! listening side with the hello.

use std::sync::Arc;

use quinn::crypto::rustls::QuicClientConfig;
use rustls::ClientConfig;
use rustls::client::danger::ServerCertVerifier as _;
use rustls::client::{Resumption, verify_server_name};
use rustls::pki_types::CertificateDer;
use rustls::server::ParsedCertificate;
use varve_config::PeerNames;
use varve_protocol::tls::explain;
use varve_protocol::vocabulary::BrokerId;

use super::hello::HelloError;
use crate::listener::{Certificate, ListenerKind, Loaded, Tls, TlsError, TlsFiles, unix_now};

/// Checks whether the owner of a certificate is `broker`.
///
/// # Errors
/// [`HelloError::OtherCertificate`].
pub fn check_certificate(
    names: &PeerNames,
    broker: BrokerId,
    certificate: Option<&CertificateDer<'static>>,
) -> Result<(), HelloError> {
    let has_name = certificate.is_some_and(|certificate| {
        let parsed = ParsedCertificate::try_from(certificate);
        let name = names.server_name(broker);
        parsed
            .ok()
            .zip(name)
            .is_some_and(|(parsed, name)| verify_server_name(&parsed, &name).is_ok())
    });
    if has_name {
        return Ok(());
    }
    Err(HelloError::OtherCertificate { broker, name: names.of(broker) })
}

/// The certificate of this broker, and the checks for those of others.
#[derive(Clone, Debug)]
pub struct PeerTrust {
    /// For accepted connections.
    pub listening: Arc<Tls>,
    /// The names in the certificates.
    pub names: PeerNames,
    /// For outgoing connections over TCP.
    pub(super) dialing: Arc<ClientConfig>,
}

impl PeerTrust {
    /// Reads the files of `broker`, and checks them as other brokers would. A certificate that they
    /// would reject is an error here, instead of a connection problem later.
    ///
    /// # Errors
    /// [`TlsError`].
    pub fn open(
        files: TlsFiles,
        names: PeerNames,
        broker: BrokerId,
    ) -> Result<PeerTrust, TlsError> {
        let own_names = names.clone();
        let check = Box::new(move |loaded: &Loaded| rejections(loaded, &own_names, broker));
        let certificate = Arc::new(Certificate::open(files, check)?);
        let dialing = Arc::new(dialing(&certificate));
        Ok(PeerTrust {
            listening: Arc::new(Tls::new(certificate, ListenerKind::Brokers)),
            names,
            dialing,
        })
    }

    /// The configuration for outgoing QUIC connections.
    pub(super) fn dialing_quic(&self) -> QuicClientConfig {
        let mut config = (*self.dialing).clone();
        config.alpn_protocols = vec![ListenerKind::Brokers.alpn().to_vec()];
        QuicClientConfig::try_from(config)
            .expect("TLS 1.3 with ring has the suite of QUIC's first packets")
    }
}

/// Why others would reject this certificate.
fn rejections(loaded: &Loaded, names: &PeerNames, broker: BrokerId) -> Vec<String> {
    let verifiers = loaded.verifiers.as_ref().expect("brokers have a CA");
    let (own, between) =
        loaded.key.cert.split_first().expect("a file without certificates is not loaded");
    let mut problems = Vec::new();
    match names.server_name(broker).filter(|_| check_certificate(names, broker, Some(own)).is_ok())
    {
        None => problems.push(format!(
            "the certificate does not have the name {}, by which other brokers verify broker \
             {broker} (listeners.internal.tls.peer_name)",
            names.of(broker)
        )),
        Some(name) => {
            if let Err(error) =
                verifiers.of_servers.verify_server_cert(own, between, &name, &[], unix_now())
            {
                problems.push(format!(
                    "brokers that connect to this broker will reject the certificate: {}",
                    explain(&error)
                ));
            }
        }
    }
    if let Err(error) = verifiers.of_clients.verify_client_cert(own, between, unix_now()) {
        problems.push(format!(
            "brokers that this broker connects to will reject the certificate: {}",
            explain(&error)
        ));
    }
    problems
}

fn dialing(certificate: &Arc<Certificate>) -> ClientConfig {
    let mut config = ClientConfig::builder_with_provider(crate::crypto::provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .expect("ring has suites for every version of TLS")
        // It passes each certificate to the standard verifier, with the current CAs.
        .dangerous()
        .with_custom_certificate_verifier(Arc::clone(certificate) as _)
        .with_client_cert_resolver(Arc::clone(certificate) as _);
    // Each connection authenticates both sides again.
    config.resumption = Resumption::disabled();
    assert!(!config.enable_early_data, "0-RTT is off");
    config
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_without_a_certificate_has_no_identity() {
        let names = PeerNames::parse("b{id}").unwrap();
        let rejected = check_certificate(&names, BrokerId(1), None).unwrap_err();
        assert!(rejected.to_string().contains("does not have the name b1"), "{rejected}");
        assert!(check_certificate(&names, BrokerId(-1), None).is_err());
    }
}
