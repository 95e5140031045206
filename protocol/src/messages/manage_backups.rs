//! ManageBackups (API key 31007, varve's own). Describes, writes, verifies and restores the backups in a bucket.

use super::commit_remote_logs::RemoteLog;
use crate::codec::message;
use crate::vocabulary::{Offset, TopicId};

/// The values of [`ManageBackupsRequest::action`]. All can be repeated.
pub mod action {
    /// Describes a backup.
    pub const DESCRIBE: i8 = 0;
    /// Describes what a backup would contain if it were written now.
    pub const PREVIEW: i8 = 1;
    /// Like [`PREVIEW`], and makes all leaders upload the records that they have. The controller looks for missing objects.
    pub const UPLOAD: i8 = 2;
    /// Writes a backup, and describes it.
    pub const WRITE: i8 = 3;
    /// Downloads and checks the next segments of a partition.
    pub const VERIFY: i8 = 4;
    /// Like [`DESCRIBE`], but fails unless this cluster can restore the backup.
    pub const CHECK_RESTORE: i8 = 5;
    /// Restores a backup. It continues after REQUEST_TIMED_OUT, and the next request waits for it again.
    pub const RESTORE: i8 = 6;
    /// Like [`PREVIEW`], after it has written a first backup into a bucket that has lost all its objects.
    pub const ACCEPT_EMPTY: i8 = 7;
}

message! {
    /// Only the controller handles it.
    pub struct ManageBackupsRequest, versions 0..=0, flexible 0 {
        /// One of [`action`].
        action: i8 = 0, 0..;
        /// `None` for the bucket of the cluster.
        url: Option<String> = None, 0..;
        /// The number of the backup; 0 for the newest one.
        number: u64 = 0, 0..;
        /// For a restore: whether it continues without the group offsets that it cannot read.
        ignores_damage: bool = false, 0..;
        /// For a verification: the partition, and its pointer. The check begins at the start of the pointer.
        topic_id: TopicId = TopicId::ZERO, 0..;
        partition: i32 = 0, 0..;
        log: RemoteLog = RemoteLog::default(), 0..;
    }

    /// The response to [`ManageBackupsRequest`].
    pub struct ManageBackupsResponse, versions 0..=0, flexible 0 {
        throttle_time_ms: i32 = 0, 0..;
        error_code: i16 = 0, 0..;
        error_message: Option<String> = None, 0..;
        backup: BackupDescription = BackupDescription::default(), 0..;
        /// The offset at which a verification continues.
        next_offset: Offset = Offset(0), 0..;
        verified_bytes: u64 = 0, 0..;
        damage: Vec<BackupDamage> = Vec::new(), 0..;
        /// Whether the controller has listed the objects of all partitions since the last [`action::UPLOAD`].
        is_audited: bool = false, 0..;
    }

    /// The metadata of a cluster at one moment.
    pub struct BackupDescription, versions 0..=0, flexible 0 {
        url: String = String::new(), 0..;
        number: u64 = 0, 0..;
        /// The backups from the oldest to the newest number can be restored.
        oldest_number: u64 = 0, 0..;
        newest_number: u64 = 0, 0..;
        /// Of the cluster that has written it.
        cluster_id: String = String::new(), 0..;
        /// The cluster that has written the newest backup, or has taken over the bucket. Empty if that is unreadable.
        owner_id: String = String::new(), 0..;
        /// If a restore has written it: the backup whose time and content it has. Otherwise 0.
        copy_of: u64 = 0, 0..;
        /// In milliseconds since 1970.
        written_at_ms: i64 = 0, 0..;
        /// By the clock of the broker that responds.
        age_ms: i64 = 0, 0..;
        /// `remote.upload.interval.ms` of the cluster that has written it.
        upload_interval_ms: i64 = 0, 0..;
        /// `remote.backup.interval.ms` of that cluster.
        backup_interval_ms: i64 = 0, 0..;
        user_count: i32 = 0, 0..;
        acl_count: i32 = 0, 0..;
        /// The brokers of the responding cluster that can get replicas.
        broker_count: i32 = 0, 0..;
        /// Sorted by name.
        topics: Vec<BackupTopic> = Vec::new(), 0..;
    }

    /// Part of [`BackupDescription`].
    pub struct BackupTopic, versions 0..=0, flexible 0 {
        name: String = String::new(), 0..;
        topic_id: TopicId = TopicId::ZERO, 0..;
        is_internal: bool = false, 0..;
        /// The bucket has records only of tiered topics.
        is_tiered: bool = false, 0..;
        /// `remote.log.copy.disable`
        is_upload_disabled: bool = false, 0..;
        replication_factor: i16 = 0, 0..;
        /// What the bucket has of each partition.
        partitions: Vec<RemoteLog> = Vec::new(), 0..;
    }

    /// Offsets whose object is missing or corrupt.
    pub struct BackupDamage, versions 0..=0, flexible 0 {
        start: Offset = Offset(0), 0..;
        end: Offset = Offset(0), 0..;
        /// Names the object.
        reason: String = String::new(), 0..;
    }
}
