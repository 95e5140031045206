//! Takes back an operation in the history, with one entry of the metadata log.
//!
//! Old settings, ACLs and quotas return through an ordinary change. That is checked like any other,
//! and can be undone too. The old offsets of a group must have returned before this change.

use std::collections::BTreeSet;
use std::sync::Arc;

use varve_metadata::record::RestoreTopicRecord;
use varve_metadata::topic_config::{ConfigEdit, ConfigMap};
use varve_metadata::{History, MetadataImage, TopicImage};
use varve_protocol::acl::Acl;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::history::{
    Action, AdminOperation, DropReason, OffsetChanges, OffsetsCause, OperationId, OperationState,
    QuotaChange, SettingChange, SettingsTarget,
};
use varve_protocol::vocabulary::TopicId;
use varve_sabotage::{self as sabotage, Sabotage};

use super::configs::AlterConfigs;
use super::mirrors::{on_undeleted, plan_forgetting};
use super::security::{AlterQuotas, CreateAcls, SecurityError, delete_acls};
use crate::change::{Change, ChangeError};
use crate::plan::{
    ConfigChange, ConfigEdits, ConfigError, ConfigResource, TopicError, TopicSelector,
    check_new_name, deletable_topic,
};
use crate::planning::Planning;

/// The settings that decide what retention removes, under their names for topics and for brokers.
pub(super) const RETENTION_SETTINGS: [&str; 9] = [
    "cleanup.policy",
    "retention.bytes",
    "retention.ms",
    "retention.paused",
    "log.cleanup.policy",
    "log.retention.bytes",
    "log.retention.hours",
    "log.retention.minutes",
    "log.retention.ms",
];

/// Undoes one operation completely, or changes nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UndoOperation {
    pub id: OperationId,
    /// Another name for a deleted topic.
    pub topic_name: Option<String>,
    /// Whether the topic that has the name now is deleted.
    pub replaces_topic: bool,
    /// Only check the request.
    pub validate_only: bool,
}

/// Why an operation is not undone.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum UndoError {
    #[error("the history has no such operation; varve history lists them")]
    Unknown,
    #[error("it is too late, because {0}")]
    Dropped(DropReason),
    #[error("only a deleted topic can get another name or replace a topic")]
    NotADeletion,
    #[error("an earlier undo has restored the topic under another name")]
    RestoredAsOther,
    #[error(
        "a mirror has the name of its source; restore it under that name, if necessary with --replace"
    )]
    RenamedMirror,
    #[error(
        "the name is in use by topic {0}; restore under another name with --as, or delete that topic \
         in the same step with --replace"
    )]
    NameInUse(String),
    #[error("operation {0} has since changed the same thing; undo that first")]
    Conflict(OperationId),
    #[error("{0} has changed since; set it directly instead")]
    Changed(String),
    #[error(
        "another setting now removes the same records of topic {0}; give it its former retention first"
    )]
    ShorterRetention(String),
    #[error("delete.topic.enable forbids replacing a topic; choose another name with --as")]
    DeletionDisabled,
    #[error("its topic no longer exists")]
    TopicGone,
    #[error(transparent)]
    Topic(#[from] TopicError),
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Security(#[from] SecurityError),
    #[error(transparent)]
    Change(#[from] ChangeError),
}

impl UndoError {
    /// The Kafka error code.
    #[must_use]
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::Unknown => ErrorCode::ResourceNotFound,
            Self::DeletionDisabled => ErrorCode::TopicDeletionDisabled,
            Self::NotADeletion => ErrorCode::InvalidRequest,
            Self::NameInUse(_) => ErrorCode::TopicAlreadyExists,
            Self::Dropped(_)
            | Self::RestoredAsOther
            | Self::RenamedMirror
            | Self::Conflict(_)
            | Self::Changed(_)
            | Self::ShorterRetention(_)
            | Self::TopicGone => ErrorCode::PolicyViolation,
            Self::Topic(error) => error.code(),
            Self::Config(error) => error.code(),
            Self::Security(error) => error.code(),
            Self::Change(error) => error.code(),
        }
    }
}

impl Change for UndoOperation {
    /// Whether an earlier request has undone the operation.
    type Outcome = Result<bool, UndoError>;

