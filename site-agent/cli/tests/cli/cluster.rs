//! Tests a ticket's life cycle and a member's enrolment, with the real CLI and daemons.

use super::loopback::{LoopbackCluster, path_str};
use super::support::{run_tierce, run_tierce_at};

#[test]
fn grant_move_join_and_revoke_work_in_real_cluster() {
    let ticket = "[[ticket]]\nname = \"web\"\nmode = \"manual\"\nstop-budget = \"300ms\"\n";
    let mut cluster = LoopbackCluster::start(ticket, |_| ());
    let (ca, paris, ports) =
        (cluster.path("ca"), cluster.paris_socket.clone(), cluster.member_ports);
    let path = |name: &str| cluster.path(name);
    let json = |args: &[&str]| cluster.run_json_at_paris(args);
    let granted_term =
        json(&["tickets", "grant", "web", "--to", "paris"])["term"].as_u64().unwrap();
    let moved_term = json(&["tickets", "move", "web", "--to", "rome"])["term"].as_u64().unwrap();
    assert!(moved_term > granted_term, "terms only grow: {granted_term}, {moved_term}");
    let ticket = json(&["tickets", "show", "web"]);
    assert_eq!((&ticket["site"], ticket["term"].as_u64()), (&"rome".into(), Some(moved_term)));
    let plan = json(&["tickets", "move", "--plan", "web", "--to", "paris"]);
    assert_eq!((&plan["from"], &plan["to"]), (&"rome".into(), &"paris".into()));
    run_tierce_at(&paris, &["tickets", "grant", "web", "--to", "oslo"]).assert_failure(105);
    let history = json(&["tickets", "history", "web"]);
    assert!(history["decisions"].as_array().unwrap().len() >= 3, "{history}");

    // A new member enrols over the network. Its invitation works once, and it can renew its
    // certificate.
    let address = format!("127.0.0.1:{}", ports[0]);
    let invite = ["invite", "oslo", "--ca", path_str(&ca), "--role", "site"];
    let invitation =
        run_tierce(&[&invite[..], &["--address", &address]].concat()).assert_success().stdout;
    let (oslo, second_dir) = (path("oslo"), path("again"));
    run_tierce(&["join", invitation.trim(), "--dir", path_str(&oslo)]).assert_success();
    run_tierce(&["join", invitation.trim(), "--dir", path_str(&second_dir)]).assert_failure(1);
    run_tierce(&["pki", "rotate", "--dir", path_str(&oslo), "--address", &address])
        .assert_success();

    run_tierce_at(&paris, &["tickets", "revoke", "web"]).assert_success();
    (cluster.site_agents, cluster.arbitrator) = ([None, None], None);
    run_tierce_at(&paris, &["status"]).assert_failure(102);
}
