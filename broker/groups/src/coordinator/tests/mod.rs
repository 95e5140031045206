//! The runtime with a second state machine, a replicated counter: on a simulated disk that loses
//! power, and with real tasks, shards and metadata.

mod counter;
mod groups;
mod power_failure;
pub(super) mod running;
