//! DescribeEvents (varve's own API): returns the latest changes of the metadata.

use std::collections::BTreeSet;
use std::sync::Arc;

use varve_controller::pending_purge;
use varve_metadata::MetadataImage;
use varve_metadata::events::{Event, EventKind};
use varve_protocol::acl::Operation::{Describe, DescribeConfigs};
use varve_protocol::acl::Resource;
use varve_protocol::history::{Action, AdminOperation, OperationState, TopicOffsetChanges};
use varve_protocol::messages::describe_events::{DescribedEvent, DescribedOperation, Subject};
use varve_protocol::messages::purge::PurgeScope;
use varve_protocol::messages::{DescribeEventsRequest, DescribeEventsResponse};
use varve_security::Gate;

use crate::broker::Broker;
use crate::handlers::{HandledBy, Handler, RequestContext};

/// The events in one response.
const EVENTS_MAX: usize = 10_000;
/// The settings of one operation in a response. The text of its event says how many it has.
const SETTINGS_MAX: usize = 10;
/// The topics that the event of one operation on mirrors names.
const MIRRORS_MAX: usize = 10;
/// Longer values are only in the text of the event, which cuts them.
const VALUE_BYTES_MAX: usize = 100;

impl Handler for DescribeEventsRequest {
    /// A broker that has just started may have received a snapshot instead of the entries.
    const HANDLED_BY: HandledBy = HandledBy::ControllerIfKnown;

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        let image = broker.metadata.committed();
        let is_wanted = |event: &Event| {
            event.time.0 >= self.since_ms
                && self
                    .topic
                    .as_ref()
                    .is_none_or(|topic| concerns(&image, &context.gate, event, topic))
                && (!self.is_history || is_history(event))
                && is_shown(&context.gate, event)
        };
        let count_max = usize::try_from(self.count_max).unwrap_or(0).min(EVENTS_MAX);
        // The image has the operations, also those from before the last snapshot.
        let mut events = broker.metadata.events().latest(count_max, |event| {
            // Without its operation, the topics in the text of this event cannot be checked.
            let is_unlisted =
                |id| event.kind != EventKind::Group && image.history().get(id).is_none();
            event.operation.is_none_or(is_unlisted) && is_wanted(event)
        });
        let operations = listed_operations(&image, self.is_history)
            .map(|operation| shown_event(&context.gate, operation));
        let mut operations: Vec<_> = operations.filter(is_wanted).take(count_max).collect();
        operations.reverse();
        events.splice(0..0, operations);
        events.sort_by_key(|event| event.time);
        let mut latest = events.split_off(events.len().saturating_sub(count_max));
        if !context.gate.shows(DescribeConfigs, Resource::CLUSTER) {
            latest.iter_mut().for_each(|event| event.actor.address.clear());
        }
        let events = latest.into_iter().map(|event| describe(broker, &image, event)).collect();
        DescribeEventsResponse { events, ..DescribeEventsResponse::default() }
    }
}

/// Also if the event has shortened the topic's retention by a default, or has changed a group's offsets in it.
fn concerns(image: &MetadataImage, gate: &Gate, event: &Event, name: &str) -> bool {
    let has_changed = |operation: &Arc<AdminOperation>| match &operation.action {
        Action::ChangeOffsets { changes } => changes.topics.iter().any(|topic| topic.name == name),
        Action::ChangeMirrors { topics, .. } => topics.iter().any(|topic| topic == name),
        _ => image.topic(name).is_some_and(|topic| topic.former_retention(operation.id).is_some()),
    };
    let operation = event.operation.and_then(|id| image.history().get(id));
    event.subject.concerns(name)
        || event.other_topic.as_deref() == Some(name)
        || (operation.is_some_and(has_changed) && gate.shows(Describe, Resource::topic(name)))
}

/// Whether a client has requested the event, and it is not just an effect on replicas.
fn is_history(event: &Event) -> bool {
    event.operation.is_some() || (!event.actor.principal.is_empty() && event.kind != EventKind::Isr)
}

