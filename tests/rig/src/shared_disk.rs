//! A raw block device that the host, its machines and its guests can all use.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::error::{Result, RigError};

/// A loop device of 4 MiB. It is detached when dropped.
#[derive(Debug)]
pub struct SharedDisk {
    path: PathBuf,
}

impl SharedDisk {
    /// An empty disk with sectors of this size, kept in the sparse file `image`.
    pub fn new(image: &Path, sector_size: usize) -> Result<Self> {
        let what = || RigError::system(format!("a disk in {}", image.display()));
        File::create(image).and_then(|file| file.set_len(4 << 20)).map_err(what())?;
        let mut losetup = Command::new("losetup");
        losetup.args(["--find", "--show", "--sector-size", &sector_size.to_string()]).arg(image);
        let out = losetup.output().map_err(what())?;
        if !out.status.success() {
            let said = String::from_utf8_lossy(&out.stderr).into_owned();
            return Err(RigError::Answer { what: "losetup".to_owned(), said });
        }
        Ok(Self { path: String::from_utf8_lossy(&out.stdout).trim().into() })
    }

    /// The block device.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for SharedDisk {
    fn drop(&mut self) {
        // The kernel detaches it when its last user has closed it.
        let _ = Command::new("losetup").arg("--detach").arg(&self.path).status();
    }
}
