//! Selects the cluster that a command connects to.

use std::path::PathBuf;

use varve_client::{Admin, Client, ClientConfig, ConfigError, ConnectError};

use super::exit::{CliError, is_connect_unreachable};
use super::profile::Profile;

/// The address of a broker with the default configuration.
const DEFAULT_BROKER: &str = "127.0.0.1:9092";

/// The options of every command that talks to a cluster.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ConnectionArgs {
    /// Bootstrap brokers, separated by commas: host:port, tls://host:port or quic://host:port
    /// [default: VARVE_BROKERS, the profile, or 127.0.0.1:9092]
    #[arg(short, long, alias = "bootstrap-server")]
    #[arg(global = true, value_name = "LIST", value_delimiter = ',')]
    pub(crate) brokers: Vec<String>,
    /// A client property with Kafka's name, such as request.timeout.ms=5000; also brokers=LIST
    #[arg(short = 'X', global = true, value_name = "KEY=VALUE")]
    pub(crate) properties: Vec<String>,
    /// PEM file with the CAs to trust, for TLS and QUIC [default: VARVE_CA, or the system's CAs]
    #[arg(long = "ca", global = true, value_name = "FILE")]
    pub(crate) ca: Option<PathBuf>,
    /// PEM file with the client certificate [default: VARVE_TLS_CERT]
    #[arg(long, global = true, value_name = "FILE", requires = "tls_key")]
    pub(crate) tls_cert: Option<PathBuf>,
    /// PEM file with the private key of the client certificate [default: VARVE_TLS_KEY]
    #[arg(long, global = true, value_name = "FILE", requires = "tls_cert")]
    pub(crate) tls_key: Option<PathBuf>,
}

/// The bootstrap brokers, and where they were set. Error messages contain both.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BrokerList {
    pub(crate) brokers: Vec<String>,
    pub(crate) origin: &'static str,
}

impl ConnectionArgs {
    /// Returns the bootstrap brokers from the first source that has any.
    pub(crate) fn broker_list(&self) -> Result<BrokerList, CliError> {
        let split = |list: &str| -> Vec<String> {
            list.split(',')
                .map(|broker| broker.trim().to_owned())
                .filter(|b| !b.is_empty())
                .collect()
        };
        let from_properties = self
            .properties()?
            .into_iter()
            .find(|(key, _)| is_broker_key(key))
            .map(|(_, value)| split(&value));
        let from_environment = std::env::var("VARVE_BROKERS").ok().map(|list| split(&list));
        let from_profile = || -> Result<Option<Vec<String>>, CliError> {
            let profile = Profile::load().map_err(|message| {
                CliError::usage(message)
                    .help("correct or remove the file, or use --brokers host:port")
            })?;
            Ok(profile.map(|profile| profile.brokers))
        };
        let list = |brokers, origin| Ok(BrokerList { brokers, origin });
        if !self.brokers.is_empty() {
            return list(split(&self.brokers.join(",")), "--brokers");
        }
        if let Some(brokers) = from_properties {
            return list(brokers, "-X brokers");
        }
        if let Some(brokers) = from_environment.filter(|brokers| !brokers.is_empty()) {
            return list(brokers, "VARVE_BROKERS");
        }
        if let Some(brokers) = from_profile()?.filter(|brokers| !brokers.is_empty()) {
            return list(brokers, "the profile");
        }
        list(vec![DEFAULT_BROKER.to_owned()], "the default")
    }

    /// Connects to the cluster.
    pub(crate) async fn connect(&self) -> Result<Client, CliError> {
        let list = self.broker_list()?;
        // Rejects unknown names before it connects. The client, the producer and the consumer check
        // the values.
        let mut named = self.properties()?;
        named.retain(|(key, _)| !is_broker_key(key));
        for (key, value) in &named {
            let rejection = ClientConfig::from_properties([(key, value)]).err();
            if let Some(error) = rejection.filter(is_unknown) {
                return Err(CliError::usage(format!("-X {key}={value}: {error}")));
            }
        }
        let mut builder = Client::builder(&list.brokers.join(",")).client_id("varve-cli");
        let file = |option: &Option<PathBuf>, variable| {
            option.clone().or_else(|| std::env::var_os(variable).map(PathBuf::from))
        };
        if let Some(ca) = file(&self.ca, "VARVE_CA") {
            builder = builder.ca_file(ca);
        }
        if let Some((certificate, key)) =
            file(&self.tls_cert, "VARVE_TLS_CERT").zip(file(&self.tls_key, "VARVE_TLS_KEY"))
        {
            builder = builder.client_certificate(certificate, key);
        }
        for (key, value) in named.iter().filter(|(key, _)| is_client_property(key)) {
            builder = builder.property(key, value);
        }
        builder.build().await.map_err(|error| connect_failed(&error, &list))
    }

    /// Connects to the cluster, and returns the admin API.
    pub(crate) async fn admin(&self) -> Result<Admin, CliError> {
        Ok(self.connect().await?.admin())
    }

    /// The `-X` options that are not properties of the client. They belong to the producer or the
    /// consumer.
    pub(crate) fn further_properties(&self) -> Result<Vec<(String, String)>, CliError> {
        let mut further = self.properties()?;
        further.retain(|(key, _)| !is_broker_key(key) && !is_client_property(key));
        Ok(further)
    }

    /// The `-X` options, in the given order.
    pub(crate) fn properties(&self) -> Result<Vec<(String, String)>, CliError> {
        self.properties
            .iter()
            .map(|property| {
                let (key, value) = property.split_once('=').ok_or_else(|| {
                    CliError::usage(format!("-X {property}: invalid format, expected KEY=VALUE"))
                })?;
                Ok((key.trim().to_owned(), value.trim().to_owned()))
            })
            .collect()
    }
}

/// Explains why the client failed to connect.
fn connect_failed(error: &ConnectError, list: &BrokerList) -> CliError {
    if matches!(error, ConnectError::Config(_) | ConnectError::Address { .. }) {
        return CliError::usage(error);
    }
    let brokers = format!("(bootstrap brokers {}, from {})", list.brokers.join(","), list.origin);
    let reason = error.to_string();
    // The TLS alert `certificate_required` (RFC 8446, section 6.2), as rustls and quinn print it.
    if reason.contains("CertificateRequired") || reason.contains("error 116") {
        return CliError::unreachable(format!(
            "the broker requires a client certificate {brokers}"
        ))
        .help("set --tls-cert FILE and --tls-key FILE");
    }
    let message = format!("{reason} {brokers}");
    if is_connect_unreachable(error) {
        return CliError::unreachable(message).help(
            "start a broker with varve dev, or set --brokers host:port; if the brokers are \
                 running, their logs say what they wait for",
        );
    }
    CliError::failed(message)
}

/// Whether the property sets the bootstrap brokers.
pub(crate) fn is_broker_key(key: &str) -> bool {
    matches!(key, "brokers" | "bootstrap.servers" | "metadata.broker.list")
}

/// Whether a property belongs to the client itself, rather than to its producer or consumer.
fn is_client_property(key: &str) -> bool {
    !ClientConfig::default().property(key, "").is_err_and(|error| is_unknown(&error))
}

fn is_unknown(error: &ConfigError) -> bool {
    matches!(error, ConfigError::UnknownProperty { .. })
}
