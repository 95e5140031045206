//! The values in the output.

use std::fmt;

/// One execution of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Attempt {
    /// The process id of the copier.
    pub process: u32,
    /// The number of the transaction in this process.
    pub number: u32,
}

impl fmt::Display for Attempt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.process, self.number)
    }
}

/// The copy of a number. In the log, it is text: the number, the attempt, and `abort` or `commit`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct CopiedRecord {
    pub(super) number: u64,
    pub(super) attempt: Attempt,
    /// Whether the copier aborts the transaction on purpose.
    pub(super) is_aborted: bool,
}

impl CopiedRecord {
    pub(super) fn parse(value: &[u8]) -> Option<Self> {
        let mut words = str::from_utf8(value).ok()?.split(' ');
        let (number, attempt, end) = (words.next()?, words.next()?, words.next()?);
        let (process, attempt) = attempt.split_once('.')?;
        let attempt = Attempt { process: process.parse().ok()?, number: attempt.parse().ok()? };
        let is_aborted = match end {
            "abort" => true,
            "commit" => false,
            _ => return None,
        };
        Some(Self { number: number.parse().ok()?, attempt, is_aborted })
    }
}

impl fmt::Display for CopiedRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let end = if self.is_aborted { "abort" } else { "commit" };
        write!(f, "{} {} {end}", self.number, self.attempt)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_are_text() {
        let attempt = Attempt { process: 71, number: 20 };
        let copy = CopiedRecord { number: 314, attempt, is_aborted: true };
        assert_eq!(copy.to_string(), "314 71.20 abort");
        assert_eq!(CopiedRecord::parse(b"314 71.20 abort"), Some(copy));
        let committed = CopiedRecord { is_aborted: false, ..copy };
        assert_eq!(CopiedRecord::parse(b"314 71.20 commit"), Some(committed));
        for wrong in [&b""[..], b"314", b"314 71", b"314 71.20", b"314 71.20 x", b"x 1.2 abort"] {
            assert_eq!(CopiedRecord::parse(wrong), None);
        }
    }
}
