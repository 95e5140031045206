//! Measures what clients cost the brokers: idle connections, consumer groups, and the members of
//! one group. The cost of a cluster should follow its traffic, not the number of its clients. Each
//! measurement has its own cluster of three brokers.
//!
//! Before the clients start, the same cluster is measured without them. The difference is the cost
//! of the clients. All clients of a measurement share one thread, so they use at most one core.

mod client_thread;
mod connections;
mod consumers;
mod cost;
mod groups;
mod measurement;
mod producer;

pub use connections::idle_connections;
pub use cost::{Acknowledgements, Cost, Growth, IdleUsage};
pub use groups::{consumer_groups, group_members};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

const BROKERS: usize = 3;

/// Raises the soft limit of open files to the hard limit. Brokers that start later inherit it.
///
/// # Errors
/// A message if the limit is then still below `wanted`.
pub fn raise_open_file_limit(wanted: u64) -> Result<(), String> {
    let maximum = getrlimit(Resource::Nofile).maximum;
    // The limit that is in effect afterwards shows whether this was successful.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    match getrlimit(Resource::Nofile).current {
        Some(allowed) if allowed < wanted => Err(format!(
            "the open file limit is {allowed}, but these clients need {wanted}; raise the hard \
             limit (ulimit -Hn) or use fewer clients"
        )),
        _ => Ok(()),
    }
}
