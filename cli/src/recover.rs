//! `varve recover`: forms a new quorum after most voters are lost for good.

use std::net::{TcpStream, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Subcommand;
use serde_json::json;
use varve_metadata::events::list;
use varve_protocol::release::ClusterVersion;
use varve_protocol::vocabulary::{BrokerId, TimestampMs};
use varve_server::data_dir::{self, DataDir};
use varve_server::recovery::{self, Loss, RecoveredPartition, Recovery, Survivor};

use crate::clock;
use crate::exit::CliError;
use crate::output::{OutputArgs, confirm, print_json, print_text};
use crate::storage::with_check_progress;
use crate::style::Style;
use crate::table::Table;

/// How long a lost broker gets to accept a connection.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, Subcommand)]
pub(crate) enum RecoverCommand {
    /// Describe the data directory of a survivor in a file, for a plan on another machine
    Scan {
        /// Data directory of a stopped broker
        #[arg(value_name = "DIR")]
        directory: PathBuf,
        /// File to write
        #[arg(value_name = "FILE")]
        file: PathBuf,
    },
    /// Print what a recovery keeps and what it may lose; changes nothing
    Plan {
        #[command(flatten)]
        sources: Sources,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Form a new quorum from the survivors, and reject all other data directories for good
    Apply {
        #[command(flatten)]
        sources: Sources,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct Sources {
    /// The data directory or the scan of every surviving broker, also of those that do not vote
    #[arg(value_name = "DIR_OR_SCAN", required = true)]
    paths: Vec<PathBuf>,
}

/// A recovery, and the survivor that becomes the only voter.
struct Planned<'a> {
    recovery: Recovery,
    voter: BrokerId,
    directory: &'a Path,
}

pub(crate) fn run(command: &RecoverCommand) -> Result<(), CliError> {
    match command {
        RecoverCommand::Scan { directory, file } => {
            let survivor = scan(directory)?;
            std::fs::write(file, recovery::encode_scan(&survivor)).map_err(failed_at(file))?;
            let Survivor { broker, last_term, last_index, logs, .. } = survivor;
            print_text(&format!(
                "Broker {broker} has {} logs. Its metadata ends in term {last_term}, at index {last_index}.",
                logs.len()
            ))
        }
        RecoverCommand::Plan { sources, output } => print_plan(&plan(sources)?, output.is_json()),
        RecoverCommand::Apply { sources, yes } => apply(plan(sources)?, *yes),
    }
}

fn failed_at<E: std::fmt::Display>(path: &Path) -> impl Fn(E) -> CliError {
    move |error| CliError::failed(format!("{}: {error}", path.display()))
}

fn scan(directory: &Path) -> Result<Survivor, CliError> {
    let (disk, shard_count) = data_dir::inspect(directory).map_err(CliError::usage)?;
    if data_dir::is_in_use(directory) {
        return Err(failed_at(directory)("a broker is using it").help("stop all brokers first"));
    }
    with_check_progress(|on_progress| recovery::scan(&disk, shard_count, on_progress))
        .map_err(failed_at(directory))
}

fn read(path: &Path) -> Result<Survivor, CliError> {
    if path.is_dir() {
        return scan(path);
    }
    let survivor = recovery::decode_scan(&std::fs::read(path).map_err(failed_at(path))?);
    survivor.ok_or_else(|| {
        failed_at(path)("neither a data directory nor an intact file of varve recover scan")
    })
}

fn plan(Sources { paths }: &Sources) -> Result<Planned<'_>, CliError> {
    let survivors: Vec<_> = paths.iter().map(|path| read(path)).collect::<Result<_, _>>()?;
    let position = recovery::choose_voter(&survivors).map_err(CliError::failed)?;
    let (directory, voter) = (paths[position].as_path(), survivors[position].broker);
    if !directory.is_dir() {
        let help = "run this command on its machine, with its data directory and the other scans";
        return Err(CliError::failed(format!("broker {voter} has the newest metadata")).help(help));
    }
    let (disk, _) = data_dir::inspect(directory).map_err(CliError::usage)?;
    let recovery = Recovery::plan(&disk, &survivors).map_err(CliError::failed)?;
    Ok(Planned { recovery, voter, directory })
}

fn describe_loss(partition: &RecoveredPartition) -> String {
    let end = partition.best.map_or(0, |(_, end)| end.0);
    match partition.loss {
        Loss::Nothing => "nothing".to_owned(),
        Loss::End => format!("records from offset {end} on"),
        Loss::Damaged => format!("corrupt records, and those from offset {end} on"),
        Loss::Everything => "all records".to_owned(),
    }
}

fn print_plan(
    Planned { recovery, voter, .. }: &Planned<'_>,
    is_json: bool,
) -> Result<(), CliError> {
    let plan = &recovery.plan;
    let mut table = Table::new(["TOPIC", "PARTITION", "KEPT-BY", "END-OFFSET", "MAY-LOSE"]);
    for partition in &plan.partitions {
        table.row([
            partition.topic.clone().into(),
            partition.partition.0.into(),
            partition.best.map(|(id, _)| id.0).into(),
            partition.best.map(|(_, end)| end.0).into(),
            describe_loss(partition).into(),
        ]);
    }
    if is_json {
        return print_json(&json!({
            "voter": voter.0,
            "lost_brokers": plan.lost_brokers.iter().map(|id| id.0).collect::<Vec<_>>(),
            "unknown_logs": plan.unknown_logs,
            "partitions": table.json(),
        }));
    }
    let unknown = match plan.unknown_logs {
        0 => String::new(),
        count => {
            format!("\n{count} logs are not in the metadata. Their brokers will set them aside.")
        }
    };
    print_text(&format!(
        "{}\n\nBroker {voter} has the newest metadata, and becomes the only voter.\n\
         The data directories of the brokers {} are lost, and can never be used again.{unknown}\n\
         If the survivors were down or cut off before the disaster, everything since then is lost \
         too:\nrecords after each END-OFFSET, topics and settings.",
        table.text(Style::of_stdout()),
        list(&plan.lost_brokers),
    ))
}

fn apply(planned: Planned<'_>, is_confirmed: bool) -> Result<(), CliError> {
    print_plan(&planned, false)?;
    let Planned { recovery, voter, directory } = planned;
    // The new cluster would end brokers that still work.
    for (id, address) in recovery.addresses.iter().filter(|(id, _)| **id != voter) {
        let mut resolved = address.to_socket_addrs().into_iter().flatten();
        if resolved.any(|it| TcpStream::connect_timeout(&it, PROBE_TIMEOUT).is_ok()) {
            let error = CliError::failed(format!(
                "broker {id} is running at {address}; nothing was changed"
            ));
            return Err(error.help(
                "stop all brokers, and name the data directory or the scan of each survivor",
            ));
        }
    }
    let locked = DataDir::lock(directory, 1, ClusterVersion::NEWEST).map_err(CliError::failed)?;
    confirm("Recover the cluster? This cannot be undone.", is_confirmed, true)?;
    let address = recovery.addresses.get(&voter).cloned().unwrap_or_else(|| "HOST:PORT".to_owned());
    recovery.apply(locked.disk(), TimestampMs(clock::unix_ms())).map_err(failed_at(directory))?;
    print_text(&format!(
        "\nThe cluster is recovered. Next steps:\n\
         1. On every broker, cluster.voters must include \"{voter}@{address}\". If not, put it in place of \
         a lost voter.\n\
         2. Start broker {voter}, then the other survivors, then the lost brokers with empty data directories.\n\
         3. Add two voters: varve cluster quorum add-voter ID --allow-even\n\
         4. Restart all clients."
    ))
}
