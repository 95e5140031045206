//! The only place of this crate that starts tasks.
//!
//! | task | started by | ends when |
//! |---|---|---|
//! | connection reader, connection writer | `net::connection` | the connection closes or its last handle is dropped |
//! | opening a connection | `net::cluster` | it is open, or has failed; the lookup and the rest have `connect_timeout` each |
//! | renewing the login | `net::sasl` | the connection closes |
//! | fetching a token, on a blocking thread | `net::oidc` | the response, or a step takes 5 seconds |
//! | looking up a host name, on its own thread | `varve_dns` | the operating system has an answer, or gives up |
//! | watcher for the closed port of a QUIC broker | `net::quic` | the connection ends |
//! | producer sender | `Producer` | closed, or dropped and drained |
//! | connecting to a leader, and reporting the end of the connection | producer sender | the attempt has failed, or the connection closes |
//! | adding partitions to a transaction | producer sender | the coordinator has responded, or after `api_timeout` |
//! | abort of a dropped transaction | producer sender | the coordinator has responded, or after `api_timeout` |
//! | topic look-up for `try_enqueue` | `Producer` | its response, or after 5 seconds |
//! | consumer driver (membership, commits, positions) | `Consumer` | closed or dropped, after a best-effort leave |
//! | one fetcher for each broker | consumer driver | the driver ends, or the broker leads no assigned partition |
//! | record handlers of `Consumer::run` | `consumer::run` | the run ends |
//! | closing a blocking consumer that async code has dropped | `blocking::Consumer` | it has committed and left the group |
//! | the runtime's thread of a blocking client | `blocking::Client` | the client and all that was made from it are dropped |

use std::future::Future;
use tokio::task::JoinHandle;

/// Starts a task within a set.
pub(crate) fn spawn_in<F>(set: &mut tokio::task::JoinSet<F::Output>, future: F)
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    set.spawn(future);
}

/// Starts a task on the current runtime.
#[expect(clippy::disallowed_methods, reason = "tasks start here")]
pub(crate) fn spawn<F>(future: F) -> JoinHandle<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    tokio::spawn(future)
}

/// Runs a function that blocks on a thread of the current runtime.
#[cfg(feature = "oidc")]
#[expect(clippy::disallowed_methods, reason = "tasks start here")]
pub(crate) fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    tokio::task::spawn_blocking(work)
}
