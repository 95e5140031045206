//! Consumer groups: the list, one group, and why it is behind.

use std::collections::BTreeMap;

use axum::Extension;
use axum::extract::Query;
use maud::{Html, html};
use serde::Deserialize;
use varve_client::acl::{Operation, Resource};
use varve_client::{ConfigResource, GroupDescription, GroupLag, LagSample};
use varve_inspect::units::{count, plural, span};
use varve_inspect::{Facts, why_group};

use crate::chart::{Chart, Points};
use crate::content::visible;
use crate::listing::Listing;
use crate::page::{Page, Section};
use crate::visit::{RATE_WINDOW, Visit};
use crate::widgets::{badge, empty, findings, group_link, or_dash, stat, table, topic_link, url};

const TOPICS_SHOWN: usize = 3;
const MEMBERS_SHOWN: usize = 100;
const POINTS_MAX: usize = 180;

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct GroupName {
    name: String,
}

/// Negative values are unknown.
fn known(value: i64, format: fn(i64) -> String) -> String {
    or_dash((value >= 0).then(|| format(value)))
}

/// `text` shows the records of the partitions whose lag is known.
fn bounded(lag: &GroupLag, text: String) -> String {
    match lag.is_complete() {
        true => text,
        false => or_dash((lag.records() > 0).then(|| format!("at least {text}"))),
    }
}

fn loss(time_ms: Option<i64>) -> String {
    or_dash(time_ms.filter(|ms| *ms >= 0).map(span))
}

/// Sorts records that are not at risk after all others.
fn loss_key(time_ms: Option<i64>) -> i64 {
    time_ms.filter(|ms| *ms >= 0).unwrap_or(i64::MAX)
}

pub(crate) async fn list(
    Extension(visit): Extension<Visit>,
    Query(listing): Query<Listing>,
) -> Result<Page, Page> {
    let totals = visit.totals(false).await?;
    let notices = totals.notices();
    let mut groups = totals.groups;
    groups.retain(|group| listing.accepts(&group.group));
    let table = listing
        .table(&groups, &[])
        .sorted("Name", |group| &group.group)
        .sorted("State", |group| &group.state)
        .sorted("Type", |group| &group.group_type)
        .sorted("#Members", |group| group.members)
        .sorted("#Lag", GroupLag::records)
        .sorted("#Lag in time", GroupLag::age_ms)
        .sorted("#Time to loss", |group| loss_key(group.time_to_loss_ms()))
        .unsorted("Topics");
    let table = table.show(|group| html! {
        td.name { (group_link(&group.group)) }
        td { (badge(&group.state)) }
        td { (group.group_type) }
        td.number { (group.members) }
        td.number { (bounded(group, count(group.records()))) }
        td.number { (or_dash(group.age_ms().map(span))) }
        td.number { (loss(group.time_to_loss_ms())) }
        td {
            @for (index, topic) in group.topics.iter().take(TOPICS_SHOWN).enumerate() { @if index > 0 { ", " } (topic_link(&topic.topic)) }
            @if group.topics.len() > TOPICS_SHOWN { span.muted { " and " (group.topics.len() - TOPICS_SHOWN) " more" } }
        }
    });
    let body = html! {
        div.heading { h1 { "Groups" } (listing.search_box("Filter by name")) }
        (notices)
        section.card {
            @if !groups.is_empty() {
                (table)
            } @else if !totals.silent.is_empty() {
                (empty("The groups are unknown", html! { "The " a href="/ui" { "overview" } " shows what is wrong with the brokers." }))
            } @else if listing.filter.is_empty() {
                (empty("No groups", html! { "A group appears a few seconds after its first consumer, such as " code { "varve consume orders -g billing" } "." }))
            } @else {
                (empty("No group matches", html! { a href="/ui/groups" { "Show all groups" } }))
            }
        }
    };
    Ok(Page::new("Groups", body).section(Section::Groups).refreshed())
}

