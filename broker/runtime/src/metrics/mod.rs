//! The metrics that the broker counts.
//!
//! Updates only use atomics, so no request waits for a lock. (A partition looks up the metrics of
//! its topic once and keeps them.) Offsets, sizes and group states are not counted here. They are
//! read at each scrape: see [`Exposition`] and the `http` module.
//!
//! Metrics are outputs only. Clippy refuses a read, except in the functions that export them. State
//! on which the broker decides belongs to its owner, or to [`Vitals`](crate::vitals::Vitals).
#![expect(clippy::disallowed_methods, reason = "exports metrics")]

mod counter;
mod exposition;
mod gauge;
mod histogram;
mod process;
mod requests;
mod software;
mod topics;
mod transport_kind;
mod users;

#[cfg(test)]
mod tests;

use std::sync::Arc;

pub use counter::Counter;
use exposition::float;
pub use exposition::seconds;
pub use exposition::{Exposition, Kind};
pub use gauge::Gauge;
pub use histogram::{Durations, Histogram, SizeHistogram};
pub use requests::{Phase, RequestMetrics};
pub use software::{ClientSoftware, NamedConnection};
pub use topics::{TopicMetrics, TopicRegistry};
pub use transport_kind::TransportKind;
pub use users::{UserMetrics, UserRegistry};

/// Why the broker rejected or closed a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RejectReason {
    /// `limits.connections_max` is reached.
    ConnectionsMax,
    /// The frame size is above the limit, or negative.
    FrameSize,
    /// The bytes are not a valid request.
    Malformed,
    /// The TLS or QUIC handshake failed.
    Handshake,
    /// A request or a response made no progress for too long.
    Stalled,
    /// A request or a response was slow while others waited for memory.
    TooSlow,
    /// The client sent no request for too long.
    Idle,
    /// The login failed or took too long, or the session has ended.
    Authentication,
    /// The address or the user is far above a quota.
    Quota,
    /// The broker serves no clients, because its disk hangs or has failed.
    DiskFault,
}

impl RejectReason {
    const ALL: [(Self, &'static str); 10] = [
        (Self::ConnectionsMax, "connections_max"),
        (Self::FrameSize, "frame_size"),
        (Self::Malformed, "malformed"),
        (Self::Handshake, "handshake"),
        (Self::Stalled, "stalled"),
        (Self::TooSlow, "too_slow"),
        (Self::Idle, "idle"),
        (Self::Authentication, "authentication"),
        (Self::Quota, "quota"),
        (Self::DiskFault, "disk_fault"),
    ];
}

/// Connections and bytes of the listeners for clients, or of the one for brokers.
#[derive(Debug, Default)]
pub struct ConnectionMetrics {
    transports: [TransportMetrics; TransportKind::ALL.len()],
    /// The client software, as reported by the clients.
    pub software: ClientSoftware,
    rejected: [Counter; RejectReason::ALL.len()],
}

/// Connections and bytes of one transport.
#[derive(Debug, Default)]
pub struct TransportMetrics {
    /// Open connections. For QUIC, open streams.
    pub open: Gauge,
    /// Connections accepted since the start. For QUIC, streams.
    pub accepted: Counter,
    /// Bytes received from clients, after decryption.
    pub received_bytes: Counter,
    /// Bytes sent to clients, before encryption.
    pub sent_bytes: Counter,
}

impl ConnectionMetrics {
    #[must_use]
    pub fn of(&self, transport: TransportKind) -> &TransportMetrics {
        &self.transports[transport as usize]
    }

    /// The sum of a value over all transports.
    #[must_use]
    pub fn sum(&self, read: impl Fn(&TransportMetrics) -> u64) -> u64 {
        self.transports.iter().map(read).sum()
    }

    /// The number of connections that were rejected for a reason.
    #[must_use]
    pub fn rejections(&self, reason: RejectReason) -> u64 {
        self.rejected[reason as usize].value()
    }

