//! `varve cluster events`.

use serde_json::json;
use varve_inspect::timestamp;

use crate::clock;
use crate::connection::ConnectionArgs;
use crate::exit::CliError;
use crate::output::{OutputArgs, print_json, print_text};
use crate::style::Style;
use crate::table::Table;

#[derive(Debug, clap::Args)]
pub(crate) struct EventsArgs {
    /// Only events of this topic
    #[arg(short, long)]
    topic: Option<String>,
    /// Only events from this time on, such as -10m or 2026-01-31T12:00:00Z
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = parse_time)]
    since: Option<i64>,
    /// Print at most this many events, the latest ones
    #[arg(short = 'n', long, default_value_t = 200)]
    num: u32,
    #[command(flatten)]
    output: OutputArgs,
}

fn parse_time(text: &str) -> Result<i64, &'static str> {
    timestamp::parse(text, clock::unix_ms()).ok_or("expected a time such as -10m or 2026-01-31")
}

pub(super) async fn run(
    connection: &ConnectionArgs,
    arguments: &EventsArgs,
) -> Result<(), CliError> {
    let EventsArgs { topic, since, num, output } = arguments;
    let admin = connection.admin().await?;
    let mut table = Table::new(["TIME", "KIND", "SUBJECT", "CHANGE", "REASON"]);
    let events = admin.describe_events(topic.as_deref(), since.unwrap_or(0), *num).await?;
    if events.len() == *num as usize {
        eprintln!("These are the latest {num} events. Use --num to see more.");
    }
    for event in events {
        let time = timestamp::format("%Y-%m-%dT%H:%M:%S.%LZ", event.time_ms).ok();
        table.row([
            time.into(),
            event.kind.into(),
            event.subject.to_string().into(),
            event.change.to_string().into(),
            event.reason.to_string().into(),
        ]);
    }
    if output.is_json() {
        return print_json(&json!({ "events": table.json() }));
    }
    print_text(&table.text(Style::of_stdout()))
}
