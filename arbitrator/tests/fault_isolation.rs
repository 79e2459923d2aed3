//! Tests that a damaged store, an expired certificate or a full disk affects only one tenant.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use crate::common::{
    ARBITRATOR_BIN, ArbitratorProcess, SitePair, TestTenant, WAIT_TIMEOUT, current_user_name,
    expect_tenant_command_failure, list_tenants, run_blocking, world_readable_tempdir,
};
use nix::sys::signal::Signal;
use nix::sys::stat::Mode;
use nix::unistd::mkfifo;
use tierce_link::{Name, Role};
use tierce_tests::skip::has_root;
use tierce_tests::wait::{wait_for, wait_for_async};

#[tokio::test]
async fn damaged_store_stops_only_its_tenant() {
    let temp_dir = world_readable_tempdir();
    let data = temp_dir.path().join("arb");
    let (good, bad) = (TestTenant::new("good"), TestTenant::new("bad"));
    good.add_to_arbitrator(&data);
    bad.add_to_arbitrator(&data);
    // The first start creates the stores.
    run_blocking({
        let data = data.clone();
        move || ArbitratorProcess::start(&data).terminate()
    })
    .await;
    corrupt_store(&data.join("tenants/bad/store"));

    let daemon = ArbitratorProcess::start(&data);
    let state = daemon.tenant_state("bad");
    assert!(state.starts_with("stopped: ") && state.contains("damaged"), "{state}");
    assert!(state.contains("re-admit"), "the next step is missing: {state}");
    assert!(daemon.scrape_metric(r#"tierce_arbitrator_tenants{state="stopped"}"#) > 0.0);
    let (code, health) = daemon.http_get("/healthz");
    assert_eq!(code, 200, "{health}");
    let sites = SitePair::form_cluster(&good, daemon.listen_addr).await;
    assert_eq!(daemon.tenant_state("good"), "serving");
    assert!(fs::read_dir(data.join("dumps")).unwrap().count() > 0, "no recording was kept");

    // A reload retries the tenant, but must not repair the store silently.
    daemon.send_signal(Signal::SIGHUP);
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(daemon.tenant_state("bad").starts_with("stopped: "));
    assert!(state.contains("systemctl reload tierce-arbitrator"), "{state}");
    fs::rename(data.join("tenants/bad/store"), temp_dir.path().join("damaged")).unwrap();
    let is_back = async || daemon.tenant_state("bad").starts_with("waiting: ");
    daemon.send_signal(Signal::SIGHUP);
    wait_for_async("the tenant starts with an empty store", WAIT_TIMEOUT, is_back).await;
    sites.stop().await;
    run_blocking(move || drop(daemon)).await;
}

#[test]
fn fifo_in_place_of_file_stops_only_its_tenant() {
    let temp_dir = world_readable_tempdir();
    let data = temp_dir.path().join("arb");
    let files = ["quota.json", "pki/ca.pem", "pki/key.pem", "store/control.0"];
    let fixtures: Vec<TestTenant> =
        (0..=files.len()).map(|n| TestTenant::new(&format!("t{n}"))).collect();
    for fixture in &fixtures {
        fixture.add_to_arbitrator(&data);
    }
    ArbitratorProcess::start(&data).terminate();
    let replace_with_fifo = |path: &Path| {
        let _ = fs::remove_file(path);
        mkfifo(path, Mode::S_IRWXU).unwrap();
    };
    for (n, file) in files.iter().enumerate() {
        replace_with_fifo(&data.join(format!("tenants/t{n}")).join(file));
    }

    let daemon = ArbitratorProcess::start(&data);
    for (n, file) in files.iter().enumerate() {
        let state = daemon.tenant_state(&format!("t{n}"));
        assert!(state.starts_with("stopped: ") && state.contains("not a regular file"), "{state}");
        assert!(state.contains(file), "{state}");
    }
    assert!(daemon.tenant_state(&format!("t{}", files.len())).starts_with("waiting: no member"));
    let err = expect_tenant_command_failure(&data, &["quota", "t0", "--max-tickets", "5"], 1);
    assert!(err.contains("not a regular file"), "{err}");
    let (status, _) = daemon.terminate();
    assert_eq!(status.code(), Some(0));

    replace_with_fifo(&data.join("lock"));
    expect_tenant_command_failure(&data, &["list"], 1);
    let endless = temp_dir.path().join("endless");
    fs::create_dir(&endless).unwrap();
    std::os::unix::fs::symlink("/dev/zero", endless.join("ca.pem")).unwrap();
    let add = ["add", "new", "--member-dir", endless.to_str().unwrap()];
    assert!(
        expect_tenant_command_failure(&temp_dir.path().join("other"), &add, 1)
            .contains("not a regular file")
    );
}

/// Scrambles the first 64 KiB of every file.
fn corrupt_store(store: &Path) {
    for file in fs::read_dir(store).unwrap() {
        let path = file.unwrap().path();
        let mut bytes = fs::read(&path).unwrap();
        let end = bytes.len().min(65_536);
        bytes[..end].iter_mut().for_each(|b| *b ^= 0x5a);
        fs::write(&path, bytes).unwrap();
    }
}

#[test]
fn expired_certificate_stops_tenant_until_rotated() {
    let temp_dir = world_readable_tempdir();
    let data = temp_dir.path().join("arb");
    let mut fixture = TestTenant::with_cert_lifetime("brief", Duration::from_secs(2));
    fixture.add_to_arbitrator(&data);
    std::thread::sleep(Duration::from_millis(2_500));
    let daemon = ArbitratorProcess::start(&data);
    let state = daemon.tenant_state("brief");
    assert!(state.starts_with("stopped: the certificate of tenant brief expired at"), "{state}");
    assert_eq!(daemon.tenant_row("brief")["certificate"]["state"], "ended");
    let dir = fixture.member_path("arb").display().to_string();
    expect_tenant_command_failure(
        &temp_dir.path().join("other"),
        &["add", "brief", "--member-dir", &dir],
        110,
    );
    fixture.ca = fixture.ca.with_certificate_lifetime(Duration::from_hours(24));
    fixture.ca.rotate_member_credentials(&data.join("tenants/brief/pki")).unwrap();
    wait_for("the new certificate brings it back", WAIT_TIMEOUT, || {
        daemon.tenant_state("brief").starts_with("waiting: no member has connected yet")
    });
}

#[test]
fn invalid_commands_fail_with_exit_code_and_advice() {
    let temp_dir = world_readable_tempdir();
    let data = temp_dir.path().join("arb");
    let fixture = TestTenant::new("acme");
    fs::create_dir(&data).unwrap();
    let site = fixture.issue_member_dir(Role::Site, "east").display().to_string();
    let err = expect_tenant_command_failure(&data, &["add", "acme", "--member-dir", &site], 78);
    assert!(err.contains("acme/site/east"), "{err}");
    let arb = fixture.issue_arbitrator_dir();
    let err = expect_tenant_command_failure(&data, &["add", "other", "--member-dir", &arb], 78);
    assert!(err.contains("expected an arbitrator of tenant other"), "{err}");
    expect_tenant_command_failure(&data, &["add", "Bad_Name", "--member-dir", &arb], 64);
    expect_tenant_command_failure(&data, &["add", "acme", "--member-dir", "/nonexistent"], 1);
    expect_tenant_command_failure(&data, &["remove", "acme", "--yes"], 105);
    expect_tenant_command_failure(&data, &["quota", "acme", "--max-tickets", "1"], 105);
    let zero_quota = ["--member-dir", &arb, "--max-connections", "0"];
    let err =
        expect_tenant_command_failure(&data, &[&["add", "acme"], &zero_quota[..]].concat(), 64);
    assert!(err.contains("must be above zero") && err.contains("command line"), "{err}");
    assert!(list_tenants(&data).is_empty(), "a refused tenant leaves nothing");
    fs::write(fixture.member_path("arb").join("key.pem"), "no key").unwrap();
    let err = expect_tenant_command_failure(&data, &["add", "acme", "--member-dir", &arb], 78);
    assert!(err.contains("contains no key that matches cert.pem"), "{err}");
    assert!(err.contains(&arb), "{err}");

    let open = temp_dir.path().join("open");
    let chmod =
        |path: &Path, mode| fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
    fixture.ca.issue_to_dir(Role::Arbitrator, &Name::new("arb").unwrap(), &open).unwrap();
    chmod(&open, 0o755);
    chmod(&open.join("key.pem"), 0o644);
    let add = ["add", "acme", "--member-dir", open.to_str().unwrap()];
    assert!(expect_tenant_command_failure(&data, &add, 1).contains("others may read it"));
    chmod(&open.join("key.pem"), 0o600);
    fs::copy(TestTenant::new("acme").member_path("ca").join("ca.pem"), open.join("ca.pem"))
        .unwrap();
    let err = expect_tenant_command_failure(&data, &add, 78);
    assert!(err.contains("not signed by the authority in ca.pem"), "{err}");
    assert_eq!(fs::read_dir(data.join("tenants")).into_iter().flatten().count(), 0);

    let daemon = ArbitratorProcess::start(&data);
    let run = |args: &[&str]| {
        let out = Command::new(ARBITRATOR_BIN)
            .arg("run")
            .args(args)
            .args(["--user", &current_user_name()])
            .output()
            .unwrap();
        (out.status.code(), String::from_utf8(out.stderr).unwrap())
    };
    let data = data.to_str().unwrap();
    let (code, err) = run(&["--data", data, "--listen", "127.0.0.1:0"]);
    assert_eq!(code, Some(75), "{err}");
    assert!(err.contains(&format!("in use by process {}", daemon.child.id())), "{err}");
    let other = temp_dir.path().join("other");
    let other = other.to_str().unwrap();
    let public = ["--data", other, "--listen", "127.0.0.1:0", "--metrics", "0.0.0.0:0"];
    let (code, err) = run(&public);
    assert_eq!(code, Some(64), "{err}");
    assert!(err.contains("not a loopback address"), "{err}");
    let busy_addr = daemon.listen_addr.to_string();
    let (code, err) = run(&["--data", other, "--listen", &busy_addr]);
    assert_eq!(code, Some(69), "{err}");
    assert_eq!(run(&["--data", other]).0, Some(64), "--listen is missing");
}

#[test]
fn full_disk_stops_only_its_tenant_until_space_is_freed() {
    if !has_root() {
        return;
    }
    let temp_dir = world_readable_tempdir();
    let data = temp_dir.path().join("arb");
    let fixture = TestTenant::new("full");
    fixture.add_to_arbitrator(&data);
    let other = TestTenant::new("roomy");
    other.add_to_arbitrator(&data);
    let disk = LoopDisk::mount_over(&temp_dir.path().join("image"), &data.join("tenants/full"), 8);
    // Use a single-threaded runtime, because only this thread and its children see the mounted
    // disk.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let daemon = ArbitratorProcess::start(&data);
        let sites = SitePair::form_cluster(&fixture, daemon.listen_addr).await;
        let others = SitePair::form_cluster(&other, daemon.listen_addr).await;
        disk.fill();
        let padding = "x".repeat(200);
        let mut stopped = String::new();
        for n in 0..4_000 {
            let _ = sites.set_padded_ticket_policy(&format!("t{}", n % 50), &padding).await;
            if n % 20 == 0 && daemon.tenant_state("full").starts_with("stopped") {
                stopped = daemon.tenant_state("full");
                break;
            }
        }
        assert!(stopped.contains("no space left"), "`{stopped}`");
        assert!(stopped.contains("free space"), "the next step is missing: {stopped}");
        assert_eq!(daemon.tenant_state("roomy"), "serving");
        // The two sites are a majority, so they keep their sessions without the arbitrator's vote.
        sites.wait_for_sessions().await;
        others.wait_for_sessions().await;

        // While the disk is full, the tenant stays stopped with the reason, after a reload and
        // after a restart.
        daemon.send_signal(Signal::SIGHUP);
        tokio::time::sleep(Duration::from_secs(4)).await;
        assert!(
            daemon.tenant_state("full").contains("no space left"),
            "{}",
            daemon.tenant_state("full")
        );
        let listen = daemon.listen_addr.to_string();
        assert_eq!(daemon.terminate().0.code(), Some(0));
        let daemon = ArbitratorProcess::start_with(&data, &listen, &[], &[]);
        let state = daemon.tenant_state("full");
        assert!(state.contains("2048 KiB are needed"), "{state}");
        assert!(state.contains("restarts automatically"), "the next step is missing: {state}");

        // The tenant recovers automatically each time that space is freed.
        for round in 0..3 {
            disk.remove_filler();
            let emptied = Instant::now();
            wait_for_async("it is served again", WAIT_TIMEOUT, async || {
                daemon.tenant_state("full") == "serving"
            })
            .await;
            let elapsed = emptied.elapsed();
            assert!(elapsed < Duration::from_secs(15), "{round}: it took {elapsed:?}");
            sites.wait_for_sessions().await;
            disk.fill();
            for n in 0.. {
                let _ = sites.set_padded_ticket_policy(&format!("t{}", n % 50), &padding).await;
                if n % 20 == 0 && daemon.tenant_state("full").starts_with("stopped") {
                    break;
                }
                assert!(n < 4_000, "writes to the full disk never failed");
            }
        }
        disk.remove_filler();
        wait_for_async("it is served again", WAIT_TIMEOUT, async || {
            daemon.tenant_state("full") == "serving"
        })
        .await;
        sites.stop().await;
        others.stop().await;
        let (status, _) = daemon.terminate();
        assert_eq!(status.code(), Some(0));
    });
}

