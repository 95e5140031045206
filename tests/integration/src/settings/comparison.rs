//! Runs pairs of observations and compares their results with the expected ones.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::Path;
use std::sync::Mutex;

/// Runs two observations at the same time.
pub(super) fn both(
    first: impl FnOnce() -> String + Send,
    second: impl FnOnce() -> String,
) -> (String, String) {
    std::thread::scope(|scope| {
        let first = scope.spawn(first);
        let second = second();
        (first.join().unwrap_or_else(|panic| resume_unwind(panic)), second)
    })
}

/// Runs `check` for each item, `workers` at a time, and reports all that fail.
pub(super) fn check_all<T: Sync>(
    items: &[T],
    workers: usize,
    check: impl Fn(&T) -> Result<(), String> + Sync,
) {
    // The slowest items are near the end, so they start first.
    let queue = Mutex::new(items.iter().enumerate().rev());
    let failures = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for _ in 0..workers {
            scope.spawn(|| {
                loop {
                    let next = queue.lock().unwrap().next();
                    let Some((index, item)) = next else { return };
                    let result = catch_unwind(AssertUnwindSafe(|| check(item)));
                    let result = result.unwrap_or_else(|panic| {
                        let words = panic.downcast_ref::<String>().cloned();
                        Err(format!("item {index}: {}", words.unwrap_or_default()))
                    });
                    if let Err(failure) = result {
                        failures.lock().unwrap().push(failure);
                    }
                }
            });
        }
    });
    let failures = failures.into_inner().unwrap();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

pub(super) fn check_seen(
    key: &str,
    found: (&str, &str),
    expected: (&str, &str),
) -> Result<(), String> {
    if found == expected {
        return Ok(());
    }
    Err(format!("{key}: {found:?} was seen without it and with it, expected {expected:?}"))
}

/// The settings that the broker reads through a constant.
const CONSTANTS: [(&str, &str); 4] = [
    ("backup.enable", "BACKUP_ENABLE"),
    ("remote.log.copy.disable", "REMOTE_COPY_DISABLE"),
    ("remote.skip.damaged.enable", "REMOTE_SKIP_DAMAGED"),
    ("remote.storage.enable", "REMOTE_ENABLE"),
];

/// Checks that the given file reads each setting that has no observation.
pub(super) fn check_used(unseen: &[(&str, &str, &str)]) {
    for (key, _, file) in unseen {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(file);
        let text = std::fs::read_to_string(&path).unwrap();
        let constant = CONSTANTS.iter().find(|(known, _)| known == key).map(|(_, name)| name);
        assert!(text.contains(constant.unwrap_or(key)), "{file} does not use {key}");
    }
}
