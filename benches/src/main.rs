//! The program that runs all measurements. Each has a `just` recipe of the same name.
#![forbid(unsafe_code)]

use std::process::ExitCode;

use clap::Parser;
use varve_benches::{
    compare_builds, many_clients, many_partitions, monitoring, restart_time, tenants, tiering,
    transports,
};

/// Measurements of real brokers.
///
/// Exit codes: 0 within the limits, 1 beyond a limit or failed, 2 wrong arguments, 101 a step hung.
#[derive(Parser)]
#[command(name = "measure", args_override_self = true)]
enum Measurement {
    #[cfg(feature = "compare")]
    Cloud(varve_benches::cloud::Options),
    /// Emulates one volume of `cloud` in this process.
    #[cfg(feature = "compare")]
    #[command(hide = true)]
    CloudDisk {
        folder: std::path::PathBuf,
        #[command(flatten)]
        limits: varve_benches::cloud::disk::Limits,
    },
    #[cfg(feature = "compare")]
    Compare(varve_benches::compare::Arguments),
    CompareBuilds(compare_builds::Options),
    #[cfg(feature = "compare-clients")]
    CompareClients(varve_benches::compare_clients::Arguments),
    /// Does one job of `compare-clients` in this process.
    #[cfg(feature = "compare-clients")]
    #[command(hide = true)]
    Client {
        client: String,
        job: String,
    },
    ManyClients(many_clients::Options),
    ManyPartitions(many_partitions::Options),
    Monitoring(monitoring::Options),
    RestartTime(restart_time::Options),
    Tenants(tenants::Options),
    Tiering(tiering::Options),
    Transports(transports::Options),
}

fn main() -> ExitCode {
    let result = match Measurement::parse() {
        #[cfg(feature = "compare")]
        Measurement::Cloud(options) => varve_benches::cloud::run(&options),
        #[cfg(feature = "compare")]
        Measurement::CloudDisk { folder, limits } => {
            varve_benches::cloud::disk::serve(&folder, limits)
        }
        #[cfg(feature = "compare")]
        Measurement::Compare(arguments) => varve_benches::compare::run(arguments),
        Measurement::CompareBuilds(options) => compare_builds::run(&options),
        #[cfg(feature = "compare-clients")]
        Measurement::CompareClients(arguments) => varve_benches::compare_clients::run(&arguments),
        #[cfg(feature = "compare-clients")]
        Measurement::Client { client, job } => {
            varve_benches::compare_clients::run_job(&client, &job)
        }
        Measurement::ManyClients(options) => many_clients::run(&options),
        Measurement::ManyPartitions(options) => many_partitions::run(&options),
        Measurement::Monitoring(options) => monitoring::run(&options),
        Measurement::RestartTime(options) => restart_time::run(&options),
        Measurement::Tenants(options) => tenants::run(&options),
        Measurement::Tiering(options) => tiering::run(&options),
        Measurement::Transports(options) => transports::run(&options),
    };
    if let Err(failure) = result {
        eprintln!("{failure}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}
