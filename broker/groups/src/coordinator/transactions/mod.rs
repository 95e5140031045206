//! Runs the state machine of transactions, and sends their markers. [`TransactionCoordinator`] gives
//! request handlers access to it.

mod kind;
pub mod marker_writer;
mod markers;
mod service;
pub mod verified_partitions;

pub use markers::MarkerSender;
pub use service::TransactionCoordinator;
pub use varve_coordinator::transactions::*;
