//! The logins of browsers. They are in the memory of one broker, and end with its process.

use std::collections::VecDeque;

use axum::http::{HeaderMap, header};
use base64::Engine as _;
use parking_lot::Mutex;
use subtle::ConstantTimeEq;
use varve_runtime::clock;
use varve_server::http::{ConsoleAccess, ConsoleUser};

/// At a limit, the oldest session ends: of the same user, or of all.
const USER_SESSIONS_MAX: usize = 16;
const SESSIONS_MAX: usize = 1_024;
const LIFETIME: std::time::Duration = std::time::Duration::from_secs(8 * 3_600);

#[derive(Default)]
pub(crate) struct Sessions {
    /// Oldest first. Locked for a search.
    open: Mutex<VecDeque<Session>>,
}

struct Session {
    token: String,
    user: ConsoleUser,
    opened_at: std::time::Instant,
}

impl Sessions {
    /// Returns the value of the header `Set-Cookie`.
    pub(crate) fn open(&self, access: &ConsoleAccess, user: ConsoleUser) -> String {
        let token =
            base64::engine::general_purpose::URL_SAFE_NO_PAD.encode(rand::random::<[u8; 32]>());
        let mut open = self.open.lock();
        let own: Vec<_> =
            (0..open.len()).filter(|at| open[*at].user.name() == user.name()).collect();
        if own.len() >= USER_SESSIONS_MAX {
            open.remove(own[0]);
        } else if open.len() >= SESSIONS_MAX {
            open.pop_front();
        }
        open.push_back(Session { token: token.clone(), user, opened_at: clock::now() });
        cookie(access, &token)
    }

    pub(crate) fn find(&self, access: &ConsoleAccess, headers: &HeaderMap) -> Option<ConsoleUser> {
        let token = token(access, headers)?;
        let open = self.open.lock();
        let session =
            open.iter().find(|session| session.token.as_bytes().ct_eq(token.as_bytes()).into())?;
        let is_valid =
            clock::since(session.opened_at) < LIFETIME && session.user.is_valid_for(access);
        is_valid.then(|| session.user.clone())
    }

    /// Returns the value of the header `Set-Cookie`.
    pub(crate) fn close(&self, access: &ConsoleAccess, headers: &HeaderMap) -> String {
        let token = token(access, headers).unwrap_or_default();
        self.open.lock().retain(|session| session.token.as_bytes().ct_ne(token.as_bytes()).into());
        format!("{}; Max-Age=0", cookie(access, ""))
    }
}

/// All ports of a host share their cookies, so each broker needs its own name.
fn name(access: &ConsoleAccess) -> String {
    format!("varve_session_{}=", access.broker_id())
}

fn cookie(access: &ConsoleAccess, token: &str) -> String {
    let secure = if access.uses_tls() { "; Secure" } else { "" };
    format!("{}{token}; Path=/ui; HttpOnly; SameSite=Lax{secure}", name(access))
}

fn token<'a>(access: &ConsoleAccess, headers: &'a HeaderMap) -> Option<&'a str> {
    let cookies = headers.get(header::COOKIE)?.to_str().ok()?;
    let name = name(access);
    cookies.split(';').find_map(|cookie| cookie.trim().strip_prefix(&name))
}
