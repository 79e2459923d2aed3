//! systemd notifications (`sd_notify`). Without a service manager, every call is a no-op.

use std::time::Duration;

use sd_notify::NotifyState;

fn notify_systemd(states: &[NotifyState<'_>]) {
    if let Err(e) = sd_notify::notify(states) {
        tracing::debug!("the service manager was not told: {e}");
    }
}

/// Called once the daemon has tried to start every tenant, at startup and after each reload.
pub(crate) fn send_ready(status: &str) {
    notify_systemd(&[NotifyState::Ready, NotifyState::Status(status)]);
}

/// Sets the status line that `systemctl status` shows.
pub(crate) fn send_status(status: &str) {
    notify_systemd(&[NotifyState::Status(status)]);
}

/// Must be followed by `send_ready`.
pub(crate) fn send_reloading() {
    match NotifyState::monotonic_usec_now() {
        Ok(now) => notify_systemd(&[NotifyState::Reloading, now]),
        Err(e) => tracing::debug!("the service manager was not told: {e}"),
    }
}

pub(crate) fn send_stopping() {
    notify_systemd(&[
        NotifyState::Stopping,
        NotifyState::Status("stopping: flushing the journals"),
    ]);
}

pub(crate) fn extend_start_timeout(status: &str, extension: Duration) {
    let extension = u32::try_from(extension.as_micros()).unwrap_or(u32::MAX);
    notify_systemd(&[NotifyState::ExtendTimeoutUsec(extension), NotifyState::Status(status)]);
}

pub(crate) fn ping_watchdog() {
    notify_systemd(&[NotifyState::Watchdog]);
}

/// Returns `None` if the unit has no watchdog.
pub(crate) fn watchdog_timeout() -> Option<Duration> {
    sd_notify::watchdog_enabled()
}
