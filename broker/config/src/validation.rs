//! Checks the values of the configuration file.

use std::net::SocketAddr;

use varve_protocol::vocabulary::ClusterId;

use crate::PeerNames;
use crate::schema::BrokerConfig;
use crate::value::is_host_port;
use crate::voter::Voter;

impl BrokerConfig {
    /// Checks the ranges of values, and values that depend on each other. Returns the key and the
    /// error message of each invalid value.
    #[must_use]
    pub fn invalid_values(&self) -> Vec<(&'static str, String)> {
        let mut found = InvalidValues::default();
        self.check_authentication(&mut found);
        self.check_kafka_address(&mut found);
        self.check_kafka_tls_and_quic(&mut found);
        if self.has_internal_listener() {
            self.check_internal_address(&mut found);
            self.check_internal_tls_and_quic(&mut found);
        }
        self.check_cluster(&mut found);
        self.check_threads_and_partitions(&mut found);
        self.check_limits(&mut found);
        self.check_storage(&mut found);
        self.check_session_timeouts(&mut found);
        self.check_log_output(&mut found);
        found.0
    }

    /// Without voters, the cluster has only this broker, which needs no internal listener.
    fn has_internal_listener(&self) -> bool {
        !self.cluster.voters.is_empty()
    }

    /// Other machines may only reach a port without authentication if the operator allows it.
    fn check_authentication(&self, found: &mut InvalidValues) {
        let is_open = |bind: SocketAddr| !bind.ip().is_loopback();
        let (kafka, internal) = (&self.listeners.kafka, &self.listeners.internal);
        found.add_if(
            "listeners.kafka.bind",
            is_open(kafka.bind)
                && kafka.tls.client_ca.is_none()
                && !self.security.allow_insecure_kafka,
            "accepts connections from other machines without authenticating clients; use a \
             loopback address, set listeners.kafka.tls.client_ca, or set \
             security.allow_insecure_kafka = true if everyone in the network may read and write \
             all topics",
        );
        found.add_if(
            "listeners.internal.bind",
            self.has_internal_listener()
                && is_open(internal.bind)
                && internal.tls.ca.is_none()
                && !self.security.allow_insecure_internal,
            "accepts connections from other machines without authenticating brokers; use a \
             loopback address, set listeners.internal.tls, or set \
             security.allow_insecure_internal = true if everyone in the network may act as a \
             broker",
        );
        found.add_if(
            "http.bind",
            self.http.bind.is_some_and(is_open) && !self.security.allow_insecure_http,
            "accepts connections from other machines, and the HTTP port has no authentication; \
             use a loopback address, or set security.allow_insecure_http = true if everyone in \
             the network may read metrics and the state of the cluster",
        );
    }

    fn check_kafka_address(&self, found: &mut InvalidValues) {
        let kafka = &self.listeners.kafka;
        found.add_if(
            "listeners.kafka.advertised",
            kafka.advertised.as_deref().is_some_and(|text| !is_host_port(text)),
            "must have the form host:port",
        );
        found.add_if(
            "listeners.kafka.advertised",
            kafka.bind.ip().is_unspecified() && kafka.advertised.is_none(),
            "must be set, because clients cannot connect to the wildcard address of \
             listeners.kafka.bind; set it to the host:port at which they reach this broker",
        );
    }

    fn check_kafka_tls_and_quic(&self, found: &mut InvalidValues) {
        let kafka = &self.listeners.kafka;
        let is_tls = kafka.tls.cert.is_some();
        found.add_if(
            "listeners.kafka.tls.key",
            is_tls != kafka.tls.key.is_some(),
            "must be set together with its certificate: set both listeners.kafka.tls.cert and \
             listeners.kafka.tls.key",
        );
        found.add_if(
            "listeners.kafka.quic",
            kafka.quic && !is_tls,
            "needs a certificate; set listeners.kafka.tls.cert and listeners.kafka.tls.key. \
             `varve security cert dev-ca` creates them for development",
        );
        found.add_if(
            "listeners.kafka.tls.client_ca",
            kafka.tls.client_ca.is_some() && !is_tls,
            "has no effect without listeners.kafka.tls.cert and listeners.kafka.tls.key; set \
             them too",
        );
        found.add_if(
            "listeners.kafka.tls.plaintext",
            kafka.tls.client_ca.is_some() && kafka.tls.plaintext,
            "accepts clients without a certificate, but listeners.kafka.tls.client_ca requires \
             one; set only one of the two",
        );
        found.add_if(
            "listeners.kafka.quic_streams_max",
            !(1..=10_000).contains(&kafka.quic_streams_max),
            "must be from 1 to 10000",
        );
    }

    fn check_internal_address(&self, found: &mut InvalidValues) {
        let internal = &self.listeners.internal;
        found.add_if(
            "listeners.internal.advertised",
            internal.advertised.as_deref().is_some_and(|text| !is_host_port(text)),
            "must have the form host:port",
        );
        found.add_if(
            "listeners.internal.advertised",
            internal.bind.ip().is_unspecified() && internal.advertised.is_none(),
            "must be set, because other brokers cannot connect to the wildcard address of \
             listeners.internal.bind; set it to the host:port at which they reach this broker",
        );
    }

