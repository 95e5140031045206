//! The implementation of `varve storage check` and `varve storage dump`. Neither changes a file.

mod check;
mod dump;

pub use check::{CheckProgress, CheckReport, CheckedLog, Problem, Remedy, Severity, check};
pub use dump::{DUMPED_HEADERS_MAX, DumpLine, dump, dump_records};
