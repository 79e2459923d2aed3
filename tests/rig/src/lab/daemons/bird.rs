//! Configures BIRD 2. Tierce encodes the ticket's term in the BGP MED attribute, which decides at
//! once if the router compares MEDs across all neighbours. Graceful restart is off, because it
//! would keep the route of a dead site.
//!
//! A router can stand in for a site without Tierce: `birdc enable service` enables a static
//! protocol that announces the service address.

use std::fmt::Write as _;

use super::{BgpNeighbor, BootSteps, DaemonSpec, NodeConfigContext, ReadinessCheck};
use crate::error::Result;

pub(super) const BIRD_PATH: &str = "/usr/sbin/bird";

pub(super) fn configure(context: &NodeConfigContext<'_>) -> Result<BootSteps> {
    let file = context.write_config("bird.conf", &render_config(context))?;
    let bird = DaemonSpec::new("bird", BIRD_PATH, &["-f", "-c", &file]);
    let bird = bird.with_readiness_check(ReadinessCheck::UnixSocket("/run/bird/bird.ctl"));
    Ok(BootSteps { setup_script: "mkdir -p /run/bird", ..BootSteps::single_daemon(bird) })
}

fn render_config(context: &NodeConfigContext<'_>) -> String {
    let (planned_node, asn) =
        (context.planned_node(), context.planned_node().asn.unwrap_or_default());
    let hold_secs = context.plan.bgp_hold_time.as_secs();
    let (family, service) = (context.family(), ipnet::IpNet::from(context.plan.service.address));
    let med_switch = if context.plan.compares_all_meds { "on" } else { "off" };
    let mut config = format!(
        "log stderr all;\nrouter id {};\n\
         protocol device {{ scan time 1; }}\n\
         protocol direct {{ {family}; interface \"-lo\", \"*\"; }}\n\
         protocol kernel {{ {family} {{\n  import none;\n  \
         export where source != RTS_DEVICE && source != RTS_STATIC;\n}}; }}\n\
         protocol static service {{ disabled; {family}; route {service} blackhole; }}\n",
        planned_node.router_id(),
    );
    let bfd_ms = planned_node.config.bfd_interval.as_millis();
    if bfd_ms > 0 {
        let _ = writeln!(
            config,
            "protocol bfd {{ interface \"*\" {{ interval {bfd_ms} ms; multiplier 3; }}; }}"
        );
    }
    let bfd_switch = if bfd_ms > 0 { "on" } else { "off" };
    for (index, BgpNeighbor { address: peer, asn: peer_as, is_router }) in
        context.bgp_neighbors().into_iter().enumerate()
    {
        let (passive, export) = if is_router {
            ("off", "export where source = RTS_STATIC || source = RTS_BGP; next hop self")
        } else {
            ("on", "export none")
        };
        let _ = write!(
            config,
            "protocol bgp peer{index} {{\n  local as {asn};\n  neighbor {peer} as {peer_as};\n  \
             direct; passive {passive}; med metric {med_switch}; graceful restart off; \
             bfd {bfd_switch};\n  \
             hold time {hold_secs}; connect delay time 1; connect retry time 1; error wait time \
             1, 2;\n  \
             {family} {{ import all; {export}; }};\n}}\n"
        );
    }
    let ports: Vec<String> = context.ospf_interfaces().iter().map(|p| format!("\"{p}\"")).collect();
    if !ports.is_empty() {
        let _ = write!(
            config,
            "protocol ospf v2 {{\n  tick 1;\n  ipv4 {{ import all; export none; }};\n  area \
             0 {{\n    \
             interface {} {{ type ptp; hello 1; dead 4; }};\n  }};\n}}\n",
            ports.join(", ")
        );
    }
    config
}
