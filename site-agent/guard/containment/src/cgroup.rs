//! Locates the cgroup v2 hierarchy, and inspects, kills and removes cgroup subtrees.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::errno::Errno;
use nix::fcntl::{AT_FDCWD, OFlag};
use nix::sys::statfs::{CGROUP2_SUPER_MAGIC, statfs};
use nix::unistd::{AccessFlags, access};
use tierce_sys::clock::boottime;

use crate::egress_rule::EgressRule;
use crate::no_alloc::open_at;
use crate::{Error, Registry, cgroup_ids, ignore_not_found, lacks_bpf, sock_diag};

/// Returns the mount point of cgroup v2. The paths in `/proc/PID/cgroup` are relative to it.
///
/// # Errors
///
/// Fails without root, if the mount table is unreadable, or if it has no writable cgroup v2 mount.
pub fn find_cgroup_root() -> Result<PathBuf, Error> {
    if !Registry::is_available() {
        return Err(Error::NotRoot);
    }
    let path = Path::new("/proc/self/mountinfo");
    let mountinfo = fs::read(path).map_err(Error::with_path(path))?;
    // Check each mount point's file system, because `mountinfo` also lists mounts that a later
    // mount hides.
    cgroup_root_mount_points(&String::from_utf8_lossy(&mountinfo))
        .find(|point| {
            is_on_cgroup_fs(point) == Ok(true) && access(*point, AccessFlags::W_OK).is_ok()
        })
        .map(Path::to_owned)
        .ok_or(Error::NoCgroupHierarchy)
}

/// Yields the cgroup v2 mounts that show the root of this cgroup namespace. A container may also
/// have mounts of the host's hierarchy, which must not be used.
fn cgroup_root_mount_points(mountinfo: &str) -> impl Iterator<Item = &Path> {
    mountinfo.lines().filter(|line| line.contains(" - cgroup2 ")).filter_map(|line| {
        let mut fields = line.split(' ').skip(3);
        let (root, point) = (fields.next()?, fields.next()?);
        (root == "/").then_some(Path::new(point))
    })
}

fn is_on_cgroup_fs(path: &Path) -> nix::Result<bool> {
    Ok(statfs(path)?.filesystem_type() == CGROUP2_SUPER_MAGIC)
}

/// A cgroup and its descendants. A missing cgroup is treated as empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cgroup(PathBuf);

/// Opened before `fork`, so that the child can join the cgroup with a single write.
#[derive(Debug)]
pub struct CgroupProcsFile(File);

impl CgroupProcsFile {
    /// Moves the calling process into the cgroup. Safe to call between `fork` and `exec`.
    ///
    /// # Errors
    ///
    /// Fails if the kernel rejects the move, for example because the cgroup has been removed.
    pub fn add_current_process(&self) -> io::Result<()> {
        (&self.0).write_all(b"0")
    }
}

