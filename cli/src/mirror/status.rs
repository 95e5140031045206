//! `varve mirror status`, and the wait for a first copy.

use std::collections::BTreeMap;
use std::time::Duration;

use varve_client::Admin;
use varve_client::describe_mirrors::{MirrorDescription, MirrorPartition};
use varve_client::mirror::HaltReason;
use varve_inspect::units::{plural, span};

use crate::exit::{CliError, EXIT_UNHEALTHY};
use crate::output::{OutputArgs, print_note, print_text};
use crate::progress::Progress;
use crate::table::{Cell, Table, list_of};

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// An election at the source ends sooner, and is no fault.
const FAILURE_AGE_MS_MIN: i64 = 10_000;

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

/// The worst one comes last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum State {
    Following,
    /// It has copied gaps, and has not compared both sides since.
    Unverified,
    /// It has not caught up since its leader was elected.
    Copying,
    Paused,
    Retrying,
    Offline,
    Halted,
}

pub(super) async fn run(admin: &Admin, arguments: &StatusArgs) -> Result<(), CliError> {
    if arguments.wait {
        wait_quietly(admin, &arguments.topics).await?;
    }
    let mirrors = describe(admin, &arguments.topics).await?;
    if mirrors.is_empty() && !arguments.output.is_json() {
        return print_text("the cluster has no mirrors; `varve mirror start` creates one");
    }
    let table =
        if arguments.partitions { partition_table(&mirrors) } else { topic_table(&mirrors) };
    table.print(&arguments.output)?;
    print_faults(&mirrors)
}

/// Returns once the mirrors have caught up, or fails when one cannot.
pub(super) async fn wait(admin: &Admin, topics: &[String]) -> Result<(), CliError> {
    let mirrors = wait_quietly(admin, topics).await?;
    print_faults(&mirrors)?;
    match partitions(&mirrors).any(|partition| state(partition) == State::Paused) {
        true => {
            Err(CliError::failed("a mirror is paused").help("varve mirror resume continues it"))
        }
        false => print_text(&format!("{} caught up", plural(mirrors.len(), "topic"))),
    }
}

/// The mirrors with these names, or all.
pub(super) async fn describe(
    admin: &Admin,
    topics: &[String],
) -> Result<Vec<MirrorDescription>, CliError> {
    let mut mirrors = admin.describe_mirrors().await?;
    if let Some(missing) =
        topics.iter().find(|name| !mirrors.iter().any(|mirror| mirror.name == **name))
    {
        return Err(CliError::failed(format!("{missing} is not a mirror"))
            .help("varve mirror status lists them"));
    }
    mirrors.retain(|mirror| topics.is_empty() || topics.contains(&mirror.name));
    Ok(mirrors)
}

async fn wait_quietly(
    admin: &Admin,
    topics: &[String],
) -> Result<Vec<MirrorDescription>, CliError> {
    let progress = Progress::new("copying records", Some(0));
    let mut noted = None;
    let mut checks = tokio::time::interval(CHECK_INTERVAL);
    checks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        checks.tick().await;
        // The metadata of a broker can lack a topic that was just created.
        let mut mirrors = admin.describe_mirrors().await?;
        mirrors.retain(|mirror| topics.is_empty() || topics.contains(&mirror.name));
        if mirrors.len() < topics.len() {
            checks.tick().await;
            mirrors = describe(admin, topics).await?;
        }
        let states = || partitions(&mirrors).map(state);
        if states().all(|state| state == State::Following)
            || states().any(|state| matches!(state, State::Paused | State::Halted))
        {
            progress.finish();
            return Ok(mirrors);
        }
        let fault = partitions(&mirrors)
            .find(|partition| state(partition) == State::Retrying)
            .and_then(fault);
        if let Some(fault) =
            fault.filter(|fault| noted.replace(fault.clone()).as_ref() != Some(fault))
        {
            progress.note(&crate::style::one_line(&fault));
        }
        progress.set_left(
            partitions(&mirrors).filter_map(lag).fold(0, i64::saturating_add).unsigned_abs(),
        );
    }
}

fn partitions(mirrors: &[MirrorDescription]) -> impl Iterator<Item = &MirrorPartition> {
    mirrors.iter().flat_map(|mirror| &mirror.partitions)
}

fn state(partition: &MirrorPartition) -> State {
    match (partition.state.halt, &partition.progress) {
        (Some(HaltReason::Paused), _) => State::Paused,
        (Some(_), _) => State::Halted,
        (None, None) => State::Offline,
        (None, Some(progress)) => match &progress.failure {
            Some(failure) if failure.age_ms >= FAILURE_AGE_MS_MIN => State::Retrying,
            _ if progress.lag_ms < 0 => State::Copying,
            _ if partition.state.is_unverified() => State::Unverified,
            _ => State::Following,
        },
    }
}

