//! The file that describes a source: client properties, and the hosts that it may name.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use varve_client::{Client, ClientBuilder, Dial, Dialing, Stream};
use varve_dns::{ATTEMPT_DELAY, Resolver, race};
use varve_protocol::properties;
use varve_runtime::with_environment;

use super::{Failure, Source};

/// The only property that is not one of the client.
const ALLOWED_HOSTS: &str = "allowed.hosts";
const BOOTSTRAP_SERVERS: &str = "bootstrap.servers";
/// Shorter than a client's, so that a check reports the cause before its own request times out.
const API_TIMEOUT: Duration = Duration::from_secs(15);
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);

/// How to connect to a source.
#[derive(Clone, Debug)]
pub struct SourceSettings(pub ClientBuilder);

/// A source chooses the addresses of its brokers. It must not send the login to any other host.
#[derive(Debug)]
struct AllowedHosts {
    /// Names, addresses, or `*.` and a domain.
    patterns: Vec<String>,
    resolver: Arc<Resolver>,
}

impl SourceSettings {
    /// Reads Kafka's client properties. [`Self::connect`] reports invalid ones.
    #[must_use]
    pub fn parse(text: &str, response_bytes_max: usize) -> Self {
        let mut builder = Client::builder("")
            .client_id("varve-mirror")
            .api_timeout(API_TIMEOUT)
            .property("receive.message.max.bytes", &response_bytes_max.to_string());
        let mut patterns = Vec::new();
        for (name, value) in properties::entries(text) {
            let items = value.split(',').map(str::trim);
            match &*name {
                ALLOWED_HOSTS => patterns.extend(items.map(str::to_owned)),
                BOOTSTRAP_SERVERS => {
                    patterns.extend(items.map(|server| host_of(server).to_owned()))
                }
                _ => {}
            }
            if name != ALLOWED_HOSTS {
                builder = builder.property(&name, &value);
            }
        }
        let resolver =
            Resolver::new(|host, reply| with_environment(|system| system.look_up(host, reply)));
        Self(builder.dial_with(AllowedHosts { patterns, resolver: Arc::new(resolver) }))
    }

    /// # Errors
    /// A property is invalid, or no broker responds.
    pub async fn connect(self) -> Result<Source, Failure> {
        Ok(Source::new(self.0.build().await?))
    }
}

impl AllowedHosts {
    fn allows(&self, host: &str) -> bool {
        let normal = |name: &str| name.trim_matches(['[', ']']).to_ascii_lowercase();
        let host = normal(host);
        self.patterns.iter().map(|pattern| normal(pattern)).any(|pattern| {
            match pattern.strip_prefix("*.") {
                Some(domain) => host.strip_suffix(domain).is_some_and(|rest| rest.ends_with('.')),
                None => pattern == host,
            }
        })
    }
}

impl Dial for AllowedHosts {
    fn dial(&self, host: &str, port: u16) -> Dialing {
        let is_allowed = self.allows(host);
        let resolver = Arc::clone(&self.resolver);
        let host = host.to_owned();
        Box::pin(async move {
            if !is_allowed {
                return Err(io::Error::other(format!(
                    "the source names this host, but its file does not; if you trust it, add {ALLOWED_HOSTS}={host}"
                )));
            }
            let addresses = resolver.resolve(&host, port, LOOKUP_TIMEOUT).await;
            let addresses = addresses.map_err(|error| io::Error::other(error.to_string()))?;
            let connect = |address| with_environment(|system| system.connect(address));
            match race(addresses.into_iter().map(connect).collect(), ATTEMPT_DELAY, |_| ()).await {
                Ok(socket) => Ok(Box::new(socket.into_stream()) as Box<dyn Stream>),
                Err(errors) => {
                    Err(errors.into_iter().next().unwrap_or(io::ErrorKind::NotFound.into()))
                }
            }
        })
    }
}

/// The host of `[SCHEME://]HOST[:PORT]`.
fn host_of(server: &str) -> &str {
    let address = server.split_once("://").map_or(server, |(_, address)| address);
    address
        .rsplit_once(':')
        .filter(|(_, port)| !port.ends_with(']'))
        .map_or(address, |(host, _)| host)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_listed_hosts_are_allowed() {
        let patterns = [host_of("tls://One:9093"), host_of("[::1]:9092"), "*.east.example"];
        let patterns = patterns.map(str::to_owned).into();
        let hosts = AllowedHosts { patterns, resolver: Arc::default() };
        for host in ["one", "::1", "a.b.East.example"] {
            assert!(hosts.allows(host), "{host}");
        }
        for host in ["", "someone", "east.example", "northeast.example", "a.east.example.org"] {
            assert!(!hosts.allows(host), "{host}");
        }
    }
}
