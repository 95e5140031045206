//! `varve history` and `varve undo`.

use serde_json::json;
use varve_client::history::{OperationId, OperationState};
use varve_client::{Admin, ClusterEvent, Undo};
use varve_inspect::history::{describe, last_removal, undo_state};
use varve_inspect::impact::Impact;
use varve_inspect::timestamp;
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
        "kept_bytes": kept.map(|operation| operation.kept_bytes),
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
    if admin.undo(&undo.clone().validate_only(true)).await?.was_undone {
        return print_text(&format!("Operation {id} is already undone."));
    }
    let replaced = if arguments.replace { ", and delete the topic that has its name" } else { "" };
    let name = arguments.name.clone().or_else(|| Some(event?.subject.to_string()));
    let impact = match name.filter(|_| arguments.replace) {
        Some(name) => preview(&admin).replace_topic(&name).await,
        None => Impact::default(),
    };
    let risk = Risk::wide_if(impact.has_running_consumers());
    Confirmation::new(format!("Undo operation {id}{what}{replaced}?"), risk)
        .with(impact)
        .ask(connection, &admin, arguments.confirm)
        .await?;
    admin.undo(&undo).await?;
    print_text(&format!("Undid operation {id}{what}."))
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
    found.ok_or_else(|| {
        CliError::failed(format!("no operation on topic {topic} has removed records"))
            .help("varve history lists all operations, also those on the whole cluster")
    })
}

/// After a command has removed records of topics, says how to bring them back. Apache Kafka has no
/// history, so errors are ignored.
pub(crate) async fn print_hint(admin: &Admin, topics: &[&str]) {
    for topic in topics.iter().take(HINTS_MAX) {
        let events = admin.history(Some(topic), 0, 1).await.unwrap_or_default();
        let Some(operation) = last_removal(&events, topic).and_then(|last| last.operation.as_ref())
        else {
            continue;
        };
        if operation.state != OperationState::Kept {
            continue;
        }
        if topics.len() > HINTS_MAX {
            return print_note("`varve history` shows how long this can be undone.");
        }
        print_note(&format!(
            "`varve undo {}` takes this back, {}, while the disks have room.",
            operation.id,
            undo_state(operation)
        ));
    }
}
