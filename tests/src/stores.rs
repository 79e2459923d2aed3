//! Helpers for testing that a program refuses an on-disk store, such as one in an unknown format,
//! and leaves its files unchanged.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

pub fn read_files_recursively(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(dir).expect("the directory exists") {
        let path = entry.expect("the directory is readable").path();
        if path.is_dir() {
            files.extend(read_files_recursively(&path));
        } else {
            files.insert(path.clone(), fs::read(path).expect("the file is readable"));
        }
    }
    files
}

/// A journal's control file in format `version`. It has only the fields that all formats share.
pub fn control_file_with_version(version: u32) -> Vec<u8> {
    let mut sector = b"TIERCEct".to_vec();
    sector.extend_from_slice(&version.to_le_bytes());
    sector.resize(500, 0x33);
    sector.extend_from_slice(&7_u64.to_le_bytes());
    let mut covered = b"control\0".to_vec();
    covered.extend_from_slice(&[0; 16 + 8 + 8]);
    covered.extend_from_slice(&sector);
    sector.extend_from_slice(&crc32c::crc32c(&covered).to_le_bytes());
    sector
}
