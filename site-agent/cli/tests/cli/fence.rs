//! `tierce fence record` with Debian's `fence_ipmilan` and the BMCs of a site.

use tierce_rig::bmc::USER;
use tierce_rig::may_run;
use tierce_rig::sites::{Plan, Sites};

/// Runs `tierce` on a node. The output ends with the exit code.
fn tierce(sites: &Sites, node: usize, words: &str) -> String {
    let (socket, program) = ("/run/tierce/site.sock", env!("CARGO_BIN_EXE_tierce"));
    let line = format!("cd /run; TIERCE_SITE_SOCKET={socket} {program} {words} 2>&1; echo $?");
    sites.shell(node, &line).unwrap()
}

/// The agent and the parameters for a node's BMC, from that node's CIB.
fn bmc(sites: &Sites, node: usize) -> String {
    let cib = tierce(sites, node, "cib show");
    let value = |name: &str| {
        let (_, rest) = cib.split_once(&format!("\"power-{node}-{name}\"")).expect(&cib);
        rest.split_once("value=\"").unwrap().1.split('"').next().unwrap()
    };
    let ((user, password), ip, port) = (USER, value("ip"), value("ipport"));
    let more = "lanplus=1 cipher=3 power_wait=0";
    format!("fence_ipmilan ip={ip} ipport={port} username={user} password={password} {more}")
}

#[test]
fn a_recording_has_no_secret_and_switches_no_member_of_the_ring() {
    if !may_run(&["/usr/sbin/fence_ipmilan"]) {
        return;
    }
    let plan = Plan { tickets: vec!["web".into()], profile: "lan".into(), ..Plan::default() };
    let sites = Sites::start(&plan).unwrap();
    sites.configure(0, "", "").unwrap();
    let record = |words: &str| tierce(&sites, 0, &format!("fence record {words}"));
    let member = bmc(&sites, 1);

    let said = record(&format!("--out a.toml {member}"));
    assert!(said.ends_with("\n0\n") && !said.contains(USER.1), "{said}");
    let file = sites.shell(0, "cat /run/a.toml").unwrap();
    assert!(file.contains("Chassis Power is on") && !file.contains("does"), "{file}");
    assert!(!file.contains(USER.0) && !file.contains(USER.1), "{file}");
    assert!(record(&format!("--out a.toml {member}")).contains("it exists"));

    let said = record(&format!("--yes --switch --out b.toml {member}"));
    assert!(said.contains("is in use") && said.ends_with("\n107\n"), "{said}");
    let said = record(&format!("--yes --switch --out b.toml {member} plug=spare"));
    assert!(said.contains("has no plugs"), "{said}");
    assert_eq!(sites.node(1).switched_off(), 0);
}