    fn check_internal_tls_and_quic(&self, found: &mut InvalidValues) {
        let internal = &self.listeners.internal;
        let tls = &internal.tls;
        let files = [
            ("listeners.internal.tls.cert", tls.cert.is_some()),
            ("listeners.internal.tls.key", tls.key.is_some()),
            ("listeners.internal.tls.ca", tls.ca.is_some()),
        ];
        let is_any_set = files.iter().any(|(_, is_set)| *is_set);
        for (key, is_set) in files {
            found.add_if(
                key,
                is_any_set && !is_set,
                "is not set, but other keys of listeners.internal.tls are; set cert, key and ca \
                 together",
            );
        }
        found.add_if(
            "listeners.internal.quic",
            internal.quic && !is_any_set,
            "needs certificates; set cert, key and ca of listeners.internal.tls. `varve security \
             cert dev-ca` creates them for development",
        );
        found.add_if(
            "listeners.internal.tls.peer_name",
            PeerNames::parse(&tls.peer_name).is_none(),
            "must be a DNS name that contains {id} once, for example \
             \"broker-{id}.varve.internal\"",
        );
    }

    fn check_cluster(&self, found: &mut InvalidValues) {
        let voters_problem = Voter::problem(&self.cluster.voters);
        found.add_if(
            "cluster.voters",
            voters_problem.is_some(),
            voters_problem.unwrap_or_default(),
        );
        found.add_if(
            "cluster.id",
            self.cluster.id.as_deref().is_some_and(|id| ClusterId::parse(id).is_none()),
            "is not a cluster id; use the 22 characters that `varve cluster info` prints",
        );
        found.add_if("node.id", self.node.id < 0, "must not be negative");
    }

    fn check_threads_and_partitions(&self, found: &mut InvalidValues) {
        found.add_if("shards", self.shards > 256, "must be at most 256");
        found.add_if("workers", self.workers > 1024, "must be at most 1024");
        found.add_if(
            "num_partitions",
            !(1..=100_000).contains(&self.num_partitions),
            "must be from 1 to 100000",
        );
        found.add_if(
            "groups.offsets_partitions",
            !(1..=1_000).contains(&self.groups.offsets_partitions),
            "must be from 1 to 1000",
        );
        found.add_if(
            "transactions.state_partitions",
            !(1..=1_000).contains(&self.transactions.state_partitions),
            "must be from 1 to 1000",
        );
    }

    /// Checks the limits for memory, requests and connections.
    fn check_limits(&self, found: &mut InvalidValues) {
        found.add_if(
            "storage.compaction_bytes_max",
            self.storage.compaction_bytes_max.0 < 1 << 20,
            "must be at least 1MiB",
        );
        found.add_if(
            "limits.request_bytes_max",
            !(1_024..=1 << 30).contains(&self.limits.request_bytes_max.0),
            "must be from 1KiB to 1GiB",
        );
        found.add_if(
            "memory.request_bytes_max",
            self.memory.request_bytes_max < self.limits.request_bytes_max,
            format!(
                "must be at least limits.request_bytes_max ({})",
                self.limits.request_bytes_max
            ),
        );
        found.add_if(
            "limits.connections_max",
            self.limits.connections_max == 0,
            "must be at least 1",
        );
        found.add_if(
            "limits.connection_requests_max",
            self.limits.connection_requests_max == 0,
            "must be at least 1",
        );
    }

    /// Checks the sizes of journals and segments.
    fn check_storage(&self, found: &mut InvalidValues) {
        found.add_if(
            "storage.journal_bytes",
            self.storage.journal_bytes.0 < 1 << 20,
            "must be at least 1MiB",
        );
        found.add_if(
            "storage.journal_append_bytes_max",
            self.storage.journal_append_bytes_max.0 > self.storage.journal_bytes.0 / 4,
            "must be at most a quarter of storage.journal_bytes",
        );
        found.add_if(
            "topic_defaults.segment_bytes",
            !(14..=i32::MAX as u64).contains(&self.topic_defaults.segment_bytes.0),
            "must be from 14 to 2147483647 bytes",
        );
    }

    fn check_session_timeouts(&self, found: &mut InvalidValues) {
        found.add_if(
            "groups.session_timeout_min_ms",
            self.groups.session_timeout_min_ms > self.groups.session_timeout_max_ms,
            "must be at most groups.session_timeout_max_ms",
        );
    }

    fn check_log_output(&self, found: &mut InvalidValues) {
        found.add_if(
            "log.format",
            !["auto", "text", "json"].contains(&self.log.format.as_str()),
            "must be \"auto\", \"text\" or \"json\"",
        );
    }
}

/// The key and the error message of each invalid value, in the order of the checks.
#[derive(Default)]
struct InvalidValues(Vec<(&'static str, String)>);

impl InvalidValues {
    fn add_if(&mut self, key: &'static str, is_invalid: bool, message: impl Into<String>) {
        if is_invalid {
            self.0.push((key, message.into()));
        }
    }
}
