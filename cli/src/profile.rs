//! Profiles: the addresses of clusters and the credentials for them, in one private file.
//!
//! No command changes the cluster of another terminal. Before a change would do so, the terminal is
//! pinned to the profile that it has. If that profile is gone, its commands fail.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::net::TcpStream;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::connection::DEFAULT_BROKER;
use crate::exit::CliError;
use crate::files::{create_private_directory, write_private};

/// The content of the file.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Profiles {
    /// The first one that is not private is the default. The names differ.
    #[serde(default, rename = "profile")]
    pub(crate) all: Vec<Profile>,
    /// The profiles of the terminals that do not follow the default. An empty name stands for none.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    terminals: BTreeMap<String, String>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Profile {
    pub(crate) name: String,
    /// The addresses of some brokers.
    pub(crate) brokers: Vec<String>,
    pub(crate) ca: Option<PathBuf>,
    pub(crate) tls_cert: Option<PathBuf>,
    pub(crate) tls_key: Option<PathBuf>,
    pub(crate) user: Option<String>,
    pub(crate) password: Option<String>,
    pub(crate) token_file: Option<PathBuf>,
    /// A file with client properties.
    pub(crate) command_config: Option<PathBuf>,
    /// The directory of the `varve dev` that has added this profile. At most one profile has one.
    pub(crate) dev_folder: Option<PathBuf>,
    /// Whether only terminals that have selected it use it.
    pub(crate) is_private: bool,
}

impl Profile {
    fn has_default_broker(&self) -> bool {
        self.brokers.iter().any(|broker| broker.ends_with(DEFAULT_BROKER))
    }
}

impl Profiles {
    /// `$VARVE_PROFILE`, or `varve/profile.toml` in the user's configuration directory.
    fn path() -> Option<PathBuf> {
        let variable =
            |name| std::env::var_os(name).filter(|path| !path.is_empty()).map(PathBuf::from);
        let folder =
            || variable("XDG_CONFIG_HOME").or_else(|| Some(variable("HOME")?.join(".config")));
        variable("VARVE_PROFILE").or_else(|| Some(folder()?.join("varve/profile.toml")))
    }

    pub(crate) fn load() -> Result<Self, CliError> {
        let Some(path) = Self::path().filter(|path| path.exists()) else {
            return Ok(Self::default());
        };
        let text = std::fs::read_to_string(&path).map_err(|error| error.to_string());
        // The whole error of the parser would quote a line, which may have a password.
        text.and_then(|text| toml::from_str(&text).map_err(|error| error.message().to_owned()))
            .map_err(|problem| {
                CliError::usage(format!(
                    "failed to read the profiles in {}: {problem}",
                    path.display()
                ))
                .help("correct or remove the file")
            })
    }

    /// Changes the file, while other processes cannot.
    pub(crate) fn update<T>(
        change: impl FnOnce(&mut Self) -> Result<T, CliError>,
    ) -> Result<T, CliError> {
        let path = Self::path().ok_or_else(|| {
            CliError::failed("there is no place for profiles").help("set HOME or VARVE_PROFILE")
        })?;
        let path = std::path::absolute(path)?;
        let folder = path.parent().unwrap_or(&path);
        create_private_directory(folder)?;
        let lock = File::open(folder)?;
        lock.lock()?;
        let mut profiles = Self::load()?;
        let open: BTreeSet<_> =
            open_terminals().map(|terminal| profiles.key_of(terminal)).collect();
        profiles.terminals.retain(|terminal, _| open.contains(terminal));
        let before = profiles.default_profile().cloned();
        let outcome = change(&mut profiles)?;
        if let Some(name) = profiles.choose_pin(before.as_ref()) {
            for terminal in open {
                profiles.terminals.entry(terminal).or_insert_with(|| name.clone());
            }
        }
        match profiles.all.is_empty() && profiles.terminals.is_empty() {
            true => drop(std::fs::remove_file(&path)),
            false => write_private(&path, toml::to_string(&profiles).map_err(CliError::failed)?)?,
        }
        Ok(outcome)
    }

    /// The profile that keeps the terminals at their cluster, if the default was `before`. `None` if they need none.
    fn choose_pin(&self, before: Option<&Profile>) -> Option<String> {
        let Some(before) = before else {
            return (self.default_profile().is_some() && self.has_unnamed_cluster())
                .then(String::new);
        };
        // Commands without a profile go to the same address.
        let is_implied = self.position(&before.name).is_err() && before.has_default_broker();
        let name = if is_implied { String::new() } else { before.name.clone() };
        (before.name != self.default_name()).then_some(name)
    }

    /// The name of this terminal's profile, which may no longer exist.
    pub(crate) fn current_name(&self) -> Option<&str> {
        let pinned = terminal_of("self").and_then(|own| self.terminals.get(&self.key_of(own)));
        Some(pinned.map_or(self.default_name(), String::as_str)).filter(|name| !name.is_empty())
    }

