//! `varve group describe`.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;
use varve_client::{Admin, Client, GroupDescription, GroupLag, PartitionLag, TopicPartition};
use varve_inspect::units::{plural, span};

use super::lookup;
use crate::connection::ConnectionArgs;
use crate::exit::CliError;
use crate::name_filter::NameFilter;
use crate::output::{OutputArgs, print_json, print_note, print_text};
use crate::style::{Style, one_line};
use crate::table::Table;
use crate::{clock, lag_time, positions};

/// `list` and `describe` are wanted during outages, so they do not wait long for a coordinator.
pub(super) const API_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(15);

#[derive(Debug, clap::Args)]
pub(crate) struct DescribeArgs {
    /// Group ids, or regular expressions with -r
    #[arg(required = true, value_name = "GROUP")]
    groups: Vec<String>,
    /// Treat group ids as regular expressions
    #[arg(short = 'r', long)]
    regex: bool,
    /// Print only the summary
    #[arg(short = 's', long, group = "part")]
    print_summary: bool,
    /// Print only the committed offsets
    #[arg(short = 'c', long, group = "part")]
    print_commits: bool,
    /// Print only the lag of each topic
    #[arg(short = 't', long, group = "part")]
    print_topics: bool,
    /// Do not read records for LAG-TIME, which is necessary with other brokers than varve
    #[arg(long)]
    no_lag_time: bool,
    #[command(flatten)]
    output: OutputArgs,
}

pub(super) async fn describe(
    connection: &ConnectionArgs,
    arguments: &DescribeArgs,
) -> Result<(), CliError> {
    let client = connection.connect_within(API_TIMEOUT).await?;
    let admin = client.admin();
    let names = matching(&admin, arguments).await?;
    let mut documents = Vec::new();
    let mut texts = Vec::new();
    for name in &names {
        let group = admin.describe_group(name).await?;
        let measured = admin.describe_lag(name).await.ok();
        let is_measured = measured.is_some();
        let measured = measured.unwrap_or_default();
        let mut lags = Lags::of(&admin, &group, &measured).await?;
        lags.correct(&measured);
        lags.note_gaps(&group);
        if !arguments.no_lag_time {
            lags.measure_time(&client).await;
        }
        let group_type = if measured.group_type.is_empty() {
            &group.protocol_type
        } else {
            &measured.group_type
        };
        let commits = lags.commit_table(&group);
        let topics = lags.topic_table();
        let retried: i64 =
            measured.partitions().map(|(_, partition)| i64::from(partition.retried)).sum();
        let failed: i64 =
            measured.partitions().map(|(_, partition)| i64::from(partition.failed)).sum();
        documents.push(json!({
            "group": group.group,
            "coordinator": group.coordinator,
            "type": group_type,
            "state": group.state,
            "balancer": group.protocol,
            "members": group.members.len(),
            "total_lag": lags.total(),
            "retried": is_measured.then_some(retried),
            "failed": is_measured.then_some(failed),
            "dead_letters": is_measured.then(|| measured.dead_letters()),
            "topics": topics.json(),
            "commits": commits.json(),
        }));
        let style = Style::of_stdout();
        let summary = format!(
            "GROUP        {}\nTYPE         {}\nCOORDINATOR  {}\nSTATE        {}\nBALANCER     {}\nMEMBERS      {}\n\
             TOTAL-LAG    {}",
            one_line(&group.group),
            one_line(group_type),
            group.coordinator,
            group.state,
            one_line(if group.protocol.is_empty() { "-" } else { &group.protocol }),
            group.members.len(),
            lags.total_text(),
        );
        let summary = match measured.is_share() {
            true => format!(
                "{summary}\nRETRIED      {retried}\nFAILED       {failed}\nDEAD-LETTERS {}",
                measured.dead_letters()
            ),
            false => summary,
        };
        texts.push(if arguments.print_summary {
            summary
        } else if arguments.print_topics {
            topics.text(style)
        } else if arguments.print_commits {
            commits.text(style)
        } else if commits.is_empty() {
            summary
        } else {
            format!("{summary}\n\n{}", commits.text(style))
        });
    }
    if arguments.output.is_json() {
        return print_json(&documents.into());
    }
    print_text(&texts.join("\n\n\n"))
}

async fn matching(admin: &Admin, arguments: &DescribeArgs) -> Result<Vec<String>, CliError> {
    if !arguments.regex {
        return Ok(arguments.groups.clone());
    }
    let filter = NameFilter::new(&arguments.groups, true)?;
    let coordinators = lookup::coordinators(admin).await;
    let groups = admin.list_groups(&[], &[]).await?;
    lookup::check_complete(admin, &coordinators).await?;
    let names: Vec<String> =
        groups.into_iter().map(|group| group.group).filter(|name| filter.accepts(name)).collect();
    if names.is_empty() {
        return Err(CliError::failed(format!("no group matches {}", arguments.groups.join(", ")))
            .help("list the groups: varve group list"));
    }
    Ok(names)
}

