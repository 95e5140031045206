//! UndoOperation (varve's own API): takes back an operation in the history.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::handlers::restore_offsets;
use varve_controller::{ChangeError, UndoError, UndoOperation};
use varve_metadata::events::Event;
use varve_metadata::{MetadataImage, TopicImage};
use varve_protocol::acl::Operation::{
    Alter, AlterConfigs, Create, Delete, Describe, DescribeConfigs, Read, Write,
};
use varve_protocol::acl::Resource;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::history::{
    Action, AdminOperation, OffsetChanges, OffsetsCause, OperationId, SettingsTarget,
};
use varve_protocol::messages::{UndoOperationRequest, UndoOperationResponse};
use varve_protocol::vocabulary::TopicId;
use varve_sabotage::{self as sabotage, Sabotage};
use varve_security::{Denial, Gate};

use super::describe_events::is_shown;
use crate::broker::Broker;
use crate::handlers::permissions::on_value;
use crate::handlers::{HandledBy, Handler, RequestContext};

impl Handler for UndoOperationRequest {
    const HANDLED_BY: HandledBy = HandledBy::Controller;

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        match context.remotely(undo(broker, context, self)).await {
            Ok(response) => response,
            Err(Denial { code, message }) => {
                context.note_error(code);
                UndoOperationResponse {
                    error_code: code.code(),
                    error_message: message,
                    ..Default::default()
                }
            }
        }
    }
}

async fn undo(
    broker: &Broker,
    context: &RequestContext,
    request: UndoOperationRequest,
) -> Result<UndoOperationResponse, Denial> {
    let rejected =
        |error: UndoError| Denial { code: error.code(), message: Some(error.to_string()) };
    let image = broker.metadata.committed();
    let operation = find_operation(broker, &context.gate, &image, request.id)?;
    check_rights(&context.gate, &image, operation, &request)?;
    let new_readers = new_readers(&context.gate, &image, operation, &request);
    let UndoOperationRequest { id, topic_name, replaces_topic, validate_only, accepted_readers } =
        request;
    let accepted = BTreeSet::from_iter(accepted_readers);
    if let Some(reader) = new_readers.difference(&accepted).next().filter(|_| !validate_only) {
        let message = format!(
            "{reader} would gain access to the records; change the ACLs, or confirm that with varve undo {id}"
        );
        return Err(Denial { code: ErrorCode::PolicyViolation, message: Some(message) });
    }
    let change = UndoOperation { id, topic_name, replaces_topic, validate_only };
    let submit = |change: UndoOperation| async move {
        let undone = context.metadata(broker).submit(change).await;
        undone.map_err(UndoError::Change).flatten().map_err(rejected)
    };
    if let Action::ChangeOffsets { changes } = &operation.action {
        let was_undone = submit(UndoOperation { validate_only: true, ..change.clone() }).await?;
        if !was_undone {
            restore_offsets(broker, context, id, changes, validate_only).await?;
        }
    }
    let was_undone = submit(change).await?;
    let new_readers = Vec::from_iter(new_readers);
    Ok(UndoOperationResponse { was_undone, new_readers, ..Default::default() })
}

/// The topics whose records an undo brings back.
fn returning_topics<'a>(
    image: &'a MetadataImage,
    operation: &'a AdminOperation,
) -> impl Iterator<Item = &'a Arc<TopicImage>> {
    let is_deletion = matches!(operation.action, Action::DeleteTopic { .. } | Action::Trim { .. });
    image.topics_of(&operation.action).filter(move |topic| {
        operation.is_kept() && (is_deletion || topic.former_retention(operation.id).is_some())
    })
}

/// Who may read the returning records, but could not before the operation. A user who may not list ACLs learns only
/// that there are some.
fn new_readers(
    gate: &Gate,
    image: &MetadataImage,
    operation: &AdminOperation,
    request: &UndoOperationRequest,
) -> BTreeSet<String> {
    let mut readers = BTreeSet::new();
    for topic in returning_topics(image, operation) {
        let former_name = operation.action.topic_name().unwrap_or(&topic.name);
        let name = request.topic_name.as_deref().unwrap_or(&topic.name);
        if name == former_name && !image.history().has_new_readers(operation.id, name) {
            continue;
        }
        let former = match sabotage::is_on(Sabotage::UndoByPresentRights) {
            true => image.security().clone(),
            false => image.rights_at(operation.id, former_name),
        };
        let found = image.security().new_readers(name, &former, former_name);
        match gate.allows(Describe, Resource::CLUSTER) {
            true => readers.extend(found),
            false => readers.extend(found.first().map(|_| format!("a reader of {name}"))),
        }
    }
    readers
}

