//! Free ports for brokers.

use std::net::{SocketAddr, TcpListener};
use std::ops::Range;
use std::sync::LazyLock;

use parking_lot::Mutex;

const PORTS: Range<u16> = 10_000..32_000;
const PORT_TRIES_MAX: usize = 1_000;

/// Guards the next port to try. Each process starts at a different one.
static NEXT_PORT: LazyLock<Mutex<u16>> = LazyLock::new(|| Mutex::new(rand::random_range(PORTS)));

/// Returns free loopback addresses. Their ports are below the range of ephemeral ports, because the
/// system could give an ephemeral port to a connection before the broker listens on it. For the same
/// reason, this process uses all other ports before it returns one again.
///
/// # Panics
/// If there are not enough free ports.
pub fn free_addresses(count: usize) -> Vec<SocketAddr> {
    let candidates = std::iter::repeat_with(next_address).take(PORT_TRIES_MAX);
    let free: Vec<_> =
        candidates.filter(|address| TcpListener::bind(address).is_ok()).take(count).collect();
    assert!(free.len() == count, "loopback has no {count} free ports among {PORTS:?}");
    free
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
