//! The overview: health, traffic, brokers and events.

use std::collections::BTreeMap;

use axum::Extension;
use maud::{Html, html};
use varve_client::activity::ActivitySample;
use varve_controller::overview::{BrokerOverview, BrokerStatus};
use varve_inspect::units::{count, latency, plural, size};
use varve_inspect::{Facts, why_slow};

use crate::chart::{Chart, Points};
use crate::events;
use crate::page::{Page, Section};
use crate::visit::{RATE_WINDOW, Visit};
use crate::widgets::{empty, findings, or_dash, rate, stat};

/// A chart has about this many points.
const POINTS_MAX: i64 = 120;
/// Each broker has two samples in a step, although their clocks are not aligned.
const STEP_MS_MIN: i64 = 10_000;

pub(crate) async fn show(Extension(visit): Extension<Visit>) -> Page {
    let Some(overview) = visit.user.overview().await else {
        let advice = html! { "The overview needs Describe on the cluster. You can still open your " a href="/ui/topics" { "topics" } " and " a href="/ui/groups" { "groups" } "." };
        let body = html! { h1 { "Overview" } section.card { (empty("You may not describe the cluster", advice)) } };
        return Page::new("Overview", body).section(Section::Overview);
    };
    let facts = Facts::of(&visit.admin, overview, visit.now_ms, RATE_WINDOW).await;
    let brokers = &facts.overview.brokers;
    let partitions = &facts.overview.partitions;
    let topics = || facts.activity.values().flat_map(|activity| &activity.topics);
    let sum = |value: String| or_dash(facts.gaps.is_empty().then_some(value));
    let is_sampled = facts.activity.values().all(|activity| activity.window_ms > 0);
    let total_rate = |bytes: u64| sum(or_dash(is_sampled.then(|| rate(bytes))));
    let is_complete = brokers.iter().all(|broker| !broker.is_fenced);
    let stored = is_complete.then(|| size(topics().map(|topic| topic.stored_bytes).sum()));
    let chart = |title, format, base| Chart { title, now_ms: visit.now_ms, format, base };
    let bytes = |read: fn(&ActivitySample) -> u64| {
        points(
            &facts,
            |sample| Some(read(sample) * 1_000 / sample.duration_ms.max(1)),
            u64::saturating_add,
        )
    };
    let time = |read: fn(&ActivitySample) -> u64| {
        points(&facts, |sample| (sample.produce_count > 0).then(|| read(sample)), u64::max)
    };
    let body = html! {
        h1 { "Overview" }
        (health(&facts))
        dl.card.stats {
            (stat("Brokers", format!("{} of {}", brokers.iter().filter(|broker| !broker.is_fenced).count(), brokers.len())))
            (stat("All partitions", count(partitions.len() as u64)))
            (stat("Stored, with replicas", sum(or_dash(stored))))
            (stat("In, last 30 s", total_rate(topics().map(|topic| topic.bytes_in_per_second).sum())))
            (stat("Out, last 30 s", total_rate(topics().map(|topic| topic.bytes_out_per_second).sum())))
            (stat("Connections", sum(count(facts.activity.values().map(|activity| activity.connections).sum::<u64>()))))
        }
        div.pair {
            (chart("Throughput", rate as fn(u64) -> String, 1_024).draw(&[("in", bytes(|sample| sample.bytes_in)), ("out", bytes(|sample| sample.bytes_out))]))
            (chart("Produce latency", latency, 1_000).draw(&[("p99", time(|sample| sample.produce_p99_us)), ("p50", time(|sample| sample.produce_p50_us))]))
        }
        (racks(&facts))
        (events::card(&facts.events, facts.now_ms))
    };
    Page::new("Overview", body).section(Section::Overview).refreshed()
}

