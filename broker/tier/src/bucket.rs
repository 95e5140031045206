//! The operations that varve needs from object storage.

use std::fmt::Debug;
use std::ops::Range;
use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;

/// No larger object is written, and no more is read at once. It limits the memory for an object that varve has not written.
pub(crate) const OBJECT_BYTES_MAX: u64 = 256 << 20;

pub type BucketFuture<'a, T> = Pin<Box<dyn Future<Output = Result<T, BucketError>> + Send + 'a>>;

/// A bucket, below a prefix. Paths have no leading slash. No method retries, and after an error a write may
/// still take effect, at any later time.
pub trait Bucket: Debug + Send + Sync {
    /// Stores the parts as one object. It is durable on return.
    fn put<'a>(&'a self, path: &'a str, parts: Vec<Bytes>, mode: PutMode) -> BucketFuture<'a, ()>;

    /// Reads a range of an object, or all of it. What a range has beyond the end of the object is left out.
    fn get<'a>(&'a self, path: &'a str, range: Option<Range<u64>>) -> BucketFuture<'a, Bytes>;

    /// The names of the objects and directories directly below a directory.
    fn list<'a>(&'a self, directory: &'a str) -> BucketFuture<'a, Vec<String>>;

    /// A missing object is not an error.
    fn delete<'a>(&'a self, path: &'a str) -> BucketFuture<'a, ()>;

    /// Deletes what interrupted writes have left in a directory. A running write may fail because of it.
    fn delete_unfinished<'a>(&'a self, _directory: &'a str) -> BucketFuture<'a, ()> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// The time that the store may demand between two writes of one name.
    fn write_interval(&self) -> Duration {
        Duration::ZERO
    }

    /// Whether a response to a deletion has shown that the store keeps deleted objects.
    fn keeps_deleted(&self) -> bool {
        false
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PutMode {
    /// For names that no other attempt uses.
    Overwrite,
    /// Fails with [`BucketError::Exists`] if the name is taken (`If-None-Match: *`).
    Create,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BucketError {
    #[error("the object does not exist")]
    NotFound,
    #[error("the object already exists")]
    Exists,
    #[error("the request timed out")]
    TimedOut,
    #[error("the object is too large: {0} bytes, and the limit is {OBJECT_BYTES_MAX}")]
    TooLarge(u64),
    /// The store asks for fewer requests.
    #[error("{0}")]
    Throttled(String),
    /// The store is unreachable, or has an error of its own.
    #[error("{0}")]
    Failed(String),
    /// A repetition would fail too, for example without the rights for the request.
    #[error("{0}")]
    Denied(String),
}
