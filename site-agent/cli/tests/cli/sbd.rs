//! `tierce sbd`, and what `tierce doctor` says of the disks.

use std::os::unix::fs::OpenOptionsExt as _;
use std::process::Command;

use tierce_rig::SharedDisk;

use super::support::tierce;

/// A site of three nodes, with the lease times of docs/sbd.md.
const FILE: &str = r#"tenant = "shop"
site = "paris"
node = "p1"
data = "DATA"
profile = "lan"
timing = { promise = "10s", watchdog = "5s" }
guard = { last-resort = "watchdog:/dev/tierce-dog" }
sbd = { disks = ["DISK", "/dev/tierce-none"] }
member = [
  { name = "paris", role = "site", nodes = [
    { name = "p1", id = 1, addresses = ["10.0.0.1"] },
    { name = "p2", id = 2, addresses = ["10.0.0.2"] },
    { name = "p3", id = 3, addresses = ["10.0.0.3"] },
  ] },
  { name = "rome", role = "site", addresses = ["10.0.1.1:9930"] },
  { name = "zurich", role = "arbitrator", addresses = ["10.0.2.1:9930"] },
]
"#;

#[test]
fn a_disk_is_overwritten_only_on_purpose_and_each_bad_disk_is_named() {
    if !tierce_rig::may_run(&["/usr/sbin/sbd", "/sbin/losetup", "/sbin/mkfs.ext4"]) {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let shared = SharedDisk::new(&dir.path().join("disk"), 512).unwrap();
    let (disk, file) = (shared.path().to_str().unwrap(), dir.path().join("agent.toml"));
    let text = FILE.replace("DISK", disk).replace("DATA", dir.path().to_str().unwrap());
    std::fs::write(&file, text).unwrap();
    let both = |words: &[&str]| tierce(&[words, &["--config", file.to_str().unwrap()]].concat());
    let one = |words: &[&str]| tierce(&[&["sbd", "--disk", disk], words].concat());
    let run = |program, words: &[&str]| {
        assert!(Command::new(program).args(words).output().unwrap().status.success());
    };

    run("/sbin/mkfs.ext4", &["-q", disk]);
    assert!(one(&["create"]).failed(107).err.contains("ext4 file system"));
    let backing = dir.path().join("disk").display().to_string();
    assert!(one(&["--disk", &backing, "create", "--yes"]).failed(64).err.contains("same disk"));
    one(&["create", "--yes", "--disk", &backing]).failed(64);
    let mut exclusive = std::fs::File::options();
    let claim = exclusive.read(true).custom_flags(nix::libc::O_EXCL).open(disk).unwrap();
    let refused = tierce(&["sbd", "create", "--yes", "--disk", &backing]).failed(69);
    assert!(refused.err.contains("mounted"), "{}", refused.err);
    drop(claim);
    both(&["sbd", "create", "--yes"]).failed(69);
    assert!(one(&["list"]).failed(69).err.contains("ext4"), "it was left alone");
    one(&["create", "--yes", "--watchdog", "2s"]).failed(64);
    one(&["create", "--yes", "--watchdog", "3s"]).ok();
    let checks = both(&["doctor"]).out;
    assert!(checks.contains("msgwait is 6 s") && checks.contains("tierce-none"), "{checks}");
    assert!(checks.contains("/dev/tierce-dog does not exist"), "{checks}");

    let old = dir.path().join("sbd");
    let debians = std::fs::read_to_string("/etc/default/sbd").unwrap();
    std::fs::write(&old, format!("{debians}\nSBD_DEVICE={disk}\n")).unwrap();
    let imported = tierce(&["config", "import", "sbd", old.to_str().unwrap()]).ok();
    assert!(imported.out.contains("\"3s\"") && imported.out.contains(disk), "{}", imported.out);
    assert!(!imported.err.contains("WARNING"), "{}", imported.err);

    run("/usr/sbin/sbd", &["-d", disk, "allocate", "old"]);
    assert!(one(&["create"]).failed(107).err.contains("a slot of old"));
    assert!(one(&["ping", "old"]).failed(69).err.contains("has not answered"));
    let listed = one(&["-o", "json"]).ok().json();
    assert_eq!(listed["slots"][0]["message"]["command"], "test", "{listed}");
    assert!(one(&["clear", "old"]).ok().out.contains("removed \"test\""));
    let shown = both(&["sbd", "show", "-o", "json"]);
    assert_eq!((shown.code, &shown.json()["times"]["answeredMs"]), (190, &5_500.into()));
}
