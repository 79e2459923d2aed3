//! Administrative operations on SBD disks. None of them writes a poison pill.

use std::fs::File;
use std::hash::{BuildHasher, RandomState};
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use crate::core::format::{
    DiskFault, DiskImage, Header, MAX_SLOTS, MailboxCommand, MailboxMessage, SBD_AREA_SECTORS,
    SectorWrite, Slot, SlotName, Uuid,
};
use crate::core::sender::{PillRequest, PillSender};
use crate::core::timeouts::{RECEIVER_POLL_INTERVAL, SENDER_POLL_INTERVAL, SbdTimeouts};
use crate::disk::{Disk, DiskError};
use crate::send::UnprovenResetError;

/// Takes its randomness from `RandomState`, whose keys the standard library seeds from the kernel.
pub(crate) fn random_uuid() -> Uuid {
    let half = || u128::from(RandomState::new().hash_one(0));
    Uuid(half() << 64 | half())
}

/// Uses one thread per disk, and returns the results in the order of `paths`. A disk that exceeds
/// `timeout` yields an error, and its thread is abandoned.
pub fn run_on_each_disk<T: Send + 'static>(
    paths: &[PathBuf],
    timeout: Duration,
    work: impl Fn(&mut Disk) -> Result<T, DiskError> + Clone + Send + 'static,
) -> Vec<Result<T, DiskError>> {
    let deadline = Instant::now() + timeout;
    let start = |path: &PathBuf| {
        let ((result_tx, result_rx), mut disk, work) =
            (mpsc::channel(), Disk::new(path), work.clone());
        std::thread::spawn(move || result_tx.send(work(&mut disk)));
        (path.clone(), result_rx)
    };
    let started: Vec<_> = paths.iter().map(start).collect();
    let wait = |(path, result_rx): (PathBuf, mpsc::Receiver<_>)| {
        let result = result_rx.recv_timeout(deadline.saturating_duration_since(Instant::now()));
        result.unwrap_or_else(|_| {
            Err(DiskError { path, reason: DiskFault::Unresponsive.to_string() })
        })
    };
    started.into_iter().map(wait).collect()
}

/// The existing data in the sectors that `initialize_disk` would overwrite.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiskContent {
    /// Only zeros.
    Empty,
    /// A valid SBD header, with its allocated slots.
    Sbd(Vec<SlotStatus>),
    /// Any other data, described for messages, such as "an XFS file system".
    Other(&'static str),
}

/// Classifies the sectors that `initialize_disk` would overwrite.
///
/// # Errors
///
/// Fails if the disk is unreadable, too small, mounted on this machine, or part of another device.
pub fn probe_content(disk: &mut Disk) -> Result<DiskContent, DiskError> {
    if is_device_busy(disk.path()) {
        return Err(
            disk.error_with_path("it is mounted, or it is part of another device; see lsblk")
        );
    }
    let error = disk.error_with_path("");
    let (bytes, size) = disk.read_raw(SBD_AREA_SECTORS).map_err(|fault| {
        let too_small = "it is too small: SBD needs 511 sectors; use a disk of at least 4 MiB";
        let reason =
            if fault == DiskFault::Io(libc::ENOSPC) { too_small.into() } else { fault.to_string() };
        DiskError { reason, ..error }
    })?;
    if bytes.iter().all(|byte| *byte == 0) {
        return Ok(DiskContent::Empty);
    }
    Ok(match DiskImage::parse(bytes, size).err() {
        None => DiskContent::Sbd(list_slots(disk)?.slots),
        Some(DiskFault::UnsupportedVersion | DiskFault::SectorSizeMismatch(_)) => {
            DiskContent::Other("an SBD header that Tierce cannot use")
        }
        Some(DiskFault::ForeignData(description)) => DiskContent::Other(description),
        Some(_) => DiskContent::Other("data of an unknown kind"),
    })
}

