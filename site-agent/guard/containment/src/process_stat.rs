//! Reads `/proc/PID/stat` without allocating, so that the guard can use it too.

use std::io::Read as _;

use nix::fcntl::OFlag;

use crate::no_alloc::open_formatted_path;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProcessStat {
    /// Clock ticks since boot. They tell a process from a later one with the same pid.
    pub start_ticks: u64,
    /// False for a zombie, which still reserves its pid.
    pub is_alive: bool,
}

impl ProcessStat {
    /// Returns `None` if the process does not exist or its file is unreadable.
    pub fn read(pid: i32) -> Option<Self> {
        let file = open_formatted_path(format_args!("/proc/{pid}/stat"), OFlag::O_RDONLY);
        let mut bytes = [0u8; 1024];
        let length = file.ok()?.read(&mut bytes).ok()?;
        Self::parse(&bytes[..length])
    }

    /// Returns `None` unless `stat` has the format of `proc_pid_stat(5)`.
    pub fn parse(stat: &[u8]) -> Option<Self> {
        // The second field is the name, which may contain any byte. The start time is field 22.
        let name_end = stat.iter().rposition(|byte| *byte == b')')?;
        let mut fields = std::str::from_utf8(&stat[name_end + 1..]).ok()?.split_ascii_whitespace();
        let is_alive = !matches!(fields.next()?, "Z" | "X");
        Some(Self { start_ticks: fields.nth(18)?.parse().ok()?, is_alive })
    }
}
