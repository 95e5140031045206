//! Reads the committed records of one side in order, with one page and one batch in memory.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::fetch::AbortedTransaction;
use varve_protocol::records::{BatchError, Batches, DecompressLimits, RecordBatch};
use varve_protocol::vocabulary::Offset;

use super::Side;
use crate::batches::{ReadRecord, read_records};
use crate::source::Failure;

/// A page can be empty because of a quota, or a download from a bucket.
const EMPTY_PAGE_BACKOFF: Duration = Duration::from_millis(100);
const EMPTY_PAGES_MAX: u32 = 100;

type Records = Box<dyn Iterator<Item = Result<ReadRecord, BatchError>> + Send>;

pub(super) struct Cursor<'a> {
    side: &'a mut dyn Side,
    limits: DecompressLimits,
    /// It returns no record below this offset.
    start: Offset,
    /// The end of the last batch that it has begun.
    batch_end: Offset,
    next: Option<ReadRecord>,
    records: Records,
    batches: Batches,
    /// The aborted transactions of the page that have not begun, the first one last.
    aborted: Vec<AbortedTransaction>,
    /// The producers whose current transaction is aborted.
    aborting: BTreeSet<i64>,
}

impl<'a> Cursor<'a> {
    pub(super) fn new(side: &'a mut dyn Side, start: Offset, limits: DecompressLimits) -> Self {
        Self {
            side,
            limits,
            start,
            batch_end: start,
            next: None,
            records: Box::new(std::iter::empty()),
            batches: Batches::new(Bytes::new()),
            aborted: Vec::new(),
            aborting: BTreeSet::new(),
        }
    }

    /// It grows if the side trims records that the cursor has not read.
    pub(super) fn start(&self) -> Offset {
        self.start
    }

    pub(super) async fn last_stable(&mut self) -> Result<Offset, Failure> {
        Ok(self.side.bounds().await?.last_stable)
    }

    /// The offset of the next record, if it is below `end`. All offsets below `end` must be stable.
    pub(super) async fn peek(&mut self, end: Offset) -> Result<Option<Offset>, Failure> {
        let bad_batch = |error: BatchError| Failure::Batch(error.into());
        let mut page_count = 0;
        while self.next.is_none() {
            if let Some(record) = self.records.next() {
                self.next =
                    Some(record.map_err(bad_batch)?).filter(|record| record.offset >= self.start);
            } else if self.batch_end >= end {
                break;
            } else if let Some(batch) = self.batches.next() {
                let before = self.batch_end;
                batch.and_then(|batch| self.begin(batch)).map_err(bad_batch)?;
                page_count *= u32::from(self.batch_end == before);
            } else if page_count == EMPTY_PAGES_MAX {
                return Err(Failure::Incomplete);
            } else {
                if page_count > 0 {
                    tokio::time::sleep(EMPTY_PAGE_BACKOFF).await;
                }
                page_count += 1;
                self.read_page().await?;
            }
        }
        Ok(self.next.as_ref().map(|record| record.offset).filter(|offset| *offset < end))
    }

    /// The next record, if it has this offset.
    pub(super) fn take(&mut self, offset: Offset) -> Option<ReadRecord> {
        self.next.take_if(|record| record.offset == offset)
    }

    async fn read_page(&mut self) -> Result<(), Failure> {
        match self.side.read(self.batch_end).await {
            Ok(page) => {
                self.batches = Batches::new(page.batches);
                self.aborted = page.aborted;
                self.aborted.sort_by_key(|aborted| Reverse(aborted.first_offset));
                self.aborting.clear();
            }
            Err(Failure::Rejected(ErrorCode::OffsetOutOfRange)) => {
                self.start = self.start.max(self.side.bounds().await?.start);
                self.batch_end = self.batch_end.max(self.start);
            }
            Err(failure) => return Err(failure),
        }
        Ok(())
    }

    fn begin(&mut self, batch: RecordBatch) -> Result<(), BatchError> {
        let header = *batch.header();
        while let Some(begun) =
            self.aborted.pop_if(|next| next.first_offset <= header.last_offset().0)
        {
            self.aborting.insert(begun.producer_id);
        }
        let is_new = header.next_offset() > self.batch_end;
        self.batch_end = self.batch_end.max(header.next_offset());
        if header.attributes.is_control() {
            if header.record_count > 0 {
                self.aborting.remove(&header.producer_id.0);
            }
        } else if is_new
            && !(header.attributes.is_transactional()
                && self.aborting.contains(&header.producer_id.0))
        {
            self.records = Box::new(read_records(batch, &self.limits)?);
        }
        Ok(())
    }
}
