//! Tests `tierce sbd`, and the disk checks of `tierce doctor`.

use std::os::unix::fs::OpenOptionsExt as _;
use std::process::Command;

use tierce_rig::SharedDisk;

use super::support::run_tierce;

/// A site of three nodes, with the lease times of docs/how-to/sbd.md.
const AGENT_CONFIG: &str = r#"tenant = "shop"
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
fn create_protects_existing_data_and_doctor_names_bad_disks() {
    if !tierce_rig::has_root_and_programs(&["/usr/sbin/sbd", "/sbin/losetup", "/sbin/mkfs.ext4"]) {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let shared = SharedDisk::new(&dir.path().join("disk"), 512).unwrap();
    let (disk, file) = (shared.device_path().to_str().unwrap(), dir.path().join("agent.toml"));
    let text = AGENT_CONFIG.replace("DISK", disk).replace("DATA", dir.path().to_str().unwrap());
    std::fs::write(&file, text).unwrap();
    let with_config =
        |args: &[&str]| run_tierce(&[args, &["--config", file.to_str().unwrap()]].concat());
    let with_disk = |args: &[&str]| run_tierce(&[&["sbd", "--disk", disk], args].concat());
    let run = |program, args: &[&str]| {
        assert!(Command::new(program).args(args).output().unwrap().status.success());
    };

    run("/sbin/mkfs.ext4", &["-q", disk]);
    assert!(with_disk(&["create"]).assert_failure(107).stderr.contains("ext4 file system"));
    let backing = dir.path().join("disk").display().to_string();
    assert!(
        with_disk(&["--disk", &backing, "create", "--yes"])
            .assert_failure(64)
            .stderr
            .contains("same disk")
    );
    with_disk(&["create", "--yes", "--disk", &backing]).assert_failure(64);
    let mut exclusive = std::fs::File::options();
    let claim = exclusive.read(true).custom_flags(nix::libc::O_EXCL).open(disk).unwrap();
    let refused = run_tierce(&["sbd", "create", "--yes", "--disk", &backing]).assert_failure(69);
    assert!(refused.stderr.contains("mounted"), "{}", refused.stderr);
    drop(claim);
    with_config(&["sbd", "create", "--yes"]).assert_failure(69);
    assert!(with_disk(&["list"]).assert_failure(69).stderr.contains("ext4"), "it was left alone");
    with_disk(&["create", "--yes", "--watchdog", "2s"]).assert_failure(64);
    with_disk(&["create", "--yes", "--watchdog", "3s"]).assert_success();
    let checks = with_config(&["doctor"]).stdout;
    assert!(checks.contains("msgwait is 6 s") && checks.contains("tierce-none"), "{checks}");
    assert!(checks.contains("/dev/tierce-dog does not exist"), "{checks}");

    let old = dir.path().join("sbd");
    let defaults = std::fs::read_to_string("/etc/default/sbd").unwrap();
    std::fs::write(&old, format!("{defaults}\nSBD_DEVICE={disk}\n")).unwrap();
    let imported = run_tierce(&["config", "import", "sbd", old.to_str().unwrap()]).assert_success();
    assert!(
        imported.stdout.contains("\"3s\"") && imported.stdout.contains(disk),
        "{}",
        imported.stdout
    );
    assert!(!imported.stderr.contains("WARNING"), "{}", imported.stderr);

    run("/usr/sbin/sbd", &["-d", disk, "allocate", "old"]);
    assert!(with_disk(&["create"]).assert_failure(107).stderr.contains("a slot of old"));
    assert!(with_disk(&["ping", "old"]).assert_failure(69).stderr.contains("has not answered"));
    let listed = with_disk(&["-o", "json"]).assert_success().parse_json();
    assert_eq!(listed["slots"][0]["message"]["command"], "test", "{listed}");
    assert!(with_disk(&["clear", "old"]).assert_success().stdout.contains("removed \"test\""));
    let overview = with_config(&["sbd", "show", "-o", "json"]);
    assert_eq!(
        (overview.exit_code, &overview.parse_json()["times"]["answeredMs"]),
        (190, &5_500.into())
    );
}
