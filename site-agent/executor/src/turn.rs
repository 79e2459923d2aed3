//! A lock that lets one process at a time act on a resource.

use std::fs::{File, OpenOptions, Permissions};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;
use std::time::Duration;

use nix::fcntl::{Flock, FlockArg};
use tokio::time::{Instant, sleep};

/// Pause between two tries: `flock` cannot be awaited.
const AGAIN: Duration = Duration::from_millis(10);

/// Takes the lock at this path as soon as it is free. Its holder may be frozen, and a stop cannot
/// wait for that. So after `patience`, or if the file cannot be made, it returns `None` and the
/// caller continues without the lock.
pub async fn turn(path: &Path, patience: Duration) -> Option<Flock<File>> {
    let until = Instant::now() + patience;
    let mut options = OpenOptions::new();
    let options = options.write(true).create(true).truncate(false).mode(0o600);
    let mut file = options.open(path).ok()?;
    // Who can open it can hold the lock.
    let _ = file.set_permissions(Permissions::from_mode(0o600));
    loop {
        match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
            Ok(lock) => return Some(lock),
            Err(_) if Instant::now() >= until => return None,
            Err((back, _)) => file = back,
        }
        sleep(AGAIN).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn one_has_the_turn_and_the_next_waits_only_for_so_long() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("lock");
        std::fs::write(&path, b"").unwrap();
        std::fs::set_permissions(&path, Permissions::from_mode(0o644)).unwrap();
        let first = turn(&path, Duration::ZERO).await;
        let mode = first.as_ref().unwrap().metadata().unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        assert!(turn(&path, Duration::from_millis(30)).await.is_none());
        let next = tokio::spawn({
            let path = path.clone();
            async move { turn(&path, Duration::from_mins(1)).await.is_some() }
        });
        sleep(Duration::from_millis(30)).await;
        drop(first);
        assert!(next.await.unwrap());
    }
}
