//! Free ports for brokers.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::ops::Range;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{self as unix, UnixDatagram};
use std::sync::LazyLock;

use parking_lot::Mutex;
use tokio::net::TcpSocket;

const PORTS: Range<u16> = 10_000..32_000;
/// A process reserves this many ports at a time.
const BLOCK_PORTS: u16 = 20;

/// Guards the next port to try. Each process starts at a different one.
static NEXT_PORT: LazyLock<Mutex<u16>> = LazyLock::new(|| Mutex::new(rand::random_range(PORTS)));
/// Guards the ports that were given out before their turn. The search skips them.
static SKIPPED: Mutex<BTreeSet<u16>> = Mutex::new(BTreeSet::new());
/// Guards the blocks of ports that this process has reserved, by their number.
static RESERVED: Mutex<BTreeMap<u16, UnixDatagram>> = Mutex::new(BTreeMap::new());

/// Returns free loopback addresses. Their ports are below the range of ephemeral ports, because the
/// system could give an ephemeral port to a connection before the broker listens on it. For the same
/// reason, this process uses all other ports before it returns one again.
///
/// # Panics
/// If there are not enough free ports.
pub fn free_addresses(count: usize) -> Vec<SocketAddr> {
    (0..count).map(|_| loopback(free_port_with(&[]))).collect()
}

/// Returns a free port as [`free_addresses`] does. The ports at these distances above it are free
/// too, and also belong to the caller.
///
/// # Panics
/// If there are no such ports.
pub fn free_port_with(distances: &[u16]) -> u16 {
    let mut candidates = std::iter::repeat_with(next_port).take(PORTS.len());
    let first = candidates.find(|first| {
        let mut ports = distances.iter().map(|distance| first + distance);
        ports.clone().all(|port| PORTS.contains(&port))
            && !SKIPPED.lock().remove(first)
            && is_free(*first)
            && ports.all(|port| is_free(port) && SKIPPED.lock().insert(port))
    });
    first.unwrap_or_else(|| panic!("loopback has no free port among {PORTS:?}"))
}

fn is_free(port: u16) -> bool {
    reserve(port) && probe(port).is_ok()
}

/// Fails if a broker could not listen on this port. A child that another thread starts has a copy
/// of the socket until its `exec`. The socket does not listen, so that copy blocks no broker.
fn probe(port: u16) -> std::io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind(loopback(port))?;
    Ok(socket)
}

/// Keeps other test processes away from a port, also while its broker is not running. Returns false
/// if one of them has it. The lock is the name of an abstract socket, so it ends with the process.
fn reserve(port: u16) -> bool {
    let mut reserved = RESERVED.lock();
    let Entry::Vacant(block) = reserved.entry(port / BLOCK_PORTS) else { return true };
    unix::SocketAddr::from_abstract_name(format!("varve-test-ports-{}", block.key()))
        .and_then(|name| UnixDatagram::bind_addr(&name))
        .map(|lock| block.insert(lock))
        .is_ok()
}

fn next_port() -> u16 {
    let mut next = NEXT_PORT.lock();
    let port = *next;
    *next = if port + 1 == PORTS.end { PORTS.start } else { port + 1 };
    port
}

fn loopback(port: u16) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], port))
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    /// Regression: the probe listened, and its copy in a new child process blocked the port.
    #[test]
    fn an_open_probe_does_not_block_its_port() {
        let address = free_addresses(1)[0];
        let _inherited = probe(address.port()).unwrap();
        let _listener = TcpListener::bind(address).unwrap();
        assert!(!is_free(address.port()));
    }

    /// Regression: each call chose random ports, so two brokers that had not started yet could get
    /// the same one.
    #[test]
    fn no_port_is_returned_twice() {
        let addresses: BTreeSet<_> = (0..500).flat_map(|_| free_addresses(2)).collect();
        assert_eq!(addresses.len(), 1_000);
    }
}
