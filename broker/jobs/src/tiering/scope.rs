//! What the jobs of the bucket share.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};
use varve_cluster::controller_client::ControllerClient;
use varve_cluster::metadata_log::MetadataHandle;
use varve_metadata::MetadataImage;
use varve_metadata::topic_config::{REMOTE_BACKUP_INTERVAL, REMOTE_UPLOAD_INTERVAL};
use varve_partition::shard::Partitions;
use varve_protocol::messages::commit_remote_logs::CompletedUpload;
use varve_protocol::messages::manage_backups::RestoreProgress;
use varve_protocol::vocabulary::{MonotonicMs, TopicIdPartition};
use varve_runtime::metrics::Gauge;
use varve_runtime::vitals::Vitals;
use varve_storage::AnyDisk;
use varve_tier::backups::OwnerError;
use varve_tier::schedule::{Facts, Schedule};

use super::restore_state::{CopyProgress, Restoring, TopicRestores};
use super::turns::UploadTurns;
use crate::cleanup::Cleanup;
use crate::remote::{RemoteStorage, Tier};
use crate::runner::{Runner, Scope};

/// The partitions whose objects are checked at once, before their local copies are deleted.
pub(super) const CHECKS_MAX: usize = 32;

/// A broker's work with buckets, whether or not the cluster has one.
#[derive(Debug)]
pub struct Tiering {
    pub(crate) metadata: MetadataHandle,
    pub(crate) controller: ControllerClient,
    pub(crate) partitions: Partitions,
    pub(crate) disk: AnyDisk,
    pub(crate) vitals: Arc<Vitals>,
    pub(crate) cleanup: Cleanup,
    pub(crate) remote: Arc<RemoteStorage>,
    pub(crate) runner: Arc<Runner>,
    pub(crate) state: TieringState,
}

#[derive(Debug, Default)]
pub(crate) struct TieringState {
    /// With the term that it is for. Held for a copy.
    schedule: Mutex<Option<(u64, SharedSchedule)>>,
    /// The restore that runs, or whose result no request has taken. Held for a copy.
    pub(super) restoring: Mutex<Option<Restoring>>,
    pub(super) topic_restores: TopicRestores,
    pub(super) copy_progress: CopyProgress,
    pub(crate) upload_turns: UploadTurns,
    /// Of the partitions that this broker leads: what waits for its upload, and for how long it is overdue.
    pub(super) lag_bytes: Gauge,
    pub(super) overdue_ms: Gauge,
}

/// The cluster's bucket, until another one is configured. Its jobs run on the thread of the bucket.
#[derive(Debug)]
pub(crate) struct OpenBucket {
    pub(super) tiering: Arc<Tiering>,
    pub(super) tier: Arc<Tier>,
    pub(super) checks: Semaphore,
    /// The last check of the owner before a local deletion, and its time. Held during a check.
    pub(super) owner_check: tokio::sync::Mutex<Option<(Result<(), OwnerError>, MonotonicMs)>>,
}

/// The schedule of one term. A job keeps that of its own term, so its late results count for nothing.
#[derive(Clone, Debug)]
pub(super) struct SharedSchedule(watch::Sender<Schedule>);

impl Scope for Tiering {}
impl Scope for OpenBucket {}

impl Tiering {
    /// On the controller: takes cuts without a pause until one has this number.
    pub fn want_cut(&self, number: u64) {
        self.schedule().change(|schedule| schedule.want_cut(number));
    }

    /// On the controller: lists the objects of all partitions again.
    pub fn want_audit(&self) {
        self.schedule().change(Schedule::want_audit);
    }

    /// Whether that is complete.
    #[must_use]
    pub fn is_audited(&self) -> bool {
        self.schedule().read(Schedule::is_audited)
    }

    /// The partitions that the running cut waits for.
    #[must_use]
    pub fn awaited_uploads(&self) -> Vec<TopicIdPartition> {
        self.schedule().read(Schedule::awaited_uploads)
    }

    /// Of a restore that runs.
    #[must_use]
    pub fn restore_progress(&self) -> RestoreProgress {
        self.state.copy_progress.get()
    }

    /// A broker without a running cut ignores them.
    pub fn on_uploads_completed(&self, uploads: &[CompletedUpload]) {
        self.schedule().change(|schedule| schedule.on_uploads_completed(uploads));
    }

    /// On the controller: whether the bucket as a whole cannot be used.
    pub(crate) fn is_failing(&self) -> bool {
        self.schedule().read(Schedule::has_failed_probe)
            || !self.metadata.committed().bucket().problem.is_empty()
            || self.remote.open_own().is_some_and(|opened| opened.is_err())
    }

    pub(super) fn schedule(&self) -> SharedSchedule {
        let current = &mut *self.state.schedule.lock();
        let term = self.metadata.quorum_status().role.term;
        current.take_if(|(known, _)| *known != term);
        let new = || Schedule::new(self.remote.limits.backups_kept as u64);
        current.get_or_insert_with(|| (term, SharedSchedule(watch::Sender::new(new())))).1.clone()
    }

    pub(super) fn facts<'a>(&self, image: &'a MetadataImage, url: &'a str) -> Facts<'a> {
        let layers = self.metadata.layers(image);
        Facts {
            now: self.metadata.now().wall,
            bucket: image.bucket(),
            url,
            backup_interval_ms: layers.broker_integer(REMOTE_BACKUP_INTERVAL),
            upload_interval_ms: layers.broker_integer(REMOTE_UPLOAD_INTERVAL),
        }
    }
}

impl OpenBucket {
    pub(super) fn new(tiering: Arc<Tiering>, tier: Arc<Tier>) -> Self {
        tier.store.act_for(tiering.metadata.committed().cluster_id());
        let checks = Semaphore::new(CHECKS_MAX);
        Self { tiering, tier, checks, owner_check: Default::default() }
    }

    /// Whether the bucket has a backup of this cluster, and no known problem. The controller reports one.
    pub(super) fn is_usable(&self, image: &MetadataImage) -> bool {
        image.bucket().usable_url() == Some(&self.tier.url)
    }
}

impl SharedSchedule {
    pub(super) fn read<T>(&self, read: impl FnOnce(&Schedule) -> T) -> T {
        read(&self.0.borrow())
    }

    pub(super) fn change<T>(&self, change: impl FnOnce(&mut Schedule) -> T) -> T {
        let mut result = None;
        self.0.send_modify(|schedule| result = Some(change(schedule)));
        result.expect("the closure has run")
    }

    pub(super) async fn until(&self, holds: impl FnMut(&Schedule) -> bool) {
        // The sender lives as long as `self`.
        let _ = self.0.subscribe().wait_for(holds).await;
    }
}
