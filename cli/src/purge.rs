//! `varve purge`: destroys what operations have removed, and waits until no file or object has it.

use std::time::Duration;

use varve_client::{Admin, ClusterEvent, PurgeRemains, PurgeState, PurgeTarget, Subject};
use varve_inspect::history::waiting_for;
use varve_inspect::impact::Impact;
use varve_inspect::units::plural;

use crate::confirmation::{ConfirmArgs, Confirmation, Risk, preview};
use crate::connection::ConnectionArgs;
use crate::exit::{CliError, EXIT_FAILED, EXIT_UNHEALTHY};
use crate::output::{OutputArgs, print_json, print_note, print_text};

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The checks after which the command explains a broker that it still waits for.
const CHECKS_BEFORE_HINT: u32 = 60;
/// The operations that the question names.
const NAMED_OPERATIONS_MAX: usize = 20;

#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("target").required(true))]
pub(crate) struct PurgeArgs {
    /// ID of an operation in varve history
    #[arg(value_name = "ID", group = "target")]
    id: Option<u64>,
    /// All deleted topics with this name, and what was removed from the topic that has it now
    #[arg(long, value_name = "TOPIC", group = "target")]
    topic: Option<String>,
    /// Everything that the operations in the history have removed
    #[arg(long, group = "target")]
    all: bool,
    /// Print the state instead of waiting; exit with 1 unless the erasure is complete
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    output: OutputArgs,
}

pub(crate) async fn run(
    connection: &ConnectionArgs,
    arguments: &PurgeArgs,
) -> Result<(), CliError> {
    let (target, what) = match (arguments.id, &arguments.topic) {
        (Some(id), _) => (PurgeTarget::Operation(id), format!("what operation {id} has removed")),
        (None, Some(topic)) => {
            (PurgeTarget::Topic(topic.clone()), format!("all deleted records of {topic}"))
        }
        (None, None) => (PurgeTarget::All, "all deleted records of the cluster".to_owned()),
    };
    let admin = connection.admin().await?;
    let dropped = admin.preview_purge(&target).await?;
    let question = format!("Erase {what} from all disks and backups?{}", consequence(&dropped));
    let mut impact = Impact::default();
    if let Some(topic) = topic_of(&admin, arguments).await {
        preview(&admin).add_purge(&mut impact, &[&topic], false).await;
    }
    // Older backups may have the records even if no operation keeps them.
    let risk =
        Risk::wide_if((arguments.all && !dropped.is_empty()) || impact.affects_other_operations());
    Confirmation::new(question, risk)
        .with(impact)
        .ask(connection, &admin, arguments.confirm)
        .await?;
    let mut state = admin.purge(&target).await?;
    if !arguments.no_wait {
        state = wait(&admin, state).await?;
    }
    if arguments.output.is_json() {
        print_json(&serde_json::json!({
            "complete": state.is_complete() && !has_remains(&state),
            "dropped_operations": state.dropped,
            "waiting_for_brokers": state.brokers,
            "waiting_for_bucket": state.waits_for_bucket,
            "bucket_keeps_versions": state.remains.has_versions,
            "spared_topics": state.remains.spared_count,
            "copies": state.remains.copies,
        }))?;
    } else {
        print_text(&describe(&state))?;
    }
    print_remains(&state.remains);
    exit_for(&state)
}

/// Whether records under the purged name have stayed.
fn has_remains(state: &PurgeState) -> bool {
    state.remains.has_versions || state.remains.spared_count > 0
}

fn exit_for(state: &PurgeState) -> Result<(), CliError> {
    match state.is_complete() {
        false => Err(CliError::reported(EXIT_FAILED)),
        true if has_remains(state) => Err(CliError::reported(EXIT_UNHEALTHY)),
        true => Ok(()),
    }
}

