//! The tenant commands. They use the daemon's socket if it runs, and the directory otherwise.
//!
//! In both cases the command itself prepares a new tenant, because joining waits on the network for
//! seconds and should not occupy the daemon. When root runs a command, it acts as the owner of the
//! data directory. So an unprivileged daemon can read what was added, and cannot use symlinks to
//! trick root into touching other files.

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use tierce_api::control::{ControlOp, RestartMode};
use tierce_api::query::ListTenants;
use tierce_link::{CertInfo, JoinString, Role, Tenant, join};

use crate::client;
use crate::data_dir::{
    CredentialFiles, DataDir, LockHolder, LockStatus, Quota, load_arbitrator_certificate,
};
use crate::fault_isolation::ArbitratorError;
use crate::hardening::{DirOwnerGuard, resolve_run_as_user};
use crate::listing::{TenantLoadStatus, TenantRow};
use crate::time_format;

pub(crate) enum CertificateSource {
    Invitation(Box<JoinString>),
    CredentialFiles(CredentialFiles),
}

/// Holds the lock of the data directory, or forwards changes to the daemon that holds it.
pub(crate) struct TenantAdmin {
    data_dir: DataDir,
    lock_status: LockStatus,
    _owner_guard: DirOwnerGuard,
}

impl TenantAdmin {
    /// A missing directory is an error unless `create` is set.
    pub(crate) fn open(dir: &Path, create: bool) -> Result<Self, ArbitratorError> {
        if !create && !dir.is_dir() {
            let missing = std::io::Error::from(std::io::ErrorKind::NotFound);
            return Err(ArbitratorError::io("opening", dir)(missing));
        }
        let owner = resolve_run_as_user(None)?.map(|u| (u.uid, u.gid));
        let data = DataDir::open_or_create(dir, owner)?;
        let owner_guard = DirOwnerGuard::impersonate(data.root())?;
        let lock_status = data.try_lock()?;
        Ok(Self { data_dir: data, lock_status, _owner_guard: owner_guard })
    }

    fn daemon_socket(&self) -> Result<Option<PathBuf>, ArbitratorError> {
        match &self.lock_status {
            LockStatus::Acquired(_) => Ok(None),
            LockStatus::HeldBy(LockHolder { control_socket: Some(socket), .. }) => {
                Ok(Some(socket.clone()))
            }
            LockStatus::HeldBy(holder) => Err(ArbitratorError::DataDirInUse {
                dir: self.data_dir.root().to_owned(),
                pid: holder.pid,
            }),
        }
    }

    /// Returns the message for the operator.
    pub(crate) fn add(
        &self,
        name: &str,
        source: &CertificateSource,
        quota: &Quota,
    ) -> Result<String, ArbitratorError> {
        Tenant::new(name)?;
        let daemon = self.daemon_socket()?;
        if self.data_dir.tenant_dir(name).exists() {
            return Err(ArbitratorError::TenantExists(name.to_owned()));
        }
        let staged = self.data_dir.stage_tenant(name)?;
        let prepared = match source {
            CertificateSource::CredentialFiles(files) => staged.write_credential_files(files),
            CertificateSource::Invitation(invitation) => {
                redeem_invitation(name, invitation, &staged.pki_dir())
            }
        }
        .and_then(|()| load_arbitrator_certificate(&staged.pki_dir(), name))
        .and_then(|info| reject_expired_certificate(name, info))
        .and_then(|info| staged.tenant_dir().write_quota(quota).map(|()| info));
        let info = prepared.map_err(|error| {
            // If the join succeeded, keep the staged certificate for the next attempt, because the
            // invitation cannot be redeemed again.
            if matches!(source, CertificateSource::Invitation(_))
                && load_arbitrator_certificate(&staged.pki_dir(), name).is_ok()
            {
                return error;
            }
            staged.discard();
            error.replace_removed_path(staged.path(), self.data_dir.root())
        })?;
        self.data_dir.commit_staged_tenant(&staged, name)?;
        let expires_at = time_format::format_utc(info.not_after);
        let added = format!(
            "tenant {name} added as {}; its certificate expires {expires_at}",
            info.identity
        );
        let Some(socket) = daemon else {
            return Ok(format!(
                "{added}; no daemon runs here yet; it serves the tenant when it starts"
            ));
        };
        client::call_daemon(&socket, ControlOp::TenantAdd { tenant: name.to_owned() })?;
        Ok(format!("{added}; it is served now"))
    }

    pub(crate) fn remove(&self, name: &str, purge: bool) -> Result<String, ArbitratorError> {
        Tenant::new(name)?;
        let Some(socket) = self.daemon_socket()? else {
            return Ok(format_removal_message(
                name,
                self.data_dir.remove_tenant(name, purge)?.as_deref(),
            ));
        };
        Ok(client::call_daemon(
            &socket,
            ControlOp::TenantRemove { tenant: name.to_owned(), purge },
        )?
        .text)
    }

