//! Runs the state machine of transactions, and sends their markers. [`TransactionCoordinator`] gives
//! request handlers access to it.

mod kind;
mod markers;
mod service;

pub use markers::MarkerSender;
pub use service::TransactionCoordinator;
pub use varve_coordinator::transactions::*;
