//! The HTTP client for OpenID providers.

use std::io;
use std::time::Duration;

use tokio::runtime::Handle;
use ureq::config::{Config, ConfigBuilder};
use ureq::http::Uri;
use ureq::typestate::AgentScope;
use ureq::unversioned::resolver::{self, ResolvedSocketAddrs};
use ureq::unversioned::transport::{DefaultConnector, NextTimeout};

use crate::Resolver;

/// An agent that gives each step of a request `timeout`, the lookup too. Its requests must run on a
/// blocking thread of tokio.
#[must_use]
pub fn http_agent(config: ConfigBuilder<AgentScope>, timeout: Duration) -> ureq::Agent {
    let config = config
        .timeout_connect(Some(timeout))
        .timeout_send_request(Some(timeout))
        .timeout_send_body(Some(timeout))
        .timeout_recv_response(Some(timeout))
        .timeout_recv_body(Some(timeout));
    let resolver = BlockingResolver { resolver: Resolver::default(), timeout };
    ureq::Agent::with_parts(config.build(), DefaultConnector::default(), resolver)
}

#[derive(Debug)]
struct BlockingResolver {
    resolver: Resolver,
    timeout: Duration,
}

impl resolver::Resolver for BlockingResolver {
    fn resolve(
        &self,
        uri: &Uri,
        _: &Config,
        _: NextTimeout,
    ) -> Result<ResolvedSocketAddrs, ureq::Error> {
        let host = uri.host().ok_or(ureq::Error::HostNotFound)?;
        let port =
            uri.port_u16().unwrap_or(if uri.scheme_str() == Some("http") { 80 } else { 443 });
        let runtime = Handle::try_current().map_err(io::Error::other)?;
        let found = runtime.block_on(self.resolver.resolve(host, port, self.timeout));
        let mut addresses = self.empty();
        for address in found.map_err(io::Error::other)? {
            // The first ones suffice.
            let _ = addresses.try_push(address);
        }
        Ok(addresses)
    }
}
