//! The pages about the cluster: brokers, moves, backups, quotas and open transactions. They change nothing.

use axum::Extension;
use axum::extract::Query;
use futures_util::future::join_all;
use maud::{Html, html};
use varve_client::acl::{Operation, Resource};
use varve_client::activity::BrokerActivity;
use varve_client::quota::QuotaKey;
use varve_client::{Quota, TopicPartition};
use varve_controller::overview::{BrokerOverview, PartitionOverview};
use varve_inspect::ask_each;
use varve_inspect::timestamp::readable;
use varve_inspect::units::{count, size, span};

use crate::content::visible;
use crate::listing::Listing;
use crate::overview::status_badge;
use crate::page::{Page, Section};
use crate::visit::{RATE_WINDOW, Visit};
use crate::widgets::{ago, empty, or_dash, rate, stat};

/// Each transaction takes a request of its own.
const TRANSACTIONS_SHOWN: usize = 200;
const PARTITIONS_SHOWN: usize = 3;
const OBSTACLES_SHOWN: usize = 10;
const OPEN_STATES: [&str; 3] = ["Ongoing", "PrepareCommit", "PrepareAbort"];

const TABS: [(&str, &str); 5] = [
    ("/ui/brokers", "Brokers"),
    ("/ui/moves", "Moves"),
    ("/ui/backups", "Backups"),
    ("/ui/quotas", "Quotas"),
    ("/ui/transactions", "Transactions"),
];

fn frame(title: &str, content: Html) -> Page {
    let body = html! {
        h1 { "Cluster" }
        nav.tabs aria-label="Cluster" {
            @for (path, name) in TABS { a href=(path) aria-current=[(name == title).then_some("page")] { (name) } }
        }
        (content)
    };
    Page::new(title, body).section(Section::Cluster)
}

/// Pages check the right first, because a denied request would be in the audit log.
fn denied(title: &str, operation: Operation) -> Page {
    let advice = html! { "This page needs " (operation) " on the cluster." };
    frame(title, html! { section.card { (empty("Access denied", advice)) } })
        .status(axum::http::StatusCode::FORBIDDEN)
}

fn card(title: &str, command: &str, content: Html) -> Html {
    html! { section.card aria-label=(title) { header { h2 { (title) } code.muted { (command) } } (content) } }
}

fn partition_link(at: &TopicPartition) -> Html {
    html! { a href={ "/ui/topics/" (at.topic) "/partitions" } { (at.topic) "/" (at.partition) } }
}

fn ids(brokers: &[i32]) -> String {
    or_dash(brokers.iter().map(i32::to_string).reduce(|list, id| format!("{list}, {id}")))
}

pub(crate) async fn brokers(
    Extension(visit): Extension<Visit>,
    Query(listing): Query<Listing>,
) -> Result<Page, Page> {
    let overview =
        visit.user.overview().await.ok_or_else(|| denied("Brokers", Operation::Describe))?;
    let described = visit.admin.describe_all_brokers().await?.brokers;
    let running =
        overview.brokers.iter().filter(|broker| !broker.is_fenced).map(|broker| broker.id);
    let running: Vec<_> = running.collect();
    let activity = ask_each(&running, |id| visit.admin.describe_activity(id, RATE_WINDOW)).await;
    let measure = |broker: &BrokerOverview, read: fn(&BrokerActivity) -> u64| {
        activity.get(&broker.id).map(read)
    };
    let stored =
        |broker: &_| measure(broker, |all| all.topics.iter().map(|topic| topic.stored_bytes).sum());
    let free = |broker: &_| {
        measure(broker, |all| all.disk_total_bytes).filter(|total| *total > 0)?;
        measure(broker, |all| all.disk_free_bytes)
    };
    let measure_rate = |broker: &BrokerOverview, read: fn(&BrokerActivity) -> u64| {
        activity.get(&broker.id).filter(|all| all.window_ms > 0).map(read)
    };
    let rate_in = |broker: &_| {
        measure_rate(broker, |all| all.topics.iter().map(|topic| topic.bytes_in_per_second).sum())
    };
    let rate_out = |broker: &_| {
        measure_rate(broker, |all| all.topics.iter().map(|topic| topic.bytes_out_per_second).sum())
    };
    let partitions = |has: &dyn Fn(&PartitionOverview) -> bool| {
        overview.partitions.iter().filter(|partition| has(partition)).count() as u64
    };
    let leads =
        |broker: &BrokerOverview| partitions(&|partition| partition.leader == Some(broker.id));
    let holds =
        |broker: &BrokerOverview| partitions(&|partition| partition.replicas.contains(&broker.id));
    let table = listing
        .table(&overview.brokers, &[])
        .sorted("Broker", |broker| broker.id)
        .sorted("State", |broker| broker.status().name())
        .sorted("Rack", |broker| &broker.rack)
        .unsorted("Release")
        .sorted("#Leaders", leads)
        .sorted("#Replicas", holds)
        .sorted("#Stored", stored)
        .sorted("#Disk free", free)
        .sorted("#In", rate_in)
        .sorted("#Out", rate_out);
    let table = table.show(|broker| html! {
        td.name { "Broker " (broker.id) }
        td.nowrap {
            (status_badge(broker))
            @if overview.controller == Some(broker.id) { " " span.badge.plain { "controller" } }
            @else if overview.voters.contains(&broker.id) { " " span.badge.plain { "voter" } }
        }
        td { (or_dash(broker.rack.clone())) }
        td { (or_dash(described.iter().find(|found| found.id == broker.id).and_then(|found| found.release.clone()))) }
        td.number { (count(leads(broker))) }
        td.number { (count(holds(broker))) }
        td.number { (or_dash(stored(broker).map(size))) }
        td.number { (or_dash(free(broker).map(size))) }
        td.number { (or_dash(rate_in(broker).map(rate))) }
        td.number { (or_dash(rate_out(broker).map(rate))) }
    });
    Ok(frame("Brokers", card("Brokers", "varve cluster brokers", table)).refreshed())
}

