//! Repairs the WAL segment in which a timeline begins.
//!
//! After a timeline switch, a standby receives that segment again from its start, into a new file.
//! If the primary is lost meanwhile, the incomplete file hides pages that the standby has already
//! replayed. PostgreSQL then panics at the promotion, and does not start again.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use anyhow::Result;
use tierce_driver_api::tools::blocking;

use crate::lsn::Lsn;
use crate::server::LocalServer;

const PAGE_BYTES: usize = 8192;

impl LocalServer {
    /// Copies missing pages below each fork from the parent timeline. No WAL receiver may run.
    ///
    /// # Errors
    ///
    /// Fails if `pg_wal` cannot be listed, or if a page cannot be copied.
    pub async fn complete_fork_segments(&self) -> Result<()> {
        let wal_dir = self.directory.join("pg_wal");
        blocking(move || {
            let segments =
                fs::read_dir(&wal_dir)?.flatten().filter(|file| file.file_name().len() == 24);
            let size = segments.filter_map(|file| Some(file.metadata().ok()?.len())).max();
            size.filter(|size| size.is_power_of_two())
                .map_or(Ok(()), |size| complete_all(&wal_dir, size))
        })
        .await
    }
}

fn complete_all(wal_dir: &Path, segment_bytes: u64) -> Result<()> {
    for entry in fs::read_dir(wal_dir)? {
        let Some((timeline, parent, fork)) = read_fork(&entry?.path()) else { continue };
        let open = |timeline| {
            let path = wal_dir.join(fork.segment_file(timeline, segment_bytes));
            File::options().read(true).write(true).open(path)
        };
        let (Ok(old), Ok(new)) = (open(parent), open(timeline)) else { continue };
        let (start, length) = (fork.0 - fork.0 % segment_bytes, fork.0 % segment_bytes);
        let missing: Vec<u64> = (0..length)
            .step_by(PAGE_BYTES)
            .filter(|&at| has_page(&new, start, at) == Some(false))
            .filter(|&at| has_page(&old, start, at) == Some(true))
            .collect();
        for &offset in &missing {
            let mut page = [0; PAGE_BYTES];
            old.read_exact_at(&mut page[..PAGE_BYTES.min((length - offset) as usize)], offset)?;
            new.write_all_at(&page, offset)?;
        }
        if !missing.is_empty() {
            new.sync_data()?;
        }
    }
    Ok(())
}

/// Returns a history file's timeline, its parent, and the position of the fork.
fn read_fork(path: &Path) -> Option<(u32, u32, Lsn)> {
    let name = path.file_name()?.to_str()?.strip_suffix(".history")?;
    let (parent, fork) = parse_last_fork(&fs::read_to_string(path).ok()?)?;
    Some((u32::from_str_radix(name, 16).ok()?, parent, fork))
}

pub(crate) fn parse_last_fork(history: &str) -> Option<(u32, Lsn)> {
    let mut fields = history.trim_end().lines().last()?.split_whitespace();
    Some((fields.next()?.parse().ok()?, fields.next()?.parse().ok()?))
}

/// Compares `xlp_pageaddr`, because a recycled file has old pages in place of zeros.
fn has_page(segment: &File, segment_start: u64, offset: u64) -> Option<bool> {
    let mut address = [0; 8];
    segment.read_exact_at(&mut address, offset + 8).ok()?;
    Some(u64::from_ne_bytes(address) == segment_start + offset)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_missing_bytes_below_the_fork_are_copied() {
        let dir = tempfile::tempdir().unwrap();
        let page = |index: u64, filler: u8| {
            let mut page = vec![filler; PAGE_BYTES];
            page[8..16].copy_from_slice(&(0x300_0000 + index * 8192).to_ne_bytes());
            page
        };
        let path = |timeline: u32| dir.path().join(format!("{timeline:08}0000000000000003"));
        fs::write(dir.path().join("00000003.history"), "1\t0/10\tx\n\n2\t0/3002040\tx\n").unwrap();
        fs::write(path(2), [page(0, 2), page(1, 2), page(2, 2)].concat()).unwrap();
        fs::write(path(3), [page(0, 3), page(8, 3), page(9, 3)].concat()).unwrap();
        complete_all(dir.path(), 16 << 20).unwrap();
        let mut forked = page(1, 2);
        forked[0x40..].fill(0);
        assert!(fs::read(path(3)).unwrap() == [page(0, 3), forked, page(9, 3)].concat());
    }
}