/// Returns `true` if a file system or a mapping uses `path`, or a loop device backed by it. The
/// test is an exclusive open, which the kernel refuses for such a block device.
fn is_device_busy(path: &Path) -> bool {
    let is_busy = |path: &Path| {
        let exclusive = || File::options().read(true).custom_flags(libc::O_EXCL).open(path);
        path.metadata().is_ok_and(|metadata| metadata.file_type().is_block_device())
            && exclusive().is_err_and(|e| e.raw_os_error() == Some(libc::EBUSY))
    };
    let devices = std::fs::read_dir("/sys/block").into_iter().flatten().flatten();
    let mut devices = devices.map(|device| Path::new("/dev").join(device.file_name()));
    is_busy(path) || devices.any(|device| is_same_device(&device, path) && is_busy(&device))
}

/// Resolves symbolic links, and treats a loop device as its backing file. Returns `false` if either
/// path cannot be inspected.
pub fn is_same_device(first: &Path, second: &Path) -> bool {
    let identity = |path: &Path| {
        let metadata = path.metadata().ok()?;
        if !metadata.file_type().is_block_device() {
            return Some((metadata.dev(), Some(metadata.ino())));
        }
        let (major, minor) = (libc::major(metadata.rdev()), libc::minor(metadata.rdev()));
        let name =
            std::fs::read_to_string(format!("/sys/dev/block/{major}:{minor}/loop/backing_file"));
        let file = name.and_then(|name| std::fs::metadata(name.trim_end()));
        Some(file.map_or((metadata.rdev(), None), |file| (file.dev(), Some(file.ino()))))
    };
    identity(first).is_some_and(|first| Some(first) == identity(second))
}

