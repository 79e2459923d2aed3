//! Ends the processes that keep the driver from observing or starting a server.
//!
//! An observation does this, because no other action runs while the copy's role is unknown.

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tierce_driver_api::{Result, ensure};

use crate::server::{LocalServer, read_process_field, read_process_title};
use crate::session::Session;

/// Reads no shared catalog, because that would need room in the lock table. The replay holds only
/// exclusive locks, and a reader none of those. The table has room for the limit in each session.
const LARGEST_LOCK_HOLDER: &str = "select pid from pg_lock_status()
    where pg_is_in_recovery() and pid is not null and mode <> 'AccessExclusiveLock' group by pid
    having count(*) > current_setting('max_locks_per_transaction')::bigint
        * current_setting('max_connections')::int / 2
    order by count(*) desc limit 1";

/// A backend that only computes survives its killed postmaster, and its shared memory then blocks
/// each start. Only a crash leaves the lock file behind. Returns the processes that it has killed.
pub(crate) async fn kill_orphans(server: &LocalServer) -> Result<Vec<i32>> {
    let Some(lock) = server.lock_file().filter(|lock| lock.pid > 0) else { return Ok(Vec::new()) };
    let pids = server.helper.server_pids(&server.directory).await?;
    if pids.contains(&lock.pid) {
        return Ok(Vec::new());
    }
    // A new postmaster has no such title.
    let is_orphan = |pid: &i32| {
        read_process_title(*pid).is_some_and(|title| title.starts_with("postgres: "))
            && read_process_field(*pid, "PPid:").is_some_and(|parent| !pids.contains(&parent))
    };
    let mut orphans: Vec<_> = pids.iter().copied().filter(is_orphan).collect();
    orphans.retain(|pid| kill(Pid::from_raw(*pid), Signal::SIGKILL).is_ok()); // it may have exited
    Ok(orphans)
}

/// Ends a reader that holds a large part of a standby's lock table, and returns its pid. The
/// copy could otherwise neither report its position nor take over. Fails without such a reader.
pub(crate) async fn end_lock_holder(server: &LocalServer, session: &Session) -> Result<i32> {
    let pid = session.value(LARGEST_LOCK_HOLDER).await?;
    let is_backend = server.helper.server_pids(&server.directory).await?.contains(&pid);
    ensure!(is_backend, "process {pid} is not part of the server");
    // `pg_terminate_backend` would read the shared catalog of roles.
    kill(Pid::from_raw(pid), Signal::SIGTERM)?;
    Ok(pid)
}
