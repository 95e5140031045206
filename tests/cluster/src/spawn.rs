//! The only place of this crate that starts tasks.

use std::future::Future;

#[expect(clippy::disallowed_methods, reason = "tasks start here")]
pub(crate) fn spawn(future: impl Future<Output = ()> + Send + 'static) {
    tokio::spawn(future);
}
