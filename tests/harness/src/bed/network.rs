//! The network of a bed: a bridge that connects the hosts, each in its own network namespace, and
//! the faults between them.
//!
//! ```text
//! bed (clients) 10.77.0.254 ─ br0 ─┬─ v1 ─ eth0 in b1, 10.77.0.1
//!                                  ├─ v2 ─ eth0 in b2, 10.77.0.2   …
//!                                  └─ v100 ─ eth0 in b100: external clients
//! ```
//! To cut one direction between two hosts, the bed puts a wrong entry into the neighbour table of
//! the sender. Its packets then go to an Ethernet address that no host has, and are lost silently.
//! Packets in the other direction still arrive. This needs only the program `ip`.

use std::net::{Ipv4Addr, SocketAddr};

use crate::bed::tool::{must, run};

/// The number of the host for external clients.
pub const EXTERNAL_CLIENTS: u8 = 100;
/// The number of the bed itself, where the clients of the crate run.
pub const CLIENTS: u8 = 254;
/// An Ethernet address that no host has.
const UNUSED_MAC_ADDRESS: &str = "02:00:00:00:00:99";

/// The network of the hosts. The kernel removes it when the sandbox ends.
#[derive(Debug)]
pub struct Network {
    hosts: Vec<u8>,
}

impl Network {
    /// Creates the network for brokers 1 to `count`, the clients of the bed, and the external
    /// clients.
    ///
    /// # Panics
    /// If a system call or command fails.
    pub fn create(count: u8) -> Self {
        must("ip", &["link", "add", "br0", "type", "bridge"]);
        must("ip", &["addr", "add", &format!("{}/24", address(CLIENTS)), "dev", "br0"]);
        must("ip", &["link", "set", "br0", "up"]);
        let hosts: Vec<u8> = (1..=count).chain([EXTERNAL_CLIENTS]).collect();
        for &host in &hosts {
            let (space, link) = (space(host), format!("v{host}"));
            let own = format!("{}/24", address(host));
            must("ip", &["netns", "add", &space]);
            must(
                "ip",
                &["link", "add", &link, "type", "veth", "peer", "name", "eth0", "netns", &space],
            );
            must("ip", &["link", "set", &link, "master", "br0", "up"]);
            must("ip", &["-n", &space, "addr", "add", &own, "dev", "eth0"]);
            must("ip", &["-n", &space, "link", "set", "eth0", "up"]);
            must("ip", &["-n", &space, "link", "set", "lo", "up"]);
        }
        Self { hosts }
    }

    /// All hosts that can send: the brokers, the external clients, and the bed itself.
    pub fn all(&self) -> impl Iterator<Item = u8> {
        self.hosts.iter().copied().chain([CLIENTS])
    }

    /// Drops everything that `from` sends to `to`, from now on.
    ///
    /// # Panics
    /// If a system call or command fails.
    pub fn cut(&self, from: u8, to: u8) {
        let (to, device) = (address(to).to_string(), device(from));
        let entry =
            ["replace", &to, "lladdr", UNUSED_MAC_ADDRESS, "dev", device, "nud", "permanent"];
        neighbours(from, &entry).unwrap_or_else(|error| panic!("{error}"));
    }

    /// Undoes [`Self::cut`] for all hosts.
    pub fn restore_links(&self) {
        for from in self.all() {
            for to in self.all().filter(|to| *to != from) {
                // Deleting fails where there is no entry.
                let _ = neighbours(from, &["del", &address(to).to_string(), "dev", device(from)]);
            }
        }
    }

    /// Closes the current connections of a host, like a firewall that has lost its state.
    ///
    /// # Errors
    /// The error of the failed command.
    pub fn reset_connections(&self, host: u8) -> Result<(), String> {
        run_in_namespace(host, &["ss", "-K", "dst", "10.77.0.0/24"]).map(|_| ())
    }

    /// Limits the sending rate of a host, with a queue of at most `queue_ms` milliseconds.
    ///
    /// # Errors
    /// The error of the failed command.
    pub fn slow_down(&self, host: u8, rate: &str, queue_ms: u32) -> Result<(), String> {
        let latency = format!("{queue_ms}ms");
        let shape = ["tc", "qdisc", "replace", "dev", "eth0", "root", "tbf", "rate", rate, "burst"];
        run_in_namespace(host, &[&shape[..], &["8kb", "latency", &latency]].concat()).map(|_| ())
    }

    /// Delays everything that a host sends by `delay_ms` milliseconds.
    ///
    /// # Errors
    /// The error of the failed command. Not every kernel supports this.
    pub fn delay(&self, host: u8, delay_ms: u32) -> Result<(), String> {
        let delay = format!("{delay_ms}ms");
        let shape = ["tc", "qdisc", "replace", "dev", "eth0", "root", "netem", "delay", &delay];
        run_in_namespace(host, &shape).map(|_| ())
    }

    /// Drops `percent` percent of the packets that reach a host.
    ///
    /// # Errors
    /// The error of the failed command.
    pub fn set_packet_loss(&self, host: u8, percent: u8) -> Result<(), String> {
        let percent = percent.to_string();
        run_in_namespace(host, &["nft", "add", "table", "inet", "bed"])?;
        let chain = "{ type filter hook input priority 0 ; }";
        run_in_namespace(host, &["nft", "add", "chain", "inet", "bed", "in", chain])?;
        let rule = ["numgen", "random", "mod", "100", "<", &percent, "drop"];
        run_in_namespace(host, &[&["nft", "add", "rule", "inet", "bed", "in"][..], &rule].concat())
            .map(|_| ())
    }

    /// Undoes [`Self::slow_down`], [`Self::delay`] and [`Self::set_packet_loss`].
    pub fn reset_traffic_control(&self, host: u8) {
        // Each command fails if there is nothing to undo.
        let _ = run_in_namespace(host, &["tc", "qdisc", "del", "dev", "eth0", "root"]);
        let _ = run_in_namespace(host, &["nft", "delete", "table", "inet", "bed"]);
    }
}

/// The IP address of a host.
pub fn address(host: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 77, 0, host)
}

/// The socket address of a port on a host.
pub fn socket(host: u8, port: u16) -> SocketAddr {
    SocketAddr::from((address(host), port))
}

/// The start of a command line that runs a program in the network namespace of a host. Hosts have
/// no other namespace of their own.
pub fn namespace_command(host: u8) -> [String; 2] {
    ["nsenter".to_owned(), format!("--net=/run/netns/{}", space(host))]
}

fn run_in_namespace(host: u8, command: &[&str]) -> Result<String, String> {
    let [program, space] = namespace_command(host);
    run(&program, &[&[space.as_str()], command].concat())
}

/// Changes the neighbour table of a host.
fn neighbours(host: u8, what: &[&str]) -> Result<String, String> {
    let space = space(host);
    let of_host: &[&str] = if host == CLIENTS { &[] } else { &["-n", &space] };
    run("ip", &[of_host, &["neigh"], what].concat())
}

const fn device(host: u8) -> &'static str {
    if host == CLIENTS { "br0" } else { "eth0" }
}

fn space(host: u8) -> String {
    format!("b{host}")
}