    /// Returns the message for the operator. A running daemon reloads the quota immediately.
    pub(crate) fn update_quota(
        &self,
        name: &str,
        change: impl FnOnce(&mut Quota),
    ) -> Result<String, ArbitratorError> {
        Tenant::new(name)?;
        let daemon = self.daemon_socket()?;
        let tenant = self.data_dir.tenant_dir(name);
        if !tenant.exists() {
            return Err(ArbitratorError::TenantNotFound(name.to_owned()));
        }
        let before = tenant.read_quota()?;
        let mut quota = before;
        change(&mut quota);
        if quota == before {
            return Ok(format!("tenant {name} has these quotas already; nothing was changed"));
        }
        tenant.write_quota(&quota)?;
        let Some(socket) = daemon else { return Ok(format!("tenant {name} has new quotas")) };
        client::call_daemon(&socket, ControlOp::Reload)?;
        let restart_notice = if quota.link_quota() == before.link_quota() {
            ""
        } else {
            "; its voter restarts to apply them"
        };
        Ok(format!("tenant {name} has new quotas{restart_notice}"))
    }

    pub(crate) fn check_restart(&self) -> Result<(), ArbitratorError> {
        for name in self.data_dir.list_valid_and_invalid_tenant_names()?.0 {
            let tenant = self.data_dir.tenant_dir(&name);
            tenant.read_quota()?;
            let store = tenant.store_dir();
            tierce_store::check_format_version(&store)
                .map_err(std::io::Error::other)
                .map_err(ArbitratorError::io("reading", &store))?;
        }
        let Some(socket) = self.daemon_socket()? else { return Ok(()) };
        client::call_daemon(&socket, ControlOp::Restart { mode: RestartMode::DryRun }).map(drop)
    }

    /// Merges the files on disk with the daemon's live state, if a daemon runs.
    pub(crate) fn list(&self) -> Result<Vec<TenantRow>, ArbitratorError> {
        let running = self
            .daemon_socket()?
            .map(|socket| client::call_daemon(&socket, ListTenants {}))
            .transpose()?;
        let (names, _) = self.data_dir.list_valid_and_invalid_tenant_names()?;
        let now = SystemTime::now();
        let build_row =
            |name: &str, live| TenantRow::load(name, &self.data_dir.tenant_dir(name), live, now);
        let mut tenants: Vec<TenantRow> = names
            .iter()
            .map(|name| {
                let live = match &running {
                    None => TenantLoadStatus::NoDaemon,
                    Some(tenants) => tenants
                        .iter()
                        .find(|v| v.name == *name)
                        .map_or(TenantLoadStatus::NotLoaded, TenantLoadStatus::Loaded),
                };
                build_row(name, live)
            })
            .collect();
        // Include tenants that the daemon still serves although their directory was deleted.
        let orphaned = running.iter().flatten().filter(|v| !names.contains(&v.name));
        tenants.extend(orphaned.map(|v| build_row(&v.name, TenantLoadStatus::Loaded(v))));
        Ok(tenants)
    }
}

/// `archive_path` is `None` after a purge.
pub(crate) fn format_removal_message(name: &str, archive_path: Option<&Path>) -> String {
    match archive_path {
        Some(path) => format!("tenant {name} removed; its data is kept in {}", path.display()),
        None => format!("tenant {name} removed; all its data here is deleted"),
    }
}

/// Checked when the tenant is added, so that the operator sees the problem at once instead of in
/// the daemon's log.
fn reject_expired_certificate(name: &str, info: CertInfo) -> Result<CertInfo, ArbitratorError> {
    if info.not_after <= SystemTime::now() {
        let expired_at = time_format::format_utc(info.not_after);
        return Err(ArbitratorError::CertificateExpired { tenant: name.to_owned(), expired_at });
    }
    Ok(info)
}

/// Obtains the arbitrator's credentials and writes them to `pki`. The invited tenant and role are
/// checked first, because an invitation can be redeemed only once.
fn redeem_invitation(
    name: &str,
    invitation: &JoinString,
    pki: &Path,
) -> Result<(), ArbitratorError> {
    let identity = &invitation.identity;
    if identity.tenant.as_str() != name || identity.role != Role::Arbitrator {
        let found = identity.clone();
        return Err(ArbitratorError::WrongIdentity { tenant: name.to_owned(), found });
    }
    if load_arbitrator_certificate(pki, name).is_ok() {
        return Ok(()); // an interrupted attempt already obtained the certificate
    }
    if invitation.is_expired(SystemTime::now()) {
        return Err(ArbitratorError::InvitationExpired { identity: identity.clone() });
    }
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(ArbitratorError::io("starting a runtime for", pki))?;
    let result = runtime.block_on(join::join(invitation, pki)).map(|_| ());
    runtime.shutdown_background();
    Ok(result?)
}
