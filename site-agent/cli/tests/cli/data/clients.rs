//! Tests that the client set-ups of docs/how-to/clients.md find the new primary. The clients run on
//! the arbitrator's machine.

use std::fs;
use std::process::Command;

use tierce_api::control::CopyState::{Primary, Synchronous};
use tierce_rig::data_store::{PARIS, ROME};
use tierce_rig::has_root_and_programs;
use tierce_rig::net::VirtualNetwork;
use tierce_rig::tierce::ARBITRATOR;

use super::ReplicationScenario;

const CLIENTS_DOC: &str = include_str!("../../../../../docs/how-to/clients.md");
const CLIENTS_SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cli/data/clients.sh");

/// Returns the first code block in `language` from docs/how-to/clients.md, with its example
/// addresses replaced by those of the test machines.
fn doc_code_block(language: &str, first_site: usize) -> String {
    let (_, rest) = CLIENTS_DOC.split_once(&format!("```{language}\n")).unwrap();
    let addresses = [("10.0.0.53", ARBITRATOR), ("10.0.0.1", first_site), ("10.0.0.2", ROME)];
    let text = rest.split_once("```").unwrap().0.to_owned();
    addresses
        .iter()
        .fold(text, |text, (ip, n)| text.replace(ip, &VirtualNetwork::address(*n).to_string()))
}

#[test]
fn libpq_and_pgbouncer_follow_a_move_and_a_power_loss() {
    if !has_root_and_programs(&["/usr/sbin/pgbouncer", "/usr/sbin/knotd"]) {
        return;
    }
    let Some(mut scenario) =
        ReplicationScenario::start("postgresql", "max-loss = \"0\"\nrejoin = \"rewind\"")
    else {
        return;
    };
    let dir = scenario.data_dir(PARIS).with_file_name("");
    fs::write(dir.join("libpq"), doc_code_block("text", PARIS)).unwrap();
    fs::write(dir.join("pgbouncer.ini"), doc_code_block("ini", PARIS)).unwrap();
    let mut clients = Command::new(CLIENTS_SCRIPT);
    clients.arg(&dir).arg(VirtualNetwork::address(ARBITRATOR).to_string());
    let log = dir.join("clients.log");
    let _clients =
        scenario.cluster.machine(ARBITRATOR).start_process("clients", clients, &log).unwrap();

    scenario.wait_for_copy_states(PARIS, [Primary, Synchronous]);
    scenario.run_database_statement(PARIS, "create role app login; grant all on t to app");
    for site in [PARIS, ROME] {
        scenario.run_shell(site, "echo host all app all trust >> $DATA/pg_hba.conf").unwrap();
        scenario.run_database_statement(site, "select pg_reload_conf()");
        let dns = doc_code_block("toml", site).replace("/etc/tierce/", &dir.display().to_string());
        let file = fs::read_to_string(scenario.cluster.config_path(site)).unwrap();
        fs::write(scenario.cluster.config_path(site), file + &dns).unwrap();
        scenario.run_tierce_checked(site, "config reload");
    }

    let wait_for_client_writes = |scenario: &ReplicationScenario, site: usize| {
        let lines = |client: &str| fs::read_to_string(dir.join(client)).unwrap_or_default();
        let count =
            |client| lines(client).matches(&format!("{}\n", VirtualNetwork::address(site))).count();
        let before = ["libpq.written", "pgbouncer.written"].map(|client| (client, count(client)));
        for (client, before) in before {
            scenario.wait_until(site, client, || (count(client) > before + 5).then_some(()));
        }
    };
    wait_for_client_writes(&scenario, PARIS);
    scenario.run_tierce_checked(PARIS, "tickets move db --to rome");
    wait_for_client_writes(&scenario, ROME);
    scenario.wait_for_copy_states(PARIS, [Synchronous, Primary]);
    // Isolate rome before powering it off. The rig's machines share one kernel, which would
    // otherwise send TCP resets that a real machine without power never sends.
    scenario.cluster.net().isolate(ROME);
    scenario.cluster.power_off(ROME);
    wait_for_client_writes(&scenario, PARIS);
}
