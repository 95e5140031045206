//! ManageBackups (API key 31007, varve's own). Lists, writes, verifies, repairs and restores the backups in a bucket.

use super::commit_remote_logs::RemoteLog;
use crate::codec::message;
use crate::vocabulary::{Offset, TopicId};

/// The partitions that one request verifies.
pub const VERIFIED_PARTITIONS_MAX: usize = 256;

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
    /// Like [`PREVIEW`], and makes the controller take cuts until it has completed the one with `number`.
    pub const CUT: i8 = 8;
    /// Lists the backups.
    pub const LIST: i8 = 9;
    /// Moves the backups that block this cluster out of `backup/`, if the newest one has `number`.
    pub const RECLAIM: i8 = 10;
    /// Like [`VERIFY`] for one segment, but first replaces its damaged objects by those in the bucket `url`.
    pub const PUT_BACK: i8 = 11;
    /// Like [`DESCRIBE`], but fails unless this cluster can restore `topic` as `new_name`.
    pub const CHECK_TOPIC: i8 = 12;
    /// Creates the topic `new_name` from `topic` in a backup. It continues after REQUEST_TIMED_OUT, like [`RESTORE`].
    pub const RESTORE_TOPIC: i8 = 13;
    /// Like [`CHECK_RESTORE`], for [`RESTORE_COPY`].
    pub const CHECK_COPY: i8 = 14;
    /// Like [`RESTORE`], but copies the backup to `destination`, and only reads the bucket `url`.
    pub const RESTORE_COPY: i8 = 15;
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
    } tagged {
        // For the restore of one topic: its name in the backup, and that in the cluster.
        0 => topic: String = String::new(), 0..;
        1 => new_name: String = String::new(), 0..;
        // The readers of `new_name` who may gain access to its records.
        2 => accepted_readers: Vec<String> = Vec::<String>::new(), 0..;
        // The bucket of the restored cluster.
        3 => destination: String = String::new(), 0..;
        // Whether a restore that takes long gets a response with its progress, instead of an error.
        4 => reports_progress: bool = false, 0..;
        // For a description: whether it has deleted topics and hidden records too.
        5 => includes_hidden: bool = false, 0..;
        // The partitions that a verification checks beside the first one.
        6 => further: Vec<UnverifiedLog> = Vec::<UnverifiedLog>::new(), 0..;
    }

    /// The check begins at the start of the pointer.
    #[derive(Copy)]
    pub struct UnverifiedLog, versions 0..=0, flexible 0 {
        topic_id: TopicId = TopicId::ZERO, 0..;
        partition: i32 = 0, 0..;
        log: RemoteLog = RemoteLog::default(), 0..;
    }

    /// The result for an [`UnverifiedLog`].
    pub struct VerifiedLog, versions 0..=0, flexible 0 {
        next_offset: Offset = Offset(0), 0..;
        verified_bytes: u64 = 0, 0..;
        damage: Vec<BackupDamage> = Vec::new(), 0..;
    }

    /// The records that a restore copies.
    #[derive(Copy, Eq)]
    pub struct RestoreProgress, versions 0..=0, flexible 0 {
        is_running: bool = false, 0..;
        copied_bytes: u64 = 0, 0..;
        total_bytes: u64 = 0, 0..;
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
    } tagged {
        // The result of `LIST`, oldest first.
        0 => listed: Vec<ListedBackup> = Vec::<ListedBackup>::new(), 0..;
        // One for each further partition of a verification.
        1 => further: Vec<VerifiedLog> = Vec::<VerifiedLog>::new(), 0..;
        2 => progress: RestoreProgress = RestoreProgress::default(), 0..;
    }

    /// Part of [`ManageBackupsResponse`]. A corrupt backup has only its number and its flags.
    pub struct ListedBackup, versions 0..=0, flexible 0 {
        number: u64 = 0, 0..;
        cluster_id: String = String::new(), 0..;
        written_at_ms: i64 = 0, 0..;
        /// See [`CutStatus::began_at_ms`].
        cut_at_ms: i64 = 0, 0..;
        topic_count: i32 = 0, 0..;
        size_bytes: u64 = 0, 0..;
        /// Whether its objects are still protected from deletion.
        is_kept: bool = false, 0..;
        is_corrupt: bool = false, 0..;
        /// Whether the responding cluster cannot continue it or any newer backup.
        is_blocking: bool = false, 0..;
    }

    /// A cut has the offsets of groups, and every record that was acknowledged before they were read.
    pub struct CutStatus, versions 0..=0, flexible 0 {
        /// The number of the last cut that has begun.
        begun: u64 = 0, 0..;
        /// The number of the last complete cut.
        completed: u64 = 0, 0..;
        /// When that has begun, in milliseconds since 1970; 0 if there is none.
        began_at_ms: i64 = 0, 0..;
        /// The partitions that the running cut of the responding cluster waits for, and the first of them.
        pending_count: i32 = 0, 0..;
        pending: Vec<PendingPartition> = Vec::new(), 0..;
    }

    /// Part of [`CutStatus`].
    pub struct PendingPartition, versions 0..=0, flexible 0 {
        topic: String = String::new(), 0..;
        partition: i32 = 0, 0..;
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
    } tagged {
        0 => cut: CutStatus = CutStatus::default(), 0..;
        // In the plan for a cluster: its administrators, and the rights that the newest backup no longer has.
        1 => administrators: Vec<String> = Vec::<String>::new(), 0..;
        2 => revoked_rights: Vec<String> = Vec::<String>::new(), 0..;
        // In the plan for a topic: who may read the new topic, but could not read the records in the backup.
        3 => new_readers: Vec<String> = Vec::<String>::new(), 0..;
    }

    /// Part of [`BackupDescription`].
    pub struct BackupTopic, versions 0..=0, flexible 0 {
        name: String = String::new(), 0..;
        topic_id: TopicId = TopicId::ZERO, 0..;
        is_internal: bool = false, 0..;
        is_tiered: bool = false, 0..;
        /// `remote.log.copy.disable`
        is_upload_disabled: bool = false, 0..;
        replication_factor: i16 = 0, 0..;
        /// What the bucket has of each partition.
        partitions: Vec<RemoteLog> = Vec::new(), 0..;
    } tagged {
        // Whether the bucket gets its records although it is not tiered.
        0 => is_backed_up: bool = false, 0..;
        // `retention.paused`
        1 => is_retention_paused: bool = false, 0..;
    }

    /// Offsets whose object is missing or corrupt.
    pub struct BackupDamage, versions 0..=0, flexible 0 {
        start: Offset = Offset(0), 0..;
        end: Offset = Offset(0), 0..;
        /// Names the object.
        reason: String = String::new(), 0..;
    } tagged {
        // How many offsets before `end` are readable, because they come after the last corrupt block.
        0 => intact_count: i64 = 0, 0..;
    }
}
