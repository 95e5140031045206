//! Observations of the broker process: its identity, folder, threads and log messages.

use std::collections::BTreeSet;

use super::trial::{Trial, describe, word};

/// Only a broker that has started is observed, so the result is always the same.
pub(super) fn serves(_: &Trial<'_>) -> String {
    "serves".to_owned()
}

pub(super) fn rack(trial: &Trial<'_>) -> String {
    describe(trial).brokers.remove(0).rack.unwrap_or_else(|| "none".to_owned())
}

pub(super) fn node_id(trial: &Trial<'_>) -> String {
    describe(trial).brokers[0].node_id.to_string()
}

pub(super) fn console_status(trial: &Trial<'_>) -> String {
    varve_harness::http::get(trial.broker.http(), "/ui").0.to_string()
}

pub(super) fn has_chosen_cluster_id(trial: &Trial<'_>) -> String {
    (describe(trial).cluster_id.as_deref() == Some("iZdxsEwfl2vr5z6kC2cjBg")).to_string()
}

pub(super) fn data_folder(trial: &Trial<'_>) -> String {
    let is_there = |name: &&&str| trial.broker.folder().join(name).is_dir();
    ["data", "elsewhere"].iter().filter(is_there).copied().collect()
}

/// A new thread has the name of its parent until it sets its own, so equal names count once.
pub(super) fn log_threads(trial: &Trial<'_>) -> String {
    BTreeSet::from_iter(thread_names(trial, "log-").concat()).len().to_string()
}

pub(super) fn has_many_workers(trial: &Trial<'_>) -> String {
    thread_names(trial, "net").iter().any(|names| names.len() >= 12).to_string()
}

/// Several listings of the names of the threads that begin with `prefix`. The kernel can leave
/// threads out of a listing while others end.
fn thread_names(trial: &Trial<'_>, prefix: &str) -> Vec<Vec<String>> {
    let listing = || {
        let tasks = std::fs::read_dir(format!("/proc/{}/task", trial.broker.id())).unwrap();
        let names = tasks.flatten().map(|task| std::fs::read_to_string(task.path().join("comm")));
        names.flatten().filter(|name| name.starts_with(prefix)).collect()
    };
    (0..10).map(|_| listing()).collect()
}

pub(super) fn logs_its_start(trial: &Trial<'_>) -> String {
    log(trial).contains("broker started").to_string()
}

pub(super) fn log_format(trial: &Trial<'_>) -> String {
    word(log(trial).starts_with('{'), "JSON", "text")
}

fn log(trial: &Trial<'_>) -> String {
    std::fs::read_to_string(trial.broker.folder().join("broker.log")).unwrap()
}
