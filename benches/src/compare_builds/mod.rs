//! Compares the processor time of two builds of varve.
//!
//! Both clusters run at the same time under the same load, so noise on the machine affects both.

mod floor;
mod load;

use std::path::{Path, PathBuf};
use std::thread;

use clap::builder::PossibleValuesParser;
use clap::value_parser;
use varve_client::{Client, ConfigChange, ConfigResource};
use varve_harness::runtime::block_on;

use crate::Failure;
use crate::brokers::{Brokers, Varve};
use crate::spread::Spread;
use floor::Floor;
use load::{BROKERS, LOADS, Load, Work};

/// How much longer one cluster may take than the other. A cluster that falls behind syncs more
/// requests at once, which makes each of them cheaper.
const DURATION_RATIO_MAX: f64 = 1.1;

/// Runs two builds of varve at the same time, and divides their processor times.
#[derive(clap::Args)]
pub struct Options {
    /// The `varve` program to compare with.
    old: PathBuf,
    /// The `varve` program to judge.
    new: PathBuf,
    /// How often each load is measured.
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u32).range(1..))]
    rounds: u32,
    /// The duration of each round.
    #[arg(long, default_value_t = 6, value_parser = value_parser!(u32).range(1..=3_600))]
    seconds: u32,
    /// Scales the rate of all loads.
    #[arg(long, default_value_t = 100, value_parser = value_parser!(u32).range(1..=10_000))]
    rate_percent: u32,
    /// The loads to run, with commas between them. By default all.
    #[arg(long, value_delimiter = ',')]
    #[arg(value_parser = PossibleValuesParser::new(LOADS.map(|load| load.name)))]
    only: Vec<String>,
    /// Also runs the least work of three brokers that sync each batch. Needs a fast disk.
    #[arg(long)]
    floor: bool,
    /// The transport between the brokers.
    #[arg(long, default_value = "tcp", value_parser = ["tcp", "tls", "quic"])]
    internal_transport: String,
    /// The data folder of the brokers.
    #[arg(long, default_value = "target/compare")]
    folder: PathBuf,
}

/// Prints a table with one row for each load.
///
/// # Errors
/// A request failed, or the clusters did not do the same work.
pub fn run(options: &Options) -> Result<(), Failure> {
    let start = |program: &Path, name| {
        let mut cluster = Varve::new(program, &options.folder.join(name), BROKERS.into())?
            .with_internal_transport(&options.internal_transport);
        cluster.start()?;
        block_on(disable_balancer(cluster.bootstrap()))?;
        Ok::<_, Failure>(cluster)
    };
    let clusters = [start(&options.old, "old")?, start(&options.new, "new")?];
    println!("Processor seconds of all brokers in a round: median (lowest to highest)\n");
    println!(
        "| load | old | new | new / old | floor / old | anonymous MiB, old and new |\n|---|---|---|---|---|---|"
    );
    let is_chosen = |name| options.only.is_empty() || options.only.iter().any(|one| one == name);
    for load in LOADS.into_iter().filter(|load| is_chosen(load.name)) {
        let ([old, new, ratio], floor) =
            measure(&load.scaled(options.rate_percent), &clusters, options)
                .map_err(|error| format!("failed to measure {}: {error}", load.name))?;
        let floor = floor.map_or("–".to_owned(), |floor| floor.to_string());
        let (_, old_mib) = clusters[0].processes().resident_mib()?;
        let (_, new_mib) = clusters[1].processes().resident_mib()?;
        println!(
            "| {} | {old} | {new} | {ratio} | {floor} | {old_mib:.0}, {new_mib:.0} |",
            load.name
        );
    }
    Ok(())
}

/// The balancer would move leaders in only one of the clusters, and the loads do not follow them.
async fn disable_balancer(bootstrap: &str) -> Result<(), Failure> {
    let admin = Client::connect(bootstrap).await?.admin();
    let change = ConfigChange::set("balancer.enable", "false");
    Ok(admin.alter_config(&ConfigResource::Cluster, &[change], false).await?)
}

/// Returns the processor seconds of the old and of the new build, and their ratio. Also returns the
/// ratio of the floor to the old build.
fn measure(
    load: &Load,
    clusters: &[Varve; 2],
    options: &Options,
) -> Result<([Spread; 3], Option<Spread>), Failure> {
    clusters.iter().try_for_each(|cluster| load.create_topic(cluster.bootstrap()))?;
    // The first round creates files and buffers, so it does not count.
    run_round(load, clusters, options.seconds)?;
    let [old, new] = clusters.each_ref().map(Varve::processes);
    let mut old_seconds = Vec::new();
    let mut new_seconds = Vec::new();
    let mut floor_seconds = Vec::new();
    let floor = options.floor.then(|| Floor::new(&options.folder)).transpose()?;
    for _ in 0..options.rounds {
        let old_before = old.cpu_seconds()?;
        let new_before = new.cpu_seconds()?;
        thread::scope(|scope| {
            let start = |floor| scope.spawn(move || load.run_on_floor(floor, options.seconds));
            let floor = floor.as_ref().map(start);
            check_same_work(&run_round(load, clusters, options.seconds)?)?;
            old_seconds.push(old.cpu_seconds()? - old_before);
            new_seconds.push(new.cpu_seconds()? - new_before);
            if let Some(floor) = floor {
                floor_seconds.push(floor.join().expect("the floor does not panic")?);
            }
            Ok::<_, Failure>(())
        })?;
    }
    let ratio = Spread::of_ratios(&new_seconds, &old_seconds).ok_or("the rounds are too short")?;
    let floor_ratio = Spread::of_ratios(&floor_seconds, &old_seconds);
    let spread = |seconds| Spread::of(seconds).expect("there is at least one round");
    Ok(([spread(old_seconds), spread(new_seconds), ratio], floor_ratio))
}

fn run_round(load: &Load, clusters: &[Varve; 2], seconds: u32) -> Result<[Work; 2], Failure> {
    let [old, new] = thread::scope(|scope| {
        let threads = clusters
            .each_ref()
            .map(|cluster| scope.spawn(move || load.run(cluster.bootstrap(), seconds)));
        threads.map(|thread| thread.join().expect("a load does not panic"))
    });
    Ok([
        old.map_err(|error| format!("old build: {error}"))?,
        new.map_err(|error| format!("new build: {error}"))?,
    ])
}

fn check_same_work([old, new]: &[Work; 2]) -> Result<(), Failure> {
    let is_in_step =
        old.seconds.max(new.seconds) <= old.seconds.min(new.seconds) * DURATION_RATIO_MAX;
    if is_in_step
        && old.replicated_records == new.replicated_records
        && old.consumed_records == new.consumed_records
    {
        return Ok(());
    }
    Err(format!(
        "the builds did different work: old {old:.2?}, new {new:.2?}; \
         if the machine is overloaded, lower --rate-percent"
    )
    .into())
}

#[cfg(test)]
mod tests {
    use super::*;

    const WORK: Work = Work { replicated_records: 300, consumed_records: 200, seconds: 6.0 };

    #[track_caller]
    fn check(other: Work, is_same: bool) {
        assert_eq!(check_same_work(&[WORK, other]).is_ok(), is_same);
        assert_eq!(check_same_work(&[other, WORK]).is_ok(), is_same);
    }

    #[test]
    fn the_same_work_is_the_same_records_in_about_the_same_time() {
        check(Work { seconds: 6.3, ..WORK }, true);
        check(Work { seconds: 7.0, ..WORK }, false);
        check(Work { replicated_records: 200, ..WORK }, false);
        check(Work { consumed_records: 199, ..WORK }, false);
    }
}