/// The heading of a page below that of a group.
pub(crate) fn subheading(group: &str, title: &str) -> Html {
    html! { div.heading { h1 { a.muted href="/ui/groups" { "Groups" } span.muted { " / " (group_link(group)) " / " } (title) } } }
}

pub(crate) async fn show(
    Extension(visit): Extension<Visit>,
    Query(GroupName { name }): Query<GroupName>,
    Query(listing): Query<Listing>,
) -> Result<Page, Page> {
    let (lag, group) =
        tokio::try_join!(visit.admin.describe_lag(&name), visit.admin.describe_group(&name))?;
    let chart = |title, format, base| Chart { title, now_ms: visit.now_ms, format, base };
    let points = |read: fn(&LagSample) -> i64, now: Option<i64>| -> Points {
        let steps = lag.history.chunks(lag.history.len().div_ceil(POINTS_MAX).max(1));
        let peaks = steps.map(|step| (step[0].time_ms, step.iter().map(read).max().unwrap_or(0)));
        peaks
            .chain(now.map(|value| (visit.now_ms, value)))
            .filter(|(_, value)| *value >= 0)
            .map(|(time_ms, value)| (time_ms.min(visit.now_ms), value.unsigned_abs()))
            .collect()
    };
    let shown = visible(&name, 120);
    let letters = if lag.is_share() { dead_letter_topic(&visit, &name).await } else { None };
    let body = html! {
        div.heading {
            h1 { a.muted href="/ui/groups" { "Groups" } span.muted { " / " } (shown) " " (badge(&lag.state)) }
            a.button href=(url("/ui/group/why", &[("name", &name)])) { "Why is it behind?" }
            @if let Some(topic) = &letters { a.button href={ "/ui/topics/" (topic) } { "Dead letters" } }
            @if visit.may(Operation::Read, Resource::group(&name)) { a.button href=(url("/ui/group/reset", &[("name", &name)])) { "Reset offsets" } }
        }
        dl.card.stats {
            (stat("Lag", bounded(&lag, plural(lag.records(), "record"))))
            (stat("Lag in time", or_dash(lag.age_ms().map(span))))
            (stat("Time to loss", loss(lag.time_to_loss_ms())))
            (stat("Members", lag.members))
            (stat("Type", lag.group_type.clone()))
            @if lag.is_share() {
                (stat("Retried", count(lag.partitions().map(|(_, partition)| i64::from(partition.retried)).sum::<i64>())))
                (stat("Waiting dead letters", count(lag.partitions().map(|(_, partition)| i64::from(partition.failed)).sum::<i64>())))
                (stat("Kept dead letters", count(lag.dead_letters())))
            }
            (stat("Coordinator", format!("broker {}", group.coordinator)))
        }
        div.pair {
            (chart("Lag in records", count as fn(u64) -> String, 1_000).draw(&[("now", points(|sample| sample.records, lag.known_records()))]))
            (chart("Lag in time", |seconds| span(seconds.cast_signed().saturating_mul(1_000)), 60).draw(&[("now", points(|sample| sample.age_ms.div_euclid(1_000), lag.age_ms().map(|age_ms| age_ms / 1_000)))]))
        }
        (partitions(&lag, &group, &listing))
        (members(&group))
    };
    Ok(Page::new(shown, body).section(Section::Groups).refreshed())
}

/// `None` if the share group has none, or the user may not see its settings.
async fn dead_letter_topic(visit: &Visit, group: &str) -> Option<String> {
    // A denied request would be in the audit log.
    if !visit.user.allows(Operation::DescribeConfigs, Resource::group(group)) {
        return None;
    }
    let settings =
        visit.admin.describe_config(&ConfigResource::Group(group.to_owned())).await.ok()?;
    let setting =
        settings.into_iter().find(|entry| entry.name == "errors.deadletterqueue.topic.name");
    setting?.value.filter(|topic| !topic.is_empty())
}

