//! The backups of a varve cluster, and its use of the bucket.

use std::time::Duration;

use varve_protocol::backoff::{Backoff, Jitter};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::commit_remote_logs::RemoteLog;
use varve_protocol::messages::manage_backups::{
    BackupDamage, BackupDescription, BackupTopic, ListedBackup, RestoreProgress, UnverifiedLog,
    VERIFIED_PARTITIONS_MAX, VerifiedLog, action,
};
use varve_protocol::messages::{
    DescribeTieringRequest, DescribeTieringResponse, ManageBackupsRequest, ManageBackupsResponse,
};

use super::Admin;
use super::call::{ResponseOutcome, again_or, check, rejected};
use crate::TopicPartition;
use crate::error::{AdminError, ErrorContext};
use crate::net::Target;

const BACK_UP: &str = "writing a backup";
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A verification outlasts about three minutes of errors of the store that may pass.
const VERIFY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(30));
const VERIFY_FAILURES_MAX: u32 = 11;

/// Names a backup. The default is the newest one in the bucket of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupSource {
    /// The bucket, as in `remote.storage.url`. The controller opens it with its own credentials.
    pub url: Option<String>,
    /// The number of the backup.
    pub number: Option<u64>,
}

/// How a cluster is restored.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RestoreOptions {
    /// An empty bucket for the restored cluster. The bucket of the backup is then only read. `None` takes that over,
    /// unless its cluster still runs.
    pub destination: Option<String>,
    /// Whether group offsets that cannot be read are older or missing afterwards, instead of an error.
    pub ignores_damaged_offsets: bool,
}

impl RestoreOptions {
    /// An earlier release would ignore the destination, so a copy has actions of its own.
    fn request(&self, source: &BackupSource, in_place: i8, of_copy: i8) -> ManageBackupsRequest {
        ManageBackupsRequest {
            destination: self.destination.clone().unwrap_or_default(),
            ignores_damage: self.ignores_damaged_offsets,
            ..source.request(if self.destination.is_some() { of_copy } else { in_place })
        }
    }
}

impl BackupSource {
    fn of(backup: &BackupDescription) -> Self {
        Self { url: Some(backup.url.clone()), number: Some(backup.number) }
    }

    fn request(&self, action: i8) -> ManageBackupsRequest {
        ManageBackupsRequest {
            action,
            url: self.url.clone(),
            number: self.number.unwrap_or(0),
            ..Default::default()
        }
    }
}

impl Admin {
    /// Describes a backup.
    ///
    /// # Errors
    /// The bucket has no such backup or cannot be read, or a failed request. Apache Kafka does not have it.
    pub async fn describe_backup(
        &self,
        source: &BackupSource,
    ) -> Result<BackupDescription, AdminError> {
        Ok(self.manage("describing the backup", source.request(action::DESCRIBE)).await?.backup)
    }

    /// Like [`Self::describe_backup`], with the deleted topics and the hidden records that a restore of one topic can
    /// bring back.
    ///
    /// # Errors
    /// As for [`Self::describe_backup`].
    pub async fn describe_whole_backup(
        &self,
        source: &BackupSource,
    ) -> Result<BackupDescription, AdminError> {
        let request =
            ManageBackupsRequest { includes_hidden: true, ..source.request(action::DESCRIBE) };
        Ok(self.manage("describing the backup", request).await?.backup)
    }

    /// Waits until the bucket has all records and all group offsets that were acknowledged before
    /// this call. Then writes a backup, and describes it. Topics with `backup.enable=false` or
    /// `remote.log.copy.disable` do not count.
    /// The controller first looks for missing objects, so check [`RemoteLog::lost`] of each partition in the result.
    /// It needs `AlterConfigs` on the cluster, and `Describe` on all topics.
    ///
    /// # Errors
    /// - `REQUEST_TIMED_OUT`, with a partition that is not uploaded within `timeout`. The backup is then written
    ///   without its newer records.
    /// - The cluster has no bucket, or a request fails. No backup is written.
    pub async fn back_up(&self, timeout: Duration) -> Result<BackupDescription, AdminError> {
        let mut behind = None;
        let uploaded = tokio::time::timeout(timeout, self.wait_for_uploads(&mut behind)).await;
        let is_complete = uploaded.map_or(Ok(false), |result| result.map(|()| true))?;
        let backup =
            self.manage(BACK_UP, BackupSource::default().request(action::WRITE)).await?.backup;
        if is_complete {
            return Ok(backup);
        }
        let (topic, partition) =
            behind.map(|partition| (partition.topic.to_string(), partition.partition)).unzip();
        let message = format!(
            "backup {} is incomplete: a partition has no leader or an open transaction, the bucket is slow or damaged, or the wait was too short",
            backup.number
        );
        Err(rejected(
            BACK_UP,
            ErrorCode::RequestTimedOut,
            Some(&message),
            ErrorContext { topic, partition, ..Default::default() },
        ))
    }

