//! The brokers of `varve dev`: starts, monitors, kills, restarts and stops them.
//!
//! No function waits until a broker is ready, because the user can stop `varve dev` at any time.
//! Instead, a `Started` event reports that a broker serves clients, and SIGCHLD reports that its
//! process has exited.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::ExitStatus;

use tokio::sync::mpsc;
use varve_config::{BrokerConfig, Voter};

use super::folder::{BrokerEntry, write_brokers, write_supervisor};
use super::internal_transport::{CERTIFICATES, InternalTransport};
use crate::child::{BrokerChild, Ports};
use crate::exit::CliError;
use crate::profile::Profile;
use crate::reserved_ports::ReservedPorts;
use crate::security::init;

/// The default port of the first broker for clients.
pub(super) const KAFKA_PORT: u16 = 9092;
/// The HTTP port of the first broker. The other brokers use the next ports. A broker uses any free
/// port instead if this port is in use, or if the cluster does not start at [`KAFKA_PORT`].
const HTTP_PORT: u16 = 9644;

/// One broker: its files, and its process if it is running.
#[derive(Debug)]
struct Member {
    id: u16,
    config: PathBuf,
    /// Settings that override the configuration file, as `KEY=VALUE`.
    sets: Vec<String>,
    log: PathBuf,
    child: Option<BrokerChild>,
    /// Whether the broker serves clients.
    is_serving: bool,
    ports: Ports,
}

/// All brokers of the cluster.
pub(super) struct DevCluster {
    pub(super) folder: PathBuf,
    members: Vec<Member>,
    /// Sends an event when a broker starts to serve clients.
    started: mpsc::Sender<Started>,
    /// The credentials of the administrator, if clients must log in.
    pub(super) admin: Option<Profile>,
    _reserved: ReservedPorts,
}

/// How the brokers protect their listeners.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Protection {
    pub(super) transport: InternalTransport,
    /// TLS, passwords and ACLs.
    pub(super) is_secure: bool,
}

/// The event that a broker has started to serve clients.
#[derive(Debug)]
pub(super) struct Started {
    pub(super) id: u16,
    /// The process ID at that time. The broker may have been restarted since then.
    process: u32,
    ports: Ports,
}

/// A broker whose process has exited.
#[derive(Debug)]
pub(super) struct Ended {
    pub(super) id: u16,
    pub(super) status: ExitStatus,
    /// Whether the broker had served clients.
    pub(super) has_served: bool,
    /// The reason, if the broker failed before it served clients.
    pub(super) failure: Option<CliError>,
}

impl DevCluster {
    /// Writes the configuration files of `nodes` brokers. For clients, the brokers use `port` and
    /// the next ports, or any free ports if `port` is 0. `started` gets an event for each
    /// broker that starts to serve clients.
    pub(super) fn prepare(
        folder: &Path,
        nodes: u16,
        port: u16,
        protection: Protection,
        sets: &[String],
        started: mpsc::Sender<Started>,
    ) -> Result<Self, CliError> {
        let mut reserved = ReservedPorts::default();
        let voters = voters(nodes, &mut reserved)?;
        if protection.transport != InternalTransport::Tcp || protection.is_secure {
            protection.transport.make_certificates(folder, nodes)?;
        }
        let admin = protection
            .is_secure
            .then(|| init::administrator(&folder.join(CERTIFICATES)))
            .transpose()?;
        let mut members = Vec::new();
        for id in 1..=nodes {
            let kafka = reserved.address(nth_port(port, id)?)?;
            let http = Some(reserved.address(http_port(kafka, id))?);
            let config = folder.join(format!("broker-{id}.toml"));
            let text = config_text(folder, id, Ports { kafka, http }, &voters, protection);
            std::fs::write(&config, text)
                .map_err(|error| CliError::failed(format!("{}: {error}", config.display())))?;
            let log = folder.join(format!("broker-{id}.log"));
            let ports = Ports { kafka, http: None };
            let sets = sets.to_vec();
            members.push(Member { id, config, sets, log, child: None, is_serving: false, ports });
        }
        Ok(Self { folder: folder.to_owned(), members, started, admin, _reserved: reserved })
    }

