//! Tests recovery from lost, isolated or relocated members, with the real CLI and daemons.

use std::fs;
use std::net::UdpSocket;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use nix::sys::signal::Signal;

use super::loopback::{LoopbackCluster, path_str, retry_until_success};
use super::support::{run_program, run_tierce, run_tierce_at};

/// The service is simulated by the file `SITE.runs`, which exists while it runs.
const FREEZE_POLICY_TICKET: &str = "[[ticket]]\nname = \"web\"\nloss-policy = \"freeze\"\n\
    [[ticket.resource]]\nid = \"file\"\nagent = \"ocf:test:file\"\n\
    params = { path = \"{dir}/{site}.runs\" }\n";

fn install_marker_file_resource_agent(dir: &Path) {
    let agent = dir.join("ocf/resource.d/test/file");
    fs::create_dir_all(agent.parent().unwrap()).unwrap();
    let script = "#!/bin/sh\nf=$OCF_RESKEY_path\n\
        case $1 in start) : >$f;; stop) rm -f $f;; monitor) [ -e $f ] || exit 7;; esac\n";
    fs::write(&agent, script).unwrap();
    fs::set_permissions(agent, fs::Permissions::from_mode(0o755)).unwrap();
}

/// Repeats `command` until its stdout contains `expected`. The exit code is ignored.
fn wait_for_output(socket: &Path, command: &str, expected: &str) {
    retry_until_success(command, || {
        let mut run = run_tierce_at(socket, &command.split(' ').collect::<Vec<_>>());
        run.exit_code = i32::from(!run.stdout.contains(expected));
        run
    });
}

#[test]
fn go_alone_raises_generation_and_locks_out_returning_site() {
    let ticket = "[[ticket]]\nname = \"web\"\nmode = \"auto\"\nstop-budget = \"300ms\"\n";
    let mut cluster = LoopbackCluster::start(ticket, |_| ());
    let rome = cluster.rome_socket.clone();
    let go_alone = ["sites", "go-alone", "--yes"];
    let term = |json: serde_json::Value| json["term"].as_u64().unwrap();
    let old_term = term(cluster.run_json_at_paris(&["tickets", "grant", "web", "--to", "paris"]));
    let refused = run_tierce_at(&rome, &go_alone);
    assert_eq!(refused.exit_code, 113);
    assert!(refused.stderr.contains("the cluster has a majority"), "{refused:#?}");
    for expected in ["while it is cut off", "power", "fence devices", "wipe their disks"] {
        assert!(refused.stderr.contains(expected), "{refused:#?}");
    }

    (cluster.site_agents[0], cluster.arbitrator) = (None, None);
    retry_until_success("the end of the old lease", || run_tierce_at(&rome, &go_alone));
    retry_until_success("the service at rome", || {
        let mut run = run_tierce_at(&rome, &["-o", "json", "tickets", "show", "web"]);
        run.exit_code = i32::from(!run.stdout.contains("\"site\": \"rome\""));
        run
    });
    let new_term = term(
        run_tierce_at(&rome, &["-o", "json", "tickets", "show", "web"])
            .assert_success()
            .parse_json(),
    );
    assert!(new_term >> 48 > old_term >> 48, "a new generation: {old_term}, {new_term}");

    // Bring the lost machines back. Remove `ca` from the configuration of paris first, because both
    // sites share that directory in this test and rome has taken it over.
    let file = cluster.path("paris.toml");
    let text = fs::read_to_string(&file).unwrap();
    let kept: Vec<&str> = text.lines().filter(|l| !l.starts_with("ca = ")).collect();
    fs::write(&file, kept.join("\n")).unwrap();
    cluster.start_arbitrator();
    cluster.start_site(0);
    retry_until_success("the end of paris", || {
        let mut run = run_tierce_at(&cluster.paris_socket, &["status"]);
        run.exit_code = i32::from(!run.stdout.contains("certificates were revoked"));
        run
    });
    let web = run_tierce_at(&rome, &["-o", "json", "tickets", "show", "web"])
        .assert_success()
        .parse_json();
    assert_eq!((&web["site"], web["term"].as_u64()), (&"rome".into(), Some(new_term)));
}

