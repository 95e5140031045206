//! The operations that can be undone, and what the topics keep for them.
//!
//! An operation that removes records only hides them. A topic keeps three things for it:
//!
//! | operation | the topic has | effect |
//! |---|---|---|
//! | its deletion | [`TopicImage::deleted_by`] | Clients cannot find it. Its replicas continue as before. |
//! | DeleteRecords | a [`Trim`] in each partition | Clients cannot read below its end. |
//! | a shorter retention | a [`FormerRetention`], and then trims | The logs apply the former limits. |
//!
//! So an undo changes only the metadata, and no log ever moves its start back.

use std::borrow::Cow;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use varve_protocol::codec::{Message, Writer};
use varve_protocol::history::{
    Action, AdminOperation, OffsetChanges, OperationId, OperationState, RetentionLimits,
    SettingsTarget, Trim,
};
use varve_protocol::vocabulary::{TimestampMs, TopicId, TopicIdPartition};

use crate::erasure::Erasure;
use crate::image::MetadataImage;
use crate::security_image::SecurityImage;
use crate::topic_config::{ConfigLayers, ConfigMap, PartitionConfig, UNDO_RETENTION};
use crate::topic_image::TopicImage;

/// Routine changes of offsets get one operation in this time.
const ROUTINE_OFFSETS_MS: i64 = 3_600_000;

/// The latest operations, also those that are undone or dropped.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct History {
    operations: OrdMap<OperationId, Arc<AdminOperation>>,
    /// Invariant: the deletions of topics in `operations`, with the name that each topic had.
    deletions: OrdSet<(String, OperationId)>,
    /// Invariant: the sum of [`stored_size`] for `operations`.
    bytes: usize,
    pub(crate) last_id: OperationId,
    /// Since each operation up to this one, somebody may have gained rights in a way that
    /// `operations` does not show.
    pub(crate) unlisted_grants_after: OperationId,
    pub(crate) erasures: OrdMap<TopicId, Erasure>,
}

/// The retention of a topic before an operation has shortened it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FormerRetention {
    pub operation: OperationId,
    pub limits: RetentionLimits,
}

impl History {
    #[must_use]
    pub fn get(&self, id: OperationId) -> Option<&Arc<AdminOperation>> {
        self.operations.get(&id)
    }

    /// All operations, oldest first.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &Arc<AdminOperation>> {
        self.operations.values()
    }

    /// The operations that can be undone, oldest first.
    pub fn kept(&self) -> impl DoubleEndedIterator<Item = &Arc<AdminOperation>> {
        self.iter().filter(|operation| operation.is_kept())
    }

    /// The operations that have deleted a topic with this name, oldest first.
    pub fn deletions_of(&self, name: &str) -> impl Iterator<Item = &Arc<AdminOperation>> {
        let key = |id| (name.to_owned(), OperationId(id));
        self.deletions.range(key(0)..=key(u64::MAX)).filter_map(|(_, id)| self.get(*id))
    }

    /// The erasures that are not complete. A topic has at most one.
    pub fn erasures(&self) -> impl Iterator<Item = &Erasure> {
        self.erasures.values()
    }

    #[must_use]
    pub fn erasure(&self, topic_id: TopicId) -> Option<&Erasure> {
        self.erasures.get(&topic_id)
    }

    /// The number of operations.
    #[must_use]
    pub fn count(&self) -> usize {
        self.operations.len()
    }

    /// The size of the operations in a snapshot.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    #[must_use]
    pub fn next_id(&self) -> OperationId {
        OperationId(self.last_id.0 + 1)
    }

    /// Whether somebody may have gained the right to read a topic with this name since an operation.
    #[must_use]
    pub fn has_new_readers(&self, since: OperationId, topic: &str) -> bool {
        let grants = |operation: &Arc<AdminOperation>| match &operation.action {
            Action::ChangeAcls { acls, are_created } => {
                acls.iter().any(|acl| acl.grants_reading(*are_created) && acl.covers(topic))
            }
            _ => false,
        };
        let mut later = self.iter().rev().take_while(|operation| operation.id > since);
        since <= self.unlisted_grants_after || later.any(grants)
    }

    /// The recent operations in which a user has changed some of the same offsets in the same way.
    pub fn similar_changes<'a>(
        &'a self,
        principal: &'a str,
        changes: &'a OffsetChanges,
        now: TimestampMs,
    ) -> impl Iterator<Item = &'a Arc<AdminOperation>> {
        let routine = (principal, changes.routine());
        let overlaps = |operation: &&Arc<AdminOperation>| matches!(&operation.action, Action::ChangeOffsets { changes: other } if other.overlaps(changes));
        self.iter()
            .rev()
            .take_while(move |operation| now.0 - operation.time.0 < 2 * ROUTINE_OFFSETS_MS)
            .filter(overlaps)
            .filter(move |operation| operation.routine() == routine)
    }

    /// Whether a routine operation stands for these changes, so that they need none of their own.
    #[must_use]
    pub fn covers_changes(
        &self,
        principal: &str,
        changes: &OffsetChanges,
        now: TimestampMs,
    ) -> bool {
        self.similar_changes(principal, changes, now).any(|operation| {
            let contains = match &operation.action {
                Action::ChangeOffsets { changes: stored } => {
                    stored.unlisted > 0 || stored.contains(changes)
                }
                _ => false,
            };
            contains
                && operation.is_routine
                && operation.state != OperationState::Undone
                && now.0 - operation.time.0 < ROUTINE_OFFSETS_MS
        })
    }

    pub(crate) fn insert(&mut self, operation: AdminOperation) {
        let id = operation.id;
        self.last_id = self.last_id.max(id);
        self.bytes += stored_size(&operation);
        if let Action::DeleteTopic { name, .. } = &operation.action {
            self.deletions.insert((name.clone(), id));
        }
        let old = self.operations.insert(id, Arc::new(operation));
        self.bytes -= old.map_or(0, |old| stored_size(&old));
    }

    pub(crate) fn remove(&mut self, id: OperationId) {
        let Some(operation) = self.operations.remove(&id) else { return };
        self.bytes -= stored_size(&operation);
        match &operation.action {
            Action::DeleteTopic { name, .. } => _ = self.deletions.remove(&(name.clone(), id)),
            Action::ChangeAcls { acls, are_created }
                if acls.iter().any(|acl| acl.grants_on_topic(*are_created)) =>
            {
                self.unlisted_grants_after = self.unlisted_grants_after.max(id);
            }
            _ => {}
        }
    }
}

