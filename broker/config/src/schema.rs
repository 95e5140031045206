//! All keys of the configuration file, with their types, defaults and documentation.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use varve_protocol::redaction::{redact_url, redact_urls};
use varve_protocol::tls::TLS_VERSIONS;

use crate::cluster_keys::cluster_setting;
use crate::credential_file::{is_credential_key, printable_path};
use crate::value::{ByteSize, ConfigValue, DurationMs, Raw, ReplicaCount};
use crate::voter::Voter;

/// A key, as described in the reference and in error messages.
#[derive(Clone, Debug, PartialEq)]
pub struct KeyInfo {
    /// The full name, such as `listeners.kafka.bind`.
    pub name: String,
    /// The default, as written in the file.
    pub default: String,
    pub doc: String,
    /// The expected form of a value, such as "a size such as 64MiB".
    pub expected: &'static str,
    /// The documentation of its section.
    pub section_doc: String,
}

/// Why a value was rejected.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum SetError {
    /// There is no key with this name.
    Unknown,
    /// The name is a section, not a key.
    IsSection,
    /// The value has the wrong type or form.
    Expected(&'static str),
}

/// A section of the configuration file.
pub(super) trait Section: Default {
    /// Appends every key below `prefix`.
    fn describe(prefix: &str, out: &mut Vec<KeyInfo>);
    /// Sets the key at `path`.
    fn set(&mut self, path: &[&str], raw: &Raw) -> Result<(), SetError>;
    /// Appends every key below `prefix` with its value as TOML.
    fn show(&self, prefix: &str, out: &mut Vec<(String, String)>);
}

