use varve_protocol::error_code::ErrorCode;
use varve_protocol::records::{Batches, RecordBatch};
use varve_protocol::vocabulary::{ProducerEpoch, ProducerId};

use super::*;
use crate::test_batches::{batches, builder};

/// A partition whose pages have one batch.
struct Memory {
    batches: Vec<RecordBatch>,
    bounds: Bounds,
    aborted: Vec<AbortedTransaction>,
    /// The start after the first read.
    next_start: Offset,
}

fn side(text: &str) -> Memory {
    side_of(batches(text))
}

fn side_of(bytes: Bytes) -> Memory {
    let batches: Vec<_> = Batches::new(bytes).map(Result::unwrap).collect();
    let end = batches.last().unwrap().header().next_offset();
    let bounds = Bounds { start: Offset(0), last_stable: end, high_watermark: end };
    Memory { batches, bounds, aborted: Vec::new(), next_start: Offset(0) }
}

impl Side for Memory {
    fn bounds(&mut self) -> BoxFuture<'_, Result<Bounds, Failure>> {
        Box::pin(async move { Ok(self.bounds) })
    }

    fn read(&mut self, offset: Offset) -> BoxFuture<'_, Result<Page, Failure>> {
        Box::pin(async move {
            if offset < std::mem::replace(&mut self.bounds.start, self.next_start) {
                return Err(Failure::Rejected(ErrorCode::OffsetOutOfRange));
            }
            let batch = self.batches.iter().find(|batch| batch.header().next_offset() > offset);
            let batches = batch.map(|batch| batch.bytes().clone()).unwrap_or_default();
            Ok(Page { batches, aborted: self.aborted.clone() })
        })
    }
}

/// Returns the end of the equal records.
async fn compared(
    mut source: Memory,
    mut mirror: Memory,
    is_compacted: bool,
) -> Result<i64, Difference> {
    let comparison =
        Comparison { cut: None, is_compacted, keys_max: 2, limits: DecompressLimits::default() };
    match verify(&mut source, &mut mirror, comparison).await.unwrap() {
        Verdict::Equal { end, .. } => Ok(end.0),
        Verdict::Different(difference) => Err(difference),
    }
}

#[tokio::test(start_paused = true)]
async fn each_record_of_a_plain_partition_counts() {
    let check = |mirror| compared(side("0:a,b 2:k=c 3:k=d"), side(mirror), false);
    assert_eq!(check("0:a 1:b,k=c,k=d").await, Ok(4));
    assert_eq!(check("0:a").await, Ok(1));
    assert_eq!(check("0:a,x").await, Err(Difference::Content(Offset(1))));
    assert_eq!(check("0:a,b 2:j=c").await, Err(Difference::Content(Offset(2))));
    assert_eq!(check("0:a,b 3:k=d").await, Err(Difference::OnlyInSource(Offset(2))));
    assert_eq!(check("0:a,b,k=c,k=d,e").await, Err(Difference::ShorterSource(Offset(4))));
}

#[tokio::test(start_paused = true)]
async fn only_the_last_record_of_a_key_counts() {
    let check = |source, mirror| compared(side(source), side(mirror), true);
    assert_eq!(check("1:k=b 3:z=z", "0:k=a,k=b,j=,z=z").await, Ok(4));
    assert_eq!(check("0:k=a,k=,z=z", "2:z=z").await, Ok(3));
    // The mirror lags, and the source has removed a value for a later one.
    assert_eq!(check("1:z=z 2:k=b", "0:k=a,z=z").await, Ok(2));
    assert_eq!(
        check("0:k=a,k=,z=z", "0:k=a 2:z=z").await,
        Err(Difference::OnlyInMirror(Offset(0)))
    );
    assert_eq!(
        check("0:k=a,k=b,z=z", "0:k=a 2:z=z").await,
        Err(Difference::OnlyInSource(Offset(1)))
    );
}

#[tokio::test(start_paused = true)]
async fn a_missed_tombstone_is_found_in_any_pass() {
    let all: Vec<_> = (0..20).map(|offset| format!("{offset}:k{offset}=v")).collect();
    for missing in 0..19 {
        let mut kept = all.clone();
        kept.remove(missing);
        let found = compared(side(&kept.join(" ")), side(&all.join(" ")), true).await;
        assert_eq!(found, Err(Difference::OnlyInMirror(Offset(missing as i64))));
    }
}

#[tokio::test(start_paused = true)]
async fn a_trim_during_the_comparison_is_no_difference() {
    for is_compacted in [false, true] {
        let text = "0:a=a 1:b=b 2:c=c 3:d=d";
        let source = Memory { next_start: Offset(3), ..side(text) };
        assert_eq!(compared(source, side(text), is_compacted).await, Ok(4));
    }
}

#[tokio::test(start_paused = true)]
async fn the_outcome_of_a_transaction_counts() {
    let transactional = || {
        let mut builder = builder("0:a");
        builder.set_transactional(true).set_producer(ProducerId(5), ProducerEpoch(0), 0);
        side_of([builder.build().unwrap(), batches("2:b")].concat().into())
    };
    let aborted = || Memory {
        aborted: vec![AbortedTransaction { producer_id: 5, first_offset: 0 }],
        ..transactional()
    };
    assert_eq!(compared(aborted(), aborted(), false).await, Ok(3));
    let found = compared(aborted(), transactional(), false).await;
    assert_eq!(found, Err(Difference::OnlyInMirror(Offset(0))));
    let mut open = transactional();
    open.bounds.last_stable = Offset(0);
    assert_eq!(compared(aborted(), open, false).await, Err(Difference::OpenTransaction(Offset(0))));
}
