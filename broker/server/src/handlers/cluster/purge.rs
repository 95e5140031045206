//! Purge (varve's own API): destroys what operations have removed, and returns how far the erasure is.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use varve_controller::{ChangeError, Purge, PurgeError, Purged, diverged_prefix};
use varve_jobs::tiering::{BucketRemains, find_remains, may_have_former_topics};
use varve_metadata::MetadataImage;
use varve_protocol::acl::Operation::{Alter, AlterConfigs, Delete, Describe};
use varve_protocol::acl::Resource;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::history::{Action, AdminOperation, DropReason, OperationId, OperationState};
use varve_protocol::messages::purge::{PurgeRemains, PurgeScope};
use varve_protocol::messages::{PurgeRequest, PurgeResponse};
use varve_protocol::vocabulary::TopicId;
use varve_security::{Denial, Gate};
use varve_tier::origins::copies_of;

use super::undo_operation::{check_operation_rights, find_operation};
use crate::broker::Broker;
use crate::handlers::{HandledBy, Handler, RequestContext};

impl Handler for PurgeRequest {
    const HANDLED_BY: HandledBy = HandledBy::Controller;

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        match context.remotely(purge(broker, context, self)).await {
            Ok(response) => response,
            Err(Denial { code, message }) => {
                context.note_error(code);
                PurgeResponse {
                    error_code: code.code(),
                    error_message: message,
                    ..Default::default()
                }
            }
        }
    }
}

async fn purge(
    broker: &Broker,
    context: &RequestContext,
    PurgeRequest { scope, validate_only, applied_index }: PurgeRequest,
) -> Result<PurgeResponse, Denial> {
    // A replaced controller may not know the erasure, and would report that it is complete.
    if broker.metadata.applied_index() < applied_index {
        return Err(rejected(&ChangeError::NotController.into()));
    }
    let image = broker.metadata.committed();
    check_rights(broker, &context.gate, &image, &scope)?;
    let has_former_topics = match &scope {
        // The purge has begun, so its topic is known, although nothing may be left of it.
        PurgeScope::Topic { .. } if validate_only && applied_index > 0 => true,
        // The rights on those topics are unknown.
        PurgeScope::Topic { .. } if !context.gate.allows(Alter, Resource::CLUSTER) => false,
        // A user who interrupts a slow search would be left with a deletion that is not purged.
        PurgeScope::Topic { name } if !validate_only && is_deleted(&image, name) => {
            broker.remote.url().is_some()
        }
        PurgeScope::Topic { name } => {
            may_have_former_topics(&broker.jobs.tiering, &context.gate.caller.owner(), name).await
        }
        _ => false,
    };
    let checked_end = image.history().next_id();
    let spared = spared_deletions(&context.gate, &image, &scope);
    let mut remains = PurgeRemains { spared_count: spared.len() as u64, ..Default::default() };
    let sources = purged_topics(&image, &scope);
    let unsearched = match &scope {
        PurgeScope::Topic { name } if !context.gate.allows(Alter, Resource::CLUSTER) => {
            Some(name.clone())
        }
        _ => None,
    };
    let change = Purge { scope, checked_end, has_former_topics, spared, validate_only };
    let purged = context.metadata(broker).submit(change).await;
    let Purged { dropped, mut pending } =
        purged.map_err(PurgeError::Change).flatten().map_err(|error| rejected(&error))?;
    let is_preview = validate_only && applied_index == 0;
    let applied_index = broker.metadata.applied_index();
    if pending.is_complete() && !is_preview {
        let tiering = &broker.jobs.tiering;
        let owner = context.gate.caller.owner();
        if let Some(name) = unsearched.filter(|_| remains.spared_count == 0) {
            remains.spared_count = may_have_former_topics(tiering, &owner, &name).await.into();
        }
        match find_remains(tiering, &owner).await {
            Some(found) => add_remains(&mut remains, broker, &context.gate, &sources, &found),
            None => pending.waits_for_bucket = true,
        }
    }
    Ok(PurgeResponse { dropped, pending, applied_index, remains, ..Default::default() })
}

/// The earlier topics with the name on which the user had no rights.
fn spared_deletions(
    gate: &Gate,
    image: &MetadataImage,
    scope: &PurgeScope,
) -> BTreeSet<OperationId> {
    let PurgeScope::Topic { name } = scope else { return BTreeSet::new() };
    let ended = [OperationState::Undone, OperationState::Dropped { reason: DropReason::Purged }];
    let deletions = image.history().deletions_of(name).filter(|deletion| {
        !ended.contains(&deletion.state) && !gate.had_right(Delete, name, deletion)
    });
    deletions.map(|deletion| deletion.id).collect()
}

