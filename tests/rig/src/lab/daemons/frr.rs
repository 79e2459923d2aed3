//! Configures FRR: zebra, bgpd, and optionally ospfd and bfdd. The daemons start unconfigured, and
//! vtysh then loads `frr.conf`. A daemon that read this shared file itself would stop at the first
//! section it does not know.
//!
//! Differences from FRR's defaults:
//!
//! - Routes need no policy. Unless the topology says otherwise, MEDs are compared across all
//!   neighbours, and a missing MED ranks worst, because Tierce encodes the ticket's term in them.
//! - Graceful restart is off, because it would keep the route of a dead site.
//! - OSPF throttling is reduced. By default a second change of an LSA within one second is dropped,
//!   and only received again after five.

use std::fmt::Write as _;

use super::{BgpNeighbor, BootSteps, DaemonSpec, NodeConfigContext, ReadinessCheck};
use crate::error::Result;

pub(super) const BGPD_PATH: &str = "/usr/lib/frr/bgpd";
pub(super) const VTYSH_PATH: &str = "/usr/bin/vtysh";
const ZEBRA_PATH: &str = "/usr/lib/frr/zebra";
const OSPFD_PATH: &str = "/usr/lib/frr/ospfd";
const BFDD_PATH: &str = "/usr/lib/frr/bfdd";

pub(super) fn configure(context: &NodeConfigContext<'_>) -> Result<BootSteps> {
    let file = context.write_config("frr.conf", &render_config(context))?;
    // Without `-f` the daemons would read the host's /etc/frr.
    let args = ["-f", "/dev/null", "-P", "0", "--log", "stdout"];
    let daemon = |name, path, vty| {
        DaemonSpec::new(name, path, &args).with_readiness_check(ReadinessCheck::UnixSocket(vty))
    };
    let mut daemons = vec![
        // Check readiness on the vty socket, not on zserv.api. zebra in FRR 10.3 loses its
        // connected routes if a zserv.api client disconnects during startup.
        daemon("zebra", ZEBRA_PATH, "/run/frr/zebra.vty"),
        daemon("bgpd", BGPD_PATH, "/run/frr/bgpd.vty"),
    ];
    if context.planned_node().config.ospf {
        daemons.push(daemon("ospfd", OSPFD_PATH, "/run/frr/ospfd.vty"));
    }
    if !context.planned_node().config.bfd_interval.is_zero() {
        daemons.push(daemon("bfdd", BFDD_PATH, "/run/frr/bfdd.vty"));
    }
    // The user frr must own /run/frr, because the daemons drop privileges before they create their
    // sockets there.
    let setup_script = "install -d -o frr -g frr /run/frr";
    Ok(BootSteps {
        setup_script,
        daemons,
        post_start_commands: vec![[VTYSH_PATH, "-f", &file].map(str::to_owned).to_vec()],
    })
}

fn render_config(context: &NodeConfigContext<'_>) -> String {
    let (planned_node, id) = (context.planned_node(), context.planned_node().router_id());
    let hold_secs = context.plan.bgp_hold_time.as_secs();
    let mut config = format!("hostname {}\n", planned_node.name);
    let bfd_ms = planned_node.config.bfd_interval.as_millis();
    if bfd_ms > 0 {
        let _ = write!(
            config,
            "bfd\n profile lab\n  transmit-interval {bfd_ms}\n  receive-interval {bfd_ms}\n  \
             detect-multiplier 3\n exit\nexit\n"
        );
    }
    for port in context.ospf_interfaces() {
        let _ = write!(
            config,
            "interface {port}\n ip ospf area 0\n ip ospf network point-to-point\n \
             ip ospf hello-interval 1\n ip ospf dead-interval 4\nexit\n"
        );
    }
    let _ = write!(
        config,
        "router bgp {}\n bgp router-id {id}\n no bgp ebgp-requires-policy\n \
         no bgp network import-check\n timers bgp {} {hold_secs}\n",
        planned_node.asn.unwrap_or_default(),
        (hold_secs / 3).max(1),
    );
    if context.plan.compares_all_meds {
        config += " bgp always-compare-med\n bgp bestpath med missing-as-worst\n";
    }
    let (family, mut families) = (context.family(), String::new());
    for BgpNeighbor { address: peer, asn, is_router } in context.bgp_neighbors() {
        let _ = write!(
            config,
            " neighbor {peer} remote-as {asn}\n neighbor {peer} timers connect 1\n \
             neighbor {peer} advertisement-interval 0\n neighbor {peer} graceful-restart-disable\n"
        );
        if bfd_ms > 0 {
            let _ = write!(config, " neighbor {peer} bfd\n neighbor {peer} bfd profile lab\n");
        }
        let _ = writeln!(families, "  neighbor {peer} activate");
        if is_router {
            let _ = writeln!(families, "  neighbor {peer} next-hop-self");
        } else {
            let _ = writeln!(config, " neighbor {peer} passive");
        }
    }
    let _ =
        write!(config, " address-family {family} unicast\n{families} exit-address-family\nexit\n");
    if planned_node.config.ospf {
        let _ = write!(
            config,
            "router ospf\n ospf router-id {id}\n timers throttle spf 0 20 200\n \
             timers throttle lsa all 0\n timers lsa min-arrival 0\nexit\n"
        );
    }
    config
}
