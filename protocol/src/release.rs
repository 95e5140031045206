//! Releases of varve, and the cluster versions that they support (KIP-584, KIP-778).
//!
//! The cluster version decides which records and file formats brokers write. It rises only when an
//! operator finalizes an upgrade. Until then, every broker can go back to its previous release.

use std::fmt;

use thiserror::Error;

/// A version of everything that a cluster stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClusterVersion(pub i16);

impl ClusterVersion {
    /// Every release runs with all versions from this one on. The data of lower versions needs
    /// `varve storage migrate`.
    pub const FIRST: Self = Self(9);
    /// Adds mirror topics.
    pub const MIRRORS: Self = Self(10);
    /// Adds the dead letters that share groups keep, and the names `share.release.backoff.*`.
    pub const DEAD_LETTERS: Self = Self(11);
    /// Adds the events of changes that happen outside the metadata.
    pub const ADMIN_EVENTS: Self = Self(11);
    /// Every controller renews the mark in its bucket, and every broker knows `retention.paused`.
    pub const SAFE_RESTORES: Self = Self(11);
    /// The highest version that this build supports.
    pub const NEWEST: Self = Self::DEAD_LETTERS;
    /// Its name among Kafka's features.
    pub const FEATURE: &str = "cluster.version";

    /// Checks that a release supports this version.
    ///
    /// # Errors
    /// [`NewerVersion`] if it is above `newest`.
    pub fn check(self, newest: Self) -> Result<(), NewerVersion> {
        if self > newest { Err(NewerVersion { found: self, newest }) } else { Ok(()) }
    }
}

impl Default for ClusterVersion {
    fn default() -> Self {
        Self::FIRST
    }
}

impl fmt::Display for ClusterVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The software that a broker runs. The default is this build.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Release {
    /// Such as "0.1.0".
    pub name: String,
    /// The highest cluster version that it supports.
    pub newest_version: ClusterVersion,
}

impl Default for Release {
    fn default() -> Self {
        Self { name: env!("CARGO_PKG_VERSION").to_owned(), newest_version: ClusterVersion::NEWEST }
    }
}

/// A broker's release is too old for its cluster or its data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error(
    "an upgrade to cluster version {found} was finalized or has reached this broker, but this \
     release of varve supports only versions up to {newest}; keep the data directory, and start the \
     newer release"
)]
pub struct NewerVersion {
    /// The version of the cluster or the data.
    pub found: ClusterVersion,
    /// The highest version that the release supports.
    pub newest: ClusterVersion,
}
