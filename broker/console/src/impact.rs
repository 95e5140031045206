//! Names the cluster of a destructive form, and what the form would remove. Each such dialog loads
//! this when it opens, so that pages do not measure what nobody deletes.

use axum::Extension;
use axum::extract::Query;
use axum::http::{HeaderMap, header};
use maud::{Html, html};
use serde::Deserialize;
use varve_client::{ClusterEvent, ConfigResource};
use varve_inspect::impact::{Impact, cluster_name};

use crate::page::Page;
use crate::topic::config_change;
use crate::visit::Visit;

/// The address of a form, and its fields for a setting.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct ImpactQuery {
    action: String,
    name: String,
    value: String,
    /// Of the operation that the form undoes.
    id: Option<u64>,
    replace: Option<String>,
}

pub(crate) async fn show(
    Extension(visit): Extension<Visit>,
    headers: HeaderMap,
    Query(query): Query<ImpactQuery>,
) -> Page {
    let preview = visit.preview();
    let impact =
        match query.action.strip_prefix("/ui/topics/").and_then(|rest| rest.split_once('/')) {
            Some((topic, "empty" | "delete")) => preview.delete_topics(&[topic]).await,
            Some((topic, "settings")) => {
                let topic = ConfigResource::Topic(topic.to_owned());
                preview.configure(&[topic], &[config_change(&query.name, &query.value)]).await
            }
            _ => match find_operation(&visit, query.id).await {
                Some(event) => {
                    preview.undo(&event, query.replace.map(|_| query.name).as_deref()).await
                }
                None => Impact::default(),
            },
        };
    Page::new("What would be removed", describe(&visit, &headers, &impact).await)
}

pub(crate) async fn find_operation(visit: &Visit, id: Option<u64>) -> Option<ClusterEvent> {
    let id = id?;
    let events = visit.admin.history(None, 0, crate::history::OPERATIONS_SHOWN).await.ok()?;
    events
        .into_iter()
        .find(|event| event.operation.as_ref().is_some_and(|operation| operation.id.0 == id))
}

pub(crate) async fn describe(visit: &Visit, headers: &HeaderMap, impact: &Impact) -> Html {
    let host = headers.get(header::HOST).and_then(|host| host.to_str().ok());
    let cluster = cluster_name(&visit.admin, host.unwrap_or("this address")).await;
    html! {
        div.notice.impact {
            p { strong { (cluster) } }
            @for sentence in impact.sentences() { p { (sentence) } }
        }
    }
}
