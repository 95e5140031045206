//! Profiles: the addresses of clusters and the credentials for them, in one private file.

use std::fs::File;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::exit::CliError;
use crate::files::{create_private_directory, write_private};

/// The content of the file.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Profiles {
    /// The current one first. The names differ.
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
    /// The directory of the `varve dev` that has added this profile. It removes it on exit.
    pub(crate) dev_folder: Option<PathBuf>,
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

    /// Adds a profile as the current one, with a number after its name if that is taken. Returns the name.
    pub(crate) fn add(&mut self, name: &str, profile: Profile) -> String {
        let mut names = std::iter::once(name.to_owned())
            .chain((2..).map(|number: u64| format!("{name}-{number}")));
        let name = names.find(|name| self.position(name).is_err()).unwrap_or_default();
        self.all.insert(0, Profile { name: name.clone(), ..profile });
        name
    }

    pub(crate) fn position(&self, name: &str) -> Result<usize, CliError> {
        let found = self.all.iter().position(|profile| profile.name == name);
        found.ok_or_else(|| {
            CliError::usage(format!("there is no profile {name}"))
                .help("list them: varve profile list")
        })
    }
}
