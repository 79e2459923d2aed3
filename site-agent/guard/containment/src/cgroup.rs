//! Cgroup v2: the hierarchy, and one cgroup with its descendants.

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

use crate::no_alloc::open_at;
use crate::rule::Rule;
use crate::{Error, Registry, descendants, if_present, lacks_bpf, sockets};

/// Returns the mount point of cgroup v2. The paths in `/proc/PID/cgroup` are relative to it.
pub fn hierarchy() -> Result<PathBuf, Error> {
    if !Registry::is_available() {
        return Err(Error::NotRoot);
    }
    let path = Path::new("/proc/self/mountinfo");
    let table = fs::read(path).map_err(Error::at(path))?;
    // The table also lists mounts that a later one hides.
    mount_points(&String::from_utf8_lossy(&table))
        .find(|point| is_cgroup(point) == Ok(true) && access(*point, AccessFlags::W_OK).is_ok())
        .map(Path::to_owned)
        .ok_or(Error::NoHierarchy)
}

/// The mounts that show the root of our cgroup namespace. Others lead out of a container.
fn mount_points(table: &str) -> impl Iterator<Item = &Path> {
    table.lines().filter(|line| line.contains(" - cgroup2 ")).filter_map(|line| {
        let mut fields = line.split(' ').skip(3);
        let (root, point) = (fields.next()?, fields.next()?);
        (root == "/").then_some(Path::new(point))
    })
}

fn is_cgroup(path: &Path) -> nix::Result<bool> {
    Ok(statfs(path)?.filesystem_type() == CGROUP2_SUPER_MAGIC)
}

/// A cgroup and all cgroups below it. One that does not exist counts as empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cgroup(PathBuf);

/// An open `cgroup.procs`.
#[derive(Debug)]
pub struct Entrance(File);

impl Entrance {
    /// Moves the calling process into the cgroup. It is safe between `fork` and `exec`.
    pub fn enter(&self) -> io::Result<()> {
        (&self.0).write_all(b"0")
    }
}

impl Cgroup {
    /// The cgroup with this directory, which includes the mount point.
    pub fn at(path: impl Into<PathBuf>) -> Self {
        Self(path.into())
    }

    /// Its directory.
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Opens the cgroup for a child process. A slice takes no processes; use a scope below it.
    pub fn entrance(&self) -> io::Result<Entrance> {
        File::options().write(true).open(self.0.join("cgroup.procs")).map(Entrance)
    }

    /// Whether it has a live process.
    pub fn is_populated(&self) -> io::Result<bool> {
        is_populated(&self.0)
    }

    /// The ids of its processes.
    pub fn processes(&self) -> io::Result<Vec<i32>> {
        let list = match fs::read_to_string(self.0.join("cgroup.procs")) {
            // The parent of a threaded cgroup lists its processes.
            Err(error) if error.raw_os_error() == Some(libc::EOPNOTSUPP) => String::new(),
            list => if_present(list)?.unwrap_or_default(),
        };
        // A process outside our PID namespace has the id 0.
        let mut pids: Vec<i32> = list.lines().flat_map(str::parse).filter(|pid| *pid > 0).collect();
        for child in self.children()? {
            pids.extend(child.processes()?);
        }
        Ok(pids)
    }

    /// Sends SIGKILL to all its processes, and does not wait for their end.
    pub fn kill(&self) -> io::Result<()> {
        kill(&self.0)
    }

    /// Blocks until it has no process. Returns `false` after `timeout`.
    pub fn wait_empty(&self, timeout: Duration) -> io::Result<bool> {
        // The kernel delays its notifications by up to 10 ms, so polling is faster.
        poll_until(timeout, || Ok(!self.is_populated()?))
    }

