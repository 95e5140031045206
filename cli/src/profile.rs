//! Profiles: the addresses of clusters and the credentials for them, in one private file.
//!
//! Only a deliberate command changes the cluster of another terminal. So if there is another cluster,
//! the profile of `varve dev` applies only in its own terminal, and stays after its end to stop commands.

use std::fs::File;
use std::net::TcpStream;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::connection::DEFAULT_BROKER;
use crate::exit::CliError;
use crate::files::{create_private_directory, write_private};

/// The content of the file.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Profiles {
    /// The first one that applies in a terminal is its current one. The names differ.
    #[serde(default, rename = "profile")]
    pub(crate) all: Vec<Profile>,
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
    /// The session IDs of the terminals in which it applies. `None` for all terminals.
    pub(crate) terminals: Option<Vec<u32>>,
}

impl Profile {
    /// Whether it belongs to a `varve dev` that has ended.
    pub(crate) fn has_ended(&self) -> bool {
        self.dev_folder.is_some() && self.brokers.is_empty()
    }

    fn applies_in(&self, terminal: Option<u32>) -> bool {
        let is_listed = |ids: &Vec<u32>| terminal.is_some_and(|own| ids.contains(&own));
        self.terminals.as_ref().is_none_or(is_listed)
    }

    fn forget_closed_terminals(&mut self) {
        if let Some(terminals) = &mut self.terminals {
            terminals.retain(|id| Path::new(&format!("/proc/{id}")).exists());
        }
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
        let outcome = change(&mut profiles)?;
        match profiles.all.is_empty() {
            true => drop(std::fs::remove_file(&path)),
            false => write_private(&path, toml::to_string(&profiles).map_err(CliError::failed)?)?,
        }
        Ok(outcome)
    }

    /// The profile of this terminal.
    pub(crate) fn current(&self) -> Option<&Profile> {
        let terminal = terminal();
        self.all.iter().find(|profile| profile.applies_in(terminal))
    }

    /// Makes a profile the current one of all terminals.
    pub(crate) fn select(&mut self, index: usize) {
        let selected = Profile { terminals: None, ..self.all.remove(index) };
        self.all.retain(|profile| !profile.has_ended());
        for profile in self.all.iter_mut().filter(|profile| profile.dev_folder.is_some()) {
            profile.terminals = Some(Vec::new());
        }
        self.all.insert(0, selected);
    }

    /// Adds a profile as the current one, with a number after its name if that is taken. Returns the name.
    pub(crate) fn add(&mut self, name: &str, profile: Profile) -> String {
        let name = self.unused_name(name);
        self.all.insert(0, Profile { name: name.clone(), ..profile });
        self.select(0);
        name
    }

    /// Adds the profile of a `varve dev`. It replaces that of an earlier one, and applies where that did.
    pub(crate) fn start_dev(&mut self, profile: Profile) -> &Profile {
        let earlier = self.take_dev();
        let mut terminals = match earlier {
            Some(earlier) => earlier.terminals,
            None => self.has_other_cluster(&profile.brokers).then(Vec::new),
        };
        if let Some((terminals, own)) = terminals.as_mut().zip(terminal())
            && !terminals.contains(&own)
        {
            terminals.push(own);
        }
        self.all.insert(0, Profile { name: self.unused_name("dev"), terminals, ..profile });
        &self.all[0]
    }

    /// Removes the profile of `varve dev`. If a terminal would then use another cluster, it only
    /// removes the brokers and the credentials.
    pub(crate) fn end_dev(&mut self) {
        let Some(Profile { name, dev_folder, terminals, .. }) = self.take_dev() else { return };
        let is_used = terminals.as_ref().is_none_or(|ids| !ids.is_empty());
        if is_used && self.has_other_cluster(&[]) {
            self.all.insert(0, Profile { name, dev_folder, terminals, ..Profile::default() });
        }
    }

    pub(crate) fn dev_folder(&self) -> Option<&Path> {
        let mut running = self.all.iter().filter(|profile| !profile.has_ended());
        running.find_map(|profile| profile.dev_folder.as_deref())
    }

    fn take_dev(&mut self) -> Option<Profile> {
        let index = self.all.iter().position(|profile| profile.dev_folder.is_some())?;
        let mut profile = self.all.remove(index);
        profile.forget_closed_terminals();
        Some(profile)
    }

    /// Whether commands reach a cluster without the profile of `varve dev`, which has these brokers.
    fn has_other_cluster(&self, dev_brokers: &[String]) -> bool {
        let is_own_address = dev_brokers.iter().any(|broker| broker.ends_with(DEFAULT_BROKER));
        !self.all.is_empty() || (!is_own_address && TcpStream::connect(DEFAULT_BROKER).is_ok())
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

/// The session ID of this process, which all commands of one terminal share.
fn terminal() -> Option<u32> {
    let status = std::fs::read_to_string("/proc/self/stat").ok()?;
    // The name of the program is followed by the state, the parent, the process group and the session.
    status.rsplit_once(')')?.1.split_whitespace().nth(3)?.parse().ok()
}
