//! `tierce fence record` with Debian's `fence_ipmilan` and the BMCs of a site.

use tierce_rig::bmc::IPMI_CREDENTIALS;
use tierce_rig::has_root_and_programs;
use tierce_rig::sites::{MultiNodeOptions, MultiNodeRig};

/// The last line of the returned output is the exit code.
fn run_tierce_on_node(sites: &MultiNodeRig, node: usize, args: &str) -> String {
    let (socket, program) = ("/run/tierce/site.sock", env!("CARGO_BIN_EXE_tierce"));
    let line = format!("cd /run; TIERCE_SITE_SOCKET={socket} {program} {args} 2>&1; echo $?");
    sites.run_shell(node, &line).unwrap()
}

/// Returns the fence agent's name and its parameters for the BMC of `node`, as arguments for
/// `tierce fence record`.
fn bmc_agent_args(sites: &MultiNodeRig, node: usize) -> String {
    let cib = run_tierce_on_node(sites, node, "cib show");
    let value = |name: &str| {
        let (_, rest) = cib.split_once(&format!("\"power-{node}-{name}\"")).expect(&cib);
        rest.split_once("value=\"").unwrap().1.split('"').next().unwrap()
    };
    let ((user, password), ip, port) = (IPMI_CREDENTIALS, value("ip"), value("ipport"));
    let options = "lanplus=1 cipher=3 power_wait=0";
    format!("fence_ipmilan ip={ip} ipport={port} username={user} password={password} {options}")
}

#[test]
fn fence_record_omits_secrets_and_never_switches_ring_member() {
    if !has_root_and_programs(&["/usr/sbin/fence_ipmilan"]) {
        return;
    }
    let plan = MultiNodeOptions {
        tickets: vec!["web".into()],
        timing_profile: "lan".into(),
        ..MultiNodeOptions::default()
    };
    let sites = MultiNodeRig::start(&plan).unwrap();
    sites.configure_cib(0, "", "").unwrap();
    let record = |args: &str| run_tierce_on_node(&sites, 0, &format!("fence record {args}"));
    let member = bmc_agent_args(&sites, 1);

    let output = record(&format!("--out a.toml {member}"));
    assert!(output.ends_with("\n0\n") && !output.contains(IPMI_CREDENTIALS.1), "{output}");
    let file = sites.run_shell(0, "cat /run/a.toml").unwrap();
    assert!(file.contains("Chassis Power is on") && !file.contains("does"), "{file}");
    assert!(!file.contains(IPMI_CREDENTIALS.0) && !file.contains(IPMI_CREDENTIALS.1), "{file}");
    assert!(record(&format!("--out a.toml {member}")).contains("it exists"));

    let output = record(&format!("--yes --switch --out b.toml {member}"));
    assert!(output.contains("is in use") && output.ends_with("\n107\n"), "{output}");
    let output = record(&format!("--yes --switch --out b.toml {member} plug=spare"));
    assert!(output.contains("has no plugs"), "{output}");
    assert_eq!(sites.bmc(1).ipmi_power_off_count(), 0);
}
