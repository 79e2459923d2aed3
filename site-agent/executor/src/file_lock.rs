//! A lock that lets one process at a time act on a resource.

use std::fs::{File, OpenOptions, Permissions};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;
use std::time::Duration;

use nix::fcntl::{Flock, FlockArg};
use tokio::time::{Instant, sleep};

/// `flock` cannot be awaited, so the lock is polled.
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Takes an exclusive lock on `path`. Returns `None` after `timeout`, or if the file cannot be
/// opened.
///
/// The caller then continues without the lock, because the holder may be frozen and a stop cannot
/// wait for it.
pub async fn lock_with_timeout(path: &Path, timeout: Duration) -> Option<Flock<File>> {
    let deadline = Instant::now() + timeout;
    let mut options = OpenOptions::new();
    let options = options.write(true).create(true).truncate(false).mode(0o600);
    let mut file = options.open(path).ok()?;
    // Restrict an existing file too, because any user who can open it could hold the lock.
    let _ = file.set_permissions(Permissions::from_mode(0o600));
    loop {
        match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
            Ok(lock) => return Some(lock),
            Err(_) if Instant::now() >= deadline => return None,
            Err((unlocked, _)) => file = unlocked,
        }
        sleep(LOCK_POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn second_locker_waits_until_timeout_or_release() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("lock");
        std::fs::write(&path, b"").unwrap();
        std::fs::set_permissions(&path, Permissions::from_mode(0o644)).unwrap();
        let first = lock_with_timeout(&path, Duration::ZERO).await;
        let mode = first.as_ref().unwrap().metadata().unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        assert!(lock_with_timeout(&path, Duration::from_millis(30)).await.is_none());
        let next = tokio::spawn({
            let path = path.clone();
            async move { lock_with_timeout(&path, Duration::from_mins(1)).await.is_some() }
        });
        sleep(Duration::from_millis(30)).await;
        drop(first);
        assert!(next.await.unwrap());
    }
}