/// Without a right on the cluster, a user sees only what concerns its own topics and groups.
pub(super) fn is_shown(gate: &Gate, event: &Event) -> bool {
    let resource = event.subject.resource();
    let sees_cluster = gate.shows(DescribeConfigs, Resource::CLUSTER);
    let other_topic = event.other_topic.as_deref().map(Resource::topic);
    if other_topic.is_some_and(|topic| !gate.shows(Describe, topic)) {
        return false;
    }
    match event.subject {
        Subject::Acls | Subject::User { .. } => sees_cluster && gate.shows(Describe, resource),
        _ if resource == Resource::CLUSTER => sees_cluster,
        _ => {
            gate.shows(Describe, resource)
                && (sees_cluster
                    || event.kind != EventKind::Config
                    || gate.shows(DescribeConfigs, resource))
        }
    }
}

/// The event of an operation, without the topics that the user may not describe.
fn shown_event(gate: &Gate, operation: &AdminOperation) -> Event {
    let is_shown = |topic: &TopicOffsetChanges| gate.shows(Describe, Resource::topic(&topic.name));
    match &operation.action {
        Action::ChangeOffsets { changes } if !changes.topics.iter().all(is_shown) => {
            let mut shown = changes.clone();
            shown.topics.retain(is_shown);
            shown.unlisted += (changes.partitions().count() - shown.partitions().count()) as u64;
            let action = Action::ChangeOffsets { changes: shown };
            Event::of_operation(&AdminOperation { action, ..operation.clone() })
        }
        Action::ChangeMirrors { topics, .. } => {
            let shown = topics.iter().filter(|name| gate.shows(Describe, Resource::topic(name)));
            Event::of_operation(operation).with_topics(&Vec::from_iter(shown), MIRRORS_MAX)
        }
        _ => Event::of_operation(operation),
    }
}

/// Newest first. If `is_short`, only the last operation of each routine that is not undone.
fn listed_operations(
    image: &MetadataImage,
    is_short: bool,
) -> impl Iterator<Item = &AdminOperation> {
    let mut routines = BTreeSet::new();
    let all = image.history().iter().rev().map(|operation| &**operation);
    all.filter(move |operation| {
        !is_short
            || !operation.is_routine
            || (!routines.contains(&operation.routine())
                && (operation.state == OperationState::Undone
                    || routines.insert(operation.routine())))
    })
}

fn describe(broker: &Broker, image: &MetadataImage, event: Event) -> DescribedEvent {
    let operation = event.operation.and_then(|id| image.history().get(id));
    DescribedEvent {
        time_ms: event.time.0,
        kind: event.kind.name().to_owned(),
        subject: event.subject,
        transition: event.transition,
        change: event.change,
        reason: event.reason,
        actor: event.actor,
        operation: operation.map(|operation| describe_operation(broker, image, operation)),
    }
}

fn describe_operation(
    broker: &Broker,
    image: &MetadataImage,
    operation: &AdminOperation,
) -> DescribedOperation {
    let metadata = &broker.metadata;
    let layers = image.config_layers(None, metadata.fixed());
    let age_ms = metadata.now().wall.0.saturating_sub(operation.last_time.0);
    let is_short =
        |value: &Option<String>| value.as_ref().is_none_or(|it| it.len() <= VALUE_BYTES_MAX);
    let settings = match &operation.action {
        Action::ChangeSettings { changes, .. }
            if changes.len() <= SETTINGS_MAX
                && changes.iter().all(|change| is_short(&change.old) && is_short(&change.new)) =>
        {
            changes.clone()
        }
        _ => Vec::new(),
    };
    let kept_bytes = match &operation.action {
        _ if !operation.is_kept() => 0,
        Action::DeleteTopic { id, .. } => {
            image.stored_topic(*id).map_or(0, |topic| metadata.loads().lock().topic_bytes(topic))
        }
        _ => image.trims_of(operation).map(|(_, trim)| trim.bytes).fold(0, u64::saturating_add),
    };
    let is_size_unknown = image.topic_deleted_by(operation).is_some_and(|topic| {
        let loads = metadata.loads().lock();
        !topic.topic_id_partitions().all(|name| loads.has_report(&name))
    });
    DescribedOperation {
        is_size_unknown,
        id: operation.id,
        state: operation.state.clone(),
        remaining_ms: image
            .undo_retention_ms(&operation.action, &layers)
            .saturating_sub(age_ms)
            .max(0),
        is_routine: operation.is_routine,
        undoes: operation.undoes,
        keeps_records: image.keeps_records(operation),
        kept_bytes,
        settings,
        erasure: pending_purge(
            image,
            &PurgeScope::Operation { id: operation.id },
            metadata.fixed(),
        ),
    }
}
