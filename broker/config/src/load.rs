//! Loads the configuration from its sources: defaults, files, Kafka's properties and variables,
//! varve's variables, `--set`, flags. Later sources override earlier ones, but a variable of Kafka
//! must not contradict a file: it may be left over from another program.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::{Range, RangeInclusive};
use std::path::{Path, PathBuf};

use toml::de::{DeTable, DeValue};
use varve_metadata::topic_config::TOPIC_CONFIGS;
use varve_protocol::redaction::may_have_secret;

use crate::cluster_keys::parse_setting;
use crate::credential_file::{is_credential_key, require_file};
use crate::kafka::{self, KafkaNotes, Properties, Translation};
use crate::kubernetes::is_service_variable;
use crate::machine::Machine;
use crate::nearest;
use crate::problem::{ConfigError, Location, Problem};
use crate::schema::{BrokerConfig, HttpConfig, Section, SetError};
use crate::value::{EMPTY_TEXT, Raw};

/// A file that every broker on the machine reads first, if it exists.
const SYSTEM_FILE: &str = "/etc/varve/varve.toml";

/// The values of `data_dir` with which the package and the images ship [`SYSTEM_FILE`]. They are
/// defaults, which no operator has chosen.
const SHIPPED_DATA_DIRS: [&str; 2] = ["/var/lib/varve", "/var/lib/kafka/data"];

/// Stands for a value that may be a secret.
pub(crate) const HIDDEN_VALUE: &str = "(not shown)";

/// Environment variables that start with `VARVE_` but are not configuration keys.
const ENV_ALLOWED: [&str; 15] = [
    "VARVE_BROKERS",
    "VARVE_CA",
    "VARVE_TLS_CERT",
    "VARVE_TLS_KEY",
    "VARVE_USER",
    "VARVE_PASSWORD",
    "VARVE_PASSWORD_FILE",
    "VARVE_TOKEN_FILE",
    "VARVE_PROFILE",
    "VARVE_LOG",
    "VARVE_CONFIG",
    "VARVE_HOME",
    "VARVE_BIN",
    "VARVE_REVISION",
    "VARVE_SEED",
];

/// The prefix of variables for tests. They are ignored, because a broker may run in a shell where
/// they are set.
const ENV_OF_TESTS: &str = "VARVE_TEST_";

/// The source of a value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The key is not set anywhere.
    Default,
    File {
        /// The path of the file.
        file: String,
        /// The line number, from 1.
        line: usize,
    },
    /// A property in a file of Kafka.
    Property {
        file: String,
        name: String,
    },
    Env(String),
    /// The `--set` argument.
    Set,
    /// A command line flag.
    Flag(String),
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Default => write!(f, "default"),
            Self::File { file, line } => write!(f, "{file}:{line}"),
            Self::Property { file, name } => write!(f, "{name} in {file}"),
            Self::Env(name) => write!(f, "environment {name}"),
            Self::Set => write!(f, "--set"),
            Self::Flag(flag) => write!(f, "{flag}"),
        }
    }
}

/// A configuration, with the source of each value.
#[derive(Clone, Debug)]
pub struct Loaded {
    pub config: BrokerConfig,
    /// The source of every key that was set explicitly.
    pub origins: BTreeMap<String, Origin>,
    pub kafka: KafkaNotes,
}

impl Loaded {
    /// Returns the effective configuration as a TOML file. With `origins`, each value is followed
    /// by its source. It hides the secrets in URLs, and the paths of missing credential files.
    #[must_use]
    pub fn dump(&self, origins: bool) -> String {
        let mut out = String::new();
        for (key, value) in self.config.printable_values() {
            out.push_str(&key);
            out.push_str(" = ");
            out.push_str(&value);
            if origins {
                let origin = self.origins.get(&key).unwrap_or(&Origin::Default);
                out.push_str(&format!("  # {origin}"));
            }
            out.push('\n');
        }
        out
    }

