//! The records of a topic: a page of them, the live view, one record, and producing.

use std::collections::BTreeMap;
use std::ops::Range;

use axum::extract::{Path, Query};
use axum::http::StatusCode;
use axum::response::{self, Redirect};
use axum::{Extension, Form};
use maud::{Html, html};
use memchr::memmem::Finder;
use serde::Deserialize;
use varve_client::acl::{Operation, Resource};
use varve_client::{
    ConsumerRecord, OffsetSpec, ProducerRecord, RecordPage, TopicDescription, TopicPartition,
};
use varve_decode::DecodedRecord;
use varve_inspect::timestamp;
use varve_inspect::units::{count, plural, size};

use crate::content::{decoded_preview, explain, preview, viewer};
use crate::download::records_url;
use crate::page::{Page, Section};
use crate::scan::{PARTITIONS_MAX, Scan, Scanned, offsets, readable_ranges};
use crate::topic::frame;
use crate::visit::{CALL_TIMEOUT, Visit};
use crate::widgets::{Dialog, empty, number, stat, table, time, url};

const HEADERS_SHOWN: usize = 100;
/// Below the limit of the console's connections.
const REQUEST_BYTES_MAX: usize = 15 << 20;

/// Which records are shown.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Selection {
    /// "oldest", "time", "offset" or "live". Anything else means the newest.
    from: String,
    /// The time or the offset.
    at: String,
    partition: String,
    search: String,
    field: String,
    /// Where the previous page has ended, such as `0:17,1:4`.
    cursor: String,
}

impl Selection {
    fn is_backward(&self) -> bool {
        !["oldest", "time", "offset"].contains(&&*self.from)
    }

    fn url(&self, path: &str, cursor: impl IntoIterator<Item = (i32, i64)>) -> String {
        let cursor: Vec<_> =
            cursor.into_iter().map(|(number, offset)| format!("{number}:{offset}")).collect();
        let Self { from, at, partition, search, field, .. } = self;
        url(
            path,
            &[
                ("from", from),
                ("at", at),
                ("partition", partition),
                ("search", search),
                ("field", field),
                ("cursor", &cursor.join(",")),
            ],
        )
    }

    fn cursor(&self) -> BTreeMap<i32, i64> {
        let parse =
            |(number, offset): (&str, &str)| Some((number.parse().ok()?, offset.parse().ok()?));
        self.cursor.split(',').filter_map(|entry| parse(entry.split_once(':')?)).collect()
    }

    /// The offsets to read in each partition, and how many partitions that leaves out: because of
    /// the limit, and because they are unavailable.
    async fn ranges(
        &self,
        visit: &Visit,
        topic: &TopicDescription,
    ) -> Result<(BTreeMap<i32, Range<i64>>, [usize; 2]), Page> {
        let only = number::<i32>(&self.partition, "The partition")?;
        let cursor = self.cursor();
        let mut partitions = topic.partitions.clone();
        partitions.retain(|partition| {
            only.is_none_or(|only| only == partition.partition)
                && (cursor.is_empty() || cursor.contains_key(&partition.partition))
        });
        if partitions.is_empty() {
            return Err(Page::invalid(format!(
                "{} has the partitions 0 to {}.",
                topic.name,
                topic.partitions.len() - 1
            )));
        }
        let mut all = Vec::from_iter(readable_ranges(visit, &topic.name, &partitions).await?);
        all.sort_by_key(|(_, range)| range.is_empty());
        let unavailable = partitions.len() - all.len();
        let omitted = all
            .split_off(all.len().min(PARTITIONS_MAX))
            .iter()
            .filter(|(_, range)| !range.is_empty())
            .count();
        let mut ranges = BTreeMap::from_iter(all);
        partitions.retain(|partition| ranges.contains_key(&partition.partition));
        let edges = match &*self.from {
            _ if !cursor.is_empty() => cursor,
            "time" => {
                offsets(
                    visit,
                    &topic.name,
                    &partitions,
                    OffsetSpec::Timestamp(time(&self.at, visit.now_ms)?),
                )
                .await?
            }
            "offset" => {
                let offset = number::<i64>(&self.at, "The offset")?.unwrap_or(0).max(0);
                ranges.keys().map(|number| (*number, offset)).collect()
            }
            _ => BTreeMap::new(),
        };
        for (number, range) in &mut ranges {
            // No record is as late as the time if the offset is negative.
            let Some(edge) =
                edges.get(number).map(|edge| if *edge < 0 { range.end } else { *edge })
            else {
                continue;
            };
            match self.is_backward() && self.from != "live" {
                true => range.end = range.end.min(edge),
                false => range.start = range.start.max(edge),
            }
        }
        Ok((ranges, [omitted, unavailable]))
    }