#[test]
fn two_site_cluster_recovers_after_forced_grant_and_revoke() {
    let mut cluster = LoopbackCluster::start_with_members(
        2,
        FREEZE_POLICY_TICKET,
        install_marker_file_resource_agent,
    );
    let (paris, rome) = (cluster.paris_socket.clone(), cluster.rome_socket.clone());
    let files = ["paris.runs", "rome.runs"].map(|file| cluster.path(file));
    let running = || files.each_ref().map(|file| file.exists());
    wait_for_output(&paris, "tickets grant web --to paris", "runs at paris");

    // The agent of paris is suspended, but its service keeps running.
    cluster.site_agents[0].as_ref().unwrap().signal(Signal::SIGSTOP).unwrap();
    wait_for_output(&rome, "tickets show web", "tierce tickets grant web --to rome --force");
    let unconfirmed = run_tierce_at(&rome, &["tickets", "grant", "web", "--to", "rome", "--force"]);
    assert!(
        unconfirmed.exit_code != 0 && unconfirmed.stderr.contains("it runs at two sites"),
        "{unconfirmed:#?}"
    );
    assert_eq!(running(), [true, false]);
    wait_for_output(&rome, "tickets grant web --to rome --force --yes", "runs at rome");
    assert_eq!(running(), [true, true]);
    wait_for_output(&rome, "status", "degraded: paris has not rejoined since a forced grant");
    cluster.site_agents[0].as_ref().unwrap().signal(Signal::SIGCONT).unwrap();
    retry_until_success("the end of the older term", || {
        let mut run = run_tierce_at(&paris, &["status"]);
        run.exit_code = i32::from(running() != [false, true]);
        run
    });
    wait_for_output(&rome, "tickets move web --to paris", "runs at paris");
    assert!(
        !run_tierce_at(&rome, &["status"]).stdout.contains("diverged"),
        "only one site has forced"
    );

    // Rome is lost. Paris keeps the ticket, revokes it, and takes it again after a restart.
    cluster.site_agents[1] = None;
    wait_for_output(&paris, "tickets show web", "tierce tickets revoke web --force");
    std::thread::sleep(std::time::Duration::from_millis(1_500)); // Outlast the lease.
    wait_for_output(&paris, "status", "degraded: web runs at paris without a lease");
    assert_eq!(running(), [true, false]);
    run_tierce_at(&paris, &["tickets", "revoke", "web", "--force"]).assert_success();
    assert_eq!(running(), [false, false]);
    cluster.site_agents[0] = None;
    cluster.start_site(0);
    wait_for_output(&paris, "tickets grant web --to paris --force --yes", "runs at paris");
    cluster.start_site(1);
    wait_for_output(&paris, "tickets move web --to rome", "runs at rome");
    assert_eq!(running(), [false, true]);
}

#[test]
fn forced_grants_at_both_sites_warn_of_divergence_until_resumed() {
    let mut cluster = LoopbackCluster::start_with_members(
        2,
        FREEZE_POLICY_TICKET,
        install_marker_file_resource_agent,
    );
    wait_for_output(&cluster.paris_socket, "tickets grant web --to paris", "runs at paris");
    wait_for_output(&cluster.rome_socket, "status", "ok");
    cluster.site_agents[0] = None;
    wait_for_output(
        &cluster.rome_socket,
        "tickets grant web --to rome --force --yes",
        "runs at rome",
    );
    cluster.site_agents[1] = None;
    cluster.start_site(0);
    wait_for_output(
        &cluster.paris_socket,
        "tickets grant web --to paris --force --yes",
        "runs at paris",
    );
    cluster.start_site(1);
    for site in [&cluster.paris_socket, &cluster.rome_socket] {
        wait_for_output(site, "status", "degraded: the data of web may have diverged");
    }
    wait_for_output(&cluster.rome_socket, "tickets resume web", "is marked as checked");
    retry_until_success("the end of the warning", || {
        run_tierce_at(&cluster.paris_socket, &["status", "--check"])
    });
}

#[test]
fn doctor_works_at_an_arbitrator() {
    let cluster = LoopbackCluster::start_with_members(
        3,
        FREEZE_POLICY_TICKET,
        install_marker_file_resource_agent,
    );
    wait_for_output(&cluster.path("zurich/control.sock"), "doctor", "1 served");
}

