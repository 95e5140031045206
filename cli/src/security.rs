//! `varve security`: creates certificates for development.

use std::fs::{self, OpenOptions};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use clap::Subcommand;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};
use varve_config::{BrokerConfig, ID_PLACEHOLDER};

use super::clock;
use super::exit::CliError;
use super::output::print_text;

/// Maximum number of brokers that get a certificate.
const NODES_MAX: i64 = 1_000;
/// Seconds of a mean Gregorian year.
const YEAR_SECONDS: i64 = 31_556_952;

/// The commands about security.
#[derive(Debug, Subcommand)]
pub(crate) enum SecurityCommand {
    /// Create certificates
    #[command(subcommand)]
    Cert(CertCommand),
}

/// The commands about certificates.
#[derive(Debug, Subcommand)]
pub(crate) enum CertCommand {
    /// Create a CA and certificates for brokers and a client, for development only
    DevCa(DevCaArgs),
}

#[derive(Debug, clap::Args)]
pub(crate) struct DevCaArgs {
    /// Output directory
    #[arg(value_name = "DIR", default_value = "varve-certs")]
    directory: PathBuf,
    /// Additional host name or IP address of the brokers, beside localhost, 127.0.0.1 and ::1; can
    /// be repeated
    #[arg(long = "host", value_name = "NAME")]
    hosts: Vec<String>,
    /// Number of brokers that get a certificate for the internal listener, from broker 1 on
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=NODES_MAX))]
    nodes: u16,
    /// Overwrite existing files
    #[arg(long)]
    force: bool,
}

pub(crate) fn run(command: &SecurityCommand) -> Result<(), CliError> {
    match command {
        SecurityCommand::Cert(CertCommand::DevCa(arguments)) => dev_ca(arguments),
    }
}

fn dev_ca(arguments: &DevCaArgs) -> Result<(), CliError> {
    let directory = &arguments.directory;
    let mut hosts = vec!["localhost".to_owned(), "127.0.0.1".to_owned(), "::1".to_owned()];
    hosts.extend(arguments.hosts.iter().cloned());
    let made = DevCertificates::make(&hosts, arguments.nodes).map_err(|error| {
        CliError::usage(format!("failed to create a certificate for {}: {error}", hosts.join(", ")))
    })?;
    made.write(directory, arguments.force).map_err(|(path, error)| {
        let failed = CliError::failed(format!("failed to write {}: {error}", path.display()));
        if error.kind() == ErrorKind::AlreadyExists {
            failed.help("choose another directory, or overwrite it with --force")
        } else {
            failed
        }
    })?;
    let directory = fs::canonicalize(directory)?;
    let at = |name: &str| directory.join(name).display().to_string();
    let (ca, brokers) = (at(CA), arguments.nodes);
    print_text(&format!(
        "Created a CA and certificates for development in {}.\n\
         The brokers' certificates are valid for {}. Keep the keys (*-key.pem) secret.\n\n\
         In a broker's configuration file, for clients:\n\n\
         [listeners.kafka]\n\
         quic = true\n\n\
         [listeners.kafka.tls]\n\
         cert = \"{}\"\n\
         key = \"{}\"\n\
         # Require client certificates:\n\
         # client_ca = \"{ca}\"\n\n\
         and for the other brokers (here broker 1 of {brokers}; each broker has its own certificate):\n\n\
         [listeners.internal]\n\
         quic = true    # or false: TLS over TCP\n\n\
         [listeners.internal.tls]\n\
         cert = \"{}\"\n\
         key = \"{}\"\n\
         ca = \"{ca}\"\n\n\
         For clients:\n\n  \
         varve --ca {ca} --brokers quic://localhost:9092 cluster info\n  \
         varve --ca {ca} --brokers tls://localhost:9092 cluster info\n  \
         kcat -b localhost:9092 -X security.protocol=SSL -X ssl.ca.location={ca} -L\n\n\
         and, if the broker requires client certificates, --tls-cert {} --tls-key {}.\n",
        directory.display(),
        hosts.join(", "),
        at(BROKER),
        at(BROKER_KEY),
        at(&broker_file(1)),
        at(&broker_key_file(1)),
        at(CLIENT),
        at(CLIENT_KEY),
    ))
}

/// File with the certificate of the CA.
pub(crate) const CA: &str = "ca.pem";
/// File with the private key of the CA.
pub(crate) const CA_KEY: &str = "ca-key.pem";
/// File with the certificate that all brokers present to clients.
pub(crate) const BROKER: &str = "broker.pem";
/// File with the private key of [`BROKER`].
pub(crate) const BROKER_KEY: &str = "broker-key.pem";
/// File with the certificate of a client.
pub(crate) const CLIENT: &str = "client.pem";
/// File with the private key of the client.
pub(crate) const CLIENT_KEY: &str = "client-key.pem";

