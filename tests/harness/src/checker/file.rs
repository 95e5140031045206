//! The file format of a history: a header, numbered lines, and a trailer with their count and
//! checksum.
//!
//! ```text
//! {"varve_history":1,"about":"…"}
//! {"n":0,"ns":…,"process":…,"event":{…}}
//! …
//! {"lines":2,"crc32c":"0a1b2c3d"}
//! ```
//! The checksum is the CRC-32C of all bytes before the trailer. A file that is truncated, corrupt,
//! or that its writer did not finish is rejected, because a report over a part of the events is
//! not reliable.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::checker::event::Line;

const VERSION: u32 = 1;

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Header {
    varve_history: u32,
    about: String,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Trailer {
    lines: u64,
    crc32c: String,
}

/// Why a file is not a valid history.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The file cannot be read.
    #[error("failed to read the file: {0}")]
    File(#[from] io::Error),
    /// The first line is not the header of a history.
    #[error("invalid history header: {0}")]
    Header(String),
    /// The file has another version.
    #[error("unsupported history version {0}, expected {VERSION}")]
    Version(u32),
    /// A line cannot be parsed.
    #[error("line {line} is corrupt: {reason}")]
    Line {
        /// The line number, from 1.
        line: usize,
        /// What is wrong with it.
        reason: String,
    },
    /// A line is missing, duplicated, or in the wrong place.
    #[error("line {line} has number {found}, expected {expected}: lines are missing or were moved")]
    Sequence {
        /// The line number, from 1.
        line: usize,
        /// The number that was found.
        found: u64,
        expected: u64,
    },
    /// The trailer is missing.
    #[error("no trailer: the file is truncated, or the run that wrote it did not finish")]
    NoTrailer,
    /// Something follows the trailer.
    #[error("line {0} follows the trailer")]
    BehindTrailer(usize),
    /// The trailer has another number of lines.
    #[error("the trailer counts {reported} lines, there are {found}")]
    Count {
        /// The value in the trailer.
        reported: u64,
        /// The value that was found.
        found: u64,
    },
    /// The checksum does not match.
    #[error("the checksum is {found}, the trailer says {reported}: the file is corrupt")]
    Checksum {
        /// The value in the trailer.
        reported: String,
        /// The value that was found.
        found: String,
    },
}

/// A history that was read from a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recorded {
    /// The description that its writer gave: the command and the seed.
    pub about: String,
    pub lines: Vec<Line>,
}

/// Writes a history line by line. A file is valid only after [`Self::finish`].
#[derive(Debug)]
pub struct HistoryFile<W: Write> {
    output: W,
    crc: u32,
    lines: u64,
}

impl HistoryFile<BufWriter<File>> {
    /// Creates a file.
    ///
    /// # Errors
    /// I/O errors of the file.
    pub fn create(path: &Path, about: &str) -> io::Result<Self> {
        Self::begin(BufWriter::new(File::create(path)?), about)
    }
}

impl<W: Write> HistoryFile<W> {
    /// Writes the header.
    ///
    /// # Errors
    /// I/O errors of the output.
    pub fn begin(output: W, about: &str) -> io::Result<Self> {
        let mut file = Self { output, crc: 0, lines: 0 };
        file.put(&Header { varve_history: VERSION, about: about.to_owned() })?;
        Ok(file)
    }

    /// Writes the next line.
    ///
    /// # Errors
    /// I/O errors of the output. `InvalidInput` if the line does not have the next number.
    pub fn write(&mut self, line: &Line) -> io::Result<()> {
        if line.n != self.lines {
            let reason = format!("line {} where {} is due", line.n, self.lines);
            return Err(io::Error::new(io::ErrorKind::InvalidInput, reason));
        }
        self.lines += 1;
        self.put(line)
    }

    /// Writes the trailer and returns the output.
    ///
    /// # Errors
    /// I/O errors of the output.
    pub fn finish(mut self) -> io::Result<W> {
        let trailer = Trailer { lines: self.lines, crc32c: format!("{:08x}", self.crc) };
        self.put(&trailer)?;
        self.output.flush()?;
        Ok(self.output)
    }

    fn put(&mut self, line: &impl Serialize) -> io::Result<()> {
        let mut bytes = serde_json::to_vec(line)?;
        bytes.push(b'\n');
        self.crc = crc32c::crc32c_append(self.crc, &bytes);
        self.output.write_all(&bytes)
    }
}

/// Reads a complete history.
///
/// # Errors
/// If the file is not complete and correct; see [`ReadError`].
pub fn read(path: &Path) -> Result<Recorded, ReadError> {
    parse(&std::fs::read(path)?)
}

