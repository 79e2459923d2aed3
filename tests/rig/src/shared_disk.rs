//! A raw block device that the host, its machines and its guests can all use.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::error::{Result, RigError};

/// A loop device of 4 MiB. It is detached when dropped.
#[derive(Debug)]
pub struct SharedDisk {
    device_path: PathBuf,
}

impl SharedDisk {
    /// Creates an empty disk that is backed by the sparse file `image`.
    pub fn new(image: &Path, sector_size: usize) -> Result<Self> {
        let map_error = || RigError::io(format!("a disk in {}", image.display()));
        File::create(image).and_then(|file| file.set_len(4 << 20)).map_err(map_error())?;
        let mut losetup = Command::new("losetup");
        losetup.args(["--find", "--show", "--sector-size", &sector_size.to_string()]).arg(image);
        let out = losetup.output().map_err(map_error())?;
        if !out.status.success() {
            let stderr = String::from_utf8_lossy(&out.stderr).into_owned();
            return Err(RigError::UnexpectedResponse {
                request: "losetup".to_owned(),
                response: stderr,
            });
        }
        Ok(Self { device_path: String::from_utf8_lossy(&out.stdout).trim().into() })
    }

    pub fn device_path(&self) -> &Path {
        &self.device_path
    }
}

impl Drop for SharedDisk {
    fn drop(&mut self) {
        // The kernel defers the detach until the last user has closed the device.
        let _ = Command::new("losetup").arg("--detach").arg(&self.device_path).status();
    }
}