    async fn scan(
        &self,
        visit: &Visit,
        topic: &str,
        ranges: BTreeMap<i32, Range<i64>>,
    ) -> Result<Scanned, Page> {
        let scan = Scan {
            visit,
            topic,
            is_backward: self.is_backward(),
            text: Finder::new(&self.search),
            field: &self.field,
            row,
        };
        Ok(scan.run(ranges).await?)
    }

    /// The address that returns the records after these ranges.
    fn live_url(&self, topic: &str, ranges: &BTreeMap<i32, Range<i64>>) -> String {
        self.url(
            &format!("/ui/topics/{topic}/live"),
            ranges.iter().map(|(number, range)| (*number, range.end)),
        )
    }

    fn form(&self) -> Html {
        let options = |chosen: &str, all: &[(&str, &str)]| html! { @for (value, text) in all { option value=(value) selected[chosen == *value] { (text) } } };
        html! {
            form.filters role="search" {
                label { "Start" select name="from" {
                    (options(&self.from, &[("newest", "Newest first"), ("oldest", "Oldest first"), ("time", "From a time"), ("offset", "From an offset"), ("live", "Live")]))
                } }
                label.at { "Time in UTC, or offset" input name="at" value=(self.at) placeholder="-15m, 2026-01-31 12:00, 42"; }
                label.narrow { "Partition" input name="partition" type="number" min="0" value=(self.partition) placeholder="all"; }
                label.grow { "Search" input type="search" name="search" value=(self.search) placeholder="Exact text"; }
                label { "In" select name="field" { (options(&self.field, &[("all", "Everything"), ("key", "Key"), ("value", "Value"), ("headers", "Headers")])) } }
                button.primary { "Show" }
            }
        }
    }
}

fn path_of(topic: &str, partition: i32, offset: i64) -> String {
    format!("/ui/topics/{topic}/records/{partition}/{offset}")
}

fn time_of(record: &ConsumerRecord) -> String {
    timestamp::format("%F %T.%L", record.timestamp_ms)
        .unwrap_or_else(|_| record.timestamp_ms.to_string())
}

fn row(DecodedRecord { record, key, value }: &DecodedRecord<'_>) -> Html {
    html! {
        tr.record {
            td.nowrap { a href=(path_of(&record.topic, record.partition, record.offset)) { (time_of(record)) } }
            td.number { (record.partition) }
            td.number { (record.offset) }
            td.data.key { (decoded_preview(record.key.as_ref(), key)) }
            td.data { (decoded_preview(record.value.as_ref(), value)) }
        }
    }
}

pub(crate) async fn list(
    Extension(visit): Extension<Visit>,
    Path(name): Path<String>,
    Query(selection): Query<Selection>,
) -> Result<Page, Page> {
    let topic = visit.admin.describe_topic(&name).await?;
    let records = match visit.user.allows(Operation::Read, Resource::topic(&name)) {
        true => records(&visit, &topic, &selection).await?,
        false => {
            empty("You may not read this topic", html! { "Its records need Read on the topic." })
        }
    };
    let content = html! {
        section.card {
            header { (selection.form()) @if visit.may(Operation::Write, Resource::topic(&name)) && !topic.is_internal { (produce_dialog(&name)) } }
            (records)
        }
    };
    frame(&visit, &topic, "", content).await
}

