//! A machine's init process: mounts a private `/proc` and `/run`, then reaps orphans.

use std::ffi::CStr;
use std::fs;
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::process::ExitCode;
use std::time::Duration;

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use nix::sys::wait::wait;

/// The programs under test expect these to exist, but `/run` starts out empty.
const RUNTIME_DIRS: &[&str] = &["/run/lock", "/run/resource-agents", "/run/booth", "/run/tierce"];

pub(crate) fn run_init_process() -> ExitCode {
    if let Err(e) = set_up_mounts() {
        eprintln!("cannot set up the machine's mounts: {e}");
        return ExitCode::FAILURE;
    }
    println!("ready");
    let _ = std::io::stdout().flush();
    loop {
        // `wait` fails immediately while there are no children, so sleep to avoid spinning.
        if wait() == Err(nix::errno::Errno::ECHILD) {
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

fn set_up_mounts() -> std::io::Result<()> {
    const NULL_MOUNT_ARG: Option<&CStr> = None;
    unshare(CloneFlags::CLONE_NEWNS)?;
    // Slave propagation keeps our mounts private, but lets the rig's unmounts reach this machine.
    mount(
        NULL_MOUNT_ARG,
        "/",
        NULL_MOUNT_ARG,
        MsFlags::MS_REC | MsFlags::MS_SLAVE,
        NULL_MOUNT_ARG,
    )?;
    mount(Some("proc"), "/proc", Some("proc"), MsFlags::empty(), NULL_MOUNT_ARG)?;
    mount(Some("run"), "/run", Some("tmpfs"), MsFlags::empty(), NULL_MOUNT_ARG)?;
    for dir in RUNTIME_DIRS {
        fs::create_dir_all(dir)?;
    }
    // boothd drops its privileges before it writes its lock file.
    fs::set_permissions("/run/booth", fs::Permissions::from_mode(0o777))
}