/// The lag of a group in one partition.
#[derive(Clone, Debug, Default)]
struct Lag {
    committed: Option<i64>,
    log_start: Option<i64>,
    log_end: Option<i64>,
    behind_ms: Option<i64>,
    /// Whether a varve coordinator has listed the partition.
    is_measured: bool,
    /// As a varve broker has counted them, without transaction markers and aborted records.
    unread: Option<i64>,
    time_to_loss_ms: Option<i64>,
}

impl Lag {
    /// What a varve broker has counted, or else the offsets up to the end of the log.
    fn records(&self) -> Option<i64> {
        self.unread.or_else(|| Some(self.log_end?.saturating_sub(self.first_unread()?).max(0)))
    }

    /// Without a committed offset, a varve coordinator chooses it. With other brokers, it is the
    /// start of the log.
    fn first_unread(&self) -> Option<i64> {
        let from = self.committed.or(self.log_start.filter(|_| !self.is_measured))?;
        Some(from.max(self.log_start.unwrap_or(0)))
    }

    /// The offsets of a partition without a commit that are no lag.
    fn uncounted(&self) -> Option<i64> {
        let all = self.log_end?.saturating_sub(self.log_start?);
        self.committed.is_none().then_some(all.saturating_sub(self.records()?).max(0))
    }
}

/// The lag of a group in all its partitions.
struct Lags {
    partitions: BTreeMap<TopicPartition, Lag>,
}

impl Lags {
    async fn of(
        admin: &Admin,
        group: &GroupDescription,
        measured: &GroupLag,
    ) -> Result<Self, CliError> {
        let mut partitions: BTreeMap<TopicPartition, Lag> = BTreeMap::new();
        if group.is_share() {
            for (at, offset) in admin.list_share_offsets(&group.group).await? {
                let offset = offset?;
                partitions.insert(
                    at,
                    Lag {
                        committed: offset.start,
                        unread: offset.lag.or(offset.start.is_none().then_some(0)),
                        ..Lag::default()
                    },
                );
            }
        } else {
            let positions = lookup::positions_of(admin, &group.group).await?.into_iter();
            partitions
                .extend(positions.map(|(at, committed)| (at, Lag { committed, ..Lag::default() })));
        }
        for at in group.members.iter().flat_map(|member| &member.assignment) {
            partitions.entry(at.clone()).or_default();
        }
        for (topic, partition) in
            measured.partitions().filter(|(_, partition)| partition.unread.records > 0)
        {
            partitions.entry(TopicPartition::new(topic, partition.partition)).or_default();
        }
        let topics: BTreeSet<String> = partitions.keys().map(|at| at.topic.to_string()).collect();
        let names = Vec::from_iter(topics.iter().map(String::as_str));
        let described =
            if names.is_empty() { Vec::new() } else { admin.describe_topics(&names).await? };
        let described = described.iter().filter_map(|(_, topic)| topic.as_ref().ok());
        let bounds = described.map(async |topic| (topic, positions::bounds(admin, topic).await));
        for (topic, [starts, ends]) in futures_util::future::join_all(bounds).await {
            for (at, lag) in partitions.iter_mut().filter(|(at, _)| *at.topic == *topic.name) {
                let offset =
                    |from: &positions::Listed| from.get(&at.partition)?.as_ref().ok().copied();
                lag.log_start = offset(&starts);
                lag.log_end = offset(&ends);
            }
        }
        Ok(Self { partitions })
    }

    /// Takes what the coordinator has measured, so that the lag is that of the metrics.
    fn correct(&mut self, measured: &GroupLag) {
        let known = |value: i64| (value >= 0).then_some(value);
        for (at, lag) in &mut self.partitions {
            let Some(PartitionLag { unread, .. }) = measured.partition(&at.topic, at.partition)
            else {
                continue;
            };
            lag.is_measured = true;
            lag.unread = known(unread.records);
            lag.behind_ms = known(unread.age_ms);
            lag.time_to_loss_ms = known(unread.time_to_loss_ms);
        }
    }

    fn note_gaps(&self, group: &GroupDescription) {
        if let Some((at, _)) = self.partitions.iter().find(|(_, lag)| lag.records().is_none()) {
            let unknown = self.partitions.values().filter(|lag| lag.records().is_none()).count();
            print_note(&format!(
                "The lag lacks {}. Run varve why partition {}/{}.",
                plural(unknown, "partition"),
                at.topic,
                at.partition
            ));
        }
        let lags = || self.partitions.values();
        let uncounted: i64 = lags().filter_map(Lag::uncounted).sum();
        if uncounted > 0 && !group.members.is_empty() && !group.is_share() {
            print_note(&format!(
                "Without a committed offset, the lag counts from when the members joined. They may \
                 also read up to {} from before.",
                plural(uncounted, "record")
            ));
        } else if lags().any(|lag| lag.committed.is_none() && lag.records() > Some(0)) {
            print_note("Without a committed offset, the lag counts from the start of the log.");
        }
    }

