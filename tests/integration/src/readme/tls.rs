//! The security chapter's program: a client with a certificate.

use std::error::Error;
use std::net::SocketAddr;
use std::path::Path;

use varve_client::Client;

use crate::transports::block_on;

pub(super) const SOURCE: &str = include_str!("tls.rs");

/// Connects with the certificates in `folder`.
pub(super) fn run(address: SocketAddr, folder: &Path) {
    let file = |name: &str| folder.join("varve-certs").join(name);
    let files = [file("ca.pem"), file("client.pem"), file("client-key.pem")];
    block_on(connect(&format!("tls://{address}"), files.each_ref().map(|file| &**file))).unwrap();
}

async fn connect(address: &str, [ca, certificate, key]: [&Path; 3]) -> Result<(), Box<dyn Error>> {
    let client =
        Client::builder(address).ca_file(ca).client_certificate(certificate, key).build().await?;
    client.admin().describe_cluster().await?;
    Ok(())
}