    /// The profile of this terminal.
    pub(crate) fn current(&self) -> Result<Option<&Profile>, CliError> {
        let Some(name) = self.current_name() else { return Ok(None) };
        let index = self.position(name).map_err(|_| {
            CliError::unreachable(format!("the profile {name} has ended, or was deleted")).help(
                format!(
                    "start varve dev again, or select another cluster with varve profile use NAME; \
                 for {DEFAULT_BROKER}, run varve profile delete {name}"
                ),
            )
        })?;
        Ok(Some(&self.all[index]))
    }

    /// Makes a profile the current one of this terminal, and of new ones unless it is private.
    pub(crate) fn select(&mut self, index: usize) {
        let selected = self.all.remove(index);
        self.pin_own_terminal(&selected.name);
        self.all.insert(0, selected);
    }

    /// Removes a profile. If this terminal has used it, it continues with the default.
    /// If the profile was already gone, it continues without one.
    pub(crate) fn delete(&mut self, name: &str) -> Result<(), CliError> {
        let own = self.current_name().unwrap_or_default().to_owned();
        let next = match self.position(name) {
            Ok(index) => {
                self.all.remove(index);
                if own == name { self.default_name().to_owned() } else { own }
            }
            Err(_) if own == name => String::new(),
            Err(error) => return Err(error),
        };
        self.pin_own_terminal(&next);
        Ok(())
    }

    /// Adds a profile as the current one, with a number after its name if that is taken. Returns the name.
    pub(crate) fn add(&mut self, name: &str, profile: Profile) -> String {
        let name = self.unused_name(name);
        // A deleted profile with this name may have had another cluster.
        for pinned in self.terminals.values_mut().filter(|pinned| **pinned == name) {
            pinned.push_str(".old");
        }
        self.all.insert(0, Profile { name: name.clone(), ..profile });
        self.select(0);
        name
    }

    /// Adds the profile of a `varve dev`, in place of that of an earlier one. It is private if there is another cluster.
    pub(crate) fn start_dev(&mut self, profile: Profile) -> &Profile {
        self.end_dev();
        self.all.insert(0, Profile { name: self.unused_name("dev"), ..profile });
        self.all[0].is_private = self.all.len() > 1 || self.has_unnamed_cluster();
        if !self.all[0].is_private {
            self.terminals.retain(|_, pinned| !pinned.is_empty());
        }
        // It also replaces an earlier pin.
        if self.all[0].is_private || self.current_name() != Some(&self.all[0].name) {
            self.select(0);
        }
        &self.all[0]
    }

    pub(crate) fn end_dev(&mut self) {
        self.all.retain(|profile| profile.dev_folder.is_none());
    }

    pub(crate) fn dev_folder(&self) -> Option<&Path> {
        self.all.iter().find_map(|profile| profile.dev_folder.as_deref())
    }

    fn default_profile(&self) -> Option<&Profile> {
        self.all.iter().find(|profile| !profile.is_private)
    }

    fn default_name(&self) -> &str {
        self.default_profile().map_or("", |profile| &profile.name)
    }

    fn pin_own_terminal(&mut self, name: &str) {
        let own = terminal_of("self").map(|own| self.key_of(own));
        self.terminals.extend(own.map(|own| (own, name.to_owned())));
    }

    /// A terminal whose leader has exited has no start time any more, but keeps its entry.
    fn key_of(&self, terminal: String) -> String {
        let known =
            self.terminals.keys().find(|key| terminal.ends_with('-') && key.starts_with(&terminal));
        known.cloned().unwrap_or(terminal)
    }

    /// Whether commands without a profile reach a cluster that no profile names.
    fn has_unnamed_cluster(&self) -> bool {
        !self.all.iter().any(Profile::has_default_broker)
            && TcpStream::connect(DEFAULT_BROKER).is_ok()
    }

    fn unused_name(&self, name: &str) -> String {
        let mut names = std::iter::once(name.to_owned())
            .chain((2..).map(|number: u64| format!("{name}-{number}")));
        names.find(|name| self.position(name).is_err()).unwrap_or_default()
    }

    pub(crate) fn position(&self, name: &str) -> Result<usize, CliError> {
        let found = self.all.iter().position(|profile| profile.name == name);
        found.ok_or_else(|| {
            CliError::usage(format!("there is no profile {name}"))
                .help("list them: varve profile list")
        })
    }
}

/// The terminals in which this user has a process.
fn open_terminals() -> impl Iterator<Item = String> {
    let owner = |path: &Path| path.metadata().ok().map(|metadata| metadata.uid());
    let user = owner(Path::new("/proc/self"));
    let processes = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let own = processes.filter(move |process| owner(&process.path()) == user);
    own.filter_map(|process| terminal_of(process.file_name().to_str()?))
}

/// Names the terminal of a process by its session ID. The start time of the session's leader
/// distinguishes it from a later session with the same ID.
fn terminal_of(process: &str) -> Option<String> {
    // The fields after the name of the program, as in proc_pid_stat(5).
    const SESSION: usize = 3;
    const START_TIME: usize = 19;
    let field = |process: &str, index| {
        let status = std::fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
        Some(status.rsplit_once(')')?.1.split_whitespace().nth(index)?.to_owned())
    };
    let session = field(process, SESSION)?;
    let start_time = field(&session, START_TIME).unwrap_or_default();
    Some(format!("{session}-{start_time}"))
}
