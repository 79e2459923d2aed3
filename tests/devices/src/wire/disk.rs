//! A loop device with SBD's layout. No daemon runs, so nothing opens a watchdog.
//!
//! With the fault `refused`, the storage behind the disk is full, as on a thin-provisioned LUN.

use std::fs::File;
use std::process::Command;

use anyhow::{Context as _, ensure};

use crate::device::SharedDevice;
use crate::fault::DeviceFaultKind;

const LOOP_DEVICE_SYMLINK: &str = "/run/devices/loop";

/// A shell script that creates the SBD disk. Its arguments are the path, the fault, and the nodes
/// in the order of their slots.
///
/// The fault `full` deallocates the image's second 4 KiB page and fills the file system, so that
/// writes to that page fail. The page begins with the fourth node's mailbox. All four slots are in
/// the first page and stay intact.
const CREATE_DISK_SCRIPT: &str = r#"
    disk=$1 fault=$2
    shift 2
    mkdir -p "$disk.store"
    mount -t tmpfs -o size=2m tmpfs "$disk.store"
    cd "$disk.store"
    truncate -s 1m image
    loop=$(losetup --find --show image)
    ln -sfn "$loop" "$disk"
    sbd -R -d "$disk" -1 1 -4 2 create
    for node; do sbd -R -d "$disk" allocate "$node"; done
    if [ "$fault" = full ]; then
        fallocate --punch-hole --offset 4096 --length 4096 image
        cat /dev/zero >filler || true
    fi
"#;

pub(crate) struct SbdDisk {
    device: SharedDevice,
    /// Keeps the loop device attached. The kernel detaches it when this file is closed, even if the
    /// process is killed.
    _loop_file: File,
}

impl SbdDisk {
    /// The fencing target gets the last slot. Fails unless the device has exactly four plugs.
    pub(crate) fn create(device: &SharedDevice) -> anyhow::Result<Self> {
        let (script, is_full) = {
            let device = device.lock();
            (device.script.clone(), device.active_fault == DeviceFaultKind::Refused)
        };
        ensure!(script.plugs.len() == 4, "a disk needs four plugs");
        let mut create = Command::new("sh");
        create.args([
            "-ec",
            CREATE_DISK_SCRIPT,
            "disk",
            LOOP_DEVICE_SYMLINK,
            if is_full { "full" } else { "none" },
        ]);
        let created = capture_stdout(create.args(script.plugs.iter().rev()));
        let loop_file = File::open(LOOP_DEVICE_SYMLINK);
        let detached =
            capture_stdout(Command::new("losetup").args(["--detach", LOOP_DEVICE_SYMLINK]));
        let disk = loop_file.map(|file| Self { device: device.clone(), _loop_file: file });
        created.and(detached).and(disk.context(LOOP_DEVICE_SYMLINK))
    }

    /// Passes each line of `sbd list` to the device, as if every node had read its mailbox.
    pub(crate) fn deliver_mailbox_messages(&self) -> anyhow::Result<()> {
        for line in
            capture_stdout(Command::new("sbd").args(["-R", "-d", LOOP_DEVICE_SYMLINK, "list"]))?
                .lines()
        {
            self.device.lock().respond_to_request(line.trim());
        }
        Ok(())
    }
}

impl Drop for SbdDisk {
    fn drop(&mut self) {
        // Remove the symlink, because another test may be given the same loop device next.
        let _ = std::fs::remove_file(LOOP_DEVICE_SYMLINK);
    }
}

fn capture_stdout(command: &mut Command) -> anyhow::Result<String> {
    let name = command.get_program().display().to_string();
    let output = command.output().with_context(|| format!("{name}; see tests/packages.txt"))?;
    ensure!(output.status.success(), "{name}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
