//! Runs the state machine of consumer groups. [`GroupCoordinator`] gives request handlers access to
//! it.

mod batch_times;
mod kind;
mod service;

pub use service::{GroupCoordinator, GroupSnapshot, OffsetSnapshot};
pub use varve_coordinator::groups::*;