    fn plan(self, planning: &mut Planning<'_>) -> Result<Self::Outcome, ChangeError> {
        let before = planning.image.clone();
        let outcome = self.undo(planning);
        if outcome.is_err() || self.validate_only {
            *planning.image = before;
            planning.records.clear();
        }
        Ok(outcome)
    }
}

impl UndoOperation {
    fn undo(&self, planning: &mut Planning<'_>) -> Result<bool, UndoError> {
        let operation = planning.image.history().get(self.id).cloned().ok_or(UndoError::Unknown)?;
        let is_deletion = matches!(operation.action, Action::DeleteTopic { .. });
        if !is_deletion && (self.topic_name.is_some() || self.replaces_topic) {
            return Err(UndoError::NotADeletion);
        }
        match &operation.state {
            OperationState::Kept => {}
            OperationState::Undone if sabotage::is_on(Sabotage::RejectRepeatedUndo) => {
                return Err(UndoError::Unknown);
            }
            OperationState::Undone => return self.check_repetition(planning.image, &operation),
            OperationState::Dropped { reason } => return Err(UndoError::Dropped(reason.clone())),
            OperationState::Other => return Err(UndoError::Unknown),
        }
        planning.reason = format!("undo of operation {}", self.id);
        planning.undone = Some(self.id);
        if let Some(topic_id) = operation.action.topic_id().filter(|_| !is_deletion) {
            check_records_return(planning.image, &operation, topic_id)?;
        }
        match &operation.action {
            Action::DeleteTopic { id, name } => {
                planning.image.topic_deleted_by(&operation).ok_or(UndoError::TopicGone)?;
                self.restore_topic(planning, *id, name)?;
            }
            // The end of the operation shows its records.
            Action::Trim { .. } => {}
            Action::ChangeSettings { .. } if sabotage::is_on(Sabotage::KeepSettingsAfterUndo) => {}
            Action::ChangeSettings { target, changes } => {
                restore_settings(planning, &operation, target, changes)?;
            }
            Action::ChangeAcls { acls, are_created } => {
                restore_acls(planning, self.id, acls, *are_created)?
            }
            Action::ChangeQuotas { changes } => restore_quotas(planning, changes)?,
            Action::ChangeOffsets { changes } => check_offsets(planning.image, self.id, changes)?,
            Action::ChangeMirrors { .. } | Action::Other => return Err(UndoError::Unknown),
        }
        // A limit of the history may have dropped it while its old values returned.
        let operation = planning.kept_operation(self.id);
        let operation = operation.ok_or(UndoError::Dropped(DropReason::HistoryFull))?;
        planning.end_operation(&operation, OperationState::Undone);
        Ok(false)
    }

    fn check_repetition(
        &self,
        image: &MetadataImage,
        operation: &AdminOperation,
    ) -> Result<bool, UndoError> {
        let Action::DeleteTopic { id, name } = &operation.action else { return Ok(true) };
        let topic = live_topic(image, *id)?;
        let is_same = *topic.name == **self.topic_name.as_ref().unwrap_or(name);
        is_same.then_some(true).ok_or(UndoError::RestoredAsOther)
    }

    fn restore_topic(
        &self,
        planning: &mut Planning<'_>,
        id: TopicId,
        former_name: &str,
    ) -> Result<(), UndoError> {
        let name = self.topic_name.as_deref().unwrap_or(former_name);
        // Two mirrors of one partition would get each other's responses.
        if let Some(topic) = planning.image.stored_topic(id).filter(|topic| *topic.name != *name) {
            planning.apply(plan_forgetting(topic).map_err(|_| UndoError::RenamedMirror)?);
        }
        if self.replaces_topic && planning.image.topic(name).is_some() {
            if !planning
                .image
                .config_layers(None, planning.fixed())
                .broker_boolean("delete.topic.enable")
            {
                return Err(UndoError::DeletionDisabled);
            }
            let replaced = deletable_topic(planning.image, &TopicSelector::Name(name.to_owned()))?;
            planning.delete_topic(&replaced);
        }
        match check_new_name(planning.image, name) {
            Err(TopicError::Exists(existing) | TopicError::Collision { existing, .. }) => {
                return Err(UndoError::NameInUse(existing));
            }
            checked => checked?,
        }
        planning.apply(vec![RestoreTopicRecord { id, name: name.to_owned() }.into()]);
        on_undeleted(planning, id);
        Ok(())
    }
}

