//! Traffic by user.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use super::{Counter, Exposition, Kind};

/// The users with their own series. Later ones share one.
const USERS_MAX: usize = 1_000;
const OTHER_USERS: &str = "(other)";

/// The traffic of one user's connections.
#[derive(Debug, Default)]
pub struct UserMetrics {
    pub received_bytes: Counter,
    pub sent_bytes: Counter,
    /// Requests that were above a quota.
    pub throttled_requests: Counter,
}

/// The users that have logged in since the start.
#[derive(Debug, Default)]
pub struct UserRegistry {
    /// Locked for a login, and for a copy.
    users: Mutex<BTreeMap<String, Arc<UserMetrics>>>,
}

impl UserRegistry {
    #[must_use]
    pub fn user(&self, name: &str) -> Arc<UserMetrics> {
        let mut users = self.users.lock();
        let has_room = users.len() < USERS_MAX || users.contains_key(name);
        Arc::clone(users.entry(if has_room { name } else { OTHER_USERS }.to_owned()).or_default())
    }

    pub fn write(&self, out: &mut Exposition) {
        let users = self.users.lock().clone();
        type Read = fn(&UserMetrics) -> &Counter;
        let families: [(&str, &str, Read); 3] = [
            ("varve_user_receive_bytes_total", "Bytes of requests.", |user| &user.received_bytes),
            ("varve_user_transmit_bytes_total", "Bytes of responses.", |user| &user.sent_bytes),
            ("varve_user_throttled_requests_total", "Requests above a quota.", |user| {
                &user.throttled_requests
            }),
        ];
        for (name, help, read) in families {
            out.family(name, Kind::Counter, help);
            for (user, metrics) in &users {
                out.count(name, &[("user", user)], read(metrics).value());
            }
        }
    }
}
