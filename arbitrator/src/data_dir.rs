//! The data directory: its layout, its lock, and atomic addition and removal of tenants.
//!
//! The directory is the configuration, so it must never be half changed. A tenant is prepared in
//! `tenants/.NAME.new`. One rename adds it, and one rename removes it. The daemon locks the file
//! `lock` as long as it runs, and writes the path of its control socket into that file. A command
//! that finds the lock free holds it while it works, so a daemon that starts at the same moment
//! waits.
//!
//! The directory belongs to the daemon's user. Root works in it as that user ([`DirOwnerGuard`]).

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{Read as _, Seek as _, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, lchown};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use nix::fcntl::{Flock, FlockArg};
use nix::unistd::{Gid, Uid};
use serde::{Deserialize, Serialize};
use tierce_link::pki::{CA_FILE, CERT_FILE, CRL_FILE, KEY_FILE, KEY_LIST_FILE, MemberCredentials};
use tierce_link::{CertInfo, Role, Tenant, TenantQuota, ensure_regular_file, read_bounded_file};
use tierce_store::secret;
use tierce_sys::fs::{AtomicWrite, rename_durably, sync_dir};

use crate::fault_isolation::ArbitratorError;
use crate::hardening::DirOwnerGuard;
use crate::time_format;

/// Far more than a serialized `LockHolder` needs.
const MAX_LOCK_FILE_BYTES: u64 = 64 << 10;

/// The resource limits of one tenant.
///
/// The link enforces the limits on connections, datagrams and frames. Tickets and the store follow
/// from the tenant's own decisions, which a voter cannot refuse without diverging from its peers.
/// So exceeding those quotas is only reported. But a store over twice its quota stops the tenant's
/// member, because all tenants share the disk, and a stopped voter is safe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Quota {
    pub max_connections: usize,
    /// Inbound rate, per connection.
    pub datagrams_per_second: u32,
    /// Inbound rate, summed over all of the tenant's connections.
    pub frames_per_second: u32,
    pub max_tickets: u32,
    pub store_bytes: u64,
    /// Bytes of heap memory. The tenant's member stops when it holds more.
    pub memory_bytes: usize,
}

impl Default for Quota {
    fn default() -> Self {
        // These defaults leave ample room. A cluster has at most seven voters, a site renews only a
        // few times per second however many tickets it has, and a store with its audit history
        // stays below 256 MiB.
        Self {
            max_connections: 16,
            datagrams_per_second: 500,
            frames_per_second: 2_000,
            max_tickets: 16_384,
            store_bytes: 512 << 20,
            memory_bytes: 256 << 20,
        }
    }
}

impl Quota {
    pub(crate) fn link_quota(&self) -> TenantQuota {
        TenantQuota {
            max_connections: self.max_connections,
            datagrams_per_second: self.datagrams_per_second,
            datagram_burst: (self.datagrams_per_second / 4).max(16),
            frames_per_second: self.frames_per_second,
        }
    }

    pub(crate) fn validate(&self) -> Result<(), &'static str> {
        if self.max_connections == 0
            || self.datagrams_per_second == 0
            || self.frames_per_second == 0
        {
            return Err("connections, datagrams and frames per second must be above zero");
        }
        if self.store_bytes < 1 << 20 || self.memory_bytes < 1 << 20 {
            return Err("store and memory each need a quota of 1 MiB at least");
        }
        Ok(())
    }
}

#[derive(Clone, Debug)]
pub(crate) struct DataDir {
    root: PathBuf,
}

#[derive(Clone, Debug)]
pub(crate) struct TenantDir {
    dir: PathBuf,
}

/// A tenant under construction in `tenants/.NAME.new`, which the daemon ignores.
#[derive(Debug)]
pub(crate) struct StagedTenant {
    dir: PathBuf,
}

pub(crate) enum LockStatus {
    Acquired(DataDirLock),
    HeldBy(LockHolder),
}

/// An exclusive `flock`, released on drop.
pub(crate) struct DataDirLock(Flock<File>);

/// Stored as JSON in the lock file, so that commands can find the running daemon.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LockHolder {
    pub(crate) pid: Option<u32>,
    #[serde(rename = "control")]
    pub(crate) control_socket: Option<PathBuf>,
}

