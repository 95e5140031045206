//! One topic: the frame of its pages, its replicas and its settings.

use std::collections::BTreeSet;

use axum::extract::{Path, Query};
use axum::response::Redirect;
use axum::{Extension, Form};
use maud::{Html, html};
use serde::Deserialize;
use varve_client::acl::{Operation, Resource};
use varve_client::{
    ConfigChange, ConfigEntry, ConfigResource, ConfigSource, PartitionDescription, RemoteLog,
    TopicDescription, TopicPartition,
};
use varve_inspect::impact::is_retention_setting;
use varve_inspect::units::{count, setting, setting_value, size};

use crate::listing::Listing;
use crate::page::{Page, Section};
use crate::scan::readable_ranges;
use crate::topics::reader_links;
use crate::visit::Visit;
use crate::widgets::{Dialog, confirm, or_dash, rate, stat, table};

/// DeleteRecords takes this offset for the high watermark.
const HIGH_WATERMARK: i64 = -1;

/// A page of a topic. `tab` is the end of its path.
pub(crate) async fn frame(
    visit: &Visit,
    topic: &TopicDescription,
    tab: &str,
    content: Html,
) -> Result<Page, Page> {
    let name = &topic.name;
    let totals = visit.totals(true).await?;
    let usage = totals.usage(name);
    let readers =
        totals.groups.iter().filter(|group| group.topics.iter().any(|topic| topic.topic == *name));
    let remote = uploaded(visit, name).await;
    let body = html! {
        div.heading { h1 { a.muted href="/ui/topics" { "Topics" } span.muted { " / " } (name) } }
        (totals.notices())
        dl.card.stats {
            (stat("Partitions", count(topic.partitions.len() as u64)))
            (stat("Size", or_dash(usage.bytes.map(size))))
            @if !remote.is_empty() { (stat("In the bucket", size(remote.iter().map(|log| log.size_bytes).sum()))) }
            (stat("In", or_dash(usage.rate_in.map(rate))))
            (stat("Out", or_dash(usage.rate_out.map(rate))))
            div.stat.wide { dt { "Read by" } dd { (reader_links(&totals, &Vec::from_iter(readers.map(|group| &*group.group)))) } }
        }
        nav.tabs aria-label="Topic" {
            @for (path, title) in [("", "Records"), ("/partitions", "Partitions"), ("/settings", "Settings")] {
                a href={ "/ui/topics/" (name) (path) } aria-current=[(path == tab).then_some("page")] { (title) }
            }
        }
        (content)
    };
    Ok(Page::new(name, body).section(Section::Topics))
}

/// What the bucket has of each partition. Empty unless the topic is tiered or backed up, and the user may see that.
async fn uploaded(visit: &Visit, topic: &str) -> Vec<RemoteLog> {
    // A denied request would be in the audit log.
    if !visit.may(Operation::DescribeConfigs, Resource::CLUSTER) {
        return Vec::new();
    }
    visit
        .admin
        .describe_tiering(None, Some(topic), false)
        .await
        .map(|tiering| tiering.partitions)
        .unwrap_or_default()
}

pub(crate) async fn partitions(
    Extension(visit): Extension<Visit>,
    Path(name): Path<String>,
    Query(listing): Query<Listing>,
) -> Result<Page, Page> {
    let topic = visit.admin.describe_topic(&name).await?;
    let shown = listing.rows(&topic.partitions);
    let ranges = readable_ranges(&visit, &name, shown).await?;
    let remote = uploaded(&visit, &name).await;
    let brokers: BTreeSet<i32> =
        shown.iter().flat_map(|partition| partition.replicas.iter().copied()).collect();
    let names: Vec<_> = brokers.iter().map(|id| format!("Broker {id}")).collect();
    let headings = ["Partition"]
        .into_iter()
        .chain(names.iter().map(String::as_str))
        .chain(["#First offset", "#End offset"])
        .chain(["#In the bucket", "#Not uploaded"].into_iter().filter(|_| !remote.is_empty()));
    let rows = html! {
        @for partition in shown {
            @let range = ranges.get(&partition.partition);
            tr {
                td { a href={ "/ui/topics/" (name) "?partition=" (partition.partition) } { (name) "/" (partition.partition) } @if partition.leader.is_none() { " " span.badge.bad { "no leader" } } }
                @for id in &brokers { td { (replica(partition, *id)) } }
                td.number { (or_dash(range.map(|range| count(range.start)))) }
                td.number { (or_dash(range.map(|range| count(range.end)))) }
                @if let Some(log) = usize::try_from(partition.partition).ok().and_then(|index| remote.get(index)) {
                    td.number { @if !log.lost().is_empty() { span.badge.bad { "damaged" } " " } (size(log.size_bytes)) }
                    td.number { (or_dash(range.map(|range| count((range.end - log.end.0.max(range.start)).max(0))))) }
                }
            }
        }
    };
    let content = html! { section.card { (table(&Vec::from_iter(headings), rows)) (listing.pager(topic.partitions.len(), &[])) } };
    Ok(frame(&visit, &topic, "/partitions", content).await?.refreshed())
}

