//! `many-clients [--connections 5000] [--groups 1000] [--members 1000] [--idle-seconds 10]
//! [--folder DIR]`: measures what clients cost three brokers: connections of idle consumers,
//! consumer groups with one member, and the members of one group. Each part runs with a fifth of
//! the clients and then with all of them, each time on a new cluster. A count of 0 skips a part.
//!
//! Exit codes: 0 if no cost grows faster than the number of clients, 1 if one does, 2 wrong
//! arguments or too few open files allowed, 101 a step hung.
#![forbid(unsafe_code)]

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use varve_harness::many_clients::{
    Cost, consumer_groups, group_members, idle_connections, raise_open_file_limit,
};

const USAGE: &str = "many-clients [--connections 5000] [--groups 1000] [--members 1000] \
    [--idle-seconds 10] [--folder DIR]; counts are 0 or at least 10";
/// The first measurement of each part has this fraction of the clients.
const FRACTION: u32 = 5;
/// With fewer clients, the first measurement would have a group with one member, which cannot
/// close.
const COUNT_MIN: u32 = 10;
/// The maximum number of connections of one consumer: its own and shared ones to each broker.
const CONSUMER_CONNECTIONS_MAX: u32 = 10;
/// Open files of this process that are no connections of the measured clients.
const OTHER_OPEN_FILES: u32 = 200;

/// A part: what it measures, the number of clients, and the measurement.
type Part = (&'static str, u32, fn(&Path, u32, Duration) -> Cost);

fn main() -> ExitCode {
    let (mut connections, mut groups, mut members, mut idle_seconds) = (5_000, 1_000, 1_000, 10);
    let temporary = tempfile::Builder::new().prefix("varve-many-").tempdir().expect("a folder");
    let mut folder = temporary.path().to_owned();
    let mut arguments = std::env::args().skip(1);
    while let Some(name) = arguments.next() {
        let value = arguments.next().unwrap_or_default();
        let has_passed = match name.as_str() {
            "--connections" => parse_count(&value).map(|count| connections = count).is_some(),
            "--groups" => parse_count(&value).map(|count| groups = count).is_some(),
            "--members" => parse_count(&value).map(|count| members = count).is_some(),
            "--idle-seconds" => {
                value.parse().map(|value| idle_seconds = value).is_ok() && idle_seconds > 0
            }
            "--folder" => {
                folder = value.clone().into();
                !value.is_empty()
            }
            _ => false,
        };
        if !has_passed {
            eprintln!("{USAGE}, not {name} {value}");
            return ExitCode::from(2);
        }
    }
    let consumer_connections = groups.max(members).saturating_mul(CONSUMER_CONNECTIONS_MAX);
    let open_files = connections.max(consumer_connections).saturating_add(OTHER_OPEN_FILES);
    if let Err(error) = raise_open_file_limit(open_files.into()) {
        eprintln!("{error}");
        return ExitCode::from(2);
    }
    let parts: [Part; 3] = [
        ("connections", connections, idle_connections),
        ("groups", groups, consumer_groups),
        ("members", members, group_members),
    ];
    let mut has_passed = true;
    for part in parts.iter().filter(|(_, count, _)| *count > 0) {
        has_passed &= measure(part, &folder, Duration::from_secs(idle_seconds));
    }
    println!("{}", if has_passed { "within the limits" } else { "BEYOND THE LIMITS" });
    if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn parse_count(value: &str) -> Option<u32> {
    value.parse().ok().filter(|count| *count == 0 || *count >= COUNT_MIN)
}

/// Runs a part with a fraction of its clients and with all of them, and prints both. Returns
/// whether no cost grows faster than the number of clients.
fn measure((name, count, run): &Part, folder: &Path, idle_time: Duration) -> bool {
    let [fewer, all] = [count / FRACTION, *count].map(|count| {
        println!("{count} {name}");
        let cost = run(&folder.join(format!("{name}-{count}")), count, idle_time);
        println!("{cost}");
        cost
    });
    println!("cost of each, with {} and with {} {name}", fewer.count, all.count);
    let mut is_linear = true;
    for growth in all.growth_from(&fewer) {
        let (with_fewer, with_more) = (growth.with_fewer, growth.with_more);
        let remark = if growth.is_linear { "" } else { "  GROWS FASTER THAN LINEAR" };
        println!("  {}: {with_fewer:.1}, {with_more:.1}{remark}", growth.quantity);
        is_linear &= growth.is_linear;
    }
    is_linear
}
