//! BIRD 2, with MED compared between all neighbours (the term is in it) and no graceful restart.
//!
//! A router of the lab that stands for a site as people have it today finds the service as the
//! static protocol `service`, disabled: `birdc enable service` announces it.

use std::fmt::Write as _;

use super::{Duties, Program, Ready, Site};
use crate::error::Result;

pub(super) const PROGRAM: &str = "/usr/sbin/bird";

pub(super) fn prepare(site: &Site<'_>) -> Result<Duties> {
    let file = site.write("bird.conf", &text(site))?;
    let bird = Program::new("bird", PROGRAM, &["-f", "-c", &file]);
    let bird = bird.ready(Ready::Socket("/run/bird/bird.ctl"));
    Ok(Duties { before: "mkdir -p /run/bird", ..Duties::of(bird) })
}

fn text(site: &Site<'_>) -> String {
    let (place, asn) = (site.place(), site.place().asn.unwrap_or_default());
    let hold = site.plan.hold_time.as_secs();
    let mut text = format!(
        "log stderr all;\nrouter id {};\n\
         protocol device {{ scan time 1; }}\n\
         protocol direct {{ ipv4; interface \"-lo\", \"*\"; }}\n\
         protocol kernel {{ ipv4 {{\n  import none;\n  \
         export where source != RTS_DEVICE && source != RTS_STATIC;\n}}; }}\n\
         protocol static service {{ disabled; ipv4; route {}/32 blackhole; }}\n",
        place.ip(),
        site.plan.service.address,
    );
    let bfd = place.node.bfd.as_millis();
    if bfd > 0 {
        let _ = writeln!(
            text,
            "protocol bfd {{ interface \"*\" {{ interval {bfd} ms; multiplier 3; }}; }}"
        );
    }
    let liveness = if bfd > 0 { "on" } else { "off" };
    for (number, (peer, peer_as, router)) in site.speakers().into_iter().enumerate() {
        let (passive, export) = if router {
            ("off", "export where source = RTS_STATIC || source = RTS_BGP; next hop self")
        } else {
            ("on", "export none")
        };
        let _ = write!(
            text,
            "protocol bgp peer{number} {{\n  local as {asn};\n  neighbor {peer} as {peer_as};\n  \
             direct; passive {passive}; med metric on; graceful restart off; \
             bfd {liveness};\n  \
             hold time {hold}; connect delay time 1; connect retry time 1; error wait time \
             1, 2;\n  \
             ipv4 {{ import all; {export}; }};\n}}\n"
        );
    }
    let ports: Vec<String> = site.ospf_ports().iter().map(|p| format!("\"{p}\"")).collect();
    if !ports.is_empty() {
        let _ = write!(
            text,
            "protocol ospf v2 {{\n  tick 1;\n  ipv4 {{ import all; export none; }};\n  area \
             0 {{\n    \
             interface {} {{ type ptp; hello 1; dead 4; }};\n  }};\n}}\n",
            ports.join(", ")
        );
    }
    text
}
