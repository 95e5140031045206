//! Looks up host names, so that a slow or failed name server delays as little as possible.
//!
//! A name has one lookup at a time, which continues when its callers give up. The last good answer
//! stays in use until there is another one. It may be outdated, so callers check whom they reach.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::time::Duration;
use std::{fmt, io};

use parking_lot::Mutex;
use thiserror::Error;
use tokio::sync::watch;

/// How long a caller waits for a new answer before it takes the last good one.
const NEW_ANSWER_WAIT: Duration = Duration::from_millis(100);
/// Beyond this many names, the answers of those without a running lookup are dropped.
const NAMES_MAX: usize = 4_096;

/// Finds the addresses of host names.
pub struct Resolver {
    look_up: Box<LookUp>,
    /// Held for a search.
    names: Mutex<BTreeMap<String, watch::Sender<Name>>>,
}

type LookUp = dyn Fn(&str, Reply) + Send + Sync;

/// A name has no known address.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("failed to look up {host} in DNS: {reason}")]
pub struct LookupError {
    pub host: String,
    pub reason: String,
}

/// Receives the result of one lookup. The lookup ends when this is dropped.
#[derive(Debug)]
pub struct Reply(watch::Sender<Name>);

#[derive(Debug, Default)]
struct Name {
    /// The last good answer.
    addresses: Vec<SocketAddr>,
    /// Why the last lookup has given no answer.
    failure: Option<String>,
    lookup: Lookup,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Lookup {
    #[default]
    Ended,
    Running,
    /// A caller has waited in vain, so others take the last good answer at once.
    Late,
}

impl Resolver {
    /// `look_up` starts one lookup, and must not block.
    pub fn new(look_up: impl Fn(&str, Reply) + Send + Sync + 'static) -> Self {
        Self { look_up: Box::new(look_up), names: Mutex::default() }
    }

    /// Returns at least one address, in the order in which to try them. Waits up to `patience` for
    /// the first answer for this name. An IP address needs no lookup, and may be in brackets.
    ///
    /// # Errors
    /// If no lookup of this name has succeeded yet.
    pub async fn resolve(
        &self,
        host: &str,
        port: u16,
        patience: Duration,
    ) -> Result<Vec<SocketAddr>, LookupError> {
        let host = host.trim_matches(['[', ']']);
        if let Ok(ip) = host.parse::<IpAddr>() {
            return Ok(vec![SocketAddr::new(ip, port)]);
        }
        let name = self.start_lookup(host);
        let is_known = !name.borrow().addresses.is_empty();
        let wait = if is_known { NEW_ANSWER_WAIT } else { patience };
        let is_over =
            |name: &Name| name.lookup == Lookup::Ended || (is_known && name.lookup == Lookup::Late);
        if tokio::time::timeout(wait, name.subscribe().wait_for(is_over)).await.is_err() {
            name.send_modify(|name| name.on_late(wait));
        }
        let name = name.borrow();
        let mut addresses = name.addresses.clone();
        addresses.iter_mut().for_each(|address| address.set_port(port));
        if addresses.is_empty() {
            let reason = name.failure.clone().unwrap_or_else(|| "it was cancelled".to_owned());
            return Err(LookupError { host: host.to_owned(), reason });
        }
        Ok(addresses)
    }

    /// Why the last lookup of a name has failed, even if an earlier answer is still in use.
    #[must_use]
    pub fn failure(&self, host: &str) -> Option<LookupError> {
        let reason = self.names.lock().get(host)?.borrow().failure.clone()?;
        Some(LookupError { host: host.to_owned(), reason })
    }

    /// Starts a lookup, unless one is running.
    fn start_lookup(&self, host: &str) -> watch::Sender<Name> {
        let mut names = self.names.lock();
        if names.len() >= NAMES_MAX && !names.contains_key(host) {
            names.retain(|_, name| name.borrow().lookup != Lookup::Ended);
        }
        let name = names.entry(host.to_owned()).or_default().clone();
        if name.borrow().lookup == Lookup::Ended {
            name.send_modify(|name| name.lookup = Lookup::Running);
            drop(names);
            (self.look_up)(host, Reply(name.clone()));
        }
        name
    }
}

/// Asks the operating system.
impl Default for Resolver {
    fn default() -> Self {
        Self::new(look_up)
    }
}

impl fmt::Debug for Resolver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Resolver").finish_non_exhaustive()
    }
}