fn partitions(lag: &GroupLag, group: &GroupDescription, listing: &Listing) -> Html {
    let assigned = group.members.iter().flat_map(|member| {
        member.assignment.iter().map(move |at| ((&*at.topic, at.partition), member))
    });
    let owners: BTreeMap<_, _> = assigned.collect();
    let all: Vec<_> = lag.partitions().collect();
    let client = |topic, number| owners.get(&(topic, number)).map(|member| &member.client_id);
    let kept = [("name", &*lag.group)];
    let position = if lag.is_share() { "#First unfinished" } else { "#Committed" };
    let table = listing
        .table(&all, &kept)
        .sorted("Partition", |(topic, partition)| (topic, partition.partition))
        .sorted(position, |(_, partition)| partition.committed)
        .sorted("#End", |(_, partition)| partition.unread.high_watermark)
        .sorted("#Lag", |(_, partition)| partition.unread.records)
        .sorted("#Lag in time", |(_, partition)| partition.unread.age_ms)
        .sorted("#Time to loss", |(_, partition)| loss_key(Some(partition.unread.time_to_loss_ms)))
        .sorted("Client", |(topic, partition)| client(*topic, partition.partition));
    let table = table.show(|(topic, partition)| html! {
        td { a href={ "/ui/topics/" (topic) "?from=offset&partition=" (partition.partition) "&at=" (partition.committed.max(0)) } { (topic) "/" (partition.partition) } }
        td.number { (known(partition.committed, count)) }
        td.number { (known(partition.unread.high_watermark, count)) }
        td.number { (known(partition.unread.records, count)) }
        td.number { (known(partition.unread.age_ms, span)) }
        td.number { (loss(Some(partition.unread.time_to_loss_ms))) }
        td { (or_dash(client(*topic, partition.partition).map(|id| visible(id, 80)))) }
    });
    html! {
        section.card {
            header { h2 { "Partitions" } span.muted { "Transaction markers and aborted records are no lag." } }
            @if all.is_empty() { (empty("No offsets", html! { "The group has not committed an offset in a topic that you may describe." })) }
            @else { (table) }
        }
    }
}

fn members(group: &GroupDescription) -> Html {
    let rows = html! {
        @for member in group.members.iter().take(MEMBERS_SHOWN) {
            tr {
                td { (visible(&member.client_id, 80)) }
                td { (member.client_host.trim_start_matches('/')) }
                td.number { (member.assignment.len()) }
                td.data.muted { (visible(member.group_instance_id.as_ref().unwrap_or(&member.member_id), 120)) }
            }
        }
    };
    html! {
        section.card {
            header { h2 { "Members" } @if group.members.len() > MEMBERS_SHOWN { span.muted { "the first " (MEMBERS_SHOWN) } } }
            @if group.members.is_empty() { (empty("No members", html! { "No consumer is connected." @if !group.is_share() { " The offsets stay until they expire." } })) }
            @else { (table(&["Client", "Host", "#Partitions", "ID"], rows)) }
        }
    }
}

pub(crate) async fn why(
    Extension(visit): Extension<Visit>,
    Query(GroupName { name }): Query<GroupName>,
) -> Result<Page, Page> {
    let overview = visit.user.overview().await;
    let sees_brokers = overview.is_some();
    let facts = match overview {
        Some(overview) => Facts::of(&visit.admin, overview, visit.now_ms, RATE_WINDOW).await,
        None => Facts { now_ms: visit.now_ms, ..Facts::default() },
    };
    let causes = why_group(&visit.client, &facts, &name).await?;
    let body = html! {
        (subheading(&name, "Why"))
        section.card {
            @if !sees_brokers { p.notice { "Brokers, quotas and denials were not checked, because that needs Describe on the cluster." } }
            @if causes.is_empty() { (empty("No cause found", html! { "A stuck or slow member shows after 30 s." })) }
            (findings(&causes, visit.now_ms))
        }
    };
    Ok(Page::new("Why", body).section(Section::Groups))
}
