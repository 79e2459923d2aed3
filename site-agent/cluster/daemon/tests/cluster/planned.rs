//! Planned moves and crash loops, with the same scenario for Tierce's nodes and for Pacemaker.

use std::time::{Duration, Instant};

use tierce_api::control::Ask;
use tierce_rig::cluster::Cluster;
use tierce_rig::sites::{Manager, NAMES, Sites, machines};

use super::machines::may_run;
use super::sites::{plan, served_with, wait};

/// It exceeds the whole lease of the profile `lan`.
const STOP_SECONDS: u64 = 7;

/// The slow resource runs on the second node, which under Pacemaker is a follower.
pub fn move_slow_service(manager: Manager) -> Sites {
    let resource = format!(
        r#"<primitive id="slow" class="ocf" provider="heartbeat" type="Delay">
<instance_attributes id="slow-p"><nvpair id="slow-1" name="startdelay" value="0"/>
<nvpair id="slow-2" name="mondelay" value="0"/>
<nvpair id="slow-3" name="stopdelay" value="{STOP_SECONDS}"/></instance_attributes></primitive>"#
    );
    let constraints = format!(
        r##"<rsc_ticket id="slow-t" rsc="slow" ticket="web" loss-policy="fence"/>
<rsc_location id="slow-l" rsc="slow"><rule id="slow-r" score="INFINITY">
<expression id="slow-e" attribute="#uname" operation="eq" value="{}"/></rule></rsc_location>"##,
        Cluster::name(1)
    );
    let (sites, _) = served_with(&plan(0, manager), &resource, &constraints);
    let agents = || -> Vec<_> {
        let processes = manager.nodes(0).flat_map(|n| sites.node(n).machine().processes());
        processes.filter(|(_, name)| name.starts_with("tierce-agent")).collect()
    };
    let agents_before = agents();
    let (name, to) = ("web".into(), NAMES[1].into());
    let request = Ask::Move { name, to, note: String::new(), wait_ms: 50_000 };
    let begun = Instant::now();
    wait(&sites, "the move", || match sites.ask(0, &request)? {
        Ok(_) => Some(()),
        Err(error) if error.code == 113 => None,
        Err(error) => panic!("{error:?}{}", sites.tails()),
    });
    assert!(begun.elapsed() >= Duration::from_secs(STOP_SECONDS), "{}", sites.tails());
    assert_eq!(agents(), agents_before, "a node has lost its power{}", sites.tails());
    assert!(sites.places("web").iter().any(|n| machines(1).contains(n)), "{}", sites.tails());
    assert!(sites.twice("web").is_none(), "{}", sites.tails());
    sites
}

/// Kills the service at the second site after each start, until the ticket has left.
pub fn crash_until_handover(sites: &Sites) {
    wait(sites, "the crash loop moves the ticket", || {
        let place = *sites.places("web").first()?;
        if machines(1).contains(&place) {
            // A kill before the first monitor could count as a failed start.
            std::thread::sleep(Duration::from_millis(300));
            sites.shell(place, "kill -KILL $(cat /run/resource-agents/witness*.pid)");
        }
        machines(0).contains(&place).then_some(())
    });
}

#[test]
fn a_slow_move_fences_no_node_and_a_crash_loop_moves_the_ticket() {
    if may_run(&["/usr/lib/ocf/resource.d/heartbeat/Delay"]) {
        crash_until_handover(&move_slow_service(Manager::Tierce));
    }
}
