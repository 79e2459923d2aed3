//! Routine administration of two three-node sites through the real CLI.

use std::assert_matches;
use std::process::Command;

use nix::sys::signal::{Signal, kill};
use tierce_api::control::{ControlOp, ValueChange};
use tierce_api::query::{GetHistory, GetStatus};
use tierce_cib::xml::Document;
use tierce_cluster::control::call_node;
use tierce_cluster::findings;
use tierce_cluster::request::{GetCib, ReopenTicket};
use tierce_rig::Programs;
use tierce_rig::cluster::BmcCluster;
use tierce_rig::sites::{
    ClusterStack, MEMBER_NAMES, MultiNodeRig, NODES_PER_SITE, site_machine_indices,
};

use super::harness::has_prerequisites;
use super::sites::{default_rig_options, start_sites_with_extra_resources, wait_until};

/// Runs `tierce --yes ARGS` against node `n`. Both `Ok` and `Err` carry stdout followed by stderr.
pub fn run_tierce_cli(sites: &MultiNodeRig, n: usize, args: &str) -> Result<String, String> {
    let socket = sites.bmc(n).lock_machine().path_seen_from_host("/run/tierce/site.sock").unwrap();
    let mut command =
        Command::new(Programs::locate_with_required_binaries().unwrap().path("tierce").unwrap());
    command.arg("--yes").args(args.split(' ')).env("TIERCE_SITE_SOCKET", socket);
    let out = command.output().unwrap();
    let text = String::from_utf8([out.stdout, out.stderr].concat()).unwrap();
    if out.status.success() { Ok(text) } else { Err(text) }
}

pub fn fetch_cib(sites: &MultiNodeRig, n: usize) -> Document {
    let socket = sites.bmc(n).lock_machine().path_seen_from_host("/run/tierce/site.sock").unwrap();
    Document::parse(call_node(&socket, GetCib).unwrap()).unwrap()
}

/// Waits until a finding that contains `text` appears, or disappears if `is_present` is false.
fn wait_for_finding_presence(sites: &MultiNodeRig, n: usize, text: &str, is_present: bool) {
    wait_until(sites, &format!("{text}: {is_present}"), || {
        let findings = findings::collect_findings(
            &fetch_cib(sites, n),
            findings::ClusterManager::Tierce,
            &["web".to_owned()],
        );
        (findings.iter().any(|finding| finding.text.contains(text)) == is_present).then_some(())
    });
}

/// This resource has no monitor, so when the guard stops it, the cluster can find out only from the
/// guard's report.
const UNMONITORED_RESOURCE_XML: &str =
    r#"<primitive id="quiet" class="ocf" provider="heartbeat" type="Dummy"/>"#;