/// Writes a new header and empty slots, with sbd's usual timeouts for this watchdog timeout.
///
/// # Errors
///
/// Fails on an I/O error, or if the header does not read back as written.
pub fn initialize_disk(disk: &mut Disk, watchdog: Duration) -> Result<Header, DiskError> {
    let mut write = || {
        let sector_size = disk.read_raw(1)?.1 as u32;
        let (allocate, poll) = (Duration::from_secs(2), Duration::from_secs(1));
        let (uuid, slot_count, msgwait) = (random_uuid(), MAX_SLOTS as u8, 2 * watchdog);
        let header = Header {
            uuid,
            slot_count,
            sector_size,
            watchdog_timeout: watchdog,
            allocate_timeout: allocate,
            poll_interval: poll,
            msgwait,
        };
        disk.erase_sbd_area()?;
        disk.write_sector(&SectorWrite { sector_index: 0, data: header.encode() })?;
        if disk.read_image(1)?.header == header { Ok(header) } else { Err(DiskFault::NoHeader) }
    };
    write().map_err(|fault| disk.error_with_path(fault))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlotStatus {
    pub index: usize,
    pub slot: Slot,
    /// `None` if the slot's mailbox is empty.
    pub message: Option<MailboxMessage>,
    /// The heartbeat changed during the listing, so the node's receiver is running.
    pub is_alive: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskListing {
    pub header: Header,
    /// Free slots are omitted.
    pub slots: Vec<SlotStatus>,
}

/// Lists the allocated slots. Re-reads the disk for up to about a second, to see which nodes'
/// heartbeats advance.
///
/// # Errors
///
/// Fails if the disk cannot be read or has no usable SBD header.
pub fn list_slots(disk: &mut Disk) -> Result<DiskListing, DiskError> {
    let mut read = || {
        let image = disk.read_image(SBD_AREA_SECTORS)?;
        let entry = |(index, slot): (usize, Option<Slot>)| {
            Some(SlotStatus {
                index,
                slot: slot?,
                message: image.mailbox_message(index),
                is_alive: false,
            })
        };
        Ok(DiskListing { header: image.header, slots: image.slots().filter_map(entry).collect() })
    };
    let mut watch = || -> Result<DiskListing, DiskFault> {
        let mut listing = read()?;
        for _ in 0..4 {
            if listing.slots.iter().all(|entry| entry.is_alive || entry.slot.heartbeat.is_none()) {
                break;
            }
            sleep(RECEIVER_POLL_INTERVAL + SENDER_POLL_INTERVAL);
            let later = read()?.slots;
            for entry in &mut listing.slots {
                let has_changed = |current: &SlotStatus| {
                    current.index == entry.index && current.slot != entry.slot
                };
                entry.is_alive |= later.iter().any(has_changed);
            }
        }
        Ok(listing)
    };
    watch().map_err(|fault| disk.error_with_path(fault))
}

struct Mailbox {
    slot_index: usize,
    message: Option<MailboxMessage>,
    disk_header: Header,
}

fn read_mailbox(disk: &mut Disk, node: SlotName) -> Result<Mailbox, DiskError> {
    let mut read = || -> Result<_, DiskFault> {
        let image = disk.read_image(SBD_AREA_SECTORS)?;
        let (index, _) = image.find_slot(node)?;
        Ok(Mailbox {
            slot_index: index,
            message: image.mailbox_message(index),
            disk_header: image.header,
        })
    };
    read().map_err(|fault| disk.error_with_path(fault))
}

/// Sends the message "test", and returns how long the node took to clear it.
///
/// # Errors
///
/// Fails if the disk is unusable, the node has no unique slot, its mailbox holds a pill, or it does
/// not clear the message in time.
pub fn ping_node(disk: &mut Disk, node: SlotName, from: SlotName) -> Result<Duration, DiskError> {
    let Mailbox { slot_index, message: pending, disk_header } = read_mailbox(disk, node)?;
    if let Some(pill) = pending.filter(|message| message.command.is_pill()) {
        let (command, from) = (pill.command.as_str(), pill.sender);
        return Err(disk
            .error_with_path(format!("a \"{command}\" from {from} waits; a test would erase it")));
    }
    let test = MailboxMessage {
        command: MailboxCommand::Test,
        sender: from,
        nonce: Some(random_uuid()),
        target_boot_id: None,
    };
    let started_at = Instant::now();
    disk.write_sector(&SectorWrite::for_mailbox(slot_index, Some(&test)))
        .map_err(|fault| disk.error_with_path(fault))?;
    let timeout =
        2 * disk_header.poll_interval.min(Duration::from_secs(2)) + Duration::from_secs(1);
    while started_at.elapsed() < timeout {
        if read_mailbox(disk, node)?.message.is_none() {
            return Ok(started_at.elapsed());
        }
        sleep(SENDER_POLL_INTERVAL);
    }
    Err(disk.error_with_path(format!("{node} has not answered within {} s", timeout.as_secs())))
}

/// Returns the removed message, if there was one.
///
/// # Errors
///
/// Fails if the disk is unusable, or the node has no unique slot.
pub fn clear_mailbox(disk: &mut Disk, node: SlotName) -> Result<Option<MailboxMessage>, DiskError> {
    let Mailbox { slot_index, message: pending, .. } = read_mailbox(disk, node)?;
    if pending.is_some() {
        disk.write_sector(&SectorWrite::for_mailbox(slot_index, None))
            .map_err(|fault| disk.error_with_path(fault))?;
    }
    Ok(pending)
}

/// Checks, without writing a pill, that the reset of the victim of `request` could be proved.
/// Returns the victim's timeouts.
///
/// # Errors
///
/// Fails if the disks that respond within `timeout` show no receiver whose reset could be proved.
pub fn check_fenceable(
    paths: &[PathBuf],
    request: PillRequest,
    timeout: Duration,
) -> Result<SbdTimeouts, UnprovenResetError> {
    let mut sender = PillSender::new(request, paths.len(), random_uuid());
    let copy = |disk: &mut Disk| {
        Ok(disk.read_raw(SBD_AREA_SECTORS).map(|(bytes, size)| (bytes.to_vec(), size)))
    };
    for (index, read) in run_on_each_disk(paths, timeout, copy).into_iter().enumerate() {
        let read = read.unwrap_or(Err(DiskFault::Unresponsive));
        let image =
            read.as_ref().map_err(|f| *f).and_then(|(bytes, size)| DiskImage::parse(bytes, *size));
        sender.handle_read(index, Duration::ZERO, Duration::ZERO, image);
    }
    sender.victim_timeouts().map_err(|_| UnprovenResetError::from_sender(&sender, paths))
}
