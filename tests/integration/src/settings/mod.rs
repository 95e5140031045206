//! Every setting of a broker and of a topic has an effect.
//!
//! A setting is proven by an observation. Two real brokers that differ only in this setting, or two
//! topics of one broker, must produce the two results in [`Effect`]. The test therefore fails for a
//! setting that nothing reads, and for one that is missing here.

mod broker;
mod comparison;
mod connections;
mod groups;
mod listeners;
mod logs;
mod memory;
mod topic_keys;
mod topics;
mod transactions;
mod trial;

use std::collections::BTreeSet;

use varve_config::BrokerConfig;
use varve_harness::certificates::Certificates;
use varve_harness::ports::free_addresses;
use varve_harness::process::BrokerProcess;

use self::broker::*;
use self::comparison::{both, check_all, check_seen, check_used};
use self::connections::*;
use self::groups::*;
use self::listeners::*;
use self::logs::*;
use self::memory::*;
use self::topics::*;
use self::transactions::*;
use self::trial::{COMMON, Settings, Trial};

/// How many settings are tested at the same time, each with two brokers.
const WORKERS: usize = 4;

/// The effect of a setting.
#[derive(Clone, Copy)]
struct Effect {
    /// The changed settings: one, or several that are valid only together.
    changed: Settings,
    /// The same settings of the first broker, if the default cannot be observed.
    usual: Settings,
    /// Additional settings of both brokers.
    with: Settings,
    observe: fn(&Trial<'_>) -> String,
    /// The results for the first and for the changed broker.
    seen: (&'static str, &'static str),
}

const fn effect(
    changed: Settings,
    observe: fn(&Trial<'_>) -> String,
    seen: (&'static str, &'static str),
) -> Effect {
    Effect { changed, usual: &[], with: &[], observe, seen }
}

impl Effect {
    const fn with(self, with: Settings) -> Self {
        Self { with, ..self }
    }

    const fn instead_of(self, usual: Settings) -> Self {
        Self { usual, ..self }
    }
}

/// A cluster with only this broker, and a port for other brokers.
const MEMBER: Settings = &[
    ("cluster.voters", "[\"1@127.0.0.1:{port}\"]"),
    ("listeners.internal.bind", "\"127.0.0.1:{port}\""),
];
const MEMBER_WITH_TLS: Settings = &[
    ("cluster.voters", "[\"1@127.0.0.1:{port}\"]"),
    ("listeners.internal.bind", "\"127.0.0.1:{port}\""),
    ("listeners.internal.tls.cert", "\"{certs}/broker-1.pem\""),
    ("listeners.internal.tls.key", "\"{certs}/broker-1-key.pem\""),
    ("listeners.internal.tls.ca", "\"{certs}/ca.pem\""),
];
const TLS: Settings = &[
    ("listeners.kafka.tls.cert", "\"{certs}/broker.pem\""),
    ("listeners.kafka.tls.key", "\"{certs}/broker-key.pem\""),
];
const QUIC: Settings = &[
    ("listeners.kafka.tls.cert", "\"{certs}/broker.pem\""),
    ("listeners.kafka.tls.key", "\"{certs}/broker-key.pem\""),
    ("listeners.kafka.quic", "true"),
];
/// Limits requests to one mebibyte, and delays JoinGroup.
const SMALL_REQUESTS: Settings =
    &[("limits.request_bytes_max", "\"1MiB\""), ("groups.initial_rebalance_delay_ms", "\"5s\"")];
const FAST_SCRUB: Settings = &[("storage.scrub_interval_ms", "\"1s\"")];

static EFFECTS: &[Effect] = &[
    effect(&[("rack", "\"r1\"")], rack, ("none", "r1")),
    effect(&[("data_dir", "\"{folder}/elsewhere\"")], data_folder, ("data", "elsewhere")),
    effect(&[("shards", "3")], log_threads, ("1", "3")),
    effect(&[("workers", "12")], has_many_workers, ("false", "true")),
    effect(&[("auto_create_topics", "false")], topic_on_demand, ("made", "unknown")),
    effect(&[("delete_topics", "false")], topic_deletion, ("0", "73")),
    effect(&[("remote_storage_url", "\"file:///nowhere\"")], tiered_topic, ("40", "0")),
    effect(&[("num_partitions", "5")], default_partitions, ("1", "5")),
    effect(&[("default_replication_factor", "2")], topic_on_demand, ("made", "unknown")),
    effect(
        &[("cluster.settings", "[\"log.cleanup.policy=compact\"]")],
        default_policy,
        ("delete", "compact"),
    ),
    effect(&[("node.id", "7")], node_id, ("1", "7")),
    effect(&[("node.pod_name", "\"varve-4\"")], node_id, ("1", "4")),
    effect(&[("http.console", "\"off\"")], console_status, ("200", "404")),
    effect(
        &[("cluster.id", "\"iZdxsEwfl2vr5z6kC2cjBg\"")],
        has_chosen_cluster_id,
        ("false", "true"),
    ),
    effect(&[("cluster.voters", "[\"1@127.0.0.1:{port}\"]")], internal_port, ("closed", "open"))
        .with(&[("listeners.internal.bind", "\"127.0.0.1:{port}\"")]),
    effect(&[("listeners.kafka.bind", "\"127.0.0.2:0\"")], kafka_host, ("127.0.0.1", "127.0.0.2")),
    effect(
        &[("listeners.kafka.advertised", "\"broker.example:1234\"")],
        advertised,
        ("bound", "broker.example:1234"),
    ),
    effect(&[("listeners.kafka.quic", "true")], kafka_udp_port, ("free", "taken")).with(TLS),
    effect(&[("listeners.kafka.quic_streams_max", "2")], third_stream, ("open", "held back"))
        .with(QUIC),
    effect(TLS, kafka_transport, ("plain", "TLS")),
    effect(
        &[("listeners.kafka.tls.client_ca", "\"{certs}/ca.pem\"")],
        client_without_certificate,
        ("served", "rejected"),
    )
    .with(TLS),
    effect(
        &[("listeners.kafka.tls.versions", "\"TLSv1.3\"")],
        tls_versions,
        ("TLSv1.2 TLSv1.3", "TLSv1.3"),
    )
    .with(TLS),
    effect(&[("listeners.kafka.tls.plaintext", "true")], plain_client, ("rejected", "served"))
        .with(TLS),
    effect(
        &[("listeners.internal.bind", "\"127.0.0.1:{other}\"")],
        internal_port,
        ("open", "closed"),
    )
    .instead_of(&[("listeners.internal.bind", "\"127.0.0.1:{port}\"")])
    .with(&[("cluster.voters", "[\"1@127.0.0.1:{port}\"]")]),
    effect(
        &[("listeners.internal.advertised", "\"localhost:{port}\"")],
        internal_host,
        ("127.0.0.1", "localhost"),
    )
    .with(MEMBER),
    effect(&[("listeners.internal.quic", "true")], internal_udp_port, ("free", "taken"))
        .with(MEMBER_WITH_TLS),
    effect(
        &[
            ("listeners.internal.tls.cert", "\"{certs}/broker-1.pem\""),
            ("listeners.internal.tls.key", "\"{certs}/broker-1-key.pem\""),
            ("listeners.internal.tls.ca", "\"{certs}/ca.pem\""),
        ],
        internal_transport,
        ("plain", "TLS"),
    )
    .with(MEMBER),
    effect(
        &[("listeners.internal.tls.peer_name", "\"other-{id}.example\"")],
        serves,
        ("serves", "does not start"),
    )
    .with(MEMBER_WITH_TLS),
    effect(&[("http.bind", "\"127.0.0.2:0\"")], http_host, ("127.0.0.1", "127.0.0.2")),
    effect(&[("listeners.kafka.allow_insecure", "true")], serves, ("does not start", "serves"))
        .with(&[
            ("listeners.kafka.bind", "\"0.0.0.0:0\""),
            ("listeners.kafka.advertised", "\"127.0.0.1:1234\""),
        ]),
    effect(&[("security.allow_insecure_internal", "true")], serves, ("does not start", "serves"))
        .with(&[
            ("cluster.voters", "[\"1@127.0.0.1:{port}\"]"),
            ("listeners.internal.bind", "\"0.0.0.0:{port}\""),
            ("listeners.internal.advertised", "\"127.0.0.1:{port}\""),
        ]),
    effect(&[("security.allow_insecure_http", "true")], serves, ("does not start", "serves"))
        .with(&[("http.bind", "\"0.0.0.0:0\"")]),
    effect(
        &[("memory.request_bytes_max", "\"1MiB\"")],
        half_large_request,
        ("waited for", "disconnected"),
    )
    .with(SMALL_REQUESTS),
    effect(
        &[("memory.response_bytes_max", "1")],
        client_that_reads_nothing,
        ("waited for", "disconnected"),
    ),
    effect(
        &[("memory.replication_bytes_max", "\"1MiB\"")],
        beside_large_peer_request,
        ("closed", "open"),
    )
    .with(MEMBER),
    effect(&[("memory.bytes_max", "\"512MiB\"")], response_budget_mib, ("64", "14"))
        .instead_of(&[("memory.bytes_max", "\"4GiB\"")]),
    effect(&[("memory.window_bytes_max", "1")], quic_windows, ("enlarged", "smallest")).with(QUIC),
    effect(&[("memory.fetch_session_bytes_max", "1")], fetch_session, ("given", "none")),
    effect(
        &[("memory.connection_bytes_max", "\"1KiB\"")],
        many_requests,
        ("together", "one by one"),
    ),
    effect(&[("limits.request_bytes_max", "\"1MiB\"")], large_request, ("open", "closed")),
    effect(&[("limits.fetch_bytes_max", "\"150KB\"")], fetched_batches, ("4", "1")),
    effect(&[("limits.connections_max", "2")], third_connection, ("served", "rejected")),
    effect(&[("limits.connection_requests_max", "1")], many_requests, ("together", "one by one")),
    effect(&[("limits.connection_idle_ms", "\"300ms\"")], idle_connection, ("open", "closed")),
    effect(&[("limits.request_transfer_ms", "\"300ms\"")], half_request, ("open", "closed")),
    effect(&[("limits.partitions_max", "3")], five_partitions, ("made", "rejected")),
    effect(&[("limits.fetch_sessions_max", "0")], fetch_session, ("given", "none")),
    effect(
        &[("limits.producer_id_expiration_ms", "\"500ms\"")],
        idle_producer,
        ("remembered", "forgotten"),
    ),
    effect(&[("limits.shutdown_ms", "\"100ms\"")], request_at_the_end, ("responded", "cut"))
        .instead_of(&[("limits.shutdown_ms", "\"10s\"")]),
    effect(&[("storage.journal_bytes", "\"8MiB\"")], journal_file_mib, ("2", "4")),
    effect(&[("storage.journal_append_bytes_max", "0")], journalled, ("true", "false")),
    effect(&[("storage.free_bytes_min", "\"1000000GiB\"")], rejects_for_space, ("false", "true")),
    effect(&[("storage.scrub_bytes_per_second", "0")], corrupt_byte, ("found", "not found"))
        .with(FAST_SCRUB),
    effect(FAST_SCRUB, corrupt_byte, ("not found", "found")),
    effect(&[("storage.set_aside_retention_ms", "\"1s\"")], set_aside_item, ("kept", "removed")),
    effect(&[("storage.maintenance_ms", "\"1h\"")], short_retention, ("deleted", "kept")),
    effect(
        &[("groups.initial_rebalance_delay_ms", "\"5s\"")],
        first_rebalance,
        ("at once", "later"),
    ),
    effect(&[("groups.session_timeout_min_ms", "\"1s\"")], short_session, ("26", "0")),
    effect(&[("groups.session_timeout_max_ms", "\"10s\"")], long_session, ("0", "26")),
    effect(&[("groups.members_max", "1")], second_member, ("waits", "81")),
    effect(&[("groups.groups_max", "2")], second_group, ("0", "44")),
    effect(
        &[("groups.remove_disconnected_members", "false")],
        disconnected_member,
        ("removed", "kept"),
    ),
    effect(&[("memory.share_session_bytes_max", "2000")], second_share_session, ("0", "133")),
    effect(&[("groups.share_sessions_max", "1")], second_share_session, ("0", "133")),
    effect(&[("groups.offsets_partitions", "3")], offsets_partitions, ("2", "3")),
    effect(&[("groups.offset_metadata_bytes_max", "\"1KiB\"")], long_metadata, ("0", "12")),
    effect(&[("transactions.timeout_max_ms", "\"1m\"")], long_transaction, ("0", "50")),
    effect(
        &[("transactions.id_expiration_ms", "\"500ms\"")],
        idle_transactional_id,
        ("remembered", "forgotten"),
    ),
    effect(&[("transactions.ids_max", "2")], first_transactional_id, ("0", "105")),
    effect(&[("transactions.state_partitions", "3")], state_partitions, ("2", "3")),
    effect(&[("topic_defaults.min_insync_replicas", "2")], produced, ("0", "19")),
    effect(&[("topic_defaults.retention_ms", "\"1m\"")], old_record, ("kept", "deleted")),
    effect(&[("topic_defaults.retention_bytes", "\"20KB\"")], old_segments, ("kept", "deleted"))
        .with(&[("topic_defaults.segment_bytes", "\"30KB\"")]),
    effect(&[("topic_defaults.segment_bytes", "\"1MB\"")], large_segments, ("one", "several")),
    effect(&[("topic_defaults.segment_ms", "\"100ms\"")], aged_segments, ("one", "several")),
    effect(&[("topic_defaults.max_message_bytes", "\"1KiB\"")], produced, ("0", "10")),
    effect(&[("topic_defaults.write_caching", "true")], journalled, ("true", "false")),
    effect(&[("log.filter", "\"error\"")], logs_its_start, ("true", "false")),
    effect(&[("log.format", "\"text\"")], log_format, ("JSON", "text")),
];

/// Settings without an observation, with the reason and the file that uses the value.
static UNSEEN: &[(&str, &str, &str)] = &[
    (
        "cluster.service",
        "it needs DNS names; tests/suites/kubernetes has them",
        "broker/config/src/kubernetes.rs",
    ),
    ("cluster.service_voters", "the same", "broker/config/src/kubernetes.rs"),
    (
        "cluster.replica_lag_max_ms",
        "a follower that responds to heartbeats and does not fetch takes a fault in its code; \
         `replication` tests what the value decides",
        "broker/server/src/lifecycle/start.rs",
    ),
    (
        "memory.page_cache_bytes_max",
        "file systems in memory ignore it; the tests of the storage crate check what stays in the \
         page cache",
        "broker/server/src/lifecycle/start.rs",
    ),
    (
        "memory.producer_bytes_max",
        "it takes thousands of producers; the tests of the log shard check the limit",
        "broker/groups/src/budgets.rs",
    ),
    (
        "memory.shard_queue_bytes_max",
        "it decides only where batches wait; `fair_semaphore` tests the limit",
        "broker/server/src/lifecycle/start.rs",
    ),
    (
        "storage.compaction_bytes_max",
        "`security::limits` tests the size of batches, and the storage crate measures the memory",
        "broker/server/src/lifecycle/start.rs",
    ),
    (
        "groups.offsets_retention_ms",
        "the broker checks for expired offsets every ten minutes; the scripts of the group \
         coordinator test what the value decides",
        "broker/config/src/static_config.rs",
    ),
];

/// Settings that other tests observe, with their file.
static OF_OTHER_TESTS: &[(&str, &[&str])] = &[
    (
        "security/acls",
        &["http.hosts", "security.mode", "security.audit_file", "security.audit_bytes_max"],
    ),
    (
        "security/certificates",
        &[
            "listeners.kafka.tls.crl",
            "listeners.internal.tls.crl",
            "http.tls.cert",
            "http.tls.key",
            "http.tls.client_ca",
            "http.tls.crl",
            "security.principal_rules",
            "security.super_users",
        ],
    ),
    ("security/limits", &["memory.group_bytes_max", "memory.transaction_bytes_max"]),
    (
        "security/logins",
        &[
            "listeners.kafka.auth",
            "listeners.kafka.sasl_mechanisms",
            "security.admin_password_file",
            "security.reset_admin",
            "security.session_max_ms",
        ],
    ),
    (
        "security/schemas",
        &[
            "schema_registry.url",
            "schema_registry.user",
            "schema_registry.password_file",
            "schema_registry.ca",
        ],
    ),
    (
        "security/tokens",
        &[
            "security.oidc.issuer",
            "security.oidc.audience",
            "security.oidc.audience_claim",
            "security.oidc.jwks_url",
            "security.oidc.allow_insecure_http",
            "security.oidc.ca",
            "security.oidc.user_claim",
            "security.oidc.roles_claim",
        ],
    ),
    ("mirrors", &["mirror.sources_dir"]),
];

#[test]
fn every_key_of_the_file_has_an_effect() {
    let proven = EFFECTS.iter().flat_map(|effect| effect.changed).map(|(key, _)| *key);
    let unseen = UNSEEN.iter().map(|(key, ..)| *key);
    for (file, keys) in OF_OTHER_TESTS {
        keys.iter()
            .for_each(|key| check_used(&[(key, "", &format!("tests/integration/src/{file}.rs"))]));
    }
    let others = OF_OTHER_TESTS.iter().flat_map(|(_, keys)| *keys).copied();
    let named: BTreeSet<String> = proven.chain(unseen).chain(others).map(str::to_owned).collect();
    let keys: BTreeSet<String> = BrokerConfig::keys().into_iter().map(|key| key.name).collect();
    let missing: Vec<_> = keys.difference(&named).collect();
    assert!(missing.is_empty(), "say in EFFECTS what these keys change: {missing:?}");
    let unknown: Vec<_> = named.difference(&keys).collect();
    assert!(unknown.is_empty(), "no such keys: {unknown:?}");
    check_used(UNSEEN);

    let folder = tempfile::tempdir().unwrap();
    let certificates = Certificates::make(&folder.path().join("certs"));
    check_all(EFFECTS, WORKERS, |effect| {
        let see = |settings, expected| observe_broker(&certificates, effect, settings, expected);
        let (first, second) =
            both(|| see(effect.usual, effect.seen.0), || see(effect.changed, effect.seen.1));
        check_seen(effect.changed[0].0, (&first, &second), effect.seen)
    });
}

/// Starts a broker with `settings` and those of `effect`, and observes it.
fn observe_broker(
    certificates: &Certificates,
    effect: &Effect,
    settings: Settings,
    expected: &'static str,
) -> String {
    // The folder is removed with the broker, because all folders together would fill a disk.
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    let own = [effect.with, settings].concat();
    let is_own = |key: &str| own.iter().any(|(set, _)| *set == key);
    let common = COMMON.iter().filter(|(key, _)| !is_own(key));
    let ports = free_addresses(2);
    let certs = certificates.ca().with_file_name("").display().to_string();
    let fill = |value: &str| {
        value
            .replace("{folder}", &folder.display().to_string())
            .replace("{certs}", certs.trim_end_matches('/'))
            .replace("{port}", &ports[0].port().to_string())
            .replace("{other}", &ports[1].port().to_string())
    };
    let settings: Vec<(&str, String)> =
        common.chain(&own).map(|(key, value)| (*key, fill(value))).collect();
    let settings: Vec<(&str, &str)> =
        settings.iter().map(|(key, value)| (*key, value.as_str())).collect();
    let Ok(broker) = BrokerProcess::begin(folder, &settings).outcome() else {
        return "does not start".to_owned();
    };
    let name = effect.changed[0].0.replace('.', "-");
    let port = ports[0].port();
    (effect.observe)(&Trial { broker: &broker, name, topic: &[], port, certificates, expected })
}
