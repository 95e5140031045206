//! The error of the quorum's decoders.

use thiserror::Error;

/// Bytes that no version of this program writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("{0}")]
pub struct MalformedBytes(pub &'static str);

pub(super) const SHORT: MalformedBytes = MalformedBytes("the data is truncated");
