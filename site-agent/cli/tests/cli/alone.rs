//! Members that are lost, alone, or have moved: the real commands with the real daemons.

use std::fs;
use std::net::UdpSocket;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use nix::sys::signal::Signal;

use super::support::{run_program, tierce, tierce_at};
use super::world::{Cluster, text, until};

/// A frozen ticket. Its service is a file `SITE.runs`.
const FROZEN: &str = "[[ticket]]\nname = \"web\"\nloss-policy = \"freeze\"\n\
    [[ticket.resource]]\nid = \"file\"\nagent = \"ocf:test:file\"\n\
    params = { path = \"{dir}/{site}.runs\" }\n";

fn file_agent(dir: &Path) {
    let agent = dir.join("ocf/resource.d/test/file");
    fs::create_dir_all(agent.parent().unwrap()).unwrap();
    let script = "#!/bin/sh\nf=$OCF_RESKEY_path\n\
        case $1 in start) : >$f;; stop) rm -f $f;; monitor) [ -e $f ] || exit 7;; esac\n";
    fs::write(&agent, script).unwrap();
    fs::set_permissions(agent, fs::Permissions::from_mode(0o755)).unwrap();
}

/// Repeats a command until it works and prints these words.
fn says(socket: &Path, command: &str, words: &str) {
    until(command, || {
        let mut run = tierce_at(socket, &command.split(' ').collect::<Vec<_>>());
        run.code = i32::from(!run.out.contains(words));
        run
    });
}

#[test]
fn the_last_site_goes_on_alone_and_one_that_comes_back_stops() {
    let ticket = "[[ticket]]\nname = \"web\"\nmode = \"auto\"\nstop-budget = \"300ms\"\n";
    let mut c = Cluster::form(ticket, |_| ());
    let rome = c.rome.clone();
    let alone = ["sites", "go-alone", "--yes"];
    let term = |json: serde_json::Value| json["term"].as_u64().unwrap();
    let first = term(c.json(&["tickets", "grant", "web", "--to", "paris"]));
    let refused = tierce_at(&rome, &alone);
    assert_eq!(refused.code, 113);
    assert!(refused.err.contains("a majority is at work"), "{refused:#?}");
    for words in ["while it is cut off", "power", "fence devices", "wipe their disks"] {
        assert!(refused.err.contains(words), "{refused:#?}");
    }

    (c.sites[0], c.arbitrator) = (None, None);
    until("the end of the old lease", || tierce_at(&rome, &alone));
    until("the service at rome", || {
        let mut run = tierce_at(&rome, &["-o", "json", "tickets", "show", "web"]);
        run.code = i32::from(!run.out.contains("\"site\": \"rome\""));
        run
    });
    let second = term(tierce_at(&rome, &["-o", "json", "tickets", "show", "web"]).ok().json());
    assert!(second >> 48 > first >> 48, "a new generation: {first}, {second}");

    // Somebody finds the old machines and switches them on. The authority's folder is at rome.
    let file = c.at("paris.toml");
    let text = fs::read_to_string(&file).unwrap();
    let kept: Vec<&str> = text.lines().filter(|l| !l.starts_with("ca = ")).collect();
    fs::write(&file, kept.join("\n")).unwrap();
    c.start_arbitrator();
    c.start_site(0);
    until("the end of paris", || {
        let mut run = tierce_at(&c.paris, &["status"]);
        run.code = i32::from(!run.out.contains("certificates were taken back"));
        run
    });
    let web = tierce_at(&rome, &["-o", "json", "tickets", "show", "web"]).ok().json();
    assert_eq!((&web["site"], web["term"].as_u64()), (&"rome".into(), Some(second)));
}

#[test]
fn two_sites_keep_a_manual_ticket_force_it_and_become_whole_again() {
    let mut c = Cluster::of(2, FROZEN, file_agent);
    let (paris, rome) = (c.paris.clone(), c.rome.clone());
    let files = ["paris.runs", "rome.runs"].map(|file| c.at(file));
    let runs = || files.each_ref().map(|file| file.exists());
    says(&paris, "tickets grant web --to paris", "runs at paris");

    // Paris is silent, and its service runs on.
    c.sites[0].as_ref().unwrap().signal(Signal::SIGSTOP).unwrap();
    says(&rome, "tickets show web", "tierce tickets grant web --to rome --force");
    let asked = tierce_at(&rome, &["tickets", "grant", "web", "--to", "rome", "--force"]);
    assert!(asked.code != 0 && asked.err.contains("it runs at two sites"), "{asked:#?}");
    assert_eq!(runs(), [true, false]);
    says(&rome, "tickets grant web --to rome --force --yes", "runs at rome");
    assert_eq!(runs(), [true, true]);
    says(&rome, "status", "degraded: paris has not rejoined since a forced grant");
    c.sites[0].as_ref().unwrap().signal(Signal::SIGCONT).unwrap();
    until("the end of the older term", || {
        let mut run = tierce_at(&paris, &["status"]);
        run.code = i32::from(runs() != [false, true]);
        run
    });
    says(&rome, "tickets move web --to paris", "runs at paris");
    assert!(!tierce_at(&rome, &["status"]).out.contains("diverged"), "only one site has forced");

    // Rome is lost. Paris keeps the ticket, revokes it, and takes it again after a restart.
    c.sites[1] = None;
    says(&paris, "tickets show web", "tierce tickets revoke web --force");
    std::thread::sleep(std::time::Duration::from_millis(1_500)); // beyond the lease
    says(&paris, "status", "degraded: web runs at paris without a lease");
    assert_eq!(runs(), [true, false]);
    tierce_at(&paris, &["tickets", "revoke", "web", "--force"]).ok();
    assert_eq!(runs(), [false, false]);
    c.sites[0] = None;
    c.start_site(0);
    says(&paris, "tickets grant web --to paris --force --yes", "runs at paris");
    c.start_site(1);
    says(&paris, "tickets move web --to rome", "runs at rome");
    assert_eq!(runs(), [false, true]);
}

