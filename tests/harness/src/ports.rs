//! Free ports for brokers.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::net::{SocketAddr, TcpListener};
use std::ops::Range;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{self as unix, UnixDatagram};
use std::sync::LazyLock;

use parking_lot::Mutex;

const PORTS: Range<u16> = 10_000..32_000;
const PORT_TRIES_MAX: usize = 1_000;
/// A process reserves this many ports at a time.
const BLOCK_PORTS: u16 = 20;

/// Guards the next port to try. Each process starts at a different one.
static NEXT_PORT: LazyLock<Mutex<u16>> = LazyLock::new(|| Mutex::new(rand::random_range(PORTS)));
/// Guards the blocks of ports that this process has reserved, by their number.
static RESERVED: Mutex<BTreeMap<u16, UnixDatagram>> = Mutex::new(BTreeMap::new());

/// Returns free loopback addresses. Their ports are below the range of ephemeral ports, because the
/// system could give an ephemeral port to a connection before the broker listens on it. For the same
/// reason, this process uses all other ports before it returns one again.
///
/// # Panics
/// If there are not enough free ports.
pub fn free_addresses(count: usize) -> Vec<SocketAddr> {
    let candidates = std::iter::repeat_with(next_address).take(PORT_TRIES_MAX);
    let is_free =
        |address: &SocketAddr| reserve(address.port()) && TcpListener::bind(address).is_ok();
    let free: Vec<_> = candidates.filter(is_free).take(count).collect();
    assert!(free.len() == count, "loopback has no {count} free ports among {PORTS:?}");
    free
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

fn next_address() -> SocketAddr {
    let mut next = NEXT_PORT.lock();
    let port = *next;
    *next = if port + 1 == PORTS.end { PORTS.start } else { port + 1 };
    SocketAddr::from(([127, 0, 0, 1], port))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Regression: each call chose random ports, so two brokers that had not started yet could get
    /// the same one.
    #[test]
    fn no_port_is_returned_twice() {
        let addresses: BTreeSet<_> = (0..500).flat_map(|_| free_addresses(2)).collect();
        assert_eq!(addresses.len(), 1_000);
    }
}
