//! Keeps a restore from taking the bucket of a running cluster, and a former owner from deleting objects.
//!
//! The controller of the owner renews a mark in the bucket. A restore takes the bucket over only after the mark has
//! stood still. No clocks are compared. An owner that was only paused finds the backup of its successor before its
//! next deletion.

use std::sync::OnceLock;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;
use tokio::sync::Mutex;
use varve_protocol::vocabulary::MonotonicMs;
use varve_runtime::{clock, random};
use varve_sabotage::{self as sabotage, Sabotage};

use crate::bucket::{BucketError, PutMode};
use crate::format::MARK;
use crate::store::{RemoteError, Store, TierLimits};

/// The objects that are deleted at once.
const DELETIONS_MAX: usize = 32;
/// How often a restore reads the mark in each interval.
const READS_PER_INTERVAL: u32 = 10;
/// The part of an object that is read as a mark.
const MARK_BYTES_MAX: u64 = 256;

/// The cluster on whose behalf a store deletes objects.
#[derive(Debug, Default)]
pub(crate) struct Owner {
    cluster_id: OnceLock<String>,
    /// The newest backup at the last check, and when that began. Held during a check.
    checked: Mutex<Option<(u64, MonotonicMs)>>,
}

/// What a restore has found out about the owner of a bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Mark {
    /// The mark has stood still, or the restoring cluster has written it.
    Still(StillMark),
    /// The cluster with this ID runs.
    Renewed(String),
}

/// The content of a mark. `None` if the bucket is unused, or its owner runs a release without marks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StillMark(Option<Bytes>);

impl StillMark {
    #[must_use]
    pub fn exists(&self) -> bool {
        self.0.is_some()
    }
}

impl TierLimits {
    /// How long a mark must stand still. That covers a lost renewal, and the election of a controller.
    #[must_use]
    pub fn mark_stillness(&self) -> Duration {
        self.mark_interval * 5 / 2
    }
}

impl Store {
    /// From now on, objects are deleted only while the newest backup belongs to this cluster.
    pub fn act_for(&self, cluster_id: &str) {
        self.owner.cluster_id.get_or_init(|| cluster_id.to_owned());
    }

    /// # Errors
    /// If a request fails several times.
    pub async fn renew_mark(&self, cluster_id: &str) -> Result<(), RemoteError> {
        let mark = || Bytes::from(format!("{cluster_id} {:016x}\n", random::number()));
        self.retry(|| self.put(MARK, vec![mark()], PutMode::Overwrite)).await
    }

    /// Waits until the mark of another cluster has changed, or has stood still. Writes nothing.
    ///
    /// # Errors
    /// If a request fails several times.
    pub async fn watch_mark(&self, own_id: &str) -> Result<Mark, RemoteError> {
        let Some(first) = self.read_mark().await? else { return Ok(Mark::Still(StillMark(None))) };
        let still = StillMark(Some(first.clone()));
        if writer_of(&first) == own_id || sabotage::is_on(Sabotage::TakeOverAtOnce) {
            return Ok(Mark::Still(still));
        }
        let began = clock::now();
        loop {
            tokio::time::sleep(self.limits.mark_interval / READS_PER_INTERVAL).await;
            let is_last = clock::since(began) >= self.limits.mark_stillness();
            match self.find_renewer(&still).await? {
                Some(owner) => return Ok(Mark::Renewed(owner)),
                None if is_last => return Ok(Mark::Still(still)),
                None => {}
            }
        }
    }

    /// The cluster that has renewed the mark since it stood still.
    ///
    /// # Errors
    /// If a request fails several times.
    pub async fn find_renewer(&self, still: &StillMark) -> Result<Option<String>, RemoteError> {
        let renewed = self.read_mark().await?.filter(|mark| Some(mark) != still.0.as_ref());
        Ok(renewed.map(|mark| writer_of(&mark)))
    }

    /// The cluster that has renewed the mark last.
    ///
    /// # Errors
    /// If a request fails several times.
    pub async fn mark_writer(&self) -> Result<Option<String>, RemoteError> {
        Ok(self.read_mark().await?.map(|mark| writer_of(&mark)))
    }

    /// A mark has no checksum, so two downloads must agree.
    async fn read_mark(&self) -> Result<Option<Bytes>, RemoteError> {
        let read = || async {
            match self.get_twice(MARK, MARK_BYTES_MAX).await {
                Err(error) if error.is(&BucketError::NotFound) => Ok(None),
                mark => mark.map(Some),
            }
        };
        self.retry(read).await
    }

    pub(crate) async fn delete_as_owner(&self, paths: &[String]) -> Result<(), RemoteError> {
        for paths in paths.chunks(DELETIONS_MAX) {
            self.check_owner().await?;
            let deletions = paths.iter().map(|path| self.retry(|| self.delete(path)));
            try_join_all(deletions.collect::<Vec<_>>()).await?;
        }
        Ok(())
    }

    /// A result counts for much less time than a restore waits.
    pub(crate) async fn check_owner(&self) -> Result<(), RemoteError> {
        let Some(own_id) = self.owner.cluster_id.get() else { return Ok(()) };
        let mut checked = self.owner.checked.lock().await;
        let now = clock::monotonic();
        let age_ms_max = self.limits.mark_interval.as_millis() as i64 / 2;
        if checked.is_some_and(|(_, at)| now - at < age_ms_max) {
            return Ok(());
        }
        // The callers notice an empty bucket themselves.
        let Some(newest) = self.retry(|| self.backup_numbers()).await?.pop() else { return Ok(()) };
        if checked.is_none_or(|(known, _)| known != newest) {
            let writer = self.retry(|| self.backup(newest)).await?.cluster_id;
            if writer != *own_id {
                return Err(RemoteError::TakenOver(writer));
            }
        }
        *checked = Some((newest, now));
        Ok(())
    }
}

fn writer_of(mark: &[u8]) -> String {
    let id = mark.iter().take_while(|byte| byte.is_ascii_graphic());
    id.map(|byte| char::from(*byte)).collect()
}
