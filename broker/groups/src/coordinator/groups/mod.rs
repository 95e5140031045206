//! Runs the state machine of consumer groups. [`GroupCoordinator`] gives request handlers access to
//! it.

mod kind;
mod service;

pub use service::GroupCoordinator;
pub use varve_coordinator::groups::*;