    /// Counts a connection that the broker rejected or closed.
    pub fn rejected(&self, reason: RejectReason) {
        self.rejected[reason as usize].increment();
    }
}

/// Disk operations of the log shards.
#[derive(Debug, Default)]
pub struct StorageMetrics {
    /// The time to append the records of one produce request, or of one fetch response from a
    /// leader. It does not include the sync.
    pub append_duration: Histogram,
    /// The time of one group commit: the journal write and the syncs.
    pub fsync_duration: Histogram,
    /// The time to write and sync entries or a vote to the log of the metadata quorum.
    pub quorum_fsync_duration: Arc<Histogram>,
    /// The number of partitions that each group commit made durable, added up.
    pub committed_partitions: Counter,
    crc_failures: [Counter; CrcSource::ALL.len()],
    /// Logs whose unreadable ranges have all ended.
    pub logs_repaired: Counter,
    /// Truncations of records that were acknowledged with `acks=1`.
    pub acknowledged_removals: Counter,
    /// Produced batches that another broker has stored after this one passed them on.
    pub relayed_batches: Counter,
    /// Produced batches that were rejected because the disk was full.
    pub disk_full: Counter,
    /// The duration of the recovery at the start. Set when it is finished.
    pub recovery_ms: Gauge,
    /// Segments deleted by retention or DeleteRecords.
    pub segments_deleted: Counter,
    pub compaction_runs: Counter,
    /// Bytes that compaction has freed.
    pub compaction_bytes_reclaimed: Counter,
}

/// Where a wrong checksum was found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CrcSource {
    /// In a batch from a producer. The batch was rejected.
    Produce,
    /// In a batch from a leader. The batch was rejected.
    Replica,
    /// In a log on disk, at the start or during a read.
    Disk,
}

