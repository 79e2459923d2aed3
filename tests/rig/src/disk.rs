//! An ext4 file system on a loop device, which can fill up, hang and lose unsynced writes.

use std::fs::{self, File};
use std::io::{Seek as _, SeekFrom, Write as _};
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, fallocate};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};
use tierce_tests::wait::{ok_if, poll_until};

use crate::error::{Result, RigError};

/// On a busy host, a killed process may take this long to close its files.
const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(10);
/// The image is sparse, so unused space costs nothing.
pub(crate) const IMAGE_SIZE_MIB: u64 = 384;
const FILLER_FILE_NAME: &str = "filler";
/// `fill` writes chunks of each size in turn until one no longer fits. The last size is 4 KiB, so
/// less than that stays free.
const FILL_CHUNK_SIZES: [usize; 3] = [1 << 20, 1 << 16, 1 << 12];

/// Enters a new mount namespace, so that later mounts vanish with this process. Must be called
/// before any other thread starts.
pub fn unshare_mounts() -> Result<()> {
    let unshare_all = || -> nix::Result<()> {
        unshare(CloneFlags::CLONE_NEWNS)?;
        let none = None::<&str>;
        mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none)?;
        // The machines' mounts are slaves of these, so unmounting a disk here propagates to them.
        mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_SHARED, none)
    };
    unshare_all().map_err(RigError::io("creating a mount namespace"))
}

/// A mounted disk; unmounted when dropped.
#[derive(Debug)]
pub struct Disk {
    image: PathBuf,
    mount_point: PathBuf,
}

impl Disk {
    /// Creates `mount_point`, and mounts an empty file system from an image file next to it.
    pub fn new(mount_point: &Path) -> Result<Self> {
        Self::with_size(mount_point, IMAGE_SIZE_MIB)
    }

    pub(crate) fn with_size(mount_point: &Path, size_mib: u64) -> Result<Self> {
        let context = || RigError::io(format!("creating a disk at {}", mount_point.display()));
        // Append the suffix instead of calling `with_extension`, which would truncate a machine
        // name that contains dots.
        let disk = Self {
            image: format!("{}.image", mount_point.display()).into(),
            mount_point: mount_point.to_owned(),
        };
        File::create(&disk.image).map_err(context())?.set_len(size_mib << 20).map_err(context())?;
        fs::create_dir_all(mount_point).map_err(context())?;
        run_requiring_success(
            Command::new("mkfs.ext4").args(["-q", "-F", "-m", "0"]).arg(&disk.image),
        )?;
        disk.mount()?;
        fs::remove_dir(mount_point.join("lost+found")).map_err(context())?;
        Ok(disk)
    }

    pub fn mount_point(&self) -> &Path {
        &self.mount_point
    }

    fn mount(&self) -> Result<()> {
        run_requiring_success(
            Command::new("mount").args(["-o", "loop"]).arg(&self.image).arg(&self.mount_point),
        )
    }

    /// Discards unsynced data. All later writes fail until `remount`.
    pub fn cut_power(&self) -> Result<()> {
        const EXT4_IOC_SHUTDOWN: libc::c_ulong = 0x8004_587d;
        const NO_LOG_FLUSH: u32 = 2;
        let context = || RigError::io(format!("shutting down {}", self.mount_point.display()));
        let root = File::open(&self.mount_point).map_err(context())?;
        let flags = NO_LOG_FLUSH;
        // SAFETY: the request reads one u32 through the pointer, and `flags` outlives the call.
        let status =
            unsafe { libc::ioctl(root.as_raw_fd(), EXT4_IOC_SHUTDOWN as _, &raw const flags) };
        if status == 0 { Ok(()) } else { Err(context()(std::io::Error::last_os_error())) }
    }