    /// Starts all brokers without waiting until they serve clients.
    pub(super) fn start(&mut self) -> Result<(), CliError> {
        write_supervisor(&self.folder)?;
        for member in &mut self.members {
            member.child = Some(BrokerChild::spawn(&member.config, &member.sets, &member.log)?);
        }
        // Writes `brokers.json` first, because scripts may look up the process IDs as soon as the
        // ports are open.
        self.write_down()?;
        for member in &mut self.members {
            member.begin(self.started.clone());
        }
        Ok(())
    }

    /// Handles a `Started` event. Returns false if the event is from an earlier process of the
    /// broker, or from another cluster.
    pub(super) fn on_started(&mut self, started: &Started) -> Result<bool, CliError> {
        let member = self.member(started.id)?;
        if member.child.as_ref().map(BrokerChild::id) != Some(started.process) {
            return Ok(false);
        }
        member.is_serving = true;
        member.ports = started.ports;
        // The profile and the link to the console stay valid after a restart.
        let kafka = format!("listeners.kafka.bind={}", member.ports.kafka);
        let http = member.ports.http.map(|http| format!("http.bind={http}"));
        for set in http.into_iter().chain([kafka]) {
            if !member.sets.contains(&set) {
                member.sets.push(set);
            }
        }
        self.write_down()?;
        Ok(true)
    }

    /// Whether at least one broker is running, and all running brokers serve clients.
    pub(super) fn is_serving(&self) -> bool {
        let mut running = self.members.iter().filter(|member| member.child.is_some());
        self.running_count() > 0 && running.all(|member| member.is_serving)
    }

    /// Kills broker `id` with SIGKILL.
    pub(super) fn kill(&mut self, id: u16) -> Result<(), CliError> {
        let member = self.member(id)?;
        let mut child = member
            .child
            .take()
            .ok_or_else(|| CliError::failed(format!("broker {id} is not running")))?;
        child.kill()?;
        self.write_down()
    }

    /// Restarts broker `id` without waiting until it serves clients.
    pub(super) fn revive(&mut self, id: u16) -> Result<(), CliError> {
        let started = self.started.clone();
        let member = self.member(id)?;
        if member.child.as_mut().is_some_and(BrokerChild::is_running) {
            return Err(CliError::failed(format!("broker {id} is already running")));
        }
        member.child = Some(BrokerChild::spawn(&member.config, &member.sets, &member.log)?);
        self.write_down()?;
        self.member(id)?.begin(started);
        Ok(())
    }

    /// Returns the brokers whose processes have exited since the last call.
    pub(super) fn take_ended(&mut self) -> Result<Vec<Ended>, CliError> {
        let mut ended = Vec::new();
        for member in &mut self.members {
            if let Some(child) = &mut member.child
                && !child.is_running()
            {
                let status = child.wait()?;
                let has_failed = !member.is_serving && status.code().is_some_and(|code| code != 0);
                let failure = has_failed.then(|| child.start_error());
                member.child = None;
                let has_served = std::mem::take(&mut member.is_serving);
                ended.push(Ended { id: member.id, status, has_served, failure });
            }
        }
        if !ended.is_empty() {
            self.write_down()?;
        }
        Ok(ended)
    }

    /// The number of running brokers.
    pub(super) fn running_count(&self) -> usize {
        self.members.iter().filter(|member| member.child.is_some()).count()
    }

    /// Sends SIGTERM to all brokers at the same time. If they stopped one after the other, each
    /// would first hand its partitions to the remaining brokers.
    pub(super) fn terminate(&self) {
        self.members
            .iter()
            .filter_map(|member| member.child.as_ref())
            .for_each(BrokerChild::terminate);
    }