/// The names of the topics in a scope, with the IDs that they have stood for.
fn purged_topics(image: &MetadataImage, scope: &PurgeScope) -> BTreeMap<String, Vec<TopicId>> {
    let mut topics = BTreeMap::<_, Vec<_>>::new();
    let operations: Vec<_> = match scope {
        PurgeScope::All => Purge::all_operations(image).collect(),
        PurgeScope::Operation { id } => image.history().get(*id).into_iter().collect(),
        PurgeScope::Topic { name } | PurgeScope::Prefix { topic: name, .. } => {
            topics.insert(name.clone(), Vec::from_iter(image.topic_id(name)));
            image.history().deletions_of(name).collect()
        }
        PurgeScope::Other => Vec::new(),
    };
    for (id, name) in operations.iter().filter_map(|operation| operation.action.topic()) {
        topics.entry(name.to_owned()).or_default().push(id);
    }
    topics
}

fn add_remains(
    remains: &mut PurgeRemains,
    broker: &Broker,
    gate: &Gate,
    sources: &BTreeMap<String, Vec<TopicId>>,
    found: &BucketRemains,
) {
    remains.has_versions = found.has_versions;
    let image = broker.metadata.committed();
    let restored = found.origins.iter().filter(|origin| {
        sources
            .iter()
            .any(|(name, ids)| ids.contains(&origin.source) || origin.has_source_name(name))
    });
    let restored = copies_of(&found.origins, restored.map(|origin| origin.source).collect());
    let deleted = restored.iter().filter(|id| image.stored_topic(**id).is_none());
    remains.deleted_copy_count = deleted.count() as u64;
    let prefixes: BTreeSet<_> = sources.keys().map(|name| diverged_prefix(name)).collect();
    let copies = image.stored_topics().filter(|topic| {
        let prefix = topic.name.trim_end_matches(|character: char| character.is_ascii_digit());
        restored.contains(&topic.id) || prefixes.contains(prefix)
    });
    for copy in copies {
        match gate.shows(Describe, Resource::topic(&copy.name)) {
            true => remains.copies.push(copy.name.to_string()),
            false => remains.hidden_copy_count += 1,
        }
    }
}

/// The rights on a name count for a deleted topic only if the user had them before.
fn check_purge_rights(
    gate: &Gate,
    image: &MetadataImage,
    operation: &AdminOperation,
) -> Result<(), Denial> {
    check_operation_rights(gate, image, &operation.action)?;
    let former = operation.action.topic().filter(|(id, _)| image.topic_by_id(*id).is_none());
    let right = match operation.action {
        Action::ChangeSettings { .. } => AlterConfigs,
        _ => Delete,
    };
    match former {
        Some((_, name)) if !gate.had_right(right, name, operation) => Err(Denial {
            code: ErrorCode::TopicAuthorizationFailed,
            message: Some(format!(
                "the operation concerns an earlier topic {name}, on which you had no rights; an administrator can purge it"
            )),
        }),
        _ => Ok(()),
    }
}

fn is_deleted(image: &MetadataImage, name: &str) -> bool {
    image.topic(name).is_none() && image.history().deletions_of(name).any(|it| it.is_kept())
}

fn rejected(error: &PurgeError) -> Denial {
    Denial { code: error.code(), message: Some(error.to_string()) }
}

fn check_rights(
    broker: &Broker,
    gate: &Gate,
    image: &MetadataImage,
    scope: &PurgeScope,
) -> Result<(), Denial> {
    match scope {
        PurgeScope::Operation { id } => {
            check_purge_rights(gate, image, find_operation(broker, gate, image, *id)?)
        }
        PurgeScope::Topic { name } | PurgeScope::Prefix { topic: name, .. } => {
            gate.check(Delete, Resource::topic(name))
        }
        PurgeScope::All => Purge::all_operations(image)
            .try_for_each(|operation| check_purge_rights(gate, image, operation))
            // The denial would name a topic that the user may not see.
            .map_err(|denial| Denial {
                message: Some(
                    "a purge of everything needs the rights of every operation that has removed \
                     records; purge single operations or topics instead"
                        .to_owned(),
                ),
                ..denial
            }),
        PurgeScope::Other => {
            gate.check(Alter, Resource::CLUSTER)?;
            Err(rejected(&PurgeError::UnknownScope))
        }
    }
}
