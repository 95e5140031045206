//! The metrics of the consumer groups that this broker coordinates, as last measured.

use varve_protocol::messages::describe_lag::{GroupLag, PartitionLag, TopicLag};
use varve_runtime::metrics::{Exposition, Kind, seconds};

use super::monitored_broker::Detail;

/// Clients choose the names and the number of groups, so their series are limited to about this size.
const SERIES_BYTES_MAX: usize = 32 << 20;
/// A line without the names of its group and its topic.
const LINE_BYTES: usize = 80;

/// A name, its help text, and its value if it has one.
type Family<T> = (&'static str, &'static str, fn(&T) -> Option<f64>);

const TOPIC_FAMILIES: [Family<TopicLag>; 5] = [
    (
        "varve_group_lag",
        "Records that the group has not consumed, in all partitions, without transaction markers and aborted records.",
        |topic| records(topic, topic.records),
    ),
    ("varve_group_lag_max", "The same for the partition with the most records.", |topic| {
        records(topic, topic.records_max)
    }),
    (
        "varve_group_lag_seconds",
        "Age of the oldest record that the group has not consumed. Missing if it is unknown.",
        |topic| time(topic.age_ms),
    ),
    (
        "varve_group_time_to_loss_seconds",
        "Time until retention may delete a record that the group has not consumed. Missing if it never does.",
        |topic| time(topic.time_to_loss_ms),
    ),
    (
        "varve_group_lag_unknown_partitions",
        "Partitions that the lag of a `group` and `topic` lacks, because no replica has responded or the owner of the group has too many. Missing if there are none.",
        |topic| count(topic.unknown_partitions.into()).filter(|count| *count > 0.0),
    ),
];

const PARTITION_FAMILIES: [Family<PartitionLag>; 4] = [
    ("varve_group_committed_offset", "Committed offset.", |partition| count(partition.committed)),
    ("varve_group_partition_lag", "varve_group_lag of one partition.", |partition| {
        count(partition.unread.records)
    }),
    (
        "varve_group_partition_lag_seconds",
        "varve_group_lag_seconds of one partition.",
        |partition| time(partition.unread.age_ms),
    ),
    (
        "varve_group_partition_time_to_loss_seconds",
        "varve_group_time_to_loss_seconds of one partition.",
        |partition| time(partition.unread.time_to_loss_ms),
    ),
];

/// Writes the metrics of one endpoint.
pub fn write_groups(groups: &[GroupLag], detail: Detail, out: &mut Exposition) {
    let total = groups.len();
    let groups = smallest(groups, detail, SERIES_BYTES_MAX);
    let name = if detail == Detail::Topics {
        "varve_groups_omitted"
    } else {
        "varve_partition_groups_omitted"
    };
    out.family(
        name,
        Kind::Gauge,
        "The largest groups, which this page lacks because its groups may use only 32 MiB.",
    );
    out.count(name, &[], (total - groups.len()) as u64);
    // A group that never commits may keep its offsets elsewhere.
    let topics = || {
        let all =
            groups.iter().flat_map(|group| group.topics.iter().map(|topic| (&*group.group, topic)));
        all.filter(|(_, topic)| topic.has_offsets)
    };
    if detail == Detail::Topics {
        write_members(&groups, out);
        for (name, help, read) in TOPIC_FAMILIES {
            out.family(name, Kind::Gauge, help);
            for (group, topic) in topics() {
                let Some(value) = read(topic) else { continue };
                out.sample(name, &[("group", group), ("topic", &topic.topic)], value);
            }
        }
        return;
    }
    for (name, help, read) in PARTITION_FAMILIES {
        out.family(name, Kind::Gauge, help);
        for (group, topic) in topics() {
            for (lag, value) in
                topic.partitions.iter().filter_map(|partition| Some((partition, read(partition)?)))
            {
                let number = lag.partition.to_string();
                let labels = [("group", group), ("topic", &topic.topic), ("partition", &number)];
                out.sample(name, &labels, value);
            }
        }
    }
}

/// As many groups as fit, the smallest first.
fn smallest(groups: &[GroupLag], detail: Detail, mut bytes_left: usize) -> Vec<&GroupLag> {
    let size = |group: &GroupLag| {
        // Escaping can double a name.
        let line = LINE_BYTES + 2 * group.group.len();
        let lines = |topic: &TopicLag| match detail {
            Detail::Topics => TOPIC_FAMILIES.len(),
            _ => PARTITION_FAMILIES.len() * topic.partitions.len(),
        };
        let topics = group.topics.iter().map(|topic| lines(topic) * (line + topic.topic.len()));
        (2 + group.rebalances.len()) * line + topics.sum::<usize>()
    };
    let mut sized: Vec<_> = groups.iter().map(|group| (size(group), group)).collect();
    sized.sort_by_key(|(size, _)| *size);
    let fit = sized.into_iter().map_while(|(size, group)| {
        bytes_left = bytes_left.checked_sub(size)?;
        Some(group)
    });
    fit.collect()
}

fn write_members(groups: &[&GroupLag], out: &mut Exposition) {
    out.family("varve_group_members", Kind::Gauge, "Members.");
    for group in groups {
        out.position("varve_group_members", &[("group", &group.group)], group.members.into());
    }
    out.family("varve_group_state", Kind::Gauge, "1 for the current state of the group.");
    for group in groups {
        out.count("varve_group_state", &[("group", &group.group), ("state", &group.state)], 1);
    }
    let name = "varve_group_rebalances_total";
    let help = "Rebalances since this broker became the coordinator of the group, by reason.";
    out.family(name, Kind::Counter, help);
    for group in groups {
        for rebalance in &group.rebalances {
            out.position(
                name,
                &[("group", &group.group), ("reason", rebalance.cause.name())],
                rebalance.count,
            );
        }
    }
}

/// A 0 that lacks partitions is unknown.
fn records(topic: &TopicLag, value: i64) -> Option<f64> {
    count(value).filter(|_| value > 0 || topic.unknown_partitions == 0)
}

/// Negative values are unknown.
fn count(value: i64) -> Option<f64> {
    (value >= 0).then_some(value as f64)
}

fn time(milliseconds: i64) -> Option<f64> {
    u64::try_from(milliseconds).ok().map(seconds)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: a group that was not measured seemed to have no lag.
    #[test]
    fn an_unknown_lag_has_no_sample() {
        let topic = TopicLag {
            has_offsets: true,
            age_ms: -1,
            unknown_partitions: 1,
            ..TopicLag::default()
        };
        let mut out = Exposition::default();
        let group = GroupLag { topics: vec![topic], ..GroupLag::default() };
        write_groups(&[group], Detail::Topics, &mut out);
        let text = out.into_text();
        let samples: Vec<_> =
            text.lines().filter(|line| line.starts_with("varve_group_lag")).collect();
        assert!(matches!(samples[..], [only] if only.contains("unknown_partitions")), "{text}");
    }

    #[test]
    fn groups_with_huge_names_neither_fill_the_page_nor_hide_others() {
        let group = |group| GroupLag { group, ..GroupLag::default() };
        let huge = (0..1_000).map(|number| format!("a{number}{}", "\"".repeat(30_000)));
        let groups: Vec<_> = huge.chain(["billing".to_owned()]).map(group).collect();
        let mut out = Exposition::default();
        write_groups(&groups, Detail::Topics, &mut out);
        let text = out.into_text();
        assert!(text.len() <= SERIES_BYTES_MAX && text.contains("{group=\"billing\"}"));
        assert!(text.contains("\nvarve_groups_omitted 7"), "{}", &text[..200]);
    }
}
