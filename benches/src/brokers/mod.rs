//! Starts varve and Apache Kafka for a comparison, and creates topics on them.

mod kafka;
mod memory_limit;
mod process;
#[cfg(feature = "compare")]
pub mod topics;
mod varve;

pub use kafka::{Jars, Kafka};
pub use memory_limit::MemoryLimit;
pub use process::{Process, Processes, child_command};
pub use varve::Varve;

use std::io;
use std::net::{Shutdown, TcpStream};
use std::path::Path;
use std::time::Duration;

use varve_harness::clock::retry;

use crate::Failure;

/// A broker or a cluster. Its data is on the disk that is measured.
pub trait Brokers: Send {
    /// The name in the table.
    fn name(&self) -> &'static str;
    /// Limits the memory of each broker. The brokers must not have started yet.
    fn limit_memory(&mut self, limit: MemoryLimit);
    /// Requires TLS and SCRAM, with ACLs. `certificates` is a folder of `varve security cert dev-ca`, with the file
    /// `admin-password`. The brokers must not have started yet.
    fn secure(&mut self, certificates: &Path) -> Result<(), Failure>;
    /// Starts the brokers with their stored data if they are not running. Returns when they respond
    /// to requests.
    fn start(&mut self) -> Result<(), Failure>;
    /// Kills all brokers with SIGKILL.
    fn kill(&mut self) -> Result<(), Failure>;
    /// Kills one broker with SIGKILL. `id` is its id in the metadata.
    fn kill_one(&mut self, id: i32) -> Result<(), Failure>;
    /// Starts one broker again after [`Self::kill_one`].
    fn restart_one(&mut self, id: i32) -> Result<(), Failure>;
    /// Stops the brokers and deletes their data.
    fn discard(&mut self) -> Result<(), Failure>;
    /// The folder that contains the data of all brokers.
    fn folder(&self) -> &Path;
    fn bootstrap(&self) -> &str;
    /// The broker processes.
    ///
    /// # Panics
    /// If they are not running.
    fn processes(&self) -> Processes;
    /// The topic settings for acknowledgements from the page cache. Empty if this is the default of
    /// these brokers.
    fn page_cache(&self) -> &'static [(&'static str, &'static str)];
}

/// Waits until a broker serves `address`, for about `seconds` at most.
///
/// A broker opens its port while it is still fenced, but reads from connections only later. So this
/// function closes its side of a connection, and waits until the broker closes the other side.
fn wait_for_port(address: &str, seconds: u64) -> Result<(), Failure> {
    let limit = Duration::from_secs(seconds);
    let attempt = || {
        let mut stream = TcpStream::connect(address)?;
        stream.set_read_timeout(Some(limit))?;
        stream.shutdown(Shutdown::Write)?;
        io::copy(&mut stream, &mut io::sink())
    };
    retry(limit, || attempt().map_err(|error| format!("no broker serves {address}: {error}")))?;
    Ok(())
}

/// The first of `count` consecutive ports that are free.
fn free_ports(count: u16) -> Result<u16, Failure> {
    for _ in 0..100 {
        let free = varve_harness::ports::free_addresses(count.into());
        if free.windows(2).all(|pair| pair[0].port() + 1 == pair[1].port()) {
            return Ok(free[0].port());
        }
    }
    Err(format!("no {count} free ports in a row").into())
}

/// `count` loopback addresses from `port` on, as a bootstrap list.
fn addresses(port: u16, count: u16) -> String {
    let addresses: Vec<_> = (port..port + count).map(|port| format!("127.0.0.1:{port}")).collect();
    addresses.join(",")
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn an_open_port_is_not_enough() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        assert!(wait_for_port(&address, 1).is_err());

        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        std::thread::scope(|scope| {
            scope.spawn(|| drop(listener.accept().unwrap()));
            wait_for_port(&address, 60).unwrap();
        });
    }
}