    /// Recovers from `cut_power` as a reboot would. Waits up to `UNMOUNT_TIMEOUT` for recently
    /// killed processes to close their files.
    pub fn remount(&self) -> Result<()> {
        let unmount = || {
            ok_if(umount2(&self.mount_point, MntFlags::empty()), |r| *r != Err(Errno::EBUSY)).ok()
        };
        let result = poll_until(UNMOUNT_TIMEOUT, unmount).unwrap_or(Err(Errno::EBUSY));
        result.map_err(RigError::io(format!("unmounting {}", self.mount_point.display())))?;
        self.mount()
    }

    /// Writes a filler file until no space is left.
    pub fn fill(&self) -> Result<()> {
        let context = || RigError::io(format!("filling {}", self.mount_point.display()));
        let mut filler = File::create(self.mount_point.join(FILLER_FILE_NAME)).map_err(context())?;
        // `fallocate` claims most of the space without writing to the image.
        let (chunk_len, mut len) = (FILL_CHUNK_SIZES[0].cast_signed() as i64, 0);
        while fallocate(&filler, FallocateFlags::empty(), len, chunk_len).is_ok() {
            len += chunk_len;
        }
        filler.seek(SeekFrom::End(0)).map_err(context())?;
        for chunk_size in FILL_CHUNK_SIZES {
            let zeros = vec![0; chunk_size];
            loop {
                match filler.write_all(&zeros) {
                    Ok(()) => {}
                    Err(e) if e.kind() == std::io::ErrorKind::StorageFull => break,
                    Err(e) => return Err(context()(e)),
                }
            }
        }
        Ok(())
    }

    /// Blocks all writers uninterruptibly, like a failing controller or a lost storage path.
    pub fn freeze(&self) -> Result<()> {
        const FIFREEZE: libc::c_ulong = 0xC004_5877;
        // After a signal's cleanup has unmounted the disk, this would freeze the host's own.
        let _cleanup_lock = crate::machine::lock_running_machines();
        filesystem_ioctl(&self.mount_point, FIFREEZE)
            .map_err(RigError::io(format!("freezing {}", self.mount_point.display())))
    }

    /// Does nothing if the disk is not frozen.
    pub fn thaw(&self) {
        thaw_filesystem(&self.mount_point);
    }

    /// Undoes `fill`. The removal is synced, because otherwise the next `cut_power` could bring the
    /// filler file back.
    pub fn remove_filler(&self) -> Result<()> {
        let context = || RigError::io(format!("emptying {}", self.mount_point.display()));
        match fs::remove_file(self.mount_point.join(FILLER_FILE_NAME)) {
            Err(e) if e.kind() != std::io::ErrorKind::NotFound => return Err(context()(e)),
            _ => {}
        }
        File::open(&self.mount_point).and_then(|dir| dir.sync_all()).map_err(context())
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        self.thaw();
        let _ = umount2(&self.mount_point, MntFlags::MNT_DETACH);
    }
}

fn filesystem_ioctl(mount_point: &Path, request: libc::c_ulong) -> std::io::Result<()> {
    let root = File::open(mount_point)?;
    // SAFETY: these requests take no argument that is read; the file is open through the call.
    let status = unsafe { libc::ioctl(root.as_raw_fd(), request as _, 0) };
    if status == 0 { Ok(()) } else { Err(std::io::Error::last_os_error()) }
}

/// Ignores errors, because the ioctl fails on a file system that is not frozen.
fn thaw_filesystem(mount_point: &Path) {
    const FITHAW: libc::c_ulong = 0xC004_5878;
    let _ = filesystem_ioctl(mount_point, FITHAW);
}

/// Thaws and unmounts every file system under `dir`, so that `dir` can be removed.
pub(crate) fn unmount_below(dir: &Path) {
    let mounts = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    for mount_point in mounts.lines().filter_map(|line| line.split(' ').nth(1)) {
        if Path::new(mount_point).starts_with(dir) {
            thaw_filesystem(Path::new(mount_point));
            let _ = umount2(mount_point, MntFlags::MNT_DETACH);
        }
    }
}

fn run_requiring_success(command: &mut Command) -> Result<()> {
    let context = command.get_program().display().to_string();
    crate::proc::require_success(context, command.output()).map(drop)
}