    /// Returns a TOML file with the keys that differ from their defaults, and with the notes of
    /// the translation as comments.
    #[must_use]
    pub fn to_file(&self) -> String {
        let mut text = self.config.to_text();
        let sections = [
            (
                "Check these keys, which fit only the machine that has converted the file:",
                &self.kafka.host_specific_keys,
            ),
            ("These listeners accept other machines without TLS:", &self.kafka.plaintext_listeners),
            ("These properties of Kafka have no effect in varve:", &self.kafka.ignored),
        ];
        for (title, names) in sections.iter().filter(|(_, names)| !names.is_empty()) {
            text.push_str(&format!("\n# {title}\n"));
            text.extend(names.iter().map(|name| format!("#   {}\n", name.escape_debug())));
        }
        text
    }
}

/// The sources of a configuration.
#[derive(Clone, Debug, Default)]
pub struct Sources {
    files: Vec<(String, String)>,
    env: Vec<(String, String)>,
    sets: Vec<String>,
    flags: Vec<(String, String, String)>,
    kafka: Properties,
    machine: Machine,
    problems: Vec<Problem>,
}

#[derive(Clone, Debug, Default)]
pub struct SourcesBuilder {
    sources: Sources,
}

impl SourcesBuilder {
    /// Adds `/etc/varve/varve.toml`, if it exists.
    #[must_use]
    pub fn system_file(mut self) -> Self {
        if Path::new(SYSTEM_FILE).exists() {
            self = self.one_file(Path::new(SYSTEM_FILE));
        }
        self
    }

    /// Adds the file `path`, then the `*.toml` files in the directory `conf.d` beside it, sorted by
    /// name. A file whose name ends with `.properties` has Kafka's format.
    #[must_use]
    pub fn file(mut self, path: &Path) -> Self {
        self = self.one_file(path);
        let directory = path.parent().unwrap_or(Path::new("")).join("conf.d");
        let Ok(entries) = std::fs::read_dir(&directory) else { return self };
        let mut parts: Vec<PathBuf> = entries
            .filter_map(|entry| Some(entry.ok()?.path()))
            .filter(|path| path.extension().is_some_and(|extension| extension == "toml"))
            .collect();
        parts.sort();
        parts.iter().fold(self, |builder, part| builder.one_file(part))
    }

    fn one_file(mut self, path: &Path) -> Self {
        let name = path.display().to_string();
        match std::fs::read_to_string(path) {
            Ok(text) => return self.text(&name, &text),
            Err(error) => self.sources.problems.push(Problem {
                code: "VV0106",
                message: format!("failed to read the configuration file: {error}"),
                location: Location::Named(name),
                help: Some("pass the path of a readable file with -c".to_owned()),
            }),
        }
        self
    }

    /// Adds the content of a file, as if it had been read from `name`.
    #[must_use]
    pub fn text(mut self, name: &str, text: &str) -> Self {
        if name.ends_with(".properties") {
            self.sources.kafka.add_file(name, text);
        } else {
            self.sources.files.push((name.to_owned(), text.to_owned()));
        }
        self
    }

    /// Adds the environment variables of varve and of Kafka's images. Call it after the files.
    #[must_use]
    pub fn env(mut self, variables: impl IntoIterator<Item = (String, String)>) -> Self {
        let variables: BTreeMap<_, _> = variables.into_iter().collect();
        self.sources.kafka.add_variables(&variables);
        self.sources
            .env
            .extend(variables.into_iter().filter(|(name, _)| name.starts_with("VARVE_")));
        self
    }

    /// Adds the values of `--set`.
    #[must_use]
    pub fn sets(mut self, sets: impl IntoIterator<Item = String>) -> Self {
        self.sources.sets.extend(sets);
        self
    }

    /// Adds a command line flag that sets `key`.
    #[must_use]
    pub fn flag(mut self, flag: &str, key: &str, value: impl fmt::Display) -> Self {
        self.sources.flags.push((flag.to_owned(), key.to_owned(), value.to_string()));
        self
    }

    #[must_use]
    pub fn machine(mut self, machine: Machine) -> Self {
        self.sources.machine = machine;
        self
    }

    #[must_use]
    pub fn build(self) -> Sources {
        self.sources
    }
}

impl Sources {
    /// Starts with only the defaults.
    #[must_use]
    pub fn builder() -> SourcesBuilder {
        SourcesBuilder::default()
    }