#[test]
fn commands_work_on_every_node_and_remedies_clear_findings() {
    if !has_prerequisites(&["/usr/lib/ocf/resource.d/heartbeat/Dummy"]) {
        return;
    }
    let extra_resources =
        format!("{UNMONITORED_RESOURCE_XML}{}", MultiNodeRig::slow_resource_xml(100));
    let (sites, host) = start_sites_with_extra_resources(
        &default_rig_options(0, ClusterStack::Tierce),
        &extra_resources,
        "",
    );
    let cli = |n, args: &str| {
        run_tierce_cli(&sites, n, args)
            .unwrap_or_else(|e| panic!("{args}: {e}{}", sites.log_tails()))
    };
    let rome = site_machine_indices(1).start;

    // Restart a passive agent of the standby site with the wrong site's certificate, so that it
    // cannot run. The resulting finding is checked further down.
    let (active, _) = wait_until(&sites, "an agent acts", || sites.find_active_agent(1));
    let misconfigured = site_machine_indices(1).find(|n| *n != active).unwrap();
    let file = sites.machine_file_path(misconfigured, "agent.toml");
    let original = std::fs::read_to_string(&file).unwrap();
    std::fs::write(&file, original.replace("rome/pki", "paris/pki")).unwrap();
    for (pid, name) in sites.bmc(misconfigured).lock_machine().processes() {
        if name.starts_with("tierce-agent") {
            kill(pid, Signal::SIGKILL).unwrap();
        }
    }

    wait_for_finding_presence(&sites, 0, "quiet runs under no ticket", true);
    wait_until(&sites, "status shows the remedy", || {
        format!("{:?}", sites.find_active_agent(0)?.1)
            .contains("tierce cluster set quiet")
            .then_some(())
    });
    cli(0, "cluster set quiet --ticket web");
    cli(rome, "cluster set quiet --no-ticket");
    wait_for_finding_presence(&sites, 0, "no ticket", false);
    wait_for_finding_presence(&sites, rome, "no ticket", false);

    let next = (host + 1) % NODES_PER_SITE;
    cli(0, &format!("cluster move web --to {}", BmcCluster::node_name(next)));
    assert_eq!(sites.machines_running_witness("web"), [next]);
    cli(0, "cluster set web --maintenance on");
    for refused in ["cluster restart web", "cluster stop web"] {
        assert!(run_tierce_cli(&sites, 0, refused).unwrap_err().contains("in maintenance"));
    }
    let status = cli(0, "cluster");
    let mut remedies = status.lines().filter_map(|line| line.strip_prefix("next: tierce "));
    cli(0, remedies.find(|remedy| remedy.contains("maintenance")).expect(&status));
    cli(0, "cluster restart web");
    wait_until(&sites, "the service has started three times", || {
        (sites.witness("web").run_history().len() == 3).then_some(())
    });
    assert!(
        run_tierce_cli(&sites, 0, &format!("nodes remove {}", BmcCluster::node_name(1)))
            .unwrap_err()
            .contains("agent.toml")
    );

    // Run the guard's stop command directly, without involving the node process. The cluster must
    // learn of the stop, and start the resource again.
    let state_file = "/run/resource-agents/Dummy-quiet.state";
    let quiet = || {
        site_machine_indices(0).find(|n| {
            sites.bmc(*n).lock_machine().path_seen_from_host(state_file).unwrap().exists()
        })
    };
    let n = quiet().unwrap();
    let stop = ["stop-ticket", "--node", &sites.node_config_path(n), "--ticket", "web"];
    sites.run_program(n, "tierce-agent", &stop).unwrap();
    wait_until(&sites, "the cluster has started it again", quiet);
    assert!(cli(n, "cluster").contains("the guard has stopped quiet"));

    // The lease expires while no other site can take the ticket, so the service restarts at the
    // same site.
    let term = sites.ticket_view(0, "web").unwrap().term;
    sites.set_site_isolated(0, true);
    sites.set_site_isolated(1, true);
    wait_until(&sites, "the agent has stopped it", || {
        let is_released = fetch_cib(&sites, 0)
            .root()
            .descendants()
            .any(|e| e.attr("released") == Some(&term.unwrap().to_string()));
        (is_released && sites.machines_running_witness("web").is_empty()).then_some(())
    });
    for n in site_machine_indices(0) {
        let socket =
            sites.bmc(n).lock_machine().path_seen_from_host("/run/tierce/site.sock").unwrap();
        assert!(
            call_node(
                &socket,
                ReopenTicket { ticket: "web".into(), requested_at: std::time::Duration::ZERO }
            )
            .is_err()
        );
    }
    sites.set_site_isolated(0, false);
    sites.set_site_isolated(1, true);
    wait_until(&sites, "it runs again", || sites.machines_running_witness("web").first().copied());
    assert_eq!(sites.ticket_view(0, "web").unwrap().term, term, "{}", sites.log_tails());
    sites.set_site_isolated(1, false);

    let test_output = cli(0, "fence test");
    assert_eq!(test_output.matches("has power").count(), NODES_PER_SITE, "{test_output}");
    assert!(site_machine_indices(0).all(|n| sites.bmc(n).ipmi_power_off_count() == 0));

    wait_for_finding_presence(
        &sites,
        active,
        &format!("{} has no agent", BmcCluster::node_name(misconfigured)),
        true,
    );
    std::fs::write(&file, original).unwrap();

    // Move the ticket under two difficulties: the request goes to a passive agent, and the target
    // site is busy with an unrelated start that takes 100 s.
    cli(rome, "cluster start slow");
    let (active, _) = wait_until(&sites, "an agent acts", || sites.find_active_agent(0));
    let (name, to, note) = ("web".into(), MEMBER_NAMES[1].into(), "a test".into());
    let request = ControlOp::Move { name, to, note, wait_ms: 20_000 };
    wait_until(&sites, "it has moved", || {
        sites.call_agent((active + 1) % NODES_PER_SITE, &request)?.is_ok().then_some(())
    });
    assert!(site_machine_indices(1).contains(&sites.machines_running_witness("web")[0]));
    wait_for_finding_presence(&sites, rome, "has no agent", false);
    for n in 0..2 * NODES_PER_SITE {
        // A local read shows no holder while its member lacks contact with the majority.
        let holder = wait_until(&sites, "the node's status shows a holder", || {
            sites.call_agent(n, &GetStatus { linear: false })?.ok()?.tickets[0].site.clone()
        });
        assert_eq!(holder, MEMBER_NAMES[1]);
    }
    // The other site's history has the changes of the CIB, and the node that got the move.
    wait_until(&sites, "the audit trail is complete", || {
        let rows = sites.call_agent(rome, &GetHistory { name: None, limit: 200 })?.ok()?;
        let records: Vec<_> = rows.into_iter().filter_map(|row| row.change).collect();
        let is_maintenance = |change: &ValueChange| {
            change.subject.contains("web") && change.subject.ends_with("/maintenance")
        };
        let has_edit = records.iter().any(|record| {
            record.site == MEMBER_NAMES[0] && record.changes.iter().any(is_maintenance)
        });
        (has_edit && records.iter().any(|record| record.note == "a test")).then_some(())
    });
    let stop = sites.call_agent((active + 1) % NODES_PER_SITE, &ControlOp::Stop { release: true });
    assert_matches!(stop, Some(Err(_)), "it would end another node's agent: {stop:?}");
}
