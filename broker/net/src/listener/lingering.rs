//! Limits the QUIC connections that have not logged in yet, or are closed.
//!
//! quinn keeps a closed connection for three probe timeouts (RFC 9000, 10.2), and the client can
//! stretch those to minutes. Such a connection has no slot, and nothing can free it sooner. So while
//! there are many of them, each address may add only a few.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use quinn::ServerConfig;
use varve_budget::Owner;

/// Up to this many connections without a login, any address may begin a handshake.
const UNCOUNTED_MAX: usize = 1_024;
/// Beyond that, this many addresses may have this many more each. A login makes room for the next.
const ADDRESSES_MAX: usize = 256;
const PER_ADDRESS_MAX: usize = 16;

/// Decides who may begin a handshake on one endpoint.
#[derive(Debug)]
pub(super) struct Lingering {
    config: Arc<ServerConfig>,
    /// Has one more reference for each connection that is logged in.
    logins: Arc<()>,
    /// The connections that began beyond [`UNCOUNTED_MAX`].
    addresses: BTreeMap<Owner, Counts>,
}

/// The right to begin one handshake.
pub(super) struct Permit {
    /// The connection must be accepted with this. quinn holds it until it frees the connection.
    pub(super) config: Arc<ServerConfig>,
    pub(super) login: LoginCounter,
}

/// Counts a connection as logged in, from [`Self::log_in`] until it is dropped.
pub(super) struct LoginCounter {
    counters: Vec<Weak<()>>,
    held: Vec<Arc<()>>,
}

/// Counts the connections of one address by their references.
#[derive(Debug)]
struct Counts {
    config: Arc<ServerConfig>,
    logins: Arc<()>,
}

impl Lingering {
    pub(super) fn new(config: ServerConfig) -> Self {
        Self { config: Arc::new(config), logins: Arc::new(()), addresses: BTreeMap::new() }
    }

    /// `kept_count` is the number of connections that the endpoint has, open or closed.
    pub(super) fn admit(&mut self, address: Owner, kept_count: usize) -> Option<Permit> {
        let mut counters = vec![Arc::downgrade(&self.logins)];
        let login_count = Arc::strong_count(&self.logins) - 1;
        let config = if kept_count < login_count + UNCOUNTED_MAX {
            Arc::clone(&self.config)
        } else {
            let counts = self.counts_with_room(address)?;
            counters.push(Arc::downgrade(&counts.logins));
            Arc::clone(&counts.config)
        };
        Some(Permit { config, login: LoginCounter { counters, held: Vec::new() } })
    }

    fn counts_with_room(&mut self, address: Owner) -> Option<&Counts> {
        let own = self.addresses.get(&address).map_or(0, Counts::without_login);
        if own >= PER_ADDRESS_MAX {
            return None;
        }
        if own == 0 {
            self.addresses.retain(|_, counts| Arc::strong_count(&counts.config) > 1);
            let others = self.addresses.values().filter(|counts| counts.without_login() > 0);
            if others.count() >= ADDRESSES_MAX {
                return None;
            }
        }
        let config = &self.config;
        let counts: &Counts = self.addresses.entry(address).or_insert_with(|| Counts {
            config: Arc::new(ServerConfig::clone(config)),
            logins: Arc::new(()),
        });
        Some(counts)
    }
}

impl LoginCounter {
    pub(super) fn log_in(&mut self) {
        self.held.extend(self.counters.drain(..).filter_map(|counter| counter.upgrade()));
    }
}

impl Counts {
    fn without_login(&self) -> usize {
        Arc::strong_count(&self.config).saturating_sub(Arc::strong_count(&self.logins))
    }
}

#[cfg(test)]
mod tests {
    use quinn::crypto::rustls::QuicServerConfig;
    use rustls::server::ResolvesServerCertUsingSni;

    use super::*;

    fn lingering() -> Lingering {
        let provider = crate::crypto::provider();
        let tls = rustls::ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])
            .unwrap()
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(ResolvesServerCertUsingSni::new()));
        let crypto = QuicServerConfig::try_from(tls).unwrap();
        Lingering::new(ServerConfig::with_crypto(Arc::new(crypto)))
    }

    fn address(number: u32) -> Owner {
        Owner::of_address(std::net::Ipv4Addr::from_bits(number).into())
    }

    /// Regression: abandoned handshakes of one address filled the memory.
    #[test]
    fn an_address_with_many_closed_connections_waits_and_others_do_not() {
        let mut lingering = lingering();
        let mut kept: Vec<_> =
            (0..100).filter_map(|_| lingering.admit(address(1), UNCOUNTED_MAX)).collect();
        assert_eq!(kept.len(), PER_ADDRESS_MAX);
        assert!(lingering.admit(address(1), UNCOUNTED_MAX - 1).is_some());
        assert!(lingering.admit(address(2), UNCOUNTED_MAX).is_some());

        let Permit { config, mut login } = kept.pop().unwrap();
        login.log_in();
        assert!(lingering.admit(address(1), 2 * UNCOUNTED_MAX).is_some());
        drop(login);
        assert!(lingering.admit(address(1), 2 * UNCOUNTED_MAX).is_none());
        drop(config);
        assert!(lingering.admit(address(1), 2 * UNCOUNTED_MAX).is_some());
    }

    #[test]
    fn the_number_of_addresses_is_limited() {
        let mut lingering = lingering();
        let kept: Vec<_> =
            (0..999).filter_map(|number| lingering.admit(address(number), UNCOUNTED_MAX)).collect();
        assert_eq!(kept.len(), ADDRESSES_MAX);
        drop(kept);
        assert!(lingering.admit(address(999), UNCOUNTED_MAX).is_some());
        assert_eq!(lingering.addresses.len(), 1);
    }
}
