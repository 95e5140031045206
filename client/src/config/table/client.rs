//! The properties of a client, and those that only other clients have.

use super::Effect::{Bytes, Ignored, Millis, Only, Parsed, Rejected};
use super::{Properties, Row};
use crate::config::property::{NO_LIMIT, parse_duration};
use crate::config::{ClientConfig, Transport};
use std::path::PathBuf;

impl Properties for ClientConfig {
    const TABLE: &'static [Row<Self>] = &[
        Row(
            &["bootstrap.servers", "metadata.broker.list"],
            Parsed("host:port, separated by commas", |config, value| {
                config.bootstrap_servers = value.split(',').map(|s| s.trim().to_owned()).collect();
                Some(())
            }),
        ),
        Row(
            &["client.id"],
            Parsed("text", |config, value| {
                config.client_id = value.to_owned();
                Some(())
            }),
        ),
        Row(
            &["request.timeout.ms", "socket.timeout.ms"],
            Millis(1, |config| &mut config.request_timeout),
        ),
        Row(
            &["socket.connection.setup.timeout.ms"],
            Millis(1, |config| &mut config.connect_timeout),
        ),
        Row(&["reconnect.backoff.ms"], Millis(0, |config| &mut config.reconnect_backoff)),
        Row(&["reconnect.backoff.max.ms"], Millis(0, |config| &mut config.reconnect_backoff_max)),
        Row(&["retry.backoff.ms"], Millis(0, |config| &mut config.retry_backoff)),
        Row(&["retry.backoff.max.ms"], Millis(0, |config| &mut config.retry_backoff_max)),
        Row(&["metadata.max.age.ms"], Millis(0, |config| &mut config.metadata_max_age)),
        // Overrides the age, which librdkafka uses only to forget topics.
        Row(
            &["topic.metadata.refresh.interval.ms"],
            Parsed("milliseconds, or -1 for never", |config, value| {
                let is_never = value == "-1";
                config.metadata_max_age = if is_never { NO_LIMIT } else { parse_duration(value)? };
                Some(())
            }),
        ),
        Row(&["default.api.timeout.ms"], Millis(1, |config| &mut config.api_timeout)),
        Row(&["receive.message.max.bytes"], Bytes(1000, |config| &mut config.response_bytes_max)),
        Row(
            &["security.protocol"],
            Parsed("PLAINTEXT, SSL or QUIC (SASL is not supported)", |config, value| {
                config.transport = match value.to_ascii_uppercase().as_str() {
                    "PLAINTEXT" => Transport::Tcp,
                    "SSL" => Transport::Tls,
                    "QUIC" => Transport::Quic,
                    _ => return None,
                };
                Some(())
            }),
        ),
        Row(
            &["ssl.ca.location", "ssl.truststore.location"],
            Parsed("a PEM file, or probe for the CAs of the system", |config, value| {
                config.tls.ca_file = path(value).filter(|_| value != "probe");
                Some(())
            }),
        ),
        // PEM key stores of the Java client contain both. Their two parts can be replaced by the
        // next rows.
        Row(
            &["ssl.keystore.location"],
            Parsed("a PEM file with certificate and private key", |config, value| {
                config.tls.certificate_file = path(value);
                config.tls.key_file = path(value);
                Some(())
            }),
        ),
        Row(
            &["ssl.certificate.location"],
            Parsed("a PEM file", |config, value| {
                config.tls.certificate_file = path(value);
                Some(())
            }),
        ),
        Row(
            &["ssl.key.location"],
            Parsed("a PEM file", |config, value| {
                config.tls.key_file = path(value);
                Some(())
            }),
        ),
        Row(
            &["client.dns.lookup", "broker.address.family", "broker.address.ttl"],
            Ignored("each new connection resolves the name and can use all its addresses"),
        ),
        Row(
            &["socket.connection.setup.timeout.max.ms"],
            Ignored("the timeout is the same for each attempt"),
        ),
        Row(&["connections.max.idle.ms"], Ignored("brokers close idle connections")),
        Row(
            &["socket.keepalive.enable", "socket.max.fails"],
            Ignored("request timeouts detect broken connections"),
        ),
        Row(&["socket.nagle.disable"], Ignored("Nagle's algorithm is always disabled")),
        Row(
            &[
                "send.buffer.bytes",
                "receive.buffer.bytes",
                "socket.send.buffer.bytes",
                "socket.receive.buffer.bytes",
            ],
            Ignored("the operating system chooses the size of socket buffers"),
        ),
        Row(
            &[
                "topic.metadata.refresh.fast.interval.ms",
                "topic.metadata.refresh.fast.cnt",
                "topic.metadata.refresh.sparse",
                "topic.metadata.propagation.max.ms",
                "metadata.max.idle.ms",
            ],
            Ignored("the client refreshes the metadata of its topics when a leader changes"),
        ),
        Row(
            &["metadata.recovery.strategy", "metadata.recovery.rebootstrap.trigger.ms"],
            Ignored("the client uses `bootstrap.servers` again when no other broker responds"),
        ),
        Row(
            &[
                "api.version.request",
                "api.version.request.timeout.ms",
                "api.version.fallback.ms",
                "broker.version.fallback",
            ],
            Ignored("the client asks every broker for its API versions"),
        ),
        Row(
            &[
                "enable.metrics.push",
                "metric.reporters",
                "metrics.num.samples",
                "metrics.recording.level",
                "metrics.sample.window.ms",
                "auto.include.jmx.reporter",
                "statistics.interval.ms",
            ],
            Ignored("read `Producer::stats` and `Consumer::stats` instead"),
        ),
        Row(
            &["debug", "log_level", "log.queue", "log.thread.name", "log.connection.close"],
            Ignored("the client logs with the crate `tracing`, which has its own filters"),
        ),
        Row(
            &[
                "ssl.protocol",
                "ssl.enabled.protocols",
                "ssl.cipher.suites",
                "ssl.curves.list",
                "ssl.sigalgs.list",
                "ssl.provider",
                "ssl.providers",
                "ssl.engine.id",
                "ssl.keymanager.algorithm",
                "ssl.trustmanager.algorithm",
                "ssl.secure.random.implementation",
                "security.providers",
            ],
            Ignored("the TLS library rustls chooses TLS 1.3 or 1.2, and the algorithms"),
        ),
        Row(
            &["ssl.ca.certificate.stores"],
            Ignored("without `ssl.ca.location`, the client trusts the CAs of the system"),
        ),
        Row(
            &[
                "schema.registry.*",
                "basic.auth.*",
                "auto.register.schemas",
                "use.latest.version",
                "specific.avro.reader",
                "key.subject.name.strategy",
                "value.subject.name.strategy",
            ],
            Ignored("these configure serializers; records contain bytes"),
        ),
        Row(
            &[
                "builtin.features",
                "enable.random.seed",
                "enabled_events",
                "internal.*",
                "message.copy.max.bytes",
                "reconnect.backoff.jitter.ms",
                "socket.blocking.max.ms",
            ],
            Ignored("internal to other clients, or obsolete"),
        ),
        Row(&["ssl.truststore.type", "ssl.keystore.type"], Only("PEM", CONVERT_STORE)),
        Row(&["ssl.truststore.password", "ssl.keystore.password"], Rejected(CONVERT_STORE)),
        Row(
            &["ssl.key.password"],
            Rejected("encrypted private keys are not supported; decrypt the file: `openssl pkey`"),
        ),
        Row(
            &["ssl.ca.pem", "ssl_ca", "ssl.truststore.certificates"],
            Rejected("write the certificates to a file and set `ssl.ca.location`"),
        ),
        Row(
            &["ssl.certificate.pem", "ssl_certificate", "ssl.keystore.certificate.chain"],
            Rejected("write the certificate to a file and set `ssl.certificate.location`"),
        ),
        Row(
            &["ssl.key.pem", "ssl_key", "ssl.keystore.key"],
            Rejected("write the private key to a file and set `ssl.key.location`"),
        ),
        Row(
            &["ssl.endpoint.identification.algorithm"],
            Only("https", "add the host name to the certificate of the broker"),
        ),
        Row(
            &["enable.ssl.certificate.verification"],
            Only("true", "set `ssl.ca.location` to the CA of the cluster"),
        ),
        Row(
            &["ssl.crl.location"],
            Rejected("revocation lists are not supported; use certificates with a short lifetime"),
        ),
        Row(
            &["ssl.engine.location", "ssl.engine.factory.class", "ssl_engine_callback_data"],
            Rejected("private keys are read from files; set `ssl.key.location`"),
        ),
        Row(
            &[
                "sasl.*",
                "enable.sasl.oauthbearer.unsecure.jwt",
                "oauthbearer_token_refresh_cb",
                "https.ca.location",
                "https.ca.pem",
            ],
            Rejected(
                "SASL is not supported; use `security.protocol=SSL` with a client certificate \
                 (`ssl.certificate.location` and `ssl.key.location`)",
            ),
        ),
        Row(
            &["interceptor.classes", "interceptors", "plugin.library.paths"],
            Rejected(
                "interceptors are not supported; change records before `send` or after `recv`",
            ),
        ),
        Row(
            &["config.providers"],
            Rejected("references such as `${file:...}` are not resolved; write the values"),
        ),
        Row(
            &["bootstrap.controllers"],
            Rejected("set `bootstrap.servers` to addresses of brokers"),
        ),
        Row(
            &["topic.blacklist"],
            Rejected("subscriptions by pattern are not supported; subscribe to topics by name"),
        ),
        Row(
            &[
                "background_event_cb",
                "closesocket_cb",
                "connect_cb",
                "consume_cb",
                "default_topic_conf",
                "dr_cb",
                "dr_msg_cb",
                "error_cb",
                "log_cb",
                "offset_commit_cb",
                "opaque",
                "open_cb",
                "rebalance_cb",
                "resolve_cb",
                "socket_cb",
                "ssl.certificate.verify_cb",
                "stats_cb",
                "throttle_cb",
            ],
            Rejected("callbacks do not exist; use `Consumer::events` and the result of `send`"),
        ),
    ];
}

const CONVERT_STORE: &str =
    "only PEM files are supported; convert the store: `keytool` to PKCS #12, then `openssl pkcs12`";

fn path(value: &str) -> Option<PathBuf> {
    (!value.is_empty()).then(|| PathBuf::from(value))
}
