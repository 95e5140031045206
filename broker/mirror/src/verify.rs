//! Compares a partition with its mirror, as consumers with `read_committed` see them.
//!
//! It uses nothing of the mirror's state, and ignores the records that one side has trimmed. The two
//! sides of a compacted partition remove records at different times, so only the last record of each
//! key must be on both.

mod cursor;
mod metadata;
mod remote;

use std::collections::BTreeMap;
use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use varve_protocol::messages::fetch::AbortedTransaction;
use varve_protocol::records::DecompressLimits;
use varve_protocol::vocabulary::Offset;
use varve_sabotage::{self as sabotage, Sabotage};

use self::cursor::Cursor;
pub use self::metadata::verify_metadata;
pub use self::remote::RemoteSide;
use crate::batches::ReadRecord;
use crate::source::Failure;

/// How long a comparison waits until the mirror has what the source had at its start.
const CATCH_UP_INTERVAL: Duration = Duration::from_millis(100);
const CATCH_UP_CHECKS_MAX: u32 = 30;
const ALL_HASHES: RangeInclusive<u128> = 0..=u128::MAX;

/// One partition of one cluster.
pub trait Side: Send {
    /// Reads the last stable offset before the high watermark.
    fn bounds(&mut self) -> BoxFuture<'_, Result<Bounds, Failure>>;

    /// Some batches below the last stable offset, from the one with `offset` on. The page can be empty.
    fn read(&mut self, offset: Offset) -> BoxFuture<'_, Result<Page, Failure>>;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bounds {
    pub start: Offset,
    pub last_stable: Offset,
    pub high_watermark: Offset,
}

#[derive(Clone, Debug, Default)]
pub struct Page {
    pub batches: Bytes,
    /// Those that overlap the batches.
    pub aborted: Vec<AbortedTransaction>,
}

/// The options of [`verify`].
#[derive(Clone, Copy, Debug)]
pub struct Comparison {
    /// Whether one of the sides is compacted.
    pub is_compacted: bool,
    /// The keys in memory, about 64 bytes each. With more keys, both sides are read several times.
    pub keys_max: usize,
    pub limits: DecompressLimits,
    /// For a promoted mirror. Both sides may have other records from here on.
    pub cut: Option<Offset>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Both sides agree from `start` to `end`. The source had `lag` more stable offsets.
    Equal {
        start: Offset,
        end: Offset,
        lag: i64,
    },
    Different(Difference),
}

/// The first difference that was found, by its offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Difference {
    /// The timestamp, the key, the value or the headers.
    Content(Offset),
    OnlyInSource(Offset),
    /// The source lacks the record, has aborted it, or has deleted its key.
    OnlyInMirror(Offset),
    /// The source has ended the transaction that begins here.
    OpenTransaction(Offset),
    /// The source ends here, and the mirror has more.
    ShorterSource(Offset),
}

/// # Errors
/// A side cannot be read. Nothing is proven then.
pub async fn verify(
    source: &mut dyn Side,
    mirror: &mut dyn Side,
    comparison: Comparison,
) -> Result<Verdict, Failure> {
    match compare(source, mirror, comparison).await? {
        // A cleanup or an election during a comparison can look like a difference.
        Verdict::Different(_) => compare(source, mirror, comparison).await,
        equal @ Verdict::Equal { .. } => Ok(equal),
    }
}

async fn compare(
    source: &mut dyn Side,
    mirror: &mut dyn Side,
    comparison: Comparison,
) -> Result<Verdict, Failure> {
    let cut = comparison.cut.unwrap_or(Offset(i64::MAX));
    let mut own = mirror.bounds().await?.below(cut);
    let theirs = source.bounds().await?.below(cut);
    if theirs.high_watermark < own.high_watermark {
        return Ok(Verdict::Different(Difference::ShorterSource(theirs.high_watermark)));
    }
    for _ in 0..CATCH_UP_CHECKS_MAX {
        if own.high_watermark >= theirs.high_watermark {
            // A last stable offset that is read now has seen the markers of the source.
            own = mirror.bounds().await?.below(cut);
            if own.last_stable.max(own.start) < theirs.last_stable {
                return Ok(Verdict::Different(Difference::OpenTransaction(own.last_stable)));
            }
            break;
        }
        tokio::time::sleep(CATCH_UP_INTERVAL).await;
        own = mirror.bounds().await?.below(cut);
    }
    let mut start = own.start.max(theirs.start);
    let end = own.last_stable.min(theirs.last_stable);
    let mut remaining = vec![ALL_HASHES];
    while let Some(hashes) = remaining.pop() {
        let mut pass = Pass {
            cursors: [
                Cursor::new(source, start, comparison.limits),
                Cursor::new(mirror, start, comparison.limits),
            ],
            comparison,
            hashes,
            keys: BTreeMap::new(),
        };
        if let Some(difference) = pass.run(end, &mut remaining).await? {
            return Ok(Verdict::Different(difference));
        }
        start = pass.start();
    }
    let lag = theirs.last_stable.0.saturating_sub(end.0);
    Ok(Verdict::Equal { start: start.min(end), end, lag })
}

