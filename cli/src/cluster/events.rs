//! `varve cluster events`.

use serde_json::json;
use varve_inspect::timestamp;

use crate::clock;
use crate::connection::ConnectionArgs;
use crate::exit::CliError;
use crate::output::{OutputArgs, print_json, print_text};
use crate::style::Style;
use crate::table::Table;

/// The events in one response of a broker.
const RETURNED_MAX: usize = 10_000;

#[derive(Debug, clap::Args)]
pub(crate) struct EventsArgs {
    #[command(flatten)]
    filter: EventFilter,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Debug, clap::Args)]
pub(crate) struct EventFilter {
    /// Only events of this topic
    #[arg(short, long)]
    pub(crate) topic: Option<String>,
    /// Only events from this time on, such as -10m or 2026-01-31T12:00:00Z
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = parse_time)]
    pub(crate) since: Option<i64>,
    /// Print at most this many events, the latest ones
    #[arg(short = 'n', long, default_value_t = 200)]
    pub(crate) num: u32,
}

impl EventFilter {
    pub(crate) fn note_if_cut(&self, count: usize) {
        if count == self.num as usize {
            eprintln!("These are the latest {count} events. Use --num to see more.");
        } else if count == RETURNED_MAX {
            eprintln!(
                "A broker returns only the latest {count} events. Use --topic, or the audit log."
            );
        }
    }
}

fn parse_time(text: &str) -> Result<i64, &'static str> {
    timestamp::parse(text, clock::unix_ms()).ok_or("expected a time such as -10m or 2026-01-31")
}

pub(super) async fn run(
    connection: &ConnectionArgs,
    arguments: &EventsArgs,
) -> Result<(), CliError> {
    let EventsArgs { filter, output } = arguments;
    let EventFilter { topic, since, num } = filter;
    let admin = connection.admin().await?;
    let mut table = Table::new(["TIME", "KIND", "SUBJECT", "CHANGE", "REASON"]);
    let events = admin.describe_events(topic.as_deref(), since.unwrap_or(0), *num).await?;
    filter.note_if_cut(events.len());
    for event in events {
        let reason = match event.principal.as_str() {
            "" => event.reason.to_string(),
            principal => format!("{} ({principal} at {})", event.reason, event.address),
        };
        let time = timestamp::format("%Y-%m-%dT%H:%M:%S.%LZ", event.time_ms).ok();
        table.row([
            time.into(),
            event.kind.into(),
            event.subject.to_string().into(),
            event.change.to_string().into(),
            reason.into(),
        ]);
    }
    if output.is_json() {
        return print_json(&json!({ "events": table.json() }));
    }
    print_text(&table.text(Style::of_stdout()))
}
