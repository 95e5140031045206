//! `varve storage set-aside`: lists the data that a broker has set aside, and prints its records.

use std::io::Write;
use std::path::PathBuf;

use varve_inspect::timestamp;
use varve_server::data_dir::{self, RealDisk, SET_ASIDE_DIR, SetAsideItem};

use crate::exit::CliError;
use crate::format::{Format, RecordView};
use crate::output::{OutputArgs, print_json, print_text, quiet_pipe};
use crate::style::Style;
use crate::table::{Cell, Table};

#[derive(Debug, clap::Args)]
pub(crate) struct SetAsideArgs {
    /// Data directory
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    /// Print the records of this item, including those of aborted transactions
    #[arg(value_name = "ITEM")]
    item: Option<String>,
    /// With ITEM: print only the records of the topic with this ID
    #[arg(long, value_name = "ID", requires = "item", allow_hyphen_values = true)]
    topic_id: Option<String>,
    /// With ITEM: the format of a record, as for `varve consume`
    #[arg(short = 'f', long, default_value = r"%o %k %v\n", value_name = "FORMAT")]
    record_format: String,
    #[command(flatten)]
    output: OutputArgs,
}

pub(super) fn run(arguments: &SetAsideArgs) -> Result<(), CliError> {
    let directory = arguments.directory.display();
    let (disk, _) = data_dir::inspect(&arguments.directory).map_err(CliError::usage)?;
    let items = data_dir::list_set_aside(&disk)
        .map_err(|error| CliError::failed(format!("{directory}: {error}")))?;
    let Some(name) = &arguments.item else { return list(&items, arguments) };
    let Some(item) = items.iter().find(|item| item.name == *name) else {
        return Err(CliError::failed(format!("{directory} has no item {name}"))
            .help(format!("list the items: varve storage set-aside {directory}")));
    };
    let format = Format::parse(&arguments.record_format).map_err(CliError::usage)?;
    format.check_consumed().map_err(CliError::usage)?;
    print_records(&disk, item, arguments.topic_id.as_deref(), &format)
}

fn list(items: &[SetAsideItem], arguments: &SetAsideArgs) -> Result<(), CliError> {
    let mut table = Table::new(["ITEM", "TIME", "REASON", "TOPIC-ID", "PARTITION", "BYTES"]);
    for item in items {
        let partition = item.partition();
        table.row([
            item.name.clone().into(),
            timestamp::format("%Y-%m-%dT%H:%M:%SZ", item.time.0).map_or(Cell::None, Cell::from),
            item.reason.to_string().into(),
            partition.map_or(Cell::None, |name| name.topic_id.to_string().into()),
            partition.map_or(Cell::None, |name| name.partition.0.into()),
            i64::try_from(item.bytes).unwrap_or(i64::MAX).into(),
        ]);
    }
    if arguments.output.is_json() {
        return print_json(&table.json());
    }
    if items.is_empty() {
        return print_text("Nothing is set aside.");
    }
    let directory = arguments.directory.display();
    print_text(&format!(
        "{}\n\nTo print the records of an item: varve storage set-aside {directory} ITEM\n\
         An item may be the only copy of its records, and most items expire, so save what you need.\n\
         To give an item up, remove it from \
         {directory}/{SET_ASIDE_DIR}.",
        table.text(Style::of_stdout())
    ))
}

fn print_records(
    disk: &RealDisk,
    item: &SetAsideItem,
    topic_id: Option<&str>,
    format: &Format,
) -> Result<(), CliError> {
    let topic_of = |path: &str| item.partition_of(path).map(|name| name.topic_id.to_string());
    let is_wanted = |path: &&String| topic_id.is_none() || topic_of(path).as_deref() == topic_id;
    let paths: Vec<_> = item.files.iter().filter(is_wanted).collect();
    if let Some(id) = topic_id.filter(|_| paths.is_empty()) {
        return Err(CliError::failed(format!("{} has no topic with the ID {id}", item.name))
            .help(r"print the topic ID and key of each record with -f '%t %k\n'"));
    }
    let mut out = std::io::BufWriter::new(std::io::stdout().lock());
    let mut number = 0;
    let mut line = Vec::new();
    let mut written = Ok(());
    for path in paths {
        if !path.ends_with(".log") {
            eprintln!("{path} is not a segment; try `varve storage dump`");
            continue;
        }
        let topic = topic_of(path).unwrap_or_default();
        let partition = item.partition_of(path).map_or(-1, |name| name.partition.0);
        let dumped = data_dir::dump_records(disk, path, |batch, record| {
            let header = batch.header();
            let headers = record.headers.iter();
            if headers.len() == data_dir::DUMPED_HEADERS_MAX {
                let offset = batch.offset_of(record);
                eprintln!(
                    "{path}: printing only the first {} headers at offset {offset}",
                    headers.len()
                );
            }
            number += 1;
            let view = RecordView {
                topic: &topic,
                partition,
                offset: batch.offset_of(record).0,
                timestamp_ms: batch.timestamp_of(record).0,
                leader_epoch: header.partition_leader_epoch.0,
                attributes: header.attributes.0,
                producer_id: header.producer_id.0,
                producer_epoch: header.producer_epoch.0,
                key: record.key.as_deref(),
                value: record.value.as_deref(),
                headers: headers.map(|one| (one.key.as_ref(), one.value.as_deref())).collect(),
                log_start: -1,
                last_stable: -1,
                high_watermark: -1,
                number,
                receipt: None,
            };
            line.clear();
            format.print(&view, &mut line);
            written = out.write_all(&line);
            written.is_ok()
        });
        quiet_pipe(std::mem::replace(&mut written, Ok(())))?;
        dumped.map_err(|error| CliError::failed(format!("{path}: {error}")))?;
    }
    quiet_pipe(out.flush())
}
