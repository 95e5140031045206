//! `varve security init`: the files of a new cluster with TLS, passwords and ACLs.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};

use rand::distr::{Alphanumeric, SampleString};
use varve_config::{BrokerConfig, Voter};

use super::certificates::{
    Authority, CA, CA_KEY, HOSTS, PASSWORD_FILE, broker_file, host, key_file,
};
use super::names::quoted;
use crate::exit::CliError;
use crate::files::{copy_private, create_private_directory, write_private};
use crate::generate::{ALERT_RULES, secure_prometheus_config};
use crate::machine::this_machine;
use crate::output::{print_note, print_text};
use crate::profile::{Profile, Profiles};

const ADMIN: &str = "admin";
/// The internal port and the HTTP port are this far above the port for clients, as by default.
const INTERNAL_OFFSET: u16 = 100;
const HTTP_OFFSET: u16 = 552;
const PROMETHEUS: &str = "prometheus";
const VOTERS_MAX: usize = 3;
/// The directories of the systemd service.
const SERVICE_FILES: &str = "/etc/varve";
const SERVICE_DATA: &str = "/var/lib/varve";

#[derive(Debug, clap::Args)]
pub(crate) struct InitArgs {
    /// Directory for the files; without --service, it has the same path on all machines
    #[arg(value_name = "DIR", default_value = "varve-cluster")]
    directory: PathBuf,
    /// For the systemd service: also write what each host needs in /etc/varve to DIR/hosts/HOST
    #[arg(long, conflicts_with = "nodes")]
    service: bool,
    /// Host name or IP address of a broker; repeat it for each broker
    #[arg(long = "host", value_name = "NAME", value_delimiter = ',', default_value = "localhost", value_parser = host)]
    hosts: Vec<String>,
    /// Number of brokers, if they share hosts [default: one for each --host]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=50))]
    nodes: Option<u16>,
    /// Port for clients; further brokers of a host use the next ports
    #[arg(long, default_value_t = 9092, value_parser = clap::value_parser!(u16).range(1..=64_000))]
    port: u16,
    /// Do not store the administrator in a profile
    #[arg(long)]
    no_profile: bool,
}

/// 142 random bits, without characters that need quotes.
pub(super) fn generate_password() -> String {
    Alphanumeric.sample_string(&mut rand::rng(), 24)
}

/// Lets a broker use TLS and passwords, with the files in `directory`.
pub(crate) fn secure(config: &mut BrokerConfig, directory: &Path, id: u16) {
    let [cert, key, ca] = [broker_file(id), key_file(&broker_file(id)), CA.to_owned()]
        .map(|name| Some(directory.join(name)));
    let kafka = &mut config.listeners.kafka;
    let internal = &mut config.listeners.internal.tls;
    kafka.auth = vec!["password".to_owned()];
    kafka.tls.cert = cert.clone();
    kafka.tls.key = key.clone();
    internal.cert = cert;
    internal.key = key;
    internal.ca = ca;
    config.security.admin_password_file = Some(directory.join(PASSWORD_FILE));
}

/// The profile of the administrator, without brokers. Creates its password file if there is none.
pub(crate) fn administrator(directory: &Path) -> Result<Profile, CliError> {
    let path = directory.join(PASSWORD_FILE);
    if !path.exists() {
        write_private(&path, format!("{}\n", generate_password()))?;
    }
    let password = Some(std::fs::read_to_string(path)?.trim_end().to_owned());
    Ok(Profile {
        user: Some(ADMIN.to_owned()),
        password,
        ca: Some(directory.join(CA)),
        ..Profile::default()
    })
}

pub(super) fn run(arguments: &InitArgs) -> Result<(), CliError> {
    let count = arguments.nodes.map_or(arguments.hosts.len(), usize::from);
    if count < arguments.hosts.len() || count > 50 {
        return Err(CliError::usage("each host needs a broker, and there can be at most 50"));
    }
    // The key of the CA may be in a safer place.
    if [CA, CA_KEY].iter().any(|name| arguments.directory.join(name).exists()) {
        return Err(CliError::failed(format!("{} has the files of a cluster", arguments.directory.display()))
            .help("choose another directory; to add a broker or renew a certificate, use varve security cert issue"));
    }
    if arguments.service && BTreeSet::from_iter(&arguments.hosts).len() < count {
        return Err(CliError::usage("with --service, each broker needs a host of its own"));
    }
    create_private_directory(&arguments.directory)?;
    let directory = arguments.directory.canonicalize()?;
    let hosts: Vec<&String> = arguments.hosts.iter().cycle().take(count).collect();
    let port = |index: usize| {
        arguments.port + hosts[..index].iter().filter(|host| **host == hosts[index]).count() as u16
    };
    let brokers: Vec<_> = (1..)
        .zip(&hosts)
        .map(|(id, host)| Broker { id, host, port: port(usize::from(id) - 1) })
        .collect();
    let authority = Authority::create(&directory)?;
    for broker in &brokers {
        let address = (broker.host == "localhost").then(|| Ipv4Addr::LOCALHOST.to_string());
        let names: Vec<_> = std::iter::once(broker.host.clone()).chain(address).collect();
        authority.issue_for_broker(broker.id, &names)?;
    }
    let administrator = administrator(&directory)?;
    let steps = match arguments.service {
        true => write_for_service(&directory, &brokers)?,
        false => write_in_place(&directory, &brokers)?,
    };
    let mut text = format!("Created the files in {}. {steps}", directory.display());
    if !brokers.iter().all(Broker::is_local) {
        write_for_prometheus(&directory, &brokers)?;
        text += &format!(
            "Keep {CA_KEY} away from the brokers. The directory {PROMETHEUS} has the files for Prometheus.\n"
        );
    }
    let brokers = brokers.iter().map(|broker| format!("tls://{}", broker.address(0))).collect();
    let profile = Profile { brokers, ..administrator };
    text += &format!("\nThe password of the user {ADMIN} is in the file {PASSWORD_FILE}.");
    if !arguments.no_profile {
        let name = Profiles::update(|profiles| {
            Ok(profiles.add(&directory.file_name().unwrap_or_default().to_string_lossy(), profile))
        })?;
        text += &format!(" Commands now use it, through the profile {name}.");
    }
    print_text(&format!(
        "{text} Then:\n\n  varve topic create orders\n  \
         varve security user create billing --produce orders --for java > billing.properties"
    ))
}