#[test]
fn timed_out_start_is_not_retried_before_ticket_moves() {
    let ticket = FREEZE_POLICY_TICKET
        .replace("loss-policy = \"freeze\"", "mode = 'auto'\naccept-uncontained = ['*']");
    let cluster =
        LoopbackCluster::start_with_members(3, &(ticket + "start-timeout = \"3s\"\n"), |dir| {
            install_marker_file_resource_agent(dir);
            let agent = dir.join("ocf/resource.d/test/file");
            let hangs = "start) case $f in *paris.runs) echo >>$f.tries; sleep 9;; esac;";
            fs::write(&agent, fs::read_to_string(&agent).unwrap().replace("start)", hangs))
                .unwrap();
        });
    wait_for_output(&cluster.rome_socket, "tickets grant web --to rome", "rome");
    let moved =
        run_tierce_at(&cluster.paris_socket, &["tickets", "move", "web", "--to", "paris", "--yes"]);
    assert!(moved.stderr.contains("did not start"), "{moved:#?}");
    assert_eq!(fs::read_to_string(cluster.path("paris.runs.tries")).unwrap(), "\n");
}

#[test]
fn single_member_cluster_runs_service() {
    let cluster = LoopbackCluster::start_with_members(
        1,
        FREEZE_POLICY_TICKET,
        install_marker_file_resource_agent,
    );
    wait_for_output(&cluster.paris_socket, "tickets grant web --to paris", "runs at paris");
    assert!(cluster.path("paris.runs").exists());
}

#[test]
fn wiped_site_refuses_to_bootstrap_second_cluster() {
    let mut cluster = LoopbackCluster::start_with_members(
        3,
        FREEZE_POLICY_TICKET,
        install_marker_file_resource_agent,
    );
    wait_for_output(&cluster.rome_socket, "tickets grant web --to rome", "runs at rome");
    cluster.site_agents = [None, None];
    fs::remove_dir_all(cluster.path("rome/store")).unwrap();
    let file = cluster.path("rome.toml");
    fs::write(&file, fs::read_to_string(&file).unwrap().replace("paris", "turin")).unwrap();
    let run = run_program("tierce-agent", &["run", "--config", path_str(&file)]);
    assert!(run.exit_code != 0 && run.stderr.contains("tierce sites go-alone"), "{run:#?}");
}

#[test]
fn reload_and_admit_propagate_new_arbitrator_address() {
    let mut cluster = LoopbackCluster::start_with_members(
        3,
        FREEZE_POLICY_TICKET,
        install_marker_file_resource_agent,
    );
    let old = format!(":{}\"", cluster.member_ports[2]);
    cluster.member_ports[2] = UdpSocket::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
    cluster.arbitrator = None;
    cluster.start_arbitrator();
    let (file, new) = (cluster.path("paris.toml"), format!(":{}\"", cluster.member_ports[2]));
    fs::write(&file, fs::read_to_string(&file).unwrap().replace(&old, &new)).unwrap();
    wait_for_output(&cluster.paris_socket, "config reload", "new addresses");
    wait_for_output(&cluster.paris_socket, "sites admit zurich", "votes");
    // Rome's agent.toml still has the old address. With paris down, rome gets a majority only if it
    // has learned the arbitrator's new address from the cluster.
    cluster.site_agents[0] = None;
    wait_for_output(&cluster.rome_socket, "tickets grant web --to rome", "runs at rome");
}

/// The drill runs once per seed. The environment variable `TIERCE_DISASTERS` sets the number of
/// seeds (default: 1).
#[test]
fn the_disaster_drill_passes() {
    for seed in 0..std::env::var("TIERCE_DISASTERS").map_or(1, |n| n.parse().unwrap()) {
        let moved = if seed % 2 == 1 { "'move', " } else { "" };
        // The outage may exceed its prediction by a generous 5 s (`expect.allowance`), because this
        // test checks holders and terms, not speed.
        let drill = format!(
            "level = 'lab'\nexpect.allowance = '5s'\n\
             lab = {{ faults = [{moved}'disaster'], seed = {seed} }}\n"
        );
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("disaster.toml");
        fs::write(&file, drill).unwrap();
        let run = run_tierce(&["drill", "run", "--kept", path_str(dir.path()), path_str(&file)])
            .assert_success();
        assert!(run.stdout.contains("zurich has the authority's signed list"), "{run:#?}");
    }
}
