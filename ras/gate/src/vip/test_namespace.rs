//! A network namespace for the calling test, with the veth pair `v0` and `v1`.

#![expect(clippy::disallowed_methods, reason = "only tests")]

use std::process::Command;

pub(super) fn run_ip(args: &str) -> String {
    let output = Command::new("ip").args(args.split(' ')).output().unwrap();
    assert!(output.status.success(), "{args}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

pub(super) fn enter_namespace_with(addresses: &[&str]) {
    nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).unwrap();
    run_ip("link add v0 up type veth peer name v1");
    run_ip("link set v1 up");
    for address in addresses {
        run_ip(&format!("address add dev v0 {address}"));
    }
}
