//! Why a broker cannot start.

use std::net::SocketAddr;

use thiserror::Error;
use varve_cluster::metadata_log::{OpenError, ReconcileError};
use varve_config::MissingFile;
use varve_controller::ChangeError;
use varve_metadata::topic_config::IgnoredSetting;
use varve_net::listener;
use varve_partition::shard::ShardError;
use varve_storage::{DataDirError, EntryLogError};

/// Why a broker cannot start.
#[derive(Debug, Error)]
pub enum StartError {
    /// The data directory cannot be used.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// The broker cannot listen on an address.
    #[error("failed to listen on {address} ({key}): {source}")]
    Bind {
        /// The configuration key of the address.
        key: String,
        address: SocketAddr,
        source: std::io::Error,
    },
    /// A key, a certificate or a password is not at its path.
    #[error(transparent)]
    MissingFile(#[from] MissingFile),
    /// The certificates of a listener cannot be used.
    #[error("{section}.tls: {source}")]
    Tls { section: String, source: Box<listener::TlsError> },
    /// A key in the section `security` is invalid, or its file.
    #[error("security.{key}: {problem}")]
    Security { key: &'static str, problem: String },
    /// The QUIC port of a listener cannot be opened.
    #[error("{listener}.quic: {source}")]
    Quic {
        /// The configuration section of the listener.
        listener: String,
        source: Box<listener::QuicError>,
    },
    /// The metadata log cannot be opened.
    #[error(transparent)]
    Metadata(#[from] OpenError),
    /// The broker cannot be registered in the metadata.
    #[error(transparent)]
    Register(#[from] ChangeError),
    /// The broker cannot join the cluster.
    #[error(transparent)]
    Join(#[from] JoinError),
    /// Kafka would apply this setting, and keep more than the cluster does.
    #[error(
        "failed to apply {}={}: the cluster keeps the value {} that it was created or restored with",
        .0.name,
        .0.file.as_deref().unwrap_or("auto"),
        .0.cluster.as_deref().unwrap_or("auto")
    )]
    IgnoredRetention(IgnoredSetting),
    /// The logs cannot be opened.
    #[error(transparent)]
    Shards(#[from] ShardError),
    /// The metadata and the logs on disk contradict each other.
    #[error(transparent)]
    Reconcile(#[from] ReconcileError),
    /// The system cannot start another thread or runtime.
    #[error("failed to start a thread: {0}")]
    Thread(#[from] std::io::Error),
}

impl StartError {
    /// Whether files in the data directory may be damaged or missing.
    #[must_use]
    pub fn is_storage_fault(&self) -> bool {
        use OpenError::{Log, NeedsMigration, Newer, NotAlone, OtherBroker, OtherCluster};
        use varve_storage::OpenError::{DirectoryFailed, Io};
        match self {
            Self::Metadata(
                OtherBroker { .. }
                | OtherCluster { .. }
                | NotAlone { .. }
                | NeedsMigration(_)
                | Newer(_)
                | Log(EntryLogError::Version { .. }),
            ) => false,
            Self::Metadata(_) | Self::Reconcile(_) => true,
            _ => matches!(self, Self::Shards(ShardError::Open(Io { .. } | DirectoryFailed(_)))),
        }
    }
}

/// Why a broker could not join its cluster.
#[derive(Debug, Error)]
pub enum JoinError {
    /// The controller rejected it.
    #[error("the cluster rejected this broker: {0}")]
    Rejected(String),
}
