//! Progress bars on a terminal.

use std::io::IsTerminal;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

/// A progress bar. It appears only on a terminal, and only if the operation takes longer than a
/// second.
#[derive(Debug)]
pub(crate) struct Progress {
    bar: ProgressBar,
    is_shown: AtomicBool,
    may_be_shown: bool,
}

impl Progress {
    /// Creates a progress bar. `total` is the number of items, if it is known.
    pub(crate) fn new(what: &'static str, total: Option<u64>) -> Self {
        let template = match total {
            Some(_) => "{msg} [{bar:40}] {human_pos}/{human_len} {per_sec} {eta} left",
            None => "{spinner} {msg} {human_pos} {per_sec} {elapsed}",
        };
        Self::with_template(what, total, template)
    }

    /// Creates a progress bar for [`Self::set_left`].
    pub(crate) fn of_bytes(what: &'static str) -> Self {
        let template = "{msg} [{bar:40}] {bytes}/{total_bytes} {bytes_per_sec} {eta} left";
        Self::with_template(what, Some(0), template)
    }

    fn with_template(what: &'static str, total: Option<u64>, template: &str) -> Self {
        let bar = ProgressBar::with_draw_target(total, ProgressDrawTarget::hidden());
        if let Ok(style) = ProgressStyle::with_template(template) {
            bar.set_style(style.progress_chars("=> "));
        }
        bar.set_message(what);
        let may_be_shown = std::io::stderr().is_terminal();
        Self { bar, is_shown: AtomicBool::new(false), may_be_shown }
    }

    /// Adds `count` completed items.
    pub(crate) fn add(&self, count: u64) {
        self.show_in_time();
        self.bar.inc(count);
    }

    /// Sets how much is left. The total grows if that is more than before.
    pub(crate) fn set_left(&self, left: u64) {
        self.show_in_time();
        let total = self.bar.length().unwrap_or(0).max(self.bar.position() + left);
        self.bar.set_length(total);
        self.bar.set_position(total - left);
    }

    /// Prints a line above the bar, also without a terminal.
    pub(crate) fn note(&self, line: &str) {
        self.bar.suspend(|| eprintln!("{line}"));
    }

    /// Removes the progress bar.
    pub(crate) fn finish(self) {
        self.bar.finish_and_clear();
    }

    fn show_in_time(&self) {
        let is_due = self.may_be_shown && self.bar.elapsed() >= Duration::from_secs(1);
        if is_due && !self.is_shown.swap(true, Ordering::Relaxed) {
            self.bar.set_draw_target(ProgressDrawTarget::stderr_with_hz(5));
        }
    }
}
