//! `varve mirror`: topics that follow another cluster.

mod status;
mod verify;

use std::collections::BTreeMap;

use varve_client::Admin;
use varve_client::manage_mirrors::{
    FROM_END, FROM_START, ManageMirrorsRequest, MirrorAction, MirrorFinding, TOPICS_MAX,
};
use varve_config::ByteSize;
use varve_inspect::timestamp;
use varve_inspect::units::plural;

use crate::clock;
use crate::connection::ConnectionArgs;
use crate::exit::{CliError, EXIT_FAILED, EXIT_UNHEALTHY};
use crate::output::{OutputArgs, print_note, print_text};
use crate::table::{Cell, Table};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum MirrorCommand {
    /// Try on each broker what a start would do; exit with 10 if a topic cannot be mirrored, and with 1 if the source is unusable
    Check {
        #[command(flatten)]
        source: SourceArgs,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Create read-only topics that follow their namesakes in another cluster, with the same offsets
    Start {
        #[command(flatten)]
        source: SourceArgs,
        #[command(flatten)]
        rate: RateArgs,
        /// Return at once, instead of waiting until the topics have caught up
        #[arg(long)]
        no_wait: bool,
    },
    /// Show the lag and the faults of mirrors; exit with 10 if one has a fault
    Status(status::StatusArgs),
    /// Stop following the source; the topics stay readable
    Pause {
        #[arg(value_name = "TOPIC", required = true)]
        topics: Vec<String>,
    },
    /// Continue after a pause or a halt, or change the rate limit
    Resume {
        #[arg(value_name = "TOPIC", required = true)]
        topics: Vec<String>,
        #[command(flatten)]
        rate: RateArgs,
    },
    /// Compare the records of both clusters; exit with 10 if they differ, and with 1 if some are not checked
    Verify(verify::VerifyArgs),
}

#[derive(Debug, clap::Args)]
pub(crate) struct SourceArgs {
    /// Name of the file SOURCE.properties in mirror.sources_dir of each broker
    source: String,
    #[arg(value_name = "TOPIC", required = true)]
    topics: Vec<String>,
    /// The first record to copy: start, end, or a time such as 2027-01-31 or -2h
    #[arg(long, default_value = "start", value_name = "POSITION", value_parser = parse_from, allow_hyphen_values = true)]
    from: i64,
}

#[derive(Debug, clap::Args)]
pub(crate) struct RateArgs {
    /// Bytes per second for each topic, such as 20MiB; 0 is no limit
    #[arg(long, value_name = "SIZE", value_parser = parse_rate)]
    rate: Option<u64>,
}

/// Each finding, and the brokers that have reported it.
type Findings = BTreeMap<MirrorFinding, Vec<i32>>;

pub(crate) async fn run(
    connection: &ConnectionArgs,
    command: &MirrorCommand,
) -> Result<(), CliError> {
    let client = connection.connect().await?;
    let admin = client.admin();
    let request = |action, topics: &[String], bytes_per_second_max| ManageMirrorsRequest {
        action,
        topics: topics.to_vec(),
        bytes_per_second_max,
        ..Default::default()
    };
    match command {
        MirrorCommand::Check { source, output } => {
            let findings = check(&admin, source).await?;
            match findings.is_empty() && !output.is_json() {
                true => print_text(&format!(
                    "{} can be mirrored",
                    plural(source.topics.len(), "topic")
                ))?,
                false => table(&findings).print(output)?,
            }
            match findings.keys().any(|finding| finding.is_error) {
                true => Err(CliError::reported(EXIT_UNHEALTHY)),
                false => Ok(()),
            }
        }
        MirrorCommand::Start { source, rate, no_wait } => {
            let findings = check(&admin, source).await?;
            findings.keys().for_each(print_finding);
            if findings.keys().any(|finding| finding.is_error) {
                return Err(CliError::failed("no mirror was started"));
            }
            let start = ManageMirrorsRequest {
                bytes_per_second_max: rate.rate,
                ..source.request(MirrorAction::Start)
            };
            change(&admin, &start, "follows its source").await?;
            if *no_wait { Ok(()) } else { status::wait(&admin, &source.topics).await }
        }
        MirrorCommand::Status(arguments) => status::run(&admin, arguments).await,
        MirrorCommand::Pause { topics } => {
            change(&admin, &request(MirrorAction::Pause, topics, None), "is paused").await
        }
        MirrorCommand::Resume { topics, rate } => {
            change(&admin, &request(MirrorAction::Resume, topics, rate.rate), "is resumed").await
        }
        MirrorCommand::Verify(arguments) => verify::run(client, arguments).await,
    }
}

impl SourceArgs {
    fn request(&self, action: MirrorAction) -> ManageMirrorsRequest {
        ManageMirrorsRequest {
            action,
            source: self.source.clone(),
            topics: self.topics.clone(),
            from_ms: self.from,
            bytes_per_second_max: None,
        }
    }
}

/// Any broker can become a leader, so each must reach the source.
async fn check(admin: &Admin, source: &SourceArgs) -> Result<Findings, CliError> {
    let request = source.request(MirrorAction::Check);
    let mut findings = Findings::new();
    for broker in admin.describe_cluster().await?.brokers {
        for part in parts(&request) {
            for finding in admin.manage_mirrors(Some(broker.id), &part).await? {
                findings.entry(finding).or_default().push(broker.id);
            }
        }
    }
    Ok(findings)
}

async fn change(
    admin: &Admin,
    request: &ManageMirrorsRequest,
    result: &str,
) -> Result<(), CliError> {
    let mut has_failed = false;
    for part in parts(request) {
        let findings = admin.manage_mirrors(None, &part).await?;
        for topic in &part.topics {
            match findings.iter().find(|finding| finding.is_error && finding.topic == *topic) {
                Some(error) => {
                    print_finding(error);
                    has_failed = true;
                }
                None => print_text(&format!("{topic} {result}"))?,
            }
        }
    }
    if has_failed { Err(CliError::reported(EXIT_FAILED)) } else { Ok(()) }
}

fn parts(request: &ManageMirrorsRequest) -> impl Iterator<Item = ManageMirrorsRequest> {
    let chunks = request.topics.chunks(TOPICS_MAX);
    chunks.map(|topics| ManageMirrorsRequest { topics: topics.to_vec(), ..request.clone() })
}

fn level(finding: &MirrorFinding) -> &'static str {
    if finding.is_error { "error" } else { "warning" }
}

fn print_finding(finding: &MirrorFinding) {
    print_note(&format!("{}: {}: {}", level(finding), finding.topic, finding.text));
}

fn table(findings: &Findings) -> Table {
    let mut table = Table::new(["TOPIC", "BROKERS", "LEVEL", "FINDING"]);
    for (finding, brokers) in findings {
        let text = finding.text.to_string();
        table.row([
            finding.topic.as_str().into(),
            Cell::list(brokers),
            level(finding).into(),
            text.into(),
        ]);
    }
    table
}

fn parse_from(text: &str) -> Result<i64, String> {
    match text {
        "start" => Ok(FROM_START),
        "end" => Ok(FROM_END),
        _ => timestamp::parse(text.trim_start_matches('@'), clock::unix_ms())
            .filter(|time_ms| *time_ms >= 0)
            .ok_or_else(|| {
                "expected start, end, or a time such as 2027-01-31T12:00:00Z or -2h".to_owned()
            }),
    }
}

fn parse_rate(text: &str) -> Result<u64, String> {
    let size = ByteSize::parse(text.strip_suffix("/s").unwrap_or(text));
    size.map(|size| size.0).ok_or_else(|| "expected a size such as 20MiB".to_owned())
}
