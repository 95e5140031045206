//! The backups of a varve cluster, and its use of the bucket.

use std::time::Duration;

use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::commit_remote_logs::RemoteLog;
use varve_protocol::messages::manage_backups::{
    BackupDamage, BackupDescription, BackupTopic, ListedBackup, action,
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

/// Names a backup. The default is the newest one in the bucket of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupSource {
    /// The bucket, as in `remote.storage.url`. The controller opens it with its own credentials.
    pub url: Option<String>,
    /// The number of the backup.
    pub number: Option<u64>,
}

impl BackupSource {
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
    /// As for [`Self::plan_topic_restore`], or an object is damaged. The call can be repeated. After `REQUEST_TIMED_OUT`,
    /// the restore continues.
    pub async fn restore_topic(
        &self,
        backup: &BackupDescription,
        topic: &str,
        new_name: &str,
    ) -> Result<(), AdminError> {
        let source = BackupSource { url: Some(backup.url.clone()), number: Some(backup.number) };
        let request = ManageBackupsRequest {
            topic: topic.to_owned(),
            new_name: new_name.to_owned(),
            ..source.request(action::RESTORE_TOPIC)
        };
        self.manage("restoring the topic", request).await.map(drop)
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
        mut on_progress: impl FnMut(u64),
    ) -> Result<Vec<BackupDamage>, AdminError> {
        let known = usize::try_from(partition).ok().and_then(|index| topic.partitions.get(index));
        let mut log = known.copied().unwrap_or_default();
        let mut damage = Vec::new();
        while log.has_records() {
            let url = Some(backup.url.clone());
            let topic_id = topic.topic_id;
            let request = ManageBackupsRequest {
                action: action::VERIFY,
                url,
                topic_id,
                partition,
                log,
                ..Default::default()
            };
            let response = self.manage("verifying the backup", request).await?;
            on_progress(response.verified_bytes);
            damage.extend(response.damage);
            log = RemoteLog { log_start: response.next_offset, ..log };
        }
        Ok(damage)
    }

    /// Describes the backup that [`Self::restore`] would restore. Changes nothing.
    ///
    /// # Errors
    /// As for [`Self::describe_backup`], or why this cluster cannot restore it.
    pub async fn plan_restore(
        &self,
        source: &BackupSource,
    ) -> Result<BackupDescription, AdminError> {
        Ok(self.manage("planning the restore", source.request(action::CHECK_RESTORE)).await?.backup)
    }

    /// Takes over the bucket, and gives this empty cluster the topics, settings, users, ACLs and group offsets of a
    /// backup. The metadata is durable on return. A partition serves once its leader has loaded what it needs.
    /// With `ignores_damaged_offsets`, group offsets that cannot be read are older or missing afterwards.
    ///
    /// # Errors
    /// As for [`Self::plan_restore`]. The call can be repeated. After `REQUEST_TIMED_OUT`, the restore continues.
    pub async fn restore(
        &self,
        backup: &BackupDescription,
        ignores_damaged_offsets: bool,
    ) -> Result<(), AdminError> {
        let source = BackupSource { url: Some(backup.url.clone()), number: Some(backup.number) };
        let request = ManageBackupsRequest {
            ignores_damage: ignores_damaged_offsets,
            ..source.request(action::RESTORE)
        };
        self.manage("restoring the backup", request).await.map(drop)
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
