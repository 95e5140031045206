//! Authenticates brokers by certificates that contain the broker's number.
//!
//! A certificate is valid if a CA in `listeners.internal.tls.ca` signed it for both sides of a
//! connection, and if it has the name of the broker that presents it. So the certificate of a
//! client or of another broker is rejected even if the same CA signed it, and addresses can change
//! without new certificates. The connecting side checks the name during the handshake, the
//! listening side with the hello.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quinn::crypto::rustls::QuicClientConfig;
use rustls::client::{Resumption, verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{ClientConfig, RootCertStore};
use thiserror::Error;
use varve_config::PeerNames;
use varve_protocol::vocabulary::BrokerId;
use varve_runtime::clock;

use super::hello::HelloError;
use crate::listener::{Certificate, ListenerKind, Tls, authorities};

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

/// The PEM files for TLS between brokers.
#[derive(Clone, Debug)]
pub struct PeerFiles {
    /// This broker's certificate chain.
    pub cert: PathBuf,
    /// Its private key.
    pub key: PathBuf,
    /// The CAs of all brokers.
    pub ca: PathBuf,
}

/// Why other brokers would reject this one, or it them: all reasons that were found.
#[derive(Debug, Error)]
#[error("listeners.internal.tls: {}", .problems.join("; "))]
pub struct TrustError {
    /// One sentence each.
    pub problems: Vec<String>,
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
    /// [`TrustError`].
    pub fn open(
        files: &PeerFiles,
        names: PeerNames,
        broker: BrokerId,
    ) -> Result<PeerTrust, TrustError> {
        let certificate = Certificate::open(&files.cert, &files.key);
        let roots = authorities(&files.ca);
        let (certificate, roots) = match (certificate, roots) {
            (Ok(certificate), Ok(roots)) => (Arc::new(certificate), roots),
            (certificate, roots) => {
                let problems = [certificate.err(), roots.err()].into_iter().flatten();
                return Err(TrustError { problems: problems.map(|it| it.to_string()).collect() });
            }
        };
        let mut problems = rejections(&certificate.chain(), &roots, &names, broker);
        for problem in &mut problems {
            *problem = format!("{}: {problem}", files.cert.display());
        }
        if !problems.is_empty() {
            return Err(TrustError { problems });
        }
        let dialing = Arc::new(dialing(&certificate, &roots));
        let authorities = (files.ca.clone(), roots);
        let listening = Tls::new(certificate, Some(&authorities), ListenerKind::Brokers)
            .map_err(|error| TrustError { problems: vec![error.to_string()] })?;
        Ok(PeerTrust { listening: Arc::new(listening), names, dialing })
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
fn rejections(
    chain: &[CertificateDer<'static>],
    roots: &Arc<RootCertStore>,
    names: &PeerNames,
    broker: BrokerId,
) -> Vec<String> {
    let mut problems = Vec::new();
    let Some((own, between)) = chain.split_first() else { return problems };
    if check_certificate(names, broker, Some(own)).is_err() {
        problems.push(format!(
            "the certificate does not have the name {}, by which other brokers verify broker \
             {broker} (listeners.internal.tls.peer_name)",
            names.of(broker)
        ));
    }
    let provider = crate::crypto::provider();
    let now_ms = u64::try_from(clock::wall().0).unwrap_or(0);
    let now = UnixTime::since_unix_epoch(Duration::from_millis(now_ms));
    let algorithms = provider.signature_verification_algorithms.all;
    let listening = ParsedCertificate::try_from(own).and_then(|own| {
        verify_server_cert_signed_by_trust_anchor(&own, roots, between, now, algorithms)
    });
    if let Err(error) = listening {
        problems.push(format!(
            "brokers that connect to this broker will reject the certificate: {error}"
        ));
    }
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::clone(roots), provider).build();
    let connecting = match verifier {
        Ok(verifier) => verifier
            .verify_client_cert(own, between, now)
            .map(drop)
            .map_err(|error| error.to_string()),
        Err(error) => Err(error.to_string()),
    };
    if let Err(error) = connecting {
        problems.push(format!(
            "brokers that this broker connects to will reject the certificate: {error}"
        ));
    }
    problems
}

fn dialing(certificate: &Arc<Certificate>, roots: &Arc<RootCertStore>) -> ClientConfig {
    let provider = crate::crypto::provider();
    let mut config = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .expect("ring has suites for every version of TLS")
        .with_root_certificates(Arc::clone(roots))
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
