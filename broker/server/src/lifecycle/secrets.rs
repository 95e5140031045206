//! Reads the certificates, keys and passwords that a configuration names.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use varve_config::{BrokerConfig, HttpTlsConfig, ListenerTlsConfig, PeerNames, require_file};
use varve_net::listener::{Tls, TlsFiles, warn_if_readable};
use varve_net::peers::{PeerTransport, PeerTrust};
use varve_protocol::codec::Secret;
use varve_protocol::vocabulary::BrokerId;
use varve_security::{PrincipalRules, Provider, SecurityFiles};

use crate::start_error::StartError;

/// Checks the files of a configuration, as a start does.
///
/// # Errors
/// The error with which the broker would not start.
pub fn check_files(config: &BrokerConfig) -> Result<(), StartError> {
    Secrets::read(config).map(drop)
}

#[derive(Debug)]
pub(crate) struct Secrets {
    /// For each listener for clients, in their order.
    pub(crate) clients: Vec<Option<Arc<Tls>>>,
    pub(crate) brokers: PeerTransport,
    pub(crate) http: Option<Arc<Tls>>,
    pub(crate) security: SecurityFiles,
}

impl Secrets {
    pub(crate) fn read(config: &BrokerConfig) -> Result<Self, StartError> {
        let clients = config.listeners.for_clients().map(|(name, listener)| {
            let ListenerTlsConfig { cert, key, client_ca, crl, versions, .. } = &listener.tls;
            let is_optional = listener.accepts_certificates() && listener.uses_sasl();
            let files = files([cert, key, client_ca, crl], is_optional);
            let tls = open_tls(&format!("listeners.{name}"), files)?;
            Ok(tls.map(|tls| Arc::new(tls.with_versions(versions))))
        });
        let clients = clients.collect::<Result<Vec<_>, StartError>>()?;
        let HttpTlsConfig { cert, key, client_ca, crl } = &config.http.tls;
        let http = open_tls(
            "http",
            files([cert, key, client_ca, crl], true).filter(|_| config.http.bind.is_some()),
        )?
        .map(Arc::new);
        let brokers = peer_transport(config)?;
        for (tls, trust) in
            clients.iter().flatten().chain(&http).filter_map(|tls| Some((tls, brokers.trust()?)))
        {
            tls.certificate.follow(&trust.listening.certificate);
        }
        let all = clients
            .iter()
            .flatten()
            .chain(&http)
            .chain(brokers.trust().map(|trust| &trust.listening));
        let certificates = all.map(|tls| Arc::clone(&tls.certificate)).collect();
        let security = &config.security;
        let invalid = |key| move |problem| StartError::Security { key, problem };
        let provider =
            if config.listeners.for_clients().any(|(_, listener)| listener.accepts_tokens()) {
                require("security.oidc.ca", security.oidc.ca.as_deref())?;
                Provider::open(&security.oidc)
                    .map_err(|error| error.to_string())
                    .map_err(invalid("oidc.ca"))?
            } else {
                None
            };
        require("security.admin_password_file", security.admin_password_file.as_deref())?;
        let admin_password = security.admin_password_file.as_deref().map(read_password).transpose();
        let security = SecurityFiles {
            rules: PrincipalRules::parse(&security.principal_rules)
                .map_err(invalid("principal_rules"))?,
            provider: provider.map(Arc::new),
            admin_password: admin_password.map_err(invalid("admin_password_file"))?,
            certificates,
        };
        Ok(Self { clients, brokers, http, security })
    }
}

fn files(paths: [&Option<PathBuf>; 4], is_certificate_optional: bool) -> Option<TlsFiles> {
    let [cert, key, ca, crl] = paths.map(Clone::clone);
    Some(TlsFiles { cert: cert?, key: key?, ca, crl, is_certificate_optional })
}

fn open_tls(section: &str, files: Option<TlsFiles>) -> Result<Option<Tls>, StartError> {
    let Some(files) = files else { return Ok(None) };
    require_tls_files(section, "client_ca", &files)?;
    Tls::open(files)
        .map(Some)
        .map_err(|source| StartError::Tls { section: section.to_owned(), source: Box::new(source) })
}

/// `ca_name` is the name of the key for the CAs in this section.
fn require_tls_files(section: &str, ca_name: &str, files: &TlsFiles) -> Result<(), StartError> {
    let paths = [
        ("cert", Some(files.cert.as_path())),
        ("key", Some(files.key.as_path())),
        (ca_name, files.ca.as_deref()),
        ("crl", files.crl.as_deref()),
    ];
    paths.into_iter().try_for_each(|(name, path)| require(&format!("{section}.tls.{name}"), path))
}

/// Comes before each read, because the errors of a read print the path.
fn require(key: &str, path: Option<&Path>) -> Result<(), StartError> {
    Ok(path.map_or(Ok(()), |path| require_file(key, path))?)
}

fn peer_transport(config: &BrokerConfig) -> Result<PeerTransport, StartError> {
    let listener = &config.listeners.internal;
    let tls = &config.listeners.internal.tls;
    let files = files([&tls.cert, &tls.key, &tls.ca, &tls.crl], false);
    let Some(files) = files.filter(|files| files.ca.is_some() && !config.cluster.voters.is_empty())
    else {
        return Ok(PeerTransport::Tcp);
    };
    require_tls_files("listeners.internal", "ca", &files)?;
    let names = PeerNames::parse(&tls.peer_name).expect("the configuration was checked");
    let trust = PeerTrust::open(files, names, BrokerId(config.node.id));
    let trust = trust.map_err(|source| StartError::Tls {
        section: "listeners.internal".to_owned(),
        source: Box::new(source),
    })?;
    Ok(if listener.quic { PeerTransport::Quic(trust) } else { PeerTransport::Tls(trust) })
}

/// A line break at the end does not belong to the password.
fn read_password(path: &Path) -> Result<Secret, String> {
    let text = std::fs::read_to_string(path)
        .map_err(|error| format!("failed to read {}: {error}", path.display()))?;
    warn_if_readable(path);
    match text.trim_end_matches(['\r', '\n']) {
        "" => Err(format!("{} is empty; put a password in it", path.display())),
        password => Ok(Secret::new(password)),
    }
}