async fn records(
    visit: &Visit,
    topic: &TopicDescription,
    selection: &Selection,
) -> Result<Html, Page> {
    let (ranges, [omitted, unavailable]) = selection.ranges(visit, topic).await?;
    let live_url = (selection.from == "live").then(|| selection.live_url(&topic.name, &ranges));
    let Scanned { rows, places, record_count, rest, decode_error } =
        selection.scan(visit, &topic.name, ranges).await?;
    let is_search = !selection.search.is_empty();
    Ok(html! {
        @if omitted > 0 {
            p.notice { "This leaves out " (plural(omitted, "partition")) ". A page shows at most " (PARTITIONS_MAX) ". Enter the number of another one." }
        }
        @if unavailable > 0 {
            p.notice { "This leaves out " (plural(unavailable, "partition")) " without a working leader. The " a href="/ui" { "overview" } " shows why." }
        }
        @if let Some(error) = &decode_error {
            p.notice { "Some records are not decoded" @if is_search { ", so the search sees only their bytes" } ": " (explain(error)) }
        }
        @if let Some(url) = &live_url { p.notice.live data-live=(url) { "New records appear at the top. If there are many, only the newest are shown." } }
        @if !rows.is_empty() || live_url.is_some() {
            (table(&["Time (UTC)", "#Partition", "#Offset", "Key", "Value"], html! { @for row in &rows { (row) } }))
        } @else if unavailable > 0 {
            (empty("No records are available", html! { "They appear again when the partitions have leaders." }))
        } @else if !is_search && ["time", "offset"].contains(&&*selection.from) {
            (empty("No records here", html! { "There is no record at or after this position." }))
        } @else if is_search {
            (empty("No record matches", html! { "The search compares exact text, with its case." }))
        } @else {
            (empty("No records here", html! { "Records of aborted and open transactions are not shown. Try " code { "echo hello | varve produce " (topic.name) } "." }))
        }
        @if live_url.is_none() && (is_search || !rest.is_empty() || !rows.is_empty()) {
            nav.pager aria-label="Pages" {
                @if is_search { span.muted { "Searched " (plural(record_count, "record")) @if rest.is_empty() { ", to the end" } } }
                @if !rows.is_empty() { a.button href=(records_url(&topic.name, places.into_iter())) { "Download" } }
                @if !rest.is_empty() {
                    a.button href=(selection.url("", rest)) { @if is_search { "Search further" } @else if selection.is_backward() { "Older" } @else { "Newer" } }
                }
            }
        }
    })
}

/// The rows after a cursor, and the address of the next ones.
pub(crate) async fn live(
    Extension(visit): Extension<Visit>,
    Path(name): Path<String>,
    Query(selection): Query<Selection>,
) -> Result<response::Html<String>, Page> {
    let (ranges, _) = selection.ranges(&visit, &visit.admin.describe_topic(&name).await?).await?;
    // A partition without a leader keeps its place.
    let places = selection.cursor().into_iter().map(|(number, offset)| (number, offset..offset));
    let next = selection.live_url(&name, &places.chain(ranges.clone()).collect());
    let rows = selection.scan(&visit, &name, ranges).await?.rows;
    Ok(response::Html(
        html! { table data-live=(next) { tbody { @for row in rows { (row) } } } }.into_string(),
    ))
}

type Place = Path<(String, i32, i64)>;

pub(crate) async fn find(
    visit: &Visit,
    Path((topic, partition, offset)): Place,
) -> Result<ConsumerRecord, Page> {
    // A fetch names the topic by its ID, so it cannot tell a denial from a missing topic.
    visit.admin.describe_topic(&topic).await?;
    read_record(visit, &topic, partition, offset).await
}

pub(crate) async fn read_record(
    visit: &Visit,
    topic: &str,
    partition: i32,
    offset: i64,
) -> Result<ConsumerRecord, Page> {
    let mut page =
        visit.client.read_records(&TopicPartition::new(topic, partition), offset, 1).await?;
    let detail = "This offset has no record that can be read. Compaction may have removed it, or its transaction is not committed.";
    page.next_record()?
        .filter(|record| record.offset == offset)
        .ok_or_else(|| Page::problem(StatusCode::NOT_FOUND, "Not found", detail))
}

