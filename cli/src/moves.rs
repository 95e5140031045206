//! Prints planned moves of replicas, and follows running ones.

use std::collections::BTreeMap;
use std::time::Duration;

use indicatif::BinaryBytes;
use serde_json::json;
use varve_client::{Admin, PlacementChange, PlacementPlan, Reassignment, TopicPartition};
use varve_inspect::units::span;

use crate::clock;
use crate::exit::CliError;
use crate::output::{OutputArgs, print_json, print_text};
use crate::progress::Progress;
use crate::style::Style;
use crate::table::{Cell, Table};

/// The pause between two measurements.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// After this time, the sizes on a broker are unknown.
const SIZES_TIMEOUT: Duration = Duration::from_millis(1_500);

/// The options of all commands that start moves.
#[derive(Debug, clap::Args)]
pub(crate) struct MoveOptions {
    /// Print the moves without changing anything
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Do not wait for the moves; varve cluster partitions move-status shows their progress
    #[arg(long)]
    pub(crate) no_wait: bool,
    #[command(flatten)]
    pub(crate) output: OutputArgs,
}

impl MoveOptions {
    /// Requests a change, and prints its moves. Returns whether the command should wait for them.
    pub(crate) async fn request(
        &self,
        admin: &Admin,
        change: PlacementChange,
    ) -> Result<bool, CliError> {
        print_plan(&admin.alter_placement(change, self.dry_run).await?, &self.output)?;
        Ok(!self.dry_run && !self.no_wait)
    }
}

pub(crate) fn print_plan(plan: &PlacementPlan, output: &OutputArgs) -> Result<(), CliError> {
    let mut table = Table::new(["TOPIC", "PARTITION", "FROM", "TO", "BYTES", "REASON"]);
    for one in &plan.moves {
        table.row([
            one.partition.topic.to_string().into(),
            one.partition.partition.into(),
            Cell::list(&one.from),
            Cell::list(&one.to),
            one.bytes.into(),
            one.reason.clone().into(),
        ]);
    }
    let bytes: Option<i64> = plan.moves.iter().map(|one| one.bytes).sum();
    if output.is_json() {
        return print_json(
            &json!({"moves": table.json(), "bytes": bytes, "obstacles": plan.obstacles}),
        );
    }
    let summary = match plan.moves.len() {
        0 => "no moves are planned".to_owned(),
        count => {
            format!("{}\n{}, {} to copy", table.text(Style::of_stdout()), moves(count), size(bytes))
        }
    };
    print_text(&[&[summary], &plan.obstacles[..]].concat().join("\n"))
}

/// The running and the planned moves at one time.
struct Status {
    /// Each with its bytes to copy, and those that are left, if they are known.
    running: Vec<(Reassignment, Option<i64>, Option<i64>)>,
    plan: PlacementPlan,
}

impl Status {
    async fn measure(admin: &Admin) -> Result<Self, CliError> {
        // In this order, a move that starts in between is not missed.
        let mut plan = admin.describe_placement().await?;
        let running = admin.list_reassignments().await?;
        plan.moves.retain(|planned| {
            running.binary_search_by(|one| one.partition.cmp(&planned.partition)).is_err()
        });
        let sizes = if running.is_empty() { BTreeMap::new() } else { log_sizes(admin).await? };
        let measure = |one: Reassignment| {
            let size = |id: &i32| sizes.get(&(one.partition.clone(), *id)).copied();
            let complete = one.replicas.iter().filter(|id| !one.adding.contains(id));
            let full = complete.filter_map(size).max();
            // A new replica that reports no log may need all records.
            let left =
                one.adding.iter().map(|id| Some((full? - size(id).unwrap_or(0)).max(0))).sum();
            let all = one.adding.iter().map(|_| full).sum();
            (one, all, left)
        };
        Ok(Self { running: running.into_iter().map(measure).collect(), plan })
    }

    fn retain(&mut self, is_wanted: impl Fn(&TopicPartition, &[i32]) -> bool) {
        self.running.retain(|(one, ..)| is_wanted(&one.partition, &one.replicas));
        self.plan.moves.retain(|one| is_wanted(&one.partition, &one.from));
    }

    fn bytes_left(&self) -> Option<i64> {
        let running = self.running.iter().map(|(.., left)| *left);
        running.chain(self.plan.moves.iter().map(|one| one.bytes)).sum()
    }
}