    /// Confirms that the bucket has lost all its objects, and is not just unmounted. Uploads then resume, and each leader
    /// that has all records of its partition uploads them again. Changes nothing if the bucket has a backup.
    ///
    /// # Errors
    /// The cluster has no bucket, the bucket is unusable or belongs to another cluster, or a failed request.
    pub async fn accept_empty_bucket(&self) -> Result<(), AdminError> {
        self.manage(BACK_UP, BackupSource::default().request(action::ACCEPT_EMPTY)).await.map(drop)
    }

    /// Makes all leaders upload their records, and the controller look for missing objects. Returns what the bucket
    /// has after that search: see [`RemoteLog::lost`].
    ///
    /// # Errors
    /// The cluster has no usable bucket, or a failed request.
    pub async fn audit_bucket(&self) -> Result<BackupDescription, AdminError> {
        let ask = |action| self.manage(BACK_UP, BackupSource::default().request(action));
        let mut present = ask(action::UPLOAD).await?;
        while !present.is_audited {
            tokio::time::sleep(POLL_INTERVAL).await;
            present = ask(action::PREVIEW).await?;
        }
        Ok(present.backup)
    }

    /// Describes what the bucket has now, and which partitions the next backup waits for.
    ///
    /// # Errors
    /// The cluster has no usable bucket, or a failed request.
    pub async fn preview_backup(&self) -> Result<BackupDescription, AdminError> {
        let request = BackupSource::default().request(action::PREVIEW);
        Ok(self.manage("describing the next backup", request).await?.backup)
    }

    /// Lists the backups in the bucket `url`, or in that of the cluster, oldest first.
    ///
    /// # Errors
    /// The bucket cannot be read, or a failed request.
    pub async fn list_backups(&self, url: Option<&str>) -> Result<Vec<ListedBackup>, AdminError> {
        let source = BackupSource { url: url.map(str::to_owned), number: None };
        Ok(self.manage("listing the backups", source.request(action::LIST)).await?.listed)
    }

    /// Moves the backups with [`ListedBackup::is_blocking`] to `retired/`, so that this cluster can use its bucket again.
    ///
    /// # Errors
    /// The bucket has a newer backup than `newest`, this cluster has never used it, or a failed request.
    pub async fn reclaim_bucket(&self, newest: u64) -> Result<(), AdminError> {
        let source = BackupSource { url: None, number: Some(newest) };
        self.manage("reclaiming the bucket", source.request(action::RECLAIM)).await.map(drop)
    }

    /// Replaces the objects for [`RemoteLog::lost`] of a partition by those in a copy of the bucket, as far as it has them.
    ///
    /// # Errors
    /// A bucket cannot be used, or a failed request.
    pub async fn put_back_objects(
        &self,
        copy_url: &str,
        topic: &BackupTopic,
        partition: i32,
    ) -> Result<(), AdminError> {
        let known = usize::try_from(partition).ok().and_then(|index| topic.partitions.get(index));
        let log = known.copied().unwrap_or_default();
        let mut lost = log.lost();
        while !lost.is_empty() {
            let request = ManageBackupsRequest {
                action: action::PUT_BACK,
                url: Some(copy_url.to_owned()),
                topic_id: topic.topic_id,
                partition,
                log: RemoteLog { log_start: lost.start, ..log },
                ..Default::default()
            };
            lost.start = self.manage("putting objects back", request).await?.next_offset;
        }
        Ok(())
    }

    /// Describes the backup from which [`Self::restore_topic`] would restore `topic` as `new_name`, with only that topic.
    /// Without a number, that is the newest backup that has the topic. `NAME@ID` selects the topic as it was before that operation. Changes nothing.
    ///
    /// # Errors
    /// As for [`Self::describe_backup`], or why this cluster cannot create that topic.
    pub async fn plan_topic_restore(
        &self,
        source: &BackupSource,
        topic: &str,
        new_name: &str,
    ) -> Result<BackupDescription, AdminError> {
        let request = ManageBackupsRequest {
            topic: topic.to_owned(),
            new_name: new_name.to_owned(),
            ..source.request(action::CHECK_TOPIC)
        };
        Ok(self.manage("planning the restore", request).await?.backup)
    }