fn live_topic(image: &MetadataImage, id: TopicId) -> Result<&Arc<TopicImage>, UndoError> {
    let topic = image.stored_topic(id).ok_or(UndoError::TopicGone)?;
    topic.deleted_by.map_or(Ok(topic), |deletion| Err(UndoError::Conflict(deletion)))
}

/// Rejects the undo of an operation on one topic if a later one would still hide all its records of a
/// partition.
fn check_records_return(
    image: &MetadataImage,
    operation: &AdminOperation,
    topic_id: TopicId,
) -> Result<(), UndoError> {
    live_topic(image, topic_id)?;
    let covering = image.trims_of(operation).flat_map(|(name, own)| {
        let others = image.partition(&name).into_iter().flat_map(|known| &known.trims);
        others.filter(move |other| other.operation > own.operation && other.end >= own.end)
    });
    match covering.map(|other| other.operation).max() {
        Some(later) => Err(UndoError::Conflict(later)),
        None => Ok(()),
    }
}

/// The commits of consumers since the operation are no conflict.
fn check_offsets(
    image: &MetadataImage,
    id: OperationId,
    changes: &OffsetChanges,
) -> Result<(), UndoError> {
    if changes.topics.iter().all(|topic| image.stored_topic(topic.id).is_none()) {
        return Err(UndoError::TopicGone);
    }
    let history = image.history();
    let mut later = history.kept().rev().take_while(|later| later.id > id);
    let conflicting = later.find(|later| match &later.action {
        Action::ChangeOffsets { changes: other } => {
            changes.overlaps(other) && !is_harmless(history, later, id)
        }
        _ => false,
    });
    conflicting.map_or(Ok(()), |later| Err(UndoError::Conflict(later.id)))
}

/// Whether a change of offsets is an ordinary commit, or takes back the operation `since` or a later one.
/// The undo of an undo does not: it repeats the first operation.
fn is_harmless<'a>(
    history: &'a History,
    mut later: &'a AdminOperation,
    since: OperationId,
) -> bool {
    let mut is_reverted = false;
    loop {
        let Action::ChangeOffsets { changes } = &later.action else { return false };
        match changes.cause {
            OffsetsCause::Commit => return true,
            OffsetsCause::Undo { operation } if operation >= since => {
                is_reverted = !is_reverted;
                let Some(undone) = history.get(operation) else { return is_reverted };
                later = undone;
            }
            _ => return is_reverted,
        }
    }
}

fn restore_settings(
    planning: &mut Planning<'_>,
    operation: &AdminOperation,
    target: &SettingsTarget,
    changes: &[SettingChange],
) -> Result<(), UndoError> {
    let image = planning.image.clone();
    let shortened: Vec<_> = image
        .topics_of(&operation.action)
        .filter_map(|topic| Some((topic, topic.former_retention(operation.id)?)))
        .collect();
    // The later retention would destroy the records that return.
    let later = shortened.iter().filter_map(|(topic, _)| topic.former_retentions.last());
    if let Some(later) = later.map(|last| last.operation).max().filter(|id| *id > operation.id) {
        return Err(UndoError::Conflict(later));
    }
    let (resource, current) = settings_of(&image, target)?;
    let mut edits = Vec::new();
    let mut overwrites = Vec::new();
    for SettingChange { name, old, new } in changes {
        let now = current.get(name);
        if now == old.as_ref() {
            continue;
        }
        let set = |old: &String| ConfigEdit::set(name.as_str(), old.as_str());
        let edit = old.as_ref().map_or_else(|| ConfigEdit::delete(name.as_str()), set);
        if now == new.as_ref() {
            edits.push(edit);
        } else if !shortened.is_empty() && RETENTION_SETTINGS.contains(&name.as_str()) {
            overwrites.push(edit);
        } else {
            return Err(conflict(&image, operation, name));
        }
    }
    let broker = if let SettingsTarget::Broker { id } = target { Some(*id) } else { None };
    // Returns a topic that would still lose the records.
    let restore = |planning: &mut Planning<'_>, edits| {
        let owner = planning.actor.principal.clone();
        let edits = ConfigEdits::Incremental(edits);
        let changes = vec![ConfigChange { resource: resource.clone(), edits, owner }];
        let results = AlterConfigs { changes, validate_only: false }.plan(planning)?;
        results.into_iter().collect::<Result<(), _>>()?;
        let layers = planning.image.config_layers(broker, planning.fixed());
        let losing = shortened.iter().find(|(topic, former)| {
            let now = planning.image.stored_topic(topic.id).unwrap_or(topic);
            !layers.topic_values(&now.configs).retention_limits().covers(*former)
        });
        Ok::<_, UndoError>(losing.map(|(topic, _)| topic.name.to_string()))
    };
    // A retention that somebody has set since stays only if it keeps the records.
    let record_count = planning.records.len();
    let singles = overwrites.chunks(1).filter(|_| overwrites.len() > 1);
    for fewer in std::iter::once(&[][..]).chain(singles) {
        if restore(planning, [&edits, fewer].concat())?.is_none() {
            return Ok(());
        }
        planning.records.truncate(record_count);
        *planning.image = image.clone();
    }
    let losing = restore(planning, [edits, overwrites].concat())?;
    losing.map_or(Ok(()), |topic| Err(UndoError::ShorterRetention(topic)))
}