fn replica(partition: &PartitionDescription, broker: i32) -> Html {
    html! {
        @if partition.leader == Some(broker) { span.badge.accent { "leader" } }
        @else if partition.isr.contains(&broker) { span.badge.plain { "in sync" } }
        @else if partition.offline_replicas.contains(&broker) { span.badge.bad { "offline" } }
        @else if partition.replicas.contains(&broker) { span.badge.warn { "behind" } }
    }
}

pub(crate) async fn settings(
    Extension(visit): Extension<Visit>,
    Path(name): Path<String>,
) -> Result<Page, Page> {
    let topic = visit.admin.describe_topic(&name).await?;
    let mut entries = visit.admin.describe_config(&ConfigResource::Topic(name.clone())).await?;
    entries.sort_by_key(|entry| (entry.source != ConfigSource::Topic, entry.name.clone()));
    let may = |operation| visit.may(operation, Resource::topic(&name));
    let rows = html! {
        @for entry in &entries {
            @let value = entry.value.as_deref().unwrap_or_default();
            tr {
                td { code title=[&entry.documentation] { (entry.name) } }
                td { @if let Some(readable) = setting(&entry.name, value) { span title=(value) { (readable) } } @else { (value) } }
                td { @if entry.source == ConfigSource::Topic { span.badge.accent { "this topic" } } @else { span.muted { "default" } } }
                td.number { @if may(Operation::AlterConfigs) && !entry.is_read_only { (edit_dialog(&name, entry)) } }
            }
        }
    };
    let destructive = |button, title: &str, verb: &str, done, text: &str| {
        let action = format!("/ui/topics/{name}/{verb}");
        Dialog { button, title, action: &action, done, confirms: Some(&name) }
            .with(html! { p { (text) } })
    };
    let content = html! {
        @if may(Operation::Delete) && !topic.is_internal {
            section.card { header {
                span.muted { "Both can be undone in the " a href="/ui/history" { "history" } ", for undo.retention.ms and while the disks have room." }
                div.actions {
                    (destructive("Empty topic", "Delete all records", "empty", "The records were deleted.", "The topic, its settings and its offsets stay."))
                    (destructive("Delete topic", "Delete the topic", "delete", "The topic was deleted.", "This also deletes its records, and the offsets that groups have committed."))
                }
            } }
        }
        section.card { (table(&["Setting", "Value", "Source", "#"], rows)) }
    };
    frame(&visit, &topic, "/settings", content).await
}

fn may_delete_records(setting: &str) -> bool {
    setting.contains("retention") || is_retention_setting(setting)
}

/// An empty value stands for the default.
pub(crate) fn config_change(name: &str, value: &str) -> ConfigChange {
    match value.trim() {
        "" => ConfigChange::delete(name),
        value => ConfigChange::set(name, setting_value(name, value)),
    }
}

fn edit_dialog(topic: &str, entry: &ConfigEntry) -> Html {
    let action = format!("/ui/topics/{topic}/settings");
    let confirms = may_delete_records(&entry.name).then_some(topic);
    Dialog {
        button: "Change",
        title: &entry.name,
        action: &action,
        done: "The setting was changed.",
        confirms,
    }
    .with(html! {
        p.muted { (entry.documentation.as_deref().unwrap_or_default()) }
        input type="hidden" name="name" value=(entry.name);
        label { "Value, with a unit such as 7d or 10GiB if it has one; leave it empty for the default" input name="value" value=[&entry.value]; }
    })
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct TopicForm {
    name: String,
    value: String,
    confirm: String,
}

pub(crate) async fn configure(
    Extension(visit): Extension<Visit>,
    Path(topic): Path<String>,
    Form(form): Form<TopicForm>,
) -> Result<Redirect, Page> {
    if may_delete_records(&form.name) {
        confirm(&form.confirm, &topic)?;
    }
    let change = config_change(&form.name, &form.value);
    visit.admin.alter_config(&ConfigResource::Topic(topic.clone()), &[change], false).await?;
    Ok(Redirect::to(&format!("/ui/topics/{topic}/settings")))
}

pub(crate) async fn empty(
    Extension(visit): Extension<Visit>,
    Path(topic): Path<String>,
    Form(form): Form<TopicForm>,
) -> Result<Redirect, Page> {
    confirm(&form.confirm, &topic)?;
    let partitions = visit.admin.describe_topic(&topic).await?.partitions;
    let ends: Vec<_> = partitions
        .iter()
        .map(|partition| (TopicPartition::new(&topic, partition.partition), HIGH_WATERMARK))
        .collect();
    visit
        .admin
        .delete_records(&ends)
        .await?
        .into_iter()
        .try_for_each(|(_, result)| result.map(drop))?;
    Ok(Redirect::to(&format!("/ui/topics/{topic}")))
}

pub(crate) async fn delete(
    Extension(visit): Extension<Visit>,
    Path(topic): Path<String>,
    Form(form): Form<TopicForm>,
) -> Result<Redirect, Page> {
    confirm(&form.confirm, &topic)?;
    visit.admin.delete_topic(&topic).await?;
    Ok(Redirect::to("/ui/topics"))
}
