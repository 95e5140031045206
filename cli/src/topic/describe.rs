//! `varve topic describe`.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;
use varve_client::mirror::MirrorSource;
use varve_client::{
    Admin, AdminError, ConfigEntry, ConfigResource, ConfigSource, OffsetSpec, PartitionDescription,
    RequestError, TopicDescription, TopicPartition,
};
use varve_inspect::ask_each;
use varve_inspect::gather::RESPONSE_TIMEOUT;
use varve_inspect::units::{setting, size};

use crate::connection::ConnectionArgs;
use crate::exit::CliError;
use crate::name_filter::matching;
use crate::output::{OutputArgs, print_json, print_text};
use crate::positions;
use crate::style::Style;
use crate::table::{Cell, Table};

#[derive(Debug, clap::Args)]
pub(crate) struct DescribeArgs {
    /// Topic names, or regular expressions with -r
    #[arg(required = true, value_name = "TOPIC")]
    topics: Vec<String>,
    /// Treat topics as regular expressions
    #[arg(short = 'r', long)]
    regex: bool,
    /// Print everything, also the settings that have their defaults
    #[arg(short = 'a', long)]
    print_all: bool,
    /// Print the partitions with their offsets
    #[arg(short = 'p', long)]
    print_partitions: bool,
    /// Print all settings, those that differ from their defaults first
    #[arg(short = 'c', long)]
    print_configs: bool,
    /// Print the summary
    #[arg(short = 's', long)]
    print_summary: bool,
    #[command(flatten)]
    output: OutputArgs,
}

pub(super) async fn describe(
    connection: &ConnectionArgs,
    arguments: &DescribeArgs,
) -> Result<(), CliError> {
    let admin = connection.admin().await?;
    let names = matching(&admin, &arguments.topics, arguments.regex).await?;
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let nothing_chosen =
        !arguments.print_partitions && !arguments.print_configs && !arguments.print_summary;
    let all = arguments.print_all || nothing_chosen || arguments.output.is_json();
    let mut documents = Vec::new();
    let mut texts = Vec::new();
    let mut failures = Vec::new();
    let racks = racks(&admin).await;
    let topics = describe_in_full(&admin, &names).await?;
    let (sizes, sources) = tokio::join!(Sizes::ask(&admin, &topics), sources(&admin));
    for (name, described) in topics {
        let topic = match described {
            Ok(topic) => topic,
            Err(error) => {
                failures.push(format!("{name}: {error}"));
                continue;
            }
        };
        let partitions = partition_table(&admin, &topic, &racks, &sizes).await;
        let size_bytes = sizes.of_topic(&topic);
        let configs = match admin.describe_config(&ConfigResource::Topic(name.clone())).await {
            Err(error)
                if error.code() == Some(varve_client::ErrorCode::TopicAuthorizationFailed)
                    && !arguments.print_configs =>
            {
                crate::output::print_note(&format!("The configs of {name} need DescribeConfigs."));
                Vec::new()
            }
            configs => configs?,
        };
        let replicas = topic.partitions.first().map_or(0, |partition| partition.replicas.len());
        let tiers = tier_table(&admin, &topic, &configs).await;
        let source = sources.get(&name);
        let mirror_of = source.filter(|source| source.promotion.is_none());
        documents.push(json!({
            "name": topic.name,
            "topic_id": topic.topic_id.to_string(),
            "internal": topic.is_internal,
            "mirror_of": mirror_of.map(|source| &source.name),
            "partition_count": topic.partitions.len(),
            "replicas": replicas,
            "size": size_bytes,
            "partitions": partitions.json(),
            "tiers": tiers.json(),
            "configs": config_table(&configs, false).json(),
        }));
        let style = Style::of_stdout();
        let mut parts = Vec::new();
        if all || arguments.print_summary {
            parts.push(format!(
                "{}\nNAME        {}\nTOPIC-ID    {}\nPARTITIONS  {}\nREPLICAS    {replicas}\nSIZE        {}{}{}",
                style.bold("SUMMARY"),
                topic.name,
                topic.topic_id,
                topic.partitions.len(),
                size_bytes.map_or_else(|| "-".to_owned(), size),
                if topic.is_internal { "\nINTERNAL    true" } else { "" },
                source.map(mirror_line).unwrap_or_default(),
            ));
        }
        if all || arguments.print_partitions {
            parts.push(format!("{}\n{}", style.bold("PARTITIONS"), partitions.text(style)));
            parts.extend(
                (!tiers.is_empty())
                    .then(|| format!("{}\n{}", style.bold("TIERS"), tiers.text(style))),
            );
        }
        if all || arguments.print_configs {
            parts.push(format!(
                "{}\n{}",
                style.bold("CONFIGS"),
                config_text(configs, !nothing_chosen || arguments.print_all)
            ));
        }
        texts.push(parts.join("\n\n"));
    }
    if arguments.output.is_json() {
        print_json(&documents.into())?;
    } else if !texts.is_empty() {
        print_text(&texts.join("\n\n\n"))?;
    }
    if failures.is_empty() { Ok(()) } else { Err(CliError::failed(failures.join("\n"))) }
}

