//! Why a registry cannot be used, and why a record is not decoded.

use std::fmt::Display;
use std::io;
use std::path::PathBuf;

use varve_config::MissingFile;
use varve_net::listener::TlsError;

use crate::limits::{REFERENCES_MAX, SEPARATORS_MAX};
use crate::schema::SchemaId;

/// The errors of the libraries can quote their whole input.
const REASON_CHARACTERS_MAX: usize = 300;

/// The settings of a registry are invalid.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error(
        "the URL of the schema registry must have the form http://HOST:PORT or https://HOST:PORT, \
         without a user or a password"
    )]
    Url,
    #[error("the schema registry needs both a user and a password file, or neither")]
    IncompleteLogin,
    #[error(
        "the password of the schema registry would cross the network without TLS; use a URL with \
         https://"
    )]
    ExposedPassword,
    #[error(transparent)]
    MissingFile(#[from] MissingFile),
    #[error("failed to read the password of the schema registry from {path}: {source}")]
    Password { path: PathBuf, source: io::Error },
    #[error("failed to read the CAs of the schema registry: {0}")]
    Ca(TlsError),
}

/// A key or a value starts with the ID of a schema, but is not decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    #[error("schema {0} needs a schema registry, and none is configured")]
    NoRegistry(SchemaId),
    /// A later attempt may succeed.
    #[error("failed to fetch schema {id} from the registry: {reason}")]
    Unavailable { id: SchemaId, reason: String },
    #[error("the registry has no schema {0}")]
    Unknown(SchemaId),
    #[error("schema {0} belongs to no topic that you may read")]
    Denied(SchemaId),
    #[error("failed to use schema {id}: {source}")]
    Schema { id: SchemaId, source: Invalid },
    #[error("failed to decode the data with schema {id}: {source}")]
    Record { id: SchemaId, source: Invalid },
}

/// What is wrong with a schema, or with the data of a record.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Invalid {
    #[error("it is nested deeper than {depth_max} levels")]
    TooDeep { depth_max: usize },
    #[error("it needs more than {} MiB", bytes_max >> 20)]
    TooLarge { bytes_max: usize },
    #[error("it has more than {REFERENCES_MAX} references")]
    TooManyReferences,
    #[error("it has more than {SEPARATORS_MAX} separators and opening brackets")]
    TooManySeparators,
    #[error("its references form a cycle")]
    Cycle,
    #[error("{0}")]
    Malformed(String),
}

impl Invalid {
    pub(crate) fn malformed(reason: impl Display) -> Self {
        Self::Malformed(reason.to_string().chars().take(REASON_CHARACTERS_MAX).collect())
    }
}
