//! The profile: a file with the cluster that commands use by default.
//!
//! `varve dev` writes this file, so that other commands find its brokers. It removes the file on
//! exit.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// The content of the file.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Profile {
    /// The `host:port` of some brokers of the cluster.
    pub(crate) brokers: Vec<String>,
    /// The ID of the process that wrote the file, if a program wrote it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) written_by: Option<u32>,
    /// The directory of the running `varve dev`, if it wrote the file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) dev_folder: Option<String>,
}

impl Profile {
    /// The path of the profile: `$VARVE_PROFILE`, or `varve/profile.toml` in the user's
    /// configuration directory.
    pub(crate) fn path() -> Option<PathBuf> {
        if let Some(path) = std::env::var_os("VARVE_PROFILE").filter(|path| !path.is_empty()) {
            return Some(path.into());
        }
        let folder = match std::env::var_os("XDG_CONFIG_HOME").filter(|path| !path.is_empty()) {
            Some(folder) => PathBuf::from(folder),
            None => PathBuf::from(std::env::var_os("HOME")?).join(".config"),
        };
        Some(folder.join("varve").join("profile.toml"))
    }

    /// Reads the profile, if it exists.
    pub(crate) fn load() -> Result<Option<Self>, String> {
        let Some(path) = Self::path() else { return Ok(None) };
        match std::fs::read_to_string(&path) {
            Ok(text) => toml::from_str(&text).map(Some).map_err(|error| {
                format!("invalid profile {}: {}", path.display(), error.message())
            }),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(format!("failed to read the profile {}: {error}", path.display())),
        }
    }

    pub(crate) fn save(&self) -> std::io::Result<()> {
        let Some(path) = Self::path() else { return Ok(()) };
        if let Some(folder) = path.parent() {
            std::fs::create_dir_all(folder)?;
        }
        let text = toml::to_string(self).map_err(std::io::Error::other)?;
        let fresh = path.with_extension("toml.new");
        std::fs::write(&fresh, text)?;
        std::fs::rename(fresh, path)
    }

    /// Removes the profile if process `id` wrote it.
    pub(crate) fn remove_if_written_by(id: u32) {
        let written_by = Self::load().ok().flatten().and_then(|profile| profile.written_by);
        if let (Some(path), true) = (Self::path(), written_by == Some(id)) {
            let _ = std::fs::remove_file(path);
        }
    }
}
