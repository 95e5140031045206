//! A producer, consumer and admin client for varve and any broker that speaks Kafka's protocol.
//!
//! Pure Rust on tokio. Works with varve, Apache Kafka (2.1 and later) and brokers compatible with
//! it.
//!
//! This example sends a record, and reads it as a member of the consumer group `billing`. Its lines
//! belong in an async function that returns `Result<(), Box<dyn std::error::Error>>`:
//!
//! ```no_run
//! use std::time::Duration;
//! use varve_client::{Client, CommitPolicy, OffsetReset, ProducerRecord};
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let client = Client::connect("localhost:9092").await?;
//!
//! let producer = client.producer().linger(Duration::from_millis(5)).build().await?;
//! let written = producer.send(ProducerRecord::new("orders", "hello").key("user-1")).await?;
//! println!("{}@{}", written.partition, written.offset);
//! producer.close().await?;
//!
//! let mut consumer = client
//!     .consumer("billing")
//!     .subscribe(["orders"])
//!     .auto_offset_reset(OffsetReset::Earliest)
//!     .commit(CommitPolicy::Marked { every: Duration::from_secs(5) })
//!     .build()
//!     .await?;
//! while let Some(record) = consumer.recv().await? {
//!     println!("{:?}", record.value_str());
//!     consumer.mark(&record);
//! }
//! consumer.close().await?;
//! # Ok(())
//! # }
//! ```
//!
//! # Producing
//! A [`Producer`] sends records in batches. It is idempotent by default: retries neither duplicate
//! nor reorder records.
//!
//! - [`Producer::send`] waits for the acknowledgement.
//! - [`Producer::enqueue`] waits only while the buffer is full. To send many records, use this.
//! - [`Producer::try_enqueue`] never waits.
//!
//! After an error, [`ProduceError::possibly_written`] returns whether sending the record again may
//! duplicate it.
//!
//! # Consuming
//! A [`Consumer`] shares the partitions of its topics with the other members of its group, which
//! may also be Java clients. Call [`Consumer::mark`] for each record that you have processed, in any
//! order. The consumer commits the offsets up to the first record that is not marked, so each record
//! is processed at least once. [`CommitPolicy`] has the alternatives.
//!
//! [`Consumer::run`] processes many records at the same time. [`Consumer::events`] reports
//! rebalances and retries. A consumer is also a [`Stream`](futures_core::Stream).
//!
//! # Transactions
//! The records of a [`Transaction`] become visible together, or not at all. The producer needs a
//! [transactional ID](ProducerBuilder::transactional_id):
//!
//! ```
//! # use varve_client::{Client, ProducerRecord};
//! # async fn pay(client: Client) -> Result<(), Box<dyn std::error::Error>> {
//! let producer = client.producer().transactional_id("payments-1").build().await?;
//! let txn = producer.begin().await?;
//! txn.send(ProducerRecord::new("payments", "20 EUR")).await?;
//! txn.send(ProducerRecord::new("balances", "-20 EUR")).await?;
//! txn.commit().await?;
//! # Ok(())
//! # }
//! ```
//!
//! Consumers need [`IsolationLevel::ReadCommitted`], or they also receive the records of open and
//! aborted transactions. [`Client::exactly_once`] reads records, and writes the results and the
//! consumer's offsets in the same transaction.
//!
//! # Administration
//! [`Client::admin`] returns an [`Admin`], which manages topics, configurations, groups, offsets,
//! users, ACLs and quotas.
//!
//! # Configuration
//! Builders have a method for each setting, and `property("linger.ms", "5")` accepts Kafka's names.
//! [`ClientConfig`], [`ProducerConfig`] and [`ConsumerConfig`] can be read from Kafka's
//! `.properties` files, and with serde.
//!
//! # Transports
//! `Client::connect("tls://host:9093")` and `Client::connect("quic://host:9092")` verify brokers
//! with the CAs of the system, or with those of [`ClientBuilder::ca_file`]. If brokers require a
//! client certificate, set it with [`ClientBuilder::client_certificate`]. With QUIC, the client has
//! one connection to each broker, on which each producer and consumer has its own streams.
//!
//! [`ClientBuilder::dial_with`] connects over any other transport that provides byte streams.
//!
//! # Logins
//! [`ClientBuilder::login`] sets a user and a password, and [`ClientBuilder::tokens_from`] a source of tokens.
//! [`SaslConfig`] has all settings. The client renews its sessions inside their connections (KIP-368).
//! Wrong credentials are not retried: they end producers and consumers with
//! [`ConnectError::Authentication`]. Without TLS, PLAIN and OAUTHBEARER log in only on this machine,
//! unless you call [`ClientBuilder::allow_plaintext_login`].
//!
//! # Testing
//! The crate `varve-test` runs a cluster in memory with virtual time, for tests of applications
//! that use this client. It simulates crashes, power failures and network partitions. The same seed
//! gives the same run. See its example `testing`.
//!
//! # Cargo features
//! | feature | adds |
//! |---|---|
//! | `tls` (default) | TLS over TCP |
//! | `oidc` (default) | tokens from the token endpoint of an OpenID provider, and `tls` |
//! | `quic` | QUIC, and `tls` |
//! | `blocking` | the module `blocking`, for programs without an async runtime |
//! | `json` | `ProducerRecord::json` and `ConsumerRecord::json` |
//! | `metrics` | export of the statistics of producers and consumers through the `metrics` crate |
//! | `opentelemetry` | trace contexts in headers: `ProducerRecord` is an `Injector`, `ConsumerRecord` an `Extractor` |
//! | `simulation` | producer and consumer without their IO, for simulators |
#![forbid(unsafe_code)]
#![warn(missing_docs)]
#![allow(
    clippy::needless_update,
    reason = "messages gain fields with Kafka's versions; what this client does not set keeps its default"
)]

