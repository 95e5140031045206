//! `varve mirror`: topics that follow another cluster.

mod promote;
mod status;
mod verify;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use varve_client::describe_mirrors::MirrorDescription;
use varve_client::manage_mirrors::{
    FROM_END, FROM_START, ManageMirrorsRequest, MirrorAction, MirrorFinding, TOPICS_MAX,
};
use varve_client::mirror::{ALL_GROUPS, MirrorOptions, MirrorSource};
use varve_client::{Admin, ClientConfig};
use varve_config::{ByteSize, MirrorConfig};
use varve_inspect::timestamp;
use varve_inspect::units::plural;
use varve_mirror::{Source, SourceSettings, find_reading_group};

use crate::clock;
use crate::connection::ConnectionArgs;
use crate::exit::{CliError, EXIT_FAILED, EXIT_UNHEALTHY};
use crate::output::{OutputArgs, print_note, print_text};
use crate::table::{Cell, Table};

/// After the loss of a site, its groups keep their dead members for a session timeout.
const GROUP_WAIT_MAX: Duration = Duration::from_secs(90);
const GROUP_CHECK_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, clap::Subcommand)]
pub(crate) enum MirrorCommand {
    /// Try on each broker what a start would do; exit with 10 if a topic cannot be mirrored, and with 1 if the source is unusable
    Check {
        #[command(flatten)]
        start: StartArgs,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Create read-only topics that follow their namesakes in another cluster, with the same offsets
    Start {
        #[command(flatten)]
        start: StartArgs,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Show the lag and the faults of mirrors; exit with 10 if one has a fault
    Status(status::StatusArgs),
    /// Stop following the source; the topics stay readable
    Pause {
        #[arg(value_name = "TOPIC", required = true)]
        topics: Vec<String>,
    },
    /// Continue after a pause or a halt, or change the rate limit or the groups
    Resume {
        #[arg(value_name = "TOPIC", required = true)]
        topics: Vec<String>,
        /// From now on, copy the offsets of the groups whose whole names match; '' is none
        #[arg(long, value_name = "REGEX")]
        groups: Option<String>,
        #[command(flatten)]
        rate: RateArgs,
    },
    /// Copy the offsets of groups now; fail unless they are exact
    Offsets {
        #[arg(value_name = "GROUP", required = true)]
        groups: Vec<String>,
    },
    /// Compare the records, groups, settings and ACLs of both clusters; exit with 10 if they differ, and with 1 if some are not checked
    Verify(verify::VerifyArgs),
    /// Fence the source, and make mirrors writable without losing a record or moving a group
    Promote(promote::PromoteArgs),
    /// Let the source take records again after a promotion has failed, or before the first write here
    Unfence {
        #[command(flatten)]
        selection: Selection,
        #[command(flatten)]
        login: SourceLogin,
    },
    /// Make mirrors writable without their source; the records that they lack are lost
    Failover(promote::FailoverArgs),
    /// On the lost site after a failover: rename its topics, and mirror them from the site that has taken over
    Resync {
        /// Name of the file SOURCE.properties in mirror.sources_dir of each broker
        source: String,
        #[arg(value_name = "TOPIC", required_unless_present = "all")]
        topics: Vec<String>,
        /// All topics that have failed over to the other site
        #[arg(long, conflicts_with = "topics")]
        all: bool,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Make promoted topics ordinary ones, and stop watching their source
    Forget {
        #[command(flatten)]
        selection: Selection,
        /// Instead, stop mirroring the future topics that match these regular expressions
        #[arg(short, long, conflicts_with = "all")]
        regex: bool,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct StartArgs {
    /// Name of the file SOURCE.properties in mirror.sources_dir of each broker
    source: String,
    #[arg(value_name = "TOPIC", required = true)]
    topics: Vec<String>,
    /// The topics are regular expressions, which also take future topics
    #[arg(short, long)]
    regex: bool,
    /// Copy the offsets of the groups whose whole names match; '' is none
    #[arg(long, default_value = ALL_GROUPS, value_name = "REGEX")]
    groups: String,
    /// Also copy the ACLs of these topics, and those of all groups and transactional IDs
    #[arg(long)]
    acls: bool,
    /// The first record to copy: start, end, or a time such as 2027-01-31 or -2h
    #[arg(long, default_value = "start", value_name = "POSITION", value_parser = parse_from, allow_hyphen_values = true)]
    from: i64,
    #[command(flatten)]
    rate: RateArgs,
}

#[derive(Debug, clap::Args)]
pub(crate) struct RateArgs {
    /// Bytes per second for each topic, such as 20MiB; 0 is no limit
    #[arg(long, value_name = "SIZE", value_parser = parse_rate)]
    rate: Option<u64>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct WaitArgs {
    /// Return at once, instead of waiting until the topics have caught up
    #[arg(long)]
    no_wait: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Selection {
    #[arg(value_name = "TOPIC", required_unless_present = "all")]
    topics: Vec<String>,
    /// All mirrors to which the command applies
    #[arg(long, conflicts_with = "topics")]
    all: bool,
    /// With --all: only the mirrors of this source
    #[arg(long, value_name = "NAME", requires = "all", conflicts_with = "topics")]
    source: Option<String>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct SourceLogin {
    /// File with your own client properties for the source [default: /etc/varve/sources/SOURCE.properties]
    #[arg(long, value_name = "FILE")]
    source_config: Option<PathBuf>,
}

/// Each finding, and the brokers that have reported it.
type Findings = BTreeMap<MirrorFinding, Vec<i32>>;

pub(crate) async fn run(
    connection: &ConnectionArgs,
    command: &MirrorCommand,
) -> Result<(), CliError> {
    let client = connection.connect().await?;
    let admin = client.admin();
    let request = |action, topics: &[String]| ManageMirrorsRequest {
        action,
        topics: topics.to_vec(),
        ..Default::default()
    };
    match command {
        MirrorCommand::Check { start, output } => {
            let request = start.request(&admin).await?;
            let findings = check(&admin, &request).await?;
            match findings.is_empty() && !output.is_json() {
                true => print_text(&format!(
                    "{} can be mirrored",
                    plural(request.topics.len(), "topic")
                ))?,
                false => table(&findings).print(output)?,
            }
            match findings.keys().any(|finding| finding.is_error) {
                true => Err(CliError::reported(EXIT_UNHEALTHY)),
                false => Ok(()),
            }
        }
        MirrorCommand::Start { start, wait } => {
            let request = start.request(&admin).await?;
            check_and_change(&admin, &request, "follows its source").await?;
            if start.regex {
                change(&admin, &start.rules(), "also takes future topics").await?;
            }
            wait.wait(&admin, &request.topics).await
        }
        MirrorCommand::Status(arguments) => status::run(&admin, arguments).await,
        MirrorCommand::Pause { topics } => {
            change(&admin, &request(MirrorAction::Pause, topics), "is paused").await
        }
        MirrorCommand::Resume { topics, groups, rate } => {
            let request = ManageMirrorsRequest {
                bytes_per_second_max: rate.rate,
                group_pattern: groups.clone(),
                ..request(MirrorAction::Resume, topics)
            };
            change(&admin, &request, "is resumed").await
        }
        MirrorCommand::Offsets { groups } => copy_offsets(&admin, groups).await,
        MirrorCommand::Verify(arguments) => verify::run(client, arguments).await,
        MirrorCommand::Promote(arguments) => promote::promote(client, arguments).await,
        MirrorCommand::Unfence { selection, login } => {
            promote::unfence(client, selection, login).await
        }
        MirrorCommand::Failover(arguments) => {
            promote::fail_over(connection, &client, arguments).await
        }
        MirrorCommand::Resync { source, topics, wait, .. } => {
            let request = ManageMirrorsRequest {
                source: source.clone(),
                ..request(MirrorAction::Resync, topics)
            };
            let topics = resync(&admin, request).await?;
            wait.wait(&admin, &topics).await
        }
        MirrorCommand::Forget { selection, regex: true } => {
            change(
                &admin,
                &request(MirrorAction::RemoveRules, &selection.topics),
                "takes no future topics",
            )
            .await
        }
        MirrorCommand::Forget { selection, regex: false } => {
            let mirrors =
                selection.find(&admin, |mirror| mirror.source.promotion.is_some()).await?;
            status::print_splits(&mirrors);
            print_note(
                "This ends the watch for late records and offsets at the source, which looks only every five seconds.",
            );
            change(&admin, &request(MirrorAction::Forget, &names(&mirrors)), "is an ordinary topic")
                .await
        }
    }
}

impl StartArgs {
    fn rules(&self) -> ManageMirrorsRequest {
        let options = MirrorOptions {
            bytes_per_second_max: self.rate.rate.unwrap_or(0),
            groups: self.groups.clone(),
            copies_acls: self.acls,
        };
        ManageMirrorsRequest {
            action: MirrorAction::AddRules,
            source: self.source.clone(),
            topics: self.topics.clone(),
            from_ms: self.from,
            options,
            ..Default::default()
        }
    }

    /// The start of the topics that the source has now.
    async fn request(&self, admin: &Admin) -> Result<ManageMirrorsRequest, CliError> {
        let topics = match self.regex {
            true => matching(admin, self.rules()).await?,
            false => self.topics.clone(),
        };
        Ok(ManageMirrorsRequest { action: MirrorAction::Start, topics, ..self.rules() })
    }
}

impl WaitArgs {
    async fn wait(&self, admin: &Admin, topics: &[String]) -> Result<(), CliError> {
        if self.no_wait || topics.is_empty() { Ok(()) } else { status::wait(admin, topics).await }
    }
}

impl Selection {
    fn has_source(&self, mirror: &MirrorDescription) -> bool {
        self.source.as_ref().is_none_or(|name| *name == mirror.source.name)
    }

    /// The named mirrors. With `--all`, those that meet a condition.
    async fn find(
        &self,
        admin: &Admin,
        is_wanted: impl Fn(&MirrorDescription) -> bool,
    ) -> Result<Vec<MirrorDescription>, CliError> {
        let mut mirrors = status::describe(admin, &self.topics).await?.mirrors;
        mirrors.retain(|mirror| !self.all || (self.has_source(mirror) && is_wanted(mirror)));
        match mirrors.is_empty() {
            true => Err(CliError::failed("the command applies to no mirror")
                .help("name the topics that --all leaves out; varve mirror status lists them")),
            false => Ok(mirrors),
        }
    }
}

impl SourceLogin {
    /// Connects to the one source of these mirrors.
    async fn connect(&self, mirrors: &[MirrorDescription]) -> Result<Source, CliError> {
        let first = one_source(mirrors)?;
        let default =
            MirrorConfig::default().sources_dir.join(format!("{}.properties", first.name));
        if let Some(file) = &self.source_config {
            varve_config::require_file("--source-config", file).map_err(CliError::usage)?;
        }
        let file = self.source_config.as_deref().unwrap_or(&default);
        let path = file.display();
        let text = std::fs::read_to_string(file).map_err(|error| {
            CliError::usage(format!("failed to read {path}: {error}"))
                .help("name a file with the client properties for the source with --source-config")
        })?;
        let unusable =
            |failure| CliError::failed(format!("failed to use the source in {path}: {failure}"));
        let settings = SourceSettings::parse(&text, ClientConfig::default().response_bytes_max);
        let source = settings.connect().await.map_err(unusable)?;
        let cluster_id = source.locate(&[]).await.map_err(unusable)?.cluster_id;
        if cluster_id != first.cluster_id {
            return Err(CliError::usage(format!(
                "{path} leads to cluster {cluster_id}, but {} follows cluster {}",
                first.topic, first.cluster_id
            )));
        }
        Ok(source)
    }
}

/// A command that ends mirrors must not take those of a second cluster by mistake.
fn one_source(mirrors: &[MirrorDescription]) -> Result<&MirrorSource, CliError> {
    let first = &mirrors.first().expect("a selection is not empty").source;
    let mut sources = mirrors.iter().map(|mirror| &mirror.source);
    match sources.find(|other| other.cluster_id != first.cluster_id) {
        Some(other) => Err(CliError::usage(format!(
            "{} follows {}, but {} follows {}",
            first.topic, first.name, other.topic, other.name
        ))
        .help("name the topics of one source, or use --all --source NAME")),
        None => Ok(first),
    }
}

fn names(mirrors: &[MirrorDescription]) -> Vec<String> {
    mirrors.iter().map(|mirror| mirror.name.clone()).collect()
}

/// The topics that a request without names would take.
async fn matching(admin: &Admin, request: ManageMirrorsRequest) -> Result<Vec<String>, CliError> {
    Ok(admin
        .manage_mirrors(None, &ManageMirrorsRequest { validate_only: true, ..request })
        .await?
        .topics)
}

async fn copy_offsets(admin: &Admin, groups: &[String]) -> Result<(), CliError> {
    let request = ManageMirrorsRequest {
        action: MirrorAction::Sync,
        groups: groups.to_vec(),
        ..Default::default()
    };
    let findings = admin.manage_mirrors(None, &request).await?.findings;
    findings.iter().for_each(print_finding);
    if findings.iter().any(|finding| finding.is_error) {
        return Err(CliError::reported(EXIT_FAILED));
    }
    groups
        .iter()
        .try_for_each(|group| print_text(&format!("{group} has the offsets of its source")))
}

/// Returns the topics.
async fn resync(admin: &Admin, mut request: ManageMirrorsRequest) -> Result<Vec<String>, CliError> {
    if request.topics.is_empty() {
        request.topics = matching(admin, request.clone()).await?;
    }
    if request.topics.is_empty() {
        return Err(CliError::failed(format!(
            "no topic of this cluster has failed over to {}",
            request.source
        ))
        .help("after varve mirror promote, name the topics"));
    }
    check_unread(admin, &request.topics).await?;
    check_and_change(admin, &request, "follows its source").await?;
    Ok(request.topics)
}

/// A member that keeps its position would skip the first records of the other site.
async fn check_unread(admin: &Admin, topics: &[String]) -> Result<(), CliError> {
    let checks = async {
        let mut noted = None;
        while let Some(reading) = find_reading_group(admin, topics).await? {
            if noted.replace(reading.clone()).as_ref() != Some(&reading) {
                print_note(&format!("waiting: {reading}; stop its members in this cluster"));
            }
            tokio::time::sleep(GROUP_CHECK_INTERVAL).await;
        }
        Ok(())
    };
    tokio::time::timeout(GROUP_WAIT_MAX, checks).await.unwrap_or_else(|_| {
        Err(CliError::failed("a group still reads the topics, and would skip records")
            .help("stop its members in this cluster, and repeat the command"))
    })
}

async fn check_and_change(
    admin: &Admin,
    request: &ManageMirrorsRequest,
    result: &str,
) -> Result<(), CliError> {
    let findings = check(admin, request).await?;
    findings.keys().for_each(print_finding);
    if findings.keys().any(|finding| finding.is_error) {
        return Err(CliError::failed("no mirror was started"));
    }
    change(admin, request, result).await
}

/// Any broker can become a leader, so each must reach the source.
async fn check(admin: &Admin, request: &ManageMirrorsRequest) -> Result<Findings, CliError> {
    let request = ManageMirrorsRequest { validate_only: true, ..request.clone() };
    let mut findings = Findings::new();
    for broker in admin.describe_cluster().await?.brokers {
        for part in parts(&request) {
            for finding in admin.manage_mirrors(Some(broker.id), &part).await?.findings {
                let brokers = findings.entry(finding).or_default();
                brokers.extend((brokers.last() != Some(&broker.id)).then_some(broker.id));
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
        let findings = admin.manage_mirrors(None, &part).await?.findings;
        for topic in &part.topics {
            match findings.iter().find(|finding| finding.is_error && finding.topic == *topic) {
                Some(error) => {
                    print_finding(error);
                    has_failed = true;
                }
                None => print_text(&format!("{topic} {result}"))?,
            }
            let notes =
                findings.iter().filter(|finding| !finding.is_error && finding.topic == *topic);
            for note in notes.filter(|_| request.action == MirrorAction::Resync) {
                print_text(&format!("{topic}: {}", note.text))?;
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
    let separator = if finding.topic.is_empty() { "" } else { ": " };
    print_note(&format!("{}: {}{separator}{}", level(finding), finding.topic, finding.text));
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
