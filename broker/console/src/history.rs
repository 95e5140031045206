//! What clients have changed, and its undo.

use axum::response::Redirect;
use axum::{Extension, Form};
use maud::{Html, html};
use serde::Deserialize;
use varve_client::history::{OperationId, OperationState};
use varve_client::{ClusterEvent, DescribedOperation, Transition, Undo};
use varve_inspect::history::{describe, undo_state};
use varve_inspect::undone::{check_records, returning_topic};

use crate::content::visible;
use crate::impact::find_operation;
use crate::page::{Page, Section};
use crate::visit::Visit;
use crate::widgets::{Dialog, ago, empty, table, url};

pub(crate) const OPERATIONS_SHOWN: u32 = 200;

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct UndoForm {
    id: u64,
    /// For a deleted topic.
    name: String,
    /// A checkbox.
    replace: Option<String>,
}

pub(crate) async fn show(Extension(visit): Extension<Visit>) -> Result<Page, Page> {
    let events = visit.admin.history(None, 0, OPERATIONS_SHOWN).await?;
    let rows = html! {
        @for event in events.iter().rev() {
            tr {
                td.number { @if let Some(operation) = &event.operation { (operation.id.0) } }
                td.muted.nowrap { (ago(event.time_ms, visit.now_ms)) }
                td title=(event.address) { (visible(&event.principal, 120)) }
                td { (visible(&describe(event), 400)) }
                td.muted { @if let Some(operation) = &event.operation { (undo_state(operation)) } }
                td.number {
                    @if let Some(operation) = &event.operation
                        && operation.state == OperationState::Kept
                        && !visit.user.is_read_only()
                    { (undo_dialog(event, operation)) }
                }
            }
        }
    };
    let body = html! {
        h1 { "History" }
        section.card {
            header { h2 { "Latest changes" } code.muted { "varve history" } }
            @if events.is_empty() {
                (empty("No changes", html! { "Deletions and changes of settings appear here, and can be undone for a day." }))
            } @else {
                (table(&["#ID", "When", "Who", "What", "Undo", ""], rows))
            }
        }
    };
    Ok(Page::new("History", body).section(Section::History))
}

fn undo_dialog(event: &ClusterEvent, operation: &DescribedOperation) -> Html {
    let dialog = Dialog {
        button: "Undo",
        title: "Undo the operation",
        action: "/ui/history",
        done: "The operation was undone.",
        confirms: None,
    };
    dialog.with(html! {
        p { (visible(&describe(event), 400)) }
        input type="hidden" name="id" value=(operation.id.0);
        @if event.transition == Transition::TopicDeleted {
            label { span { "Name" } input name="name" value=(event.subject.to_string()) required; }
            label.check { input type="checkbox" name="replace"; span { "Delete the topic that has this name now" } }
        }
        div data-impact=(url("/ui/impact", &[("id", &operation.id.to_string())])) aria-live="polite" {}
    })
}

pub(crate) async fn undo(
    Extension(visit): Extension<Visit>,
    Form(form): Form<UndoForm>,
) -> Result<Redirect, Page> {
    let mut undo = Undo::of(OperationId(form.id)).replace_topic(form.replace.is_some());
    if !form.name.is_empty() {
        undo = undo.topic_name(&form.name);
    }
    let event = find_operation(&visit, Some(form.id)).await;
    visit.admin.undo(&undo).await?;
    if let Some(former_name) = event.as_ref().and_then(returning_topic) {
        let name = if form.name.is_empty() { former_name } else { &form.name };
        check_records(&visit.admin, name).await.map_err(|problem| Page::failed(None, problem))?;
    }
    Ok(Redirect::to("/ui/history"))
}