    /// Loads all sources.
    ///
    /// # Errors
    /// [`ConfigError`] with the problems of all sources, in the order in which they were read.
    pub fn load(self) -> Result<Loaded, ConfigError> {
        let mut translation = self.kafka.clone().translate(&self.machine);
        let mut loader = self.assign_all(&mut translation);
        loader.config.fit_to(&self.machine, |key| loader.origins.contains_key(key));
        loader.finish(translation)
    }

    /// Loads only the HTTP port, for a health check. A health check lacks the variables that a start
    /// script adds, so the other keys need not fit together.
    ///
    /// # Errors
    /// [`ConfigError`] if a source is unreadable, or has an invalid key or value.
    pub fn load_http(self) -> Result<HttpConfig, ConfigError> {
        let Loader { config, problems, .. } = self.assign_all(&mut Translation::default());
        if problems.is_empty() { Ok(config.http) } else { Err(ConfigError { problems }) }
    }

    fn assign_all(&self, translation: &mut Translation) -> Loader {
        let mut loader = Loader::new(self.problems.clone());
        for (file, text) in &self.files {
            loader.file(file, text);
        }
        loader.translation(translation);
        for (name, value) in &self.env {
            loader.env(name, value);
        }
        for set in &self.sets {
            loader.set_argument(set);
        }
        for (flag, key, value) in &self.flags {
            let location = Location::Named(flag.clone());
            loader.assign(
                key,
                &Raw::Word(value.clone()),
                Origin::Flag(flag.clone()),
                Locations::both(location),
            );
        }
        loader
    }
}

/// Where a key and its value are written.
struct Locations {
    key: Location,
    value: Location,
}

impl Locations {
    fn both(location: Location) -> Self {
        Self { key: location.clone(), value: location }
    }
}

struct Loader {
    config: BrokerConfig,
    origins: BTreeMap<String, Origin>,
    locations: BTreeMap<String, Location>,
    problems: Vec<Problem>,
    names: Vec<String>,
}

impl Loader {
    fn new(problems: Vec<Problem>) -> Self {
        Self {
            config: BrokerConfig::default(),
            origins: BTreeMap::new(),
            locations: BTreeMap::new(),
            problems,
            names: BrokerConfig::keys().into_iter().map(|key| key.name).collect(),
        }
    }

    /// An error quotes a line only if all of it is one setting that names no credential file. Any
    /// other line may have a secret, such as a private key that was pasted without quotes.
    fn file(&mut self, file: &str, text: &str) {
        let (table, errors) = DeTable::parse_recoverable(text);
        let mut invalid_lines = Vec::new();
        for error in errors {
            let span = error.span().unwrap_or(0..0);
            invalid_lines.push(line_at(text, span.start));
            self.problems.push(Problem {
                code: "VV0101",
                message: format!("invalid TOML: {}", error.message()),
                location: Location::in_source(file, text, &span).without_text(),
                help: None,
            });
        }
        let mut found = Vec::new();
        flatten("", table.get_ref(), &mut found);
        // The table is sorted by name. Report problems in the order of the file.
        found.sort_by_key(|assignment| assignment.key_span.start);
        let all_lines: Vec<_> = found.iter().map(|assignment| assignment.lines(text)).collect();
        for (Found { key, raw, key_span, value_span }, lines) in found.iter().zip(&all_lines) {
            if invalid_lines.iter().any(|line| lines.contains(line)) {
                continue;
            }
            let overlapping = all_lines
                .iter()
                .filter(|other| other.start() <= lines.end() && lines.start() <= other.end());
            let is_quoted = overlapping.count() == 1 && !is_credential_key(key);
            let locate = |span| {
                let location = Location::in_source(file, text, span);
                if is_quoted { location } else { location.without_text() }
            };
            let locations = Locations { key: locate(key_span), value: locate(value_span) };
            let origin = Origin::File { file: file.to_owned(), line: *lines.start() };
            self.assign(key, raw, origin, locations);
        }
    }