/// A user learns nothing about an operation that its history does not list.
pub(crate) fn find_operation<'a>(
    broker: &Broker,
    gate: &Gate,
    image: &'a MetadataImage,
    id: OperationId,
) -> Result<&'a AdminOperation, Denial> {
    let is_listed = |operation: &&Arc<AdminOperation>| {
        is_shown(gate, &Event::of_operation(operation))
            || gate.would_allow(Alter, Resource::CLUSTER)
    };
    if let Some(operation) = image.history().get(id).filter(is_listed) {
        return Ok(operation);
    }
    // A replaced controller may lack the latest operations.
    let unknown = match broker.is_up_to_date() {
        true => UndoError::Unknown,
        false => UndoError::Change(ChangeError::NotController),
    };
    Err(match gate.shows(DescribeConfigs, Resource::CLUSTER) {
        true => Denial { code: unknown.code(), message: Some(unknown.to_string()) },
        false => Denial {
            code: ErrorCode::ClusterAuthorizationFailed,
            message: Some("the history has no such operation that this user may see".to_owned()),
        },
    })
}

/// Checks the rights that an operation needs, on what it concerns now.
pub(crate) fn check_operation_rights(
    gate: &Gate,
    image: &MetadataImage,
    action: &Action,
) -> Result<(), Denial> {
    let check_topic = |operation, id: &TopicId, former_name: &str| {
        let name = image.stored_topic(*id).map_or(former_name, |topic| &topic.name);
        gate.check(operation, Resource::topic(name))
    };
    match action {
        Action::DeleteTopic { name, .. } => gate.check(Delete, Resource::topic(name)),
        Action::Trim { id, name } => check_topic(Delete, id, name),
        Action::ChangeSettings { target: SettingsTarget::Topic { id, name }, .. } => {
            check_topic(AlterConfigs, id, name)
        }
        Action::ChangeSettings { target: SettingsTarget::Group { name }, .. } => {
            gate.check(AlterConfigs, Resource::group(name))
        }
        Action::ChangeSettings { .. } | Action::ChangeQuotas { .. } => {
            gate.check(AlterConfigs, Resource::CLUSTER)
        }
        Action::ChangeOffsets { changes } => check_offset_rights(gate, image, changes),
        Action::ChangeAcls { .. } | Action::ChangeMirrors { .. } | Action::Other => {
            gate.check(Alter, Resource::CLUSTER)?;
            // Like CreateAcls, this is enforced even while denials are only reported.
            let is_allowed = gate.would_allow(Alter, Resource::CLUSTER);
            is_allowed.then_some(()).ok_or(ErrorCode::ClusterAuthorizationFailed.into())
        }
    }
}

fn check_offset_rights(
    gate: &Gate,
    image: &MetadataImage,
    changes: &OffsetChanges,
) -> Result<(), Denial> {
    let group = Resource::group(&changes.group);
    match changes.cause {
        OffsetsCause::GroupDeletion => return gate.check(Delete, group),
        OffsetsCause::Deletion => gate.check(Delete, group)?,
        _ => gate.check(Read, group)?,
    }
    for topic in changes.topics.iter().filter_map(|topic| image.stored_topic(topic.id)) {
        let topic = Resource::topic(&topic.name);
        // The message has the name of the topic, which the request has not.
        gate.check(Read, topic).map_err(|denial| {
            if gate.shows(Describe, topic) { denial } else { denial.code.into() }
        })?;
    }
    Ok(())
}

/// Beyond the rights of the operation, an undo must give nobody records that they could not read.
fn check_rights(
    gate: &Gate,
    image: &MetadataImage,
    operation: &AdminOperation,
    request: &UndoOperationRequest,
) -> Result<(), Denial> {
    check_operation_rights(gate, image, &operation.action)?;
    if let Action::DeleteTopic { name: former_name, .. } = &operation.action {
        let name = request.topic_name.as_ref().unwrap_or(former_name);
        if name != former_name {
            // With these rights, the user could have copied the records.
            gate.check(Read, Resource::topic(former_name))?;
            gate.check_or_cluster(Create, Resource::topic(name), Create)?;
            gate.check(Write, Resource::topic(name))?;
        }
        if request.replaces_topic {
            gate.check(Delete, Resource::topic(name))?;
        }
    }
    if let Action::ChangeSettings { changes, .. } = &operation.action {
        changes
            .iter()
            .try_for_each(|change| on_value(gate, &change.name, change.old.as_deref()))?;
    }
    let was_renamed =
        |topic: &TopicImage| operation.action.topic_name().is_some_and(|name| name != &*topic.name);
    let exposed = returning_topics(image, operation).find(|topic| {
        was_renamed(topic) || image.history().has_new_readers(operation.id, &topic.name)
    });
    let Some(exposed) = exposed else { return Ok(()) };
    gate.check(Alter, Resource::CLUSTER).map_err(|denial| Denial {
        message: Some(format!(
            "users may have gained the right to read {} since; only an administrator, with Alter on \
             the cluster, can bring its records back",
            exposed.name
        )),
        ..denial
    })
}
