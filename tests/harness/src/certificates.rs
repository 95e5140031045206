//! Certificates for tests, created by `varve security cert dev-ca`.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::process::{BrokerProcess, binary};

/// The number of brokers that get their own certificate.
pub const BROKERS: i32 = 5;

/// A directory with a CA and the certificates of brokers and a client.
#[derive(Clone, Debug)]
pub struct Certificates {
    directory: PathBuf,
}

impl Certificates {
    /// Creates the certificates in `directory`.
    ///
    /// # Panics
    /// If the command fails.
    pub fn make(directory: &Path) -> Certificates {
        let output = Command::new(binary())
            .args(["security", "cert", "dev-ca", "--nodes", &BROKERS.to_string()])
            .arg(directory)
            .output()
            .expect("the command runs");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Certificates { directory: directory.to_owned() }
    }

    pub fn ca(&self) -> PathBuf {
        self.directory.join("ca.pem")
    }

    /// The client's certificate and key.
    pub fn client(&self) -> (PathBuf, PathBuf) {
        (self.directory.join("client.pem"), self.directory.join("client-key.pem"))
    }

    /// The broker settings that enable TLS and QUIC with these certificates.
    pub fn settings(&self) -> Vec<(String, String)> {
        let quoted = |file: &str| format!("{:?}", self.directory.join(file).display().to_string());
        [
            ("listeners.kafka.tls.cert", quoted("broker.pem")),
            ("listeners.kafka.tls.key", quoted("broker-key.pem")),
            ("listeners.kafka.quic", "true".to_owned()),
        ]
        .map(|(key, value)| (key.to_owned(), value))
        .into()
    }

    /// Starts a broker in `folder` with [`Self::settings`] and these additional ones.
    pub fn start_broker(&self, folder: &Path, further: &[(&str, &str)]) -> BrokerProcess {
        let own = self.settings();
        let own = own.iter().map(|(key, value)| (key.as_str(), value.as_str()));
        BrokerProcess::start(folder, &own.chain(further.iter().copied()).collect::<Vec<_>>())
    }

    /// The broker settings with which broker `id` connects to its peers.
    pub fn peer_settings(&self, id: i32) -> Vec<(String, String)> {
        self.peer_settings_of(&format!("broker-{id}"))
    }

    /// As [`Self::peer_settings`], with the certificate of this name.
    pub fn peer_settings_of(&self, name: &str) -> Vec<(String, String)> {
        let quoted = |file: &str| format!("{:?}", self.directory.join(file).display().to_string());
        [
            ("listeners.internal.tls.cert", quoted(&format!("{name}.pem"))),
            ("listeners.internal.tls.key", quoted(&format!("{name}-key.pem"))),
            ("listeners.internal.tls.ca", quoted("ca.pem")),
        ]
        .map(|(key, value)| (key.to_owned(), value))
        .into()
    }

    /// The broker setting that requires a certificate from every client.
    pub fn client_ca_setting(&self) -> (String, String) {
        let ca = format!("{:?}", self.ca().display().to_string());
        ("listeners.kafka.tls.client_ca".to_owned(), ca)
    }
}
