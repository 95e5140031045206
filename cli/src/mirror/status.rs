//! `varve mirror status`, and the wait for a first copy.

use std::collections::BTreeSet;
use std::time::Duration;

use varve_client::Admin;
use varve_client::describe_mirrors::{
    DescribeMirrorsResponse, FAILURE_AGE_MS_MIN, MirrorDescription, MirrorHealth, MirrorPartition,
    OFFSETS_AGE_MS_MAX, SourceDescription, SyncProgress,
};
use varve_inspect::mirror::{faults, health, longest_lag_ms, total_lag};
use varve_inspect::units::{plural, span};

use crate::exit::{CliError, EXIT_UNHEALTHY};
use crate::output::{OutputArgs, print_note, print_text};
use crate::progress::Progress;
use crate::table::{Cell, Table, list_of};

const CHECK_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, clap::Args)]
pub(crate) struct StatusArgs {
    /// All mirrors by default
    #[arg(value_name = "TOPIC")]
    topics: Vec<String>,
    /// Print a row for each partition
    #[arg(short, long)]
    partitions: bool,
    /// First wait until the topics have caught up, with a progress bar
    #[arg(short, long)]
    wait: bool,
    #[command(flatten)]
    output: OutputArgs,
}

pub(super) async fn run(admin: &Admin, arguments: &StatusArgs) -> Result<(), CliError> {
    if arguments.wait {
        wait_quietly(admin, &arguments.topics).await?;
    }
    let all = describe(admin, &arguments.topics).await?;
    let mirrors = &all.mirrors;
    if all.sources.is_empty() && !arguments.output.is_json() {
        return print_text("the cluster has no mirrors; `varve mirror start` creates one");
    }
    let table = if arguments.partitions { partition_table(mirrors) } else { topic_table(mirrors) };
    table.print(&arguments.output)?;
    let has_old_offsets = print_sources(&all.sources);
    print_faults(mirrors)?;
    if has_old_offsets { Err(CliError::reported(EXIT_UNHEALTHY)) } else { Ok(()) }
}

/// Returns once the mirrors have caught up, or fails when one cannot.
pub(super) async fn wait(admin: &Admin, topics: &[String]) -> Result<(), CliError> {
    let mirrors = wait_quietly(admin, topics).await?;
    print_faults(&mirrors)?;
    match partitions(&mirrors).any(|partition| partition.health() == MirrorHealth::Paused) {
        true => {
            Err(CliError::failed("a mirror is paused").help("varve mirror resume continues it"))
        }
        false => print_text(&format!("{} caught up", plural(mirrors.len(), "topic"))),
    }
}

/// The mirrors with these names and their sources, or all.
pub(super) async fn describe(
    admin: &Admin,
    topics: &[String],
) -> Result<DescribeMirrorsResponse, CliError> {
    let mut all = admin.describe_mirrors().await?;
    let mut missing = BTreeSet::from_iter(topics);
    if !topics.is_empty() {
        all.mirrors.retain(|mirror| missing.remove(&mirror.name));
        all.sources
            .retain(|source| all.mirrors.iter().any(|mirror| mirror.source.name == source.name));
    }
    match missing.first() {
        Some(name) => Err(CliError::failed(format!("{name} is not a mirror"))
            .help("varve mirror status lists them")),
        None => Ok(all),
    }
}

async fn wait_quietly(
    admin: &Admin,
    topics: &[String],
) -> Result<Vec<MirrorDescription>, CliError> {
    let progress = Progress::new("copying records", Some(0));
    let mut noted = BTreeSet::new();
    let mut checks = tokio::time::interval(CHECK_INTERVAL);
    checks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        checks.tick().await;
        let DescribeMirrorsResponse { mirrors, sources, .. } = match describe(admin, topics).await {
            Ok(all) => all,
            // The metadata of a broker can lack a topic that was just created.
            Err(_) => {
                checks.tick().await;
                describe(admin, topics).await?
            }
        };
        let states = || partitions(&mirrors).map(MirrorPartition::health);
        if states().all(|state| {
            matches!(state, MirrorHealth::Following | MirrorHealth::Promoted | MirrorHealth::Split)
        }) || states().any(|state| matches!(state, MirrorHealth::Paused | MirrorHealth::Halted))
        {
            progress.finish();
            return Ok(mirrors);
        }
        let retrying = mirrors.iter().find_map(|mirror| {
            let partition = mirror
                .partitions
                .iter()
                .find(|partition| partition.health() == MirrorHealth::Retrying)?;
            partition.fault(&mirror.source)
        });
        let of_sources =
            sources.iter().filter_map(|source| source.sync.as_ref()).flat_map(lasting_failures);
        for fault in
            retrying.into_iter().chain(of_sources).filter(|fault| noted.insert(fault.clone()))
        {
            progress.note(&crate::style::one_line(&fault));
        }
        progress.set_left(
            partitions(&mirrors).filter_map(lag_min).fold(0, i64::saturating_add).unsigned_abs(),
        );
    }
}

fn partitions(mirrors: &[MirrorDescription]) -> impl Iterator<Item = &MirrorPartition> {
    mirrors.iter().flat_map(|mirror| &mirror.partitions)
}

