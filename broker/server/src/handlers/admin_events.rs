//! Lists the administrative changes that write no other metadata, in the history and the audit log.
//!
//! A change is listed after it is made, and does not depend on a controller. Without one, only the
//! audit log of this broker gets it.

use std::time::Duration;

use varve_cluster::metadata_log::EventAudit;
use varve_metadata::events::{CLIENT_REASON, Event};
use varve_metadata::record::CauseRecord;
use varve_protocol::messages::alter_history::HistoryEdit;
use varve_protocol::messages::describe_events::{AdminEvent, Subject};
use varve_protocol::release::ClusterVersion;

use super::RequestContext;
use crate::broker::Broker;

/// How long the response to the client waits for the controller.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(1);
/// In one entry of the metadata log.
const EVENTS_MAX: usize = 1_000;
/// Kafka allows 32,767 bytes, and every broker keeps the latest events in memory.
const NAME_BYTES_MAX: usize = 1_024;

pub(super) async fn add_events(broker: &Broker, context: &RequestContext, events: &[AdminEvent]) {
    let metadata = &broker.metadata;
    let mut has_history = metadata.load().cluster_version() >= ClusterVersion::ADMIN_EVENTS
        && !broker.has_lost_controller();
    for events in events.chunks(EVENTS_MAX) {
        if has_history {
            let edit = HistoryEdit::AddEvents { actor: context.actor(), events: events.to_vec() };
            let sending = Box::pin(broker.controller.edit_history(edit));
            has_history = matches!(tokio::time::timeout(COMMIT_TIMEOUT, sending).await, Ok(Ok(())));
        }
        if !has_history {
            events.iter().for_each(|event| audit_event(broker, context, event));
        }
    }
}

/// For a change that the controller has not confirmed.
pub(super) fn audit_event(broker: &Broker, context: &RequestContext, event: &AdminEvent) {
    let time = broker.metadata.now().wall;
    let cause = CauseRecord { time, reason: CLIENT_REASON.to_owned(), actor: context.actor() };
    broker.security.audit.on_committed(&Event::of_admin(&cause, event));
}

pub(super) fn group(name: &str) -> Subject {
    Subject::Group { name: short(name) }
}

pub(super) fn transactional_id(name: &str) -> Subject {
    Subject::TransactionalId { name: short(name) }
}

fn short(name: &str) -> String {
    name[..name.floor_char_boundary(NAME_BYTES_MAX)].to_owned()
}
