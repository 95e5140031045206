//! Selects the cluster that a command connects to.

use std::path::PathBuf;

use varve_client::{Admin, Client, ClientConfig, ConfigError, ConnectError, ConnectHint, Secret};
use varve_config::require_file;

use super::exit::{CliError, is_connect_unreachable};
use super::profile::{Profile, Profiles};

/// The address of a broker with the default configuration.
pub(crate) const DEFAULT_BROKER: &str = "127.0.0.1:9092";

/// The options of every command that talks to a cluster.
// Credential files allow hyphen values. Otherwise clap repeats a PEM text as an unknown option.
#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "Connection")]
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
    #[arg(long = "ca", global = true, value_name = "FILE", allow_hyphen_values = true)]
    pub(crate) ca: Option<PathBuf>,
    /// PEM file with the client certificate [default: VARVE_TLS_CERT]
    #[arg(
        long,
        global = true,
        value_name = "FILE",
        requires = "tls_key",
        allow_hyphen_values = true
    )]
    pub(crate) tls_cert: Option<PathBuf>,
    /// PEM file with the private key of the client certificate [default: VARVE_TLS_KEY]
    #[arg(
        long,
        global = true,
        value_name = "FILE",
        requires = "tls_cert",
        allow_hyphen_values = true
    )]
    pub(crate) tls_key: Option<PathBuf>,
    /// Log in as this user, with the password in VARVE_PASSWORD or --password-file [default: VARVE_USER]
    #[arg(long, global = true, value_name = "NAME")]
    pub(crate) user: Option<String>,
    /// File with the password of --user [default: VARVE_PASSWORD_FILE]
    #[arg(long, global = true, value_name = "FILE", allow_hyphen_values = true)]
    pub(crate) password_file: Option<PathBuf>,
    /// Log in with the OAuth token in this file [default: VARVE_TOKEN_FILE]
    #[arg(
        long,
        global = true,
        value_name = "FILE",
        conflicts_with = "user",
        allow_hyphen_values = true
    )]
    pub(crate) token_file: Option<PathBuf>,
    /// File with the properties of a Java or librdkafka client
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) command_config: Option<PathBuf>,
    /// Use this profile instead of the current one
    #[arg(long, global = true, value_name = "NAME")]
    pub(crate) profile: Option<String>,
}

/// The cluster of a command.
#[derive(Debug)]
pub(crate) struct Target {
    pub(crate) config: ClientConfig,
    /// Where the brokers were set, for error messages.
    origin: String,
    /// The profile that applies.
    pub(crate) profile: Option<String>,
}

impl ConnectionArgs {
    /// What the options and the environment say. With `--profile` or `--command-config`, the
    /// environment does not count.
    pub(crate) fn given(&self) -> Result<Profile, CliError> {
        let is_complete = self.profile.is_some() || self.command_config.is_some();
        let variable =
            |name| std::env::var(name).ok().filter(|value| !value.is_empty() && !is_complete);
        let file = |option: &Option<PathBuf>, name| {
            option
                .clone()
                .or_else(|| variable(name).map(PathBuf::from))
                .map(std::path::absolute)
                .transpose()
        };
        let from_properties = self
            .properties()?
            .into_iter()
            .find(|(key, _)| is_broker_key(key))
            .map(|(_, list)| list);
        let list = Some(self.brokers.join(","))
            .filter(|list| !list.is_empty())
            .or(from_properties)
            .or_else(|| variable("VARVE_BROKERS"));
        if list.as_ref().is_some_and(|list| list.contains('@')) {
            return Err(CliError::usage(
                "the address of a broker cannot have a user or a password",
            )
            .help("use --user with VARVE_PASSWORD or --password-file"));
        }
        let brokers = list
            .iter()
            .flat_map(|list| list.split(','))
            .map(str::trim)
            .filter(|address| !address.is_empty());
        let password = match file(&self.password_file, "VARVE_PASSWORD_FILE")? {
            Some(path) => {
                let text = read("--password-file or VARVE_PASSWORD_FILE", &path)?;
                Some(text.trim_end_matches(['\r', '\n']).to_owned())
            }
            None => variable("VARVE_PASSWORD"),
        };
        let user = self
            .user
            .clone()
            .or_else(|| variable("VARVE_USER").filter(|_| self.token_file.is_none()));
        if user.is_some() && password.is_none() {
            return Err(CliError::usage("the user has no password")
                .help("set VARVE_PASSWORD, or use --password-file FILE"));
        }
        if user.is_none() && self.password_file.is_some() {
            return Err(CliError::usage("the password has no user").help("set --user NAME"));
        }
        Ok(Profile {
            brokers: brokers.map(str::to_owned).collect(),
            ca: file(&self.ca, "VARVE_CA")?,
            tls_cert: file(&self.tls_cert, "VARVE_TLS_CERT")?,
            tls_key: file(&self.tls_key, "VARVE_TLS_KEY")?,
            password: password.filter(|_| user.is_some()),
            user,
            token_file: file(&self.token_file, "VARVE_TOKEN_FILE")?,
            command_config: self.command_config.as_ref().map(std::path::absolute).transpose()?,
            ..Profile::default()
        })
    }

