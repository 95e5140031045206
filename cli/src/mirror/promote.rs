//! `varve mirror promote`, `unfence` and `failover`.

use std::time::Duration;

use varve_client::Client;
use varve_client::describe_mirrors::{MirrorDescription, MirrorHealth, MirrorPartition};
use varve_client::mirror::Promotion;
use varve_inspect::units::{plural, span};
use varve_mirror::{Note, Promote, PromoteError, Source, Stage, aborted_at_cut};

use super::status::{describe, lag_min, lag_ms, print_sources};
use super::{Selection, SourceLogin, names, one_source};
use crate::bench::parse_duration;
use crate::confirmation::{ConfirmArgs, Confirmation, Risk};
use crate::connection::ConnectionArgs;
use crate::exit::{CliError, EXIT_UNHEALTHY};
use crate::output::{print_note, print_text};
use crate::table::list_of;

/// A partition that takes longer finishes by itself.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(30);
/// The partitions whose aborted transactions are read. For others, the command prints their number.
const READ_PARTITIONS_MAX: usize = 100;

#[derive(Debug, clap::Args)]
pub(crate) struct PromoteArgs {
    #[command(flatten)]
    selection: Selection,
    #[command(flatten)]
    login: SourceLogin,
    /// Make the topics of the source, a varve cluster, mirrors of these. NAME.properties describes this cluster there
    #[arg(long, value_name = "NAME", conflicts_with = "no_fence")]
    reverse: Option<String>,
    /// Do not fence the source; you have stopped all its writers
    #[arg(long)]
    no_fence: bool,
    /// How long each step may wait, such as for a transaction
    #[arg(long, default_value = "90s", value_name = "DURATION", value_parser = parse_duration)]
    timeout: Duration,
    /// Only check, copy the offsets of groups, and name the fence
    #[arg(long)]
    dry_run: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct FailoverArgs {
    #[command(flatten)]
    selection: Selection,
    #[command(flatten)]
    confirm: ConfirmArgs,
}

pub(super) async fn promote(client: Client, arguments: &PromoteArgs) -> Result<(), CliError> {
    // A repetition must find the topics that its first run has promoted.
    let is_wanted = |mirror: &MirrorDescription| match mirror.source.promotion {
        None | Some(Promotion::Planned) => true,
        Some(Promotion::Reversed) => arguments.reverse.is_some(),
        Some(Promotion::Failover) => false,
    };
    let admin = client.admin();
    let mut mirrors = arguments.selection.find(&admin, is_wanted).await?;
    let is_following = |mirror: &MirrorDescription| mirror.source.promotion.is_none();
    if arguments.selection.all && arguments.reverse.is_none() && mirrors.iter().any(is_following) {
        mirrors.retain(is_following);
    }
    let source = arguments.login.connect(&mirrors).await?;
    let topics = names(&mirrors);
    let promote = Promote {
        own: &Source::new(client),
        source: &source,
        topics: &topics,
        sets_fence: !arguments.no_fence,
        reverse_as: arguments.reverse.as_deref(),
        timeout: arguments.timeout,
        on_note: &|note: Note| print_note(&note.to_string()),
    };
    if arguments.dry_run {
        let fence = promote.check().await.map_err(CliError::failed)?;
        let fence = fence.map_or("without a fence".to_owned(), |fence| format!("with {fence}"));
        return print_text(&format!("{} can be promoted {fence}", plural(topics.len(), "topic")));
    }
    tokio::select! {
        promoted = promote.run() => promoted.map_err(explain)?,
        Ok(()) = tokio::signal::ctrl_c() => {
            return Err(CliError::failed("the promotion is interrupted").help(
                "the source may stay fenced; repeat the command, or lift the fence with varve mirror unfence",
            ));
        }
    };
    let result = match arguments.reverse {
        Some(_) => "is promoted, and its former source follows it",
        None => "is promoted",
    };
    topics.iter().try_for_each(|topic| print_text(&format!("{topic} {result}")))?;
    // A rule can start a mirror during the promotion.
    let is_new =
        |mirror: &MirrorDescription| is_following(mirror) && arguments.selection.has_source(mirror);
    match admin.describe_mirrors().await?.mirrors.into_iter().find(is_new) {
        Some(new) if arguments.selection.all => {
            Err(CliError::failed(format!("{} is a new mirror, and is not promoted", new.name))
                .help("repeat the command"))
        }
        _ => Ok(()),
    }
}

fn explain(error: PromoteError) -> CliError {
    let help = match error.stage {
        Stage::Checking => "this run has neither fenced nor promoted a topic",
        Stage::Fenced => {
            "the source may stay fenced; repeat the command, or lift the fence with varve mirror unfence"
        }
        Stage::Committing => {
            "the source stays fenced, and the topics may be promoted; repeat the command"
        }
        Stage::Diverged => {
            "the topics are promoted, but lack records; varve mirror status names them shortly"
        }
        Stage::Promoted => "the topics are promoted; repeat the command to finish",
    };
    CliError::failed(error).help(help)
}

pub(super) async fn unfence(
    client: Client,
    selection: &Selection,
    login: &SourceLogin,
) -> Result<(), CliError> {
    let admin = client.admin();
    let mirrors = selection.find(&admin, |mirror| mirror.source.promotion.is_none()).await?;
    let source = login.connect(&mirrors).await?;
    varve_mirror::unfence(&source, &Source::new(client), &mirrors)
        .await
        .map_err(CliError::failed)?;
    mirrors.iter().try_for_each(|mirror| {
        let rest = if mirror.source.promotion.is_some() {
            "; the topic here no longer follows it, so delete that"
        } else {
            ""
        };
        print_text(&format!("the source of {} takes records{rest}", mirror.name))
    })?;
    // Their applications may have moved, so only the user can decide.
    let mut left = admin.describe_mirrors().await?.mirrors;
    left.retain(|mirror| {
        mirror.source.promotion == Some(Promotion::Planned)
            && mirror.source.name == mirrors[0].source.name
    });
    match selection.all && !left.is_empty() {
        true => Err(CliError::failed(format!(
            "--all lifts no fence of a promoted topic: {}",
            names(&left).join(" ")
        ))
        .help("to go back with these too, name them")),
        false => Ok(()),
    }
}

pub(super) async fn fail_over(
    connection: &ConnectionArgs,
    client: &Client,
    arguments: &FailoverArgs,
) -> Result<(), CliError> {
    let admin = client.admin();
    let is_wanted = |mirror: &MirrorDescription| {
        matches!(mirror.source.promotion, None | Some(Promotion::Failover))
    };
    let mirrors = arguments.selection.find(&admin, is_wanted).await?;
    let source = one_source(&mirrors)?;
    let following: Vec<_> =
        mirrors.iter().filter(|mirror| mirror.source.promotion.is_none()).collect();
    if !following.is_empty() {
        following.iter().for_each(|mirror| print_risks(mirror));
        print_sources(&describe(&admin, &names(&mirrors)).await?.sources);
        print_note(
            "Transactions are not atomic across a failover: one may be complete in a partition, and missing in another.",
        );
        print_note(
            "A failover does not stop writes to the source. If the source still works, use varve mirror promote.",
        );
        if !arguments.selection.all {
            print_note(
                "Other mirrors of the source get no further offsets of groups until you run varve mirror forget.",
            );
        }
        let question =
            format!("Fail over {} from {}?", plural(following.len(), "topic"), source.name);
        Confirmation::new(question, Risk::Wide).ask(connection, &admin, arguments.confirm).await?;
    }
    let promoted = varve_mirror::fail_over(&admin, &mirrors, FAILOVER_TIMEOUT).await;
    let promoted = promoted.map_err(|error| {
        CliError::failed(error).help("the topics may have failed over; repeat the command")
    })?;
    print_aborted(client, &promoted).await;
    let mut is_complete = true;
    for mirror in &promoted {
        match indexes(mirror, |partition| partition.state.cut_offset().is_none()) {
            None => print_text(&format!("{} takes records", mirror.name))?,
            Some(waiting) => {
                print_note(&format!(
                    "error: {}, partitions {waiting}: they take records once they have a leader and enough replicas; see varve cluster health",
                    mirror.name
                ));
                is_complete = false;
            }
        }
    }
    if is_complete { Ok(()) } else { Err(CliError::reported(EXIT_UNHEALTHY)) }
}

/// What a failover may lose.
fn print_risks(mirror: &MirrorDescription) {
    let name = &mirror.name;
    let partitions = || mirror.partitions.iter();
    let known = partitions().filter_map(lag_min).fold(0, i64::saturating_add);
    let known = if known > 0 { format!(", at least {known} offsets") } else { String::new() };
    match partitions().try_fold(0, |longest, partition| Some(longest.max(lag_ms(partition)?))) {
        Some(lag_ms) => print_note(&format!(
            "{name} lacks what its source has taken in the last {}{known}",
            span(lag_ms.max(1_000))
        )),
        None => print_note(&format!("{name} lacks an unknown part of its source{known}")),
    }
    if let Some(indexes) = indexes(mirror, |partition| !partition.state.is_awaited) {
        print_note(&format!(
            "warning: {name}, partitions {indexes}: they are paused, halted or in their first copy, so groups may skip input whose output was there"
        ));
    }
    if let Some(indexes) = indexes(mirror, MirrorPartition::has_early_trim) {
        print_note(&format!(
            "warning: {name}, partitions {indexes}: they lack first records that the source had when the offsets were copied, so groups may skip those"
        ));
    }
    let is_doubtful = |partition: &MirrorPartition| {
        partition.state.is_unverified() || partition.health() == MirrorHealth::Halted
    };
    if let Some(indexes) = indexes(mirror, is_doubtful) {
        print_note(&format!(
            "warning: {name}, partitions {indexes}: they are halted or unverified, and may differ from their source"
        ));
    }
}

async fn print_aborted(client: &Client, mirrors: &[MirrorDescription]) {
    let cuts = mirrors.iter().flat_map(|mirror| {
        (0..).zip(&mirror.partitions).filter_map(move |(index, partition)| {
            let cut = partition.state.cut.filter(|cut| cut.aborted_count > 0)?;
            Some((&mirror.name, index, cut.offset?, cut.aborted_count))
        })
    });
    for (number, (topic, index, cut, count)) in cuts.enumerate() {
        let aborted = match number < READ_PARTITIONS_MAX {
            true => aborted_at_cut(client, topic, index, cut).await.unwrap_or_default(),
            false => Vec::new(),
        };
        if aborted.is_empty() {
            print_note(&format!(
                "{topic}/{index}: aborted {count} open transactions at offset {cut}"
            ));
        }
        for transaction in aborted {
            print_note(&format!(
                "{topic}/{index}: aborted the transaction of producer {}, which began at offset {}",
                transaction.producer_id, transaction.first_offset
            ));
        }
    }
}

/// The numbers of the partitions that meet a condition, if there are any.
fn indexes(
    mirror: &MirrorDescription,
    is_wanted: impl Fn(&MirrorPartition) -> bool,
) -> Option<String> {
    let wanted = (0..).zip(&mirror.partitions).filter(|(_, partition)| is_wanted(partition));
    let indexes: Vec<i32> = wanted.map(|(index, _)| index).collect();
    (!indexes.is_empty()).then(|| list_of(&indexes))
}
