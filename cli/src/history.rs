//! `varve history` and `varve undo`.

use serde_json::json;
use varve_client::history::{OperationId, OperationState};
use varve_client::{
    Admin, AdminError, ClusterEvent, DescribedOperation, ErrorCode, Subject, Transition, Undo,
};
use varve_inspect::history::{describe, has_lost_room, last_removal, undo_state};
use varve_inspect::impact::Impact;
use varve_inspect::timestamp;
use varve_inspect::undone::{check_records, returning_topic};
use varve_inspect::units::span;

use crate::clock;
use crate::cluster::EventFilter;
use crate::confirmation::{ConfirmArgs, Confirmation, Risk, preview};
use crate::connection::ConnectionArgs;
use crate::exit::CliError;
use crate::output::{OutputArgs, print_json, print_note, print_text};
use crate::style::Style;
use crate::table::{Cell, Table};

/// The operations of a topic among which a command looks for one.
const SEARCHED_MAX: u32 = 1_000;
/// After the deletion of more topics, one hint stands for all.
const HINTS_MAX: usize = 3;
/// The further operations that an undo names.
const REMAINING_MAX: usize = 10;

#[derive(Debug, clap::Args)]
pub(crate) struct HistoryArgs {
    #[command(flatten)]
    filter: EventFilter,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("operation").required(true))]
pub(crate) struct UndoArgs {
    /// The ID in `varve history`
    #[arg(group = "operation")]
    id: Option<u64>,
    /// Undo the last operation that has removed records of this topic
    #[arg(short, long, group = "operation")]
    topic: Option<String>,
    /// Give a deleted topic this name
    #[arg(long = "as", value_name = "NAME")]
    name: Option<String>,
    /// Delete the topic that has the name now, as `varve topic delete` would
    #[arg(long)]
    replace: bool,
    #[command(flatten)]
    confirm: ConfirmArgs,
}

pub(crate) async fn list(
    connection: &ConnectionArgs,
    HistoryArgs { filter, output }: &HistoryArgs,
) -> Result<(), CliError> {
    let admin = connection.admin().await?;
    let since_ms = filter.since.unwrap_or(0);
    let mut events = admin.history(filter.topic.as_deref(), since_ms, filter.num).await?;
    filter.note_if_cut(events.len());
    events.reverse();
    if output.is_json() {
        return print_json(&json!({ "operations": Vec::from_iter(events.iter().map(as_json)) }));
    }
    let now_ms = clock::unix_ms();
    let mut table = Table::new(["ID", "WHEN", "WHO", "FROM", "WHAT", "UNDO"]);
    for event in &events {
        let operation = event.operation.as_ref();
        let age_ms = now_ms.saturating_sub(event.time_ms).max(0) / 1_000 * 1_000;
        table.row([
            operation.map_or(Cell::None, |operation| operation.id.to_string().into()),
            format!("{} ago", span(age_ms)).into(),
            event.principal.clone().into(),
            event.address.clone().into(),
            describe(event).into(),
            operation.map(undo_state).into(),
        ]);
    }
    print_text(&table.text(Style::of_stdout()))
}

fn as_json(event: &ClusterEvent) -> serde_json::Value {
    let operation = event.operation.as_ref();
    let kept = operation.filter(|operation| operation.state == OperationState::Kept);
    json!({
        "id": operation.map(|operation| operation.id.0),
        "time": timestamp::format("%Y-%m-%dT%H:%M:%S.%LZ", event.time_ms).ok(),
        "principal": event.principal,
        "address": event.address,
        "kind": event.kind,
        "subject": event.subject.to_string(),
        "change": event.change.to_string(),
        "undo": operation.map(undo_state),
        "undo_remaining_ms": kept.map(|operation| operation.remaining_ms),
        "kept_bytes": kept.filter(|operation| !operation.is_size_unknown).map(|operation| operation.kept_bytes),
    })
}

pub(crate) async fn undo(
    connection: &ConnectionArgs,
    arguments: &UndoArgs,
) -> Result<(), CliError> {
    let admin = connection.admin().await?;
    let (id, event) = find(&admin, arguments).await?;
    let what = event.as_ref().map(|event| format!(" ({})", describe(event))).unwrap_or_default();
    let mut undo = Undo::of(id).replace_topic(arguments.replace);
    if let Some(name) = &arguments.name {
        undo = undo.topic_name(name);
    }
    let topic = event.as_ref().and_then(|event| match &event.subject {
        Subject::Topic { name } => Some(name.as_str()),
        _ => None,
    });
    let checked = admin.undo(&undo.clone().validate_only(true)).await;
    let checked = checked.map_err(|error| explain(error, event.as_ref()))?;
    if checked.was_undone {
        print_text(&format!("Operation {id} is already undone."))?;
        print_remaining(&admin, topic).await;
        return Ok(());
    }
    let replaced = arguments.name.as_deref().or(topic).filter(|_| arguments.replace);
    let impact = match &event {
        Some(event) => preview(&admin).undo(event, replaced).await,
        None => Impact::default(),
    };
    // A replaced topic is named, and can return too.
    let is_wide = impact.has_running_consumers()
        || (replaced.is_none() && impact.may_lose_records())
        || !checked.new_readers.is_empty();
    print_new_readers(&checked.new_readers);
    let undo = undo.accept_readers(checked.new_readers);
    let renamed = arguments.name.as_ref().map(|name| format!(" as {name}")).unwrap_or_default();
    let deletes = if arguments.replace { ", and delete the topic that has its name" } else { "" };
    Confirmation::new(
        format!("Undo operation {id}{what}{renamed}{deletes}?"),
        Risk::wide_if(is_wide),
    )
    .with(impact)
    .ask(connection, &admin, arguments.confirm)
    .await?;
    admin.undo(&undo).await.map_err(|error| explain(error, event.as_ref()))?;
    if let Some(former_name) = event.as_ref().and_then(returning_topic) {
        let name = arguments.name.as_deref().unwrap_or(former_name);
        check_records(&admin, name).await.map_err(|problem| {
            CliError::failed(problem).help(format!(
                "varve cluster health names the cause; a backup may have the records: varve cluster restore \
                 --topic {former_name}@{id} --as NAME"
            ))
        })?;
    }
    print_text(&format!("Undid operation {id}{what}{renamed}."))?;
    if event
        .as_ref()
        .is_some_and(|event| has_records(event) && event.transition != Transition::TopicDeleted)
    {
        print_note(
            "Consumers that were behind have skipped these records, and their lag does not show that. \
             Move them back with varve group seek.",
        );
    }
    print_remaining(&admin, topic).await;
    Ok(())
}

