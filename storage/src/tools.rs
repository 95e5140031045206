//! The implementation of `varve storage check` and `varve storage dump`. Neither changes a file.

mod check;
mod dump;

pub use check::{CheckProgress, CheckReport, Problem, Remedy, Severity, check};
pub use dump::{DumpLine, dump, dump_records};
