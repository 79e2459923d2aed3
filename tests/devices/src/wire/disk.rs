//! A loop device with SBD's layout. No daemon runs, so nothing opens a watchdog.
//!
//! With the fault `refused`, the storage behind the disk is full, as on a thin-provisioned LUN.

use std::fs::File;
use std::process::Command;

use anyhow::{Context as _, ensure};

use crate::device::Shared;
use crate::fault::Kind;

const PATH: &str = "/run/devices/loop";

/// Arguments: the path, the fault, and the nodes in the order of their slots.
///
/// The fourth slot ends the first page, and its mailbox begins the second. So a hole in that page
/// stops writes to this mailbox, and leaves all slots as they are.
const CREATE: &str = r#"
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

pub(crate) struct Disk {
    device: Shared,
    /// The kernel detaches the loop device when this file is closed, also after a kill.
    _open: File,
}

impl Disk {
    /// The target gets the last slot. The device needs four plugs.
    pub(crate) fn insert(device: &Shared) -> anyhow::Result<Self> {
        let (script, full) = {
            let device = device.lock();
            (device.script.clone(), device.fault == Kind::Refused)
        };
        ensure!(script.plugs.len() == 4, "a disk needs four plugs");
        let mut create = Command::new("sh");
        create.args(["-ec", CREATE, "disk", PATH, if full { "full" } else { "none" }]);
        let created = output(create.args(script.plugs.iter().rev()));
        let open = File::open(PATH);
        let detached = output(Command::new("losetup").args(["--detach", PATH]));
        let disk = open.map(|file| Self { device: device.clone(), _open: file });
        created.and(detached).and(disk.context(PATH))
    }

    /// Lets each node read its mailbox.
    pub(crate) fn deliver(&self) -> anyhow::Result<()> {
        for line in output(Command::new("sbd").args(["-R", "-d", PATH, "list"]))?.lines() {
            self.device.lock().request(line.trim());
        }
        Ok(())
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // Another test may get this loop device next.
        let _ = std::fs::remove_file(PATH);
    }
}

fn output(command: &mut Command) -> anyhow::Result<String> {
    let name = command.get_program().display().to_string();
    let output = command.output().with_context(|| format!("{name}; see tests/packages.txt"))?;
    ensure!(output.status.success(), "{name}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
