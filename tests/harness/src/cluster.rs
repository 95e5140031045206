//! A cluster of real broker processes, each in its own rack. Tests can start all of them together,
//! and kill, pause and restart each of them.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tempfile::TempDir;

use crate::batches::repeatable_batch;
use crate::certificates::Certificates;
use crate::clock::wait_for;
use crate::connection::{Connection, PartitionState, quorum_request};
use crate::ports::free_addresses;
use crate::process::{BrokerProcess, StartingBroker};
use crate::replicas::{StoredLogs, read_logs};

/// How long the cluster may take to reach an expected state.
pub const PATIENCE: Duration = Duration::from_secs(30);

/// The transport between the brokers of a cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PeerTransport {
    /// Plain TCP.
    #[default]
    Tcp,
    /// TLS over TCP, with certificates on both sides.
    Tls,
    /// QUIC, with certificates on both sides.
    Quic,
}

/// The broker processes of one cluster. Broker `n` has index `n - 1` and is in rack `rack-n`.
#[derive(Debug)]
pub struct Cluster {
    brokers: Vec<BrokerProcess>,
    /// The addresses of the voters for other brokers, as the configuration lists them.
    voters: Vec<SocketAddr>,
    folder: PathBuf,
    transport: PeerTransport,
    /// The certificates of the brokers, unless they use plain TCP.
    certificates: Option<Certificates>,
    /// Comes last, so that the folder is removed after the brokers have ended.
    temporary: Option<TempDir>,
}

impl Cluster {
    /// Starts `count` brokers below `folder`, all of them voters, with these additional settings.
    ///
    /// # Panics
    /// If a broker does not start.
    pub fn start(folder: &Path, count: usize, settings: &[(&str, &str)]) -> Self {
        Self::start_with_transport(PeerTransport::Tcp, folder, count, settings)
    }

    /// As [`Self::start`], in a folder that is removed with the cluster.
    pub fn temporary(count: usize, settings: &[(&str, &str)]) -> Self {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let mut cluster = Self::start(folder.path(), count, settings);
        cluster.temporary = Some(folder);
        cluster
    }

    /// As [`Self::start`], with this transport between the brokers.
    ///
    /// # Panics
    /// If a broker does not start.
    pub fn start_with_transport(
        transport: PeerTransport,
        folder: &Path,
        count: usize,
        settings: &[(&str, &str)],
    ) -> Self {
        let is_open = transport == PeerTransport::Tcp;
        let certificates = (!is_open).then(|| Certificates::make(&folder.join("certs")));
        let voters = free_addresses(count);
        let listed = voters_setting((1..).zip(&voters));
        let starting: Vec<_> = (1..)
            .zip(&voters)
            .map(|(id, address)| {
                let peer = peer_settings(transport, certificates.as_ref(), id);
                let peer = peer.iter().map(|(key, value)| (key.as_str(), value.as_str()));
                let all: Vec<_> = peer.chain(settings.iter().copied()).collect();
                begin_member(&folder.join(format!("broker-{id}")), id, *address, &listed, &all)
            })
            .collect();
        let brokers = starting.into_iter().map(StartingBroker::wait).collect();
        Self {
            brokers,
            voters,
            folder: folder.to_owned(),
            transport,
            certificates,
            temporary: None,
        }
    }

    /// Adds a broker that is not a voter, with these additional settings. Returns its number.
    ///
    /// # Panics
    /// If the broker does not start.
    pub fn join(&mut self, settings: &[(&str, &str)]) -> i32 {
        let id = i32::try_from(self.brokers.len() + 1).expect("brokers are few");
        let broker = self.begin_join(id, &format!("broker-{id}"), settings).wait();
        self.brokers.push(broker);
        id
    }

    /// Starts a broker in its own folder, without waiting for it. The configuration does not list
    /// it as a voter.
    pub fn begin_join(&self, id: i32, name: &str, settings: &[(&str, &str)]) -> StartingBroker {
        let peer = peer_settings(self.transport, self.certificates.as_ref(), id);
        let peer: Vec<_> = peer.iter().map(|(key, value)| (key.as_str(), value.as_str())).collect();
        self.begin_join_without_certificate(id, name, &[&peer[..], settings].concat())
    }

