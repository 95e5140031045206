//! The cluster endpoints of the HTTP port, under `/v1`. Any broker can respond, from its own
//! metadata. The endpoints are read-only: changes require the Kafka protocol.

use std::sync::Arc;

use axum::Extension;
use axum::extract::{Path, RawQuery, State};
use axum::http::StatusCode;
use axum::response::Response;
use serde_json::{Value, json};
use varve_controller::overview::{
    BrokerOverview, ClusterOverview, PartitionOverview, PartitionState,
};
use varve_protocol::acl::Resource;
use varve_protocol::condition::{BrokerFault, Condition};
use varve_runtime::spawn;

use super::access::Viewer;
use super::monitored_broker::{BrokerState, MonitoredBroker};
use super::response::json_response;

/// Stands for the name of a topic that the client may not describe. No topic has it.
const HIDDEN: &str = "(hidden)";

/// Hidden topics still count for the health of the cluster.
fn overview(observed: &dyn MonitoredBroker, viewer: &Viewer) -> Option<ClusterOverview> {
    let mut overview = observed.overview()?;
    for partition in overview
        .partitions
        .iter_mut()
        .filter(|partition| !viewer.sees(Resource::topic(&partition.topic)))
    {
        partition.is_hidden = true;
        HIDDEN.clone_into(&mut partition.topic);
    }
    Some(overview)
}

/// Creates a response from this broker's view of the cluster, on a thread that may block.
async fn with_overview(
    observed: Arc<dyn MonitoredBroker>,
    viewer: Viewer,
    respond: impl FnOnce(&ClusterOverview) -> Response + Send + 'static,
) -> Response {
    spawn::blocking(move || overview(&*observed, &viewer).as_ref().map_or_else(starting, respond))
        .await
}

fn starting() -> Response {
    let body = json!({"error": "this broker is starting and has not joined a cluster yet"});
    json_response(StatusCode::SERVICE_UNAVAILABLE, &body)
}

/// The state of the cluster, with what the brokers report about themselves.
pub(super) async fn overview_with_reports(
    observed: &Arc<dyn MonitoredBroker>,
    viewer: Viewer,
) -> Option<ClusterOverview> {
    let source = Arc::clone(observed);
    let filter = viewer.clone();
    let mut overview = spawn::blocking(move || overview(&*source, &filter)).await?;
    let asked: Vec<_> = overview.brokers.iter().map(|broker| observed.conditions(broker)).collect();
    for (broker, report) in overview.brokers.iter_mut().zip(asked) {
        broker.conditions = Condition::visible(report.await, |resource| viewer.sees(resource));
    }
    Some(overview)
}

/// Returns 200 if the cluster is healthy, otherwise 503.
pub(super) async fn health(
    State(observed): BrokerState,
    Extension(viewer): Extension<Viewer>,
) -> Response {
    let Some(overview) = overview_with_reports(&observed, viewer).await else { return starting() };
    spawn::blocking(move || {
        let health = overview.health();
        let status =
            if health.is_healthy() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
        json_response(status, &health.json())
    })
    .await
}

/// Returns 200 if the broker can be stopped safely, otherwise 409.
pub(super) async fn safe_to_stop(
    State(observed): BrokerState,
    Extension(viewer): Extension<Viewer>,
    Path(id): Path<i32>,
) -> Response {
    with_overview(observed, viewer, move |overview| match overview.safe_to_stop(id) {
        Some(verdict) if verdict.is_safe() => json_response(StatusCode::OK, &verdict.json()),
        Some(verdict) => json_response(StatusCode::CONFLICT, &verdict.json()),
        None => {
            let body = json!({"error": format!("broker {id} is not registered")});
            json_response(StatusCode::NOT_FOUND, &body)
        }
    })
    .await
}

pub(super) async fn brokers(
    State(observed): BrokerState,
    Extension(viewer): Extension<Viewer>,
) -> Response {
    with_overview(observed, viewer, |overview| {
        let broker = |broker: &BrokerOverview| {
            let holds = |one: &&PartitionOverview| one.replicas.contains(&broker.id);
            let leads = |one: &&PartitionOverview| one.leader == Some(broker.id);
            json!({
                "id": broker.id,
                "rack": broker.rack,
                "state": broker.status().name(),
                "maintenance": broker.in_maintenance,
                "ejected_for": broker.ejected_for.map(BrokerFault::name),
                "controller": overview.controller == Some(broker.id),
                "voter": overview.voters.contains(&broker.id),
                "replicas": overview.partitions.iter().filter(holds).count(),
                "leads": overview.partitions.iter().filter(leads).count(),
            })
        };
        json_response(StatusCode::OK, &overview.brokers.iter().map(broker).collect())
    })
    .await
}

/// Returns all partitions, or only those in the state given by `?state=`.
pub(super) async fn partitions(
    State(observed): BrokerState,
    Extension(viewer): Extension<Viewer>,
    RawQuery(query): RawQuery,
) -> Response {
    let words = query.unwrap_or_default();
    let wanted = words.split('&').find_map(|word| word.strip_prefix("state="));
    let state = match wanted {
        None => None,
        Some(name) => {
            let known = PartitionState::ALL.iter().find(|(_, known)| *known == name);
            let Some((state, _)) = known else {
                let names: Vec<_> = PartitionState::ALL.iter().map(|(_, name)| *name).collect();
                let body = json!({"error": format!("unknown state {name}"), "states": names});
                return json_response(StatusCode::BAD_REQUEST, &body);
            };
            Some(*state)
        }
    };
    with_overview(observed, viewer, move |overview| {
        json_response(StatusCode::OK, &listed(overview, state))
    })
    .await
}

fn listed(overview: &ClusterOverview, state: Option<PartitionState>) -> Value {
    let is_wanted =
        |one: &&PartitionOverview| !one.is_hidden && state.is_none_or(|state| one.is(state));
    let partition = |one: &PartitionOverview| {
        let states = PartitionState::ALL.iter().filter(|(state, _)| one.is(*state));
        json!({
            "topic": one.topic,
            "partition": one.partition,
            "leader": one.leader,
            "replicas": one.replicas,
            "isr": one.isr,
            "eligible": one.eligible,
            "adding": one.adding,
            "removing": one.removing,
            "min_insync_replicas": one.min_insync_replicas,
            "states": states.map(|(_, name)| *name).collect::<Vec<_>>(),
        })
    };
    overview.partitions.iter().filter(is_wanted).map(partition).collect()
}
