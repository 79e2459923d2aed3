//! What can be broken in a lab, and how it is mended.
//!
//! A plain cable that is cut takes the carrier of both ends with it, as a pulled plug does; one
//! with a switch in its middle dies silently. Power that goes takes a machine's processes, whatever
//! it had told the kernel, and its cables. A machine that is frozen stays on the network: its
//! kernel answers, its programs do not. They are stopped by SIGSTOP and not by the kernel's
//! freezer, for what is frozen there cannot even be killed, and would outlive a lab whose owner is.

use std::fmt::Write as _;
use std::process::Command;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use serde::{Deserialize, Serialize};

use super::{Cable, Kind, Lab};
use crate::error::{Result, RigError};

/// What is done.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FaultKind {
    /// Nothing passes a cable any more.
    Cut,
    /// It passes again; a program that was killed runs again.
    Heal,
    /// Time on the way, each way; the cable must have a switch.
    Delay(Duration),
    /// Share of packets lost; the cable must have a switch.
    Loss(f64),
    /// All processes of a node, or one program of it, stand still.
    Freeze,
    /// They go on.
    Thaw,
    /// SIGKILL to one program of a node.
    Kill,
    /// Everything of a node ends at once.
    PowerOff,
    /// It boots.
    PowerOn,
}

/// What is done to whom: `node`, `node:interface`, `node:program`, or `node:other` for what passes
/// between two nodes, whatever way it takes (cut and heal only).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Fault {
    /// What.
    pub kind: FaultKind,
    /// To whom.
    pub target: String,
}

impl Lab {
    /// Does a fault, or mends one. Doing it twice changes nothing.
    pub fn fault(&mut self, fault: &Fault) -> Result<()> {
        let (node, part) = match fault.target.split_once(':') {
            Some((node, part)) => (node, Some(part)),
            None => (fault.target.as_str(), None),
        };
        let number = self.number(node)?;
        let other = part.and_then(|name| self.plan.number(name)).filter(|other| *other != number);
        match (fault.kind, other) {
            (FaultKind::Cut, Some(other)) => return self.apart(number, other, true),
            (FaultKind::Heal, Some(other)) => return self.apart(number, other, false),
            _ => {}
        }
        match fault.kind {
            FaultKind::Cut => self.cables_of(number, part)?.iter().try_for_each(|l| {
                self.cut[*l] = true;
                self.plug(*l)
            }),
            FaultKind::Heal if part.is_some_and(|part| self.has_program(number, part)) => {
                self.restart(number, part.unwrap_or_default())
            }
            FaultKind::Heal => self.cables_of(number, part)?.iter().try_for_each(|l| {
                self.cut[*l] = false;
                self.plug(*l)
            }),
            FaultKind::Delay(delay) => self.change(number, part, |rule| rule.delay = delay),
            FaultKind::Loss(loss) => self.change(number, part, |rule| rule.loss = loss),
            FaultKind::Freeze | FaultKind::Thaw if part.is_some() => {
                let frozen = fault.kind == FaultKind::Freeze;
                let signal = if frozen { Signal::SIGSTOP } else { Signal::SIGCONT };
                self.process(number, part)?.signal(signal)
            }
            FaultKind::Freeze => self.freeze(number, true),
            FaultKind::Thaw => self.freeze(number, false),
            FaultKind::Kill => {
                self.process(number, part)?.kill();
                Ok(())
            }
            FaultKind::PowerOff => self.power_off(number),
            FaultKind::PowerOn => self.power_on(number),
        }
    }

    /// Cuts two nodes from each other alone, or ends that.
    fn apart(&mut self, a: usize, b: usize, cut: bool) -> Result<()> {
        let pair = [a.min(b), a.max(b)];
        if cut {
            self.apart.insert(pair)
        } else {
            self.apart.remove(&pair)
        };
        pair.iter().try_for_each(|node| self.keep_apart(*node))
    }

    /// Packets of those from whom a node is cut end where they arrive: the senders are not told.
    fn keep_apart(&self, node: usize) -> Result<()> {
        let others = self.apart.iter().filter(|pair| pair.contains(&node));
        let others = others.map(|pair| pair[usize::from(pair[0] == node)]);
        let ports = others.flat_map(|other| &self.plan.places[other].ports);
        let sources: Vec<String> = ports.map(|port| port.address.ip.to_string()).collect();
        let mut text = "table ip lab { }\ndelete table ip lab\n".to_owned();
        if !sources.is_empty() {
            let _ = write!(
                text,
                "table ip lab {{\n  chain arrives {{\n    type filter hook prerouting priority \
                 -400\n    \
                 ip saddr {{ {} }} drop\n  }}\n}}\n",
                sources.join(", ")
            );
        }
        let file = self.path(&self.plan.places[node].name).join("apart");
        std::fs::write(&file, text).map_err(RigError::system("cutting nodes apart"))?;
        let mut nft = Command::new("nft");
        self.spaces[node].place(nft.arg("-f").arg(file))?;
        let out = nft.output().map_err(RigError::system("nft (package nftables)"))?;
        let said = String::from_utf8_lossy(&out.stderr).trim().to_owned();
        let failed = || RigError::Program { what: "nft".to_owned(), code: out.status.code(), said };
        if out.status.success() { Ok(()) } else { Err(failed()) }
    }

