//! Two sites with real Pacemaker clusters of two nodes each,
//! as most users have them before they meet Tierce.

use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use tierce_api::control::{Ask, TicketState};
use tierce_api::query::GetStatus;
use tierce_rig::sites::{Manager, NAMES, Sites, machines};

use super::machines::may_run;
use super::planned::{crash_until_handover, move_slow_service};
use super::sites::{plan, served, wait};

/// Seconds for which an operation of another service keeps Pacemaker busy:
/// longer than any lease here.
const BUSY: u64 = 14;

fn at(sites: &Sites, site: usize) -> Option<usize> {
    sites.places("web").into_iter().find(|n| machines(site).contains(n))
}

fn never_twice(sites: &Sites) {
    assert!(
        sites.twice("web").is_none(),
        "{:?}{}{}{}",
        sites.twice("web"),
        sites.shown(0),
        sites.shown(1),
        sites.tails()
    );
}

/// Has the service run on the second node, whose agent follows the other one.
fn on_the_follower(sites: &Sites, site: usize) -> usize {
    let [acts, follows] = [machines(site).start, machines(site).start + 1];
    let name = tierce_rig::cluster::Cluster::name(follows);
    wait(sites, "the follower passes questions on", || {
        sites.ask(follows, &GetStatus { linear: false })?.is_ok().then_some(())
    });
    let moved = format!("crm_resource --resource web --move --node {name}");
    wait(sites, "the follower may run it", || {
        sites.shell(acts, &moved)?;
        Some(())
    });
    wait(sites, "the follower runs it", || at(sites, site).filter(|n| *n == follows))
}

fn move_to(sites: &Sites, site: usize) {
    let ask = Ask::Move {
        name: "web".into(),
        to: NAMES[site].into(),
        note: String::new(),
        wait_ms: 50_000,
    };
    // A site whose last stop is not confirmed yet is refused, and says so: one asks again.
    wait(sites, "the move", || match sites.ask(machines(1 - site).start, &ask)? {
        Ok(_) => Some(()),
        Err(e) if e.code == 113 => None,
        Err(e) => panic!("{e:?}{}", sites.tails()),
    });
}

#[test]
fn a_service_runs_once_whatever_becomes_of_the_agent_and_whoever_grants_by_hand() {
    if !may_run(&tierce_rig::pacemaker::PROGRAMS) {
        return;
    }
    let (sites, _) = served(&plan(0, Manager::Pacemaker));
    let [paris, rome] = [0, 1].map(|site| machines(site).start);
    assert!(at(&sites, 0).is_some(), "{}", sites.tails());

    // By hand, where the ticket is not.
    sites.shell(rome, "crm_ticket --ticket web --grant --force").unwrap();
    wait(&sites, "it is taken back", || {
        let said = sites.shell(rome, "crm_ticket --ticket web --get-attr granted")?;
        (said.trim() == "false").then_some(())
    });
    std::thread::sleep(Duration::from_secs(2));
    assert_eq!(at(&sites, 1), None, "{}", sites.tails());
    never_twice(&sites);
    // Somebody removes the constraints, as the pages tell it, or changes them;
    // and one is left over.
    let shown = || sites.shell(rome, "cibadmin --query --scope constraints").unwrap_or_default();
    let whole = |text: &str| {
        text.contains("tierce-guard-web-web")
            && text.contains("-INFINITY")
            && !text.contains("left-over")
    };
    let left = "<rsc_location id='tierce-guard-left-over' rsc='web' node='x' score='0'/>";
    for change in [
        "--force --delete-all --xpath \"//rsc_location[starts-with(@id,'tierce-guard-')]\""
            .to_owned(),
        "--modify --xml-text \"<rule id='tierce-guard-web-web-rule' score='-100'/>\"".to_owned(),
        format!("--create --scope constraints --xml-text \"{left}\""),
    ] {
        assert!(whole(&shown()), "{}", shown());
        sites.shell(rome, &format!("cibadmin {change}")).unwrap_or_else(|| panic!("{change}"));
        wait(&sites, "the constraints are mended", || whole(&shown()).then_some(()));
    }
    // The ticket is revoked where it is.
    sites.shell(paris, "crm_ticket --ticket web --revoke --force").unwrap();
    std::thread::sleep(Duration::from_secs(1));
    wait(&sites, "it is granted again", || at(&sites, 0));

    // Planned: it has stopped there before it starts here.
    move_to(&sites, 1);
    assert!(at(&sites, 1).is_some(), "it serves when the command ends{}", sites.tails());

    // Nobody is left to revoke the ticket at the other site, but for the guards.
    for (pid, name) in sites.node(rome).machine().processes() {
        if name.starts_with("tierce-agent") || name == "sh" {
            kill(pid, Signal::SIGSTOP).unwrap();
        }
    }
    wait(&sites, "taken over from a frozen agent", || at(&sites, 0));
    assert_eq!(at(&sites, 1), None, "its guard has ended it{}", sites.tails());

    // The node whose agent acts loses its power, while the service runs on the other one.
    on_the_follower(&sites, 0);
    for (pid, _) in sites.node(rome).machine().processes() {
        let _ = kill(pid, Signal::SIGCONT);
    }
    wait(&sites, "the other site can take over", || {
        let status = sites.acting(1)?.1;
        status.tickets.iter().any(|t| t.name == "web" && t.state == TicketState::Held).then_some(())
    });
    sites.node(paris).machine().power_off();
    wait(&sites, "the other site takes over", || at(&sites, 1));
    never_twice(&sites);

    // The site is cut off.
    for n in machines(1) {
        sites.net().isolate(n);
    }
    wait(&sites, "a site that is cut off ends it", || sites.places("web").is_empty().then_some(()));
    never_twice(&sites);
}

