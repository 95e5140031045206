//! Errors: one enum for each operation. Messages state what failed, why, and what to do. All have
//! `code()`, `is_retriable()`, `is_fatal()` and `possibly_written()`.

mod acknowledge;
mod admin;
mod commit;
mod connect;
mod consume;
mod context;
mod hint;
mod produce;
mod transaction;

pub use acknowledge::AcknowledgeError;
pub use admin::AdminError;
pub use commit::CommitError;
pub use connect::{ConnectError, FaultyBroker, RequestError};
pub use consume::{ConsumeError, FenceReason};
pub use context::ErrorContext;
pub use hint::ConnectHint;
pub use produce::{ProduceError, TryEnqueueError};
pub use transaction::TransactionError;
