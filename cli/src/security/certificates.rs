//! `varve security cert`: a CA in a directory, and the certificates that it signs.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use clap::Subcommand;
use rcgen::ExtendedKeyUsagePurpose::{self, ClientAuth, ServerAuth};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose};
use varve_config::{BrokerConfig, ID_PLACEHOLDER};
use varve_server::certificate_hosts;

use crate::clock;
use crate::exit::CliError;
use crate::files::{copy_private, create_private_directory, set_access, write_private};
use crate::output::print_text;

/// Maximum number of brokers that get a certificate.
const NODES_MAX: i64 = 1_000;
/// Seconds of a mean Gregorian year.
const YEAR_SECONDS: i64 = 31_556_952;

/// A CA, and the other certificates, are valid until the end of the year this many years from now.
const CA_YEARS: i32 = 10;
const LEAF_YEARS: i32 = 2;

/// The commands about certificates.
#[derive(Debug, Subcommand)]
pub(crate) enum CertCommand {
    /// Create a CA and certificates for brokers and a client, for development only
    DevCa(DevCaArgs),
    /// Create or renew one certificate, with the CA of `security init` or `dev-ca`
    Issue(IssueArgs),
}

#[derive(Debug, clap::Args)]
pub(crate) struct IssueArgs {
    /// Directory with ca-key.pem
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    /// For the broker with this id
    #[arg(long, value_name = "ID", requires = "hosts", required_unless_present = "client")]
    broker: Option<u16>,
    /// Host name or IP address of the broker; can be repeated
    #[arg(long = "host", value_name = "NAME", value_delimiter = ',', value_parser = host)]
    hosts: Vec<String>,
    /// For a client, which becomes the user CN=NAME
    #[arg(long, value_name = "NAME", conflicts_with = "broker")]
    client: Option<String>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct DevCaArgs {
    /// Output directory
    #[arg(value_name = "DIR", default_value = "varve-certs")]
    directory: PathBuf,
    /// Additional host name or IP address of the brokers, beside localhost, 127.0.0.1 and ::1; can
    /// be repeated
    #[arg(long = "host", value_name = "NAME", value_delimiter = ',', value_parser = host)]
    hosts: Vec<String>,
    /// Number of brokers that get a certificate for the internal listener, from broker 1 on
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=NODES_MAX))]
    nodes: u16,
    /// Overwrite existing files
    #[arg(long)]
    force: bool,
}

/// Reads a host name or an IP address.
pub(super) fn host(text: &str) -> Result<String, &'static str> {
    let is_name = !text.is_empty()
        && text
            .chars()
            .all(|character| character.is_ascii_alphanumeric() || "-._*".contains(character));
    match () {
        () if text.ends_with(".varve.internal") => Err("this name is the identity of a broker"),
        () if is_name || text.parse::<IpAddr>().is_ok() => Ok(text.to_owned()),
        () => Err("expected a host name or an IP address, without a port"),
    }
}

pub(super) fn run(command: &CertCommand) -> Result<(), CliError> {
    let IssueArgs { directory, broker, hosts, client } = match command {
        CertCommand::DevCa(arguments) => return dev_ca(arguments),
        CertCommand::Issue(arguments) => arguments,
    };
    let authority = Authority::open(directory)?;
    let name = client.as_deref().unwrap_or_default();
    let file = broker.map_or_else(|| format!("client-{}.pem", name.replace('/', "_")), broker_file);
    match broker {
        Some(id) => {
            // Clients may still use the names of the certificate that this one replaces.
            let mut kept = certificate_hosts(&directory.join(&file));
            kept.retain(|name| host(name).is_ok());
            authority.issue_for_broker(*id, &[hosts, &kept[..]].concat())?;
        }
        None => authority.issue(&file, name, &[], &[ClientAuth])?,
    }
    let key = key_file(&file);
    print_text(&format!("Wrote {file} and {key} to {}.", directory.display()))?;
    let hosts = std::fs::read_dir(directory.join(HOSTS)).into_iter().flatten().flatten();
    for own in hosts.map(|entry| entry.path()).filter(|own| own.join(&file).exists()) {
        copy_private(directory, &own, &[&file, &key])?;
        print_text(&format!(
            "Also wrote them to {}. Copy them to that host, for the user varve.",
            own.display()
        ))?;
    }
    Ok(())
}

fn dev_ca(arguments: &DevCaArgs) -> Result<(), CliError> {
    let directory = &arguments.directory;
    let mut hosts = vec!["localhost".to_owned(), "127.0.0.1".to_owned(), "::1".to_owned()];
    hosts.extend(arguments.hosts.iter().cloned());
    if directory.join(PASSWORD_FILE).exists() {
        return Err(CliError::failed(format!("{} has the CA of a cluster", directory.display()))
            .help(
                "choose another directory, or renew a certificate with varve security cert issue",
            ));
    }
    if directory.join(CA).exists() && !arguments.force {
        return Err(CliError::failed(format!("{} exists", directory.join(CA).display()))
            .help("choose another directory, or overwrite it with --force"));
    }
    let authority = Authority::create(directory)?;
    authority.issue(BROKER, "varve broker", &hosts, &[ServerAuth])?;
    authority.issue(CLIENT, "varve client", &[], &[ClientAuth])?;
    (1..=arguments.nodes).try_for_each(|id| authority.issue_for_broker(id, &hosts))?;
    let directory = directory.canonicalize()?;
    let at = |name: &str| directory.join(name).display().to_string();
    let ca = at(CA);
    let brokers = arguments.nodes;
    print_text(&format!(
        "Created a CA and certificates for development in {}.\n\
         The brokers' certificates are valid for {}. Keep the keys (*-key.pem) secret.\n\n\
         In a broker's configuration file, for clients:\n\n\
         [listeners.kafka]\n\
         quic = true\n\n\
         [listeners.kafka.tls]\n\
         cert = \"{}\"\n\
         key = \"{}\"\n\
         # Require client certificates, with security.super_users = [\"User:CN=varve client\"]:\n\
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
        at(&key_file(BROKER)),
        at(&broker_file(1)),
        at(&key_file(&broker_file(1))),
        at(CLIENT),
        at(&key_file(CLIENT)),
    ))
}