impl CrcSource {
    const ALL: [(Self, &'static str); 3] =
        [(Self::Produce, "produce"), (Self::Replica, "replica"), (Self::Disk, "disk")];
}

impl StorageMetrics {
    pub fn crc_failed(&self, source: CrcSource, count: u64) {
        self.crc_failures[source as usize].add(count);
    }
}

/// Counters of consumer groups.
#[derive(Debug, Default)]
pub struct GroupMetrics {
    /// Members removed because their session timed out.
    pub members_expired: Counter,
    pub offsets_committed: Counter,
    /// Committed offsets that have expired.
    pub offsets_expired: Counter,
    /// Records of share groups, in the partitions that this broker leads.
    pub records_delivered: Counter,
    pub records_redelivered: Counter,
    pub records_dropped: Counter,
    pub dead_letters: Counter,
    pub dead_letter_failures: Counter,
}

/// Counters of the transactions that this broker coordinates.
#[derive(Debug, Default)]
pub struct TransactionMetrics {
    pub committed: Counter,
    /// Aborted transactions, including those that timed out.
    pub aborted: Counter,
    /// Transactions that took longer than their timeout.
    pub timed_out: Counter,
}

/// Counters of replicas. See `metadata::replica_changes`.
#[derive(Debug, Default)]
pub struct ReplicaMetrics {
    /// Elections of a leader that has all committed records.
    pub elections: Counter,
    /// Unclean elections: the new leader may lack committed records.
    pub unclean_elections: Counter,
    /// Partitions that lost their leader without a replacement.
    pub leaders_lost: Counter,
    /// Expansions of in-sync replica sets.
    pub isr_expansions: Counter,
    /// Reductions of in-sync replica sets.
    pub isr_shrinks: Counter,
}

/// The health of the runtime that handles requests.
#[derive(Debug, Default)]
pub struct RuntimeMetrics {
    /// The longest time that the runtime was blocked, in milliseconds.
    pub stall_ms_max: Gauge,
    /// 1 if the last reload of the configuration failed.
    pub config_reload_failed: Gauge,
}

/// All counted metrics of a broker.
#[derive(Debug, Default)]
pub struct Metrics {
    pub requests: RequestMetrics,
    /// The listeners for clients.
    pub connections: Arc<ConnectionMetrics>,
    /// The listener for other brokers.
    pub peer_connections: Arc<ConnectionMetrics>,
    /// Records and bytes by topic.
    pub topics: TopicRegistry,
    pub storage: StorageMetrics,
    pub groups: GroupMetrics,
    pub transactions: TransactionMetrics,
    pub replicas: ReplicaMetrics,
    pub runtime: RuntimeMetrics,
}

impl Metrics {
    /// Creates the metrics. All values are zero.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Writes all counted metrics.
    pub fn write(&self, out: &mut Exposition) {
        out.family("varve_build_info", Kind::Gauge, "Version and revision of the broker.");
        let version = env!("CARGO_PKG_VERSION");
        let revision = option_env!("VARVE_REVISION").unwrap_or("unknown");
        out.sample("varve_build_info", &[("version", version), ("revision", revision)], 1.0);
        process::write(out);
        self.requests.write(out);
        self.write_connections(out);
        self.topics.write(out);
        self.write_storage(out);
        self.write_groups(out);
        self.write_transactions(out);
        self.write_replicas(out);
        out.one(
            "varve_config_last_reload_successful",
            Kind::Gauge,
            "1 if the last configuration reload was successful.",
            float(1 - self.runtime.config_reload_failed.value().min(1)),
        );
        out.one(
            "varve_runtime_stall_seconds",
            Kind::Gauge,
            "Longest time for which the request runtime was blocked.",
            seconds(self.runtime.stall_ms_max.value()),
        );
    }

    fn write_connections(&self, out: &mut Exposition) {
        let listener = &self.connections;
        type Read = fn(&TransportMetrics) -> u64;
        let rows: [(&str, Kind, &str, Read); 4] = [
            (
                "varve_connections",
                Kind::Gauge,
                "Open connections; with QUIC, open streams.",
                |counts| counts.open.value(),
            ),
            (
                "varve_connections_accepted_total",
                Kind::Counter,
                "Accepted connections; with QUIC, accepted streams.",
                |counts| counts.accepted.value(),
            ),
            (
                "varve_network_receive_bytes_total",
                Kind::Counter,
                "Bytes received from clients, after decryption.",
                |counts| counts.received_bytes.value(),
            ),
            (
                "varve_network_transmit_bytes_total",
                Kind::Counter,
                "Bytes sent to clients, before encryption.",
                |counts| counts.sent_bytes.value(),
            ),
        ];
        for (name, kind, help, read) in rows {
            out.family(name, kind, help);
            for transport in TransportKind::ALL {
                let labels = [("listener", "kafka"), ("transport", transport.name())];
                out.count(name, &labels, read(listener.of(transport)));
            }
        }
        let name = "varve_connections_rejected_total";
        out.family(
            name,
            Kind::Counter,
            "Connections that the broker rejected or closed, by reason.",
        );
        for (reason, label) in RejectReason::ALL {
            let count = listener.rejections(reason) + self.peer_connections.rejections(reason);
            out.count(name, &[("reason", label)], count);
        }
        listener.software.write(out);
    }

    fn write_storage(&self, out: &mut Exposition) {
        let storage = &self.storage;
        let name = "varve_log_append_duration_seconds";
        out.family(
            name,
            Kind::Histogram,
            "Time to append the records of one request, without the sync.",
        );
        storage.append_duration.write(out, name, &[]);
        let name = "varve_fsync_duration_seconds";
        let help = "Time to write and sync one group commit of the logs, or one write of the \
                    metadata log.";
        out.family(name, Kind::Histogram, help);
        storage.fsync_duration.write(out, name, &[("file", "log")]);
        storage.quorum_fsync_duration.write(out, name, &[("file", "raft")]);
        let name = "varve_crc_failures_total";
        out.family(name, Kind::Counter, "Checksum mismatches, by where they were found.");
        for (source, label) in CrcSource::ALL {
            let count = storage.crc_failures[source as usize].value();
            out.count(name, &[("source", label)], count);
        }
        let rows = [
            (
                "varve_synced_partitions_total",
                "Partitions synced by group commits.",
                storage.committed_partitions.value(),
            ),
            (
                "varve_logs_repaired_total",
                "Logs whose unreadable ranges were repaired from another replica, or removed.",
                storage.logs_repaired.value(),
            ),
            (
                "varve_acknowledged_removals_total",
                "Times that this broker has removed records which it had acknowledged with acks=1, unless it has restarted in between.",
                storage.acknowledged_removals.value(),
            ),
            (
                "varve_relayed_batches_total",
                "Produced batches that this broker has passed on to their leader.",
                storage.relayed_batches.value(),
            ),
            (
                "varve_disk_full_total",
                "Produce requests rejected because the disk has too little space.",
                storage.disk_full.value(),
            ),
            (
                "varve_segments_deleted_total",
                "Segments deleted by retention or DeleteRecords.",
                storage.segments_deleted.value(),
            ),
            ("varve_compaction_runs_total", "Compaction runs.", storage.compaction_runs.value()),
            (
                "varve_compaction_bytes_reclaimed_total",
                "Bytes freed by compaction.",
                storage.compaction_bytes_reclaimed.value(),
            ),
        ];
        for (name, help, value) in rows {
            out.one(name, Kind::Counter, help, float(value));
        }
        out.one(
            "varve_log_recovery_seconds",
            Kind::Gauge,
            "Duration of log recovery at the last start.",
            seconds(storage.recovery_ms.value()),
        );
    }

    fn write_replicas(&self, out: &mut Exposition) {
        let replicas = &self.replicas;
        let name = "varve_isr_changes_total";
        out.family(
            name,
            Kind::Counter,
            "ISR changes of partitions with their leader on this broker.",
        );
        out.count(name, &[("kind", "shrink")], replicas.isr_shrinks.value());
        out.count(name, &[("kind", "expand")], replicas.isr_expansions.value());
        let name = "varve_leader_elections_total";
        out.family(
            name,
            Kind::Counter,
            "Leader elections of partitions, counted by the controller.",
        );
        out.count(name, &[("kind", "clean")], replicas.elections.value());
        out.count(name, &[("kind", "unclean")], replicas.unclean_elections.value());
        out.count(name, &[("kind", "none_eligible")], replicas.leaders_lost.value());
    }

    fn write_groups(&self, out: &mut Exposition) {
        let groups = &self.groups;
        let rows = [
            (
                "varve_group_members_expired_total",
                "Group members removed after a timeout.",
                groups.members_expired.value(),
            ),
            (
                "varve_share_records_delivered_total",
                "Records that members of share groups have acquired.",
                groups.records_delivered.value(),
            ),
            (
                "varve_share_records_redelivered_total",
                "Those of them that had been delivered before.",
                groups.records_redelivered.value(),
            ),
            (
                "varve_share_records_dropped_total",
                "Records that were rejected or have reached the delivery limit in groups without a dead-letter topic.",
                groups.records_dropped.value(),
            ),
            (
                "varve_share_dead_letters_total",
                "Records of share groups that were written to dead-letter topics.",
                groups.dead_letters.value(),
            ),
            (
                "varve_share_dead_letter_failures_total",
                "Failed writes to dead-letter topics. Their records wait.",
                groups.dead_letter_failures.value(),
            ),
            (
                "varve_group_offsets_committed_total",
                "Committed offsets.",
                groups.offsets_committed.value(),
            ),
            (
                "varve_group_offsets_expired_total",
                "Committed offsets deleted after the retention time.",
                groups.offsets_expired.value(),
            ),
        ];
        for (name, help, value) in rows {
            out.one(name, Kind::Counter, help, float(value));
        }
    }

    fn write_transactions(&self, out: &mut Exposition) {
        let transactions = &self.transactions;
        let name = "varve_transactions_total";
        out.family(name, Kind::Counter, "Completed transactions, by outcome.");
        out.count(name, &[("outcome", "committed")], transactions.committed.value());
        out.count(name, &[("outcome", "aborted")], transactions.aborted.value());
        out.one(
            "varve_transactions_timed_out_total",
            Kind::Counter,
            "Transactions that the coordinator aborted after their timeout.",
            float(transactions.timed_out.value()),
        );
    }
}
