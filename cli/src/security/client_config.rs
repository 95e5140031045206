//! The settings with which other clients reach the cluster.

use varve_client::{ClientConfig, Transport};

use super::names::quoted;

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub(super) enum ClientKind {
    /// A .properties file for Kafka's Java client and its tools
    Java,
    /// The properties of librdkafka, and of the clients that use it
    Librdkafka,
    /// A file for kcat -F
    Kcat,
    /// Environment variables for this command line
    Env,
}

/// The client uses the addresses and the CA of `own`.
pub(super) fn client_config(
    kind: ClientKind,
    own: &ClientConfig,
    user: &str,
    password: &str,
) -> String {
    let addresses = own
        .bootstrap_servers
        .iter()
        .map(|server| server.split_once("://").unwrap_or(("tcp", server)));
    let is_secure = |scheme: &str| !["tcp", "kafka", "PLAINTEXT"].contains(&scheme);
    let is_encrypted =
        own.transport != Transport::Tcp || addresses.clone().any(|(scheme, _)| is_secure(scheme));
    let servers = addresses.map(|(_, address)| address).collect::<Vec<_>>();
    let ca = own.tls.ca_file.as_ref().filter(|_| is_encrypted);
    let ca = ca.map(|path| std::path::absolute(path).unwrap_or(path.clone()).display().to_string());
    let protocol = if is_encrypted { "SASL_SSL" } else { "SASL_PLAINTEXT" };
    let mut lines = vec![
        format!("bootstrap.servers={}", servers.join(",")),
        format!("security.protocol={protocol}"),
        "sasl.mechanism=SCRAM-SHA-512".to_owned(),
    ];
    match kind {
        ClientKind::Java => {
            // Once for the login module, and once for the file.
            let escaped = |text: &str| ascii(&text.replace('\\', r"\\\\").replace('"', r#"\\""#));
            let user = escaped(user);
            let password = escaped(password);
            let module = "org.apache.kafka.common.security.scram.ScramLoginModule";
            lines.push(format!(
                "sasl.jaas.config={module} required username=\"{user}\" password=\"{password}\";"
            ));
            lines.extend(ca.map(|ca| {
                format!("ssl.truststore.type=PEM\nssl.truststore.location={}", ascii(&ca))
            }));
        }
        ClientKind::Librdkafka | ClientKind::Kcat => {
            lines.push(format!("sasl.username={user}\nsasl.password={password}"));
            lines.extend(ca.map(|ca| format!("ssl.ca.location={ca}")));
        }
        ClientKind::Env => {
            let scheme = if is_encrypted { "tls://" } else { "" };
            let brokers = servers
                .iter()
                .map(|server| format!("{scheme}{server}"))
                .collect::<Vec<_>>()
                .join(",");
            let all = [
                ("BROKERS", Some(&*brokers)),
                ("USER", Some(user)),
                ("PASSWORD", Some(password)),
                ("CA", ca.as_deref()),
            ];
            lines = all
                .into_iter()
                .filter_map(|(name, value)| Some(format!("export VARVE_{name}={}", quoted(value?))))
                .collect();
        }
    }
    lines.join("\n")
}

/// Java reads `.properties` files as Latin-1.
fn ascii(text: &str) -> String {
    let escaped = |unit: u16| {
        u8::try_from(unit)
            .ok()
            .filter(u8::is_ascii)
            .map_or(format!("\\u{unit:04x}"), |byte| char::from(byte).to_string())
    };
    text.encode_utf16().map(escaped).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_settings_can_be_read_again() {
        let own = ClientConfig::from_properties([
            ("bootstrap.servers", "tls://a:1,tls://b:2"),
            ("ssl.ca.location", "/ca.pem"),
        ])
        .unwrap();
        for kind in [ClientKind::Java, ClientKind::Librdkafka] {
            let read =
                ClientConfig::from_properties_text(&client_config(kind, &own, "ann", r#"a"b\c d"#))
                    .unwrap();
            assert_eq!((read.transport, &read.tls), (Transport::Tls, &own.tls));
            assert_eq!(read.bootstrap_servers, ["a:1", "b:2"]);
            assert_eq!(read.sasl.password.unwrap().expose(), br#"a"b\c d"#);
        }
    }
}
