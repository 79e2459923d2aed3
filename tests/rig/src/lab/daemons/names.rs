//! Name servers: the lab's zone on BIND or Knot, and a resolver (unbound) that asks them.
//!
//! The first authority by name is the primary and takes updates from everybody in the lab; the
//! others follow it by NOTIFY and transfer. Records live for a second,
//! so that a client sees a move.

use std::fmt::Write as _;
use std::net::{Ipv4Addr, SocketAddrV4};

use super::{Duties, Program, Ready, Site};
use crate::error::Result;
use crate::lab::topology::Kind;

pub(super) const NAMED: &str = "/usr/sbin/named";
pub(super) const KNOTD: &str = "/usr/sbin/knotd";
pub(super) const UNBOUND: &str = "/usr/sbin/unbound";
/// The lab's zone, without the last dot.
pub(super) const ZONE: &str = "lab.test";

impl Site<'_> {
    /// Addresses of all authorities, the primary first.
    pub(super) fn authorities(&self) -> Vec<Ipv4Addr> {
        self.plan.of_kind(Kind::Authority).map(super::LabPlace::ip).collect()
    }

    fn listens(&self) -> Ready {
        Ready::Port(SocketAddrV4::new(self.place().ip(), 53))
    }

    /// Who this one follows, if it is not the primary itself.
    fn primary(&self) -> Option<Ipv4Addr> {
        self.authorities().first().copied().filter(|ip| *ip != self.place().ip())
    }

    fn zone(&self) -> Result<String> {
        let authorities: Vec<&str> =
            self.plan.of_kind(Kind::Authority).map(|p| p.name.as_str()).collect();
        let first = authorities.first().copied().unwrap_or_default();
        let mut text = format!("$TTL 1\n@ IN SOA {first}.{ZONE}. root.{ZONE}. 1 60 10 600 1\n");
        for name in authorities {
            let _ = writeln!(text, "@ IN NS {name}.{ZONE}.");
        }
        for place in &self.plan.places {
            let _ = writeln!(text, "{} IN A {}", place.name, place.ip());
        }
        let path = self.path("zone");
        let written = std::fs::write(&path, text);
        written.map_err(super::RigError::system(format!("writing {path}")))?;
        Ok(path)
    }
}

fn list(addresses: &[Ipv4Addr], end: &str) -> String {
    addresses.iter().fold(String::new(), |all, ip| all + &format!("{ip}{end}"))
}

pub(super) fn bind(site: &Site<'_>) -> Result<Duties> {
    let folder = site.folder().display().to_string();
    let role = match site.primary() {
        None => {
            let others = list(&site.authorities()[1..], "; ");
            let zone = site.zone()?;
            format!(
                "type primary; file \"{zone}\"; allow-update {{ any; }}; notify explicit; \
                 also-notify {{ {others}}};"
            )
        }
        Some(primary) => format!(
            "type secondary; file \"{folder}/copy\"; masterfile-format text; \
             primaries {{ {primary}; }};"
        ),
    };
    let text = format!(
        "options {{\n  directory \"{folder}\";\n  pid-file none;\n  \
         session-keyfile \"{folder}/session.key\";\n  listen-on {{ any; }};\n  \
         listen-on-v6 {{ none; }};\n  recursion no;\n  allow-query {{ any; }};\n  \
         allow-transfer {{ any; }};\n  notify-delay 0;\n}};\ncontrols {{ }};\n\
         zone \"{ZONE}\" {{ {role} }};\n"
    );
    let file = site.write("named.conf", &text)?;
    let named = Program::new("named", NAMED, &["-g", "-c", &file]).ready(site.listens());
    Ok(Duties::of(named))
}

pub(super) fn knot(site: &Site<'_>) -> Result<Duties> {
    let folder = site.folder().display().to_string();
    let mut remotes = String::new();
    let role = match site.primary() {
        None => {
            site.zone()?;
            let others = site.authorities().split_off(1);
            let names: Vec<String> = (0..others.len()).map(|n| format!("other{n}")).collect();
            for (name, ip) in names.iter().zip(others) {
                let _ = write!(remotes, "  - id: {name}\n    address: {ip}@53\n");
            }
            format!("    file: zone\n    notify: [{}]\n", names.join(", "))
        }
        Some(primary) => {
            let _ = write!(remotes, "  - id: primary\n    address: {primary}@53\n");
            "    file: copy\n    master: primary\n".to_owned()
        }
    };
    let remotes = if remotes.is_empty() { remotes } else { format!("remote:\n{remotes}") };
    let text = format!(
        "server:\n    listen: 0.0.0.0@53\n    rundir: {folder}\n\
         log:\n  - target: stderr\n    any: info\n\
         database:\n    storage: {folder}\n\
         acl:\n  - id: lab\n    address: 0.0.0.0/0\n    action: [update, transfer, notify]\n\
         {remotes}zone:\n  - domain: {ZONE}\n    storage: {folder}\n    acl: lab\n{role}"
    );
    let file = site.write("knot.conf", &text)?;
    let knotd = Program::new("knotd", KNOTD, &["-c", &file]).ready(site.listens());
    Ok(Duties::of(knotd))
}

pub(super) fn unbound(site: &Site<'_>) -> Result<Duties> {
    let mut text = format!(
        "server:\n  interface: 0.0.0.0\n  access-control: 0.0.0.0/0 allow\n  do-ip6: no\n  \
         username: \"\"\n  chroot: \"\"\n  directory: \"{}\"\n  pidfile: \"\"\n  use-syslog: no\n  \
         module-config: \"iterator\"\n  local-zone: \"test.\" nodefault\n\
         remote-control:\n  control-enable: no\nstub-zone:\n  name: \"{ZONE}\"\n",
        site.folder().display()
    );
    for ip in site.authorities() {
        let _ = writeln!(text, "  stub-addr: {ip}");
    }
    let file = site.write("unbound.conf", &text)?;
    let unbound = Program::new("unbound", UNBOUND, &["-d", "-p", "-c", &file]);
    Ok(Duties::of(unbound.ready(site.listens())))
}
