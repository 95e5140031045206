//! Reads what the configuration of a broker depends on: this machine, and the environment.

use std::net::{IpAddr, ToSocketAddrs};
use std::path::Path;

use varve_config::Machine;

pub(crate) fn this_machine() -> Machine {
    Machine {
        memory_bytes: varve_runtime::available_memory(),
        processors: std::thread::available_parallelism().map_or(1, usize::from),
        host_name: rustix::system::uname().nodename().to_string_lossy().into_owned(),
        resolve,
        volume_bytes,
    }
}

/// The environment variables that are valid Unicode.
pub(crate) fn variables() -> impl Iterator<Item = (String, String)> {
    std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
}

/// Prefers IPv4, as Java does.
fn resolve(host: &str) -> Option<IpAddr> {
    let addresses = (host, 0).to_socket_addrs().ok()?;
    addresses.map(|address| address.ip()).min_by_key(IpAddr::is_ipv6)
}

fn volume_bytes(directory: &Path) -> Option<u64> {
    let directory = std::path::absolute(directory).ok()?;
    let volume = directory.ancestors().find_map(|path| rustix::fs::statvfs(path).ok())?;
    // Some file systems report no size.
    volume.f_blocks.checked_mul(volume.f_frsize).filter(|bytes| *bytes > 0)
}