    /// Completes what is given with a profile. Its credentials go only to its own brokers, unless
    /// `--profile` names it.
    pub(crate) fn target(&self) -> Result<Target, CliError> {
        let given = self.given()?;
        let stored = match &self.profile {
            Some(name) => Profiles::load().and_then(|mut profiles| {
                profiles.position(name).map(|index| Some(profiles.all.remove(index)))
            })?,
            None if given.command_config.is_some() => None,
            None if given.brokers.is_empty() => Profiles::load()?.current()?.cloned(),
            None => Profiles::load().unwrap_or_default().all.into_iter().find(|profile| {
                given.brokers.iter().all(|broker| profile.brokers.contains(broker))
            }),
        };
        let profile = stored.as_ref().map(|profile| profile.name.clone());
        let origin = match (&profile, given.brokers.is_empty()) {
            (Some(name), true) => format!("the profile {name}"),
            (None, true) if given.command_config.is_some() => "--command-config".to_owned(),
            (None, true) => "the default".to_owned(),
            _ if !self.brokers.is_empty() => "--brokers".to_owned(),
            _ if self.properties()?.iter().any(|(key, _)| is_broker_key(key)) => {
                "-X brokers".to_owned()
            }
            _ => "VARVE_BROKERS".to_owned(),
        };
        let mut config = client_config(given, stored.unwrap_or_default())?;
        // Rejects unknown names before it connects. The producer and the consumer check their values.
        for (key, value) in self.properties()?.iter().filter(|(key, _)| !is_broker_key(key)) {
            if let Some(error) =
                ClientConfig::from_properties([(key, value)]).err().filter(is_unknown)
            {
                return Err(CliError::usage(format!("-X {key}: {error}")));
            }
            if is_client_property(key) {
                config.property(key, value).map_err(CliError::usage)?;
            }
        }
        Ok(Target { config, origin, profile })
    }

    /// Connects to the cluster.
    pub(crate) async fn connect(&self) -> Result<Client, CliError> {
        let target = self.target()?;
        Client::with_config(target.config.clone())
            .await
            .map_err(|error| connect_failed(&error, &target))
    }

    /// Connects for a command that is wanted during outages. Its calls fail after `api_timeout`, unless
    /// the user has set another timeout.
    pub(crate) async fn connect_within(
        &self,
        api_timeout: std::time::Duration,
    ) -> Result<Client, CliError> {
        let target = self.target()?;
        Client::with_config(target.config_within(api_timeout))
            .await
            .map_err(|error| connect_failed(&error, &target))
    }

    /// Connects to the cluster, and returns the admin API.
    pub(crate) async fn admin(&self) -> Result<Admin, CliError> {
        Ok(self.connect().await?.admin())
    }

    /// The `-X` options for the producer or the consumer. Both also have some properties of the
    /// client, such as `request.timeout.ms`. `set` tries a property on their configuration.
    pub(crate) fn further_properties(
        &self,
        set: impl Fn(&str, &str) -> Result<(), ConfigError>,
    ) -> Result<Vec<(String, String)>, CliError> {
        let mut further = self.properties()?;
        further.retain(|(key, value)| {
            !is_broker_key(key) && (!is_client_property(key) || set(key, value).is_ok())
        });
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
                if ["password", "secret", "jaas.config"].iter().any(|end| key.trim().ends_with(end)) {
                    return Err(CliError::usage(format!("-X {key}: other users of this machine can read arguments"))
                        .help("use --user with VARVE_PASSWORD or --password-file, or a file for --command-config"));
                }
                Ok((key.trim().to_owned(), value.trim().to_owned()))
            })
            .collect()
    }
}