pub(crate) async fn moves(
    Extension(visit): Extension<Visit>,
    Query(listing): Query<Listing>,
) -> Result<Page, Page> {
    if !visit.user.allows(Operation::Describe, Resource::CLUSTER) {
        return Err(denied("Moves", Operation::Describe));
    }
    // In this order, a move that starts in between is not missed.
    let mut plan = visit.admin.describe_placement().await?;
    let running = visit.admin.list_reassignments().await?;
    plan.moves.retain(|planned| {
        running.binary_search_by(|one| one.partition.cmp(&planned.partition)).is_err()
    });
    let running_table = listing
        .table(&running, &[])
        .sorted("Partition", |one| &one.partition)
        .sorted("Replicas", |one| &one.replicas)
        .sorted("Adding", |one| &one.adding)
        .sorted("Removing", |one| &one.removing);
    let running_table = running_table.show(|one| {
        html! {
            td.name { (partition_link(&one.partition)) }
            td { (ids(&one.replicas)) }
            td { (ids(&one.adding)) }
            td { (ids(&one.removing)) }
        }
    });
    let planned_table = listing
        .table(&plan.moves, &[])
        .sorted("Partition", |one| &one.partition)
        .sorted("From", |one| &one.from)
        .sorted("To", |one| &one.to)
        .sorted("#To copy", |one| one.bytes)
        .sorted("Reason", |one| &one.reason);
    let planned_table = planned_table.show(|one| {
        html! {
            td.name { (partition_link(&one.partition)) }
            td { (ids(&one.from)) }
            td { (ids(&one.to)) }
            td.number { (or_dash(one.bytes.map(|bytes| size(bytes.unsigned_abs())))) }
            td.muted { (visible(&one.reason, 200)) }
        }
    });
    let content = html! {
        @for obstacle in plan.obstacles.iter().take(OBSTACLES_SHOWN) { p.card.notice { (visible(obstacle, 600)) } }
        (card("Running", "varve cluster partitions move-status", html! {
            @if running.is_empty() { (empty("No moves are running", html! { "A replica moves when the controller balances the brokers, or drains one." })) }
            @else { (running_table) }
        }))
        (card("Planned", "varve cluster partitions plan", html! {
            @if plan.moves.is_empty() { (empty("No moves are planned", html! { "Planned moves wait here until the controller starts them." })) }
            @else { (planned_table) }
        }))
    };
    Ok(frame("Moves", content).refreshed())
}

/// It lists the bucket, so the page is not refreshed.
pub(crate) async fn backups(
    Extension(visit): Extension<Visit>,
    Query(listing): Query<Listing>,
) -> Result<Page, Page> {
    let allows = |operation| visit.user.allows(operation, Resource::CLUSTER);
    if !allows(Operation::AlterConfigs) && !allows(Operation::Alter) {
        return Err(denied("Backups", Operation::AlterConfigs));
    }
    let card = |content| card("Backups", "varve cluster backup list", content);
    if allows(Operation::DescribeConfigs)
        && visit.admin.describe_tiering(None, None, false).await?.url.is_none()
    {
        let advice = html! { "Backups need one. Set it with " code { "varve cluster config set remote.storage.url=URL" } "." };
        return Ok(frame("Backups", card(empty("The cluster has no bucket", advice))));
    }
    let mut backups = visit.admin.list_backups(None).await?;
    backups.retain(|backup| backup.is_kept);
    backups.reverse();
    let Some(newest) = backups.first() else {
        let advice = html! { code { "varve cluster backup now" } " writes one." };
        return Ok(frame("Backups", card(empty("No backups", advice))));
    };
    let time = |time_ms| or_dash((time_ms > 0).then(|| readable(time_ms)));
    let table = listing
        .table(&backups, &[])
        .sorted("Backup", |backup| backup.number)
        .sorted("Written (UTC)", |backup| backup.written_at_ms)
        .sorted("Complete until (UTC)", |backup| backup.cut_at_ms)
        .sorted("#Topics", |backup| backup.topic_count)
        .sorted("#Size", |backup| backup.size_bytes);
    let table = table.show(|backup| {
        html! {
            td.name { (backup.number) @if backup.is_corrupt { " " span.badge.bad { "corrupt" } } }
            td.nowrap { (time(backup.written_at_ms)) }
            td.nowrap { (time(backup.cut_at_ms)) }
            td.number { (backup.topic_count) }
            td.number { (size(backup.size_bytes)) }
        }
    });
    let content = html! {
        dl.card.stats {
            (stat("Newest backup", newest.number))
            div.stat { dt { "Complete until" } dd { @if newest.cut_at_ms > 0 { (ago(newest.cut_at_ms, visit.now_ms)) } @else { "–" } } }
            (stat("Size", size(newest.size_bytes)))
            (stat("Kept backups", count(backups.len() as u64)))
        }
        (card(table))
    };
    Ok(frame("Backups", content))
}

