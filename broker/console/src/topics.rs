//! The list of topics.

use std::collections::BTreeMap;

use axum::extract::Query;
use axum::response::Redirect;
use axum::{Extension, Form};
use maud::{Html, html};
use serde::Deserialize;
use varve_client::{NewTopic, TopicListing};
use varve_inspect::units::{setting_value, size};

use crate::listing::Listing;
use crate::page::{Page, Section};
use crate::visit::{Totals, Visit};
use crate::widgets::{Dialog, empty, group_link, number, or_dash, rate, topic_link};

const READERS_SHOWN: usize = 3;

pub(crate) async fn list(
    Extension(visit): Extension<Visit>,
    Query(listing): Query<Listing>,
) -> Result<Page, Page> {
    let (topics, totals) = tokio::join!(visit.admin.list_topics(), visit.totals(true));
    let mut topics = topics?;
    let totals = totals?;
    topics.retain(|topic| {
        listing.accepts(&topic.name) && (!topic.is_internal || !listing.filter.is_empty())
    });
    topics.sort_by(|left, right| left.name.cmp(&right.name));
    let mut readers: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for group in &totals.groups {
        group
            .topics
            .iter()
            .for_each(|topic| readers.entry(&topic.topic).or_default().push(&group.group));
    }
    let usage = |topic: &TopicListing| totals.usage(&topic.name);
    let table = listing
        .table(&topics, &[])
        .sorted("Name", |topic| &topic.name)
        .sorted("#Partitions", |topic| topic.partitions)
        .sorted("#Replicas", |topic| topic.replication_factor)
        .sorted("#Size", |topic| usage(topic).bytes)
        .sorted("#In", |topic| usage(topic).rate_in)
        .sorted("#Out", |topic| usage(topic).rate_out)
        .unsorted("Read by");
    let table = table.show(|topic| html! {
        td.name { (topic_link(&topic.name)) @if topic.is_internal { " " span.badge.plain { "internal" } } }
        td.number { (topic.partitions) }
        td.number { (topic.replication_factor) }
        td.number { (or_dash(usage(topic).bytes.map(size))) }
        td.number { (or_dash(usage(topic).rate_in.map(rate))) }
        td.number { (or_dash(usage(topic).rate_out.map(rate))) }
        td { (reader_links(&totals, readers.get(&*topic.name).map_or(&[], Vec::as_slice))) }
    });
    let body = html! {
        div.heading {
            h1 { "Topics" }
            (listing.search_box("Filter by name"))
            @if !visit.user.is_read_only() { (create_dialog()) }
        }
        (totals.notices())
        section.card {
            @if !topics.is_empty() {
                (table)
            } @else if listing.filter.is_empty() {
                (empty("No topics", html! { "There is no topic that you may describe. Create one here, or with " code { "varve topic create orders" } "." }))
            } @else {
                (empty("No topic matches", html! { a href="/ui/topics" { "Show all topics" } }))
            }
        }
    };
    Ok(Page::new("Topics", body).section(Section::Topics).refreshed())
}

pub(crate) fn reader_links(totals: &Totals, groups: &[&str]) -> Html {
    html! {
        @for (index, group) in groups.iter().take(READERS_SHOWN).enumerate() { @if index > 0 { ", " } (group_link(group)) }
        @if groups.len() > READERS_SHOWN { span.muted { " and " (groups.len() - READERS_SHOWN) " more" } }
        @if groups.is_empty() { span.muted { @if totals.silent.is_empty() { "no group" } @else { "–" } } }
    }
}

fn create_dialog() -> Html {
    let dialog = Dialog {
        button: "Create topic",
        title: "Create a topic",
        action: "/ui/topics",
        done: "The topic was created.",
        confirms: None,
    };
    dialog.with(html! {
        label { "Name" input name="name" required maxlength="249"; }
        div.pair {
            label { "Partitions" input name="partitions" type="number" min="1" placeholder="default"; }
            label { "Replicas" input name="replicas" type="number" min="1" placeholder="default"; }
        }
        label { "Settings, one in each line" textarea name="settings" rows="3" placeholder="retention.ms=1d" {} }
    })
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct CreateForm {
    name: String,
    partitions: String,
    replicas: String,
    settings: String,
}

pub(crate) async fn create(
    Extension(visit): Extension<Visit>,
    Form(form): Form<CreateForm>,
) -> Result<Redirect, Page> {
    let name = form.name.trim();
    let mut topic = NewTopic::new(name);
    if let Some(count) = number(&form.partitions, "Partitions")? {
        topic = topic.partitions(count);
    }
    if let Some(count) = number(&form.replicas, "Replicas")? {
        topic = topic.replication_factor(count);
    }
    for line in form.settings.lines().filter(|line| !line.trim().is_empty()) {
        let (key, value) = line
            .split_once('=')
            .ok_or_else(|| Page::invalid("Write each setting as name=value."))?;
        topic = topic.config(key.trim(), setting_value(key.trim(), value.trim()));
    }
    visit.admin.create_topic(topic).await?;
    Ok(Redirect::to(&format!("/ui/topics/{name}")))
}
