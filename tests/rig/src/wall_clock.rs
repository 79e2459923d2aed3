//! Shifts a daemon's wall clock with libfaketime (package faketime), which reads the offset from a
//! file. Monotonic clocks are not affected.

use std::ffi::OsString;
use std::path::PathBuf;

use crate::error::{Result, RigError};

const FAKETIME_LIBRARY: &str = "faketime/libfaketimeMT.so.1";

/// A wall clock with an adjustable offset. Only processes that are started with the variables from
/// `faketime_env_vars` see it.
#[derive(Clone, Debug)]
pub struct FakeWallClock {
    library: PathBuf,
    offset_file: PathBuf,
}

impl FakeWallClock {
    /// Starts with an offset of zero. Fails if libfaketime is not installed.
    pub fn new(offset_file: PathBuf) -> Result<Self> {
        let lib_dirs = std::fs::read_dir("/usr/lib").map_err(RigError::io("/usr/lib"))?;
        let found =
            lib_dirs.flatten().map(|e| e.path().join(FAKETIME_LIBRARY)).find(|p| p.is_file());
        let remedy = || "apt-get install faketime".to_owned();
        let missing =
            || RigError::ProgramMissing { path: FAKETIME_LIBRARY.into(), remedy: remedy() };
        let clock = Self { library: found.ok_or_else(missing)?, offset_file };
        clock.set_offset(0)?;
        Ok(clock)
    }

    pub fn faketime_env_vars(&self) -> Vec<(String, OsString)> {
        vec![
            ("LD_PRELOAD".to_owned(), self.library.clone().into()),
            ("FAKETIME_TIMESTAMP_FILE".to_owned(), self.offset_file.clone().into()),
            ("FAKETIME_CACHE_DURATION".to_owned(), "1".into()),
            ("FAKETIME_DONT_FAKE_MONOTONIC".to_owned(), "1".into()),
        ]
    }

    /// The offset is relative to the real time. Processes pick it up within a second.
    pub fn set_offset(&self, seconds: i64) -> Result<()> {
        let temp_file = self.offset_file.with_extension("new");
        let result = std::fs::write(&temp_file, format!("{seconds:+}\n"));
        let result = result.and_then(|()| std::fs::rename(&temp_file, &self.offset_file));
        result.map_err(RigError::io("setting a wall clock"))
    }
}