mod admin;
#[cfg(feature = "blocking")]
pub mod blocking;
mod client;
mod clock;
mod config;
mod consumer;
mod error;
mod exactly_once;
#[cfg(feature = "metrics")]
mod metrics;
mod murmur2;
mod net;
mod producer;
mod raw;
mod record;
mod spawn;
mod stats;
#[cfg(feature = "opentelemetry")]
mod trace_context;
mod watch;

pub use admin::{
    Admin, BackupSource, BrokerDescription, ClusterDescription, ClusterEvent, CommittedOffset,
    ConfigChange, ConfigEntry, ConfigOperation, ConfigResource, ConfigSource, ConfigSynonym,
    ConfigType, CreatedTopic, ElectionType, GroupDescription, GroupListing, ListedOffset,
    LogDirDescription, LogDirPartition, MemberDescription, NewPartitions, NewTopic, OffsetSpec,
    PartitionDescription, PerSubject, PlacementChange, PlacementPlan, PlannedMove,
    ProducerDescription, PurgeState, PurgeTarget, QuorumDescription, QuorumMember, Quota,
    Reassignment, RestoreOptions, SecurityDescription, ShareOffset, TopicDescription, TopicListing,
    TransactionDescription, TransactionListing, Undo, UndoOutcome, UnusedFilter, UnusedKind,
    UnusedListing, UserDescription,
};
pub use client::{Client, ClientBuilder};
pub use config::{
    AssignmentStrategy, ClientConfig, CommitPolicy, ConfigError, ConsumerConfig, GroupProtocol,
    IsolationLevel, OffsetReset, Partitioner, ProducerConfig, SaslConfig, SaslMechanism, TlsConfig,
    Transport,
};
pub use consumer::{
    Acknowledgement, CommitReport, Concurrency, Consumer, ConsumerBuilder, ConsumerHandle, Event,
    Events, RecordPage, RunError, ShareConsumer, ShareConsumerBuilder, ShareRecord,
};
pub use error::{
    AcknowledgeError, AdminError, CommitError, ConnectError, ConnectHint, ConsumeError,
    ErrorContext, FaultyBroker, FenceReason, ProduceError, RequestError, TransactionError,
    TryEnqueueError,
};
pub use exactly_once::{ExactlyOnce, ExactlyOnceError};
pub use net::{Dial, Dialing, Stream, Token};
pub use producer::{Delivery, Producer, ProducerBuilder, Reservation, Transaction};
pub use raw::BrokerConnection;
pub use record::{
    ConsumerRecord, PartitionBounds, ProducerRecord, RecordMetadata, Topic, TopicPartition,
};
pub use stats::{ConsumerStats, ProducerStats};
pub use varve_protocol::codec::{Secret, Text};
pub use varve_protocol::messages::commit_remote_logs::{RemoteKind, RemoteLog};
pub use varve_protocol::messages::count_unread::Unread;
pub use varve_protocol::messages::describe_activity as activity;
pub use varve_protocol::messages::describe_events::{DescribedOperation, Subject, Transition};
pub use varve_protocol::messages::describe_lag::{
    GroupLag, LagSample, PartitionLag, RebalanceCause, RebalanceCount, TopicLag,
};
pub use varve_protocol::messages::describe_security::{
    AclMode, AuditOutcome, DeniedAccess, DescribedDenial, RoleMember,
};
pub use varve_protocol::messages::describe_tiering::{
    DescribeTieringResponse as TieringDescription, LocalReplica, UnreadableLog,
};
pub use varve_protocol::messages::manage_backups as backups;
pub use varve_protocol::messages::manage_dead_letters::DeadLetterRange;
pub use varve_protocol::messages::purge::PurgeRemains;
pub use varve_protocol::messages::{describe_mirrors, manage_mirrors};
pub use varve_protocol::records::{Attributes, Compression, Header, TimestampType};
pub use varve_protocol::vocabulary::{Acks, TopicId};
pub use varve_protocol::{ErrorCode, acl, condition, history, mirror, quota};