    /// As [`Self::begin_join`], but without the certificates for the connections between brokers.
    pub fn begin_join_without_certificate(
        &self,
        id: i32,
        name: &str,
        settings: &[(&str, &str)],
    ) -> StartingBroker {
        // The address stays the same after a restart. Two brokers that are not in any
        // configuration, and that both changed their addresses, find each other only through a
        // broker that is configured.
        let address = free_addresses(1)[0];
        let voters = voters_setting((1..).zip(&self.voters));
        begin_member(&self.folder.join(name), id, address, &voters, settings)
    }

    /// Starts a broker whose configuration names no cluster, without waiting for it.
    pub fn begin_alone(&self, id: i32, name: &str) -> StartingBroker {
        BrokerProcess::begin(&self.folder.join(name), &[("node.id", id.to_string().as_str())])
    }

    /// The certificates of the brokers, unless they use plain TCP.
    pub const fn certificates(&self) -> Option<&Certificates> {
        self.certificates.as_ref()
    }

    /// The addresses of the voters for other brokers, at the first start.
    pub fn voters(&self) -> &[SocketAddr] {
        &self.voters
    }

    /// The folder that contains the folders of the brokers.
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// All brokers, running or not.
    pub fn brokers(&self) -> &[BrokerProcess] {
        &self.brokers
    }

    /// Broker `id`.
    ///
    /// # Panics
    /// If there is no such broker.
    pub fn broker(&mut self, id: i32) -> &mut BrokerProcess {
        &mut self.brokers[usize::try_from(id - 1).expect("brokers count from 1")]
    }

    /// As [`Self::broker`], for a shared cluster.
    pub fn process(&self, id: i32) -> &BrokerProcess {
        &self.brokers[usize::try_from(id - 1).expect("brokers count from 1")]
    }

    /// The addresses of all brokers, as a bootstrap list.
    pub fn bootstrap(&self) -> String {
        let addresses: Vec<String> =
            self.brokers.iter().map(|broker| broker.address().to_string()).collect();
        addresses.join(",")
    }

    /// Kills all brokers, as simultaneously as one thread can.
    pub fn kill_all(&mut self) {
        for broker in &self.brokers {
            broker.signal_kill();
        }
        for broker in &mut self.brokers {
            broker.kill();
        }
    }

    /// Shuts down all brokers at once.
    ///
    /// # Panics
    /// If a broker does not shut down cleanly.
    pub fn terminate_all(&mut self) {
        for broker in &self.brokers {
            broker.signal_terminate();
        }
        for (id, broker) in (1..).zip(&mut self.brokers) {
            let status = broker.wait_for_end();
            assert!(status.success(), "broker {id} ended with {status} after SIGTERM");
        }
    }

    /// Restarts all brokers after [`Self::kill_all`] or [`Self::terminate_all`].
    ///
    /// # Panics
    /// If a broker does not start.
    pub fn restart_all(&mut self) {
        let starting: Vec<_> = self.brokers.iter().map(BrokerProcess::begin_restart).collect();
        self.brokers = starting.into_iter().map(StartingBroker::wait).collect();
    }

    /// Reads the logs of all brokers, which must have ended.
    ///
    /// # Panics
    /// If a data directory cannot be read.
    pub fn stored_logs(&self) -> Vec<StoredLogs> {
        let read = |broker: &BrokerProcess| read_logs(&broker.folder().join("data"));
        self.brokers.iter().map(|broker| read(broker).expect("the logs can be read")).collect()
    }

    /// Connects to a broker other than `excluded`, which may have ended or may hang.
    ///
    /// # Panics
    /// If no broker accepts connections.
    pub fn connect_except(&self, excluded: Option<i32>) -> Connection {
        let others = (1..).zip(&self.brokers).filter(|(id, _)| Some(*id) != excluded);
        let mut connections = others.map(|(_, broker)| Connection::open(broker.address()));
        connections.find_map(Result::ok).expect("a broker takes connections")
    }

