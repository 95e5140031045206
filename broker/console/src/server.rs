//! The way of a request to its page: the origin, the login, the limits and the thread.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use tokio::sync::oneshot;
use tower_service::Service;
use varve_decode::Registry;
use varve_runtime::ThreadKind;
use varve_runtime::fair_semaphore::FairSemaphore;
use varve_runtime::spawn::Thread;
use varve_server::http::{ConsoleAccess, ConsoleUser, ResponseReader};

use crate::page::Page;
use crate::sessions::Sessions;
use crate::visit::Visit;
use crate::{login, routes};

/// The pages that are prepared at once: for all users, and for one of them.
const PAGES_MAX: usize = 8;
const USER_PAGES_MAX: usize = 2;
const FORM_TIMEOUT: Duration = Duration::from_secs(10);
const PAGE_TIMEOUT: Duration = Duration::from_secs(20);

/// Only the console's own script and style apply, so markup from a record could do nothing.
const SECURITY_HEADERS: [(header::HeaderName, &str); 4] = [
    (
        header::CONTENT_SECURITY_POLICY,
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
         connect-src 'self'; form-action 'self'; frame-ancestors 'none'; base-uri 'none'",
    ),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (header::REFERRER_POLICY, "same-origin"),
    (header::CACHE_CONTROL, "no-store"),
];

struct Console {
    /// Starts with the first page. Pages must not delay the probes on the thread of the HTTP port.
    thread: OnceLock<Option<Thread>>,
    routes: Router,
    sessions: Sessions,
    registry: Option<Registry>,
    turns: FairSemaphore,
    /// Also covers the upload of a form.
    user_turns: FairSemaphore,
}

/// Handles the paths below `/ui`. Each request needs a [`ConsoleAccess`] as an extension.
pub fn pages(registry: Option<Registry>) -> Router {
    let console = Console {
        thread: OnceLock::new(),
        routes: routes::router(),
        sessions: Sessions::default(),
        registry,
        turns: FairSemaphore::new(PAGES_MAX),
        user_turns: FairSemaphore::with_owner_limit(usize::MAX, USER_PAGES_MAX),
    };
    let asset = |kind: &'static str, text: &'static str| {
        get(async move || secured(([(header::CONTENT_TYPE, kind)], text).into_response()))
    };
    Router::new()
        .route("/ui/console.css", asset("text/css; charset=utf-8", include_str!("console.css")))
        .route(
            "/ui/console.js",
            asset("text/javascript; charset=utf-8", include_str!("console.js")),
        )
        .route("/ui/logo.svg", asset("image/svg+xml", include_str!("logo.svg")))
        .fallback(on_request)
        .with_state(Arc::new(console))
}

async fn on_request(State(console): State<Arc<Console>>, request: Request) -> Response {
    let thread = console.thread.get_or_init(|| Thread::start("console", ThreadKind::Network).ok());
    let (mut sender, responded) = oneshot::channel();
    if let Some(executor) = thread.as_ref().map(Thread::executor) {
        let responding = async move {
            // A change continues if the browser goes away.
            let is_read = request.method() != Method::POST;
            tokio::select! {
                response = console.respond(request) => drop(sender.send(response)),
                () = sender.closed(), if is_read => {}
            }
        };
        executor.spawn("console page", Box::pin(responding));
    } else {
        drop(sender);
    }
    let failed =
        || (StatusCode::INTERNAL_SERVER_ERROR, "the console has failed; see the broker's log\n");
    secured(responded.await.unwrap_or_else(|_| failed().into_response()))
}