/// Precedes the question of an undo or a restore.
pub(crate) fn print_new_readers(readers: &[String]) {
    for reader in readers {
        print_note(&format!("warning: {reader} gains access to the records"));
    }
}

fn explain(error: AdminError, event: Option<&ClusterEvent>) -> CliError {
    let operation = event.and_then(|event| event.operation.as_ref());
    match (error, operation.filter(|operation| has_lost_room(operation))) {
        (error, Some(DescribedOperation { id, settings, .. })) => {
            let first = if settings.is_empty() {
                ""
            } else {
                "the setting still applies, so change it back first; "
            };
            CliError::from(error).help(format!(
                "{first}a backup may have the records: varve cluster restore --topic TOPIC@{id} --as NAME"
            ))
        }
        // Their messages have their own advice.
        (
            AdminError::Rejected {
                code: ErrorCode::TopicAlreadyExists | ErrorCode::NonEmptyGroup,
                message: Some(message),
                ..
            },
            _,
        ) => CliError::failed(format!("the undo is not possible now: {message}")),
        (error, _) => error.into(),
    }
}

/// Names the operations that still keep records of a topic. A client that repeats a deletion can cause several.
async fn print_remaining(admin: &Admin, topic: Option<&str>) {
    let Some(topic) = topic else { return };
    let events = admin.history(Some(topic), 0, SEARCHED_MAX).await.unwrap_or_default();
    for (id, event) in keeping(&events).take(REMAINING_MAX) {
        let option = if event.transition == Transition::TopicDeleted { " --as NAME" } else { "" };
        print_note(&format!(
            "Operation {id} ({}) still keeps records; `varve undo {id}{option}` brings them back.",
            describe(event)
        ));
    }
}

/// The operations that keep records and are not routine, newest first.
fn keeping(events: &[ClusterEvent]) -> impl Iterator<Item = (OperationId, &ClusterEvent)> {
    events.iter().rev().filter(|event| has_records(event)).filter_map(|event| {
        let operation = event.operation.as_ref().filter(|operation| !operation.is_routine)?;
        Some((operation.id, event))
    })
}

/// The size of a deleted topic is unknown for a while after a failover.
fn has_records(event: &ClusterEvent) -> bool {
    event.operation.as_ref().is_some_and(|operation| {
        operation.keeps_records
            && (operation.kept_bytes > 0 || event.transition == Transition::TopicDeleted)
    })
}

/// Returns the operation, and its event if the user may see that.
async fn find(
    admin: &Admin,
    arguments: &UndoArgs,
) -> Result<(OperationId, Option<ClusterEvent>), CliError> {
    let id_of = |event: &ClusterEvent| event.operation.as_ref().map(|operation| operation.id);
    let events = admin.history(arguments.topic.as_deref(), 0, SEARCHED_MAX).await?;
    if let Some(id) = arguments.id.map(OperationId) {
        return Ok((id, events.into_iter().find(|event| id_of(event) == Some(id))));
    }
    let topic = arguments.topic.as_deref().unwrap_or_default();
    let found =
        last_removal(&events, topic).and_then(|event| Some((id_of(event)?, Some(event.clone()))));
    found.ok_or_else(|| match keeping(&events).next() {
        Some((id, event)) => CliError::failed(format!(
            "operation {id} ({}) concerns other topics too",
            describe(event)
        ))
        .help(format!("undo it for all of them with: varve undo {id}")),
        None => CliError::failed(format!(
            "no operation that you may see has removed records of topic {topic}"
        ))
        .help("varve history lists all operations"),
    })
}

/// After a command has removed records of topics, says how to bring them back. Apache Kafka has no
/// history, so errors are ignored.
pub(crate) async fn print_hint(admin: &Admin, topics: &[&str]) {
    for topic in topics.iter().take(HINTS_MAX) {
        let Some(operation) = last_kept(admin, Some(topic)).await else { continue };
        if topics.len() > HINTS_MAX {
            return print_note("`varve history` shows how long this can be undone.");
        }
        print_undo(&operation);
    }
}

/// The same after a change of a default.
pub(crate) async fn print_cluster_hint(admin: &Admin) {
    last_kept(admin, None).await.iter().for_each(print_undo);
}

/// The last operation, if it keeps records.
async fn last_kept(admin: &Admin, topic: Option<&str>) -> Option<DescribedOperation> {
    let event = admin.history(topic, 0, 1).await.ok()?.pop()?;
    event.operation.filter(|operation| operation.keeps_records)
}

fn print_undo(operation: &DescribedOperation) {
    let DescribedOperation { id, .. } = operation;
    print_note(&format!(
        "`varve undo {id}` takes this back, {}, while the disks have room.",
        undo_state(operation)
    ));
}
