//! A page, and the frame that all pages share. An error is a page too.

use std::fmt::Display;

use axum::http::StatusCode;
use axum::response::{self, IntoResponse, Response};
use maud::{DOCTYPE, Html, html};
use varve_client::{AdminError, ErrorCode};
use varve_server::http::{ConsoleAccess, ConsoleUser};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Section {
    Overview,
    Topics,
    Groups,
    Cluster,
    Mirrors,
    History,
    Security,
}

/// Each with its path, its name, and the outline of its icon.
const SECTIONS: [(Section, &str, &str, &str); 7] = [
    (Section::Overview, "/ui", "Overview", "M2 11h4l3-7 3 12 2-5h4"),
    (Section::Topics, "/ui/topics", "Topics", "M3 5h14M3 10h14M3 15h9"),
    (
        Section::Groups,
        "/ui/groups",
        "Groups",
        "M7 9a3 3 0 1 0 0-6 3 3 0 0 0 0 6zM2 17c0-6 10-6 10 0M13 4c3 0 3 5 0 5M15 12c2 1 3 2 3 5",
    ),
    (Section::Cluster, "/ui/brokers", "Cluster", "M3 3h14v6H3zM3 11h14v6H3zM6 6h1M6 14h1"),
    (Section::Mirrors, "/ui/mirrors", "Mirrors", "M10 2v16M7 5l-5 9h5zM13 5l5 9h-5z"),
    (Section::History, "/ui/history", "History", "M3 10a7 7 0 1 0 2-5M3 2v4h4M10 6v4l3 2"),
    (Section::Security, "/ui/security", "Security", "M10 2l7 3v5c0 4-3 7-7 8-4-1-7-4-7-8V5z"),
];

/// The server adds the frame, because only it knows the user after an error.
#[derive(Clone, Debug)]
pub(crate) struct Page {
    status: StatusCode,
    title: String,
    section: Option<Section>,
    is_refreshed: bool,
    body: Html,
}

impl Page {
    pub(crate) fn new(title: impl Into<String>, body: Html) -> Self {
        Self {
            status: StatusCode::OK,
            title: title.into(),
            section: None,
            is_refreshed: false,
            body,
        }
    }

    pub(crate) fn section(self, section: Section) -> Self {
        Self { section: Some(section), ..self }
    }

    pub(crate) fn status(self, status: StatusCode) -> Self {
        Self { status, ..self }
    }

    /// The browser loads it again every few seconds.
    pub(crate) fn refreshed(self) -> Self {
        Self { is_refreshed: true, ..self }
    }

    pub(crate) fn problem(status: StatusCode, title: &str, detail: impl Display) -> Self {
        let body = html! {
            section.card.empty {
                h1 { (title) }
                p.problem role="alert" { (detail) }
                a.button href="/ui" { "Go to the overview" }
            }
        };
        Self::new(title, body).status(status)
    }

    pub(crate) fn invalid(detail: impl Display) -> Self {
        Self::problem(StatusCode::BAD_REQUEST, "That did not work", detail)
    }

    pub(crate) fn unavailable(detail: impl Display) -> Self {
        Self::problem(StatusCode::SERVICE_UNAVAILABLE, "The cluster is not available", detail)
    }

    /// The page for an error with Kafka's code.
    pub(crate) fn failed(code: Option<ErrorCode>, error: impl Display) -> Self {
        use ErrorCode::{
            ClusterAuthorizationFailed, GroupAuthorizationFailed, GroupIdNotFound,
            TopicAuthorizationFailed, UnknownTopicOrPartition,
        };
        match code {
            Some(
                TopicAuthorizationFailed | GroupAuthorizationFailed | ClusterAuthorizationFailed,
            ) => Self::problem(StatusCode::FORBIDDEN, "Access denied", error),
            Some(UnknownTopicOrPartition | GroupIdNotFound) => {
                Self::problem(StatusCode::NOT_FOUND, "Not found", error)
            }
            Some(code) if !code.is_retriable() => Self::invalid(error),
            _ => Self::unavailable(error),
        }
    }

    pub(crate) fn render(self, access: &ConsoleAccess, user: Option<&ConsoleUser>) -> Response {
        let document = html! {
            (DOCTYPE)
            html lang="en" {
                head {
                    meta charset="utf-8";
                    meta name="viewport" content="width=device-width, initial-scale=1";
                    title { (self.title) " · varve" }
                    link rel="icon" href="/ui/logo.svg";
                    link rel="stylesheet" href="/ui/console.css";
                    script src="/ui/console.js" {}
                }
                body {
                    a.skip href="#main" { "Skip to the content" }
                    header.side {
                        a.brand href="/ui" { img src="/ui/logo.svg" alt="" width="26" height="26"; "varve" }
                        nav aria-label="Sections" {
                            @for (section, path, name, icon) in SECTIONS.into_iter().filter(|_| user.is_some()) {
                                a href=(path) aria-current=[(self.section == Some(section)).then_some("page")] {
                                    svg viewBox="0 0 20 20" aria-hidden="true" { path d=(icon) {} }
                                    (name)
                                }
                            }
                        }
                        footer {
                            @if let Some(user) = user {
                                p {
                                    strong { (user.name().unwrap_or("No login")) } br;
                                    "broker " (access.broker_id()) @if user.is_read_only() { " · read-only" }
                                }
                            }
                            button type="button" data-switch-theme { "Theme" }
                            @if user.and_then(ConsoleUser::name).is_some() {
                                form method="post" action="/ui/logout" data-plain { button { "Log out" } }
                            }
                        }
                    }
                    main #main data-refresh[self.is_refreshed] { (self.body) }
                    p #toast role="status" {}
                }
            }
        };
        (self.status, response::Html(document.into_string())).into_response()
    }
}

impl IntoResponse for Page {
    fn into_response(self) -> Response {
        axum::Extension(self).into_response()
    }
}

impl From<AdminError> for Page {
    fn from(error: AdminError) -> Self {
        match error {
            AdminError::Argument { .. } => Self::invalid(error),
            _ => Self::failed(error.code(), error),
        }
    }
}
