//! A runtime in virtual time.

use std::future::Future;

/// Runs a test on this thread, in a new runtime with a paused clock, like
/// `#[tokio::test(start_paused = true)]`.
///
/// # Panics
/// Within another runtime.
pub fn run<F: Future>(test: F) -> F::Output {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_time().start_paused(true).build();
    runtime.expect("a runtime without IO needs nothing").block_on(test)
}
