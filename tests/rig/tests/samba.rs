//! Shows that the rig detects the split-brain faults of stock CTDB that Tierce must prevent.

use std::io::ErrorKind;
use std::time::Duration;

use nix::sys::signal::Signal;
use tierce_rig::has_root_and_programs;
use tierce_rig::samba::{
    AddressPinger, CtdbSetup, FileServers, NODES_PER_SITE, REQUIRED_PROGRAMS, SambaCluster,
    SignalTarget, SmbClient,
};

#[test]
#[ignore = "slow"]
fn frozen_stock_ctdb_causes_duplicate_address_and_stale_write() {
    if !has_root_and_programs(REQUIRED_PROGRAMS) {
        return;
    }
    let samba = SambaCluster::start(CtdbSetup::Tuned).unwrap();
    let leader = samba.wait_until_healthy().unwrap();
    let frozen = (leader + 1) % NODES_PER_SITE;
    let client = |n| {
        let connect =
            || SmbClient::connect(FileServers::fixed_address(n), Duration::from_secs(20))?.log_in();
        samba.file_servers().client_namespace().run_inside(connect).unwrap().unwrap()
    };
    let (mut first, mut second) = (client(frozen), client(leader));
    let file = first.open_exclusive("file").unwrap();
    first.write(&file, b"early").unwrap();
    assert_eq!(second.open_exclusive("file").unwrap_err().kind(), ErrorKind::ResourceBusy);
    // Two seconds after the first write, smbd contacts CTDB to record the write time. Let that
    // happen now, because smbd would block on it once ctdbd is frozen.
    std::thread::sleep(Duration::from_secs(3));
    let mut pinger = AddressPinger::new(samba.file_servers(), NODES_PER_SITE).unwrap();
    assert!(!(0..3).any(|_| pinger.detect_duplicate_address()));

    // A write also contacts ctdbd if the lock database has changed since the previous write. CTDB
    // changes it in the background, so repeat the freeze until it comes at a quiet moment.
    let freeze_without_blocking_smbd = || {
        first.write(&file, b"again").unwrap();
        samba.signal_processes(frozen, SignalTarget::Ctdbd, Signal::SIGSTOP);
        std::thread::scope(|scope| {
            let write = scope.spawn(|| first.write(&file, b"again").unwrap());
            std::thread::sleep(Duration::from_millis(500));
            let is_blocked = !write.is_finished();
            if is_blocked {
                samba.signal_processes(frozen, SignalTarget::Ctdbd, Signal::SIGCONT);
            }
            (!is_blocked).then_some(())
        })
    };
    samba.wait_for("smbd writes without ctdbd", freeze_without_blocking_smbd).unwrap();
    samba
        .wait_for("two nodes answer on one address", || {
            pinger.detect_duplicate_address().then_some(())
        })
        .unwrap();
    samba.wait_for("a second exclusive open", || second.open_exclusive("file").ok()).unwrap();
    first.write(&file, b"stale").unwrap();
    assert_eq!(
        std::fs::read(samba.file_servers().shared_dir().join("data/file")).unwrap(),
        b"stale"
    );
}