    /// Creates the topic `new_name` with the settings of `topic` in a backup, and with its records at their offsets.
    /// The topic appears as a whole, or not at all. A partition serves once its leader has loaded what it needs.
    /// It needs `Alter` on the cluster.
    ///
    /// # Errors
    /// As for [`Self::plan_topic_restore`], an object is damaged, or somebody would gain access to the records. The call
    /// can be repeated, and the restore continues if it is dropped.
    pub async fn restore_topic(
        &self,
        backup: &BackupDescription,
        topic: &str,
        new_name: &str,
    ) -> Result<(), AdminError> {
        self.restore_topic_for(backup, topic, new_name, &[], drop).await.map(drop)
    }

    /// Like [`Self::restore_topic`], but the `accepted_readers` may gain access. The plan has them in
    /// [`BackupDescription::new_readers`]. Returns the topics of the cluster.
    ///
    /// # Errors
    /// As for [`Self::restore_topic`].
    pub async fn restore_topic_for(
        &self,
        backup: &BackupDescription,
        topic: &str,
        new_name: &str,
        accepted_readers: &[String],
        on_progress: impl FnMut(RestoreProgress),
    ) -> Result<Vec<BackupTopic>, AdminError> {
        let request = ManageBackupsRequest {
            topic: topic.to_owned(),
            new_name: new_name.to_owned(),
            accepted_readers: accepted_readers.to_vec(),
            ..BackupSource::of(backup).request(action::RESTORE_TOPIC)
        };
        self.follow_restore("restoring the topic", request, on_progress).await
    }

    async fn follow_restore(
        &self,
        what: &'static str,
        request: ManageBackupsRequest,
        mut on_progress: impl FnMut(RestoreProgress),
    ) -> Result<Vec<BackupTopic>, AdminError> {
        let request = ManageBackupsRequest { reports_progress: true, ..request };
        loop {
            let response = self.manage(what, request.clone()).await?;
            if !response.progress.is_running {
                return Ok(response.backup.topics);
            }
            on_progress(response.progress);
        }
    }

