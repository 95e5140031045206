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

use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::Failure;
use cost::Cost;

/// The first measurement of each part has this fraction of the clients.
const FRACTION: u32 = 5;
/// With fewer clients, the first measurement would have a group with one member, which cannot
/// close.
const COUNT_MIN: u32 = 10;
/// The maximum number of connections of one consumer: its own and shared ones to each broker.
const CONSUMER_CONNECTIONS_MAX: u32 = 10;
/// Open files of this process that are no connections of the measured clients.
const OTHER_OPEN_FILES: u32 = 200;

/// Measures what clients cost three brokers, and fails if a cost grows faster than their number.
///
/// Each part runs with a fifth of the clients and then with all of them. A count of 0 skips a part.
#[derive(clap::Args)]
pub struct Options {
    /// Connections of idle consumers.
    #[arg(long, default_value_t = 5_000, value_parser = parse_count)]
    connections: u32,
    /// Consumer groups with one member.
    #[arg(long, default_value_t = 1_000, value_parser = parse_count)]
    groups: u32,
    /// Members of one group.
    #[arg(long, default_value_t = 1_000, value_parser = parse_count)]
    members: u32,
    /// The length of each idle period.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..))]
    idle_seconds: u64,
    /// The folder of the brokers; by default a temporary one.
    #[arg(long)]
    folder: Option<PathBuf>,
}

/// Measures a number of clients on a new cluster in a folder, with idle periods of some length.
type Part = fn(&Path, u32, Duration) -> Cost;

pub fn run(options: &Options) -> Result<(), Failure> {
    let Options { connections, groups, members, idle_seconds, .. } = *options;
    let temporary = tempfile::tempdir()?;
    let folder = options.folder.as_deref().unwrap_or(temporary.path());
    let consumer_connections = groups.max(members).saturating_mul(CONSUMER_CONNECTIONS_MAX);
    let open_files = connections.max(consumer_connections).saturating_add(OTHER_OPEN_FILES);
    raise_open_file_limit(open_files.into())?;
    let parts: [(&str, u32, Part); 3] = [
        ("connections", connections, connections::idle_connections),
        ("groups", groups, groups::consumer_groups),
        ("members", members, groups::group_members),
    ];
    let mut is_linear = true;
    for (name, count, part) in parts.into_iter().filter(|(_, count, _)| *count > 0) {
        let [fewer, all] = [count / FRACTION, count].map(|count| {
            println!("{count} {name}");
            let folder = folder.join(format!("{name}-{count}"));
            let cost = part(&folder, count, Duration::from_secs(idle_seconds));
            println!("{cost}");
            cost
        });
        println!("cost of each, with {} and with {} {name}", fewer.count, all.count);
        for growth in all.growth_from(&fewer) {
            let (with_fewer, with_more) = (growth.with_fewer, growth.with_more);
            let remark = if growth.is_linear { "" } else { "  GROWS FASTER THAN LINEAR" };
            println!("  {}: {with_fewer:.1}, {with_more:.1}{remark}", growth.quantity);
            is_linear &= growth.is_linear;
        }
    }
    if !is_linear {
        return Err("BEYOND THE LIMITS".into());
    }
    println!("within the limits");
    Ok(())
}

fn parse_count(text: &str) -> Result<u32, String> {
    let count = text.parse().ok().filter(|count| *count == 0 || *count >= COUNT_MIN);
    count.ok_or_else(|| format!("expected 0, or at least {COUNT_MIN}"))
}

/// Raises the soft limit of open files to the hard limit. Brokers that start later inherit it.
///
/// # Errors
/// A message if the limit is then still below `wanted`.
fn raise_open_file_limit(wanted: u64) -> Result<(), String> {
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