/// Writes configurations that use `directory` for everything. Returns the next steps.
fn write_in_place(directory: &Path, brokers: &[Broker<'_>]) -> Result<String, CliError> {
    let mut text = "Start the brokers:\n\n".to_owned();
    for broker in brokers {
        let file = directory.join(match brokers {
            [_] => "varve.toml".to_owned(),
            _ => format!("broker-{}.toml", broker.id),
        });
        let data_dir = directory.join(format!("data-{}", broker.id));
        write_private(&file, broker.config(directory, data_dir, brokers).to_text())?;
        text += &format!(
            "  varve broker -c {}    # on {}\n",
            quoted(&file.display().to_string()),
            broker.host
        );
    }
    if !brokers.iter().all(Broker::is_local) {
        text += &format!(
            "\nOn its machine, each broker needs its configuration, {CA}, {PASSWORD_FILE}, broker-ID.pem and\n\
             broker-ID-key.pem, in the same directory.\n"
        );
    }
    Ok(text)
}

/// Writes a directory for each host. Returns the next steps.
fn write_for_service(directory: &Path, brokers: &[Broker<'_>]) -> Result<String, CliError> {
    let resolve = this_machine().resolve;
    for broker in brokers {
        if resolve(broker.host).is_none() {
            print_note(&format!(
                "warning: failed to look up {}; if the name is wrong, start over before a broker runs",
                broker.host
            ));
        }
        let own = directory.join(HOSTS).join(broker.host);
        let certificate = broker_file(broker.id);
        copy_private(directory, &own, &[CA, PASSWORD_FILE, &certificate, &key_file(&certificate)])?;
        let config = broker.config(Path::new(SERVICE_FILES), SERVICE_DATA.into(), brokers);
        write_private(&own.join("varve.toml"), config.to_text())?;
    }
    Ok(format!(
        "Below {HOSTS}, there is a directory for each host.\nCopy its files to {SERVICE_FILES} there, give them to the user varve, and start the service.\n"
    ))
}

fn write_for_prometheus(directory: &Path, brokers: &[Broker<'_>]) -> Result<(), CliError> {
    let own = directory.join(PROMETHEUS);
    let targets: Vec<_> = brokers.iter().map(|broker| broker.address(HTTP_OFFSET)).collect();
    copy_private(directory, &own, &[CA])?;
    write_private(&own.join("prometheus.yml"), secure_prometheus_config(&targets))?;
    write_private(&own.join("alerts.yml"), ALERT_RULES)
}

struct Broker<'a> {
    id: u16,
    host: &'a String,
    port: u16,
}

impl Broker<'_> {
    fn config(&self, directory: &Path, data_dir: PathBuf, all: &[Self]) -> BrokerConfig {
        let mut config = BrokerConfig { data_dir, ..BrokerConfig::default() };
        config.node.id = self.id.into();
        let ip = match (self.host.parse::<IpAddr>(), self.is_local()) {
            (Ok(ip), true) => ip,
            (Ok(IpAddr::V6(_)), false) => Ipv6Addr::UNSPECIFIED.into(),
            (_, true) => Ipv4Addr::LOCALHOST.into(),
            (_, false) => Ipv4Addr::UNSPECIFIED.into(),
        };
        let kafka = &mut config.listeners.kafka;
        let internal = &mut config.listeners.internal;
        kafka.bind = SocketAddr::new(ip, self.port);
        kafka.advertised = Some(self.address(0));
        internal.bind = SocketAddr::new(ip, self.port + INTERNAL_OFFSET);
        internal.advertised = Some(self.address(INTERNAL_OFFSET));
        config.http.bind = Some(SocketAddr::new(ip, self.port + HTTP_OFFSET));
        let voters = all.iter().take(if all.len() < VOTERS_MAX { 1 } else { VOTERS_MAX });
        config.cluster.voters = voters
            .map(|voter| Voter { id: voter.id.into(), address: voter.address(INTERNAL_OFFSET) })
            .collect();
        secure(&mut config, directory, self.id);
        if !all.iter().all(Self::is_local) {
            config.http.tls.cert.clone_from(&config.listeners.kafka.tls.cert);
            config.http.tls.key.clone_from(&config.listeners.kafka.tls.key);
        }
        config
    }

    fn is_local(&self) -> bool {
        self.host == "localhost" || self.host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
    }

    fn address(&self, offset: u16) -> String {
        let host = self.host;
        let port = self.port + offset;
        if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
    }
}
