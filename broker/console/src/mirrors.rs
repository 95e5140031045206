//! The topics that follow another cluster, and their sources. Only the command line changes them.

use axum::Extension;
use axum::extract::Query;
use maud::{Html, html};
use varve_client::describe_mirrors::{
    FAILURE_AGE_MS_MIN, MirrorDescription, MirrorHealth, OFFSETS_AGE_MS_MAX, SourceDescription,
};
use varve_inspect::mirror::{faults, health, longest_lag_ms, total_lag};
use varve_inspect::some_of;
use varve_inspect::units::{count, span};

use crate::content::visible;
use crate::listing::Listing;
use crate::page::{Page, Section};
use crate::visit::Visit;
use crate::widgets::{empty, group_link, or_dash, table, topic_link};

/// The filter finds the others.
const PROBLEMS_SHOWN: usize = 10;

pub(crate) async fn show(
    Extension(visit): Extension<Visit>,
    Query(listing): Query<Listing>,
) -> Result<Page, Page> {
    let mut all = visit.admin.describe_mirrors().await?;
    all.mirrors.retain(|mirror| listing.accepts(&mirror.name));
    let body = html! {
        div.heading { h1 { "Mirrors" } (listing.search_box("Filter by topic")) }
        @if all.sources.is_empty() {
            section.card {
                (empty("No mirrors", html! { "A mirror follows a topic of another cluster, at the same offsets. Create one with " code { "varve mirror start SOURCE TOPIC" } "." }))
            }
        } @else {
            (problems(&all.mirrors))
            (sources(&all.sources))
            section.card {
                header { h2 { "Topics" } code.muted { "varve mirror status" } }
                (topics(&all.mirrors, &listing))
            }
        }
    };
    Ok(Page::new("Mirrors", body).section(Section::Mirrors).refreshed())
}

/// The faults with their remedies, and then the missed records.
fn problems(mirrors: &[MirrorDescription]) -> Html {
    let faults = mirrors.iter().flat_map(|mirror| {
        let faults = faults(mirror).into_iter();
        faults.map(move |(fault, indexes)| {
            (mirror, format!("partitions {}: {fault}", some_of(indexes)))
        })
    });
    let missed = mirrors.iter().flat_map(|mirror| {
        let states = mirror.partitions.iter().map(|partition| partition.state).enumerate();
        states.filter(|(_, state)| state.missed_start < state.start).map(move |(index, state)| {
            let offsets = format!("{} to {}", state.missed_start, state.start.0 - 1);
            (mirror, format!("partition {index}: the source deleted the offsets {offsets} before they were copied"))
        })
    });
    let problems: Vec<_> = faults.chain(missed).collect();
    html! {
        @if !problems.is_empty() {
            section.card.health.bad {
                h2 { "Problems" }
                ul {
                    @for (mirror, text) in problems.iter().take(PROBLEMS_SHOWN) {
                        li { (topic_link(&mirror.name)) ", " (visible(text, 600)) }
                    }
                    @if problems.len() > PROBLEMS_SHOWN { li.muted { "and " (problems.len() - PROBLEMS_SHOWN) " more" } }
                }
            }
        }
    }
}

fn sources(sources: &[SourceDescription]) -> Html {
    let rows = html! {
        @for SourceDescription { name, patterns, sync, .. } in sources {
            tr {
                td.name { (name) }
                td { @for pattern in patterns { code { (visible(pattern, 120)) } " " } @if patterns.is_empty() { span.muted { "none" } } }
                td.number {
                    @let age_ms = sync.as_ref().map(|sync| sync.offsets_age_ms).filter(|age_ms| *age_ms > 0);
                    @if age_ms >= Some(OFFSETS_AGE_MS_MAX) { span.badge.bad { "too old" } " " }
                    (or_dash(age_ms.map(span)))
                }
            }
        }
    };
    html! {
        section.card {
            header { h2 { "Sources" } }
            @for (name, sync) in sources.iter().filter_map(|source| Some((&source.name, source.sync.as_ref()?))) {
                @for failure in sync.failures.iter().filter(|failure| failure.age_ms >= FAILURE_AGE_MS_MIN) {
                    p.notice { (name) ": " (visible(&failure.text.to_string(), 600)) }
                }
                @for group in &sync.conflicts {
                    p.notice { (name) ": group " (group_link(group)) " has committed here, and is further at the source" }
                }
            }
            (table(&["Name", "Future topics", "#Age of the offsets of groups"], rows))
        }
    }
}

fn topics(mirrors: &[MirrorDescription], listing: &Listing) -> Html {
    let table = listing
        .table(mirrors, &[])
        .sorted("Topic", |mirror| &mirror.name)
        .sorted("Source", |mirror| &mirror.source.name)
        .sorted("State", health)
        .sorted("#Partitions", |mirror| mirror.partitions.len())
        .sorted("#Lag", total_lag)
        .sorted("#Behind", longest_lag_ms)
        .unsorted("Cuts");
    table.show(|mirror| {
        let cuts = mirror.partitions.iter().filter_map(|partition| partition.state.cut_offset());
        html! {
            td.name { (topic_link(&mirror.name)) }
            td { (mirror.source.name) }
            td { @if let Some(health) = health(mirror) { (state_badge(mirror, health)) } }
            td.number { (mirror.partitions.len()) }
            td.number { (or_dash(total_lag(mirror).map(count))) }
            td.number { (or_dash(longest_lag_ms(mirror).map(span))) }
            td { (or_dash(mirror.source.promotion.map(|_| some_of(cuts)))) }
        }
    })
}

/// A promoted topic shows how it was promoted.
fn state_badge(mirror: &MirrorDescription, health: MirrorHealth) -> Html {
    use MirrorHealth::{
        Behind, Copying, Following, Halted, Offline, Paused, Promoted, Promoting, Retrying, Split,
        Unverified,
    };
    let tone = match health {
        Following => "good",
        Promoted => "plain",
        Unverified | Behind | Copying | Promoting | Paused => "warn",
        Retrying | Offline | Halted | Split => "bad",
    };
    let promotion = mirror.source.promotion.filter(|_| health == Promoted);
    html! { span class={ "badge " (tone) } { (promotion.map_or(health.name(), |promotion| promotion.name())) } }
}