macro_rules! settings {
    ($(
        $(#[doc = $section_doc:literal])+
        $section:ident {
            $( $(#[doc = $doc:literal])+ $key:ident : $kind:ty = $default:expr; )*
            $( sections { $( $(#[doc = $sub_doc:literal])+ $sub:ident: $sub_kind:ident; )* } )?
        }
    )+) => {$(
        $(#[doc = $section_doc])+
        #[derive(Clone, Debug, PartialEq)]
        pub struct $section {
            $( $(#[doc = $doc])+ pub $key: $kind, )*
            $($( $(#[doc = $sub_doc])+ pub $sub: $sub_kind, )*)?
        }

        impl Default for $section {
            fn default() -> Self {
                Self { $( $key: $default, )* $($( $sub: $sub_kind::default(), )*)? }
            }
        }

        impl Section for $section {
            fn describe(prefix: &str, out: &mut Vec<KeyInfo>) {
                let section_doc = [$($section_doc.trim()),+].join(" ");
                let _ = (prefix, &out, &section_doc);
                $( out.push(KeyInfo {
                    name: format!("{prefix}{}", stringify!($key)),
                    default: { let value: $kind = $default; value.show() },
                    doc: [$($doc.trim()),+].join(" "),
                    expected: <$kind as ConfigValue>::EXPECTED,
                    section_doc: section_doc.clone(),
                }); )*
                $($( $sub_kind::describe(&format!("{prefix}{}.", stringify!($sub)), out); )*)?
            }

            fn set(&mut self, path: &[&str], raw: &Raw) -> Result<(), SetError> {
                let (first, rest) = path.split_first().ok_or(SetError::IsSection)?;
                $( if *first == stringify!($key) && rest.is_empty() {
                    self.$key = <$kind as ConfigValue>::read(raw)
                        .ok_or(SetError::Expected(<$kind as ConfigValue>::EXPECTED))?;
                    return Ok(());
                } )*
                $($( if *first == stringify!($sub) { return self.$sub.set(rest, raw); } )*)?
                Err(SetError::Unknown)
            }

            fn show(&self, prefix: &str, out: &mut Vec<(String, String)>) {
                $( out.push((format!("{prefix}{}", stringify!($key)), self.$key.show())); )*
                $($( self.$sub.show(&format!("{prefix}{}.", stringify!($sub)), out); )*)?
            }
        }
    )+};
}

const fn loopback(port: u16) -> SocketAddr {
    SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), port)
}

settings! {
    /// General settings of the broker.
    BrokerConfig {
        /// Failure domain of this broker, such as a rack or an availability zone.
        rack: Option<String> = None;
        /// Directory for the logs and the metadata. Only one process can use it at a time.
        data_dir: PathBuf = PathBuf::from("varve-data");
        /// Number of log shards: threads that each own a part of the partitions. 0: chosen by the
        /// number of CPUs.
        shards: u16 = 0;
        /// Threads of the network runtime. 0: chosen by the number of CPUs.
        workers: u16 = 0;
        /// Creates an unknown topic when a client requests it, as Kafka does.
        auto_create_topics: bool = true;
        /// Allows clients to delete topics.
        delete_topics: bool = true;
        /// The bucket for tiered topics and backups, such as "s3://BUCKET/PREFIX" or "file:///DIRECTORY".
        remote_storage_url: Option<String> = None;
        /// Number of partitions of topics that are created without one.
        num_partitions: i32 = 1;
        /// Number of replicas of topics that are created without one. "auto": the number of voters,
        /// but at most 3. Two voters among more brokers count as three.
        default_replication_factor: Option<ReplicaCount> = None;
        sections {
        /// The identity of this broker.
        node: NodeConfig;
        /// The cluster that this broker belongs to.
        cluster: ClusterConfig;
        /// Listeners for clients and other brokers.
        listeners: ListenersConfig;
        /// The HTTP port for health checks, metrics, the state of the cluster and the console.
        http: HttpConfig;
        /// The schema registry with which the console decodes records.
        schema_registry: SchemaRegistryConfig;
        /// Topics that follow other clusters.
        mirror: MirrorConfig;
        /// Authentication and authorization.
        security: SecurityConfig;
        /// Memory limits.
        memory: MemoryConfig;
        /// Limits for clients.
        limits: LimitsConfig;
        /// Storage of the logs.
        storage: StorageConfig;
        /// Consumer groups.
        groups: GroupsConfig;
        /// Transactions.
        transactions: TransactionsConfig;
        /// Default configuration of topics.
        topic_defaults: TopicDefaults;
        /// The broker's own log, on standard error.
        log: LogOutputConfig;
        }
    }

    /// The identity of this broker.
    NodeConfig {
        /// The broker id. It must never change for a data directory.
        id: i32 = 1;
        /// The name of this broker's pod in a StatefulSet, such as "varve-2". Its number replaces `id`.
        pod_name: Option<String> = None;
    }

    /// The cluster that this broker belongs to.
    ClusterConfig {
        /// The cluster id. A new cluster gets this id; a broker whose data directory or voters
        /// belong to another cluster does not start. If unset, the first controller chooses an id.
        id: Option<String> = None;
        /// The voters of the metadata quorum, each as "ID@HOST:PORT" with the address of its
        /// internal listener. Set one, three or five voters, and the same list on every broker,
        /// also on brokers that are not voters. Empty: a cluster of only this broker.
        voters: Vec<Voter> = Vec::new();
        /// The DNS name of the headless Service of a StatefulSet. With `node.pod_name`, it replaces
        /// `voters` and `listeners.internal.advertised`. All pods need the same internal port.
        service: Option<String> = None;
        /// With `service`: how many of the first pods create the cluster. One, three or five.
        service_voters: u16 = 3;
        /// A follower leaves the ISR when it has not caught up with its leader for this time.
        replica_lag_max_ms: DurationMs = DurationMs::seconds(30);
        /// First values of the cluster settings that have no key in this file, such as
        /// "log.cleanup.policy=compact". `varve cluster config list` shows the settings.
        /// A later source replaces only the items that it names.
        settings: Vec<String> = Vec::new();
    }

    /// The listener for the other brokers of the cluster. It is off while `cluster.voters` is
    /// empty.
    InternalListenerConfig {
        /// Address to listen on; off while `cluster.voters` is empty. An address other than
        /// loopback needs `tls` or `security.allow_insecure_internal`. If a listener authenticates
        /// its clients, every address needs `tls`.
        bind: SocketAddr = loopback(9192);
        /// The `host:port` that other brokers connect to. If unset, the bound address.
        advertised: Option<String> = None;
        /// Uses QUIC between brokers, on the UDP port with the same number. A TCP connection with
        /// TLS stays open to detect when a broker process dies. Needs `tls`. Set the same value on
        /// all brokers.
        quic: bool = false;
        sections {
            /// TLS between brokers.
            tls: InternalTlsConfig;
        }
    }

    /// TLS between brokers. It is on when `cert`, `key` and `ca` are set; set them on all brokers
    /// or on none. Both sides verify certificates. `varve security cert dev-ca` creates a
    /// certificate for each broker.
    InternalTlsConfig {
        /// PEM file with this broker's certificate, followed by any intermediate certificates. The
        /// certificate needs the extended key usages serverAuth and clientAuth, and the name
        /// `peer_name`.
        cert: Option<PathBuf> = None;
        /// PEM file with the private key of the certificate.
        key: Option<PathBuf> = None;
        /// PEM file with the CAs of the brokers. Connections without a certificate from one of them
        /// are rejected.
        ca: Option<PathBuf> = None;
        /// PEM file with the revocation lists of these CAs.
        crl: Option<PathBuf> = None;
        /// DNS name in the certificate of each broker; {id} is the broker id. Other brokers
        /// identify a broker by this name, not by its host name.
        peer_name: String = "broker-{id}.varve.internal".to_owned();
    }

    /// The listener for Kafka clients. Each further table `listeners.NAME` with these keys adds a
    /// listener. Clients get the addresses of the listener that they use, so give all brokers the same
    /// names.
    KafkaListenerConfig {
        /// Address to listen on. An address other than loopback needs TLS and authentication, or
        /// `allow_insecure`.
        bind: SocketAddr = loopback(9092);
        /// The `host:port` that clients connect to. If unset, the bound address.
        advertised: Option<String> = None;
        /// How clients log in: "password" (SASL PLAIN and SCRAM), "oidc" (SASL OAUTHBEARER) and
        /// "certificate". If empty, "certificate" with `tls.client_ca`; otherwise clients are anonymous.
        auth: Vec<String> = Vec::new();
        /// Limits the SASL mechanisms of `auth` to some of "PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512" and
        /// "OAUTHBEARER". If empty, all of them.
        sasl_mechanisms: Vec<String> = Vec::new();
        /// Allows this listener on an address other than loopback without TLS or without authentication.
        /// Everyone in the network can then read its traffic, or use it. For the listener `kafka`,
        /// `security.allow_insecure_kafka` is another name of this key.
        allow_insecure: bool = false;
        /// Also accepts QUIC, on the UDP port with the same number. Needs `tls.cert` and `tls.key`.
        quic: bool = false;
        /// Maximum number of open streams of one QUIC connection. Each stream counts as a
        /// connection.
        quic_streams_max: u32 = 64;
        sections {
            /// TLS on the listener for Kafka clients.
            tls: ListenerTlsConfig;
        }
    }

    /// TLS on the listener for Kafka clients. It is on when `cert` and `key` are set. `varve
    /// security cert dev-ca` creates certificates for development.
    ListenerTlsConfig {
        /// PEM file with the broker's certificate, followed by any intermediate certificates.
        cert: Option<PathBuf> = None;
        /// PEM file with the private key of the certificate.
        key: Option<PathBuf> = None;
        /// PEM file with the CAs of clients. If set, clients need a certificate from one of them, unless
        /// `auth` has "certificate" beside another method.
        client_ca: Option<PathBuf> = None;
        /// PEM file with the revocation lists of these CAs.
        crl: Option<PathBuf> = None;
        /// Also accepts clients without TLS on the same TCP port.
        plaintext: bool = false;
        /// The versions of TLS that clients may use. QUIC needs "TLSv1.3".
        versions: Vec<String> = TLS_VERSIONS.map(str::to_owned).into();
    }

    /// The HTTP port for health checks, metrics, the state of the cluster and the console.
    HttpConfig {
        /// Address to listen on, or "off". An address other than loopback needs `tls` and a listener that
        /// authenticates, or `security.allow_insecure_http`.
        bind: Option<SocketAddr> = Some(loopback(9644));
        /// The names that requests may have in their `Host` header, besides IP addresses, `localhost`
        /// and the advertised names of the listeners. "*" allows all. Probes are not checked.
        hosts: Vec<String> = Vec::new();
        /// The web console at `/ui`: "on", "read-only" or "off". "auto" is like "on", but serves clients
        /// without a login only if `bind` is a loopback address.
        console: String = "auto".to_owned();
        sections {
            /// TLS on the HTTP port.
            tls: HttpTlsConfig;
        }
    }

    /// TLS on the HTTP port. It is on when `cert` and `key` are set.
    HttpTlsConfig {
        /// PEM file with the certificate, followed by any intermediate certificates.
        cert: Option<PathBuf> = None;
        /// PEM file with the private key of the certificate.
        key: Option<PathBuf> = None;
        /// PEM file with the CAs of clients that log in with a certificate.
        client_ca: Option<PathBuf> = None;
        /// PEM file with the revocation lists of these CAs.
        crl: Option<PathBuf> = None;
    }

    /// A Confluent-compatible schema registry. The console decodes Avro and Protobuf with its schemas.
    SchemaRegistryConfig {
        /// The URL of the registry, such as "https://HOST:8081".
        url: Option<String> = None;
        /// The user for HTTP basic authentication. It needs `password_file`, and a URL with https or a
        /// loopback address.
        user: Option<String> = None;
        /// File with the password of `user`.
        password_file: Option<PathBuf> = None;
        /// PEM file with the CAs of the registry. If unset, those of the system.
        ca: Option<PathBuf> = None;
    }

    /// Mirror topics follow other clusters, their sources.
    MirrorConfig {
        /// The folder with a file NAME.properties for each source. It has the client properties with which this
        /// broker connects. Changes of these files need no restart.
        sources_dir: PathBuf = PathBuf::from("/etc/varve/sources");
    }

    /// An OpenID provider, whose tokens clients use to log in.
    OidcConfig {
        /// The URL of the provider, exactly as its tokens have it in `iss`.
        issuer: Option<String> = None;
        /// Tokens must have one of these values in the claim `audience_claim`.
        audience: Vec<String> = Vec::new();
        /// The claim with the audience, such as "client_id" for Amazon Cognito, whose tokens lack `aud`.
        audience_claim: String = "aud".to_owned();
        /// The URL of the provider's keys, or "file:///PATH". If unset, the broker finds it through OpenID
        /// discovery.
        jwks_url: Option<String> = None;
        /// Allows fetching the keys without TLS from an address other than loopback. Everyone who can
        /// change that traffic can then log in as any user.
        allow_insecure_http: bool = false;
        /// PEM file with the CAs of the provider. If unset, those of the system.
        ca: Option<PathBuf> = None;
        /// The claim with the name of the user. Dots lead into nested objects.
        user_claim: String = "sub".to_owned();
        /// The claim with the roles of the user, such as "realm_access.roles" for Keycloak.
        roles_claim: String = "groups".to_owned();
    }

    /// Authentication and authorization. If any listener authenticates, clients of all listeners may do
    /// only what ACLs allow.
    SecurityConfig {
        /// "enforce": denies what no ACL allows. "report": serves such requests, and logs them.
        mode: String = "enforce".to_owned();
        /// Principals that may do everything, such as "User:CN=admin" or "Group:operators". So may the
        /// members of the role `administrators`.
        super_users: Vec<String> = Vec::new();
        /// File with a password. If the cluster has no administrator, the broker creates the user `admin`
        /// with it.
        admin_password_file: Option<PathBuf> = None;
        /// Applies `admin_password_file` at the start even if the cluster has an administrator.
        reset_admin: bool = false;
        /// Map the subject of a certificate to the name of a user, like Kafka's
        /// `ssl.principal.mapping.rules`: `RULE:^CN=([^,]+).*$/$1/L` or `DEFAULT`. The first matching rule
        /// applies. If none matches, the client is rejected.
        principal_rules: Vec<String> = vec!["DEFAULT".to_owned()];
        /// After this time, a client must log in with SASL again. A session also ends with its token.
        session_max_ms: Option<DurationMs> = None;
        /// File of the audit log. If unset, `audit/audit.log` in the data directory.
        audit_file: Option<PathBuf> = None;
        /// At this size, the audit log replaces the file with `.1` after its name, and starts again.
        audit_bytes_max: ByteSize = ByteSize::mib(64);
        /// Allows `listeners.internal` on an address other than loopback without `tls`. Everyone
        /// who can reach it can then act as a broker of the cluster.
        allow_insecure_internal: bool = false;
        /// Allows the HTTP port on an address other than loopback without TLS or without authentication.
        /// Everyone in the network can then read its traffic, or metrics and the state of the cluster.
        allow_insecure_http: bool = false;
        sections {
            /// An OpenID provider.
            oidc: OidcConfig;
        }
    }

    /// Memory limits. Usually only `bytes_max` needs to be set. The other keys follow from it, unless
    /// you set them. Budgets for stored state, such as groups, grow in proportion to it. The others
    /// reach the listed defaults at about 4 GiB. `varve broker --dump-config` prints the values.
    MemoryConfig {
        /// Memory for the whole broker, with its page cache. The keys of this section,
        /// `storage.compaction_bytes_max`, `limits.request_bytes_max` and `limits.connections_max`
        /// follow from it, unless they are set. Their sum fits from 512 MiB up. 0: the memory limit of
        /// the broker's cgroup. Without one, half of the machine up to 2 GiB, or a sixth if that is
        /// more.
        bytes_max: ByteSize = ByteSize(0);
        /// Memory for client requests while they are received and handled, including the memory for
        /// decoding them. Further requests wait on their sockets.
        request_bytes_max: ByteSize = ByteSize::mib(128);
        /// Memory for responses that clients have not read yet, without records, which are sent
        /// from the page cache. While it is used up, the broker handles no further requests.
        response_bytes_max: ByteSize = ByteSize::mib(64);
        /// Memory for data from other brokers: replicated records and forwarded requests.
        replication_bytes_max: ByteSize = ByteSize::mib(64);
        /// Memory for buffers that make connections of clients faster: the windows of QUIC, and bytes
        /// that TLS reads ahead. When it is used up, further connections are slower.
        window_bytes_max: ByteSize = ByteSize::mib(64);
        /// Memory for the partitions in fetch sessions, 384 bytes each. When it is used up, further
        /// clients of the user with the most fetch without a session.
        fetch_session_bytes_max: ByteSize = ByteSize::mib(32);
        /// Memory for share sessions, and for the partitions that share groups read on this broker.
        /// When it is used up, the user with the most loses a session for another user.
        share_session_bytes_max: ByteSize = ByteSize::mib(64);
        /// Memory for the members and the offsets of consumer groups. When it is nearly used up, the
        /// largest user can add no groups, members or partitions; its running members keep working.
        group_bytes_max: ByteSize = ByteSize::mib(256);
        /// Memory for transactional ids and their partitions. One user gets three quarters of what
        /// others leave, and half of that for ids. The last commits of evicted ids take up to as
        /// much again.
        transaction_bytes_max: ByteSize = ByteSize::mib(128);
        /// Memory for the state of idempotent producers: 100 to 350 bytes for each producer in each
        /// partition. Above half of it, the largest user's producers are forgotten after two idle
        /// minutes. When it is nearly used up, that user's new producers must wait.
        producer_bytes_max: ByteSize = ByteSize::mib(256);
        /// Memory for the requests of one connection. One request is always accepted.
        connection_bytes_max: ByteSize = ByteSize::mib(16);
        /// Record bytes that wait to be written, for each log shard. At the limit, producers wait.
        /// An empty queue accepts a batch of any size.
        shard_queue_bytes_max: ByteSize = ByteSize::mib(64);
        /// How much appended data stays in the page cache, for consumers and followers. Older data
        /// is read from the disk. The log shards get equal parts. Replicas without consumers share
        /// an eighth. Journals do not count. If unset, it gets what the other budgets leave, up to
        /// a quarter of `bytes_max`. 0: the kernel decides.
        page_cache_bytes_max: ByteSize = ByteSize::mib(1024);
    }

    /// Limits for clients.
    LimitsConfig {
        /// Maximum size of a request. A larger request closes the connection. If unset, it is
        /// at most `memory.request_bytes_max`.
        request_bytes_max: ByteSize = ByteSize::mib(100);
        /// Maximum record bytes in a fetch response, whatever the client requests.
        fetch_bytes_max: ByteSize = ByteSize::mib(55);
        /// Maximum number of open connections of all clients. At the limit, the user with the most
        /// connections loses one for each that another user opens. If unset, it is lower on a broker
        /// with little memory.
        connections_max: u32 = 10_000;
        /// Maximum number of requests of one connection that are handled at the same time.
        connection_requests_max: u32 = 256;
        /// Closes a connection that has sent no request for this time, or has read nothing of a response.
        connection_idle_ms: DurationMs = DurationMs::seconds(600);
        /// Closes a connection if a request makes no progress for this time. If other requests wait
        /// for memory, a request or a response must also be fast enough to finish within this time.
        request_transfer_ms: DurationMs = DurationMs::seconds(30);
        /// Maximum number of partitions in the cluster. Give all voters the same value.
        partitions_max: u32 = 100_000;
        /// Maximum number of incremental fetch sessions.
        fetch_sessions_max: u32 = 1_000;
        /// Deletes the state of an idempotent producer that has been inactive for this time.
        producer_id_expiration_ms: DurationMs = DurationMs::days(1);
        /// How long a shutdown waits for unfinished requests.
        shutdown_ms: DurationMs = DurationMs::seconds(10);
    }

    /// Storage of the logs.
    StorageConfig {
        /// Size of the commit journal of each log shard. If unset, all journals together take at most
        /// an eighth of the volume.
        journal_bytes: ByteSize = ByteSize::mib(64);
        /// Appends up to this size are synced through the journal. Larger appends sync their
        /// segment.
        journal_append_bytes_max: ByteSize = ByteSize::kib(64);
        /// When less disk space is free, the broker rejects records with an error that producers
        /// retry. Offset commits, and everything that frees space, still work. If unset, it is at most
        /// a sixteenth of the volume.
        free_bytes_min: ByteSize = ByteSize::mib(64);
        /// How long the broker keeps data that it has removed without a user's order. It removes
        /// such data earlier if the disk needs the space. The copy of a tiered replica always stays
        /// until the bucket has its records.
        set_aside_retention_ms: DurationMs = DurationMs::days(1);
        /// How fast the broker reads all logs in the background to find corrupt records while other
        /// replicas can still replace them. 0 turns this off.
        scrub_bytes_per_second: ByteSize = ByteSize::mib(16);
        /// Time between two such scans. One also runs at each start.
        scrub_interval_ms: DurationMs = DurationMs::days(7);
        /// Memory for compaction on this broker. Logs with more keys than fit need several passes.
        /// A compressed batch of any topic may expand to a quarter of it, or to 16 MiB if that is more.
        compaction_bytes_max: ByteSize = ByteSize::mib(128);
        /// How often the broker looks for segments to delete or to compact. After DeleteRecords, or
        /// a change of a topic's configuration, retention runs at once.
        maintenance_ms: DurationMs = DurationMs::seconds(1);
    }

    /// Consumer groups.
    GroupsConfig {
        /// How long the first rebalance of an empty group waits for more members.
        initial_rebalance_delay_ms: DurationMs = DurationMs::seconds(3);
        /// Minimum session timeout of group members.
        session_timeout_min_ms: DurationMs = DurationMs::seconds(6);
        /// Maximum session timeout of group members.
        session_timeout_max_ms: DurationMs = DurationMs::seconds(1_800);
        /// Remove a member soon after its connection has closed, unless it returns: after two of its
        /// heartbeat intervals, and at least two seconds. Otherwise its partitions wait for its session
        /// timeout. A member that is only cut off may process some records at the same time as their next
        /// owner. Static members are never removed early.
        remove_disconnected_members: bool = true;
        /// Maximum number of share sessions on this broker. A member of a share group has one on each
        /// leader of its partitions.
        share_sessions_max: u32 = 10_000;
        /// Maximum number of members in a group.
        members_max: u32 = 10_000;
        /// Maximum number of groups on this broker.
        groups_max: u32 = 100_000;
        /// How long committed offsets are kept after a group has become empty.
        offsets_retention_ms: DurationMs = DurationMs::days(7);
        /// Number of partitions of the internal topic for committed offsets. It cannot change after
        /// the topic was created.
        offsets_partitions: i32 = 50;
        /// Maximum size of the metadata of a committed offset.
        offset_metadata_bytes_max: ByteSize = ByteSize::kib(4);
    }

    /// Transactions.
    TransactionsConfig {
        /// Maximum transaction timeout that a producer can request. The coordinator aborts a
        /// transaction after its timeout.
        timeout_max_ms: DurationMs = DurationMs::seconds(3_600);
        /// How long an unused transactional id is kept.
        id_expiration_ms: DurationMs = DurationMs::days(7);
        /// Maximum number of transactional ids on this broker. One user gets three quarters of what
        /// others leave. Its least recently used ids then make room for its new ones.
        ids_max: u32 = 100_000;
        /// Number of partitions of the internal topic for the state of transactions. It cannot
        /// change after the topic was created.
        state_partitions: i32 = 50;
    }

    /// Default configuration of topics. The names are Kafka's with `_` instead of `.`. To change
    /// the configuration of one topic, use `varve topic alter-config`.
    TopicDefaults {
        /// Minimum number of in-sync replicas for a write with `acks=all`. "auto": 2 for partitions
        /// with three or more replicas, otherwise 1.
        min_insync_replicas: Option<ReplicaCount> = None;
        /// How long records are kept.
        retention_ms: Option<DurationMs> = Some(DurationMs::days(7));
        /// Maximum size of a partition before its oldest segments are deleted.
        retention_bytes: Option<ByteSize> = None;
        /// Size at which a new segment starts.
        segment_bytes: ByteSize = ByteSize::mib(1024);
        /// Age at which a new segment starts.
        segment_ms: DurationMs = DurationMs::days(7);
        /// Maximum size of a record batch.
        max_message_bytes: ByteSize = ByteSize(1_048_588);
        /// Acknowledges records when they are in the page cache, before they are on the disk.
        write_caching: bool = false;
    }

    /// The broker's own log, on standard error.
    LogOutputConfig {
        /// Which events are logged, in the syntax of `RUST_LOG`.
        filter: String = "info".to_owned();
        /// "text", "json" or "auto": text on a terminal, JSON otherwise.
        format: String = "auto".to_owned();
    }
}

/// Listeners for clients and other brokers.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ListenersConfig {
    pub kafka: KafkaListenerConfig,
    pub internal: InternalListenerConfig,
    /// Further listeners for clients, by name.
    pub others: BTreeMap<String, KafkaListenerConfig>,
}

impl BrokerConfig {
    /// Returns all keys, in the order of the reference.
    #[must_use]
    pub fn keys() -> Vec<KeyInfo> {
        let mut out = Vec::new();
        Self::describe("", &mut out);
        for key in &mut out {
            if let Some(setting) = cluster_setting(&key.name) {
                key.doc = format!("{} First value of the cluster setting `{setting}`.", key.doc);
            }
        }
        out
    }

    /// Returns every key with its value in TOML.
    #[must_use]
    pub fn values(&self) -> Vec<(String, String)> {
        let mut out = Vec::new();
        self.show("", &mut out);
        out
    }

    /// Like [`Self::values`], but without the secrets that URLs can have, or that may stand in
    /// place of a path.
    #[must_use]
    pub fn printable_values(&self) -> Vec<(String, String)> {
        let mut values = self.values();
        for (key, value) in &mut values {
            *value = if is_credential_key(key) {
                printable_path(key, value)
            } else if key.ends_with("url") || key.ends_with("issuer") {
                redact_url(value)
            } else {
                redact_urls(value)
            };
        }
        values
    }

    /// Returns a file with the keys that differ from their defaults.
    #[must_use]
    pub fn to_text(&self) -> String {
        let mut defaults = Self::default();
        let others = self.listeners.others.keys().map(|name| (name.clone(), Default::default()));
        defaults.listeners.others = others.collect();
        let mut defaults = defaults.values();
        // A further listener exists only if it has a key.
        let is_further_bind = |key: &str| {
            let name = key.strip_prefix("listeners.").and_then(|key| key.strip_suffix(".bind"));
            name.is_some_and(|name| self.listeners.others.contains_key(name))
        };
        defaults.retain(|(key, _)| !is_further_bind(key));
        let changed = self.values().into_iter().filter(|entry| !defaults.contains(entry));
        changed.map(|(key, value)| format!("{key} = {value}\n")).collect()
    }
}
