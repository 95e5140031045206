//! The directory of `varve dev`: configuration files, logs, data, and files for scripts.

use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::exit::CliError;

/// The largest cluster that `varve dev` starts.
pub(super) const NODES_MAX: u16 = 5;

const LOCK_FILE: &str = "dev.lock";

/// A broker in `brokers.json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct BrokerEntry {
    pub(super) id: u16,
    /// The process ID, or 0 if the broker is not running.
    pub(super) pid: u32,
    /// The address of the Kafka listener.
    pub(super) kafka: String,
    /// The address of the HTTP listener, if it is known.
    pub(super) http: Option<String>,
}

/// The directory of a cluster.
#[derive(Debug)]
pub(super) enum Folder {
    /// A temporary directory, which is removed on exit.
    Temporary(tempfile::TempDir),
    /// A directory that the user chose. It is kept.
    Kept(PathBuf),
}

impl Folder {
    /// Opens the directory `kept`, and creates it if necessary. Without `kept`, creates a temporary
    /// directory.
    pub(super) fn open(kept: Option<&Path>) -> Result<Self, CliError> {
        match kept {
            Some(path) => std::fs::create_dir_all(path)
                .and_then(|()| path.canonicalize())
                .map(Self::Kept)
                .map_err(|error| CliError::failed(format!("{}: {error}", path.display()))),
            None => tempfile::Builder::new()
                .prefix("varve-dev-")
                .tempdir()
                .map(Self::Temporary)
                .map_err(|error| {
                    CliError::failed(format!("failed to create a temporary directory: {error}"))
                        .help("set TMPDIR to a directory with free space, or use --persist DIR")
                }),
        }
    }

    /// Claims the directory for this process, until the returned file is closed.
    pub(super) fn lock(&self) -> Result<File, CliError> {
        let folder = self.path().display();
        if self.path().join("varve.format").exists() {
            return Err(CliError::usage(format!("{folder} is the data directory of a broker"))
                .help("use --persist with a new directory"));
        }
        let file = File::create(self.path().join(LOCK_FILE))?;
        match file.try_lock() {
            Ok(()) => Ok(file),
            Err(TryLockError::Error(error)) => Err(CliError::failed(format!("{folder}: {error}"))),
            Err(TryLockError::WouldBlock) => {
                Err(CliError::failed(format!("another `varve dev` is running with {folder}"))
                    .help("stop it, or use --persist with another directory"))
            }
        }
    }

    /// Whether `other` is the directory of another running `varve dev`.
    pub(super) fn is_other_in_use(&self, other: &Path) -> bool {
        other != self.path()
            && File::open(other.join(LOCK_FILE)).is_ok_and(|file| file.try_lock().is_err())
    }

    pub(super) fn path(&self) -> &Path {
        match self {
            Self::Temporary(folder) => folder.path(),
            Self::Kept(path) => path,
        }
    }

    /// What happens to the files on exit.
    pub(super) fn lifetime(&self) -> &'static str {
        match self {
            Self::Temporary(_) => "removed on exit",
            Self::Kept(_) => "kept; run the same command to resume",
        }
    }

    /// The number of brokers in the cluster. This counts configuration files, because some data
    /// directories are missing after an interrupted start.
    pub(super) fn broker_count(&self) -> u16 {
        let is_configured = |id: &u16| self.path().join(format!("broker-{id}.toml")).is_file();
        u16::try_from((1..=NODES_MAX).take_while(is_configured).count()).unwrap_or(0)
    }
}

pub(super) fn read_brokers(folder: &Path) -> Result<Vec<BrokerEntry>, CliError> {
    let path = folder.join("brokers.json");
    let text = std::fs::read_to_string(&path).map_err(|error| {
        CliError::failed(format!("{}: {error}", path.display()))
            .help("use --persist with the directory of a running `varve dev`")
    })?;
    serde_json::from_str(&text)
        .map_err(|error| CliError::failed(format!("{}: {error}", path.display())))
}

/// Replaces `brokers.json` atomically.
pub(super) fn write_brokers(folder: &Path, brokers: &[BrokerEntry]) -> Result<(), CliError> {
    let path = folder.join("brokers.json");
    let text = serde_json::to_string_pretty(brokers).map_err(CliError::failed)?;
    replace(&path, &format!("{text}\n"))
}

/// Writes the ID of this process to `dev.pid`.
pub(super) fn write_supervisor(folder: &Path) -> Result<(), CliError> {
    replace(&folder.join("dev.pid"), &format!("{}\n", std::process::id()))
}

/// Reads the process ID of the running `varve dev`.
pub(super) fn read_supervisor(folder: &Path) -> Option<u32> {
    std::fs::read_to_string(folder.join("dev.pid")).ok()?.trim().parse().ok()
}

/// Requests a restart of broker `id` from the running `varve dev`.
pub(super) fn request_restart(folder: &Path, id: u16) -> Result<(), CliError> {
    replace(&folder.join(format!("revive-{id}")), "")
}

/// Whether a restart of broker `id` was requested. Removes the request.
pub(super) fn take_restart_request(folder: &Path, id: u16) -> bool {
    std::fs::remove_file(folder.join(format!("revive-{id}"))).is_ok()
}

fn replace(path: &Path, text: &str) -> Result<(), CliError> {
    let fresh = path.with_extension("new");
    std::fs::write(&fresh, text)
        .and_then(|()| std::fs::rename(&fresh, path))
        .map_err(|error| CliError::failed(format!("{}: {error}", path.display())))
}
