//! The rig sees the faults of stock CTDB that Tierce has to prevent.

use std::io::ErrorKind;
use std::time::Duration;

use nix::sys::signal::Signal;
use tierce_rig::may_run;
use tierce_rig::samba::{Client, Echo, Heads, Kind, NEEDS, NODES, Samba, Whom};

#[test]
fn a_frozen_stock_ctdb_keeps_its_address_and_its_exclusive_file() {
    if !may_run(NEEDS) {
        return;
    }
    let samba = Samba::start(Kind::Tuned).unwrap();
    let leader = samba.healthy().unwrap();
    let frozen = (leader + 1) % NODES;
    let client = |n| {
        let connect = || Client::connect(Heads::fixed(n), Duration::from_secs(20))?.log_in();
        samba.heads().clients().with(connect).unwrap().unwrap()
    };
    let (mut first, mut second) = (client(frozen), client(leader));
    let file = first.open_exclusive("file").unwrap();
    first.write(&file, b"early").unwrap();
    assert_eq!(second.open_exclusive("file").unwrap_err().kind(), ErrorKind::ResourceBusy);
    // Two seconds after the first write, smbd asks CTDB once more, to record the time.
    std::thread::sleep(Duration::from_secs(3));
    first.write(&file, b"again").unwrap();
    let mut echo = Echo::new(samba.heads(), NODES).unwrap();
    assert!(!(0..3).any(|_| echo.twice()));

    samba.signal(frozen, Whom::Ctdbd, Signal::SIGSTOP);
    samba.wait("two nodes answer on one address", || echo.twice().then_some(())).unwrap();
    samba.wait("a second exclusive open", || second.open_exclusive("file").ok()).unwrap();
    first.write(&file, b"stale").unwrap();
    assert_eq!(std::fs::read(samba.heads().root().join("data/file")).unwrap(), b"stale");
}
