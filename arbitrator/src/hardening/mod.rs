//! The privileges that the process drops once it has what it needs.
//!
//! The daemon exposes one UDP socket and parses what strangers send. If that is ever exploited, the
//! intruder should get a process that owns one directory, cannot start programs and cannot change
//! its user. Each step is applied if the kernel supports it, and the log and `/healthz` say whether
//! it was. An unavailable step is always reported. It does not stop the daemon, because an
//! arbitrator that does not run protects nobody.
//!
//! The order matters. The daemon first binds the metrics listener and the control socket. It then
//! applies `landlock`, before any other thread exists, because only later threads inherit the
//! rules. After binding the UDP socket, it switches `user` and applies `seccomp`, both for all
//! threads.

mod landlock;
mod owner;
mod seccomp;
mod user;

use std::fs::File;
use std::os::unix::fs::FileExt as _;

use serde::Serialize;

pub(crate) use landlock::{WritableDirs, apply_landlock};
pub(crate) use owner::DirOwnerGuard;
pub(crate) use seccomp::apply_seccomp;
pub(crate) use user::{RunAsUser, drop_privileges, resolve_run_as_user, set_no_new_privs};

/// The outcome of one step, as shown in the log, the metrics and `/healthz`.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct HardeningOutcome {
    pub(crate) step: &'static str,
    pub(crate) applied: bool,
    /// Describes the restriction in force, or the reason why the step was not applied.
    pub(crate) detail: String,
}

impl HardeningOutcome {
    pub(crate) fn applied(step: &'static str, detail: impl Into<String>) -> Self {
        Self { step, applied: true, detail: detail.into() }
    }

    pub(crate) fn unavailable(step: &'static str, detail: impl Into<String>) -> Self {
        Self { step, applied: false, detail: detail.into() }
    }

    pub(crate) fn log(&self) {
        if self.applied {
            tracing::info!(step = self.step, "hardening applied: {}", self.detail);
        } else {
            tracing::warn!(step = self.step, "hardening unavailable: {}", self.detail);
        }
    }
}

/// `/proc/self/status`, opened before Landlock forbids that. The kernel regenerates the content on
/// each read.
#[derive(Debug)]
pub(crate) struct ProcStatusFile(Option<File>);

impl ProcStatusFile {
    pub(crate) fn open() -> Self {
        Self(File::open("/proc/self/status").ok())
    }

    fn read_field(&self, name: &str) -> Option<String> {
        let mut bytes = [0; 8_192];
        let n = self.0.as_ref()?.read_at(&mut bytes, 0).ok()?;
        let text = String::from_utf8_lossy(bytes.get(..n)?);
        let line = text.lines().find_map(|l| l.strip_prefix(name)?.strip_prefix(':'))?;
        Some(line.trim().to_owned())
    }

    pub(crate) fn resident_bytes(&self) -> Option<u64> {
        self.read_field("VmRSS")?
            .strip_suffix(" kB")?
            .trim()
            .parse::<u64>()
            .ok()
            .map(|kb| kb * 1024)
    }

    /// The step counts as applied only if the effective capability set is empty.
    pub(crate) fn verify_no_capabilities(&self) -> HardeningOutcome {
        match self.read_field("CapEff").and_then(|hex| u64::from_str_radix(&hex, 16).ok()) {
            Some(0) => HardeningOutcome::applied("capabilities", "none"),
            Some(set) => {
                HardeningOutcome::unavailable("capabilities", format!("effective set {set:#x}"))
            }
            None => HardeningOutcome::unavailable("capabilities", "CapEff is unreadable"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proc_status_returns_fresh_values_on_each_read() {
        let status = ProcStatusFile::open();
        let first = status.resident_bytes().unwrap();
        assert!(first > 100_000);
        // `black_box` keeps the optimiser from removing the allocation.
        let ballast = std::hint::black_box(vec![1u8; 32 << 20]);
        assert!(status.resident_bytes().unwrap() > first + (16 << 20), "{}", ballast.len());
        assert!(!status.verify_no_capabilities().detail.contains("unreadable"));
    }
}
