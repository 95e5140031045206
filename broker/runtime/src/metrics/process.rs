//! Metrics of the process, read from `/proc/self` at each scrape.

use std::fs;

use super::exposition::{Exposition, Kind, float};

/// Writes the `process_*` metrics. Their names are standard, so existing dashboards can use them.
pub(super) fn write(out: &mut Exposition) {
    let ticks = float(rustix::param::clock_ticks_per_second());
    if let Some(stat) = fs::read_to_string("/proc/self/stat").ok().as_deref().and_then(fields) {
        let number = |index: usize| stat.get(index).and_then(|field| field.parse::<u64>().ok());
        // Fields 14, 15 and 22 of proc_pid_stat(5), counted from the state, which is field 3.
        if let (Some(user), Some(system)) = (number(11), number(12)) {
            out.one(
                "process_cpu_seconds_total",
                Kind::Counter,
                "Total user and system CPU time spent in seconds.",
                float(user + system) / ticks,
            );
        }
        if let (Some(started), Some(booted)) = (number(19), boot_seconds()) {
            out.one(
                "process_start_time_seconds",
                Kind::Gauge,
                "Start time of the process since unix epoch in seconds.",
                booted + float(started) / ticks,
            );
        }
        if let Some(threads) = number(17) {
            out.one("process_threads", Kind::Gauge, "Threads.", float(threads));
        }
    }
    if let Ok(status) = fs::read_to_string("/proc/self/status") {
        let rows = [
            ("VmRSS:", "process_resident_memory_bytes", "Resident memory size in bytes."),
            (
                "RssAnon:",
                "process_anonymous_memory_bytes",
                "Anonymous resident memory size in bytes.",
            ),
            ("VmSize:", "process_virtual_memory_bytes", "Virtual memory size in bytes."),
        ];
        for (label, name, help) in rows {
            if let Some(kib) = kib_of(&status, label) {
                out.one(name, Kind::Gauge, help, float(kib) * 1024.0);
            }
        }
    }
    if let Ok(open) = fs::read_dir("/proc/self/fd") {
        let count = open.count() as u64;
        out.one("process_open_fds", Kind::Gauge, "Number of open file descriptors.", float(count));
    }
    if let Some(limit) = rustix::process::getrlimit(rustix::process::Resource::Nofile).current {
        out.one(
            "process_max_fds",
            Kind::Gauge,
            "Maximum number of open file descriptors.",
            float(limit),
        );
    }
}

/// Returns the fields after the command name, which may itself contain spaces and parentheses.
fn fields(stat: &str) -> Option<Vec<&str>> {
    Some(stat.rsplit_once(')')?.1.split_whitespace().collect())
}

fn boot_seconds() -> Option<f64> {
    let stat = fs::read_to_string("/proc/stat").ok()?;
    let line = stat.lines().find_map(|line| line.strip_prefix("btime "))?;
    line.trim().parse().ok()
}

fn kib_of(status: &str, label: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix(label))?;
    line.split_whitespace().next()?.parse().ok()
}
