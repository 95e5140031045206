//! Collects the log messages of brokers and clients for a readable trace.

use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use tracing::subscriber::{DefaultGuard, NoSubscriber};
use tracing::{Dispatch, Level};

/// Receives the messages of this thread until it is dropped.
#[derive(Debug)]
pub(crate) struct Logs {
    text: Text,
    _subscribed: DefaultGuard,
    /// While only one subscriber exists, `tracing` asks the thread that first reaches a message, and
    /// caches the result for all threads. A thread without a subscriber would disable the message.
    _second: Dispatch,
}

#[derive(Clone, Debug, Default)]
struct Text(Arc<Mutex<Vec<u8>>>);

impl Logs {
    pub(crate) fn collect() -> Self {
        let text = Text::default();
        let writer = text.clone();
        let subscriber = tracing_subscriber::fmt().with_writer(move || writer.clone());
        let subscriber = subscriber.with_max_level(Level::DEBUG).without_time().with_ansi(false);
        let subscriber = subscriber.with_target(false).finish();
        let _second = Dispatch::new(NoSubscriber::new());
        Self { text, _subscribed: tracing::subscriber::set_default(subscriber), _second }
    }

    /// The messages since the last call, one in each line.
    pub(crate) fn take(&self) -> String {
        String::from_utf8_lossy(&std::mem::take(&mut *self.text.0.lock())).into_owned()
    }
}

impl io::Write for Text {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
