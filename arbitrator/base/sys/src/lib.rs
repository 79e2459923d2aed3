//! Shared wrappers for the kernel's clocks, atomic file writes, child processes and journald.
//!
//! Product code uses no other way to read a kernel clock, replace a file or run a program to its
//! end. `.clippy.toml` lists the calls that this crate replaces.

pub mod clock;
pub mod fs;
pub mod journald;
pub mod priority;
#[cfg(feature = "process")]
pub mod process;
pub mod program;
#[cfg(feature = "runtime")]
pub mod task;

/// The file that [`boot_id`] reads, for error messages.
pub const BOOT_ID_PATH: &str = "/proc/sys/kernel/random/boot_id";

/// Returns the kernel's UUID of this boot, without a trailing newline.
///
/// # Errors
///
/// Fails if `/proc` is unreadable.
pub fn boot_id() -> std::io::Result<String> {
    Ok(std::fs::read_to_string(BOOT_ID_PATH)?.trim().to_owned())
}