fn state_cell(state: Option<State>) -> Cell {
    state.map(|state| format!("{state:?}").to_lowercase()).into()
}

fn lag(partition: &MirrorPartition) -> Option<i64> {
    partition.progress.as_ref()?.lag()
}

fn lag_ms(partition: &MirrorPartition) -> Option<i64> {
    Some(partition.progress.as_ref()?.lag_ms).filter(|lag_ms| *lag_ms >= 0)
}

fn topic_table(mirrors: &[MirrorDescription]) -> Table {
    let mut table =
        Table::new(["TOPIC", "SOURCE", "STATE", "PARTITIONS", "LAG", "LAG-SECONDS", "RATE-LIMIT"]);
    for mirror in mirrors {
        let partitions = || mirror.partitions.iter();
        let total = partitions()
            .try_fold(0_i64, |sum, partition| Some(sum.saturating_add(lag(partition)?)));
        let longest =
            partitions().try_fold(0, |longest, partition| Some(longest.max(lag_ms(partition)?)));
        let rate = mirror.source.bytes_per_second_max;
        table.row([
            mirror.name.as_str().into(),
            mirror.source.name.as_str().into(),
            state_cell(partitions().map(state).max()),
            mirror.partitions.len().into(),
            total.into(),
            longest.map(|lag_ms| lag_ms / 1_000).into(),
            if rate == 0 { Cell::None } else { Cell::Size(rate) },
        ]);
    }
    table
}

fn partition_table(mirrors: &[MirrorDescription]) -> Table {
    let mut table = Table::new(["TOPIC", "PARTITION", "STATE", "END", "LAG", "LAG-SECONDS"]);
    for mirror in mirrors {
        for (index, partition) in mirror.partitions.iter().enumerate() {
            table.row([
                mirror.name.as_str().into(),
                index.into(),
                state_cell(Some(state(partition))),
                partition.progress.as_ref().map(|progress| progress.end.0).into(),
                lag(partition).into(),
                lag_ms(partition).map(|lag_ms| lag_ms / 1_000).into(),
            ]);
        }
    }
    table
}

/// Prints each fault once for its topic, and the missed records. Only a fault is an error.
fn print_faults(mirrors: &[MirrorDescription]) -> Result<(), CliError> {
    let mut has_fault = false;
    for MirrorDescription { name, partitions, .. } in mirrors {
        let mut faults: BTreeMap<String, Vec<i32>> = BTreeMap::new();
        for (index, partition) in (0..).zip(partitions) {
            if let Some(fault) = fault(partition) {
                faults.entry(fault).or_default().push(index);
            }
            let missed = partition.state.missed_start..partition.state.start;
            if !missed.is_empty() {
                print_note(&format!(
                    "warning: {name}/{index}: the source deleted the offsets {} to {} before they were copied",
                    missed.start,
                    missed.end.0 - 1
                ));
            }
        }
        has_fault |= !faults.is_empty();
        for (fault, indexes) in faults {
            print_note(&format!("error: {name}, partitions {}: {fault}", list_of(&indexes)));
        }
    }
    if has_fault { Err(CliError::reported(EXIT_UNHEALTHY)) } else { Ok(()) }
}

fn fault(partition: &MirrorPartition) -> Option<String> {
    match state(partition) {
        State::Halted => partition
            .state
            .halt
            .map(|reason| format!("halted, because {reason}; {}", remedy(reason))),
        State::Offline => Some("no leader responds; see varve cluster health".to_owned()),
        State::Retrying => {
            let failure = partition.progress.as_ref()?.failure.as_ref()?;
            Some(format!("retrying for over {}: {}", span(FAILURE_AGE_MS_MIN), failure.text))
        }
        State::Following | State::Unverified | State::Copying | State::Paused => None,
    }
}

fn remedy(reason: HaltReason) -> &'static str {
    match reason {
        HaltReason::Paused => "run varve mirror resume",
        HaltReason::OtherCluster => "correct the file of the source, and run varve mirror resume",
        HaltReason::TopicDeleted => "the mirror keeps its records until you delete it",
        HaltReason::TopicRecreated | HaltReason::Diverged => {
            "the mirror may have the only copy of its records; save them, delete it, and start it again"
        }
        HaltReason::MissedCleanup => {
            "raise delete.retention.ms at the source, delete the mirror, and start it again"
        }
        HaltReason::OldFormat => "delete the mirror, and start it after those records with --from",
        HaltReason::InvalidBatch => {
            "the log of the leader has the cause; once it is removed, run varve mirror resume"
        }
        HaltReason::TooManyPartitions => "raise limits.partitions_max, and run varve mirror resume",
    }
}