/// As [`read`], from the bytes of a file.
///
/// # Errors
/// As [`read`].
pub fn parse(bytes: &[u8]) -> Result<Recorded, ReadError> {
    // The trailer ends with a newline too. Without it, the last line is truncated.
    let body = bytes.strip_suffix(b"\n").ok_or(ReadError::NoTrailer)?;
    let mut texts = body.split(|byte| *byte == b'\n');
    let first = texts.next().unwrap_or_default();
    let header: Header =
        serde_json::from_slice(first).map_err(|error| ReadError::Header(error.to_string()))?;
    if header.varve_history != VERSION {
        return Err(ReadError::Version(header.varve_history));
    }
    let mut crc = crc32c::crc32c_append(crc32c::crc32c(first), b"\n");
    let mut lines: Vec<Line> = Vec::new();
    let mut trailer: Option<Trailer> = None;
    for (number, text) in (2..).zip(texts) {
        if trailer.is_some() {
            return Err(ReadError::BehindTrailer(number));
        }
        if let Ok(found) = serde_json::from_slice::<Trailer>(text) {
            trailer = Some(found);
            continue;
        }
        let line: Line = serde_json::from_slice(text)
            .map_err(|error| ReadError::Line { line: number, reason: error.to_string() })?;
        let expected = lines.len() as u64;
        if line.n != expected {
            return Err(ReadError::Sequence { line: number, found: line.n, expected });
        }
        crc = crc32c::crc32c_append(crc32c::crc32c_append(crc, text), b"\n");
        lines.push(line);
    }
    let trailer = trailer.ok_or(ReadError::NoTrailer)?;
    if trailer.lines != lines.len() as u64 {
        return Err(ReadError::Count { reported: trailer.lines, found: lines.len() as u64 });
    }
    let found = format!("{crc:08x}");
    if trailer.crc32c != found {
        return Err(ReadError::Checksum { reported: trailer.crc32c, found });
    }
    Ok(Recorded { about: header.about, lines })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::event::{Event, Found, PartitionName};

    fn lines() -> Vec<Line> {
        let at = PartitionName::new("t", 0);
        let events = [
            Event::Open { client: "crate".to_owned() },
            Event::Send { at: at.clone(), value: 1, since_ns: None },
            Event::Acked { value: 1, offset: Some(0) },
            Event::Poll { since_ns: 5, found: vec![Found { at, records: vec![(0, Some(1))] }] },
            Event::Retired,
        ];
        let number = |(n, event): (u64, Event)| Line { n, ns: n, process: 1, event };
        (0..).zip(events).map(number).collect()
    }

    fn written() -> Vec<u8> {
        let mut file = HistoryFile::begin(Vec::new(), "a test").unwrap();
        for line in lines() {
            file.write(&line).unwrap();
        }
        file.finish().unwrap()
    }

    #[track_caller]
    fn rejected(bytes: &[u8], expected: &str) {
        let error = parse(bytes).expect_err("it is rejected").to_string();
        assert!(error.contains(expected), "{error}");
    }

    #[test]
    fn history_file_round_trips() {
        let expected = Recorded { about: "a test".to_owned(), lines: lines() };
        assert_eq!(parse(&written()).unwrap(), expected);
    }

    #[test]
    fn every_truncation_is_rejected() {
        let whole = written();
        for length in 0..whole.len() {
            assert!(parse(&whole[..length]).is_err(), "{length} of {} bytes pass", whole.len());
        }
    }

    #[test]
    fn every_changed_byte_is_rejected() {
        let whole = written();
        for position in 0..whole.len() {
            for bit in 0..8 {
                let mut corrupt = whole.clone();
                corrupt[position] ^= 1 << bit;
                assert!(parse(&corrupt).is_err(), "bit {bit} of byte {position} passes");
            }
        }
    }

    #[test]
    fn missing_moved_and_added_lines_are_rejected() {
        let whole = String::from_utf8(written()).unwrap();
        let rows: Vec<&str> = whole.lines().collect();
        let with = |rows: &[&str]| format!("{}\n", rows.join("\n")).into_bytes();
        let without = |index: usize| {
            let mut rows = rows.clone();
            rows.remove(index);
            with(&rows)
        };
        rejected(&without(0), "invalid history header");
        rejected(&without(2), "line 3 has number 2, expected 1");
        rejected(&without(5), "counts 5 lines, there are 4");
        rejected(&without(6), "no trailer");
        let mut swapped = rows.clone();
        swapped.swap(2, 3);
        rejected(&with(&swapped), "number 2, expected 1");
        rejected(&with(&[rows.clone(), vec![rows[5]]].concat()), "line 8 follows the trailer");
        rejected(b"", "no trailer");
        rejected(b"{\"varve_history\":2,\"about\":\"\"}\n", "version 2");
        rejected(&whole.replace("\"value\":1", "\"value\":2").into_bytes(), "the checksum is");
        rejected(&whole.replace("retired", "retired!").into_bytes(), "line 6 is corrupt");
    }

    #[test]
    fn out_of_order_line_is_rejected() {
        let mut file = HistoryFile::begin(Vec::new(), "").unwrap();
        assert!(file.write(&lines()[1]).is_err());
    }
}