/// File with the certificate of the CA.
pub(crate) const CA: &str = "ca.pem";
/// File with the private key of the CA.
pub(super) const CA_KEY: &str = "ca-key.pem";
/// File with the password of the first administrator, beside the CA of a cluster.
pub(super) const PASSWORD_FILE: &str = "admin-password";
/// Directory with the files of each host, from `init --service`.
pub(super) const HOSTS: &str = "hosts";
/// File with a certificate that all brokers can present to clients.
const BROKER: &str = "broker.pem";
const CLIENT: &str = "client.pem";

/// File with the certificate of broker `id`, for clients and for other brokers.
pub(crate) fn broker_file(id: u16) -> String {
    format!("broker-{id}.pem")
}

/// File with the private key of a certificate.
pub(crate) fn key_file(certificate: &str) -> String {
    format!("{}-key.pem", certificate.strip_suffix(".pem").unwrap_or(certificate))
}

/// A CA, and the directory of its files.
pub(crate) struct Authority {
    directory: PathBuf,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    /// Replaces the CA that the directory has.
    pub(crate) fn create(directory: &Path) -> Result<Self, CliError> {
        create_private_directory(directory)?;
        let key = KeyPair::generate().map_err(failed)?;
        let params = ca_params(&key)?;
        write_pair(directory, CA, &params.self_signed(&key).map_err(failed)?, &key)?;
        Ok(Self { directory: directory.to_owned(), issuer: Issuer::new(params, key) })
    }

    fn open(directory: &Path) -> Result<Self, CliError> {
        let path = directory.join(CA_KEY);
        let read = |path: &Path| {
            std::fs::read_to_string(path).map_err(|error| {
                CliError::failed(format!("failed to read {}: {error}", path.display()))
                    .help(format!("the directory needs both {CA} and {CA_KEY}"))
            })
        };
        let key = KeyPair::from_pem(&read(&path)?).map_err(failed)?;
        let pem = read(&directory.join(CA))?;
        let has_key = |block: &str| {
            let der =
                base64::engine::general_purpose::STANDARD.decode(block.replace(['\r', '\n'], ""));
            der.is_ok_and(|der| {
                der.windows(key.public_key_raw().len()).any(|window| window == key.public_key_raw())
            })
        };
        if !pem.split("-----").any(has_key) {
            return Err(CliError::failed(format!("{} is not the key of {CA}", path.display())));
        }
        let issuer = Issuer::new(ca_params(&key)?, key);
        Ok(Self { directory: directory.to_owned(), issuer })
    }

    pub(crate) fn issue_for_broker(&self, id: u16, hosts: &[String]) -> Result<(), CliError> {
        let peer_name = BrokerConfig::default().listeners.internal.tls.peer_name;
        let mut hosts = [hosts, &[peer_name.replace(ID_PLACEHOLDER, &id.to_string())]].concat();
        hosts.sort_unstable();
        hosts.dedup();
        // A broker is also a client of the other brokers.
        self.issue(
            &broker_file(id),
            &format!("varve broker {id}"),
            &hosts,
            &[ServerAuth, ClientAuth],
        )
    }

    fn issue(
        &self,
        file: &str,
        name: &str,
        hosts: &[String],
        usages: &[ExtendedKeyUsagePurpose],
    ) -> Result<(), CliError> {
        let mut params = params(hosts, name, LEAF_YEARS)?;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = usages.to_vec();
        let key = KeyPair::generate().map_err(failed)?;
        write_pair(
            &self.directory,
            file,
            &params.signed_by(&key, &self.issuer).map_err(failed)?,
            &key,
        )
    }
}

fn write_pair(
    directory: &Path,
    file: &str,
    certificate: &rcgen::Certificate,
    key: &KeyPair,
) -> Result<(), CliError> {
    write_private(&directory.join(file), certificate.pem())?;
    set_access(&directory.join(file), 0o644)?;
    write_private(&directory.join(key_file(file)), key.serialize_pem())
}

/// Each CA has its own name, because revocation lists are found by it.
fn ca_params(key: &KeyPair) -> Result<CertificateParams, CliError> {
    let suffix: String =
        key.public_key_raw().iter().rev().take(6).map(|byte| format!("{byte:02x}")).collect();
    let mut params = params(&[], &format!("varve CA {suffix}"), CA_YEARS)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(params)
}

fn params(hosts: &[String], name: &str, years: i32) -> Result<CertificateParams, CliError> {
    let params = CertificateParams::new(hosts);
    let mut params = params.map_err(|error| {
        CliError::usage(format!("failed to create a certificate for {}: {error}", hosts.join(", ")))
    })?;
    let year = 1970 + i32::try_from(clock::unix_ms() / 1_000 / YEAR_SECONDS).unwrap_or(0);
    // A day earlier, because the mean year can begin before the real one.
    params.not_before = rcgen::date_time_ymd(year - 1, 12, 30);
    params.not_after = rcgen::date_time_ymd(year + years + 1, 1, 1);
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    Ok(params)
}

fn failed(error: rcgen::Error) -> CliError {
    CliError::failed(format!("failed to create a certificate: {error}"))
}
