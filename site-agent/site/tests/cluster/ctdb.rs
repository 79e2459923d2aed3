//! `ocf:tierce:ctdb` with real ctdbd and smbd. No fencing helps it.

use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

use nix::sys::signal::Signal::SIGSTOP;
use tierce_rig::samba::{CLONE, Client, Echo, Kind, NEEDS, NODES, PATIENCE, Samba, Whom, public};
use tierce_rig::{Programs, may_run, until};

const TIE: &str = concat!(
    "<constraints>",
    r#"<rsc_ticket id="t" rsc="files" ticket="nas" loss-policy="stop"/>"#,
    "</constraints>"
);
const CUT: &str =
    "nft 'add table ip cut; add chain ip cut in { type filter hook input priority 0; }
    add rule ip cut in tcp dport 4379 drop; add rule ip cut in tcp sport 4379 drop'";

/// The living ctdbd and smbd of a node.
fn daemons(samba: &Samba, n: usize) -> Vec<i32> {
    let all = samba.node(n).machine().processes().into_iter();
    let all = all.filter(|(_, name)| name == "ctdbd" || name.starts_with("smbd"));
    let lives = |pid: &i32| std::fs::read_link(format!("/proc/{pid}/exe")).is_ok();
    all.map(|(pid, _)| pid.as_raw()).filter(lives).collect()
}

/// The victim's address and file go to another node, and never belong to both. A session on
/// another node goes on.
fn takeover(samba: &Samba, victim: usize, name: &str, fault: impl FnOnce()) {
    let mut echo = Echo::new(samba.heads(), NODES).unwrap();
    let session = |n| {
        let a = samba.wait("an address", || echo.round().iter().position(|who| *who == [n]));
        let a = a.unwrap();
        let connect = || Client::connect(public(a), Duration::from_mins(1))?.log_in();
        (a, samba.heads().clients().with(connect).unwrap().unwrap())
    };
    let ((address, mut first), (_, mut second)) = (session(victim), session((victim + 1) % NODES));
    first.open_exclusive(name).unwrap();
    assert!(second.open_exclusive(name).is_err());
    let before = daemons(samba, victim);
    assert!(before.len() > 2);

    fault();
    let mut rounds = 0;
    let moved = until(PATIENCE, || {
        assert!(!echo.twice(), "{name}: {:?}{}", echo.last(), samba.tails());
        rounds += usize::from(echo.last()[address].iter().any(|n| *n != victim));
        (rounds > 5).then_some(())
    });
    assert!(moved.is_some(), "{name}{}", samba.tails());
    samba.wait("the file is free", || second.open_exclusive(name).ok()).unwrap();
    let ended = || daemons(samba, victim).iter().all(|pid| !before.contains(pid)).then_some(());
    samba.wait("the old daemons end", ended).unwrap();
}

#[test]
fn a_node_that_hangs_or_is_cut_off_or_has_no_ticket_answers_nobody() {
    if !may_run(NEEDS) {
        return;
    }
    let samba = &Samba::boot(Kind::Tierce, "token-ms = 2000").unwrap();
    let program = |name| Programs::folder().unwrap().path(name).unwrap().display().to_string();
    let (tierce, node) = (program("tierce"), program("tierce-site-node"));
    let hold = &format!("'{node}' ask site.toml ticket nas hold 1 8000");
    let frozen = std::thread::scope(|threads| {
        let (_holding, ended) = channel::<()>();
        threads.spawn(move || {
            while ended.recv_timeout(Duration::from_millis(500)) == Err(RecvTimeoutError::Timeout) {
                let _ = samba.shell(0, hold);
            }
        });
        samba.configure(CLONE).unwrap();
        let tie = format!(
            "{hold} && cibadmin -Q | sed 's|<constraints/>|{TIE}|' >tied.xml &&
            '{tierce}' cluster push --yes tied.xml"
        );
        samba.wait("the clone needs the ticket", || samba.shell(0, &tie).ok()).unwrap();

        let leader = samba.healthy().unwrap();
        takeover(samba, leader, "hung", || samba.signal(leader, Whom::Ctdbd, SIGSTOP));

        let follower = (samba.healthy().unwrap() + 1) % NODES;
        takeover(samba, follower, "cut", || drop(samba.shell(follower, CUT).unwrap()));
        samba.shell(follower, "nft delete table ip cut").unwrap();

        // Node 0 renews the ticket.
        let frozen = samba.healthy().unwrap().max(1);
        samba.node(frozen).hang(true).unwrap();
        takeover(samba, frozen, "frozen", || samba.signal(frozen, Whom::All, SIGSTOP));
        frozen
    });
    for n in (0..NODES).filter(|n| *n != frozen) {
        let stopped = || {
            let addresses = samba.shell(n, "ip -o address").ok()?;
            let has = |a| addresses.contains(&format!(" {}/", public(a)));
            (daemons(samba, n).is_empty() && !(0..NODES).any(has)).then_some(())
        };
        samba.wait("Samba ends with the ticket", stopped).unwrap();
    }
    assert_eq!(Echo::new(samba.heads(), NODES).unwrap().round().concat(), [0; 0]);
    assert!((0..NODES).all(|n| samba.node(n).switched_off() == 0));
}