fn health(facts: &Facts) -> Html {
    let health = facts.overview.health();
    let causes = why_slow(facts);
    let is_quiet = causes.is_empty() && health.warnings.is_empty() && facts.gaps.is_empty();
    let (tone, title) = match (health.is_healthy(), is_quiet) {
        (false, _) => ("bad", "The cluster has problems"),
        (true, false) => ("warn", "The cluster works, but needs attention"),
        (true, true) => ("good", "The cluster is healthy"),
    };
    html! {
        section class={ "card health " (tone) } aria-label="Health" {
            h2 { (title) @if health.is_healthy() && is_quiet { span.muted { "Every partition has a leader, and all replicas are in sync." } } }
            ul { @for line in health.reasons().into_iter().chain(health.warnings.iter().map(ToString::to_string)) { li { @for (index, part) in line.split('`').enumerate() { @if index % 2 == 1 { code { (part) } } @else { (part) } } } } @for gap in &facts.gaps { li { "not checked: " (gap) } } }
            (findings(&causes, facts.now_ms))
        }
    }
}

/// The mean of each broker in each step of time, combined over the brokers.
fn points(
    facts: &Facts,
    read: impl Fn(&ActivitySample) -> Option<u64>,
    combine: fn(u64, u64) -> u64,
) -> Points {
    let age_ms = |now_ms: i64, sample: &ActivitySample| (now_ms - sample.time_ms).max(0);
    let oldest_ms = facts
        .activity
        .values()
        .filter_map(|activity| Some(age_ms(activity.now_ms, activity.samples.first()?)))
        .max();
    let step_ms = (oldest_ms.unwrap_or(0) / POINTS_MAX).max(STEP_MS_MIN);
    let mut points = Points::new();
    for activity in facts.activity.values() {
        let mut steps: BTreeMap<i64, Vec<u64>> = BTreeMap::new();
        for sample in &activity.samples {
            // A broker with many groups has fewer samples, and each one covers several steps.
            let first = age_ms(activity.now_ms, sample) / step_ms;
            let covered = (sample.duration_ms.cast_signed() / step_ms).clamp(1, POINTS_MAX);
            (first..first + covered)
                .for_each(|step| steps.entry(step).or_default().extend(read(sample)));
        }
        for (step, values) in steps.into_iter().filter(|(_, values)| !values.is_empty()) {
            let point = points.entry(facts.now_ms - step * step_ms).or_default();
            *point = combine(*point, values.iter().sum::<u64>() / values.len() as u64);
        }
    }
    points
}

fn racks(facts: &Facts) -> Html {
    let mut racks: BTreeMap<Option<&str>, Vec<&BrokerOverview>> = BTreeMap::new();
    facts
        .overview
        .brokers
        .iter()
        .for_each(|broker| racks.entry(broker.rack.as_deref()).or_default().push(broker));
    html! {
        div.racks {
            @for (rack, brokers) in racks {
                section.card {
                    header { h2 { (rack.unwrap_or("No rack")) } span.muted { (plural(brokers.len(), "broker")) } }
                    @for overview in brokers { (broker(facts, overview)) }
                }
            }
        }
    }
}

fn broker(facts: &Facts, broker: &BrokerOverview) -> Html {
    let id = broker.id;
    let overview = &facts.overview;
    let activity = facts.activity.get(&id);
    let leads = overview.partitions.iter().filter(|partition| partition.leader == Some(id)).count();
    let holds =
        overview.partitions.iter().filter(|partition| partition.replicas.contains(&id)).count();
    html! {
        article.broker {
            h3 { "Broker " (id) " " (status_badge(broker)) @if overview.controller == Some(id) { " " span.badge.plain { "controller" } } }
            p.muted { "leads " (count(leads as u64)) " of " (plural(holds, "replica")) }
            @if let Some(usage) = activity.filter(|usage| usage.disk_total_bytes > 0) {
                p.muted { "disk: " (size(usage.disk_free_bytes)) " of " (size(usage.disk_total_bytes)) " free" }
                progress value=(usage.disk_total_bytes.saturating_sub(usage.disk_free_bytes)) max=(usage.disk_total_bytes) aria-label="Used disk space" {}
            }
        }
    }
}

pub(crate) fn status_badge(broker: &BrokerOverview) -> Html {
    let tone = match broker.status() {
        BrokerStatus::Alive => "good",
        BrokerStatus::Down | BrokerStatus::Ejected => "bad",
        _ => "warn",
    };
    html! { span class={ "badge " (tone) } { (broker.status().name()) } }
}