impl DataDir {
    /// `owner` applies only if the root directory is newly created.
    pub(crate) fn open_or_create(
        root: &Path,
        owner: Option<(Uid, Gid)>,
    ) -> Result<Self, ArbitratorError> {
        let root = std::path::absolute(root).map_err(ArbitratorError::io("using", root))?;
        let data = Self { root };
        let is_new = !data.root.exists();
        create_private_dir(&data.root)?;
        if is_new && let Some((uid, gid)) = owner {
            lchown(&data.root, Some(uid.as_raw()), Some(gid.as_raw()))
                .map_err(ArbitratorError::io("changing the owner of", &data.root))?;
        }
        let _owner = DirOwnerGuard::impersonate(&data.root)?;
        create_private_dir(&data.tenants_dir())?;
        Ok(data)
    }

    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    fn tenants_dir(&self) -> PathBuf {
        self.root.join("tenants")
    }

    pub(crate) fn recorder_dumps_dir(&self) -> PathBuf {
        self.root.join("dumps")
    }

    pub(crate) fn tenant_dir(&self, name: &str) -> TenantDir {
        TenantDir { dir: self.tenants_dir().join(name) }
    }

    pub(crate) fn owner(&self) -> Result<(Uid, Gid), ArbitratorError> {
        let meta =
            fs::metadata(&self.root).map_err(ArbitratorError::io("inspecting", &self.root))?;
        Ok((Uid::from_raw(meta.uid()), Gid::from_raw(meta.gid())))
    }

    /// Returns the sorted tenant names, and separately the directory entries that are not valid
    /// tenant names.
    pub(crate) fn list_valid_and_invalid_tenant_names(
        &self,
    ) -> Result<(Vec<String>, Vec<String>), ArbitratorError> {
        let (mut names, mut invalid) = (Vec::new(), Vec::new());
        let dir = self.tenants_dir();
        let listing = fs::read_dir(&dir).map_err(ArbitratorError::io("listing", &dir))?;
        for entry in listing {
            let entry = entry.map_err(ArbitratorError::io("listing", &dir))?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if name.starts_with('.') {
                continue; // staged or being purged
            }
            match Tenant::new(&name) {
                Ok(_) => names.push(name),
                Err(_) => invalid.push(name),
            }
        }
        names.sort();
        Ok((names, invalid))
    }
}

pub(crate) fn create_private_dir(dir: &Path) -> Result<(), ArbitratorError> {
    // On a frozen file system, `mkdir` blocks even if the directory exists.
    if dir.is_dir() {
        return Ok(());
    }
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(dir)
        .map_err(ArbitratorError::io("creating", dir))
}

impl DataDir {
    pub(crate) fn try_lock(&self) -> Result<LockStatus, ArbitratorError> {
        let path = self.root.join("lock");
        // `O_CREAT` can block on a frozen file system, and `tenant list` must answer then.
        let mut file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(!path.exists())
            .truncate(false)
            .mode(0o600)
            .open(&path)
            .map_err(ArbitratorError::io("opening", &path))?;
        ensure_regular_file(&file).map_err(ArbitratorError::io("opening", &path))?;
        let mut text = String::new();
        (&mut file)
            .take(MAX_LOCK_FILE_BYTES)
            .read_to_string(&mut text)
            .map_err(ArbitratorError::io("reading", &path))?;
        match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
            Ok(lock) => Ok(LockStatus::Acquired(DataDirLock(lock))),
            // Only a daemon writes to the lock file. If a command holds the lock, the file is
            // empty, which yields the default `LockHolder`, or it still describes the last daemon.
            Err((_, nix::errno::Errno::EAGAIN)) => {
                Ok(LockStatus::HeldBy(serde_json::from_str(&text).unwrap_or_default()))
            }
            Err((_, e)) => Err(ArbitratorError::io("locking", &path)(e.into())),
        }
    }
}

impl DataDirLock {
    pub(crate) fn write_holder_info(&mut self, holder: &LockHolder) -> std::io::Result<()> {
        let text = serde_json::to_string(holder)?;
        self.0.set_len(0)?;
        self.0.rewind()?;
        self.0.write_all(text.as_bytes())
    }
}

impl TenantDir {
    pub(crate) fn path(&self) -> &Path {
        &self.dir
    }

    pub(crate) fn pki_dir(&self) -> PathBuf {
        self.dir.join("pki")
    }

    pub(crate) fn store_dir(&self) -> PathBuf {
        self.dir.join("store")
    }

    pub(crate) fn exists(&self) -> bool {
        self.dir.exists()
    }

    fn quota_file(&self) -> PathBuf {
        self.dir.join("quota.json")
    }