/// The size of an operation in a snapshot.
#[must_use]
pub fn stored_size(operation: &AdminOperation) -> usize {
    let mut writer = Writer::new();
    // The planner rejects an operation that cannot be encoded.
    let _ = Message::encode(operation, &mut writer, 0);
    writer.len()
}

impl MetadataImage {
    /// The stored topics that may keep something for an operation.
    pub fn topics_of<'a>(
        &'a self,
        action: &Action,
    ) -> impl Iterator<Item = &'a Arc<TopicImage>> + use<'a> {
        let one = action.topic_id().and_then(|id| self.stored_topic(id));
        let changes_defaults = matches!(
            action,
            Action::ChangeSettings {
                target: SettingsTarget::Cluster | SettingsTarget::Broker { .. },
                ..
            }
        );
        let all = changes_defaults.then(|| self.stored_topics());
        one.into_iter().chain(all.into_iter().flatten())
    }

    /// The rights on topics with this name at the time of an operation. If the history no longer shows those,
    /// nobody has any.
    #[must_use]
    pub fn rights_at(&self, id: OperationId, topic: &str) -> SecurityImage {
        let history = self.history();
        if id <= history.unlisted_grants_after {
            return SecurityImage::default();
        }
        let mut rights = self.security().clone();
        for later in history.iter().rev().take_while(|later| later.id > id) {
            let Action::ChangeAcls { acls, are_created } = &later.action else { continue };
            for acl in acls.iter().filter(|acl| acl.covers(topic)) {
                Arc::make_mut(&mut rights.acls).set(acl, !are_created);
            }
        }
        rights
    }

    /// The topic that an operation has deleted, while it is kept. A recovery can replace that topic.
    #[must_use]
    pub fn topic_deleted_by(&self, operation: &AdminOperation) -> Option<&Arc<TopicImage>> {
        let topic = self.stored_topic(operation.action.topic_id()?)?;
        (topic.deleted_by == Some(operation.id)).then_some(topic)
    }

    /// The records that an operation hides in topics that it has not deleted.
    pub fn trims_of<'a>(
        &'a self,
        operation: &AdminOperation,
    ) -> impl Iterator<Item = (TopicIdPartition, Trim)> + use<'a> {
        let id = operation.id;
        let is_trim = matches!(operation.action, Action::Trim { .. });
        self.topics_of(&operation.action)
            .filter(move |topic| is_trim || topic.former_retention(id).is_some())
            .flat_map(|topic| topic.topic_id_partitions().zip(&topic.partitions))
            .filter_map(move |(name, partition)| Some((name, partition.trim(id)?)))
    }

    /// Whether an undo brings records back, or keeps retention from destroying some.
    #[must_use]
    pub fn keeps_records(&self, operation: &AdminOperation) -> bool {
        let is_shortened = |topic: &Arc<TopicImage>| topic.former_retention(operation.id).is_some();
        operation.is_kept()
            && (matches!(operation.action, Action::DeleteTopic { .. } | Action::Trim { .. })
                || self.topics_of(&operation.action).any(is_shortened))
    }

    /// How long an operation can be undone, in milliseconds.
    #[must_use]
    pub fn undo_retention_ms(&self, action: &Action, layers: &ConfigLayers<'_>) -> i64 {
        static NO_OVERRIDES: ConfigMap = ConfigMap::new();
        let topic = action.topic_id().and_then(|id| self.stored_topic(id));
        layers
            .topic_values(topic.map_or(&NO_OVERRIDES, |topic| &topic.configs))
            .integer(UNDO_RETENTION)
    }
}

impl TopicImage {
    /// The retention that this operation has shortened.
    #[must_use]
    pub fn former_retention(&self, operation: OperationId) -> Option<RetentionLimits> {
        let mut all = self.former_retentions.iter();
        all.find(|former| former.operation == operation).map(|former| former.limits)
    }

    /// The settings of its replicas.
    #[must_use]
    pub fn partition_config(&self, layers: &ConfigLayers<'_>) -> PartitionConfig {
        layers.partition_config(&self.log_configs(layers))
    }

    /// The settings that its logs and its objects follow: its own, with the longest retention that an
    /// undo can bring back. A mirror deletes only what its source has deleted.
    #[must_use]
    pub fn log_configs(&self, layers: &ConfigLayers<'_>) -> Cow<'_, ConfigMap> {
        if self.former_retentions.is_empty() && !self.is_mirror() {
            return Cow::Borrowed(&self.configs);
        }
        let current = match self.is_mirror() {
            true => RetentionLimits { ms: -1, bytes: -1 },
            false => layers.topic_values(&self.configs).retention_limits(),
        };
        let formers = self.former_retentions.iter();
        let longest = formers.fold(current, |longest, former| longest.union(former.limits));
        let mut configs = self.configs.clone();
        configs.insert("retention.ms".to_owned(), longest.ms.to_string());
        configs.insert("retention.bytes".to_owned(), longest.bytes.to_string());
        Cow::Owned(configs)
    }
}
