//! `varve mirror verify`: reads both clusters as a consumer, and compares their records.

use std::path::PathBuf;

use varve_client::describe_mirrors::MirrorDescription;
use varve_client::{Client, ClientConfig};
use varve_mirror::{
    Comparison, Failure, RemoteSide, Side, Source, SourceSettings, Verdict, verify,
};

use super::status::describe;
use crate::exit::{CliError, EXIT_FAILED, EXIT_UNHEALTHY};
use crate::output::OutputArgs;
use crate::progress::Progress;
use crate::table::{Cell, Table};

/// About 256 MiB.
const KEYS_MAX: usize = 4 << 20;

#[derive(Debug, clap::Args)]
pub(crate) struct VerifyArgs {
    #[arg(value_name = "TOPIC", required = true)]
    topics: Vec<String>,
    /// File with the client properties for the source, such as the one that the brokers have
    #[arg(long, value_name = "FILE")]
    source_config: PathBuf,
    #[command(flatten)]
    output: OutputArgs,
}

pub(super) async fn run(client: Client, arguments: &VerifyArgs) -> Result<(), CliError> {
    let mirrors = describe(&client.admin(), &arguments.topics).await?;
    let path = arguments.source_config.display();
    let text = std::fs::read_to_string(&arguments.source_config)
        .map_err(|error| CliError::usage(format!("failed to read {path}: {error}")))?;
    let unusable =
        |failure| CliError::failed(format!("failed to use the source in {path}: {failure}"));
    let settings = SourceSettings::parse(&text, ClientConfig::default().response_bytes_max);
    let source = settings.connect().await.map_err(unusable)?;
    let names: Vec<_> = mirrors.iter().map(|mirror| &*mirror.source.topic).collect();
    let located = source.locate(&names).await.map_err(unusable)?;
    if let Some(other) =
        mirrors.iter().find(|mirror| mirror.source.cluster_id != located.cluster_id)
    {
        return Err(CliError::usage(format!(
            "{path} leads to cluster {}, but {} follows cluster {}",
            located.cluster_id, other.name, other.source.cluster_id
        )));
    }
    let own = Source::new(client);
    let total = mirrors.iter().map(|mirror| mirror.partitions.len() as u64).sum();
    let progress = Progress::new("comparing partitions", Some(total));
    let mut table = Table::new(["TOPIC", "PARTITION", "RESULT", "START", "END", "DETAIL"]);
    let mut exit_code = 0;
    for mirror in &mirrors {
        let source_count =
            located.topic(&mirror.source.topic).map_or(0, |topic| topic.leaders.len());
        for partition in (0..).take(source_count.max(mirror.partitions.len())) {
            let verdict = match usize::try_from(partition)
                .is_ok_and(|index| index < mirror.partitions.len())
            {
                true => compare(&source, &own, mirror, partition).await,
                false => {
                    Err(Failure::Request("the mirror does not have this partition".to_owned()))
                }
            };
            let (code, result, offsets, detail) = match verdict {
                Ok((Verdict::Equal { start, end, lag }, source_start)) => {
                    let detail = match (start.0 - source_start, lag) {
                        (..=0, ..=0) => None,
                        (..=0, later) => Some(format!("the source has {later} later offsets")),
                        (earlier, later) => Some(format!(
                            "the source has {earlier} earlier and {later} later offsets"
                        )),
                    };
                    (0, "equal", [start.0.into(), end.0.into()], detail)
                }
                Ok((Verdict::Different(difference), _)) => (
                    EXIT_UNHEALTHY,
                    "different",
                    [Cell::None, Cell::None],
                    Some(difference.to_string()),
                ),
                Err(failure) => (
                    EXIT_FAILED,
                    "not checked",
                    [Cell::None, Cell::None],
                    Some(failure.to_string()),
                ),
            };
            let [start, end] = offsets;
            table.row([
                mirror.name.as_str().into(),
                partition.into(),
                result.into(),
                start,
                end,
                detail.into(),
            ]);
            exit_code = exit_code.max(code);
            progress.add(1);
        }
    }
    progress.finish();
    table.print(&arguments.output)?;
    if exit_code == 0 { Ok(()) } else { Err(CliError::reported(exit_code)) }
}

/// Also returns the first offset of the source.
async fn compare(
    source: &Source,
    own: &Source,
    mirror: &MirrorDescription,
    partition: i32,
) -> Result<(Verdict, i64), Failure> {
    let mut theirs = RemoteSide::new(source.clone(), &mirror.source.topic, partition);
    let mut own = RemoteSide::new(own.clone(), &mirror.name, partition);
    let is_compacted = theirs.is_compacted().await?;
    let comparison = Comparison { is_compacted, keys_max: KEYS_MAX, limits: Default::default() };
    let verdict = verify(&mut theirs, &mut own, comparison).await?;
    Ok((verdict, theirs.bounds().await?.start.0))
}