    /// Returns the defaults if the file is missing.
    pub(crate) fn read_quota(&self) -> Result<Quota, ArbitratorError> {
        let path = self.quota_file();
        let text = match read_bounded_file(&path) {
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => return Ok(Quota::default()),
            read => read.map_err(ArbitratorError::io("reading", &path))?,
        };
        let quota: Quota = serde_json::from_slice(&text).map_err(|e| {
            ArbitratorError::InvalidFile { path: path.clone(), reason: e.to_string() }
        })?;
        quota
            .validate()
            .map_err(|reason| ArbitratorError::InvalidFile { path, reason: reason.to_owned() })?;
        Ok(quota)
    }

    pub(crate) fn write_quota(&self, quota: &Quota) -> Result<(), ArbitratorError> {
        let path = self.quota_file();
        quota.validate().map_err(ArbitratorError::InvalidQuota)?;
        let file_error = |e: serde_json::Error| ArbitratorError::InvalidFile {
            path: path.clone(),
            reason: e.to_string(),
        };
        // Write only non-default values, so that the others keep following the defaults.
        let fields = |quota: &Quota| -> serde_json::Result<BTreeMap<String, serde_json::Value>> {
            serde_json::to_value(quota).and_then(serde_json::from_value)
        };
        let defaults = fields(&Quota::default()).map_err(file_error)?;
        let mut overrides = fields(quota).map_err(file_error)?;
        overrides.retain(|name, value| defaults.get(name) != Some(value));
        let text = serde_json::to_string_pretty(&overrides).map_err(file_error)?;
        AtomicWrite::durable()
            .write(&path, text.as_bytes())
            .map_err(ArbitratorError::io("writing", &path))
    }

    pub(crate) fn load_certificate(&self, tenant: &str) -> Result<CertInfo, ArbitratorError> {
        load_arbitrator_certificate(&self.pki_dir(), tenant)
    }

    pub(crate) fn store_size_bytes(&self) -> u64 {
        let files = fs::read_dir(self.store_dir()).into_iter().flatten().filter_map(Result::ok);
        files.filter_map(|f| f.metadata().ok()).map(|m| m.len()).sum()
    }
}

/// Fails unless the certificate was issued to an arbitrator of `tenant`.
pub(crate) fn load_arbitrator_certificate(
    pki: &Path,
    tenant: &str,
) -> Result<CertInfo, ArbitratorError> {
    let info = MemberCredentials::load_and_verify_issuer(pki)?.cert_info;
    if info.identity.tenant.as_str() != tenant || info.identity.role != Role::Arbitrator {
        return Err(ArbitratorError::WrongIdentity {
            tenant: tenant.to_owned(),
            found: info.identity,
        });
    }
    Ok(info)
}