impl Cgroup {
    /// `path` must include the mount point of the hierarchy.
    pub fn new(path: impl Into<PathBuf>) -> Self {
        Self(path.into())
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Opens `cgroup.procs`, so that a child process can join this cgroup. Do not use this on a
    /// systemd slice, which must not hold processes itself; use a scope below the slice.
    ///
    /// # Errors
    ///
    /// Fails if the cgroup is missing or not writable.
    pub fn open_procs_file(&self) -> io::Result<CgroupProcsFile> {
        File::options().write(true).open(self.0.join("cgroup.procs")).map(CgroupProcsFile)
    }

    /// Returns `true` if the cgroup or a descendant has a live process.
    ///
    /// # Errors
    ///
    /// Fails if the path is not on a cgroup v2 file system, or `cgroup.events` is unreadable.
    pub fn is_populated(&self) -> io::Result<bool> {
        is_populated(&self.0)
    }

    /// Includes the processes of all descendant cgroups.
    ///
    /// # Errors
    ///
    /// Fails if an existing cgroup cannot be read.
    pub fn list_pids(&self) -> io::Result<Vec<i32>> {
        let list = match fs::read_to_string(self.0.join("cgroup.procs")) {
            // A threaded cgroup has no readable `cgroup.procs`. Its processes appear in an
            // ancestor's list.
            Err(error) if error.raw_os_error() == Some(libc::EOPNOTSUPP) => String::new(),
            list => ignore_not_found(list)?.unwrap_or_default(),
        };
        // Skip 0, which the kernel lists for a process outside this PID namespace.
        let mut pids: Vec<i32> = list.lines().flat_map(str::parse).filter(|pid| *pid > 0).collect();
        for child in self.children()? {
            pids.extend(child.list_pids()?);
        }
        Ok(pids)
    }

    /// Sends SIGKILL to every process of the subtree, without waiting for the processes to exit.
    ///
    /// # Errors
    ///
    /// Fails if the path is not on a cgroup v2 file system, or `cgroup.kill` cannot be written.
    pub fn kill(&self) -> io::Result<()> {
        kill(&self.0)
    }

    /// Blocks the thread. Returns `false` if processes remain after `timeout`.
    ///
    /// # Errors
    ///
    /// Fails if the path is not on a cgroup v2 file system, or `cgroup.events` is unreadable.
    pub fn wait_until_empty(&self, timeout: Duration) -> io::Result<bool> {
        // The kernel delays its notifications by up to 10 ms, so polling is faster.
        poll_until(timeout, || Ok(!self.is_populated()?))
    }

    /// Closes all TCP connections that have sent under the egress rule, including orphaned ones.
    ///
    /// Blocks for up to `drain_timeout` while peers acknowledge queued data. After `Ok`, none of
    /// the connections can send again. Without BPF there is no such guarantee: only connections in
    /// this network namespace that no process has open are closed.
    ///
    /// # Errors
    ///
    /// Fails if the cgroup's egress rules cannot be read or updated.
    pub fn close_connections(&self, drain_timeout: Duration) -> Result<(), Error> {
        if lacks_bpf() {
            // Errors are ignored, or a kernel that cannot destroy sockets would make every release
            // of a ticket fail.
            let _ = sock_diag::close_orphans_of_cgroups(
                &cgroup_ids::load_recorded_ids(self),
                drain_timeout,
            );
        }
        let rules = EgressRule::attached_to(self)?;
        if let Some(rule) = rules.first() {
            // Closing the connections only lets the peers notice sooner, so errors are ignored.
            // Safety depends on `mute_connections` below, which works without `sock_diag`.
            let _ =
                sock_diag::close_connections_in_map(rule.socket_generation_map(), drain_timeout);
        }
        rules.iter().try_for_each(EgressRule::mute_connections)
    }

    /// Returns whether the cgroup was missing.
    pub(crate) fn create(&self) -> Result<bool, Error> {
        let was_missing = !self.0.is_dir();
        fs::create_dir_all(&self.0).map_err(Error::with_path(&self.0))?;
        if self.0.join("cgroup.kill").exists() {
            return Ok(was_missing);
        }
        if was_missing {
            let _ = fs::remove_dir(&self.0);
        }
        Err(Error::CgroupKillUnsupported)
    }

    /// Removes the subtree, children first. A missing cgroup is not an error.
    ///
    /// # Errors
    ///
    /// Fails with `EBUSY` while a process remains.
    pub fn remove(&self) -> io::Result<()> {
        self.children()?.iter().try_for_each(Self::remove)?;
        ignore_not_found(fs::remove_dir(&self.0)).map(drop)
    }

    pub(crate) fn children(&self) -> io::Result<Vec<Self>> {
        let entries = ignore_not_found(fs::read_dir(&self.0))?.into_iter().flatten().flatten();
        let directories = entries.filter(|entry| entry.file_type().is_ok_and(|t| t.is_dir()));
        Ok(directories.map(|entry| Self(entry.path())).collect())
    }
}

/// Polls with a backoff from 1 ms to 50 ms. Returns `false` after `timeout`.
pub(crate) fn poll_until(
    timeout: Duration,
    mut is_done: impl FnMut() -> io::Result<bool>,
) -> io::Result<bool> {
    let started_at = boottime();
    while !is_done()? {
        let elapsed = boottime().saturating_sub(started_at);
        let Some(remaining) = timeout.checked_sub(elapsed) else { return Ok(false) };
        let pause = (elapsed / 4).clamp(Duration::from_millis(1), Duration::from_millis(50));
        std::thread::sleep(pause.min(remaining));
    }
    Ok(true)
}

/// Returns `None` if the cgroup does not exist.
fn open_control_file(cgroup: &Path, name: &str, flags: OFlag) -> io::Result<Option<File>> {
    // Fail if the path is not on a cgroup file system. Otherwise, with the hierarchy unmounted,
    // every cgroup would appear to be removed and therefore empty.
    if cgroup.ancestors().find_map(|path| is_on_cgroup_fs(path).ok()) != Some(true) {
        return Err(Errno::EMEDIUMTYPE.into());
    }
    ignore_not_found(
        open_at(AT_FDCWD, cgroup, OFlag::O_PATH).and_then(|dir| open_at(dir, name, flags)),
    )
}

/// Must not allocate, because the guard calls this function.
pub(crate) fn is_populated(cgroup: &Path) -> io::Result<bool> {
    let Some(file) = open_control_file(cgroup, "cgroup.events", OFlag::O_RDONLY)? else {
        return Ok(false);
    };
    let mut events = [0; 128];
    let exists = ignore_not_found(file.read_at(&mut events, 0))?.is_some();
    Ok(exists && !events.split(|byte| *byte == b'\n').any(|line| line == b"populated 0"))
}

/// Must not allocate, because the guard calls this function.
pub(crate) fn kill(cgroup: &Path) -> io::Result<()> {
    let file = open_control_file(cgroup, "cgroup.kill", OFlag::O_WRONLY)?;
    file.map_or(Ok(()), |mut file| ignore_not_found(file.write_all(b"1")).map(drop))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_points_exclude_cgroup_v1_and_other_namespaces() {
        let mountinfo = "37 36 0:33 / /sys/fs/cgroup/cpu rw - cgroup cgroup rw,cpu\n\
                     45 36 0:42 /.. /host rw - cgroup2 none rw\n\
                     46 36 0:42 / /sys/fs/cgroup/unified rw shared:9 - cgroup2 cgroup2 rw\n";
        assert!(cgroup_root_mount_points(mountinfo).eq([Path::new("/sys/fs/cgroup/unified")]));
    }

    #[test]
    fn is_populated_fails_outside_cgroup_hierarchy() {
        assert!(is_populated(Path::new("/dev/no-hierarchy/web")).is_err());
    }
}