    /// `behind` is the partition that it waits for.
    async fn wait_for_uploads(
        &self,
        behind: &mut Option<TopicPartition>,
    ) -> Result<(), AdminError> {
        // The cut must follow the audit, so that it has no object that the audit finds missing.
        let audited = self.audit_bucket().await?;
        let cut = BackupSource { url: None, number: Some(audited.cut.begun + 1) };
        loop {
            let status = self.manage(BACK_UP, cut.request(action::CUT)).await?.backup.cut;
            if status.completed > audited.cut.begun {
                return Ok(());
            }
            let first = status.pending.first();
            *behind = first.map(|first| TopicPartition::new(&first.topic, first.partition));
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Lets the controller download and check all objects of one partition in `backup`. Returns the damaged
    /// offsets, and passes the size of each checked part to `on_progress`.
    ///
    /// # Errors
    /// The bucket cannot be read, or a failed request.
    pub async fn verify_backup(
        &self,
        backup: &BackupDescription,
        topic: &BackupTopic,
        partition: i32,
        on_progress: impl FnMut(u64),
    ) -> Result<Vec<BackupDamage>, AdminError> {
        Ok(self.verify_partitions(backup, &[(topic, partition)], on_progress).await?.remove(0))
    }

    /// Like [`Self::verify_backup`] for many partitions at once. Returns one result for each.
    ///
    /// # Errors
    /// As for [`Self::verify_backup`].
    pub async fn verify_partitions(
        &self,
        backup: &BackupDescription,
        partitions: &[(&BackupTopic, i32)],
        mut on_progress: impl FnMut(u64),
    ) -> Result<Vec<Vec<BackupDamage>>, AdminError> {
        let mut logs = Vec::new();
        for &(topic, partition) in partitions {
            let known =
                usize::try_from(partition).ok().and_then(|index| topic.partitions.get(index));
            let log = known.copied().unwrap_or_default();
            logs.push(UnverifiedLog { topic_id: topic.topic_id, partition, log });
        }
        let mut damage = vec![Vec::new(); logs.len()];
        loop {
            let unfinished = (0..logs.len()).filter(|index| logs[*index].log.has_records());
            let indexes: Vec<_> = unfinished.take(VERIFIED_PARTITIONS_MAX).collect();
            let wanted: Vec<_> = indexes.iter().map(|index| logs[*index]).collect();
            let Some((first, further)) = wanted.split_first() else { return Ok(damage) };
            let results = self.verify_some(backup, *first, further).await?;
            for (index, verified) in indexes.into_iter().zip(results) {
                on_progress(verified.verified_bytes);
                damage[index].extend(verified.damage);
                logs[index].log.log_start = verified.next_offset;
            }
        }
    }

    /// An earlier release returns a result only for the first partition.
    async fn verify_some(
        &self,
        backup: &BackupDescription,
        UnverifiedLog { topic_id, partition, log }: UnverifiedLog,
        further: &[UnverifiedLog],
    ) -> Result<Vec<VerifiedLog>, AdminError> {
        let request = ManageBackupsRequest {
            topic_id,
            partition,
            log,
            further: further.to_vec(),
            ..BackupSource::of(backup).request(action::VERIFY)
        };
        let mut backoff = VERIFY_BACKOFF;
        let response = loop {
            match self.manage("verifying the backup", request.clone()).await {
                Err(error)
                    if error.code() == Some(ErrorCode::RequestTimedOut)
                        && backoff.failures() < VERIFY_FAILURES_MAX =>
                {
                    tokio::time::sleep(backoff.next(Jitter::NONE)).await;
                }
                response => break response?,
            }
        };
        let ManageBackupsResponse { next_offset, verified_bytes, damage, further, .. } = response;
        let first = VerifiedLog { next_offset, verified_bytes, damage };
        Ok(std::iter::once(first).chain(further).collect())
    }

    /// Describes the backup that [`Self::restore`] would restore. Changes nothing.
    ///
    /// # Errors
    /// As for [`Self::describe_backup`], or why this cluster cannot restore it.
    pub async fn plan_restore(
        &self,
        source: &BackupSource,
    ) -> Result<BackupDescription, AdminError> {
        self.plan_restore_with(source, &RestoreOptions::default()).await
    }

    /// The same for [`Self::restore_with`].
    ///
    /// # Errors
    /// As for [`Self::plan_restore`], or the destination is not empty.
    pub async fn plan_restore_with(
        &self,
        source: &BackupSource,
        options: &RestoreOptions,
    ) -> Result<BackupDescription, AdminError> {
        let request = options.request(source, action::CHECK_RESTORE, action::CHECK_COPY);
        Ok(self.manage("planning the restore", request).await?.backup)
    }

    /// Takes over the bucket, and gives this empty cluster the topics, settings, users, ACLs and group offsets of a
    /// backup. The metadata is durable on return. A partition serves once its leader has loaded what it needs.
    /// With `ignores_damaged_offsets`, group offsets that cannot be read are older or missing afterwards.
    ///
    /// # Errors
    /// As for [`Self::plan_restore`], or the cluster of the bucket still runs. The call can be repeated, and the restore
    /// continues if it is dropped.
    pub async fn restore(
        &self,
        backup: &BackupDescription,
        ignores_damaged_offsets: bool,
    ) -> Result<(), AdminError> {
        let options = RestoreOptions { destination: None, ignores_damaged_offsets };
        self.restore_with(backup, &options, drop).await.map(drop)
    }

    /// Like [`Self::restore`], but can copy the backup to another bucket. Returns the topics of the cluster.
    ///
    /// # Errors
    /// As for [`Self::restore`], or an object is damaged.
    pub async fn restore_with(
        &self,
        backup: &BackupDescription,
        options: &RestoreOptions,
        on_progress: impl FnMut(RestoreProgress),
    ) -> Result<Vec<BackupTopic>, AdminError> {
        let source = BackupSource::of(backup);
        let request = options.request(&source, action::RESTORE, action::RESTORE_COPY);
        self.follow_restore("restoring the backup", request, on_progress).await
    }

    /// A broker's use of the bucket, and what the bucket has of a `topic`. With `tests_bucket`, the broker first
    /// writes, reads and deletes an object.
    ///
    /// # Errors
    /// The broker's rejection, or a failed request. Apache Kafka does not have this request.
    pub async fn describe_tiering(
        &self,
        broker: Option<i32>,
        topic: Option<&str>,
        tests_bucket: bool,
    ) -> Result<DescribeTieringResponse, AdminError> {
        const WHAT: &str = "describing the use of the bucket";
        let request =
            |_version| DescribeTieringRequest { topic: topic.map(str::to_owned), tests_bucket };
        self.call(WHAT, broker.map_or(Target::Any, Target::Broker), request, |response, _| {
            check(
                WHAT,
                response.error_code,
                response.error_message.as_deref(),
                ErrorContext::default(),
            )?;
            Ok(ResponseOutcome::Done(response))
        })
        .await
    }

    async fn manage(
        &self,
        what: &'static str,
        request: ManageBackupsRequest,
    ) -> Result<ManageBackupsResponse, AdminError> {
        self.call(
            what,
            Target::Controller,
            |_version| request.clone(),
            |response, _| match check(
                what,
                response.error_code,
                response.error_message.as_deref(),
                ErrorContext::default(),
            ) {
                Ok(()) => Ok(ResponseOutcome::Done(response)),
                Err(error) => again_or(error, response.error_code),
            },
        )
        .await
    }
}