    /// Waits until a broker other than `excluded` reports a state of the partition that satisfies
    /// `condition`, and returns that state.
    ///
    /// # Panics
    /// If there is no such state within [`PATIENCE`].
    #[track_caller]
    pub fn wait_for_state(
        &self,
        topic: &str,
        partition: i32,
        excluded: Option<i32>,
        what: &str,
        condition: impl Fn(&PartitionState) -> bool,
    ) -> PartitionState {
        wait_for(what, PATIENCE, || {
            let state = self.connect_except(excluded).partition_state(topic, partition).ok()?;
            condition(&state).then_some(state)
        })
    }

    /// The leader of a partition.
    ///
    /// # Panics
    /// If there is none after [`PATIENCE`].
    #[track_caller]
    pub fn leader(&self, topic: &str, partition: i32) -> i32 {
        self.wait_for_state(topic, partition, None, "a leader", |state| state.leader >= 0).leader
    }

    /// Writes one record to partition 0 until all in-sync replicas have acknowledged it, and returns
    /// its offset. A retry adds no duplicate. Does not ask the broker `excluded` for the leader.
    ///
    /// # Panics
    /// If there is no acknowledgement within [`PATIENCE`].
    #[track_caller]
    pub fn produce(&self, topic: &str, excluded: Option<i32>, value: &str) -> i64 {
        let batch = repeatable_batch(value);
        wait_for("an acknowledgement", PATIENCE, || {
            let state = self.connect_except(excluded).partition_state(topic, 0).ok()?;
            let leader = &self.brokers[usize::try_from(state.leader - 1).ok()?];
            let response =
                Connection::open(leader.address()).ok()?.produce(topic, 0, batch.clone());
            response.ok().filter(|found| found.error_code == 0).map(|found| found.base_offset)
        })
    }

    /// The active controller.
    ///
    /// # Panics
    /// If there is none in time.
    #[must_use]
    pub fn controller(&self) -> i32 {
        wait_for("a controller", PATIENCE, || {
            let response = self.connect_except(None).call(2, &quorum_request()).ok()?;
            let log = response.topics.into_iter().next()?.partitions.into_iter().next()?;
            (log.error_code == 0).then_some(log.leader_id)
        })
    }

    /// Waits until a partition has `count` in-sync replicas.
    ///
    /// # Panics
    /// If it does not within [`PATIENCE`].
    #[track_caller]
    pub fn wait_for_isr(&self, topic: &str, partition: i32, count: usize) {
        self.wait_for_state(topic, partition, None, "in-sync replicas", |state| {
            state.isr.len() == count
        });
    }
}

/// The value of `cluster.voters` for these brokers and their addresses.
pub fn voters_setting<'a>(voters: impl Iterator<Item = (i32, &'a SocketAddr)>) -> String {
    let each: Vec<_> = voters.map(|(id, address)| format!("\"{id}@{address}\"")).collect();
    format!("[{}]", each.join(", "))
}

/// Starts broker `id` in its own rack, without waiting for it. Other brokers reach it at `address`.
pub fn begin_member(
    folder: &Path,
    id: i32,
    address: SocketAddr,
    voters: &str,
    settings: &[(&str, &str)],
) -> StartingBroker {
    let (id, rack, bind) = (id.to_string(), format!("\"rack-{id}\""), format!("\"{address}\""));
    let own = [
        ("node.id", id.as_str()),
        ("rack", &rack),
        ("listeners.internal.bind", &bind),
        ("cluster.voters", voters),
    ];
    BrokerProcess::begin(folder, &[&own, settings].concat())
}

fn peer_settings(
    transport: PeerTransport,
    certificates: Option<&Certificates>,
    id: i32,
) -> Vec<(String, String)> {
    let mut settings = certificates.map(|made| made.peer_settings(id)).unwrap_or_default();
    if transport == PeerTransport::Quic {
        settings.push(("listeners.internal.quic".to_owned(), "true".to_owned()));
    }
    settings
}