impl Reply {
    /// The ports of the addresses are ignored.
    pub fn send(self, result: io::Result<Vec<SocketAddr>>) {
        self.0.send_modify(|name| match result {
            Ok(addresses) if addresses.is_empty() => {
                name.failure = Some("the name has no address".to_owned());
            }
            Ok(addresses) => {
                name.addresses = alternate_families(addresses);
                name.failure = None;
            }
            Err(error) => name.failure = Some(error.to_string()),
        });
    }
}

impl Drop for Reply {
    fn drop(&mut self) {
        self.0.send_modify(|name| name.lookup = Lookup::Ended);
    }
}

impl Name {
    fn on_late(&mut self, waited: Duration) {
        if self.lookup == Lookup::Running {
            self.lookup = Lookup::Late;
        }
        if self.addresses.is_empty() {
            self.failure.get_or_insert_with(|| format!("no answer within {waited:?}"));
        }
    }
}

/// Asks the operating system, on a new thread. A lookup can block for a minute and cannot be
/// cancelled, so it must not take a thread of a pool.
pub fn look_up(host: &str, reply: Reply) {
    let host = host.to_owned();
    let ask = move || reply.send((host.as_str(), 0).to_socket_addrs().map(Iterator::collect));
    // After an error, the reply is dropped.
    drop(std::thread::Builder::new().name("dns".to_owned()).spawn(ask));
}

/// A network that drops all packets of one family then delays only one attempt (RFC 8305 §4).
fn alternate_families(addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let mut counts = [0, 0];
    let mut ranked = Vec::with_capacity(addresses.len());
    for address in addresses {
        let count = &mut counts[usize::from(address.is_ipv6())];
        *count += 1;
        ranked.push((*count, address));
    }
    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().map(|(_, address)| address).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    const PATIENCE: Duration = Duration::from_secs(1);

    /// A resolver whose lookups end when the test says so.
    struct Fixture {
        resolver: Resolver,
        running: Arc<Mutex<Vec<Reply>>>,
    }

    impl Fixture {
        fn new() -> Self {
            let running = Arc::new(Mutex::new(Vec::new()));
            let started = Arc::clone(&running);
            Self { resolver: Resolver::new(move |_, reply| started.lock().push(reply)), running }
        }

        #[expect(clippy::disallowed_methods, reason = "the clock is paused")]
        async fn check(&self, host: &str, expected: &str) {
            let began = tokio::time::Instant::now();
            let found = match self.resolver.resolve(host, 1, PATIENCE).await {
                Ok(addresses) => format!("{addresses:?}"),
                Err(error) => error.to_string(),
            };
            assert_eq!(format!("{found} after {:?}", began.elapsed()), expected);
        }

        fn answer(&self, ips: Result<&[&str], &str>) {
            let [reply] = std::mem::take(&mut *self.running.lock()).try_into().unwrap();
            let address = |ip: &&str| SocketAddr::new(ip.parse().unwrap(), 0);
            reply.send(ips.map(|ips| ips.iter().map(address).collect()).map_err(io::Error::other));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_lookup_runs_once_and_serves_later_callers() {
        let fixture = Fixture::new();
        for _ in 0..2 {
            fixture.check("a", "failed to look up a in DNS: no answer within 1s after 1s").await;
        }
        fixture.answer(Ok(&["10.0.0.1"]));
        assert_eq!(fixture.resolver.failure("a"), None);
        fixture.check("a", "[10.0.0.1:1] after 100ms").await;
        fixture.check("a", "[10.0.0.1:1] after 0ns").await;
        fixture.answer(Ok(&["10.0.0.2"]));
        fixture.check("a", "[10.0.0.2:1] after 100ms").await;
    }

    #[tokio::test(start_paused = true)]
    async fn the_last_good_answer_outlasts_an_outage() {
        let fixture = Fixture::new();
        let answer = async { fixture.answer(Ok(&["::1", "::2", "10.0.0.1"])) };
        let expected = "[[::1]:1, 10.0.0.1:1, [::2]:1]";
        let first = format!("{expected} after 0ns");
        tokio::join!(fixture.check("a", &first), answer);
        tokio::join!(fixture.check("a", &first), async { fixture.answer(Err("refused")) });
        assert_eq!(fixture.resolver.failure("a").unwrap().reason, "refused");
    }

    #[tokio::test(start_paused = true)]
    async fn an_ip_address_needs_no_lookup() {
        let fixture = Fixture::new();
        fixture.check("[::1]", "[[::1]:1] after 0ns").await;
        assert!(fixture.running.lock().is_empty());
    }

    #[tokio::test]
    async fn the_system_knows_localhost() {
        let found = Resolver::default().resolve("localhost", 1, 30 * PATIENCE).await.unwrap();
        assert!(found.iter().all(|address| address.ip().is_loopback()), "{found:?}");
    }
}