#[test]
fn a_lease_ends_in_time_while_pacemaker_is_busy_with_another_service() {
    if !may_run(
        &[&tierce_rig::pacemaker::PROGRAMS[..], &["/usr/lib/ocf/resource.d/heartbeat/Delay"]]
            .concat(),
    ) {
        return;
    }
    let sites = Sites::start(&plan(0, Manager::Pacemaker)).unwrap();
    let (resource, constraint) = sites.witnessed("web");
    for site in 0..2 {
        sites.configure(site, &format!("{resource}{}", Sites::slow(BUSY)), &constraint).unwrap();
    }
    let ask = Ask::Grant { name: "web".into(), to: NAMES[0].into(), wait_ms: 20_000 };
    wait(&sites, "the first site has the ticket", || {
        sites.ask(machines(0).start, &ask)?.is_ok().then_some(())
    });
    on_the_follower(&sites, 0);

    sites.keep_busy(0, true).unwrap();
    sites.cut(0, true);
    let cut = Instant::now();
    wait(&sites, "the other site takes over", || at(&sites, 1));
    assert!(cut.elapsed() < Duration::from_secs(BUSY), "this would prove nothing");
    never_twice(&sites);
    sites.cut(0, false);
    // The command ends when the service is there, however long Pacemaker takes.
    wait(&sites, "the first site is back", || {
        let status = sites.acting(0)?.1;
        status.tickets.iter().any(|t| t.name == "web" && t.state == TicketState::Held).then_some(())
    });
    // The ticket is back before Pacemaker takes commands on every node.
    wait(&sites, "the slow service is told to stop", || sites.keep_busy(0, false));
    // A busy Pacemaker probes nothing. Without the probe, the site cannot confirm its last stop.
    wait(&sites, "both nodes have probed the service", || {
        let status = sites.shell(machines(0).start, "cibadmin --query --scope status")?;
        let probed = status.matches("<lrm_resource id=\"web\"").count();
        (probed == Manager::Pacemaker.nodes(0).len()).then_some(())
    });
    sites.keep_busy(0, true).unwrap();
    move_to(&sites, 0);
    assert!(at(&sites, 0).is_some(), "{}", sites.tails());
    never_twice(&sites);
}

#[test]
fn a_slow_move_fences_no_node_and_a_crash_loop_moves_the_ticket() {
    if may_run(&tierce_rig::pacemaker::PROGRAMS) {
        crash_until_handover(&move_slow_service(Manager::Pacemaker));
    }
}