/// Describes topics, including their eligible leader replicas if the broker supports KIP-966.
async fn describe_in_full(
    admin: &Admin,
    names: &[&str],
) -> Result<Vec<(String, Result<TopicDescription, AdminError>)>, CliError> {
    match admin.describe_topic_partitions(names).await {
        Err(AdminError::Transport { source, .. })
            if matches!(*source, RequestError::Unsupported { .. }) =>
        {
            Ok(admin.describe_topics(names).await?)
        }
        described => Ok(described?),
    }
}

/// The bytes of each replica, by its partition and its broker.
struct Sizes(BTreeMap<(TopicPartition, i32), u64>);

impl Sizes {
    /// Asks the leaders of these topics. Without Describe on the cluster, all sizes are unknown.
    async fn ask(admin: &Admin, topics: &[(String, Result<TopicDescription, AdminError>)]) -> Self {
        let partitions =
            topics.iter().flat_map(|(_, topic)| topic).flat_map(|topic| &topic.partitions);
        let leaders: BTreeSet<_> = partitions.filter_map(|partition| partition.leader).collect();
        let leaders = Vec::from_iter(leaders);
        let described =
            ask_each(&leaders, |id| async move { admin.describe_log_dirs(&[id]).await });
        let mut sizes = BTreeMap::new();
        for (broker, directories) in described.await.into_values().flatten() {
            for log in directories.into_iter().flatten().flat_map(|directory| directory.partitions)
            {
                let at = TopicPartition::new(log.topic, log.partition);
                sizes.insert((at, broker), log.size_bytes.unsigned_abs());
            }
        }
        Self(sizes)
    }

    /// On the disk of the leader.
    fn of_partition(&self, topic: &str, partition: &PartitionDescription) -> Option<u64> {
        self.0.get(&(TopicPartition::new(topic, partition.partition), partition.leader?)).copied()
    }

    /// `None` if the size of any partition is unknown.
    fn of_topic(&self, topic: &TopicDescription) -> Option<u64> {
        topic.partitions.iter().map(|partition| self.of_partition(&topic.name, partition)).sum()
    }
}

/// The source of each mirror. Without Describe on the cluster, there are none.
async fn sources(admin: &Admin) -> BTreeMap<String, MirrorSource> {
    let described = tokio::time::timeout(RESPONSE_TIMEOUT, admin.describe_mirrors()).await;
    let mirrors = described.ok().and_then(Result::ok).unwrap_or_default().mirrors;
    mirrors.into_iter().map(|mirror| (mirror.name, mirror.source)).collect()
}

fn mirror_line(source: &MirrorSource) -> String {
    let state = source.promotion.map_or("read-only", |promotion| promotion.name());
    format!("\nMIRROR-OF   {} ({state}; see varve mirror status)", source.name)
}

/// The rack of each broker that has one.
async fn racks(admin: &Admin) -> BTreeMap<i32, String> {
    let brokers = match admin.describe_all_brokers().await {
        Ok(cluster) => cluster.brokers,
        Err(_) => return BTreeMap::new(),
    };
    brokers.into_iter().filter_map(|broker| Some((broker.id, broker.rack?))).collect()
}

