//! Observations of partition logs: appends, the journal, corruption, retention and segments.

use std::path::PathBuf;
use std::time::Duration;

use varve_harness::batches::idempotent_batch;
use varve_harness::clock::{sleep, wall_ms};
use varve_harness::connection::Connection;
use varve_harness::http;
use varve_protocol::messages::DescribeProducersRequest;
use varve_protocol::messages::describe_producers::TopicRequest;

use super::trial::{Trial, append, batch, filled_topic, outcome, sized, topic, word};
use crate::files::{files_below, find_record, flip_bit, position_of};

/// How long retention and compaction may take. They do not touch records that no checkpoint covers,
/// and there is a checkpoint every ten seconds.
pub(super) const CLEANED_WITHIN: Duration = Duration::from_secs(15);

// ---- appends ----

pub(super) fn produced(trial: &Trial<'_>) -> String {
    append(&mut topic(trial), trial, sized(2_000)).to_string()
}

/// Whether appends fail with KAFKA_STORAGE_ERROR after the broker has measured the free space.
pub(super) fn rejects_for_space(trial: &Trial<'_>) -> String {
    let mut connection = trial.broker.connect();
    // Topics are rejected as well.
    let rejects = || {
        connection.create_topic(&trial.name, 1, &[]).is_err()
            || append(&mut connection, trial, sized(10)) == 56
    };
    outcome(trial, Duration::from_secs(3), "true", "false", rejects)
}

pub(super) fn idle_producer(trial: &Trial<'_>) -> String {
    let mut connection = topic(trial);
    assert_eq!(append(&mut connection, trial, idempotent_batch(0, wall_ms())), 0);
    let topic = TopicRequest { name: trial.name.clone(), partition_indexes: vec![0] };
    let request = DescribeProducersRequest { topics: vec![topic] };
    let is_gone = || {
        let topics = connection.call(0, &request).unwrap().topics;
        topics[0].partitions[0].active_producers.is_empty()
    };
    outcome(trial, Duration::from_secs(5), "forgotten", "remembered", is_gone)
}

// ---- files ----

/// Appends a record with a unique value, and returns the value.
fn append_marker(trial: &Trial<'_>) -> String {
    let marker = format!("marker of {}", trial.name);
    assert_eq!(append(&mut topic(trial), trial, batch(None, Some(marker.as_bytes()), 0)), 0);
    marker
}

/// Returns the segment file that contains `marker`, and the position of the marker.
pub(super) fn segment_with(trial: &Trial<'_>, marker: &str) -> (PathBuf, usize) {
    find_record(&trial.broker.folder().join("data"), marker).expect("the record is in a segment")
}

fn journals(trial: &Trial<'_>) -> Vec<PathBuf> {
    let mut journals = files_below(&trial.broker.folder().join("data"));
    journals.retain(|path| path.file_name().unwrap().to_string_lossy().starts_with("journal-"));
    assert!(!journals.is_empty(), "there are journals");
    journals
}

/// Whether the records of an append are in the journal when the response arrives.
pub(super) fn journalled(trial: &Trial<'_>) -> String {
    let marker = append_marker(trial);
    journals(trial).iter().any(|path| position_of(&marker, path).is_some()).to_string()
}

pub(super) fn set_aside_item(trial: &Trial<'_>) -> String {
    let name = format!("data/set-aside/{:013}.corrupt.metadata.00000000", wall_ms());
    let item = trial.broker.folder().join(name);
    std::fs::create_dir_all(&item).unwrap();
    outcome(trial, Duration::from_secs(3), "removed", "kept", || !item.exists())
}

pub(super) fn journal_file_mib(trial: &Trial<'_>) -> String {
    filled_topic(trial, 1, 10);
    let journals = journals(trial);
    let sizes = journals.iter().map(|path| std::fs::metadata(path).unwrap().len());
    (sizes.max().unwrap() >> 20).to_string()
}

/// Whether the broker detects a changed byte on the disk by itself.
pub(super) fn corrupt_byte(trial: &Trial<'_>) -> String {
    let marker = append_marker(trial);
    let (path, position) = segment_with(trial, &marker);
    flip_bit(&path, position);
    let is_found = || {
        let (_, text) = http::get(trial.broker.http(), "/metrics");
        let mut lines = text.lines().filter(|line| line.starts_with("varve_crc_failures_total"));
        lines.any(|line| !line.ends_with(" 0"))
    };
    outcome(trial, Duration::from_secs(5), "found", "not found", is_found)
}

// ---- retention ----

fn is_deleted(connection: &mut Connection, trial: &Trial<'_>) -> String {
    let is_gone = || connection.offset_at(&trial.name, 0, -2).unwrap() > 0;
    outcome(trial, CLEANED_WITHIN, "deleted", "kept", is_gone)
}

/// The record expires after the first retention check of its log, so only a later check deletes it.
pub(super) fn short_retention(trial: &Trial<'_>) -> String {
    let trial = &Trial { name: trial.name.clone(), topic: &[("retention.ms", "4000")], ..*trial };
    is_deleted(&mut filled_topic(trial, 1, 10), trial)
}

/// A record that is an hour old.
pub(super) fn old_record(trial: &Trial<'_>) -> String {
    let mut connection = topic(trial);
    assert_eq!(append(&mut connection, trial, batch(None, Some(b"v"), 3_600_000)), 0);
    is_deleted(&mut connection, trial)
}

/// Six segments of 20 KB.
pub(super) fn old_segments(trial: &Trial<'_>) -> String {
    is_deleted(&mut filled_topic(trial, 6, 20_000), trial)
}

// ---- segments ----

/// Whether the log of the trial has several segments.
fn segments(trial: &Trial<'_>) -> String {
    let count = partition_gauge(trial, "varve_partition_segments");
    assert!(count >= 1.0, "the partition is not shown");
    word(count > 1.0, "several", "one")
}

/// The value of a metric for the topic of the trial.
fn partition_gauge(trial: &Trial<'_>, family: &str) -> f64 {
    let (_, text) = http::get(trial.broker.http(), "/metrics/partitions");
    let start = format!("{family}{{");
    let topic = format!("topic=\"{}\"", trial.name);
    let line = text.lines().find(|line| line.starts_with(&start) && line.contains(&topic));
    line.and_then(|line| line.rsplit(' ').next()?.parse().ok()).unwrap_or(0.0)
}

/// After 1.8 MB.
pub(super) fn large_segments(trial: &Trial<'_>) -> String {
    filled_topic(trial, 3, 600_000);
    segments(trial)
}

/// After two records with a while between them.
pub(super) fn aged_segments(trial: &Trial<'_>) -> String {
    let mut connection = filled_topic(trial, 1, 10);
    sleep(Duration::from_millis(300));
    assert_eq!(append(&mut connection, trial, sized(10)), 0);
    segments(trial)
}

/// After forty small batches.
pub(super) fn many_batches(trial: &Trial<'_>) -> String {
    filled_topic(trial, 40, 1_000);
    segments(trial)
}
