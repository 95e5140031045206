//! The events of a run: always as a hash, and optionally as readable lines.

use std::fmt::Arguments;

/// The trace of a run.
#[derive(Debug)]
pub struct Trace {
    hash: u64,
    lines: Option<Vec<String>>,
}

impl Trace {
    /// Creates a trace. Stores lines if `is_read` is true.
    #[must_use]
    pub fn new(is_read: bool) -> Self {
        Self { hash: 0xcbf2_9ce4_8422_2325, lines: is_read.then(Vec::new) }
    }

    /// Whether the trace stores lines.
    #[must_use]
    pub fn is_read(&self) -> bool {
        self.lines.is_some()
    }

    /// Adds an event to the hash, as numbers.
    pub fn note(&mut self, numbers: &[u64]) {
        for number in numbers {
            self.hash = (self.hash ^ number).wrapping_mul(0x0000_0100_0000_01b3).rotate_left(23);
        }
    }

    /// Adds a readable line, if the trace stores them.
    pub fn line(&mut self, at_us: u64, text: Arguments<'_>) {
        if let Some(lines) = &mut self.lines {
            lines.push(format!("{:>4}.{:06} {text}", at_us / 1_000_000, at_us % 1_000_000));
        }
    }

    /// The hash of all events. Runs with the same seed have the same hash.
    #[must_use]
    pub fn hash(&self) -> u64 {
        self.hash
    }

    /// Returns the stored lines.
    #[must_use]
    pub fn into_lines(self) -> Vec<String> {
        self.lines.unwrap_or_default()
    }
}
