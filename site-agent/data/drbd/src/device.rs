//! Reads and writes the block devices. Calls may block, except for the state and the probe.

use std::fs::{self, File};
use std::io::{ErrorKind, Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use nix::libc::{O_DIRECT, O_DSYNC};
use nix::sys::statvfs::statvfs;
use tierce_drbd_rules::{ResourceState, STAMP_BYTES, Stamp};
use tierce_driver_api::{Context as _, Result, ensure};

/// A larger disk is probably meant for data, and some file systems begin with a blank block.
const MAX_STAMP_DISK_BYTES: u64 = 64 << 20;
/// A saved disk leaves this much of its file system free for the agent's journal.
const FREE_SPACE_RESERVE_BYTES: u64 = 64 << 20;
const COPY_CHUNK_BYTES: usize = 1 << 20;

#[repr(align(4096))]
struct AlignedBlock([u8; STAMP_BYTES]);

/// Reads a block of each backing disk, one round at a time. A write through DRBD would also wait
/// for the peer. DRBD itself handles a disk that returns errors.
#[derive(Default)]
pub(crate) struct DiskProbe(Option<(Instant, JoinHandle<()>)>);

impl DiskProbe {
    /// Returns the time for which the current round has hung, and starts one if none runs.
    pub(crate) fn stall_time(&mut self, disks: Vec<String>) -> Duration {
        if let Some((start, _)) = self.0.as_ref().filter(|(_, round)| !round.is_finished()) {
            return start.elapsed();
        }
        let read_all = move || {
            for disk in disks {
                let file = File::options().read(true).custom_flags(O_DIRECT).open(disk);
                let _ = file.and_then(|mut file| file.read(&mut AlignedBlock([0; STAMP_BYTES]).0));
            }
        };
        self.0 = std::thread::Builder::new().spawn(read_all).ok().map(|t| (Instant::now(), t));
        Duration::ZERO
    }
}

/// Names the devices that are stacked on a volume, as by LVM or multipathd.
pub(crate) fn list_holders(minor: u32) -> Vec<String> {
    let entries = fs::read_dir(format!("/sys/block/drbd{minor}/holders")).into_iter().flatten();
    entries.flatten().map(|entry| entry.file_name().display().to_string()).collect()
}

/// Returns `None` if the kernel's module is not loaded.
pub(crate) fn read_proc_drbd() -> Result<Option<String>> {
    match fs::read_to_string("/proc/drbd") {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        text => Ok(Some(text.context("/proc/drbd")?)),
    }
}

/// Returns `None` if the resource is down.
pub(crate) fn read_state(minors: &[u32]) -> Result<Option<ResourceState>> {
    Ok(ResourceState::parse(&read_proc_drbd()?.unwrap_or_default(), minors)?)
}

/// Returns `None` for a blank disk. DRBD's writes bypass the page cache of its backing device, so
/// only a direct read sees them (B6).
pub(crate) fn read_stamp(disk: &str) -> Result<Option<Stamp>> {
    let context = || format!("the stamp's disk {disk}");
    let file = File::options().read(true).custom_flags(O_DIRECT).open(disk);
    let (mut file, mut block) = (file.with_context(context)?, AlignedBlock([0; STAMP_BYTES]));
    ensure!(
        file.seek(SeekFrom::End(0))? <= MAX_STAMP_DISK_BYTES,
        "{disk} is too large for the stamp; add a blank disk of 4 MiB as the last volume"
    );
    file.read_exact_at(&mut block.0, 0).with_context(context)?;
    Stamp::decode(&block.0).with_context(|| {
        format!("{disk} cannot take the stamp; add a blank disk of 4 MiB as the last volume")
    })
}

/// Returns when each connected disk has the stamp. Waits while DRBD is frozen.
pub(crate) fn write_stamp(minor: u32, stamp: &Stamp) -> Result<()> {
    let (path, block) = (format!("/dev/drbd{minor}"), AlignedBlock(stamp.encode()));
    let file = File::options().write(true).custom_flags(O_DIRECT | O_DSYNC).open(&path);
    file.and_then(|file| file.write_all_at(&block.0, 0)).context(path)
}

/// Returns the bytes by which the file system of `directory` is too small for images of `disks`.
pub(crate) fn missing_space(disks: &[String], directory: &Path) -> Result<u64> {
    let mut needed = FREE_SPACE_RESERVE_BYTES;
    for disk in disks {
        needed +=
            File::open(disk).and_then(|mut d| d.seek(SeekFrom::End(0))).context(disk.clone())?;
    }
    let space = statvfs(directory)?;
    Ok(needed.saturating_sub(space.blocks_available() * space.fragment_size()))
}

/// Copies each disk to a sparse, durable file in the new folder `target`. Removes the folder if
/// that fails.
pub(crate) fn save_images(disks: &[String], target: &Path) -> Result<()> {
    fs::DirBuilder::new().mode(0o700).create(target)?;
    let save = |(index, disk): (usize, &String)| {
        copy_sparsely(disk.as_ref(), &target.join(format!("volume-{index}.img")))
    };
    let saved = disks.iter().enumerate().try_for_each(save);
    let synced =
        saved.and_then(|()| target.ancestors().take(2).try_for_each(tierce_sys::fs::sync_dir));
    synced.inspect_err(|_| drop(fs::remove_dir_all(target))).context("cannot save the disk")
}

fn copy_sparsely(source: &Path, target: &Path) -> std::io::Result<()> {
    let (mut source, target) = (File::open(source)?, File::create_new(target)?);
    let (mut chunk, zeros, mut offset) = (vec![0; COPY_CHUNK_BYTES], vec![0; COPY_CHUNK_BYTES], 0);
    while let length @ 1.. = source.read(&mut chunk)? {
        if chunk[..length] != zeros[..length] {
            target.write_all_at(&chunk[..length], offset)?;
        }
        offset += length as u64;
    }
    target.set_len(offset)?;
    target.sync_all()
}
