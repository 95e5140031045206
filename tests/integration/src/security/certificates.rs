//! Certificates as logins: their subjects, their revocation and their expiry.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DnType, IsCa, Issuer,
    KeyPair, RevokedCertParams, date_time_ymd,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use varve_harness::clock::wait_for;
use varve_harness::cluster::PATIENCE;
use varve_harness::connection::{read_frame, request_frame};
use varve_harness::ports::free_addresses;
use varve_harness::process::BrokerProcess;
use varve_protocol::messages::{ApiVersionsRequest, MetadataRequest, PeerHelloRequest};

type Stream = rustls::StreamOwned<rustls::ClientConnection, TcpStream>;

/// A CA whose files are in a folder.
pub(super) struct Authority {
    folder: PathBuf,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    pub(super) fn create(folder: &Path) -> Self {
        let (mut params, key) = (CertificateParams::default(), KeyPair::generate().unwrap());
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        std::fs::write(folder.join("ca.pem"), params.self_signed(&key).unwrap().pem()).unwrap();
        let authority = Self { folder: folder.to_owned(), issuer: Issuer::new(params, key) };
        authority.revoke(&[]);
        authority
    }

    /// Writes the certificate and its key to `NAME.pem`. It is valid for the loopback address and as broker 1,
    /// if `is_broker`.
    pub(super) fn issue(&self, name: &str, is_broker: bool) {
        let hosts = ["127.0.0.1".to_owned(), "broker-1.varve.internal".to_owned()];
        let (mut params, key) = (
            CertificateParams::new(if is_broker { &hosts[..] } else { &[] }).unwrap(),
            KeyPair::generate().unwrap(),
        );
        params.distinguished_name.push(DnType::CommonName, name);
        params.serial_number = Some(name.as_bytes().to_vec().into());
        std::fs::write(
            self.path(name),
            params.signed_by(&key, &self.issuer).unwrap().pem() + &key.serialize_pem(),
        )
        .unwrap();
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.folder.join(format!("{name}.pem"))
    }

    fn revoke(&self, names: &[&str]) {
        let revoked = |name: &&str| RevokedCertParams {
            serial_number: name.as_bytes().to_vec().into(),
            revocation_time: date_time_ymd(2020, 1, 1),
            reason_code: None,
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update: date_time_ymd(2020, 1, 1),
            next_update: date_time_ymd(4000, 1, 1),
            crl_number: (names.len() as u64 + 1).into(),
            issuing_distribution_point: None,
            revoked_certs: names.iter().map(revoked).collect(),
            key_identifier_method: rcgen::KeyIdMethod::Sha256,
        };
        std::fs::write(self.path("crl"), list.signed_by(&self.issuer).unwrap().pem().unwrap())
            .unwrap();
    }

    pub(super) fn pair(
        &self,
        name: &str,
    ) -> (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>) {
        (
            vec![CertificateDer::from_pem_file(self.path(name)).unwrap()],
            PrivateKeyDer::from_pem_file(self.path(name)).unwrap(),
        )
    }

    fn connect(&self, address: SocketAddr, name: &str) -> Stream {
        let mut roots = rustls::RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(self.path("ca")).unwrap()).unwrap();
        let (chain, key) = self.pair(name);
        let config = rustls::ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_client_auth_cert(chain, key)
            .unwrap();
        let stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(PATIENCE / 10)).unwrap();
        Stream::new(
            rustls::ClientConnection::new(Arc::new(config), address.ip().into()).unwrap(),
            stream,
        )
    }
}

#[expect(deprecated, reason = "the broker uses it too")]
pub(super) fn provider() -> Arc<rustls::crypto::CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// Whether the connection has a response to a request.
fn is_served(stream: &mut Stream) -> bool {
    let frame = request_frame(0, 1, &ApiVersionsRequest::default()).unwrap();
    stream.write_all(&frame).is_ok() && read_frame(stream).is_ok()
}