async fn partition_table(
    admin: &Admin,
    topic: &TopicDescription,
    racks: &BTreeMap<i32, String>,
    sizes: &Sizes,
) -> Table {
    let [starts, ends] = positions::bounds(admin, topic).await;
    let mut table = Table::new([
        "PARTITION",
        "LEADER",
        "EPOCH",
        "REPLICAS",
        "ISR",
        "ELIGIBLE",
        "RACKS",
        "LOG-START-OFFSET",
        "HIGH-WATERMARK",
        "SIZE",
        "ERROR",
    ]);
    for partition in &topic.partitions {
        let number = partition.partition;
        let offset = |from: &BTreeMap<i32, Result<i64, AdminError>>| -> Cell {
            from.get(&number).and_then(|result| result.as_ref().ok()).copied().into()
        };
        let wrong = match starts.get(&number) {
            Some(result) => result.as_ref().err().map(ToString::to_string),
            None => {
                Some(format!("no working leader; run varve why partition {}/{number}", topic.name))
            }
        };
        table.row([
            number.into(),
            partition.leader.into(),
            partition.leader_epoch.into(),
            Cell::list(&partition.replicas),
            Cell::list(&partition.isr),
            Cell::list(&partition.eligible),
            racks_of(&partition.replicas, racks).into(),
            offset(&starts),
            offset(&ends),
            sizes.of_partition(&topic.name, partition).map(Cell::Size).into(),
            wrong.into(),
        ]);
    }
    if topic
        .partitions
        .iter()
        .all(|partition| starts.get(&partition.partition).is_some_and(std::result::Result::is_ok))
    {
        table.drop_last_column();
    }
    table
}

/// Where the records of a tiered topic are. The table is empty for other topics.
async fn tier_table(admin: &Admin, topic: &TopicDescription, configs: &[ConfigEntry]) -> Table {
    let mut table = Table::new(["PARTITION", "LOCAL-START-OFFSET", "LAST-UPLOADED-OFFSET"]);
    if !configs.iter().any(|config| {
        config.name == "remote.storage.enable" && config.value.as_deref() == Some("true")
    }) {
        return table;
    }
    let ask = |spec| positions::available(admin, topic, spec);
    let (local, uploaded) =
        tokio::join!(ask(OffsetSpec::EarliestLocal), ask(OffsetSpec::LatestTiered));
    for number in topic.partitions.iter().map(|partition| partition.partition) {
        let offset = |from: &positions::Listed| -> Cell {
            from.get(&number)
                .and_then(|result| result.as_ref().ok())
                .copied()
                .filter(|offset| *offset >= 0)
                .into()
        };
        table.row([number.into(), offset(&local), offset(&uploaded)]);
    }
    table
}

/// The racks of the replicas, in the same order. `None` if no broker has a rack.
fn racks_of(replicas: &[i32], racks: &BTreeMap<i32, String>) -> Option<String> {
    let of = |id: &i32| racks.get(id).map_or("-", String::as_str);
    let words: Vec<&str> = replicas.iter().map(of).collect();
    (!racks.is_empty()).then(|| format!("[{}]", words.join(" ")))
}

fn config_text(mut entries: Vec<ConfigEntry>, with_defaults: bool) -> String {
    let style = Style::of_stdout();
    let hidden = entries
        .extract_if(.., |entry| !with_defaults && entry.source != ConfigSource::Topic)
        .count();
    let table = Some(config_table(&entries, true))
        .filter(|table| !table.is_empty())
        .map(|table| table.text(style));
    let note = (hidden > 0).then(|| {
        style.dim(&format!("{hidden} settings have the defaults of the cluster; -c prints them"))
    });
    Vec::from_iter(table.into_iter().chain(note)).join("\n")
}

/// The settings of the topic come first, then those of the cluster, then the defaults.
fn config_table(entries: &[ConfigEntry], with_units: bool) -> Table {
    let mut entries: Vec<&ConfigEntry> = entries.iter().collect();
    entries.sort_by_key(|entry| {
        (entry.source != ConfigSource::Topic, entry.source == ConfigSource::Default, &entry.name)
    });
    let mut table = Table::new(["KEY", "VALUE", "SOURCE"]);
    for entry in entries {
        let value = entry.value.as_ref().map(|value| {
            match setting(&entry.name, value).filter(|_| with_units) {
                Some(readable) if readable == "unlimited" => readable,
                Some(readable) => format!("{readable} ({value})"),
                None => value.clone(),
            }
        });
        table.row([
            entry.name.clone().into(),
            if entry.is_sensitive { "(secret)".into() } else { value.into() },
            entry.source.to_string().into(),
        ]);
    }
    table
}