/// A promoted partition shows how it was promoted.
fn state_cell(mirror: &MirrorDescription, health: Option<MirrorHealth>) -> Cell {
    match (health, mirror.source.promotion) {
        (Some(MirrorHealth::Promoted), Some(promotion)) => {
            promotion.name().replace(' ', "-").into()
        }
        _ => health.map(MirrorHealth::name).into(),
    }
}

pub(super) fn lag_min(partition: &MirrorPartition) -> Option<i64> {
    partition.progress.as_ref()?.lag_min()
}

pub(super) fn lag_ms(partition: &MirrorPartition) -> Option<i64> {
    Some(partition.progress.as_ref()?.lag_ms).filter(|lag_ms| *lag_ms >= 0)
}

fn topic_table(mirrors: &[MirrorDescription]) -> Table {
    let mut table =
        Table::new(["TOPIC", "SOURCE", "STATE", "PARTITIONS", "LAG", "LAG-SECONDS", "RATE-LIMIT"]);
    for mirror in mirrors {
        let rate = mirror.source.options.bytes_per_second_max;
        table.row([
            mirror.name.as_str().into(),
            mirror.source.name.as_str().into(),
            state_cell(mirror, health(mirror)),
            mirror.partitions.len().into(),
            total_lag(mirror).into(),
            longest_lag_ms(mirror).map(|lag_ms| lag_ms / 1_000).into(),
            if rate == 0 { Cell::None } else { Cell::Size(rate) },
        ]);
    }
    table
}

fn partition_table(mirrors: &[MirrorDescription]) -> Table {
    let mut table = Table::new(["TOPIC", "PARTITION", "STATE", "END", "LAG", "LAG-SECONDS", "CUT"]);
    for mirror in mirrors {
        for (index, partition) in mirror.partitions.iter().enumerate() {
            table.row([
                mirror.name.as_str().into(),
                index.into(),
                state_cell(mirror, Some(partition.health())),
                partition.progress.as_ref().map(|progress| progress.end.0).into(),
                partition.progress.as_ref().and_then(|progress| progress.lag()).into(),
                lag_ms(partition).map(|lag_ms| lag_ms / 1_000).into(),
                partition.state.cut_offset().map(|cut| cut.0).into(),
            ]);
        }
    }
    table
}

/// Prints each fault once for its topic, and the missed records. Only a fault is an error.
fn print_faults(mirrors: &[MirrorDescription]) -> Result<(), CliError> {
    let mut has_fault = false;
    for mirror in mirrors {
        let name = &mirror.name;
        for (index, partition) in mirror.partitions.iter().enumerate() {
            let missed = partition.state.missed_start..partition.state.start;
            if !missed.is_empty() {
                print_note(&format!(
                    "warning: {name}/{index}: the source deleted the offsets {} to {} before they were copied",
                    missed.start,
                    missed.end.0 - 1
                ));
            } else if partition.state.cut.is_none() && partition.has_early_trim() {
                print_note(&format!(
                    "warning: {name}/{index}: it lacks first records that the source had when the offsets were copied, as after the undo of a trim"
                ));
            }
        }
        for (fault, indexes) in faults(mirror) {
            has_fault = true;
            print_note(&format!("error: {name}, partitions {}: {fault}", list_of(&indexes)));
        }
    }
    if has_fault { Err(CliError::reported(EXIT_UNHEALTHY)) } else { Ok(()) }
}

/// Names the records that sources have after the cuts. Returns whether there are any.
pub(super) fn print_splits(mirrors: &[MirrorDescription]) -> bool {
    let mut has_any = false;
    for mirror in mirrors {
        for (index, partition) in mirror.partitions.iter().enumerate() {
            if let Some(strays) = partition.state.cut.and_then(|cut| cut.strays()) {
                let last = strays.end.0 - 1;
                print_note(&format!(
                    "warning: {}/{index}: only the source has its records at the offsets {} to {last}",
                    mirror.name, strays.start
                ));
                has_any = true;
            }
        }
    }
    has_any
}

/// Prints the rules of the sources, and what delays their rounds. Returns whether offsets are too old.
pub(super) fn print_sources(sources: &[SourceDescription]) -> bool {
    let mut has_fault = false;
    for SourceDescription { name, patterns, sync, .. } in sources {
        for pattern in patterns {
            print_note(&format!("{name}: future topics that match {pattern} are mirrored"));
        }
        let Some(sync) = sync else { continue };
        for failure in lasting_failures(sync) {
            print_note(&format!("warning: {name}: {failure}"));
        }
        for group in &sync.conflicts {
            print_note(&format!(
                "warning: {name}: group {group:?} has committed here, and is further at the source"
            ));
        }
        if sync.offsets_age_ms >= OFFSETS_AGE_MS_MAX {
            print_note(&format!(
                "error: {name}: the copied offsets of groups are {} old",
                span(sync.offsets_age_ms)
            ));
            has_fault = true;
        }
    }
    has_fault
}

fn lasting_failures(sync: &SyncProgress) -> impl Iterator<Item = String> {
    let lasting = sync.failures.iter().filter(|failure| failure.age_ms >= FAILURE_AGE_MS_MIN);
    lasting.map(|failure| failure.text.to_string())
}