/// File with the certificate of broker `id` for the internal listener.
pub(crate) fn broker_file(id: u16) -> String {
    format!("broker-{id}.pem")
}

/// File with the private key of broker `id`.
pub(crate) fn broker_key_file(id: u16) -> String {
    format!("broker-{id}-key.pem")
}

/// Certificates and private keys in PEM format, with their file names.
pub(crate) struct DevCertificates {
    files: Vec<(String, String)>,
}

/// A certificate that is not a CA.
struct Leaf {
    file: String,
    key_file: String,
    name: String,
    hosts: Vec<String>,
    usages: Vec<ExtendedKeyUsagePurpose>,
}

impl DevCertificates {
    /// Creates a CA, a certificate that all brokers present to clients, a certificate for each of
    /// the brokers 1 to `brokers`, and a client certificate. The certificates of brokers are valid
    /// for `hosts`.
    pub(crate) fn make(hosts: &[String], brokers: u16) -> Result<DevCertificates, rcgen::Error> {
        let mut params = params(Vec::new(), "varve development CA")?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = KeyPair::generate()?;
        let ca = params.self_signed(&key)?;
        let mut files = vec![(CA.to_owned(), ca.pem()), (CA_KEY.to_owned(), key.serialize_pem())];
        let issuer = Issuer::new(params, key);
        for leaf in leaves(hosts, brokers) {
            let mut params = self::params(leaf.hosts, &leaf.name)?;
            params.use_authority_key_identifier_extension = true;
            params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
            params.extended_key_usages = leaf.usages;
            let key = KeyPair::generate()?;
            let certificate = params.signed_by(&key, &issuer)?;
            files.push((leaf.file, certificate.pem()));
            files.push((leaf.key_file, key.serialize_pem()));
        }
        Ok(DevCertificates { files })
    }

    /// Writes all files. Only their owner can read the private keys. Unless `force` is set, this
    /// fails if one of the files exists.
    pub(crate) fn write(
        &self,
        directory: &Path,
        force: bool,
    ) -> Result<(), (PathBuf, std::io::Error)> {
        let at = |path: &Path| {
            let path = path.to_owned();
            move |error| (path, error)
        };
        let mut builder = fs::DirBuilder::new();
        builder.recursive(true).mode(0o700).create(directory).map_err(at(directory))?;
        let found = self.files.iter().map(|(name, _)| directory.join(name)).find(|p| p.exists());
        if let Some(path) = found.filter(|_| !force) {
            return Err((path, ErrorKind::AlreadyExists.into()));
        }
        for (name, text) in &self.files {
            let path = directory.join(name);
            let fresh = directory.join(format!("{name}.new"));
            let mode = if name.ends_with("-key.pem") { 0o600 } else { 0o644 };
            let mut options = OpenOptions::new();
            options.create(true).write(true).truncate(true).mode(mode);
            let mut file = options.open(&fresh).map_err(at(&fresh))?;
            file.write_all(text.as_bytes()).map_err(at(&fresh))?;
            fs::rename(&fresh, &path).map_err(at(&path))?;
        }
        Ok(())
    }
}

fn leaves(hosts: &[String], brokers: u16) -> Vec<Leaf> {
    let (server, client) =
        (ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth);
    let mut leaves = vec![
        Leaf {
            file: BROKER.to_owned(),
            key_file: BROKER_KEY.to_owned(),
            name: "varve broker".to_owned(),
            hosts: hosts.to_vec(),
            usages: vec![server.clone()],
        },
        Leaf {
            file: CLIENT.to_owned(),
            key_file: CLIENT_KEY.to_owned(),
            name: "varve client".to_owned(),
            hosts: Vec::new(),
            usages: vec![client.clone()],
        },
    ];
    let peer_name = BrokerConfig::default().listeners.internal.tls.peer_name;
    for id in 1..=brokers {
        let mut hosts = hosts.to_vec();
        hosts.push(peer_name.replace(ID_PLACEHOLDER, &id.to_string()));
        leaves.push(Leaf {
            file: broker_file(id),
            key_file: broker_key_file(id),
            name: format!("varve broker {id}"),
            hosts,
            // A broker is also a client of the other brokers.
            usages: vec![server.clone(), client.clone()],
        });
    }
    leaves
}

/// Parameters of a certificate that is valid from the start of this year to the end of the next
/// one.
fn params(hosts: Vec<String>, name: &str) -> Result<CertificateParams, rcgen::Error> {
    let mut params = CertificateParams::new(hosts)?;
    let year = 1970 + i32::try_from(clock::unix_ms() / 1_000 / YEAR_SECONDS).unwrap_or(0);
    params.not_before = rcgen::date_time_ymd(year, 1, 1);
    params.not_after = rcgen::date_time_ymd(year + 2, 1, 1);
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    Ok(params)
}
