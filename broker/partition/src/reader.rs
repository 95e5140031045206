//! Reads a partition for clients, from the disk or from the bucket.
//!
//! Every read tries the disk first, and reports corruption to the shard. It goes to the bucket for
//! uploaded records that the disk no longer has or cannot read. Replication and uploads read only
//! the disk, and do not use this module.

use std::ops::Range;
use std::sync::Arc;
use std::task::Poll;

use bytes::Bytes;
use varve_budget::Owner;
use varve_protocol::condition::PartitionFault;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::records::{BatchError, BatchHeader};
use varve_protocol::vocabulary::{LeaderEpoch, Offset, TimestampMs, TopicIdPartition};
use varve_protocol::wire::{RecordPiece, RecordSet};
use varve_runtime::fair_semaphore::FairSemaphore;
use varve_runtime::spawn;
use varve_sabotage::{self as sabotage, Sabotage};
use varve_storage::{
    AbortedTransaction, AnyDisk, Disk, LogReader, ReadError, ReadSlices, TimestampOffset,
};
use varve_tier::{RemoteError, RemotePartition, RemoteReader, RemoteRecords};

use crate::consumer_fetch::read::ReadTurns;
use crate::shard::PartitionHandle;
use crate::shard::error_codes::read_error;

/// Reads both tiers of one partition.
#[derive(Clone, Copy, Debug)]
pub struct PartitionReader<'a> {
    handle: &'a PartitionHandle,
    resources: &'a dyn ReadResources,
}

/// What the readers of a broker share.
pub trait ReadResources: std::fmt::Debug + Send + Sync {
    /// `None` if the cluster has no bucket, or if this broker cannot open it.
    fn bucket(&self) -> Option<Arc<RemoteReader>>;

    /// Limits the searches by time and the builds of dead letters that read the disk at once.
    fn searches(&self) -> &FairSemaphore;

    fn read_turns(&self) -> &ReadTurns;
}

/// Asks for whole batches, from the one that contains the first offset on.
#[derive(Clone, Debug)]
pub struct ReadRequest {
    /// A batch can reach beyond them.
    pub offsets: Range<Offset>,
    /// The end of the records that the client may read.
    pub readable_end: Offset,
    pub bytes_max: usize,
    /// Whether the first batch may exceed `bytes_max`.
    pub at_least_one: bool,
    pub lists_aborted: bool,
    /// What the same response already has from the bucket.
    pub downloaded_bytes: usize,
}

/// Verified batches of either tier.
#[derive(Debug)]
pub struct Records {
    batches: Batches,
    /// The aborted transactions that overlap the batches, if the request asks for them.
    pub aborted: Vec<AbortedTransaction>,
    pub next_offset: Offset,
}

#[derive(Debug)]
enum Batches {
    Files(ReadSlices<AnyDisk>),
    Memory(Bytes),
}

/// Why neither tier has served a read.
#[derive(Debug, thiserror::Error)]
pub enum ReadFailure {
    /// The bucket is no alternative.
    #[error(transparent)]
    Disk(#[from] ReadError),
    #[error("{error}")]
    Bucket { error: RemoteError, is_disk_corrupt: bool },
    /// This broker cannot open the bucket, or its pointer lacks the offset for the moment.
    #[error("the bucket is not available")]
    NoBucket,
    #[error("the record is being deleted")]
    Deleting,
}

impl ReadFailure {
    /// `None` unless the cluster is at fault.
    #[must_use]
    pub fn fault(&self) -> Option<PartitionFault> {
        match self {
            Self::Disk(ReadError::Corrupt(_)) => Some(PartitionFault::CorruptRecords),
            Self::Disk(ReadError::Io { .. }) => Some(PartitionFault::FailedDiskReads),
            Self::Bucket { .. } | Self::NoBucket => Some(PartitionFault::FailedBucketReads),
            Self::Disk(ReadError::OutOfRange { .. } | ReadError::Batch { .. }) | Self::Deleting => {
                None
            }
        }
    }
}

impl<'a> PartitionReader<'a> {
    #[must_use]
    pub fn new(handle: &'a PartitionHandle, resources: &'a dyn ReadResources) -> Self {
        Self { handle, resources }
    }

    #[must_use]
    pub fn handle(self) -> &'a PartitionHandle {
        self.handle
    }

    /// Whether an offset is not deleted, but below the local log.
    #[must_use]
    pub fn is_only_remote(self, offset: Offset) -> bool {
        let handle = self.handle;
        // A follower can have the start of its leader before it has the pointer.
        let may_lag = || !handle.is_leader() && handle.tiering().is_tiered();
        let remote = handle.remote().log;
        (remote.log_start..handle.log_start()).contains(&offset)
            && (remote.has_records() || may_lag())
    }