/// A small ext4 in a file, mounted where only this thread and its children see it.
struct LoopDisk(std::path::PathBuf);

impl LoopDisk {
    /// The contents of `dir` are copied onto the new file system.
    fn mount_over(image: &Path, dir: &Path, mebibytes: u64) -> Self {
        use nix::mount::{MsFlags, mount};
        nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNS).unwrap();
        let private = MsFlags::MS_REC | MsFlags::MS_PRIVATE;
        mount(None::<&str>, "/", None::<&str>, private, None::<&str>).unwrap();
        fs::File::create(image).unwrap().set_len(mebibytes << 20).unwrap();
        run_checked(Command::new("mkfs.ext4").args(["-q", "-F", "-m", "0"]).arg(image));
        let copy = image.with_extension("copy");
        run_checked(Command::new("cp").arg("-a").arg(dir).arg(&copy));
        run_checked(Command::new("mount").args(["-o", "loop"]).arg(image).arg(dir));
        run_checked(Command::new("cp").arg("-a").arg(copy.join(".")).arg(dir));
        Self(dir.to_owned())
    }

    fn fill(&self) {
        use std::io::Write as _;
        let mut file = fs::File::create(self.0.join("filler")).unwrap();
        let chunk = vec![0x5a; 4_096];
        while file.write_all(&chunk).is_ok() && file.sync_data().is_ok() {}
    }

    fn remove_filler(&self) {
        fs::remove_file(self.0.join("filler")).unwrap();
    }
}

impl Drop for LoopDisk {
    fn drop(&mut self) {
        // A failed unmount is harmless, because the mount namespace ends with this thread.
        let _ = Command::new("umount").arg("-l").arg(&self.0).status();
    }
}

fn run_checked(command: &mut Command) {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
}
