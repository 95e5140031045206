//! All hosts of a cluster, and the state that they must reach after the repair of a fault.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use varve_protocol::messages::MetadataRequest;

use crate::bed::host::Host;
use crate::bed::network::Network;
use crate::clock::{now, sleep};
use crate::connection::Connection;
use crate::minio::Minio;

/// How long a cluster may take to start.
const START_LIMIT: Duration = Duration::from_secs(60);
/// How long the cluster may take to recover after a fault ends. It is also the limit for any
/// response.
pub(super) const LIVENESS_LIMIT: Duration = Duration::from_secs(60);
/// The time between two checks of the cluster.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// A cluster: broker `n` runs on host `n`.
#[derive(Debug)]
pub struct Cluster {
    hosts: Vec<Host>,
    store: Option<Minio>,
}

/// The leader and the ISR of a partition, according to a broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct State {
    /// The leader, or −1 if there is none.
    pub leader: i32,
    /// The replicas, the preferred one first.
    pub replicas: Vec<i32>,
    pub isr: Vec<i32>,
}

/// All partitions that a broker reports.
pub type Metadata = BTreeMap<(String, i32), State>;

impl Cluster {
    /// Creates hosts for `count` brokers below `folder` and starts them.
    ///
    /// # Errors
    /// If a broker does not start.
    pub fn start(count: u8, folder: &Path) -> Result<Self, String> {
        let make = |number| Host::make(number, count, &folder.join(format!("broker-{number}")));
        let mut hosts: Vec<Host> = (1..=count).map(make).collect();
        for host in &mut hosts {
            host.start(&[]);
        }
        for host in &mut hosts {
            host.wait_serving(START_LIMIT)?;
        }
        Ok(Self { hosts, store: None })
    }

    pub(super) fn set_store(&mut self, store: Minio) {
        self.store = Some(store);
    }

    pub(super) fn has_store(&self) -> bool {
        self.store.is_some()
    }

    pub(super) fn store(&mut self) -> &mut Minio {
        self.store.as_mut().expect("the cluster is tiered")
    }

    pub fn hosts(&mut self) -> &mut [Host] {
        &mut self.hosts
    }

    /// The numbers of all hosts.
    pub fn numbers(&self) -> Vec<u8> {
        self.hosts.iter().map(Host::number).collect()
    }

    /// Host `number`.
    ///
    /// # Panics
    /// If there is no such host.
    pub fn host(&mut self, number: u8) -> &mut Host {
        &mut self.hosts[usize::from(number) - 1]
    }

    /// The addresses of all brokers, as a bootstrap list.
    pub fn bootstrap(&self) -> String {
        let addresses = self.hosts.iter().map(|host| host.address().to_string());
        addresses.collect::<Vec<_>>().join(",")
    }

    /// Connects to the first broker that accepts connections.
    ///
    /// # Errors
    /// If no broker does.
    pub fn connect(&self) -> Result<Connection, String> {
        let mut connections = self.hosts.iter().map(|host| Connection::open(host.address()));
        connections.find_map(Result::ok).ok_or_else(|| "no broker takes connections".to_owned())
    }

    /// The leader of a partition, according to the first reachable broker.
    ///
    /// # Errors
    /// If no broker responds, or the partition has no leader.
    pub fn leader(&self, topic: &str, partition: i32) -> Result<u8, String> {
        let state = self.connect()?.partition_state(topic, partition);
        let leader = state.map_err(|error| error.to_string())?.leader;
        u8::try_from(leader).map_err(|_| format!("{topic}-{partition} has no leader"))
    }

    /// Checks whether a broker ended by itself.
    ///
    /// # Errors
    /// Which broker ended, with the last lines of its log.
    pub fn check(&mut self) -> Result<(), String> {
        self.hosts.iter_mut().try_for_each(Host::ended)
    }

    /// Waits until every broker serves, all brokers report the same metadata, and every partition
    /// has a leader and all of its replicas in sync. Returns how long that took.
    ///
    /// # Errors
    /// What is still missing after `limit`.
    pub fn wait_until_in_sync(&mut self, limit: Duration) -> Result<Duration, String> {
        let begun = now();
        loop {
            let missing = match self.check_in_sync() {
                Ok(()) => return Ok(now() - begun),
                Err(missing) => missing,
            };
            self.check()?;
            if now() - begun > limit {
                return Err(format!("not in sync after {limit:?}: {missing}"));
            }
            sleep(CHECK_INTERVAL);
        }
    }

    /// Returns an error that says what is missing.
    fn check_in_sync(&self) -> Result<(), String> {
        let mut first: Option<Metadata> = None;
        for host in &self.hosts {
            let reported = |error| format!("broker {}: {error}", host.number());
            let known = metadata(host).map_err(reported)?;
            for ((topic, partition), state) in &known {
                if state.leader < 0 || state.isr.len() < state.replicas.len() {
                    return Err(reported(format!("{topic}-{partition} is {state:?}")));
                }
            }
            if first.as_ref().is_some_and(|first| *first != known) {
                return Err(reported("it knows another state than broker 1".to_owned()));
            }
            first.get_or_insert(known);
        }
        Ok(())
    }
}

/// All partitions that this broker reports.
fn metadata(host: &Host) -> Result<Metadata, String> {
    let mut connection = Connection::open(host.address()).map_err(|error| error.to_string())?;
    let request = MetadataRequest { topics: None, ..MetadataRequest::default() };
    let response = connection.call(8, &request).map_err(|error| error.to_string())?;
    let mut known = Metadata::new();
    for topic in response.topics {
        let name = topic.name.unwrap_or_default();
        for found in topic.partitions {
            let mut isr = found.isr_nodes;
            isr.sort_unstable();
            let state = State { leader: found.leader_id, replicas: found.replica_nodes, isr };
            known.insert((name.clone(), found.partition_index), state);
        }
    }
    Ok(known)
}

/// Removes all faults from the network between the hosts.
pub fn heal_network(network: &Network) {
    network.restore_links();
    for host in network.all() {
        network.reset_traffic_control(host);
    }
}