/// The size of each replica on a running broker.
pub(crate) async fn log_sizes(
    admin: &Admin,
) -> Result<BTreeMap<(TopicPartition, i32), i64>, CliError> {
    let mut sizes = BTreeMap::new();
    for id in admin.describe_cluster().await?.brokers.iter().map(|broker| broker.id) {
        let described = tokio::time::timeout(SIZES_TIMEOUT, admin.describe_log_dirs(&[id])).await;
        let directories =
            described.into_iter().flatten().flatten().filter_map(|(_, result)| result.ok());
        for log in directories.flatten().flat_map(|directory| directory.partitions) {
            sizes.insert(
                (TopicPartition::new(log.topic.as_str(), log.partition), id),
                log.size_bytes,
            );
        }
    }
    Ok(sizes)
}

/// Prints the running moves. The time left follows from the progress in one second.
pub(crate) async fn print_status(admin: &Admin, output: &OutputArgs) -> Result<(), CliError> {
    let mut status = Status::measure(admin).await?;
    let mut left_ms = None;
    if !status.running.is_empty() {
        let began = clock::now();
        let before = status.bytes_left();
        tokio::time::sleep(CHECK_INTERVAL).await;
        status = Status::measure(admin).await?;
        let left = status.bytes_left();
        let passed = clock::now() - began;
        if let (Some(before), Some(left)) = (before, left)
            && left < before
        {
            left_ms =
                Some((passed.as_secs_f64() * 1e3 * left as f64 / (before - left) as f64) as i64);
        }
    }
    let mut table =
        Table::new(["TOPIC", "PARTITION", "REPLICAS", "ADDING", "REMOVING", "BYTES", "BYTES-LEFT"]);
    for (one, all, left) in &status.running {
        table.row([
            one.partition.topic.to_string().into(),
            one.partition.partition.into(),
            Cell::list(&one.replicas),
            Cell::list(&one.adding),
            Cell::list(&one.removing),
            (*all).into(),
            (*left).into(),
        ]);
    }
    let planned = status.plan.moves.len();
    let obstacles = &status.plan.obstacles;
    if output.is_json() {
        return print_json(&json!({
            "running": table.json(),
            "planned": planned,
            "bytes_left": status.bytes_left(),
            "time_left_ms": left_ms,
            "obstacles": obstacles,
        }));
    }
    let summary = match (status.running.len(), planned) {
        (0, 0) => "no moves are running or planned".to_owned(),
        (0, _) => format!(
            "{} planned, {} to copy; see varve cluster partitions plan",
            moves(planned),
            size(status.bytes_left())
        ),
        (running, _) => format!(
            "{}\n{} running, {planned} more planned; {} left, {}",
            table.text(Style::of_stdout()),
            moves(running),
            size(status.bytes_left()),
            left_ms.map_or("no progress in the last second".to_owned(), |ms| format!(
                "about {}",
                span(ms)
            )),
        ),
    };
    print_text(&[&[summary], &obstacles[..]].concat().join("\n"))
}

/// Shows the progress of the moves that `is_wanted` selects by partition and replicas, and prints
/// what holds moves up. Returns when `is_done`, which is told how many of them run and are planned.
pub(crate) async fn follow(
    admin: &Admin,
    is_wanted: impl Fn(&TopicPartition, &[i32]) -> bool,
    is_done: impl AsyncFn(usize, usize) -> Result<bool, CliError>,
) -> Result<(), CliError> {
    let progress = Progress::of_bytes("moving");
    let mut printed = Vec::new();
    loop {
        let mut status = Status::measure(admin).await?;
        status.retain(&is_wanted);
        if is_done(status.running.len(), status.plan.moves.len()).await? {
            progress.finish();
            return Ok(());
        }
        if let Some(left) = status.bytes_left() {
            progress.set_left(left.unsigned_abs());
        }
        for obstacle in status.plan.obstacles.iter().filter(|obstacle| !printed.contains(*obstacle))
        {
            progress.note(obstacle);
        }
        printed = status.plan.obstacles;
        tokio::time::sleep(CHECK_INTERVAL / 2).await;
    }
}

fn moves(count: usize) -> String {
    format!("{count} move{}", if count == 1 { "" } else { "s" })
}

fn size(bytes: Option<i64>) -> String {
    bytes
        .map_or("an unknown size".to_owned(), |bytes| BinaryBytes(bytes.unsigned_abs()).to_string())
}