impl Bounds {
    fn below(self, end: Offset) -> Self {
        let [last_stable, high_watermark] =
            [self.last_stable, self.high_watermark].map(|offset| offset.min(end));
        Self { last_stable, high_watermark, ..self }
    }
}

/// One read of both sides. Each array has the source first.
struct Pass<'a> {
    cursors: [Cursor<'a>; 2],
    comparison: Comparison,
    /// The hashes of the keys that it compares.
    hashes: RangeInclusive<u128>,
    /// The offset of the last value of each key. `None` if it has none, or is deleted.
    keys: BTreeMap<u128, [Option<Offset>; 2]>,
}

impl Pass<'_> {
    /// Adds the hashes for which it has no room to `remaining`.
    async fn run(
        &mut self,
        end: Offset,
        remaining: &mut Vec<RangeInclusive<u128>>,
    ) -> Result<Option<Difference>, Failure> {
        loop {
            let offsets = [self.cursors[0].peek(end).await?, self.cursors[1].peek(end).await?];
            let Some(offset) = offsets.into_iter().flatten().min() else { break };
            let records = self.cursors.each_mut().map(|cursor| cursor.take(offset));
            if let Some(difference) = self.on_records(offset, records) {
                return Ok(Some(difference));
            }
            if self.keys.len() > self.comparison.keys_max {
                let middle = *self.keys.keys().nth(self.keys.len() / 2).expect("there are keys");
                self.keys.split_off(&middle);
                remaining.push(middle..=*self.hashes.end());
                self.hashes = *self.hashes.start()..=middle - 1;
            }
        }
        self.keys.retain(|_, [theirs, own]| theirs != own);
        self.remove_superseded().await?;
        let start = self.start();
        let difference = |offsets: &[Option<Offset>; 2]| match offsets
            .map(|offset| offset.filter(|offset| *offset >= start))
        {
            [Some(theirs), own] if Some(theirs) > own => Some(Difference::OnlyInSource(theirs)),
            [_, own] => own.map(Difference::OnlyInMirror),
        };
        Ok(self.keys.values().find_map(difference))
    }

    /// Both sides have the offsets from here on.
    fn start(&self) -> Offset {
        self.cursors[0].start().max(self.cursors[1].start())
    }

    fn on_records(
        &mut self,
        offset: Offset,
        records: [Option<ReadRecord>; 2],
    ) -> Option<Difference> {
        let any = records.iter().flatten().next()?;
        let key =
            any.content.without_headers().key.as_ref().filter(|_| self.comparison.is_compacted);
        match &records {
            [Some(theirs), Some(own)]
                if theirs != own && !sabotage::is_on(Sabotage::VerifyOnlyOffsets) =>
            {
                return Some(Difference::Content(offset));
            }
            // Compaction removes records without a key.
            _ if self.comparison.is_compacted || offset < self.start() => {}
            [_, None] => return Some(Difference::OnlyInSource(offset)),
            [None, _] => return Some(Difference::OnlyInMirror(offset)),
            [Some(_), Some(_)] => {}
        }
        let hash = key.map(|key| hash_of(key)).filter(|hash| self.hashes.contains(hash))?;
        let last = self.keys.entry(hash).or_default();
        for (last, record) in last.iter_mut().zip(&records) {
            if let Some(record) = record {
                *last = record.content.without_headers().value.is_some().then_some(offset);
            }
        }
        None
    }

    /// A later record explains why one side has removed the value of its key.
    async fn remove_superseded(&mut self) -> Result<(), Failure> {
        for cursor in &mut self.cursors {
            let mut end = Offset(0);
            while !self.keys.is_empty() {
                if let Some(record) = cursor.peek(end).await?.and_then(|offset| cursor.take(offset))
                {
                    let key = record.content.without_headers().key.as_ref();
                    key.and_then(|key| self.keys.remove(&hash_of(key)));
                    continue;
                }
                let last_stable = cursor.last_stable().await?;
                if last_stable <= end {
                    break;
                }
                end = last_stable;
            }
        }
        Ok(())
    }
}

fn hash_of(key: &[u8]) -> u128 {
    let half = |seed: u8| {
        let mut hasher = DefaultHasher::new();
        (seed, key).hash(&mut hasher);
        u128::from(hasher.finish())
    };
    half(0) << 64 | half(1)
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Content(offset) => write!(f, "the records at offset {offset} differ"),
            Self::OnlyInSource(offset) => {
                write!(f, "only the source has the record at offset {offset}")
            }
            Self::OnlyInMirror(offset) => {
                write!(f, "only the mirror has the record at offset {offset}")
            }
            Self::OpenTransaction(offset) => {
                write!(f, "the transaction at offset {offset} is open only in the mirror")
            }
            Self::ShorterSource(end) => {
                write!(f, "the source ends at offset {end}, before the mirror")
            }
        }
    }
}

#[cfg(test)]
mod tests;
