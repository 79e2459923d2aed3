//! Finds what a running server lacks for new clients, and gets only at a start.
//!
//! The driver's open sessions hide each of these faults.

use std::fmt;
use std::fs;
use std::net::IpAddr;
use std::path::PathBuf;

use tierce_driver_api::{Result, bail};
use tierce_ticket::data::{CopyRole, StoreHealth, StoreObservation, WarningKind};
use tokio::net::TcpSocket;

use crate::control::LockFile;
use crate::server::LocalServer;
use crate::session::{MissingFile, Session};
use crate::tls_key;

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum AccessFault {
    /// logind's `RemoveIPC` deletes it when an ordinary user's last session ends.
    DeletedSharedMemory,
    DeletedSocket(String),
    /// PostgreSQL starts without an address that the host lacks just then.
    UnboundAddress(IpAddr),
}

impl fmt::Display for AccessFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::DeletedSharedMemory => {
                f.write_str("its shared memory was deleted, as by RemoveIPC")?;
            }
            Self::DeletedSocket(path) => write!(f, "its socket {path} is gone")?,
            Self::UnboundAddress(ip) => write!(f, "it does not listen on {ip}")?,
        }
        f.write_str("; stop the server, and Tierce starts it again")
    }
}

impl AccessFault {
    pub(crate) async fn find(server: &LocalServer, listen_addresses: &str) -> Option<Self> {
        let lock = server.lock_file()?;
        if has_lost_shared_memory(server).await {
            return Some(Self::DeletedSharedMemory);
        }
        let socket = find_missing_socket(&lock).map(Self::DeletedSocket);
        socket
            .or_else(|| find_unbound_address(listen_addresses, lock.port).map(Self::UnboundAddress))
    }

    /// A standby stays fit for a failover, which restarts it.
    pub(crate) fn annotate(&self, observation: &mut StoreObservation) {
        if *self == Self::DeletedSharedMemory && observation.role != CopyRole::Standby {
            observation.health = StoreHealth::Stuck;
            observation.problem = Some(self.to_string());
        } else {
            observation.warnings.insert(WarningKind::Promotion, self.to_string());
        }
    }
}

/// Returns true if a standby must restart before it can serve all clients, and is able to.
///
/// # Errors
///
/// Fails if the server gives no valid answer.
pub async fn needs_restart(server: &LocalServer, session: &Session) -> Result<bool> {
    let addresses: String = session.value("show listen_addresses").await?;
    match AccessFault::find(server, &addresses).await {
        None => Ok(false),
        Some(AccessFault::DeletedSharedMemory) => Ok(true),
        // This server still serves some clients, which is better than a start that fails.
        Some(_) => has_proven_configuration(server, session).await,
    }
}

/// A promotion would serve nobody, and would keep the old primary from returning.
///
/// # Errors
///
/// Fails if a library that each session must load is missing, or the server gives no valid answer.
pub async fn ensure_sessions_can_start(server: &LocalServer, session: &Session) -> Result<()> {
    let has_libraries = "exists (select from pg_settings where name = 'session_preload_libraries'
        and setting <> '' and source = 'configuration file')";
    if session.query_bool(has_libraries).await?
        && let Err(error) = Box::pin(Session::check_login(server)).await
        && let Some(cause) = error.downcast_ref::<MissingFile>()
        && !has_deleted_mapping(server).await
    {
        bail!("no client can log in: {cause}; correct session_preload_libraries, and reload");
    }
    Ok(())
}

/// A setting that awaits a restart counts as an error here, and as untested.
async fn has_proven_configuration(server: &LocalServer, session: &Session) -> Result<bool> {
    let condition = "not exists (select from pg_file_settings where error is not null)
        and not exists (select from pg_settings where pending_restart)";
    let tls_is_unchanged = "not exists (select from pg_settings, pg_stat_file(setting, true) file
        where current_setting('ssl')::bool and name like 'ssl%file' and setting <> ''
        and coalesce(file.change > pg_postmaster_start_time(), true))";
    let config_file: PathBuf = session.value("show config_file").await?;
    Ok(session.query_bool(condition).await?
        && session.query_bool(tls_is_unchanged).await.unwrap_or(false)
        && tls_key::find_problem(&config_file, &server.directory).is_none()
        && session.find_hba_error().await.is_none())
}

/// A login opens the statistics in shared memory. The postmaster's mappings come first, because
/// a login starts a process.
pub(crate) async fn has_lost_shared_memory(server: &LocalServer) -> bool {
    has_deleted_mapping(server).await
        && Box::pin(Session::check_login(server)).await.is_err_and(|e| e.is::<MissingFile>())
}

async fn has_deleted_mapping(server: &LocalServer) -> bool {
    let Some(lock) = server.lock_file() else { return false };
    let maps = tokio::fs::read_to_string(format!("/proc/{}/maps", lock.pid)).await;
    let is_deleted = |line: &str| line.ends_with(" (deleted)") && line.contains("/shm/PostgreSQL.");
    maps.is_ok_and(|maps| maps.lines().any(is_deleted))
}

fn find_missing_socket(lock: &LockFile) -> Option<String> {
    let path = format!("{}/.s.PGSQL.{}", lock.socket_dir, lock.port);
    (lock.socket_dir.starts_with('/') && matches!(fs::exists(&path), Ok(false))).then_some(path)
}

/// A socket that does not listen cannot get in the server's way, and starts no process.
fn find_unbound_address(listen_addresses: &str, port: u16) -> Option<IpAddr> {
    let is_free = |ip: &IpAddr| {
        let socket = if ip.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() };
        socket.is_ok_and(|s| s.set_reuseaddr(true).is_ok() && s.bind((*ip, port).into()).is_ok())
    };
    listen_addresses.split(',').filter_map(|host| host.trim().parse().ok()).find(is_free)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_present_address_without_a_listener_is_unbound() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        assert_eq!(find_unbound_address("*, localhost, 127.0.0.1", port), None);
        assert_eq!(find_unbound_address("127.0.0.1, 127.0.0.2", port), "127.0.0.2".parse().ok());
    }
}
