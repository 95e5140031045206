//! Everything that a broker gets from outside: clocks, randomness, tasks, connections and the disk.
//!
//! All of it comes from one [`Environment`]. That is the operating system, unless a simulator has
//! [entered](enter) another one. Timers are tokio's in both cases, and a simulator pauses tokio's
//! clock.
//!
//! The crate also has what all parts of a broker share: [`vitals`], [`metrics`] and the budgets
//! for [`memory`].
#![forbid(unsafe_code)]

pub mod clock;
mod current;
mod environment;
pub mod fair_semaphore;
pub mod log_rate_limit;
pub mod memory;
pub mod metrics;
mod os;
pub mod random;
pub mod spawn;
pub mod token_bucket;
pub mod turns;
pub mod vitals;

pub use current::{enter, with_environment};
pub use environment::{
    Acceptor, BoxFuture, Environment, Executor, Job, Resources, Signal, Socket, Stream, ThreadKind,
    Throttling,
};
pub use os::cgroup::available_memory;
pub use os::{set_client_keepalive, set_keepalive};