    /// The cables of a node, or the one at an interface.
    fn cables_of(&self, node: usize, port: Option<&str>) -> Result<Vec<usize>> {
        let ports = &self.plan.places[node].ports;
        let wanted = ports.iter().filter(|p| port.is_none_or(|name| p.name == name));
        let found: Vec<usize> = wanted.map(|p| p.link).collect();
        let names = || ports.iter().map(|p| p.name.as_str()).collect::<Vec<_>>().join(", ");
        match port {
            Some(what) if found.is_empty() => {
                Err(RigError::NoSuch { what: what.to_owned(), there: names() })
            }
            _ => Ok(found),
        }
    }

    /// Whether a cable should carry: nobody cut it, and both ends have power.
    pub(super) fn whole(&self, link: usize) -> bool {
        // While the lab is built, what is not there yet is no fault.
        let on = |n: usize| self.nodes.get(n).is_none_or(|r| r.machine.is_on());
        let ends = self.plan.links[link].ends();
        !self.cut[link] && ends.iter().all(|(n, _)| self.plan.number(n).is_some_and(on))
    }

    /// Makes a cable what it should be.
    fn plug(&self, link: usize) -> Result<()> {
        let whole = self.whole(link);
        if let (Cable::Switched(number), Some(relay)) = (self.cables[link], &self.relay) {
            relay.change(number, |rule| rule.cut = !whole);
            return Ok(());
        }
        // The plug is pulled at the end that is no router: its neighbour sees the carrier go.
        let ends = self.plan.links[link].ends().map(|(n, port)| (self.plan.number(n), port));
        let router = |n: usize| self.plan.places[n].node.kind == Kind::Router;
        let (Some(node), port) = ends[usize::from(ends[0].0.is_some_and(router))] else {
            return Ok(());
        };
        self.spaces[node].ip(&["link", "set", port, if whole { "up" } else { "down" }])?;
        // The kernel forgets the ways over an interface that goes down.
        if whole { self.address(node) } else { Ok(()) }
    }

    fn change(
        &self,
        node: usize,
        port: Option<&str>,
        change: impl Fn(&mut crate::net::Rule),
    ) -> Result<()> {
        for link in self.cables_of(node, port)? {
            let (Cable::Switched(number), Some(relay)) = (self.cables[link], &self.relay) else {
                let what = self.plan.links[link].endpoints.join(" to ");
                return Err(RigError::PlainCable(what));
            };
            relay.change(number, &change);
        }
        Ok(())
    }

    fn process(&mut self, node: usize, name: Option<&str>) -> Result<&mut crate::proc::Proc> {
        let daemons = &mut self.nodes[node].daemons;
        let there: Vec<String> = daemons.iter().map(|(n, _)| n.clone()).collect();
        let wanted = name.unwrap_or_default();
        let found = daemons.iter_mut().find(|(n, _)| n == wanted).map(|(_, p)| p);
        let what = if wanted.is_empty() { "a program without a name" } else { wanted };
        let none = || RigError::NoSuch { what: what.to_owned(), there: there.join(", ") };
        found.ok_or_else(none)
    }

    fn has_program(&self, node: usize, name: &str) -> bool {
        self.nodes[node].duties.programs.iter().any(|p| p.name == name)
    }

    /// Starts one of the lab's own programs again, with what it is told after its start.
    fn restart(&mut self, node: usize, name: &str) -> Result<()> {
        let duties = self.nodes[node].duties.clone();
        self.process(node, Some(name))?.kill();
        for program in duties.programs.iter().filter(|p| p.name == name) {
            self.start_program(node, program)?;
        }
        self.tell(node)
    }

    fn freeze(&mut self, node: usize, frozen: bool) -> Result<()> {
        let running = &mut self.nodes[node];
        if !running.machine.is_on() {
            return Err(RigError::Off(running.machine.name().to_owned()));
        }
        running.frozen = frozen;
        let signal = if frozen { Signal::SIGSTOP } else { Signal::SIGCONT };
        // Twice: somebody may have been forking.
        for (pid, _) in [(); 2].iter().flat_map(|()| running.machine.processes()) {
            let _ = kill(pid, signal);
        }
        Ok(())
    }

    fn power_off(&mut self, node: usize) -> Result<()> {
        // Nothing may leave it any more, not even the end of a connection.
        let links = self.cables_of(node, None)?;
        let cut = self.cut.clone();
        for link in &links {
            self.cut[*link] = true;
        }
        let pulled = links.iter().try_for_each(|l| self.plug(*l));
        self.cut = cut;
        pulled?;
        let running = &mut self.nodes[node];
        running.frozen = false;
        running.machine.power_off();
        running.daemons.clear();
        Ok(())
    }

    fn power_on(&mut self, node: usize) -> Result<()> {
        if self.nodes[node].machine.is_on() {
            return Ok(());
        }
        self.nodes[node].machine.power_on()?;
        // What the former life told this kernel, a real one would have forgotten.
        self.spaces[node].ip(&["address", "flush", "dev", "lo", "scope", "global"])?;
        for port in &self.plan.places[node].ports {
            self.spaces[node].ip(&["address", "flush", "dev", &port.name])?;
        }
        let forget = "command -v nft >/dev/null || exit 0; nft flush ruleset";
        self.nodes[node].machine.run(super::shell(forget))?;
        if self.apart.iter().any(|pair| pair.contains(&node)) {
            self.keep_apart(node)?;
        }
        self.cables_of(node, None)?.iter().try_for_each(|l| self.plug(*l))?;
        self.address(node)?;
        self.start_all(node)
    }
}