pub(crate) async fn show(Extension(visit): Extension<Visit>, place: Place) -> Result<Page, Page> {
    let record = find(&visit, place).await?;
    let decoded = visit.decoder(CALL_TIMEOUT).decode(&record).await;
    let topic = &*record.topic;
    let path = path_of(&record.topic, record.partition, record.offset);
    let headers = html! { @for header in record.headers.iter().take(HEADERS_SHOWN) { tr { td.data.key { (preview(Some(&header.key))) } td.data { (preview(header.value.as_ref())) } } } };
    let dialog = Dialog {
        button: "Send again",
        title: "Send this record again",
        action: &path,
        done: "The record was produced.",
        confirms: None,
    };
    let body = html! {
        div.heading {
            h1 { a.muted href="/ui/topics" { "Topics" } span.muted { " / " } a.muted href={ "/ui/topics/" (topic) } { (topic) } span.muted { " / " } "Record" }
            a.button href=(records_url(topic, [(record.partition, record.offset)].into_iter())) { "Download" }
            @if visit.may(Operation::Write, Resource::topic(topic)) {
                (dialog.with(html! { p { "A copy with the same key, value and headers goes to the same partition. Every consumer of the topic receives it." } }))
            }
        }
        dl.card.stats {
            (stat("Partition", record.partition))
            (stat("Offset", count(record.offset)))
            (stat("Size", size([&record.key, &record.value].iter().map(|field| field.as_ref().map_or(0, |bytes| bytes.len() as u64)).sum())))
            div.stat.wide { dt { "Time (UTC)" } dd { (time_of(&record)) } }
        }
        (viewer("Value", record.value.as_ref(), &decoded.value, &format!("{path}/value")))
        (viewer("Key", record.key.as_ref(), &decoded.key, &format!("{path}/key")))
        @if !record.headers.is_empty() {
            section.card { header { h2 { "Headers " span.muted { (record.headers.len()) @if record.headers.len() == RecordPage::HEADERS_MAX { " or more" } } } } (table(&["Key", "Value"], headers)) }
        }
    };
    Ok(Page::new(format!("{topic}/{}@{}", record.partition, record.offset), body)
        .section(Section::Topics))
}

fn produce_dialog(topic: &str) -> Html {
    let action = format!("/ui/topics/{topic}");
    Dialog { button: "Produce", title: "Produce a record", action: &action, done: "The record was produced.", confirms: None }.with(html! {
        div.pair {
            label { "Key" input name="key" placeholder="none"; }
            label { "Partition" input name="partition" type="number" min="0" placeholder="by the key"; }
        }
        label { "Value" textarea name="value" rows="6" {} }
        label.check { input type="checkbox" name="tombstone"; "No value: in a compacted topic, this deletes the key" }
        label { "Headers, one in each line" textarea name="headers" rows="2" placeholder="trace-id: 42" {} }
    })
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct ProduceForm {
    key: String,
    partition: String,
    value: String,
    tombstone: Option<String>,
    headers: String,
}

pub(crate) async fn produce(
    Extension(visit): Extension<Visit>,
    Path(topic): Path<String>,
    Form(form): Form<ProduceForm>,
) -> Result<Redirect, Page> {
    // A producer would create a missing topic.
    visit.admin.describe_topic(&topic).await?;
    let mut record = ProducerRecord::new(topic, form.value.replace("\r\n", "\n"));
    if !form.key.is_empty() {
        record = record.key(form.key);
    }
    if form.tombstone.is_some() {
        record = record.null_value();
    }
    if let Some(partition) = number(&form.partition, "The partition")? {
        record = record.partition(partition);
    }
    for line in form.headers.lines().filter(|line| !line.trim().is_empty()) {
        let (key, value) = line
            .split_once(':')
            .ok_or_else(|| Page::invalid("Write each header as key: value."))?;
        record = record.header(key.trim().to_owned(), value.trim().to_owned());
    }
    send(&visit, record).await
}

pub(crate) async fn send_again(
    Extension(visit): Extension<Visit>,
    place: Place,
) -> Result<Redirect, Page> {
    let record = find(&visit, place).await?;
    if record.headers.len() == RecordPage::HEADERS_MAX {
        return Err(Page::invalid("The record has too many headers for the console."));
    }
    send(&visit, record.to_producer_record(&record.topic).partition(record.partition)).await
}

async fn send(visit: &Visit, record: ProducerRecord) -> Result<Redirect, Page> {
    let builder =
        visit.client.producer().max_request_size(REQUEST_BYTES_MAX).max_block(CALL_TIMEOUT);
    let builder = builder.request_timeout(CALL_TIMEOUT).delivery_timeout(2 * CALL_TIMEOUT);
    let producer = builder.build().await.map_err(|error| Page::failed(error.code(), error))?;
    let sent = producer.send(record).await.map_err(|error| match error.code() {
        None if !error.is_retriable() => Page::invalid(error),
        code => Page::failed(code, error),
    })?;
    // An open transaction before the record would hide it, so this is not the page of the record.
    Ok(Redirect::to(&format!("/ui/topics/{}", sent.topic)))
}