    /// May wait for the disk, unless [`LogReader::is_hot`]. It never waits for the bucket: while the
    /// result is pending, the end of the download wakes the watches of the partition.
    ///
    /// # Errors
    /// [`ReadFailure`].
    pub fn poll_read(self, request: &ReadRequest) -> Poll<Result<Records, ReadFailure>> {
        self.check_visible(request.offsets.start)?;
        let error = match read_disk(self.handle.reader(), request) {
            Ok(records) => return Poll::Ready(Ok(records)),
            Err(error) => error,
        };
        let source = self.fall_back(request.offsets.start, error)?;
        let room = source.bucket.response_bytes_max().saturating_sub(request.downloaded_bytes);
        let polled = source.bucket.poll_read(
            &source.at,
            request.offsets.start..request.offsets.end.min(request.readable_end),
            request.bytes_max.min(room),
            request.at_least_one,
            &self.handle.waker(),
        );
        polled
            .map_ok(|read| Records::downloaded(read, request.lists_aborted))
            .map_err(|error| self.noted(request.offsets.start, source.failure(error)))
    }

    /// The first batch that ends after an offset, even if it is not committed.
    ///
    /// # Errors
    /// [`ReadFailure`].
    pub async fn read_batch(self, offset: Offset) -> Result<Records, ReadFailure> {
        self.check_visible(offset)?;
        let log = self.handle.reader().clone();
        let source = match spawn::blocking(move || log.read(offset, 1, log.log_end(), true)).await {
            Ok(read) => return Ok(Records::of_disk(read, Vec::new())),
            Err(error) => self.fall_back(offset, error)?,
        };
        let read = source.bucket.read(&source.at, offset, 1).await;
        let read = read.map_err(|error| self.noted(offset, source.failure(error)))?;
        Ok(Records::downloaded(read, false))
    }

    /// The first record below `upper` with this timestamp or a later one. `None` stands for the
    /// latest timestamp.
    ///
    /// # Errors
    /// [`ReadFailure`].
    pub async fn search(
        self,
        wanted: Option<TimestampMs>,
        upper: Offset,
        owner: &Owner,
    ) -> Result<Option<TimestampOffset>, ReadFailure> {
        // The disk comes first: what it deletes in the meantime is in the pointer that is read later.
        let visible = self.handle.hidden_end().min(upper)..upper;
        let mut local = self.search_disk(wanted, visible, owner).await;
        let uploaded = self.visible_remote().log;
        let is_disk_corrupt = matches!(local, Err(ReadError::Corrupt(_))) && uploaded.has_records();
        if is_disk_corrupt {
            local = self.search_disk(wanted, uploaded.end..upper, owner).await;
        }
        let log_start = self.visible_remote().log.log_start;
        if matches!(local, Ok(Some(record)) if record.offset < log_start) {
            return Err(ReadFailure::Deleting);
        }
        let needs_bucket = is_disk_corrupt || self.is_only_remote(log_start);
        if !needs_bucket || sabotage::is_on(Sabotage::SearchOnlyLocally) {
            return Ok(local?);
        }
        let search = move |bucket: Arc<RemoteReader>, at| {
            let owner = owner.clone();
            async move {
                let timestamp = if wanted.is_some() {
                    wanted
                } else {
                    bucket.max_timestamp(&at, &owner).await?
                };
                match timestamp {
                    Some(timestamp) => bucket.offset_for_timestamp(&at, timestamp, &owner).await,
                    None => Ok(None),
                }
            }
        };
        let found = self.open_bucket(log_start, is_disk_corrupt)?.look_up(search).await;
        let found = found.map_err(|failure| self.noted(log_start, failure))?;
        let found = found.filter(|record| record.offset < upper);
        // The bucket has the earlier records, so unreadable local ones do not matter then.
        if wanted.is_some() && found.is_some() {
            return Ok(found);
        }
        let local = local?;
        let is_better = |record: &TimestampOffset| {
            local.is_none_or(|local| record.timestamp >= local.timestamp)
        };
        Ok(found.filter(is_better).or(local))
    }

    /// Like [`LogReader::end_offset_for_epoch`], for both tiers.
    ///
    /// # Errors
    /// [`ReadFailure`].
    pub async fn end_of_epoch(
        self,
        epoch: LeaderEpoch,
    ) -> Result<Option<(LeaderEpoch, Offset)>, ReadFailure> {
        let log = self.handle.reader();
        let local = log.end_offset_for_epoch(epoch);
        // The local log knows the end of every epoch from its first one on.
        let is_older =
            log.epochs().first().is_some_and(|first| (0..first.epoch.0).contains(&epoch.0));
        let log_start = self.visible_remote().log.log_start;
        if !is_older || !self.is_only_remote(log_start) {
            return Ok(local);
        }
        let find = move |bucket: Arc<RemoteReader>, at| async move {
            bucket.end_of_epoch(&at, epoch).await
        };
        let found = self.open_bucket(log_start, false)?.look_up(find).await;
        let (epoch, end) = found.map_err(|failure| self.noted(log_start, failure))?;
        Ok(end.or(local.map(|(_, end)| end)).map(|end| (epoch, end)))
    }

