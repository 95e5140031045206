//! Reports the state of a broker to systemd (sd_notify(3)). Without systemd, it does nothing.

use sd_notify::NotifyState;

/// Reports that the broker serves, and then that it is alive, while `is_alive` says so. Never returns.
pub(crate) async fn notify(is_alive: impl Fn() -> bool) {
    send(NotifyState::Ready);
    let Some(timeout) = sd_notify::watchdog_enabled() else { return std::future::pending().await };
    loop {
        if is_alive() {
            send(NotifyState::Watchdog);
        }
        tokio::time::sleep(timeout / 4).await;
    }
}

fn send(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[state]) {
        tracing::warn!(%error, "failed to notify systemd");
    }
}
