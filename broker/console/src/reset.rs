//! Resets the offsets of a group. It commits exactly the values that the preview has shown.

use axum::extract::Query;
use axum::http::HeaderMap;
use axum::response::Redirect;
use axum::{Extension, Form};
use maud::{Html, html};
use serde::Deserialize;
use varve_client::{CommittedOffset, GroupLag, OffsetSpec, TopicPartition};
use varve_inspect::impact::Offsets;
use varve_inspect::units::{count, plural};

use crate::groups::subheading;
use crate::impact::describe;
use crate::page::{Page, Section};
use crate::scan::{offsets, readable_ranges};
use crate::visit::Visit;
use crate::widgets::{confirm, confirmation, empty, number, or_dash, table, time, url};

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Reset {
    name: String,
    topic: String,
    partition: String,
    /// "start", "end", "time" or "offset". Empty before the user has chosen.
    to: String,
    at: String,
    /// Such as `0:17,1:4`.
    offsets: String,
    confirm: String,
}

pub(crate) async fn preview(
    Extension(visit): Extension<Visit>,
    headers: HeaderMap,
    Query(reset): Query<Reset>,
) -> Result<Page, Page> {
    let lag = visit.admin.describe_lag(&reset.name).await?;
    let changes = match reset.to.is_empty() || reset.topic.is_empty() {
        true => empty(
            "Choose the new position",
            html! { "You see the old and the new offsets before anything changes." },
        ),
        false => {
            let offsets = new_offsets(&visit, &reset).await?;
            let new: Offsets = (offsets.iter())
                .map(|(number, offset)| (TopicPartition::new(&reset.topic, *number), *offset))
                .collect();
            let old: Offsets = (lag.partitions().filter(|(_, lag)| lag.committed >= 0))
                .map(|(topic, lag)| (TopicPartition::new(topic, lag.partition), lag.committed))
                .collect();
            let impact = visit.preview().seek(&reset.name, &old, &new).await;
            let impact = describe(&visit, &headers, &impact).await;
            html! { (impact) (changes(&reset, &lag, &offsets)) }
        }
    };
    let body = html! {
        (subheading(&reset.name, "Reset offsets"))
        section.card {
            header { form.filters {
                input type="hidden" name="name" value=(reset.name);
                label { "Topic" select name="topic" { @for topic in &lag.topics { option selected[topic.topic == reset.topic] { (topic.topic) } } } }
                label.narrow { "Partition" input name="partition" type="number" min="0" value=(reset.partition) placeholder="all"; }
                label { "Move to" select name="to" {
                    @for (value, text) in [("start", "The start"), ("end", "The end"), ("time", "A time"), ("offset", "An offset")] {
                        option value=(value) selected[reset.to == value] { (text) }
                    }
                } }
                label.at { "Time in UTC, or offset" input name="at" value=(reset.at) placeholder="-15m, 2026-01-31 12:00, 42"; }
                button.primary { "Preview" }
            } }
            @if lag.members > 0 { p.notice { "The group has " (plural(lag.members, "member")) ". Stop its consumers first, because they would overwrite the offsets." } }
            (changes)
        }
    };
    Ok(Page::new("Reset offsets", body).section(Section::Groups))
}

/// Each is within its log.
async fn new_offsets(visit: &Visit, reset: &Reset) -> Result<Vec<(i32, i64)>, Page> {
    let only = number::<i32>(&reset.partition, "The partition")?;
    let mut partitions = visit.admin.describe_topic(&reset.topic).await?.partitions;
    partitions.retain(|partition| only.is_none_or(|only| only == partition.partition));
    let ranges = readable_ranges(visit, &reset.topic, &partitions).await?;
    let mut wanted = match &*reset.to {
        "time" => {
            offsets(
                visit,
                &reset.topic,
                &partitions,
                OffsetSpec::Timestamp(time(&reset.at, visit.now_ms)?),
            )
            .await?
        }
        to => {
            let offset = match to {
                "start" => 0,
                "end" => i64::MAX,
                _ => number::<i64>(&reset.at, "The offset")?
                    .ok_or_else(|| Page::invalid("Enter an offset."))?
                    .max(0),
            };
            ranges.keys().map(|number| (*number, offset)).collect()
        }
    };
    wanted.retain(|number, _| ranges.contains_key(number));
    if partitions.is_empty() || wanted.len() < partitions.len() {
        return Err(Page::invalid(
            "A partition does not exist, or has no leader. Choose one that has.",
        ));
    }
    let within = |(number, offset): (i32, i64)| {
        let range = &ranges[&number];
        // No record is as late as the time if the offset is negative.
        (number, if offset < 0 { range.end } else { offset.min(range.end).max(range.start) })
    };
    Ok(wanted.into_iter().map(within).collect())
}

fn changes(reset: &Reset, lag: &GroupLag, offsets: &[(i32, i64)]) -> Html {
    let rows = html! {
        @for (number, new) in offsets {
            @let old = lag.partition(&reset.topic, *number).map(|partition| partition.committed).filter(|old| *old >= 0);
            tr {
                td { (reset.topic) "/" (number) }
                td.number { (or_dash(old.map(count))) }
                td.number { strong { (count(*new)) } }
                td { @match new - old.or(lag.partition(&reset.topic, *number).map(|partition| partition.unread.log_start)).filter(|offset| *offset >= 0).unwrap_or(*new) {
                    0 => span.muted { @if old.is_some() { "no change" } @else { "first offset" } },
                    skipped @ 1.. => span.badge.warn { "skips " (plural(skipped, "offset")) },
                    repeated => span.badge.accent { "reads " (plural(-repeated, "offset")) " again" },
                } }
            }
        }
    };
    let values: Vec<_> =
        offsets.iter().map(|(number, offset)| format!("{number}:{offset}")).collect();
    html! {
        (table(&["Partition", "#Old offset", "#New offset", "Effect"], rows))
        form.filters.footer method="post" action="/ui/group/reset" data-done="The offsets were changed." {
            input type="hidden" name="name" value=(reset.name);
            input type="hidden" name="topic" value=(reset.topic);
            input type="hidden" name="offsets" value=(values.join(","));
            (confirmation(&reset.name))
            button.danger { "Commit these offsets" }
        }
    }
}

pub(crate) async fn apply(
    Extension(visit): Extension<Visit>,
    Form(reset): Form<Reset>,
) -> Result<Redirect, Page> {
    confirm(&reset.confirm, &reset.name)?;
    let parse = |pair: &str| {
        let (number, offset) = pair.split_once(':')?;
        Some((TopicPartition::new(&reset.topic, number.parse().ok()?), offset.parse::<i64>().ok()?))
    };
    let offsets: Option<Vec<_>> = reset.offsets.split(',').map(parse).collect();
    let offsets =
        offsets.ok_or_else(|| Page::invalid("The form has no offsets. Open the preview again."))?;
    let results =
        if visit.admin.describe_group(&reset.name).await.is_ok_and(|group| group.is_share()) {
            visit.admin.alter_share_offsets(&reset.name, &offsets).await?
        } else {
            let offsets: Vec<_> = offsets
                .into_iter()
                .map(|(at, offset)| (at, CommittedOffset::new(offset)))
                .collect();
            visit.admin.alter_group_offsets(&reset.name, &offsets).await?
        };
    results.into_iter().try_for_each(|(_, result)| result)?;
    Ok(Redirect::to(&url("/ui/group", &[("name", &reset.name)])))
}