    /// Clients report CORRUPT_MESSAGE to their users, so they get it only if no other source is left.
    /// After KAFKA_STORAGE_ERROR, they look up the leader and retry. Without a lease, a missing
    /// object may be one that is deleted.
    #[must_use]
    pub fn error_code(self, failure: &ReadFailure, has_lease: bool) -> ErrorCode {
        match failure {
            ReadFailure::Disk(ReadError::Corrupt(_))
            | ReadFailure::Bucket { is_disk_corrupt: true, .. }
                if self.handle.role().isr.len() > 1 =>
            {
                ErrorCode::KafkaStorageError
            }
            ReadFailure::Disk(ReadError::Corrupt(_)) => ErrorCode::CorruptMessage,
            ReadFailure::Disk(error) => read_error(error),
            ReadFailure::Deleting => ErrorCode::OffsetNotAvailable,
            _ if !self.handle.is_leader() => ErrorCode::NotLeaderOrFollower,
            ReadFailure::Bucket { error, .. } if error.is_damage() && has_lease => {
                ErrorCode::CorruptMessage
            }
            ReadFailure::Bucket { .. } | ReadFailure::NoBucket => ErrorCode::KafkaStorageError,
        }
    }

    /// To a client, hidden records look like deleted ones.
    fn check_visible(self, offset: Offset) -> Result<(), ReadFailure> {
        let log_start = self.handle.hidden_end();
        if offset >= log_start || sabotage::is_on(Sabotage::ServeHiddenRecords) {
            return Ok(());
        }
        Err(ReadError::OutOfRange { offset, log_start, log_end: self.handle.log_end() }.into())
    }

    /// The uploaded records that are not hidden.
    fn visible_remote(self) -> RemotePartition {
        let at = self.handle.remote();
        RemotePartition { log: at.log.starting_at(self.handle.hidden_end()), ..at }
    }

    async fn search_disk(
        self,
        wanted: Option<TimestampMs>,
        offsets: Range<Offset>,
        owner: &Owner,
    ) -> Result<Option<TimestampOffset>, ReadError> {
        let log = self.handle.reader().clone();
        let turn = self.resources.searches().acquire(owner).await;
        let found = spawn::blocking(move || {
            // The job continues after a timeout of its request.
            let _turn = turn;
            match wanted {
                Some(timestamp) => log.offset_for_timestamp(timestamp, offsets),
                None => log.max_timestamp(offsets),
            }
        });
        found.await.inspect_err(|error| self.report(error))
    }

    /// Continues a read that has failed on the disk.
    fn fall_back(self, offset: Offset, error: ReadError) -> Result<BucketSource, ReadFailure> {
        self.report(&error);
        match error {
            ReadError::OutOfRange { .. } if self.is_only_remote(offset) => {
                self.open_bucket(offset, false)
            }
            // A repair replaces whole segments, so it may wait for later records that nobody has.
            ReadError::Corrupt(_) if self.handle.remote().log.contains(offset) => {
                self.open_bucket(offset, true)
            }
            error => Err(self.noted(offset, error.into())),
        }
    }

    fn open_bucket(
        self,
        offset: Offset,
        is_disk_corrupt: bool,
    ) -> Result<BucketSource, ReadFailure> {
        let at = self.visible_remote();
        let bucket = self.resources.bucket().filter(|_| at.log.contains(offset));
        let bucket = bucket.ok_or_else(|| self.noted(offset, ReadFailure::NoBucket))?;
        Ok(BucketSource { bucket, at, is_disk_corrupt })
    }

    fn noted(self, offset: Offset, failure: ReadFailure) -> ReadFailure {
        if failure.fault().is_some() {
            self.handle.note_failed_read(offset);
        }
        failure
    }

    fn report(self, error: &ReadError) {
        self.handle.report(error);
        if error.is_unexpected() {
            tracing::error!(partition = %self.handle.partition(), %error, "failed to read records");
        }
    }
}

impl Records {
    fn of_disk(read: ReadSlices<AnyDisk>, aborted: Vec<AbortedTransaction>) -> Self {
        Self { next_offset: read.next_offset, batches: Batches::Files(read), aborted }
    }