/// Starts a broker whose listeners all use the certificate `broker`. Also returns its internal address.
fn start(authority: &Authority) -> (BrokerProcess, SocketAddr) {
    let internal = free_addresses(1)[0];
    let [own, ca, crl] = ["broker", "ca", "crl"].map(|name| format!("{:?}", authority.path(name)));
    let (voters, bind) = (format!("[\"1@{internal}\"]"), format!("\"{internal}\""));
    let broker = BrokerProcess::start(
        &authority.folder,
        &[
            ("listeners.kafka.tls.cert", &own),
            ("listeners.kafka.tls.key", &own),
            ("listeners.kafka.tls.client_ca", &ca),
            ("listeners.kafka.tls.crl", &crl),
            ("listeners.internal.tls.cert", &own),
            ("listeners.internal.tls.key", &own),
            ("listeners.internal.tls.ca", &ca),
            ("listeners.internal.tls.crl", &crl),
            ("http.tls.cert", &own),
            ("http.tls.key", &own),
            ("http.tls.client_ca", &ca),
            ("http.tls.crl", &crl),
            ("cluster.voters", &voters),
            ("listeners.internal.bind", &bind),
            ("security.principal_rules", "[\"RULE:^CN=([A-Z].*)$/$1/L\"]"),
            ("security.super_users", "[\"User:root\"]"),
        ],
    );
    (broker, internal)
}

#[test]
fn certificates_log_in_until_they_are_revoked() {
    let folder = tempfile::tempdir().unwrap();
    let authority = Authority::create(folder.path());
    [("broker", true), ("twin", true), ("Root", false), ("Ann", false), ("lower", false)]
        .iter()
        .for_each(|(name, is_broker)| authority.issue(name, *is_broker));
    let (broker, internal) = start(&authority);
    let metrics = |name| {
        let (mut stream, mut text) = (authority.connect(broker.http(), name), String::new());
        let _ = stream
            .write_all(b"GET /metrics HTTP/1.1\r\n\r\n")
            .and_then(|()| stream.read_to_string(&mut text));
        text
    };
    assert!(metrics("Root").contains("varve_certificate_expiry_timestamp_seconds{"));
    assert!(
        metrics("Ann").contains("User:ann lacks Describe on Cluster")
            && metrics("lower").starts_with("HTTP/1.1 401")
    );
    let mut unmapped = authority.connect(broker.address(), "lower");
    assert!(
        unmapped
            .write_all(&request_frame(8, 1, &MetadataRequest::default()).unwrap())
            .and_then(|()| read_frame(&mut unmapped))
            .is_err()
    );
    // Only a connection that is accepted as broker 1 learns that this ID is taken.
    let is_broker = |name| {
        let (mut stream, hello) = (
            authority.connect(internal, name),
            PeerHelloRequest { broker_id: 1, ..Default::default() },
        );
        let response = stream
            .write_all(&request_frame(0, 1, &hello).unwrap())
            .and_then(|()| read_frame(&mut stream));
        response.is_ok_and(|frame| String::from_utf8_lossy(&frame).contains("same node.id"))
    };
    assert!(is_broker("twin") && !is_broker("Root"));

    let mut open = authority.connect(broker.address(), "Root");
    assert!(is_served(&mut open));
    authority.revoke(&["Root", "twin"]);
    wait_for("the revocation", PATIENCE, || {
        (!is_served(&mut open) && metrics("Root").is_empty() && !is_broker("twin")).then_some(())
    });
    assert!(
        !is_served(&mut authority.connect(broker.address(), "Root"))
            && is_served(&mut authority.connect(broker.address(), "Ann"))
    );
}

/// Regression: the log had only the name of an enum variant.
#[test]
fn the_log_says_why_a_certificate_is_rejected() {
    let folder = tempfile::tempdir().unwrap();
    let authority = Authority::create(folder.path());
    authority.issue("broker", true);
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let pem = params.self_signed(&key).unwrap().pem() + &key.serialize_pem();
    std::fs::write(authority.path("self-signed"), pem).unwrap();
    let (broker, _) = start(&authority);
    assert!(!is_served(&mut authority.connect(broker.address(), "self-signed")));
    wait_for("the explanation", PATIENCE, || {
        broker.log_tail().contains("basicConstraints=critical,CA:FALSE").then_some(())
    });
}

/// Regression: the listener for clients loaded it, and locked out all clients.
#[test]
fn a_certificate_that_the_internal_listener_rejects_is_not_shown_to_clients() {
    let folder = tempfile::tempdir().unwrap();
    let authority = Authority::create(folder.path());
    authority.issue("broker", true);
    authority.issue("Root", false);
    let (broker, _) = start(&authority);
    authority.issue("broker", false);
    wait_for("the reload", PATIENCE, || {
        broker.log_tail().contains("failed to reload").then_some(())
    });
    assert!(is_served(&mut authority.connect(broker.address(), "Root")));
    assert!(!broker.log_tail().contains("reloaded TLS certificate"));
}