/// The resource of a target, and its own values.
fn settings_of(
    image: &MetadataImage,
    target: &SettingsTarget,
) -> Result<(ConfigResource, ConfigMap), UndoError> {
    let resource = match target {
        SettingsTarget::Cluster => ConfigResource::Cluster,
        SettingsTarget::Broker { id } => ConfigResource::Broker(*id),
        SettingsTarget::Topic { id, .. } => {
            ConfigResource::Topic(live_topic(image, *id)?.name.to_string())
        }
        SettingsTarget::Group { name } => ConfigResource::Group(name.clone()),
        SettingsTarget::Other => return Err(UndoError::Unknown),
    };
    let values = resource.values(image).cloned().unwrap_or_default();
    Ok((resource, values))
}

/// Names the last operation that has changed a setting after this one, if that can be undone.
fn conflict(image: &MetadataImage, operation: &AdminOperation, setting: &str) -> UndoError {
    let Action::ChangeSettings { target: own, .. } = &operation.action else {
        unreachable!("only changes of settings have settings")
    };
    let mut later = image.history().iter().rev().take_while(|later| later.id > operation.id);
    let last = later.find(|later| match &later.action {
        Action::ChangeSettings { target, changes } => {
            target == own && changes.iter().any(|change| change.name == setting)
        }
        _ => false,
    });
    let last = last.filter(|last| last.is_kept());
    last.map_or_else(|| UndoError::Changed(setting.to_owned()), |last| UndoError::Conflict(last.id))
}

fn restore_acls(
    planning: &mut Planning<'_>,
    id: OperationId,
    acls: &[Acl],
    are_created: bool,
) -> Result<(), UndoError> {
    let present = &planning.image.security().acls;
    let changed: BTreeSet<_> =
        acls.iter().filter(|acl| present.contains(acl) == are_created).collect();
    // A later operation that has done the same again. An undo only returns to an earlier state.
    let mut later = planning.image.history().kept().rev().take_while(|later| later.id > id);
    let repeats = |later: &&Arc<AdminOperation>| match &later.action {
        Action::ChangeAcls { acls, are_created: same } if *same == are_created => {
            later.undoes.is_none() && acls.iter().any(|acl| changed.contains(acl))
        }
        _ => false,
    };
    if let Some(later) = later.find(repeats) {
        return Err(UndoError::Conflict(later.id));
    }
    drop(later);
    if are_created {
        let present = acls.iter().filter(|acl| planning.image.security().acls.contains(acl));
        delete_acls(planning, present.cloned().collect());
        return Ok(());
    }
    let results = CreateAcls(acls.to_vec()).plan_unlimited(planning);
    Ok(results.into_iter().collect::<Result<(), _>>()?)
}

fn restore_quotas(planning: &mut Planning<'_>, changes: &[QuotaChange]) -> Result<(), UndoError> {
    let mut entities = Vec::new();
    for QuotaChange { entity, key, old, new } in changes.iter().rev() {
        let quotas = &planning.image.security().quotas;
        let now = quotas.get(&(*key, entity.clone())).copied().unwrap_or_default();
        if now != *new && now != *old {
            return Err(UndoError::Changed(format!("{} of {entity}", key.name())));
        }
        entities.push((entity.clone(), vec![(*key, Some(old.get()).filter(|old| *old > 0.0))]));
    }
    let results = AlterQuotas { entities, validate_only: false }.plan_unlimited(planning);
    Ok(results.into_iter().collect::<Result<(), _>>()?)
}