impl Target {
    /// The first bootstrap broker, and how it was selected: `localhost:9092, from the profile test`.
    pub(crate) fn address(&self) -> String {
        let broker = self.config.bootstrap_servers.first().map_or(DEFAULT_BROKER, String::as_str);
        format!("{broker}, from {}", self.origin)
    }

    /// See [`ConnectionArgs::connect_within`].
    pub(crate) fn config_within(&self, api_timeout: std::time::Duration) -> ClientConfig {
        let mut config = self.config.clone();
        if config.api_timeout == ClientConfig::default().api_timeout {
            config.api_timeout = api_timeout;
        }
        config
    }
}

/// Credentials are not mixed: any that are given replace all that are stored.
fn client_config(given: Profile, stored: Profile) -> Result<ClientConfig, CliError> {
    let has_login = given.user.is_some()
        || given.token_file.is_some()
        || given.tls_cert.is_some()
        || given.command_config.is_some();
    let login = if has_login { &given } else { &stored };
    let mut config = match &login.command_config {
        Some(path) => {
            let failed = |problem| CliError::usage(format!("{}: {problem}", path.display()));
            let text = read("--command-config", path)?;
            // An error about an unknown property would print a password.
            if text.split_whitespace().count() == 1 && !text.contains('=') {
                return Err(failed("expected KEY=VALUE".to_owned())
                    .help("for a password, use --password-file"));
            }
            ClientConfig::from_properties_text(&text).map_err(|error| failed(error.to_string()))?
        }
        None => ClientConfig::default(),
    };
    if config.client_id == ClientConfig::default().client_id {
        "varve-cli".clone_into(&mut config.client_id);
    }
    let lists = [given.brokers.clone(), stored.brokers.clone(), config.bootstrap_servers];
    config.bootstrap_servers = lists
        .into_iter()
        .find(|list| !list.is_empty())
        .unwrap_or_else(|| vec![DEFAULT_BROKER.to_owned()]);
    config.tls.ca_file = given.ca.clone().or(config.tls.ca_file).or(stored.ca.clone());
    if login.tls_cert.is_some() {
        config.tls.certificate_file = login.tls_cert.clone();
        config.tls.key_file = login.tls_key.clone();
    }
    if login.user.is_some() {
        config.sasl.username = login.user.clone();
        config.sasl.password = login.password.as_ref().map(Secret::new);
    } else if let Some(path) = &login.token_file {
        config.sasl.token_url = Some(format!("file:{}", path.display()));
    }
    Ok(config)
}

fn read(option: &str, path: &std::path::Path) -> Result<String, CliError> {
    require_file(option, path).map_err(CliError::usage)?;
    std::fs::read_to_string(path)
        .map_err(|error| CliError::usage(format!("failed to read {}: {error}", path.display())))
}

/// Explains why the client failed to connect.
pub(crate) fn connect_failed(error: &ConnectError, target: &Target) -> CliError {
    if matches!(error, ConnectError::Config(_) | ConnectError::Address { .. }) {
        return CliError::usage(error);
    }
    if matches!(error, ConnectError::PlaintextLogin { .. }) {
        return CliError::usage(error)
            .help("write tls://host:port, or add -X security.protocol=SASL_PLAINTEXT");
    }
    if matches!(error, ConnectError::BrokerFaults { .. }) {
        return CliError::unreachable(error);
    }
    let brokers = format!(
        "(bootstrap brokers {}, from {})",
        target.config.bootstrap_servers.join(","),
        target.origin
    );
    let message = match error.hint() {
        Some(ConnectHint::ClientCertificateRequired) => {
            format!("the broker requires a client certificate {brokers}")
        }
        _ => format!("{error} {brokers}"),
    };
    if let Some(hint) = error.hint() {
        return CliError::unreachable(message).help(match hint {
            ConnectHint::BrokerCertificateExpired => "replace the certificate of the broker",
            ConnectHint::ClientCertificateExpired => "replace the file of --tls-cert",
            ConnectHint::ClientCertificateRequired => "set --tls-cert FILE and --tls-key FILE",
            ConnectHint::MayRequireLogin => {
                "set --user NAME, and VARVE_PASSWORD or --password-file FILE"
            }
            ConnectHint::MayRequireTls => "write tls://host:port, and set --ca FILE",
            _ => "set --ca FILE, and use a host name of the certificate",
        });
    }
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
