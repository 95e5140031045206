//! Handles SIGTERM and SIGINT. During the start, a signal ends the process at once. Later, the
//! first signal starts an orderly shutdown, and a second one ends the process at once.

use std::process::exit;

use tokio::sync::oneshot;
use varve_runtime::spawn;

/// The exit code after a second signal.
const EXIT_INTERRUPTED: i32 = 130;

/// The signals that shut down a broker. The broker must handle them, because the first process of a
/// container ignores signals that it does not handle.
#[derive(Debug)]
pub(super) struct ShutdownSignals {
    terminate: tokio::signal::unix::Signal,
    interrupt: tokio::signal::unix::Signal,
}

/// Ends the process on a signal while the broker starts, even if the start is blocked. Nothing has
/// to be cleaned up, because every start recovers as after a crash. If the start fails, the task
/// keeps running.
#[derive(Debug)]
pub(super) struct ExitDuringStart {
    is_over: oneshot::Sender<()>,
    signals: oneshot::Receiver<ShutdownSignals>,
}

impl ShutdownSignals {
    /// Must be called on the runtime.
    pub(super) fn catch() -> std::io::Result<ExitDuringStart> {
        use tokio::signal::unix::{SignalKind, signal};
        let terminate = signal(SignalKind::terminate())?;
        let interrupt = signal(SignalKind::interrupt())?;
        // SIGHUP reloads the configuration later. During the start it would end the process, so it
        // is handled from here on. The handler stays installed after the drop.
        drop(signal(SignalKind::hangup())?);
        let mut caught = Self { terminate, interrupt };
        let (is_over, over) = oneshot::channel();
        let (hand_over, signals) = oneshot::channel();
        spawn::critical("signals", async move {
            tokio::select! {
                signal = caught.next() => {
                    tracing::info!(reason = signal, "shutting down during startup");
                    exit(0);
                }
                Ok(()) = over => drop(hand_over.send(caught)),
            }
        });
        Ok(ExitDuringStart { is_over, signals })
    }

    /// Waits for the next signal, and returns its name.
    pub(super) async fn next(&mut self) -> &'static str {
        tokio::select! {
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
        }
    }

    /// Ends the process at the second signal. `is_first_seen` means that the first one was received
    /// already. Must be called on a runtime that runs until the end of the process.
    pub(super) fn exit_on_second_signal(mut self, is_first_seen: bool) {
        spawn::critical("signals", async move {
            if !is_first_seen {
                self.next().await;
            }
            let signal = self.next().await;
            tracing::warn!(reason = signal, "received a second signal, exiting immediately");
            exit(EXIT_INTERRUPTED);
        });
    }
}

impl ExitDuringStart {
    /// Stops ending the process on signals, and returns them to the caller. Called when the broker
    /// serves.
    pub(super) async fn over(self) -> ShutdownSignals {
        // The task waits for this message, unless it is just ending the process.
        let _ = self.is_over.send(());
        match self.signals.await {
            Ok(signals) => signals,
            Err(_) => std::future::pending().await,
        }
    }
}