    /// Applies Kafka's settings. Only files have been read so far.
    fn translation(&mut self, translation: &mut Translation) {
        self.problems.append(&mut translation.problems);
        let of_files = self.config.clone();
        let mut explicit = self.origins.clone();
        if SHIPPED_DATA_DIRS.iter().any(|path| of_files.data_dir == Path::new(path))
            && matches!(explicit.get("data_dir"), Some(Origin::File { file, .. }) if file == SYSTEM_FILE)
        {
            explicit.remove("data_dir");
        }
        self.problems.extend(translation.check_against_files(&of_files, &explicit));
        let defaults = translation.defaults.iter().filter(|(key, ..)| !explicit.contains_key(key));
        for (key, raw, origin) in defaults.chain(&translation.assignments) {
            self.assign(key, raw, origin.clone(), Locations::both(Location::of(origin)));
        }
        for (key, in_file) in &explicit {
            let variables = if key == "cluster.settings" {
                let replaced = replaced_settings(&of_files, &self.config);
                replaced.filter_map(|name| translation.origin_of_setting(name)).collect()
            } else {
                let is_changed = value_of(&of_files, key) != value_of(&self.config, key);
                Vec::from_iter(self.origins.get(key).filter(|_| is_changed))
            };
            for variable in variables.into_iter().filter(|origin| matches!(origin, Origin::Env(_)))
            {
                self.problems.push(Problem::contradiction(variable, key, in_file));
            }
        }
    }

    fn env(&mut self, name: &str, value: &str) {
        if ENV_ALLOWED.contains(&name)
            || name.starts_with(ENV_OF_TESTS)
            || is_service_variable(name)
        {
            return;
        }
        let location = Location::Named(format!("environment variable {name}"));
        let stem = name.trim_start_matches("VARVE_");
        let key = |stem: &str| stem.to_ascii_lowercase().replace("__", ".");
        let by_file = stem.strip_suffix("_FILE").filter(|_| !self.names.contains(&key(stem)));
        let (key, value) = match by_file {
            Some(stem) => match read_value(name, Path::new(value)) {
                Ok(text) => (key(stem), text),
                Err(message) => {
                    self.problems.push(Problem { code: "VV0106", message, location, help: None });
                    return;
                }
            },
            None => (key(stem), value.to_owned()),
        };
        let origin = Origin::Env(name.to_owned());
        self.assign(&key, &Raw::of_word(&value), origin, Locations::both(location));
    }

    fn set_argument(&mut self, set: &str) {
        let key = set.trim_start().split(['=', ':', ' ']).next().unwrap_or_default();
        let shown = if is_credential_key(key) || may_have_secret(set) { key } else { set };
        let location = Location::Named(format!("--set {shown}"));
        match set.split_once('=') {
            Some((key, value)) => {
                let value = match value.trim() {
                    EMPTY_TEXT => EMPTY_TEXT,
                    value => value.trim_matches('"'),
                };
                self.assign(
                    key.trim(),
                    &Raw::of_word(value),
                    Origin::Set,
                    Locations::both(location),
                );
            }
            None => self.problems.push(Problem {
                code: "VV0101",
                message: "invalid argument, expected key=value".to_owned(),
                location,
                help: Some("for example --set listeners.kafka.bind=127.0.0.1:9093".to_owned()),
            }),
        }
    }

