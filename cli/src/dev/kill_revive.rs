//! `varve dev kill` and `varve dev revive`: kill one broker of a running `varve dev` with SIGKILL,
//! and restart it. The other brokers keep running.

use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process, test_kill_process};

use super::folder::{BrokerEntry, read_brokers, read_supervisor, request_restart};
use crate::exit::CliError;
use crate::profile::Profiles;

/// How long to wait until a broker has exited, or serves clients again.
const REVIVAL_LIMIT: Duration = Duration::from_secs(60);
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// Selects a broker of a running `varve dev`.
#[derive(Debug, clap::Args)]
pub(crate) struct BrokerSelector {
    /// Broker id
    id: u16,
    /// Directory of the running `varve dev` [default: the one in the profile]
    #[arg(long, value_name = "DIR")]
    persist: Option<PathBuf>,
}

impl BrokerSelector {
    /// The directory of the running `varve dev`.
    fn folder(&self) -> Result<PathBuf, CliError> {
        if let Some(folder) = &self.persist {
            return Ok(folder.clone());
        }
        Profiles::load()?.dev_folder().map(PathBuf::from).ok_or_else(|| {
            CliError::usage("the profile has no running `varve dev`").help(
                "use --persist DIR with the directory that `varve dev` prints after \"files\"",
            )
        })
    }
}

pub(super) fn kill(arguments: &BrokerSelector) -> Result<(), CliError> {
    let entry = entry(&arguments.folder()?, arguments.id)?;
    let process = process(entry.pid);
    let process = process.filter(|process| test_kill_process(*process).is_ok());
    let process =
        process.ok_or_else(|| CliError::failed(format!("broker {} is not running", entry.id)))?;
    kill_process(process, Signal::KILL)
        .map_err(|error| CliError::failed(format!("process {}: {error}", entry.pid)))?;
    // Checks the port and not the process, because an exited process exists until its parent waits
    // for it.
    wait("the broker to exit", || TcpStream::connect(&entry.kafka).is_err())?;
    println!("broker {} (process {}) killed", entry.id, entry.pid);
    Ok(())
}

/// Requests a restart from `varve dev`, and waits until the broker accepts connections.
pub(super) fn revive(arguments: &BrokerSelector) -> Result<(), CliError> {
    let folder = &arguments.folder()?;
    let id = arguments.id;
    let before = entry(folder, id)?;
    let is_listening = || TcpStream::connect(&before.kafka).is_ok();
    // A killed broker closes its port before it exits. `varve dev` cannot restart it in between.
    let has_exited = || process(before.pid).is_none_or(|pid| test_kill_process(pid).is_err());
    let supervisor = running_supervisor(folder)?;
    wait("the broker to exit", || has_exited() || is_listening())?;
    if has_exited() && is_listening() {
        let address = &before.kafka;
        return Err(CliError::failed(format!(
            "failed to revive broker {id}: another program uses {address}; stop it first"
        )));
    }
    if is_listening() {
        return Err(CliError::failed(format!("broker {id} is already running")));
    }
    request_restart(folder, id)?;
    kill_process(supervisor, Signal::USR1).map_err(|error| {
        CliError::failed(format!("failed to signal the process of `varve dev`: {error}"))
    })?;
    let serves = || {
        let now = entry(folder, id).ok().filter(|now| now.pid != before.pid);
        now.is_some_and(|now| TcpStream::connect(now.kafka).is_ok())
    };
    wait("the broker to serve", serves)?;
    println!("broker {id} is ready again");
    Ok(())
}

fn running_supervisor(folder: &Path) -> Result<Pid, CliError> {
    let supervisor = read_supervisor(folder).and_then(process);
    supervisor.filter(|supervisor| test_kill_process(*supervisor).is_ok()).ok_or_else(|| {
        CliError::failed(format!("no `varve dev` is running with {}", folder.display()))
            .help(format!("start one: varve dev --persist {}", folder.display()))
    })
}

fn entry(folder: &Path, id: u16) -> Result<BrokerEntry, CliError> {
    let brokers = read_brokers(folder)?;
    let count = brokers.len();
    let found = brokers.into_iter().find(|broker| broker.id == id);
    found.ok_or_else(|| CliError::usage(format!("unknown broker {id}, use 1 to {count}")))
}

fn process(id: u32) -> Option<Pid> {
    i32::try_from(id).ok().and_then(Pid::from_raw)
}

fn wait(what: &str, mut is_done: impl FnMut() -> bool) -> Result<(), CliError> {
    let mut left = REVIVAL_LIMIT;
    while !is_done() {
        left = left.checked_sub(CHECK_INTERVAL).ok_or_else(|| {
            CliError::failed(format!(
                "timed out after {} s while waiting for {what}",
                REVIVAL_LIMIT.as_secs()
            ))
        })?;
        std::thread::sleep(CHECK_INTERVAL);
    }
    Ok(())
}
