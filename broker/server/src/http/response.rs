//! Responses of the HTTP port with JSON or metrics.

use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde_json::Value;
use varve_runtime::metrics::Exposition;

use super::access::Viewer;

pub(super) fn json_response(status: StatusCode, body: &Value) -> Response {
    (status, [(header::CONTENT_TYPE, "application/json")], format!("{body}\n")).into_response()
}

/// Creates a response with metrics in the text format for Prometheus.
pub(super) fn exposition(viewer: Viewer, write: impl FnOnce(&mut Exposition)) -> Response {
    let mut out = Exposition::filtered(move |resource| viewer.sees(resource));
    write(&mut out);
    let kind = "text/plain; version=0.0.4; charset=utf-8";
    ([(header::CONTENT_TYPE, kind)], out.into_text()).into_response()
}