    fn assign(&mut self, key: &str, raw: &Raw, origin: Origin, locations: Locations) {
        let key = match key {
            "security.allow_insecure_kafka" => "listeners.kafka.allow_insecure",
            key => key,
        };
        // A variable that names a file is meant for a secret.
        let is_of_file = matches!(&origin, Origin::Env(name) if name.ends_with("_FILE"));
        let hidden = Raw::Other(HIDDEN_VALUE.to_owned());
        let is_hidden =
            is_of_file || is_credential_key(key) || may_have_secret(&format!("{key}={raw}"));
        let shown = if is_hidden { &hidden } else { raw };
        let path: Vec<&str> = key.split('.').collect();
        let earlier = self.config.clone();
        match self.config.set(&path, raw) {
            Ok(())
                if raw.is_blank()
                    && value_of(&earlier, key).is_some_and(|value| value != EMPTY_TEXT) =>
            {
                self.config = earlier;
                let source = self.origins.get(key).unwrap_or(&Origin::Default);
                self.problems.push(Problem {
                    code: "VV0103",
                    message: format!(
                        "an empty value would replace the value of `{key}` ({source})"
                    ),
                    location: locations.value,
                    help: Some(format!(
                        "give it a value, or remove it; to clear the key on purpose, write \
                         '{EMPTY_TEXT}' in a shell"
                    )),
                });
            }
            Ok(()) => {
                if key == "cluster.settings" {
                    keep_other_settings(
                        &mut self.config.cluster.settings,
                        earlier.cluster.settings,
                    );
                }
                self.origins.insert(key.to_owned(), origin);
                self.locations.insert(key.to_owned(), locations.value);
            }
            Err(SetError::Unknown) => {
                let problem = self.unknown(key, shown, locations.key);
                self.problems.push(problem);
            }
            Err(SetError::IsSection) if key == "listeners" => {
                let problem = self.unknown(key, shown, locations.key);
                self.problems.push(problem);
            }
            Err(SetError::IsSection) => self.problems.push(Problem {
                code: "VV0103",
                message: format!("`{key}` is a section, not a key"),
                location: locations.key.without_value(),
                help: Some(format!("use one of its keys: {}", self.keys_below(key).join(", "))),
            }),
            Err(SetError::Expected(expected)) if raw.is_blank() => self.problems.push(Problem {
                code: "VV0103",
                message: format!("empty value for `{key}`: expected {expected}"),
                location: locations.value,
                help: None,
            }),
            Err(SetError::Expected(expected)) => self.problems.push(Problem {
                code: "VV0103",
                message: format!("invalid value {shown} for `{key}`: expected {expected}"),
                location: locations.value,
                help: None,
            }),
        }
    }

    fn unknown(&self, key: &str, raw: &Raw, location: Location) -> Problem {
        let value = match raw {
            Raw::Text(text) | Raw::Word(text) | Raw::Other(text) => text.clone(),
            other => other.to_string(),
        };
        let kafka_name = key.replace('_', ".");
        if let Some(advice) = kafka::advice(&kafka_name, &value) {
            let message = format!("`{key}` is not a key of the broker's configuration");
            return Problem { code: "VV0104", message, location, help: Some(advice) };
        }
        // Nothing tells whether the text of an unknown key is a secret.
        let location = match raw {
            Raw::Integer(_) | Raw::Float(_) | Raw::Boolean(_) => location,
            _ => location.without_value(),
        };
        let own = nearest(key, self.names.iter().map(String::as_str));
        let of_topics = TOPIC_CONFIGS.iter().map(|definition| definition.name);
        let foreign = nearest(&kafka_name, of_topics.chain(kafka::kafka_names()));
        let distance = |name: &str| strsim::osa_distance(&kafka_name, &name.replace('_', "."));
        // Among equals, varve's own key comes first.
        let help = match own.into_iter().chain(foreign).min_by_key(|name| distance(name)) {
            Some(near) if Some(near) == own => format!("did you mean `{near}`?"),
            Some(near) => {
                format!(
                    "did you mean `{near}`? Then {}",
                    kafka::advice(near, &value).unwrap_or_default()
                )
            }
            None => "varve broker --dump-config prints every key".to_owned(),
        };
        Problem {
            code: "VV0102",
            message: format!("unknown key `{key}`"),
            location,
            help: Some(help),
        }
    }

    fn keys_below(&self, section: &str) -> Vec<&str> {
        let prefix = format!("{section}.");
        self.names.iter().map(String::as_str).filter(|name| name.starts_with(&prefix)).collect()
    }

