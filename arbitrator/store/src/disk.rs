//! The file operations that a store needs, each with a readable error.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use nix::errno::Errno;
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use nix::sys::statvfs::statvfs;
use nix::unistd::geteuid;

use crate::error::StoreError;
use crate::limits::MIN_FREE_BYTES;

static ZEROS: [u8; 64 * 1024] = [0; 64 * 1024];

/// Maps the out-of-space error codes to `Full`, and all others to `Io`.
pub(crate) fn io_error(operation: &'static str, file: &Path, source: io::Error) -> StoreError {
    let disk_full_codes = [libc::ENOSPC, libc::EDQUOT, libc::EFBIG];
    if source.raw_os_error().is_some_and(|code| disk_full_codes.contains(&code)) {
        return StoreError::Full { operation, file: file.to_path_buf() };
    }
    StoreError::Io { operation, file: file.to_path_buf(), source: Arc::new(source) }
}

/// Checks that there is enough free space in a store's directory, or where it will be created. Call
/// this before opening a store. On a full disk, the next write would stop the voter again, and a
/// voter that keeps restarting is worse than one that stays down.
///
/// The check makes no test write, which could take the last space from another program. It
/// therefore cannot see a user's disk quota. If the file system reports no sizes, the check passes,
/// and a lack of space shows at the next write.
///
/// # Errors
///
/// Returns `InsufficientSpace` if less than `MIN_FREE_BYTES` is available.
pub fn check_free_space(dir: &Path) -> Result<(), StoreError> {
    let nearest = dir.ancestors().map(statvfs).find(|stats| !matches!(stats, Err(Errno::ENOENT)));
    let Some(Ok(stats)) = nearest else { return Ok(()) };
    if stats.blocks() == 0 {
        return Ok(());
    }
    let mut blocks = stats.blocks_available();
    if geteuid().is_root() {
        // Root may use reserved blocks, except for those that ext4 keeps for its own metadata.
        let kept_by_ext4 = (stats.blocks() / 50).min(4096);
        blocks = blocks.max(stats.blocks_free().saturating_sub(kept_by_ext4));
    }
    let free = blocks.saturating_mul(stats.fragment_size());
    if free < MIN_FREE_BYTES {
        return Err(StoreError::InsufficientSpace { dir: dir.to_path_buf(), free_bytes: free });
    }
    Ok(())
}

pub(crate) fn damage_error(file: &Path, offset: u64, reason: impl Into<String>) -> StoreError {
    StoreError::Damaged { file: file.to_path_buf(), offset, reason: reason.into() }
}

/// Makes creations, renames and deletions in a directory durable.
pub(crate) fn sync_dir(dir: &Path) -> Result<(), StoreError> {
    tierce_sys::fs::sync_dir(dir).map_err(|e| io_error("syncing the directory", dir, e))
}

/// Makes the kernel serve the next reads from the disk.
///
/// After a failed sync, the kernel keeps the pages, marks them clean and shows them to readers,
/// although they never reached the disk. Recovery from such pages would trust records that the next
/// power cut destroys. So we first flush the dirty pages, then drop the clean ones, then read.
pub(crate) fn sync_and_drop_cache(file: &File, path: &Path) -> Result<(), StoreError> {
    file.sync_data().map_err(|e| io_error("syncing", path, e))?;
    posix_fadvise(file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED)
        .map_err(|e| io_error("dropping cached pages of", path, e.into()))
}

/// Writes zeros from `from` up to `to`, so that later writes there change no metadata.
pub(crate) fn write_zeros(file: &File, path: &Path, from: u64, to: u64) -> Result<(), StoreError> {
    let mut offset = from;
    while offset < to {
        let chunk_len = (to - offset).min(ZEROS.len() as u64) as usize;
        file.write_all_at(&ZEROS[..chunk_len], offset)
            .map_err(|e| io_error("preallocating", path, e))?;
        offset += chunk_len as u64;
    }
    Ok(())
}

/// Returns fewer bytes than `buffer` holds only at the end of the file.
pub(crate) fn read_up_to(file: &File, buffer: &mut [u8], from: u64) -> io::Result<usize> {
    let mut filled = 0;
    while filled < buffer.len() {
        match file.read_at(&mut buffer[filled..], from + filled as u64) {
            Ok(0) => break,
            Ok(n) => filled += n,
            Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
            Err(e) => return Err(e),
        }
    }
    Ok(filled)
}

/// A byte writer for the fixed layouts of headers and control files: little-endian, in order.
#[derive(Default)]
pub(crate) struct FieldWriter(pub(crate) Vec<u8>);

impl FieldWriter {
    pub(crate) fn put_bytes(mut self, bytes: &[u8]) -> FieldWriter {
        self.0.extend_from_slice(bytes);
        self
    }

    pub(crate) fn put_u32(self, value: u32) -> FieldWriter {
        self.put_bytes(&value.to_le_bytes())
    }

    pub(crate) fn put_u64(self, value: u64) -> FieldWriter {
        self.put_bytes(&value.to_le_bytes())
    }

    pub(crate) fn put_str(self, text: &str) -> FieldWriter {
        let length = text.len() as u32;
        self.put_u32(length).put_bytes(text.as_bytes())
    }
}

/// Reads the output of `FieldWriter`. Returns `None` on short input and never panics.
pub(crate) struct FieldReader<'a>(pub(crate) &'a [u8]);

impl<'a> FieldReader<'a> {
    pub(crate) fn read_bytes(&mut self, count: usize) -> Option<&'a [u8]> {
        let (head, rest) = self.0.split_at_checked(count)?;
        self.0 = rest;
        Some(head)
    }

    pub(crate) fn read_array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.read_bytes(N)?.try_into().ok()
    }

    pub(crate) fn read_u32(&mut self) -> Option<u32> {
        self.read_array().map(u32::from_le_bytes)
    }

    pub(crate) fn read_u64(&mut self) -> Option<u64> {
        self.read_array().map(u64::from_le_bytes)
    }

    pub(crate) fn read_string(&mut self) -> Option<String> {
        let length = self.read_u32()? as usize;
        String::from_utf8(self.read_bytes(length)?.to_vec()).ok()
    }

    /// Sectors are padded with zeros, so any other trailing byte is invalid.
    pub(crate) fn is_rest_zero(&self) -> bool {
        self.0.iter().all(|byte| *byte == 0)
    }
}