    /// Sets the age of the first record that the group has not consumed yet. The age remains
    /// unknown if the record cannot be read, because the other values are still useful.
    async fn measure_time(&mut self, client: &Client) {
        let mut asked = BTreeMap::new();
        for (at, lag) in self.partitions.iter_mut().filter(|(_, lag)| lag.behind_ms.is_none()) {
            match lag.records() {
                Some(0) => lag.behind_ms = Some(0),
                Some(_) => asked.extend(lag.first_unread().map(|from| (at.clone(), from))),
                None => {}
            }
        }
        let now = clock::unix_ms();
        for (at, timestamp_ms) in lag_time::timestamps(client, &asked).await {
            if let Some(lag) = self.partitions.get_mut(&at) {
                lag.behind_ms = Some(now.saturating_sub(timestamp_ms).max(0));
            }
        }
    }

    /// `None` if the lag of any partition is unknown.
    fn total(&self) -> Option<i64> {
        self.partitions.values().map(Lag::records).sum()
    }

    fn total_text(&self) -> String {
        let known: i64 = self.partitions.values().filter_map(Lag::records).sum();
        match self.total() {
            Some(total) => total.to_string(),
            None if known > 0 => format!("at least {known}"),
            None => "-".to_owned(),
        }
    }

    fn commit_table(&self, group: &GroupDescription) -> Table {
        let mut table = Table::new([
            "TOPIC",
            "PARTITION",
            "CURRENT-OFFSET",
            "LOG-START-OFFSET",
            "LOG-END-OFFSET",
            "LAG",
            "LAG-TIME",
            "MEMBER-ID",
            "CLIENT-ID",
            "HOST",
        ]);
        for (at, lag) in &self.partitions {
            let member = group.members.iter().find(|member| member.assignment.contains(at));
            table.row([
                at.topic.to_string().into(),
                at.partition.into(),
                lag.committed.into(),
                lag.log_start.into(),
                lag.log_end.into(),
                lag.records().into(),
                lag.behind_ms.map(span).into(),
                member.map(|member| member.member_id.clone()).into(),
                member.map(|member| member.client_id.clone()).into(),
                member.map(|member| member.client_host.clone()).into(),
            ]);
        }
        table
    }

    fn topic_table(&self) -> Table {
        let mut topics: BTreeMap<&str, Vec<&Lag>> = BTreeMap::new();
        for (at, lag) in &self.partitions {
            topics.entry(&at.topic).or_default().push(lag);
        }
        let mut table = Table::new(["TOPIC", "LAG", "LAG-TIME", "TIME-TO-LOSS"]);
        for (topic, lags) in topics {
            let records: Option<i64> = lags.iter().map(|lag| lag.records()).sum();
            let behind_ms = lags.iter().try_fold(0, |max, lag| Some(lag.behind_ms?.max(max)));
            let loss_ms = lags.iter().filter_map(|lag| lag.time_to_loss_ms).min();
            table.row([
                topic.into(),
                records.into(),
                behind_ms.map(span).into(),
                loss_ms.map(span).into(),
            ]);
        }
        table
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lag_counts_what_is_there_to_read() {
        let lag = |committed, log_start, log_end| Lag {
            committed,
            log_start: Some(log_start),
            log_end: Some(log_end),
            ..Lag::default()
        };
        assert_eq!(lag(Some(3), 0, 10).records(), Some(7));
        assert_eq!(lag(None, 2, 10).records(), Some(8));
        // Retention has deleted records after the committed offset.
        assert_eq!(lag(Some(3), 6, 10).records(), Some(4));
        assert_eq!(lag(Some(12), 6, 10).records(), Some(0));
        assert_eq!(Lag::default().records(), None);
    }

    /// Regression: a group whose only partition had no leader had a total lag of 0.
    #[test]
    fn a_sum_with_an_unknown_lag_is_unknown() {
        let partitions = BTreeMap::from([(TopicPartition::new("orders", 0), Lag::default())]);
        let mut lags = Lags { partitions };
        assert_eq!((lags.total(), lags.total_text()), (None, "-".to_owned()));
        let known = Lag { unread: Some(3), ..Lag::default() };
        lags.partitions.insert(TopicPartition::new("orders", 1), known);
        assert_eq!((lags.total(), lags.total_text()), (None, "at least 3".to_owned()));
    }

    /// Regression: without a commit, the command counted the whole log, and the metrics did not.
    #[test]
    fn the_lag_without_a_commit_is_that_of_the_coordinator() {
        let measured = |unread| Lag {
            log_start: Some(2),
            log_end: Some(10),
            is_measured: true,
            unread,
            ..Lag::default()
        };
        assert_eq!(
            [measured(Some(3)).records(), measured(Some(3)).uncounted()],
            [Some(3), Some(5)]
        );
        assert_eq!(measured(None).records(), None);
    }
}