    fn finish(mut self, translation: Translation) -> Result<Loaded, ConfigError> {
        self.problems.extend(translation.check(&self.config));
        let of_pod = self.config.apply_pod_name().err();
        let of_pod = of_pod.map(|(key, message)| (key.to_owned(), message.to_owned()));
        for (key, message) in of_pod.into_iter().chain(self.config.invalid_values()) {
            let location = self
                .locations
                .get(&key)
                .cloned()
                .unwrap_or_else(|| Location::Named(format!("the default of {key}")));
            self.problems.push(Problem {
                code: "VV0105",
                message: format!("`{key}` {message}"),
                location,
                help: None,
            });
        }
        if self.problems.is_empty() {
            Ok(Loaded { config: self.config, origins: self.origins, kafka: translation.notes })
        } else {
            Err(ConfigError { problems: self.problems })
        }
    }
}

/// Reads the file of a variable whose name ends with `_FILE`.
fn read_value(variable: &str, path: &Path) -> Result<String, String> {
    require_file(variable, path).map_err(|missing| missing.to_string())?;
    let text = std::fs::read_to_string(path)
        .map_err(|error| format!("failed to read {}: {error}", path.display()))?;
    Ok(text.trim_end().to_owned())
}

fn value_of(config: &BrokerConfig, key: &str) -> Option<String> {
    config.values().into_iter().find(|(name, _)| name == key).map(|(_, value)| value)
}

/// The names of the items of `cluster.settings` that have another value in `after`.
fn replaced_settings<'a>(
    before: &'a BrokerConfig,
    after: &'a BrokerConfig,
) -> impl Iterator<Item = &'a str> {
    let parsed = |config: &'a BrokerConfig| {
        config.cluster.settings.iter().filter_map(|item| parse_setting(item).ok())
    };
    let after: Vec<_> = parsed(after).collect();
    parsed(before).filter(move |setting| !after.contains(setting)).map(|(name, _)| name)
}

/// A later source replaces only the items of `cluster.settings` that it names.
fn keep_other_settings(settings: &mut Vec<String>, mut earlier: Vec<String>) {
    let name = |item: &str| item.split('=').next().map(|name| name.trim().to_owned());
    earlier.retain(|old| settings.iter().all(|new| name(new) != name(old)));
    settings.splice(..0, earlier);
}

struct Found {
    key: String,
    raw: Raw,
    key_span: Range<usize>,
    value_span: Range<usize>,
}

impl Found {
    /// The numbers of the lines of `text` that have the key and its value.
    fn lines(&self, text: &str) -> RangeInclusive<usize> {
        line_at(text, self.key_span.start)
            ..=line_at(text, self.value_span.end.max(self.key_span.end))
    }
}

/// The number of the line with this byte, from 1.
fn line_at(text: &str, position: usize) -> usize {
    text.bytes().take(position).filter(|byte| *byte == b'\n').count() + 1
}

fn flatten(prefix: &str, table: &DeTable<'_>, out: &mut Vec<Found>) {
    for (name, value) in table {
        let key = format!("{prefix}{}", name.get_ref());
        match value.get_ref() {
            DeValue::Table(inner) if !inner.is_empty() => flatten(&format!("{key}."), inner, out),
            // An empty section is allowed if its name is valid.
            DeValue::Table(_) if is_section(&key) => {}
            other => out.push(Found {
                key,
                raw: raw_of(other),
                key_span: name.span(),
                value_span: value.span(),
            }),
        }
    }
}

fn is_section(key: &str) -> bool {
    let prefix = format!("{key}.");
    BrokerConfig::keys().iter().any(|info| info.name.starts_with(&prefix))
}

fn raw_of(value: &DeValue<'_>) -> Raw {
    match value {
        DeValue::String(text) => Raw::Text(text.to_string()),
        DeValue::Integer(number) => {
            let digits = number.as_str().replace('_', "");
            i64::from_str_radix(&digits, number.radix())
                .map_or_else(|_| Raw::Other(number.to_string()), Raw::Integer)
        }
        DeValue::Float(number) => {
            number.as_str().parse().map_or_else(|_| Raw::Other(number.to_string()), Raw::Float)
        }
        DeValue::Boolean(flag) => Raw::Boolean(*flag),
        DeValue::Array(items) => {
            Raw::Array(items.iter().map(|item| raw_of(item.get_ref())).collect())
        }
        DeValue::Datetime(date) => Raw::Other(date.to_string()),
        DeValue::Table(_) => Raw::Other("a table".to_owned()),
    }
}
