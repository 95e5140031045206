//! UndoOperation (varve's own API): takes back an operation in the history.

use std::sync::Arc;

use varve_controller::{UndoError, UndoOperation};
use varve_metadata::MetadataImage;
use varve_protocol::acl::Operation::{Alter, AlterConfigs, Create, Delete, Read, Write};
use varve_protocol::acl::Resource;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::history::{Action, AdminOperation, SettingsTarget};
use varve_protocol::messages::{UndoOperationRequest, UndoOperationResponse};
use varve_protocol::release::ClusterVersion;
use varve_protocol::vocabulary::TopicId;

use crate::broker::Broker;
use crate::handlers::{HandledBy, Handler, RequestContext};
use crate::security::{Denial, Gate};

impl Handler for UndoOperationRequest {
    const HANDLED_BY: HandledBy = HandledBy::ControllerFrom(ClusterVersion::UNDO);

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        match context.remotely(undo(broker, context, self)).await {
            Ok(was_undone) => UndoOperationResponse { was_undone, ..Default::default() },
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
) -> Result<bool, Denial> {
    let rejected =
        |error: UndoError| Denial { code: error.code(), message: Some(error.to_string()) };
    let image = broker.metadata.committed();
    let operation = image.history().get(request.id).ok_or_else(|| rejected(UndoError::Unknown))?;
    check_rights(&context.gate, &image, operation, &request)?;
    let UndoOperationRequest { id, topic_name, replaces_topic, validate_only } = request;
    let change = UndoOperation { id, topic_name, replaces_topic, validate_only };
    let undone = context.metadata(broker).submit(change).await;
    undone.map_err(UndoError::Change).flatten().map_err(rejected)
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
        Action::ChangeAcls { .. } | Action::Other => {
            gate.check(Alter, Resource::CLUSTER)?;
            // Like CreateAcls, this is enforced even while denials are only reported.
            let is_allowed = gate.would_allow(Alter, Resource::CLUSTER);
            is_allowed.then_some(()).ok_or(ErrorCode::ClusterAuthorizationFailed.into())
        }
    }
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
    let is_deletion = matches!(operation.action, Action::DeleteTopic { .. } | Action::Trim { .. });
    let mut topics = image.topics_of(&operation.action);
    let exposed = topics.find(|topic| {
        (is_deletion || topic.former_retention(operation.id).is_some())
            && operation.is_kept()
            && image.history().has_new_readers(operation.id, &topic.name)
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
