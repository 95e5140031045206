//! The identity of a client.

use std::fmt;
use std::sync::Arc;

use rustls::pki_types::CertificateDer;
use x509_cert::Certificate;
use x509_cert::der::Decode as _;

/// The type of all principals so far, as in Kafka.
const USER: &str = "User:";
const ANONYMOUS: &str = "ANONYMOUS";

/// The identity of a client, `User:` and a name, as Kafka's ACLs write it.
///
/// The name is the subject of the client's certificate (`CN=app,O=example`, RFC 4514), or `ANONYMOUS` without a
/// certificate. If the certificate has no readable subject, it is the certificate's SHA-256 fingerprint, so that
/// a verified client never counts as anonymous.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Principal {
    name: Arc<str>,
}

impl Principal {
    /// A client that has not identified itself.
    pub(crate) fn anonymous() -> Self {
        Self { name: Arc::from(ANONYMOUS) }
    }

    /// The subject of a client's certificate, which the listener has verified.
    pub(crate) fn of_certificate(certificate: Option<&CertificateDer<'_>>) -> Self {
        let Some(certificate) = certificate else { return Self::anonymous() };
        let subject = Certificate::from_der(certificate)
            .map(|certificate| certificate.tbs_certificate().subject().to_string());
        let name = subject.ok().filter(|subject| !subject.is_empty());
        Self { name: Arc::from(name.unwrap_or_else(|| fingerprint(certificate))) }
    }

    /// A broker that sends a request of its own. No certificate has this name, because a subject contains `=`.
    pub(crate) fn broker() -> Self {
        Self { name: Arc::from("BROKER") }
    }

    /// Reads what [`fmt::Display`] writes. Anything else is anonymous.
    pub(crate) fn parse(text: &str) -> Self {
        match text.strip_prefix(USER) {
            Some(name) if !name.is_empty() => Self { name: Arc::from(name) },
            _ => Self::anonymous(),
        }
    }
}

fn fingerprint(certificate: &CertificateDer<'_>) -> String {
    let digest = ring::digest::digest(&ring::digest::SHA256, certificate);
    let hex: String = digest.as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
    format!("SHA256={hex}")
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{USER}{}", self.name)
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair};

    use super::*;

    #[test]
    fn subject_of_the_certificate_is_the_name() {
        let mut subject = DistinguishedName::new();
        subject.push(DnType::OrganizationName, "Example, Inc.");
        subject.push(DnType::CommonName, "app");
        let mut params = CertificateParams::default();
        params.distinguished_name = subject;
        let key = KeyPair::generate().unwrap();
        let certificate = params.self_signed(&key).unwrap();
        let principal = Principal::of_certificate(Some(certificate.der()));
        assert_eq!(principal.to_string(), "User:CN=app,O=Example\\, Inc.");
        assert_eq!(Principal::parse(&principal.to_string()), principal);
    }

    #[test]
    fn only_clients_without_a_certificate_are_anonymous() {
        assert_eq!(Principal::of_certificate(None).to_string(), "User:ANONYMOUS");
        let unreadable = CertificateDer::from(vec![0x30, 0x03, 1, 2]);
        let fingerprint = Principal::of_certificate(Some(&unreadable)).to_string();
        assert!(fingerprint.starts_with("User:SHA256="), "{fingerprint}");
        assert_eq!(Principal::parse("Group:admins"), Principal::anonymous());
    }
}