fn secured(mut response: Response) -> Response {
    for (name, value) in SECURITY_HEADERS {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

impl Console {
    async fn respond(&self, request: Request) -> Response {
        let access: ConsoleAccess =
            request.extensions().get().cloned().expect("the HTTP port adds it");
        let is_change = !matches!(*request.method(), Method::GET | Method::HEAD);
        if is_change && !is_same_origin(request.headers()) {
            let detail = "The request does not come from a page of this console.";
            return Page::problem(StatusCode::FORBIDDEN, "Request rejected", detail)
                .render(&access, None);
        }
        match (request.uri().path(), is_change) {
            ("/ui/login", true) => return login::submit(&self.sessions, &access, request).await,
            ("/ui/login", false) => return login::form(&access, "/ui", None),
            ("/ui/logout", true) => {
                return login::log_out(&self.sessions, &access, request.headers());
            }
            _ => {}
        }
        let user = match self.sessions.find(&access, request.headers()) {
            Some(user) => Ok(Some(user)),
            None => access.user().await,
        };
        let Ok(Some(user)) = user else {
            let next = request
                .uri()
                .path_and_query()
                .filter(|_| !is_change)
                .map_or("/ui", |path| path.as_str());
            return login::form(&access, next, user.err().as_deref());
        };
        let mut response = match is_change && user.is_read_only() {
            true => Page::problem(
                StatusCode::FORBIDDEN,
                "The console is read-only",
                "The broker has http.console = \"read-only\".",
            )
            .into_response(),
            false => self.route(&user, request).await.into_response(),
        };
        if let Some(page) = response.extensions_mut().remove::<Page>() {
            response = page.render(&access, Some(&user));
        }
        response.extensions_mut().insert(ResponseReader(key_of(&user)));
        response
    }

    async fn route(&self, user: &ConsoleUser, request: Request) -> Result<Response, Page> {
        let owner = user.owner();
        let _user_turn = self.user_turns.acquire(&owner).await;
        // A slow upload delays only the pages of its user.
        let (mut parts, body) = request.into_parts();
        let body = tokio::time::timeout(FORM_TIMEOUT, to_bytes(body, routes::FORM_BYTES_MAX)).await;
        let Ok(Ok(body)) = body else {
            return Err(Page::invalid("The form is larger than 2 MiB, or did not arrive in time."));
        };
        let _turn = self.turns.acquire(&owner).await;
        let is_throttled = Arc::new(AtomicBool::new(false));
        let preparing = async {
            let visit = Visit::open(user.clone(), self.registry.clone(), Arc::clone(&is_throttled));
            parts.extensions.insert(visit.await?);
            let Ok(response) =
                self.routes.clone().call(Request::from_parts(parts, Body::from(body))).await;
            Ok(response)
        };
        let detail = "The brokers did not respond in time. A change may still take effect.";
        let late =
            |_| Err(Page::problem(StatusCode::GATEWAY_TIMEOUT, "The cluster is slow", detail));
        let prepared = tokio::time::timeout(PAGE_TIMEOUT, preparing).await.unwrap_or_else(late);
        // A redirection reports a change that has succeeded.
        let has_changed =
            prepared.as_ref().is_ok_and(|response| response.status().is_redirection());
        if !has_changed && is_throttled.load(Ordering::Relaxed) {
            let detail = "You have read or written more than your quota allows. Wait until your \
                          rate is below it again, or ask an administrator to raise it.";
            return Err(Page::problem(StatusCode::TOO_MANY_REQUESTS, "Quota exceeded", detail));
        }
        prepared
    }
}

/// Browsers set these headers, and a page cannot change them. They send the first one only over TLS
/// and to loopback addresses. This check also covers logins with a certificate, and clusters without
/// logins, where a cookie could not.
fn is_same_origin(headers: &HeaderMap) -> bool {
    let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
    match (text("sec-fetch-site"), text("origin").and_then(|origin| origin.split_once("://"))) {
        (Some(site), _) => site == "same-origin",
        (None, Some((_, authority))) => Some(authority) == text("host"),
        (None, None) => false,
    }
}

/// Limits apply to each user, and without a login to each address.
fn key_of(user: &ConsoleUser) -> String {
    user.name().map_or_else(|| user.address().to_string(), |name| format!("User:{name}"))
}