fn print_remains(remains: &PurgeRemains) {
    let PurgeRemains { copies, hidden_copy_count, deleted_copy_count, .. } = remains;
    for copy in copies {
        print_note(&format!(
            "warning: topic {copy} is a copy, and may still have the records; varve topic delete {copy} --purge erases it"
        ));
    }
    if *hidden_copy_count > 0 {
        print_note(&format!(
            "warning: the records may also be in {} that you may not describe",
            plural(*hidden_copy_count, "topic")
        ));
    }
    if *deleted_copy_count > 0 {
        print_note(&format!(
            "warning: backups may have the records in {} that a restore has made; varve purge --topic erases each by its name",
            plural(*deleted_copy_count, "deleted topic")
        ));
    }
}

/// The only topic that a purge concerns.
async fn topic_of(admin: &Admin, arguments: &PurgeArgs) -> Option<String> {
    let Some(id) = arguments.id else { return arguments.topic.clone() };
    let events = admin.history(None, 0, u32::MAX).await.ok()?;
    let has_id = |event: &ClusterEvent| {
        event.operation.as_ref().is_some_and(|operation| operation.id.0 == id)
    };
    match events.into_iter().find(has_id)?.subject {
        Subject::Topic { name } => Some(name),
        _ => None,
    }
}

/// For `--purge`. All purges are committed before the first wait, because the user may end the command.
pub(crate) async fn begin(
    admin: &Admin,
    targets: &[PurgeTarget],
) -> Result<Vec<PurgeState>, CliError> {
    let mut states = Vec::new();
    for target in targets {
        states.push(admin.purge(target).await.map_err(|error| {
            CliError::from(error)
                .help("the records are deleted, but not erased; run varve purge --topic TOPIC")
        })?);
    }
    Ok(states)
}

/// Waits until the purges are complete.
pub(crate) async fn finish(admin: &Admin, states: Vec<PurgeState>) -> Result<(), CliError> {
    let mut last = None;
    for state in states {
        print_remains(&last.insert(wait(admin, state).await?).remains);
    }
    let Some(last) = last else { return Ok(()) };
    print_note(&describe(&last));
    exit_for(&last)
}

async fn wait(admin: &Admin, mut state: PurgeState) -> Result<PurgeState, CliError> {
    let mut printed = String::new();
    let mut check_count = 0;
    while !state.is_complete() {
        let line = describe(&state);
        if line != printed {
            print_note(&line);
            printed = line;
        }
        check_count += 1;
        if check_count == CHECKS_BEFORE_HINT {
            print_note(
                "The erasure continues if you end this command; varve purge shows its state again. A broker \
                 that is down erases its files when it returns. If you remove it from the cluster instead, \
                 varve no longer waits for it, and you must erase its disk yourself.",
            );
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
        state = admin.refresh_purge(&state).await.map_err(|error| {
            CliError::from(error).help("the erasure continues; varve purge shows its state again")
        })?;
    }
    Ok(state)
}

fn describe(state: &PurgeState) -> String {
    match state.is_complete() {
        true if state.remains.spared_count > 0 => format!(
            "The erasure is not complete: it has left out {} with this name, which your rights do not cover. An \
             administrator can erase the rest with varve purge --topic.",
            plural(state.remains.spared_count, "earlier topic")
        ),
        true if state.remains.has_versions => {
            "The erasure is not complete: no broker and no backup has the records, but the bucket keeps old versions \
             of its deleted objects. They stay until a lifecycle rule removes them, or their soft deletion ends; \
             see docs/tasks/bucket.md."
                .to_owned()
        }
        true if state.remains != PurgeRemains::default() => {
            "The erasure is complete for this topic, but its copies may still have the records.".to_owned()
        }
        true => "The erasure is complete: no broker of the cluster and no backup has the records."
            .to_owned(),
        false => format!("Waiting for {}.", waiting_for(&state.brokers, state.waits_for_bucket)),
    }
}

fn consequence(dropped: &[u64]) -> String {
    let named: Vec<_> = dropped.iter().take(NAMED_OPERATIONS_MAX).map(u64::to_string).collect();
    match dropped.len() {
        0 => String::new(),
        1 => format!(" Operation {} can then no longer be undone.", named[0]),
        2..=NAMED_OPERATIONS_MAX => {
            format!(" The operations {} can then no longer be undone.", named.join(", "))
        }
        count => format!(" {count} operations can then no longer be undone."),
    }
}
