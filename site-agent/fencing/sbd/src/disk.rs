//! Reads and writes whole sectors with direct I/O, bypassing this machine's caches.

use std::fmt::Display;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, FileTypeExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use thiserror::Error;

use crate::core::format::{DiskFault, DiskImage, SBD_AREA_SECTORS, SectorWrite};

/// The supported sector sizes in bytes, in the order in which `open_direct` tries them.
const SECTOR_SIZES: [usize; 2] = [512, MAX_SECTOR_BYTES];
const MAX_SECTOR_BYTES: usize = 4096;

#[derive(Debug, Error)]
#[error("{}: {reason}", path.display())]
pub struct DiskError {
    pub path: PathBuf,
    /// Text for the operator, which may include the next step.
    pub reason: String,
}

/// A shared disk. It is opened on first use and reopened after an error, because the device may
/// disappear and come back. Reads and writes do not allocate, but may block for minutes.
#[derive(Debug)]
pub struct Disk {
    path: PathBuf,
    device: Option<OpenDevice>,
    buffer: Vec<u8>,
}

#[derive(Debug)]
struct OpenDevice {
    file: File,
    sector_size: usize,
}

impl Disk {
    /// `path` names a block device, or a file on a file system with direct I/O.
    pub fn new(path: &Path) -> Self {
        Self {
            path: path.to_owned(),
            device: None,
            buffer: vec![0; (SBD_AREA_SECTORS + 1) * MAX_SECTOR_BYTES],
        }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The next read or write opens the device again.
    pub fn close(&mut self) {
        self.device = None;
    }

    pub fn error_with_path(&self, reason: impl Display) -> DiskError {
        DiskError { path: self.path.clone(), reason: reason.to_string() }
    }

    /// Calls `transfer` with an aligned buffer of `sector_count` sectors. Returns that buffer and
    /// the sector size. An error closes the device.
    fn run_transfer(
        &mut self,
        sector_count: usize,
        transfer: impl FnOnce(&File, &mut [u8], usize) -> io::Result<()>,
    ) -> Result<(&[u8], usize), DiskFault> {
        let fault = |e: io::Error| DiskFault::Io(e.raw_os_error().unwrap_or(libc::ENOSPC));
        let start = self.buffer.as_ptr().addr().wrapping_neg() % MAX_SECTOR_BYTES;
        let buffer = &mut self.buffer[start..];
        let OpenDevice { file, sector_size } = match self.device.take() {
            Some(device) => device,
            None => open_direct(&self.path, buffer).map_err(fault)?,
        };
        let buffer = &mut buffer[..sector_count * sector_size];
        transfer(&file, buffer, sector_size).map_err(fault)?;
        self.device = Some(OpenDevice { file, sector_size });
        Ok((buffer, sector_size))
    }

    /// Returns the first sectors without parsing them, and the sector size in bytes.
    pub(crate) fn read_raw(&mut self, sector_count: usize) -> Result<(&[u8], usize), DiskFault> {
        self.run_transfer(sector_count, |file, buffer, _| file.read_exact_at(buffer, 0))
    }

    /// Reads from the start of the disk. `sector_count` must not exceed `SBD_AREA_SECTORS`.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error, or if the disk has foreign data or no usable SBD header.
    pub fn read_image(&mut self, sector_count: usize) -> Result<DiskImage<'_>, DiskFault> {
        let (bytes, sector_size) = self.read_raw(sector_count)?;
        DiskImage::parse(bytes, sector_size)
    }

    /// Returns only once the sector is on stable storage (`O_DSYNC`).
    ///
    /// # Errors
    ///
    /// Returns `DiskFault::Io` if the disk cannot be opened or written.
    pub fn write_sector(&mut self, write: &SectorWrite) -> Result<(), DiskFault> {
        let result = self.run_transfer(1, |file, buffer, sector_size| {
            buffer.fill(0);
            buffer[..write.data.len()].copy_from_slice(&write.data);
            file.write_all_at(buffer, (write.sector_index * sector_size) as u64)
        });
        result.map(drop)
    }

    /// Fills header, slots and mailboxes with zeros.
    pub(crate) fn erase_sbd_area(&mut self) -> Result<(), DiskFault> {
        let result = self.run_transfer(SBD_AREA_SECTORS, |file, buffer, _| {
            buffer.fill(0);
            file.write_all_at(buffer, 0)
        });
        result.map(drop)
    }
}

/// Detects the sector size as the shortest direct read that the device accepts.
fn open_direct(path: &Path, buffer: &mut [u8]) -> io::Result<OpenDevice> {
    // Check the file type before opening, because opening a watchdog device would start it, and
    // opening other special files can block for ever.
    let kind = path.metadata()?.file_type();
    if !kind.is_block_device() && !kind.is_file() {
        return Err(io::Error::from_raw_os_error(libc::ENOTBLK));
    }
    let flags = libc::O_DIRECT | libc::O_DSYNC;
    let file = OpenOptions::new().read(true).write(true).custom_flags(flags).open(path)?;
    let mut last_result = Ok(());
    for sector_size in SECTOR_SIZES {
        last_result = file.read_exact_at(&mut buffer[..sector_size], 0);
        match &last_result {
            Ok(()) => return Ok(OpenDevice { file, sector_size }),
            Err(e) if e.raw_os_error() == Some(libc::EINVAL) => {}
            Err(_) => break,
        }
    }
    Err(last_result.expect_err("each size has failed"))
}
