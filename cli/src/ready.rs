//! `varve broker --ready`: a health check for containers, which have no HTTP client.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use ureq::tls::TlsConfig;
use varve_config::Sources;

use super::exit::{CliError, EXIT_FAILED};
use super::output::print_text;

const TIMEOUT: Duration = Duration::from_secs(10);

/// Requests `/readyz` from the broker that has this configuration. Each failure has the exit code 1,
/// which Docker expects.
pub(crate) fn check(sources: Sources) -> Result<(), CliError> {
    let http = sources.load_http().map_err(|error| {
        eprintln!("{error}");
        CliError::reported(EXIT_FAILED)
    })?;
    let Some(bind) = http.bind.filter(|bind| bind.port() != 0) else {
        return Err(CliError::failed("failed to check the broker: it has no fixed HTTP port")
            .help("set http.bind, for example to 127.0.0.1:9644"));
    };
    let ip = if bind.ip().is_unspecified() { Ipv4Addr::LOCALHOST.into() } else { bind.ip() };
    let scheme = if http.tls.cert.is_some() { "https" } else { "http" };
    let url = format!("{scheme}://{}/readyz", SocketAddr::new(ip, bind.port()));
    // The request has no secret, and the certificate rarely names this address.
    let tls = TlsConfig::builder()
        .unversioned_rustls_crypto_provider(varve_net::crypto::provider())
        .disable_verification(true);
    let config = ureq::Agent::config_builder()
        .tls_config(tls.build())
        .proxy(None)
        .http_status_as_error(false)
        .timeout_global(Some(TIMEOUT));
    let failed = |error| CliError::failed(format!("failed to request {url}: {error}"));
    let mut response = config.build().new_agent().get(&url).call().map_err(failed)?;
    print_text(response.body_mut().read_to_string().map_err(failed)?.trim_end())?;
    if response.status().is_success() { Ok(()) } else { Err(CliError::reported(EXIT_FAILED)) }
}