    /// Ends the TCP connections that have sent under the egress rule, orphans included. It blocks
    /// for at most `drain` while peers acknowledge queued data. After `Ok`, none of them sends
    /// again. Without BPF, it ends only the orphans that `sock_diag` can reach.
    pub fn close_connections(&self, drain: Duration) -> Result<(), Error> {
        if lacks_bpf() {
            // A kernel that cannot destroy sockets must not block every release.
            let _ = sockets::close_orphans(&descendants::recorded(self), drain);
        }
        let rules = Rule::attached_to(self)?;
        if let Some(rule) = rules.first() {
            // This serves the peers. Safety rests on the next step, which needs no sock_diag.
            let _ = sockets::close(rule.stamps(), drain);
        }
        rules.iter().try_for_each(Rule::mute_connections)
    }

    /// Returns whether the cgroup was missing.
    pub(crate) fn create(&self) -> Result<bool, Error> {
        let was_missing = !self.0.is_dir();
        fs::create_dir_all(&self.0).map_err(Error::at(&self.0))?;
        if self.0.join("cgroup.kill").exists() {
            return Ok(was_missing);
        }
        if was_missing {
            let _ = fs::remove_dir(&self.0);
        }
        Err(Error::NoKill)
    }

    /// Removes the cgroup. It fails with `EBUSY` while it has a process.
    pub fn remove(&self) -> io::Result<()> {
        self.children()?.iter().try_for_each(Self::remove)?;
        if_present(fs::remove_dir(&self.0)).map(drop)
    }

    pub(crate) fn children(&self) -> io::Result<Vec<Self>> {
        let entries = if_present(fs::read_dir(&self.0))?.into_iter().flatten().flatten();
        let directories = entries.filter(|entry| entry.file_type().is_ok_and(|t| t.is_dir()));
        Ok(directories.map(|entry| Self(entry.path())).collect())
    }
}

/// Calls `is_done` with growing pauses. Returns `false` after `timeout`.
pub(crate) fn poll_until(
    timeout: Duration,
    mut is_done: impl FnMut() -> io::Result<bool>,
) -> io::Result<bool> {
    let began = boottime();
    while !is_done()? {
        let elapsed = boottime().saturating_sub(began);
        let Some(left) = timeout.checked_sub(elapsed) else { return Ok(false) };
        let pause = (elapsed / 4).clamp(Duration::from_millis(1), Duration::from_millis(50));
        std::thread::sleep(pause.min(left));
    }
    Ok(true)
}

/// Opens a control file. `None`: the cgroup does not exist.
fn open_control(cgroup: &Path, name: &str, flags: OFlag) -> io::Result<Option<File>> {
    // A process that does not see the hierarchy must not take each cgroup for a removed one.
    if cgroup.ancestors().find_map(|path| is_cgroup(path).ok()) != Some(true) {
        return Err(Errno::EMEDIUMTYPE.into());
    }
    if_present(open_at(AT_FDCWD, cgroup, OFlag::O_PATH).and_then(|dir| open_at(dir, name, flags)))
}

/// It does not allocate.
pub(crate) fn is_populated(cgroup: &Path) -> io::Result<bool> {
    let Some(file) = open_control(cgroup, "cgroup.events", OFlag::O_RDONLY)? else {
        return Ok(false);
    };
    let mut events = [0; 128];
    let exists = if_present(file.read_at(&mut events, 0))?.is_some();
    Ok(exists && !events.split(|byte| *byte == b'\n').any(|line| line == b"populated 0"))
}

/// It does not allocate.
pub(crate) fn kill(cgroup: &Path) -> io::Result<()> {
    let file = open_control(cgroup, "cgroup.kill", OFlag::O_WRONLY)?;
    file.map_or(Ok(()), |mut file| if_present(file.write_all(b"1")).map(drop))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_mounts_of_our_own_namespace_count() {
        let table = "37 36 0:33 / /sys/fs/cgroup/cpu rw - cgroup cgroup rw,cpu\n\
                     45 36 0:42 /.. /host rw - cgroup2 none rw\n\
                     46 36 0:42 / /sys/fs/cgroup/unified rw shared:9 - cgroup2 cgroup2 rw\n";
        assert!(mount_points(table).eq([Path::new("/sys/fs/cgroup/unified")]));
    }

    #[test]
    fn a_missing_hierarchy_is_no_empty_cgroup() {
        assert!(is_populated(Path::new("/dev/no-hierarchy/web")).is_err());
    }
}
