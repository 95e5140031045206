//! The certificates, the user and the ACLs of the test with TLS and SCRAM.

use std::path::PathBuf;
use std::process::Command;

use varve_client::acl::{Acl, Operation, Resource};
use varve_client::{Client, ClientConfig, NewTopic, Secret};
use varve_harness::runtime::block_on;

use super::arguments::Arguments;
use crate::Failure;

pub(super) const USER: &str = "load";
const PASSWORD: &str = "measured";

fn folder(arguments: &Arguments) -> Result<PathBuf, Failure> {
    Ok(arguments.folder.canonicalize()?.join("certificates"))
}

pub(super) fn create_certificates(arguments: &Arguments) -> Result<PathBuf, Failure> {
    let (folder, nodes) = (folder(arguments)?, arguments.nodes.to_string());
    if folder.exists() {
        std::fs::remove_dir_all(&folder)?;
    }
    let output = Command::new(&arguments.varve)
        .args(["security", "cert", "dev-ca", "--nodes", &nodes])
        .arg(&folder)
        .output()?;
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).into_owned().into());
    }
    std::fs::write(folder.join("admin-password"), PASSWORD)?;
    Ok(folder)
}

/// The properties of a client that logs in as `user`.
pub(super) fn login(
    arguments: &Arguments,
    bootstrap: &str,
    user: &str,
) -> Result<Vec<(&'static str, String)>, Failure> {
    let ca = folder(arguments)?.join("ca.pem").display().to_string();
    let properties = [
        ("sasl.mechanism", "SCRAM-SHA-512"),
        ("sasl.username", user),
        ("sasl.password", PASSWORD),
        ("bootstrap.servers", bootstrap),
        ("security.protocol", "SASL_SSL"),
        ("ssl.ca.location", &ca),
    ];
    Ok(properties.map(|(key, value)| (key, value.to_owned())).into())
}

/// Creates topics, and the [`USER`] that may use them.
pub(super) fn prepare(
    arguments: &Arguments,
    bootstrap: &str,
    topics: Vec<NewTopic>,
) -> Result<(), Failure> {
    let login = login(arguments, bootstrap, "admin")?;
    let principal = format!("User:{USER}");
    block_on(async {
        let admin = Client::with_config(ClientConfig::from_properties(login)?).await?.admin();
        admin.set_password(USER, &Secret::new(PASSWORD)).await?;
        admin
            .create_acls(
                &[Resource::topic("*"), Resource::group("*")]
                    .map(|all| Acl::allow(principal.as_str(), Operation::All, all)),
            )
            .await?;
        for topic in topics {
            admin.create_topic(topic).await?;
        }
        Ok::<_, Failure>(())
    })?;
    // Kafka's brokers learn of the user a moment after its controller.
    std::thread::sleep(std::time::Duration::from_secs(2));
    Ok(())
}
