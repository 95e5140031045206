//! `varve mirror verify`: reads both clusters as a consumer, and compares them.

use varve_client::Client;
use varve_client::describe_mirrors::MirrorDescription;
use varve_mirror::{
    Comparison, Failure, RemoteSide, Side, Source, Verdict, verify, verify_metadata,
};

use super::status::print_splits;
use super::{Selection, SourceLogin};
use crate::exit::{CliError, EXIT_FAILED, EXIT_UNHEALTHY};
use crate::output::{OutputArgs, print_note};
use crate::progress::Progress;
use crate::table::{Cell, Table};

/// About 256 MiB.
const KEYS_MAX: usize = 4 << 20;

#[derive(Debug, clap::Args)]
pub(crate) struct VerifyArgs {
    #[command(flatten)]
    selection: Selection,
    #[command(flatten)]
    login: SourceLogin,
    #[command(flatten)]
    output: OutputArgs,
}

pub(super) async fn run(client: Client, arguments: &VerifyArgs) -> Result<(), CliError> {
    let mirrors = arguments.selection.find(&client.admin(), |_| true).await?;
    let source = arguments.login.connect(&mirrors).await?;
    let names: Vec<_> = mirrors.iter().map(|mirror| &*mirror.source.topic).collect();
    let located = source.locate(&names).await.map_err(CliError::failed)?;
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
    if print_splits(&mirrors) {
        exit_code = EXIT_UNHEALTHY;
    }
    match verify_metadata(&source, &own, &mirrors).await {
        Ok(differences) if differences.is_empty() => {
            print_note("this cluster has the groups, settings and ACLs of the source")
        }
        Ok(differences) => {
            differences
                .iter()
                .for_each(|difference| print_note(&format!("different: {difference}")));
            exit_code = EXIT_UNHEALTHY;
        }
        Err(failure) => {
            print_note(&format!("not checked: groups, settings and ACLs: {failure}"));
            exit_code = exit_code.max(EXIT_FAILED);
        }
    }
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
    let state = usize::try_from(partition).ok().map(|index| mirror.partitions[index].state);
    let cut = state.and_then(|state| state.cut_offset());
    let comparison =
        Comparison { is_compacted, cut, keys_max: KEYS_MAX, limits: Default::default() };
    let verdict = verify(&mut theirs, &mut own, comparison).await?;
    Ok((verdict, theirs.bounds().await?.start.0))
}
