//! Free ports for the brokers of `varve dev` and `varve demo`.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use tokio::net::TcpSocket;

/// Keeps TCP ports free while their brokers start or are down.
///
/// Each port has a socket that is bound, but does not listen. Linux does not choose such a port for
/// other sockets, and refuses connections to it. With `SO_REUSEADDR`, a broker can still listen on it.
#[derive(Debug, Default)]
pub(crate) struct ReservedPorts(Vec<TcpSocket>);

impl ReservedPorts {
    /// Returns the loopback address with this port. For 0, it reserves any free port.
    pub(crate) fn address(&mut self, port: u16) -> io::Result<SocketAddr> {
        let wanted = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        if port != 0 {
            return Ok(wanted);
        }
        let socket = TcpSocket::new_v4()?;
        socket.set_reuseaddr(true)?;
        socket.bind(wanted)?;
        let address = socket.local_addr()?;
        self.0.push(socket);
        Ok(address)
    }
}
