//! The login form.

use std::time::Duration;

use axum::body::to_bytes;
use axum::extract::Request;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Redirect, Response};
use maud::html;
use varve_client::Secret;
use varve_server::http::{ConsoleAccess, Credentials};

use crate::page::Page;
use crate::sessions::Sessions;

const FORM_BYTES_MAX: usize = 64 << 10;
/// A failure is reported after this time, as on the listeners. That slows down guessing.
const FAILURE_DELAY: Duration = Duration::from_millis(100);

/// `next` is the page after the login.
pub(crate) fn form(access: &ConsoleAccess, next: &str, failure: Option<&str>) -> Response {
    let methods = access.methods();
    let body = html! {
        section.card.login {
            h1 { "Log in" }
            @if let Some(reason) = failure { p.problem role="alert" { "The login has failed: " (reason) "." } }
            @if methods.password {
                form method="post" action="/ui/login" {
                    input type="hidden" name="next" value=(next);
                    label { "User" input name="user" autocomplete="username" required autofocus; }
                    label { "Password" input name="password" type="password" autocomplete="current-password" required; }
                    button.primary { "Log in" }
                }
            }
            @if methods.token {
                form method="post" action="/ui/login" {
                    input type="hidden" name="next" value=(next);
                    label { "OAuth token" input name="token" type="password" autocomplete="off" required; }
                    button.primary { "Log in with the token" }
                }
            }
            @if !methods.password && !methods.token {
                p.problem { "This console needs a login, but the broker accepts no password and no token from this browser." }
                p.muted {
                    "If clients log in with certificates, set " code { "http.tls.client_ca" } " and give the browser one. "
                    "If the cluster has no logins, " code { "http.console = \"read-only\"" } " or " code { "\"on\"" }
                    " opens the console to everyone who reaches this port."
                }
            }
        }
    };
    Page::new("Log in", body).status(StatusCode::UNAUTHORIZED).render(access, None)
}

pub(crate) async fn submit(
    sessions: &Sessions,
    access: &ConsoleAccess,
    request: Request,
) -> Response {
    let body = to_bytes(request.into_body(), FORM_BYTES_MAX).await.unwrap_or_default();
    let field = |name| {
        form_urlencoded::parse(&body)
            .find(|(key, _)| key == name)
            .map(|(_, value)| value.into_owned())
    };
    let credentials = match field("token") {
        Some(token) => Credentials::Token(Secret::new(token.trim())),
        None => Credentials::Password {
            user: field("user").unwrap_or_default(),
            password: Secret::new(field("password").unwrap_or_default()),
        },
    };
    let is_own =
        |path: &String| path.starts_with("/ui") && path.bytes().all(|byte| byte.is_ascii_graphic());
    let next = field("next").filter(is_own).unwrap_or_else(|| "/ui".to_owned());
    match access.log_in(credentials).await {
        Ok(user) => ([(header::SET_COOKIE, sessions.open(access, user))], Redirect::to(&next))
            .into_response(),
        Err(reason) => {
            tokio::time::sleep(FAILURE_DELAY).await;
            form(access, &next, Some(&reason))
        }
    }
}

pub(crate) fn log_out(
    sessions: &Sessions,
    access: &ConsoleAccess,
    headers: &HeaderMap,
) -> Response {
    ([(header::SET_COOKIE, sessions.close(access, headers))], Redirect::to("/ui")).into_response()
}
