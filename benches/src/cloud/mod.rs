//! Measures three brokers on the hardware that most clusters have: a cloud volume each, and a
//! millisecond between their zones.
//!
//! The volumes and the delay are emulated, on the same processors as the brokers.
#![expect(clippy::disallowed_methods, reason = "the emulation reads the clock and starts threads")]

mod cluster;
pub mod disk;
mod link;
mod loads;
mod volume;

use std::num::NonZeroU64;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use clap::builder::PossibleValuesParser;
use varve_harness::bed::tool;

use crate::Failure;
use cluster::{Cluster, HEADER};
use loads::LOADS;
use volume::{FileSystem, Volume};

const BROKERS: usize = 3;
const EMULATION_NICE: i32 = -15;

/// Measures varve on emulated cloud volumes. Needs root, 12 GiB of memory, FUSE, loop devices, `ip` and
/// `iptables-legacy`.
#[derive(clap::Args)]
pub struct Options {
    /// The `varve` programs to measure, one after the other.
    #[arg(default_value = "target/release/varve")]
    programs: Vec<PathBuf>,
    /// The tests to run, with commas between them. By default all.
    #[arg(long, value_delimiter = ',')]
    #[arg(value_parser = PossibleValuesParser::new(LOADS.map(|load| load.name)))]
    only: Vec<String>,
    /// The duration of each test without background work.
    #[arg(long, default_value_t = 12, value_parser = clap::value_parser!(u64).range(3..))]
    seconds: u64,
    #[arg(long, value_enum, default_value = "ext4")]
    file_system: FileSystem,
    /// A setting of the brokers.
    #[arg(long = "set", value_name = "KEY=VALUE")]
    settings: Vec<String>,
    #[command(flatten)]
    limits: disk::Limits,
    /// The delay of a packet and its response, also for clients.
    #[arg(long, default_value_t = 1_000)]
    round_trip_us: u64,
    /// The folder for mount points and logs. Its path must have no spaces.
    #[arg(long, default_value = "target/cloud")]
    folder: PathBuf,
    /// Set in the process that has its own namespaces.
    #[arg(long, hide = true)]
    is_isolated: bool,
}

/// Prints a table for each program.
///
/// # Errors
/// The machine lacks something, or a request failed.
pub fn run(options: &Options) -> Result<(), Failure> {
    if !options.is_isolated {
        let error = Command::new("unshare")
            .args(["--mount", "--net"])
            .arg(std::env::current_exe()?)
            .args(std::env::args_os().skip(1))
            .arg("--is-isolated")
            .exec();
        return Err(format!("failed to run unshare: {error}").into());
    }
    link::start(Duration::from_micros(options.round_trip_us))?;
    let start =
        |index| Volume::start(&options.folder.join(format!("disk-{index}")), options.limits);
    let volumes = (0..BROKERS).map(start).collect::<Result<Vec<_>, _>>()?;
    let is_chosen = |name| options.only.is_empty() || options.only.iter().any(|one| one == name);
    for program in &options.programs {
        println!("\n{}, emulated volumes\n\n{HEADER}", program.display());
        let mut cluster = Cluster::start(program, &volumes, options)?;
        for load in LOADS.iter().filter(|load| is_chosen(load.name)) {
            cluster
                .measure(load, options.seconds)
                .map_err(|error| format!("failed to measure {}: {error}", load.name))?;
        }
    }
    Ok(())
}

/// Lets the calling thread, and those that it starts, wake on time while the processors are busy.
fn make_thread_punctual() -> std::io::Result<()> {
    rustix::process::setpriority_process(None, EMULATION_NICE)?;
    Ok(rustix::thread::set_current_timer_slack(NonZeroU64::new(1_000))?)
}

/// Runs a command line without quotes, and returns its output.
fn run_program(line: &str) -> Result<String, String> {
    let words: Vec<_> = line.split(' ').collect();
    tool::run(words[0], &words[1..])
}
