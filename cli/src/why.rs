//! `varve why` and `varve doctor`. The crate `varve-inspect` has their rules.

use std::time::Duration;

use serde_json::json;
use varve_client::{Client, ConnectError, ConnectHint, TopicPartition};
use varve_inspect::timestamp::readable;
use varve_inspect::units::span;
use varve_inspect::{Facts, Finding};

use crate::connection::{ConnectionArgs, connect_failed};
use crate::exit::{CliError, EXIT_FAILED, EXIT_UNHEALTHY};
use crate::output::{OutputArgs, print_json, print_text};
use crate::style::{Style, one_line};
use crate::{clock, positions};

/// A diagnosis is wanted when brokers do not respond, so it must not wait long for them.
const API_TIMEOUT: Duration = Duration::from_secs(5);
/// The rates of topics are those of this time.
const RATE_WINDOW: Duration = Duration::from_secs(3_600);
/// The text has only the first findings.
const PRINTED_MAX: usize = 20;

/// The words of one command's report.
#[derive(Clone, Copy)]
struct Wording {
    /// Precedes each finding.
    label: &'static str,
    /// Printed if there is no finding.
    otherwise: &'static str,
}

#[derive(Debug, clap::Subcommand)]
pub(crate) enum WhyCommand {
    /// Why a partition is unavailable, rejects records, or holds up consumers
    Partition {
        /// Such as orders/3
        #[arg(value_name = "TOPIC/PARTITION", value_parser = parse_partition)]
        partition: TopicPartition,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Why a consumer group or a share group is behind
    Group {
        group: String,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Why clients are slow
    Slow {
        #[command(flatten)]
        output: OutputArgs,
    },
}

fn parse_partition(text: &str) -> Result<TopicPartition, &'static str> {
    let parsed =
        text.rsplit_once('/').and_then(|(topic, partition)| Some((topic, partition.parse().ok()?)));
    parsed.map(TopicPartition::from).ok_or("expected a topic and a number, such as orders/3")
}

pub(crate) async fn run(connection: &ConnectionArgs, command: &WhyCommand) -> Result<(), CliError> {
    let (WhyCommand::Partition { output, .. }
    | WhyCommand::Group { output, .. }
    | WhyCommand::Slow { output }) = command;
    let (client, facts) = connect(connection, output).await?;
    let (findings, otherwise) = match command {
        WhyCommand::Partition { partition: at, .. } => {
            let topic = client.admin().describe_topic(&at.topic).await?;
            let numbers: Vec<i32> =
                topic.partitions.iter().map(|partition| partition.partition).collect();
            positions::check_partitions(&at.topic, &numbers, &[at.partition])?;
            let findings = varve_inspect::why_partition(&client, &facts, at, numbers.len() as i32);
            (
                findings.await,
                "No cause found: the partition works. If clients are slow, run varve why slow.",
            )
        }
        WhyCommand::Group { group, .. } => (
            varve_inspect::why_group(&client, &facts, group).await?,
            "No cause found. A stuck or slow member shows after 30 s.",
        ),
        WhyCommand::Slow { .. } => (
            varve_inspect::why_slow(&facts),
            "No cause found: the brokers respond quickly, and throttle nobody. For a consumer, run varve why group NAME.",
        ),
    };
    print(&findings, &facts, Wording { label: "Cause", otherwise }, output)
}

pub(crate) async fn doctor(
    connection: &ConnectionArgs,
    output: &OutputArgs,
) -> Result<(), CliError> {
    let (client, facts) = connect(connection, output).await?;
    let findings = varve_inspect::doctor(&client.admin(), &facts).await;
    print(&findings, &facts, Wording { label: "Risk", otherwise: "No risk found." }, output)
}

/// A failed disk or an expired certificate is a cause, and also prevents the connection.
async fn connect(
    connection: &ConnectionArgs,
    output: &OutputArgs,
) -> Result<(Client, Facts), CliError> {
    let target = connection.target()?;
    let error = match Client::with_config(target.config_within(API_TIMEOUT)).await {
        Ok(client) => {
            let facts = Facts::gather(&client.admin(), clock::unix_ms(), RATE_WINDOW).await?;
            return Ok((client, Facts { now_ms: clock::unix_ms(), ..facts }));
        }
        Err(error) => error,
    };
    if let ConnectError::BrokerFaults { faulty, .. } = &error {
        let gap = "everything else, because none of the given brokers serves clients".to_owned();
        let facts = Facts { gaps: vec![gap], ..Facts::default() };
        let wording = Wording { label: "Cause", otherwise: "" };
        print(&varve_inspect::why_not_served(faulty), &facts, wording, output)?;
        return Err(CliError::reported(EXIT_UNHEALTHY));
    }
    let owner = match error.hint() {
        Some(ConnectHint::BrokerCertificateExpired) => "the broker",
        Some(ConnectHint::ClientCertificateExpired) => "this client",
        _ => return Err(connect_failed(&error, &target)),
    };
    let finding = Finding {
        kind: "expired-certificate",
        cause: format!("{owner} has an expired certificate"),
        since_ms: None,
        evidence: vec![error.to_string()],
        advice: "replace the file; a broker loads it without a restart".to_owned(),
        command: "varve doctor".to_owned(),
    };
    print(&[finding], &Facts::default(), Wording { label: "Cause", otherwise: "" }, output)?;
    Err(CliError::reported(EXIT_UNHEALTHY))
}

fn print(
    findings: &[Finding],
    facts: &Facts,
    Wording { label, otherwise }: Wording,
    output: &OutputArgs,
) -> Result<(), CliError> {
    if output.is_json() {
        let findings = findings.iter().map(|finding| {
            json!({
                "kind": finding.kind,
                "cause": finding.cause,
                "since_ms": finding.since_ms,
                "evidence": finding.evidence,
                "advice": finding.advice,
                "command": finding.command,
            })
        });
        print_json(&json!({"findings": findings.collect::<Vec<_>>(), "not_checked": facts.gaps}))?;
    } else {
        let mut parts: Vec<_> = findings
            .iter()
            .take(PRINTED_MAX)
            .map(|finding| text(label, finding, facts.now_ms))
            .collect();
        match findings.len() {
            0 if facts.gaps.is_empty() => parts.push(Style::of_stdout().success(otherwise)),
            0 => parts.push("Nothing found, but the check is incomplete.".to_owned()),
            1..=PRINTED_MAX => {}
            all => parts.push(format!("{} more; --format json lists all", all - PRINTED_MAX)),
        }
        parts.extend(facts.gaps.iter().map(|gap| format!("Not checked: {gap}")));
        print_text(&parts.join("\n\n"))?;
    }
    match (findings, &facts.gaps[..]) {
        ([], []) => Ok(()),
        ([], _) => Err(CliError::reported(EXIT_FAILED)),
        _ => Err(CliError::reported(EXIT_UNHEALTHY)),
    }
}

fn text(label: &str, finding: &Finding, now_ms: i64) -> String {
    let style = Style::of_stdout();
    let line = |label: &str, text: &str| {
        format!("{}{}", style.dim(&format!("{label:<10}")), one_line(text))
    };
    let mut lines =
        vec![style.error(&format!("{:<10}{}", format!("{label}:"), one_line(&finding.cause)))];
    lines.extend(finding.since_ms.map(|since_ms| {
        let age = span(now_ms.saturating_sub(since_ms).max(0));
        line("Since:", &format!("{} UTC, {age} ago", readable(since_ms)))
    }));
    let labels = std::iter::once("Evidence:").chain(std::iter::repeat(""));
    lines.extend(labels.zip(&finding.evidence).map(|(label, evidence)| line(label, evidence)));
    lines.push(line("Next:", &finding.advice));
    lines.push(format!("{:<10}{}", "", style.bold(&one_line(&finding.command))));
    lines.join("\n")
}