#[test]
fn status_warns_after_both_sites_have_forced_until_the_data_is_checked() {
    let mut c = Cluster::of(2, FROZEN, file_agent);
    says(&c.paris, "tickets grant web --to paris", "runs at paris");
    says(&c.rome, "status", "ok");
    c.sites[0] = None;
    says(&c.rome, "tickets grant web --to rome --force --yes", "runs at rome");
    c.sites[1] = None;
    c.start_site(0);
    says(&c.paris, "tickets grant web --to paris --force --yes", "runs at paris");
    c.start_site(1);
    for site in [&c.paris, &c.rome] {
        says(site, "status", "degraded: the data of web may have diverged");
    }
    says(&c.rome, "tickets resume web", "counts as checked");
    until("the end of the warning", || tierce_at(&c.paris, &["status", "--check"]));
}

#[test]
fn doctor_works_at_an_arbitrator() {
    let c = Cluster::of(3, FROZEN, file_agent);
    says(&c.at("zurich/control.sock"), "doctor", "1 served");
}

#[test]
fn a_start_that_times_out_is_not_repeated_before_the_ticket_moves() {
    let ticket =
        FROZEN.replace("loss-policy = \"freeze\"", "mode = 'auto'\naccept-uncontained = ['*']");
    let c = Cluster::of(3, &(ticket + "start-timeout = \"1s\"\n"), |dir| {
        file_agent(dir);
        let agent = dir.join("ocf/resource.d/test/file");
        let hangs = "start) case $f in *paris.runs) echo >>$f.tries; sleep 9;; esac;";
        fs::write(&agent, fs::read_to_string(&agent).unwrap().replace("start)", hangs)).unwrap();
    });
    says(&c.rome, "tickets grant web --to rome", "rome");
    let moved = tierce_at(&c.paris, &["tickets", "move", "web", "--to", "paris", "--yes"]);
    assert!(moved.err.contains("did not start"), "{moved:#?}");
    assert_eq!(fs::read_to_string(c.at("paris.runs.tries")).unwrap(), "\n");
}

#[test]
fn a_cluster_of_one_member_runs_its_service() {
    let c = Cluster::of(1, FROZEN, file_agent);
    says(&c.paris, "tickets grant web --to paris", "runs at paris");
    assert!(c.at("paris.runs").exists());
}

#[test]
fn a_site_does_not_found_a_second_cluster_by_hand() {
    let mut c = Cluster::of(3, FROZEN, file_agent);
    says(&c.rome, "tickets grant web --to rome", "runs at rome");
    c.sites = [None, None];
    fs::remove_dir_all(c.at("rome/store")).unwrap();
    let file = c.at("rome.toml");
    fs::write(&file, fs::read_to_string(&file).unwrap().replace("paris", "turin")).unwrap();
    let run = run_program("tierce-agent", &["run", "--config", text(&file)]);
    assert!(run.code != 0 && run.err.contains("tierce sites go-alone"), "{run:#?}");
}

#[test]
fn a_reload_takes_the_new_address_of_the_arbitrator_and_admit_tells_the_other_site() {
    let mut c = Cluster::of(3, FROZEN, file_agent);
    let old = format!(":{}\"", c.ports[2]);
    c.ports[2] = UdpSocket::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
    c.arbitrator = None;
    c.start_arbitrator();
    let (file, new) = (c.at("paris.toml"), format!(":{}\"", c.ports[2]));
    fs::write(&file, fs::read_to_string(&file).unwrap().replace(&old, &new)).unwrap();
    says(&c.paris, "config reload", "new addresses");
    says(&c.paris, "sites admit zurich", "votes");
    // Rome still has the old file, and needs the arbitrator for a majority.
    c.sites[0] = None;
    says(&c.rome, "tickets grant web --to rome", "runs at rome");
}

/// `TIERCE_DISASTERS` sets the number of seeds.
#[test]
fn the_disaster_drill_passes() {
    for seed in 0..std::env::var("TIERCE_DISASTERS").map_or(1, |n| n.parse().unwrap()) {
        // Holders and terms are judged here, not the speed of a loaded machine.
        let moved = if seed % 2 == 1 { "'move', " } else { "" };
        let drill = format!(
            "level = 'lab'\nexpect.allowance = '5s'\n\
             lab = {{ faults = [{moved}'disaster'], seed = {seed} }}\n"
        );
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("disaster.toml");
        fs::write(&file, drill).unwrap();
        let run = tierce(&["drill", "run", "--kept", text(dir.path()), text(&file)]).ok();
        assert!(run.out.contains("zurich has the authority's signed list"), "{run:#?}");
    }
}
