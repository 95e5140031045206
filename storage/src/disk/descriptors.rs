//! Waits for a file descriptor when the process or the system has none left.
//!
//! Such an error says nothing about the data, and it passes. So it must neither fail the data
//! directory nor look like a missing file. The real disk waits instead, as it does for a slow device.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rustix::io::Errno;

/// The backoff between two attempts. The system does not report when a descriptor is free.
const BACKOFF: Duration = Duration::from_millis(10);

/// Counts the attempts that found no descriptor. Clones share the count.
#[derive(Debug, Clone, Default)]
pub(crate) struct DescriptorWaits(Arc<AtomicU64>);

impl DescriptorWaits {
    /// Repeats `attempt` until it has another result than [`is_exhausted`].
    pub(crate) fn retry<T>(&self, mut attempt: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        loop {
            match attempt() {
                Err(error) if is_exhausted(&error) => {
                    self.0.fetch_add(1, Ordering::Relaxed);
                    std::thread::sleep(BACKOFF);
                }
                result => return result,
            }
        }
    }

    pub(crate) fn count(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// Whether a file could not be opened because there is no descriptor, or no kernel memory for one.
pub(crate) fn is_exhausted(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE | Errno::NOMEM))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lack_of_descriptors_is_retried() {
        let waits = DescriptorWaits::default();
        let mut errors = [Errno::MFILE, Errno::NFILE, Errno::IO].into_iter();
        let result: io::Result<()> = waits.retry(|| Err(errors.next().unwrap().into()));
        assert_eq!(Errno::from_io_error(&result.unwrap_err()), Some(Errno::IO));
        assert_eq!(waits.count(), 2);
    }
}
