//! Reports closed connections of clients to the groups and the share sessions that have used them.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tokio::sync::mpsc;
use varve_coordinator::groups::{ConnectionId, Disconnect};
use varve_coordinator::transactions::ConnectionOrder;
use varve_net::listener::AcceptOrder;
use varve_protocol::vocabulary::MonotonicMs;
use varve_runtime::clock;

/// The IDs that one connection remembers. Beyond this, its oldest members wait for their session timeouts.
const MEMBER_BYTES_MAX: usize = 16 << 10;
/// A client that takes longer was idle.
const SETUP_MS_MAX: i64 = 4_000;
/// The software of the clients whose heartbeats can wait for a handshake. In librdkafka, which has
/// many names, a heartbeat that waits longer than its interval aborts the handshake.
const PATIENT_SOFTWARE: [&str; 3] = ["apache-kafka-java", "kgo", "varve-client"];

#[derive(Debug)]
pub(crate) struct Connections {
    /// Has at most one entry for each connection.
    closed: mpsc::UnboundedSender<ClosedConnection>,
}

/// Lives as long as its connection or one of its requests.
#[derive(Debug)]
pub(crate) struct ClientConnection {
    pub(crate) id: ConnectionId,
    opened_at: MonotonicMs,
    /// The end of the TLS handshake.
    secured_at: MonotonicMs,
    setup_ms: OnceLock<i64>,
    /// Groups and members, oldest first. Locked for a search.
    members: Mutex<Vec<(String, String)>>,
    has_share_session: AtomicBool,
    /// Whether the client has named its software (KIP-511).
    has_software: AtomicBool,
    is_patient: AtomicBool,
    has_handshake: AtomicBool,
    closed: mpsc::UnboundedSender<ClosedConnection>,
}

#[derive(Debug)]
pub(crate) struct ClosedConnection {
    pub(crate) disconnect: Disconnect,
    /// The IDs of groups and members.
    pub(crate) members: Vec<(String, String)>,
    pub(crate) has_share_session: bool,
}

impl Connections {
    pub(crate) fn new() -> (Self, mpsc::UnboundedReceiver<ClosedConnection>) {
        let (closed, receiver) = mpsc::unbounded_channel();
        (Self { closed }, receiver)
    }

    pub(crate) fn open(&self, order: AcceptOrder) -> ClientConnection {
        let (members, has_share_session) = Default::default();
        ClientConnection {
            id: ConnectionId(order.number),
            opened_at: order.at,
            secured_at: clock::monotonic(),
            setup_ms: OnceLock::new(),
            has_software: AtomicBool::new(false),
            is_patient: AtomicBool::new(false),
            has_handshake: AtomicBool::new(false),
            members,
            has_share_session,
            closed: self.closed.clone(),
        }
    }
}

impl ClientConnection {
    pub(crate) fn order(&self) -> ConnectionOrder {
        ConnectionOrder { opened_at: self.opened_at, number: self.id.0 }
    }

    /// The client has sent a request that belongs neither to its versions nor to its login.
    pub(crate) fn note_work(&self) {
        self.setup_ms.get_or_init(|| (clock::monotonic() - self.secured_at).min(SETUP_MS_MAX));
    }

    /// The time before its first work. It includes all round trips, even through a proxy.
    fn setup_ms(&self) -> i64 {
        self.setup_ms.get().copied().unwrap_or(0)
    }

    /// The setup that a heartbeat interval must cover. If handshakes become slower than the interval,
    /// a client that is not patient can never learn a longer one. So it gets that from the start.
    pub(crate) fn covered_setup_ms(&self) -> i64 {
        let is_at_risk =
            self.has_handshake.load(Ordering::Relaxed) && !self.is_patient.load(Ordering::Relaxed);
        if is_at_risk { SETUP_MS_MAX } else { self.setup_ms() }
    }

    /// The connection uses TLS, QUIC or SASL.
    pub(crate) fn note_handshake(&self) {
        self.has_handshake.store(true, Ordering::Relaxed);
    }

    /// A member has sent a heartbeat on this connection.
    pub(crate) fn note_member(&self, group_id: &str, member_id: &str) {
        let mut members = self.members.lock();
        if members.iter().any(|(group, member)| member == member_id && group == group_id) {
            return;
        }
        members.push((group_id.to_owned(), member_id.to_owned()));
        let size = |(group, member): &(String, String)| {
            size_of::<(String, String)>() + group.len() + member.len()
        };
        while members.iter().map(size).sum::<usize>() > MEMBER_BYTES_MAX {
            members.remove(0);
        }
    }

    pub(crate) fn note_software(&self, name: &str) {
        self.is_patient.store(PATIENT_SOFTWARE.contains(&name), Ordering::Relaxed);
        self.has_software.store(true, Ordering::Relaxed);
    }

    pub(crate) fn has_software(&self) -> bool {
        self.has_software.load(Ordering::Relaxed)
    }

    pub(crate) fn note_share_session(&self) {
        self.has_share_session.store(true, Ordering::Relaxed);
    }
}

impl Drop for ClientConnection {
    fn drop(&mut self) {
        let members = std::mem::take(self.members.get_mut());
        let has_share_session = *self.has_share_session.get_mut();
        if has_share_session || !members.is_empty() {
            let disconnect = Disconnect { connection: self.id, setup_ms: self.setup_ms() };
            // The receiver ends with the broker.
            let _ = self.closed.send(ClosedConnection { disconnect, members, has_share_session });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: a member of librdkafka whose round trip rose to 600 ms never finished a login again.
    #[test]
    fn heartbeats_cover_a_slow_login_unless_the_client_is_known_to_wait() {
        for (software, has_handshake, expected_ms) in [
            ("confluent-kafka-python", true, SETUP_MS_MAX),
            ("librdkafka", false, 0),
            ("apache-kafka-java", true, 0),
        ] {
            let connection = Connections::new().0.open(AcceptOrder::default());
            connection.note_software(software);
            if has_handshake {
                connection.note_handshake();
            }
            assert_eq!(connection.covered_setup_ms(), expected_ms, "{software}");
        }
    }
}