    fn downloaded(read: RemoteRecords, lists_aborted: bool) -> Self {
        let aborted = if lists_aborted { read.aborted } else { Vec::new() };
        Self { next_offset: read.next_offset, batches: Batches::Memory(read.batches), aborted }
    }

    /// The size of the batches if they come from the bucket, and otherwise 0.
    #[must_use]
    pub fn downloaded_bytes(&self) -> usize {
        match &self.batches {
            Batches::Files(_) => 0,
            Batches::Memory(bytes) => bytes.len(),
        }
    }

    /// Passes the batches to `visit`, some at a time. May wait for the disk, like their read.
    ///
    /// # Errors
    /// [`ReadError::Io`], or [`ReadError::Batch`] with the error of `visit`.
    pub fn visit(
        &self,
        partition: TopicIdPartition,
        mut visit: impl FnMut(Bytes) -> Result<(), BatchError>,
    ) -> Result<(), ReadError> {
        let mut decode = |bytes: Bytes| {
            let offset =
                BatchHeader::parse(&bytes).map_or(self.next_offset, |first| first.base_offset);
            visit(bytes).map_err(|source| ReadError::Batch { offset, source })
        };
        match &self.batches {
            Batches::Memory(bytes) => decode(bytes.clone()),
            Batches::Files(read) => read.slices.iter().try_for_each(|slice| {
                decode(slice.bytes().map_err(|source| ReadError::Io { partition, source })?)
            }),
        }
    }

    #[must_use]
    pub fn into_record_set(self) -> RecordSet {
        match self.batches {
            Batches::Files(read) => record_set(read),
            Batches::Memory(bytes) if bytes.is_empty() => RecordSet::default(),
            Batches::Memory(bytes) => bytes.into(),
        }
    }
}

/// The uploaded records, for one read.
struct BucketSource {
    bucket: Arc<RemoteReader>,
    at: RemotePartition,
    is_disk_corrupt: bool,
}

impl BucketSource {
    /// Runs on the thread of the bucket, so that TLS and checksums delay no client.
    async fn look_up<T, F>(
        &self,
        find: impl Fn(Arc<RemoteReader>, RemotePartition) -> F,
    ) -> Result<T, ReadFailure>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, RemoteError>> + Send + 'static,
    {
        let attempt = || {
            spawn::run_on(
                self.bucket.executor(),
                "remote request",
                find(Arc::clone(&self.bucket), self.at),
            )
        };
        let mut found = attempt().await;
        // The damage may have happened on the way.
        if found.as_ref().is_err_and(RemoteError::is_damage) {
            found = attempt().await;
        }
        found.map_err(|error| self.failure(error))
    }

    fn failure(&self, error: RemoteError) -> ReadFailure {
        ReadFailure::Bucket { error, is_disk_corrupt: self.is_disk_corrupt }
    }
}

fn read_disk(log: &LogReader<AnyDisk>, request: &ReadRequest) -> Result<Records, ReadError> {
    let ReadRequest { readable_end, bytes_max, at_least_one, .. } = *request;
    let from = request.offsets.start;
    // Between the readable end and the log end there is nothing to return yet.
    if from >= readable_end && from <= log.log_end() && from >= log.log_start() {
        return Ok(Records {
            batches: Batches::Memory(Bytes::new()),
            aborted: Vec::new(),
            next_offset: from,
        });
    }
    let upper = request.offsets.end.min(readable_end);
    let read = || match log.read(from, bytes_max, upper, at_least_one)? {
        // The first batch reaches beyond the wanted offsets.
        read if read.len == 0 && upper < readable_end => {
            log.read(from, 1, readable_end, at_least_one)
        }
        read => Ok(read),
    };
    if !request.lists_aborted {
        return Ok(Records::of_disk(read()?, Vec::new()));
    }
    log.read_consistently(|| {
        let read = read()?;
        let aborted = log.aborted_transactions(from, read.next_offset)?;
        // The log forgets aborted transactions below its start. If retention has passed `from` since
        // the read, some may be missing, and the client would take their records for committed ones.
        let log_start = log.log_start();
        if log_start > from {
            return Err(ReadError::OutOfRange { offset: from, log_start, log_end: log.log_end() });
        }
        Ok(Records::of_disk(read, aborted))
    })
}

/// Converts the result of a read for a response. The data is in the page cache, because it was just
/// read for verification, or just appended. So `sendfile` on a network worker does not wait for the
/// disk.
pub fn record_set<D: Disk>(read: ReadSlices<D>) -> RecordSet {
    let piece = |slice| RecordPiece::Source(Arc::new(slice));
    RecordSet { pieces: read.slices.into_iter().map(piece).collect() }
}
