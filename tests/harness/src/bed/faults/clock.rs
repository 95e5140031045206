//! Wall clocks that jump, by means of libfaketime. The broker shuts down and starts with a clock
//! that the bed can set. The bed then moves this clock hours ahead and hours back. Monotonic time
//! does not change.

use std::fs;
use std::path::{Path, PathBuf};

use rand::RngExt;

use crate::bed::faults::context::FaultContext;
use crate::bed::faults::processes::START_LIMIT;
use crate::clock::sleep;
use std::time::Duration;

/// Where distributions install the library.
const LIBRARY_PATHS: [&str; 3] = [
    "/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1",
    "/usr/lib/aarch64-linux-gnu/faketime/libfaketimeMT.so.1",
    "/usr/lib/faketime/libfaketimeMT.so.1",
];

/// Finds the library.
pub(super) fn probe() -> Result<PathBuf, String> {
    let found = LIBRARY_PATHS.into_iter().map(Path::new).find(|path| path.exists());
    found.map(Path::to_owned).ok_or_else(|| "libfaketime is not installed".to_owned())
}

pub(super) fn inject(fault_context: &mut FaultContext<'_>) -> Result<String, String> {
    let library = probe()?;
    let hours: i32 = fault_context.random.random_range(1..72);
    let first: i32 = if fault_context.random.random() { hours } else { -hours };
    let host = fault_context.cluster.host(fault_context.victim);
    let offset = host.log().with_file_name("clock");
    set(&offset, 0);
    host.terminate()?;
    host.start(&[
        ("LD_PRELOAD", library.display().to_string()),
        ("FAKETIME_TIMESTAMP_FILE", offset.display().to_string()),
        ("FAKETIME_NO_CACHE", "1".to_owned()),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
    ]);
    host.wait_serving(START_LIMIT)?;
    set(&offset, first);
    sleep(Duration::from_millis(fault_context.random.random_range(300..1_500)));
    set(&offset, -first);
    Ok(format!("broker {} by {first} h, then by {} h", fault_context.victim, -first))
}

pub(super) fn heal(fault_context: &mut FaultContext<'_>) -> Result<(), String> {
    let host = fault_context.cluster.host(fault_context.victim);
    host.terminate()?;
    host.start(&[]);
    host.wait_serving(START_LIMIT).map(|_| ())
}

fn set(file: &Path, hours: i32) {
    // The file is replaced atomically, so that a reader never finds half of it.
    let new = file.with_extension("new");
    fs::write(&new, format!("{hours:+}h\n")).expect("the bed's folder can be written to");
    fs::rename(&new, file).expect("the bed's folder can be written to");
}