    /// Sends SIGKILL to all running brokers.
    pub(super) fn kill_all(&self) {
        let children = self.members.iter().filter_map(|member| member.child.as_ref());
        children.for_each(BrokerChild::signal_kill);
    }

    /// The brokers, as in `brokers.json`.
    pub(super) fn entries(&self) -> Vec<BrokerEntry> {
        let entry = |member: &Member| BrokerEntry {
            id: member.id,
            pid: member.child.as_ref().map_or(0, BrokerChild::id),
            kafka: member.ports.kafka.to_string(),
            http: member.ports.http.map(|http| http.to_string()),
        };
        self.members.iter().map(entry).collect()
    }

    fn member(&mut self, id: u16) -> Result<&mut Member, CliError> {
        let count = self.members.len();
        let found = self.members.iter_mut().find(|member| member.id == id);
        found.ok_or_else(|| CliError::usage(format!("unknown broker {id}, use 1 to {count}")))
    }

    fn write_down(&self) -> Result<(), CliError> {
        write_brokers(&self.folder, &self.entries())
    }
}

impl Member {
    fn begin(&mut self, started: mpsc::Sender<Started>) {
        self.is_serving = false;
        let Some(child) = &mut self.child else { return };
        let id = self.id;
        let process = child.id();
        child.when_serving(move |ports| {
            // The send fails only if `varve dev` is shutting down.
            let _ = started.blocking_send(Started { id, process, ports });
        });
        child.send_begin();
    }
}

pub(super) fn nth_port(first: u16, id: u16) -> Result<u16, CliError> {
    if first == 0 {
        return Ok(0);
    }
    let port = first.checked_add(id - 1);
    port.ok_or_else(|| CliError::usage(format!("--port {first}: no port left for broker {id}")))
}

/// All brokers are voters. A single broker needs no internal listener, so it has no voters.
fn voters(nodes: u16, reserved: &mut ReservedPorts) -> Result<Vec<Voter>, CliError> {
    if nodes == 1 {
        return Ok(Vec::new());
    }
    let voter = |id| Ok(Voter { id, address: reserved.address(0)?.to_string() });
    (1..=i32::from(nodes)).map(voter).collect()
}

/// Returns 0 for any free port.
fn http_port(kafka: SocketAddr, id: u16) -> u16 {
    let wanted = HTTP_PORT + (id - 1);
    // With other ports, several clusters may start at the same time. They use any free HTTP ports.
    let has_default_port = kafka.port() == KAFKA_PORT + (id - 1);
    let is_free = || TcpListener::bind((Ipv4Addr::LOCALHOST, wanted)).is_ok();
    if has_default_port && is_free() { wanted } else { 0 }
}

fn config_text(
    folder: &Path,
    id: u16,
    ports: Ports,
    voters: &[Voter],
    protection: Protection,
) -> String {
    let data_dir = folder.join(format!("broker-{id}"));
    let mut config = BrokerConfig { data_dir, ..BrokerConfig::default() };
    config.node.id = i32::from(id);
    config.listeners.kafka.bind = ports.kafka;
    config.http.bind = ports.http;
    if let Some(voter) = voters.iter().find(|voter| voter.id == i32::from(id)) {
        config.rack = Some(format!("rack-{id}"));
        config.cluster.voters = voters.to_vec();
        if let Ok(bind) = voter.address.parse() {
            config.listeners.internal.bind = bind;
        }
        protection.transport.configure(&mut config.listeners.internal, folder, id);
    }
    if protection.is_secure {
        init::secure(&mut config, &folder.join(CERTIFICATES), id);
    }
    // By default, a new consumer group waits three seconds for more members.
    config.groups.initial_rebalance_delay_ms.0 = 0;
    format!("# Written by `varve dev`, and overwritten at each start.\n{}", config.to_text())
}
