//! The recent events of the overview. The changes of partitions that have one cause are one row.

use std::collections::BTreeSet;

use maud::{Html, html};
use varve_client::{ClusterEvent, Subject, Transition};
use varve_inspect::units::plural;

use crate::content::visible;
use crate::widgets::{ago, empty, table};

const ROWS_SHOWN: usize = 12;
const CHANGES_SHOWN: usize = 20;

/// `events` has the oldest first.
pub(crate) fn card(events: &[ClusterEvent], now_ms: i64) -> Html {
    let rows = events.chunk_by(have_one_cause).rev().flat_map(|events| rows(events, now_ms));
    html! {
        section.card aria-label="Events" {
            header { h2 { "Recent events" } code.muted { "varve cluster events" } }
            @if events.is_empty() {
                (empty("No events", html! { "Elections and changes of topics appear here. They need DescribeConfigs on the cluster." }))
            } @else { (table(&["When", "Subject", "Change", "Reason"], html! { @for row in rows.take(ROWS_SHOWN) { (row) } })) }
        }
    }
}

/// The events of one entry in the metadata log have the same time and reason. After a restart, the
/// partitions change one after the other.
fn have_one_cause(earlier: &ClusterEvent, later: &ClusterEvent) -> bool {
    let are_alike = is_of_partitions(earlier)
        && is_of_partitions(later)
        && earlier.principal == later.principal;
    earlier.reason == later.reason && (earlier.time_ms == later.time_ms || are_alike)
}

fn is_of_partitions(event: &ClusterEvent) -> bool {
    matches!(event.transition, Transition::Replicas { .. })
        || (matches!(event.subject, Subject::More { .. })
            && ["election", "isr", "move"].contains(&&*event.kind))
}

/// The rows for events with one cause, newest first. The row of a broker includes its partitions.
fn rows(events: &[ClusterEvent], now_ms: i64) -> Vec<Html> {
    let row = |event: &ClusterEvent, subject: &str, change: Html| {
        html! {
            tr { td.muted.nowrap { (ago(event.time_ms, now_ms)) } td { (visible(subject, 120)) } td { (change) } td.muted { (visible(&event.reason.to_string(), 200)) } }
        }
    };
    let (mut changes, mut others): (Vec<_>, Vec<_>) =
        events.iter().rev().partition(|event| is_of_partitions(event));
    let broker = others.iter().position(|event| matches!(event.subject, Subject::Broker { .. }));
    let mut rows = Vec::new();
    match (broker, &changes[..]) {
        (_, []) => {}
        (Some(index), _) => {
            let event = others.remove(index);
            let summary = format!("{}, with changes of {}", event.change, partitions(&changes));
            rows.push(row(event, &event.subject.to_string(), details(&summary, &changes)));
        }
        (None, [_]) => others.append(&mut changes),
        (None, [newest, ..]) => rows.push(row(
            newest,
            &partitions(&changes),
            details("leaders or replicas changed", &changes),
        )),
    }
    for event in others.into_iter().take(ROWS_SHOWN) {
        rows.push(row(
            event,
            &event.subject.to_string(),
            html! { (visible(&event.change.to_string(), 200)) },
        ));
    }
    rows
}

fn partitions(changes: &[&ClusterEvent]) -> String {
    let mut listed = BTreeSet::new();
    let mut unlisted = 0_u64;
    for event in changes {
        match &event.subject {
            Subject::More { count } => unlisted = unlisted.saturating_add(*count),
            subject => drop(listed.insert(subject.to_string())),
        }
    }
    plural(unlisted.saturating_add(listed.len() as u64), "partition")
}

fn details(summary: &str, changes: &[&ClusterEvent]) -> Html {
    html! {
        details {
            summary { (visible(summary, 200)) }
            ul.muted {
                @for event in changes.iter().take(CHANGES_SHOWN) { li { (visible(&format!("{}: {}", event.subject, event.change), 400)) } }
                @if changes.len() > CHANGES_SHOWN { li { code { "varve cluster events" } " lists the others." } }
            }
        }
    }
}