pub(crate) async fn quotas(
    Extension(visit): Extension<Visit>,
    Query(listing): Query<Listing>,
) -> Result<Page, Page> {
    if !visit.user.allows(Operation::DescribeConfigs, Resource::CLUSTER) {
        return Err(denied("Quotas", Operation::DescribeConfigs));
    }
    let quotas = visit.admin.describe_quotas().await?;
    let table = listing
        .table(&quotas, &[])
        .sorted("Applies to", |quota| quota.entity.to_string())
        .sorted("Quota", |quota| quota.key.name())
        // Positive numbers have the order of their bits.
        .sorted("#Limit at each broker", |quota| quota.value.to_bits());
    let table = table.show(|quota| {
        html! {
            td.name { (visible(&quota.entity.to_string(), 250)) }
            td { code { (quota.key.name()) } }
            td.number { (limit(quota)) }
        }
    });
    let advice = html! { "Set one with " code { "varve security quota set user=NAME producer_byte_rate=10MiB" } "." };
    let content = if quotas.is_empty() { empty("No quotas", advice) } else { table };
    Ok(frame("Quotas", card("Quotas", "varve security quota list", content)))
}

fn limit(quota: &Quota) -> String {
    match quota.key {
        QuotaKey::ProducerByteRate | QuotaKey::ConsumerByteRate => rate(quota.value as u64),
        QuotaKey::RequestPercentage => format!("{} % of a thread", quota.value),
        QuotaKey::ControllerMutationRate => format!("{} partitions/s", quota.value),
        QuotaKey::ConnectionCreationRate => format!("{} connections/s", quota.value),
    }
}

pub(crate) async fn transactions(
    Extension(visit): Extension<Visit>,
    Query(listing): Query<Listing>,
) -> Result<Page, Page> {
    let listed = visit.admin.list_transactions(&OPEN_STATES, &[]).await?;
    let shown = listed.iter().take(TRANSACTIONS_SHOWN);
    let requests: Vec<_> =
        shown.map(|one| visit.admin.describe_transaction(&one.transactional_id)).collect();
    let mut open = join_all(requests).await.into_iter().collect::<Result<Vec<_>, _>>()?;
    open.retain(|one| OPEN_STATES.contains(&&*one.state));
    open.sort_by_key(|one| one.start_ms);
    let age_ms = |start_ms: Option<i64>| start_ms.map(|start_ms| (visit.now_ms - start_ms).max(0));
    let table = listing
        .table(&open, &[])
        .sorted("Transactional ID", |one| &one.transactional_id)
        .sorted("State", |one| &one.state)
        .sorted("#Open for", |one| age_ms(one.start_ms))
        .sorted("#Timeout", |one| one.timeout_ms)
        .unsorted("Partitions");
    let table = table.show(|one| html! {
        td.name { (visible(&one.transactional_id, 120)) }
        td { span.badge.plain { (one.state) } }
        td.number { (or_dash(age_ms(one.start_ms).map(span))) }
        td.number { (span(one.timeout_ms.into())) }
        td {
            @for (index, at) in one.partitions.iter().take(PARTITIONS_SHOWN).enumerate() { @if index > 0 { ", " } (partition_link(at)) }
            @if one.partitions.len() > PARTITIONS_SHOWN { span.muted { " and " (one.partitions.len() - PARTITIONS_SHOWN) " more" } }
        }
    });
    let content = html! {
        @if listed.len() > TRANSACTIONS_SHOWN {
            p.notice { "This shows the first " (TRANSACTIONS_SHOWN) " of " (count(listed.len() as u64)) " transactions, by their IDs." }
        }
        @if open.is_empty() { (empty("No open transactions", html! { "Only transactional IDs that you may describe appear here." })) }
        @else { (table) }
    };
    Ok(frame("Transactions", card("Open transactions", "varve txn list", content)).refreshed())
}
