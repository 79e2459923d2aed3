//! Keeps writes to the data directory off the main loop, which passes the lease on (S3).

use tierce_sys::task::spawn_blocking;
use tokio::sync::Mutex;
use tokio::time::timeout;

use crate::limits::BACKGROUND_WRITE_WAIT;

/// The mutex is fair, so an older write never replaces a newer one.
static WRITE_ORDER: Mutex<()> = Mutex::const_new(());

/// Runs `write` on another thread, after all earlier writes. Returns when it has finished, or after
/// `BACKGROUND_WRITE_WAIT`. So `write` must log its own errors.
pub(crate) async fn write_in_background(write: impl FnOnce() + Send + 'static) {
    let task = tokio::spawn(async move {
        let _turn = WRITE_ORDER.lock().await;
        spawn_blocking(write).await
    });
    let _ = timeout(BACKGROUND_WRITE_WAIT, task).await;
}
