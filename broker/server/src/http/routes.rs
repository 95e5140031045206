//! The endpoints of the HTTP port, and the handlers of the probes and the metrics.

use std::sync::Arc;

use axum::body::{Body, to_bytes};
use axum::extract::{RawQuery, State};
use axum::http::{Request, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Extension, Router};
use serde_json::json;
use tower_service::Service;
use varve_runtime::spawn;

use super::access::Viewer;
use super::cluster;
use super::monitored_broker::{BrokerState, Detail, MonitoredBroker};
use super::response::{exposition, json_response};

/// Everybody may request these paths.
pub(super) const PROBES: [&str; 4] = ["/healthz", "/livez", "/readyz", "/startupz"];

/// If the request runtime is blocked for longer than this, the liveness probe fails.
pub const STALL_MS_MAX: u64 = 10_000;

/// Handles a GET request without a connection, for simulations. Returns the status and the body.
///
/// # Panics
/// If the path is not a valid URI.
pub async fn handle_get(observed: Arc<dyn MonitoredBroker>, path: &str) -> (u16, String) {
    let request = Request::get(path)
        .extension(Viewer::default())
        .body(Body::empty())
        .expect("the path is valid");
    let Ok(response) = router(observed).call(request).await;
    let status = response.status().as_u16();
    let body = to_bytes(response.into_body(), usize::MAX).await.expect("the body is in memory");
    (status, String::from_utf8_lossy(&body).into_owned())
}

pub(super) fn router(observed: Arc<dyn MonitoredBroker>) -> Router {
    Router::new()
        .route("/", get(index))
        .route("/healthz", get(livez))
        .route("/livez", get(livez))
        .route("/readyz", get(readyz))
        .route("/startupz", get(startupz))
        .route("/metrics", get(metrics))
        .route("/metrics/partitions", get(partition_metrics))
        .route("/v1/cluster/health", get(cluster::health))
        .route("/v1/brokers", get(cluster::brokers))
        .route("/v1/brokers/{id}/safe-to-stop", get(cluster::safe_to_stop))
        .route("/v1/partitions", get(cluster::partitions))
        .with_state(observed)
}

async fn index() -> &'static str {
    "varve\n\n/ui                        the web console\n\
     /healthz /livez            whether the process is alive\n\
     /readyz[?verbose]          whether this broker serves clients and has caught up\n\
     /startupz                  progress of log recovery\n\
     /metrics                   Prometheus metrics by topic and group\n\
     /metrics/partitions        Prometheus metrics by partition\n\
     /v1/cluster/health         problems of the cluster\n\
     /v1/brokers                brokers and their states\n\
     /v1/brokers/ID/safe-to-stop  whether the broker can be stopped\n\
     /v1/partitions[?state=S]   partitions, all or by state: leaderless, under_replicated, …\n"
}

/// For how long the request runtime has been blocked, if that is too long.
pub(crate) fn blocked_ms(observed: &dyn MonitoredBroker) -> Option<u64> {
    // Before the first heartbeat the broker is still starting, which `/startupz` reports.
    let last = observed.vitals().runtime_heartbeat()?;
    let silent_ms = u64::try_from(observed.now() - last).ok()?;
    (silent_ms > STALL_MS_MAX).then_some(silent_ms)
}

async fn livez(State(observed): BrokerState) -> Response {
    if let Some(silent_ms) = blocked_ms(&*observed) {
        let reason = format!("the request runtime has been blocked for {silent_ms} ms\n");
        return (StatusCode::SERVICE_UNAVAILABLE, reason).into_response();
    }
    (StatusCode::OK, "ok\n").into_response()
}

async fn readyz(State(observed): BrokerState, RawQuery(query): RawQuery) -> Response {
    let checks = observed.health().checks(&*observed);
    let is_ready = checks.iter().all(|check| check.passed);
    let status = if is_ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    let verbose =
        query.is_some_and(|query| query.split('&').any(|word| word.starts_with("verbose")));
    if verbose {
        let list: Vec<_> = checks
            .iter()
            .map(|check| json!({"check": check.name, "passed": check.passed, "reason": check.reason}))
            .collect();
        return json_response(status, &json!({"ready": is_ready, "checks": list}));
    }
    if is_ready {
        return (status, "ready\n").into_response();
    }
    let mut text = String::from("not ready\n");
    for check in checks.iter().filter(|check| !check.passed) {
        text.push_str(&format!("{}: {}\n", check.name, check.reason));
    }
    (status, text).into_response()
}

async fn startupz(State(observed): BrokerState) -> Response {
    let recovery = &observed.vitals().recovery;
    let is_finished = recovery.is_finished();
    let status = if is_finished { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    let body = json!({
        "started": is_finished,
        "logs_done": recovery.logs.done(),
        "logs_total": recovery.logs.total(),
    });
    json_response(status, &body)
}

async fn metrics(State(observed): BrokerState, Extension(viewer): Extension<Viewer>) -> Response {
    let lags = observed.follower_lags(Detail::Topics).await;
    spawn::blocking(move || {
        exposition(viewer, |out| {
            observed.metrics().write(out);
            observed.write_gauges(Detail::Topics, lags, out);
        })
    })
    .await
}

async fn partition_metrics(
    State(observed): BrokerState,
    Extension(viewer): Extension<Viewer>,
) -> Response {
    let lags = observed.follower_lags(Detail::Partitions).await;
    spawn::blocking(move || {
        exposition(viewer, |out| observed.write_gauges(Detail::Partitions, lags, out))
    })
    .await
}