/// The file names and contents of a member's certificates, key and CRL.
pub(crate) type CredentialFiles = Vec<(&'static str, Vec<u8>)>;

/// Reads the credentials in `from`, and checks the key's permissions and the certificate's issuer
/// and identity. Checking before the files are copied lets errors name the source directory.
pub(crate) fn read_credential_files(
    from: &Path,
    tenant: &str,
) -> Result<CredentialFiles, ArbitratorError> {
    Tenant::new(tenant)?;
    let mut files = Vec::new();
    for (name, is_required) in [
        (CA_FILE, true),
        (CERT_FILE, true),
        (KEY_FILE, true),
        (CRL_FILE, false),
        (KEY_LIST_FILE, false),
    ] {
        let source = from.join(name);
        match read_bounded_file(&source) {
            Ok(bytes) => files.push((name, bytes)),
            Err(e) if !is_required && e.kind() == std::io::ErrorKind::NotFound => {}
            Err(e) => return Err(ArbitratorError::io("reading", &source)(e)),
        }
    }
    let key = from.join(KEY_FILE);
    secret::check_permissions(&key).map_err(ArbitratorError::io("reading", &key))?;
    load_arbitrator_certificate(from, tenant)?;
    Ok(files)
}

impl DataDir {
    /// Reuses the directory of an interrupted attempt if it holds a certificate, because an
    /// invitation works only once.
    pub(crate) fn stage_tenant(&self, name: &str) -> Result<StagedTenant, ArbitratorError> {
        let dir = self.tenants_dir().join(format!(".{name}.new"));
        if dir.exists() && load_arbitrator_certificate(&dir.join("pki"), name).is_err() {
            fs::remove_dir_all(&dir).map_err(ArbitratorError::io("clearing", &dir))?;
        }
        create_private_dir(&dir)?;
        Ok(StagedTenant { dir })
    }

    /// Publishes the staged tenant with one atomic rename.
    pub(crate) fn commit_staged_tenant(
        &self,
        staged: &StagedTenant,
        name: &str,
    ) -> Result<(), ArbitratorError> {
        let tenant_dir = self.tenant_dir(name);
        if tenant_dir.exists() {
            return Err(ArbitratorError::TenantExists(name.to_owned()));
        }
        sync_dir(&staged.dir).map_err(ArbitratorError::io("syncing", &staged.dir))?;
        rename_durably(&staged.dir, tenant_dir.path())
            .map_err(ArbitratorError::io("installing", tenant_dir.path()))
    }

    /// Moves a tenant's data to `removed/` and returns its new path. With `purge`, deletes it
    /// together with the data of earlier removals.
    pub(crate) fn remove_tenant(
        &self,
        name: &str,
        purge: bool,
    ) -> Result<Option<PathBuf>, ArbitratorError> {
        let tenant_dir = self.tenant_dir(name);
        let mut purged = if purge { self.find_earlier_removal_dirs(name)? } else { Vec::new() };
        if !tenant_dir.exists() && purged.is_empty() {
            return Err(ArbitratorError::TenantNotFound(name.to_owned()));
        }
        if tenant_dir.exists() {
            let new_path = self.rename_for_removal(name, purge)?;
            if !purge {
                return Ok(Some(new_path));
            }
            purged.push(new_path);
        }
        for dir in purged {
            fs::remove_dir_all(&dir).map_err(ArbitratorError::io("deleting", &dir))?;
        }
        Ok(None)
    }

    /// Includes both archived data and the remains of interrupted purges.
    fn find_earlier_removal_dirs(&self, name: &str) -> Result<Vec<PathBuf>, ArbitratorError> {
        let mut leftovers = Vec::new();
        for (dir, prefix) in [
            (self.root.join("removed"), format!("{name}-")),
            (self.tenants_dir(), format!(".{name}.purged-")),
        ] {
            let listing = match fs::read_dir(&dir) {
                Err(e) if e.kind() == std::io::ErrorKind::NotFound => continue,
                listing => listing.map_err(ArbitratorError::io("listing", &dir))?,
            };
            for entry in listing {
                let entry = entry.map_err(ArbitratorError::io("listing", &dir))?;
                let found = entry.file_name();
                // Without a timestamp suffix, the entry belongs to another tenant with the same
                // prefix.
                let suffix = found.to_str().and_then(|found| found.strip_prefix(&prefix));
                if suffix.is_some_and(time_format::is_file_name_timestamp) {
                    leftovers.push(entry.path());
                }
            }
        }
        Ok(leftovers)
    }

    fn rename_for_removal(&self, name: &str, purge: bool) -> Result<PathBuf, ArbitratorError> {
        let tenant_dir = self.tenant_dir(name);
        let now = time_format::format_file_name_timestamp(SystemTime::now());
        let new_path = if purge {
            self.tenants_dir().join(format!(".{name}.purged-{now}"))
        } else {
            let removed = self.root.join("removed");
            create_private_dir(&removed)?;
            removed.join(format!("{name}-{now}"))
        };
        // Rename before deleting, so that a crash never leaves a partial tenant.
        rename_durably(tenant_dir.path(), &new_path)
            .map_err(ArbitratorError::io("removing", tenant_dir.path()))?;
        Ok(new_path)
    }
}

impl StagedTenant {
    pub(crate) fn path(&self) -> &Path {
        &self.dir
    }

    pub(crate) fn pki_dir(&self) -> PathBuf {
        self.dir.join("pki")
    }

    pub(crate) fn tenant_dir(&self) -> TenantDir {
        TenantDir { dir: self.dir.clone() }
    }

    pub(crate) fn write_credential_files(
        &self,
        files: &CredentialFiles,
    ) -> Result<(), ArbitratorError> {
        let pki = self.pki_dir();
        create_private_dir(&pki)?;
        files.iter().try_for_each(|(name, bytes)| {
            let path = pki.join(name);
            AtomicWrite::durable()
                .write(&path, bytes)
                .map_err(ArbitratorError::io("writing", &path))
        })
    }

    pub(crate) fn discard(&self) {
        // A failure is ignored, because the next `stage_tenant` clears or reuses the directory.
        let _ = fs::remove_dir_all(&self.dir);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn temp_data_dir() -> (tempfile::TempDir, DataDir) {
        let dir = tempfile::tempdir().unwrap();
        let data = DataDir::open_or_create(&dir.path().join("data"), None).unwrap();
        (dir, data)
    }

    #[test]
    fn lock_is_exclusive_and_reports_holder() {
        let (_dir, data) = temp_data_dir();
        let LockStatus::Acquired(mut lock) = data.try_lock().unwrap() else { panic!("it is free") };
        let holder = LockHolder { pid: Some(7), control_socket: Some("/x/control.sock".into()) };
        lock.write_holder_info(&holder).unwrap();
        let LockStatus::HeldBy(found) = data.try_lock().unwrap() else { panic!("it is held") };
        assert_eq!(found, holder);
        drop(lock);
        assert!(matches!(data.try_lock().unwrap(), LockStatus::Acquired(_)));
    }

    #[test]
    fn listing_skips_staged_tenants_and_reports_invalid_names() {
        let (_dir, data) = temp_data_dir();
        let staged = data.stage_tenant("acme").unwrap();
        fs::create_dir(data.tenants_dir().join("Not-A-Name")).unwrap();
        assert_eq!(
            data.list_valid_and_invalid_tenant_names().unwrap(),
            (vec![], vec!["Not-A-Name".to_owned()])
        );
        data.commit_staged_tenant(&staged, "acme").unwrap();
        assert_eq!(data.list_valid_and_invalid_tenant_names().unwrap().0, ["acme"]);
        let duplicate = data.stage_tenant("acme").unwrap();
        assert!(matches!(
            data.commit_staged_tenant(&duplicate, "acme"),
            Err(ArbitratorError::TenantExists(_))
        ));
    }

    #[test]
    fn remove_archives_tenant_and_purge_deletes_it() {
        let (_dir, data) = temp_data_dir();
        for (name, purge) in [("kept", false), ("gone", true)] {
            let staged = data.stage_tenant(name).unwrap();
            data.commit_staged_tenant(&staged, name).unwrap();
            let new_path = data.remove_tenant(name, purge).unwrap();
            assert_eq!(new_path.is_none(), purge);
            assert!(new_path.is_none_or(|a| a.is_dir()));
            assert!(matches!(
                data.remove_tenant(name, purge),
                Err(ArbitratorError::TenantNotFound(_))
            ));
        }
        assert!(data.list_valid_and_invalid_tenant_names().unwrap().0.is_empty());
    }

    #[test]
    fn purge_deletes_earlier_archives_of_same_tenant_only() {
        let (_dir, data) = temp_data_dir();
        for name in ["acme", "acme-eu"] {
            data.commit_staged_tenant(&data.stage_tenant(name).unwrap(), name).unwrap();
            data.remove_tenant(name, false).unwrap();
        }
        let leftovers = || fs::read_dir(data.root.join("removed")).unwrap().count();
        assert_eq!(leftovers(), 2);
        data.commit_staged_tenant(&data.stage_tenant("acme").unwrap(), "acme").unwrap();
        data.remove_tenant("acme", true).unwrap();
        assert_eq!(leftovers(), 1, "the other tenant's archive must remain");
        data.remove_tenant("acme-eu", true).unwrap();
        assert_eq!(leftovers(), 0, "a tenant that was removed is purged, too");
        assert!(matches!(
            data.remove_tenant("acme-eu", true),
            Err(ArbitratorError::TenantNotFound(_))
        ));
    }

    #[test]
    fn quota_file_round_trips_and_rejects_invalid_content() {
        let (_dir, data) = temp_data_dir();
        let staged = data.stage_tenant("acme").unwrap();
        data.commit_staged_tenant(&staged, "acme").unwrap();
        let tenant = data.tenant_dir("acme");
        assert_eq!(tenant.read_quota().unwrap(), Quota::default());
        let quota = Quota { max_tickets: 7, ..Quota::default() };
        tenant.write_quota(&quota).unwrap();
        assert_eq!(tenant.read_quota().unwrap(), quota);
        let written = fs::read_to_string(tenant.quota_file()).unwrap();
        assert!(written.contains("max_tickets") && !written.contains("frames"), "{written}");
        fs::write(tenant.quota_file(), r#"{"max_tickts": 9}"#).unwrap();
        assert!(tenant.read_quota().unwrap_err().to_string().contains("max_tickts"));
        let zero_quota = Quota { max_connections: 0, ..Quota::default() };
        assert!(tenant.write_quota(&zero_quota).is_err());
    }
}
