//! Injects and repairs faults in a lab.
//!
//! Cutting a plain link (a veth pair) drops the carrier at both ends. Cutting a switched link only
//! discards its packets. A power-off kills the machine's processes and takes its links down, and
//! the next power-on resets its addresses and firewall rules. A frozen machine stays on the
//! network, where only its kernel responds. Freezing uses SIGSTOP, because processes in the
//! kernel's freezer cannot be killed and would remain if the lab's own process were killed.

use std::fmt::Write as _;
use std::process::Command;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use serde::{Deserialize, Serialize};

use super::{Lab, LabNodeKind, LinkBackend};
use crate::error::{Result, RigError};

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FaultKind {
    /// Drops all traffic on the target links, or between two nodes.
    Cut,
    /// Undoes a cut, or restarts the target program.
    Heal,
    /// One-way delay. Requires a switched link.
    Delay(Duration),
    /// Probability of packet loss, from 0 to 1. Requires a switched link.
    Loss(f64),
    /// Sends SIGSTOP to all processes of a node, or to one program.
    Freeze,
    Thaw,
    /// Sends SIGKILL to one program of a node.
    Kill,
    PowerOff,
    PowerOn,
}

/// A fault or repair. `target` is `node`, `node:interface`, `node:program` or `node:other`. The
/// last form means all traffic between two nodes, on any route, and only supports cut and heal.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Fault {
    pub kind: FaultKind,
    pub target: String,
}

impl Lab {
    /// Injects or repairs a fault. Applying it twice leaves the lab in the same state.
    pub fn apply_fault(&mut self, fault: &Fault) -> Result<()> {
        let (node, part) = match fault.target.split_once(':') {
            Some((node, part)) => (node, Some(part)),
            None => (fault.target.as_str(), None),
        };
        let index = self.node_index(node)?;
        let other =
            part.and_then(|name| self.plan.node_index(name)).filter(|other| *other != index);
        match (fault.kind, other) {
            (FaultKind::Cut, Some(other)) => return self.set_partitioned(index, other, true),
            (FaultKind::Heal, Some(other)) => return self.set_partitioned(index, other, false),
            _ => {}
        }
        match fault.kind {
            FaultKind::Cut => self.link_indices_of_node(index, part)?.iter().try_for_each(|l| {
                self.is_link_cut[*l] = true;
                self.sync_link_state(*l)
            }),
            FaultKind::Heal if part.is_some_and(|part| self.has_daemon_named(index, part)) => {
                self.restart_daemon(index, part.unwrap_or_default())
            }
            FaultKind::Heal => self.link_indices_of_node(index, part)?.iter().try_for_each(|l| {
                self.is_link_cut[*l] = false;
                self.sync_link_state(*l)
            }),
            FaultKind::Delay(delay) => {
                self.update_link_rules(index, part, |rule| rule.delay = delay)
            }
            FaultKind::Loss(loss) => {
                self.update_link_rules(index, part, |rule| rule.loss_probability = loss)
            }
            FaultKind::Freeze | FaultKind::Thaw if part.is_some() => {
                let frozen = fault.kind == FaultKind::Freeze;
                let signal = if frozen { Signal::SIGSTOP } else { Signal::SIGCONT };
                self.daemon_mut(index, part)?.signal(signal)
            }
            FaultKind::Freeze => self.set_frozen(index, true),
            FaultKind::Thaw => self.set_frozen(index, false),
            FaultKind::Kill => {
                self.daemon_mut(index, part)?.kill();
                Ok(())
            }
            FaultKind::PowerOff => self.power_off(index),
            FaultKind::PowerOn => self.power_on(index),
        }
    }

    fn set_partitioned(&mut self, a: usize, b: usize, cut: bool) -> Result<()> {
        let pair = [a.min(b), a.max(b)];
        if cut {
            self.partitioned_pairs.insert(pair)
        } else {
            self.partitioned_pairs.remove(&pair)
        };
        pair.iter().try_for_each(|node| self.install_partition_rules(*node))
    }

    /// Installs nftables rules on `node` that drop the packets of the peers it is partitioned from.
    /// The packets are dropped on arrival, so that the senders get no error.
    fn install_partition_rules(&self, node: usize) -> Result<()> {
        let peers = self.partitioned_pairs.iter().filter(|pair| pair.contains(&node));
        let peers = peers.map(|pair| pair[usize::from(pair[0] == node)]);
        let ports = peers.flat_map(|other| &self.plan.nodes[other].interfaces);
        let sources: Vec<String> = ports.map(|port| port.address.addr().to_string()).collect();
        let mut ruleset = "table inet lab { }\ndelete table inet lab\n".to_owned();
        let family = if self.plan.service.address.is_ipv4() { "ip" } else { "ip6" };
        if !sources.is_empty() {
            let _ = write!(
                ruleset,
                "table inet lab {{\n  chain arrives {{\n    type filter hook prerouting priority \
                 -400\n    \
                 {family} saddr {{ {} }} drop\n  }}\n}}\n",
                sources.join(", ")
            );
        }
        let file = self.file_path(&self.plan.nodes[node].name).join("apart");
        std::fs::write(&file, ruleset).map_err(RigError::io("writing the partition rules"))?;
        let mut nft = Command::new("nft");
        self.namespaces[node].enter_on_spawn(nft.arg("-f").arg(file))?;
        let out = nft.output().map_err(RigError::io("nft (package nftables)"))?;
        let stderr = String::from_utf8_lossy(&out.stderr).trim().to_owned();
        let failed = || RigError::ProgramFailed {
            command: "nft".to_owned(),
            exit_code: out.status.code(),
            stderr,
        };
        if out.status.success() { Ok(()) } else { Err(failed()) }
    }

    /// Returns only the link at the interface `port`, or all of the node's links if `port` is
    /// `None`. Fails if the node has no such interface.
    fn link_indices_of_node(&self, node: usize, port: Option<&str>) -> Result<Vec<usize>> {
        let ports = &self.plan.nodes[node].interfaces;
        let wanted = ports.iter().filter(|p| port.is_none_or(|name| p.name == name));
        let found: Vec<usize> = wanted.map(|p| p.link_index).collect();
        let names = || ports.iter().map(|p| p.name.as_str()).collect::<Vec<_>>().join(", ");
        match port {
            Some(what) if found.is_empty() => {
                Err(RigError::NotFound { name: what.to_owned(), available: names() })
            }
            _ => Ok(found),
        }
    }

    /// A link is up unless it was cut or one of its ends is powered off.
    pub(super) fn should_link_be_up(&self, link: usize) -> bool {
        // While the lab is being built, a node that does not exist yet counts as powered on.
        let is_on = |n: usize| self.nodes.get(n).is_none_or(|r| r.machine.is_on());
        let ends = self.plan.links[link].split_endpoints();
        !self.is_link_cut[link]
            && ends.iter().all(|(n, _)| self.plan.node_index(n).is_some_and(is_on))
    }

    fn sync_link_state(&self, link: usize) -> Result<()> {
        let is_up = self.should_link_be_up(link);
        if let (LinkBackend::Switched(index), Some(relay)) =
            (self.link_backends[link], &self.switched_links)
        {
            relay.update_rule(index, |rule| rule.is_cut = !is_up);
            return Ok(());
        }
        // Prefer to take down the end that is not a router, so that the router sees a loss of
        // carrier.
        let ends = self.plan.links[link]
            .split_endpoints()
            .map(|(n, port)| (self.plan.node_index(n), port));
        let is_router = |n: usize| self.plan.nodes[n].config.kind == LabNodeKind::Router;
        let (Some(node), port) = ends[usize::from(ends[0].0.is_some_and(is_router))] else {
            return Ok(());
        };
        self.namespaces[node].run_ip(&["link", "set", port, if is_up { "up" } else { "down" }])?;
        // The kernel dropped the interface's routes when it went down, so add them again.
        if is_up { self.configure_network(node) } else { Ok(()) }
    }

    fn update_link_rules(
        &self,
        node: usize,
        port: Option<&str>,
        update: impl Fn(&mut crate::net::LinkRule),
    ) -> Result<()> {
        for link in self.link_indices_of_node(node, port)? {
            let (LinkBackend::Switched(index), Some(relay)) =
                (self.link_backends[link], &self.switched_links)
            else {
                let link_name = self.plan.links[link].endpoints.join(" to ");
                return Err(RigError::UnswitchedLink(link_name));
            };
            relay.update_rule(index, &update);
        }
        Ok(())
    }

    fn daemon_mut(
        &mut self,
        node: usize,
        name: Option<&str>,
    ) -> Result<&mut crate::proc::ChildProcess> {
        let daemons = &mut self.nodes[node].daemons;
        let available: Vec<String> = daemons.iter().map(|(n, _)| n.clone()).collect();
        let wanted = name.unwrap_or_default();
        let found = daemons.iter_mut().find(|(n, _)| n == wanted).map(|(_, p)| p);
        let what = if wanted.is_empty() { "a program without a name" } else { wanted };
        let not_found =
            || RigError::NotFound { name: what.to_owned(), available: available.join(", ") };
        found.ok_or_else(not_found)
    }

    fn has_daemon_named(&self, node: usize, name: &str) -> bool {
        self.nodes[node].boot_steps.daemons.iter().any(|p| p.name == name)
    }

    /// Kills and starts the daemon. Then reruns the node's post-start commands, because they load
    /// FRR's configuration.
    fn restart_daemon(&mut self, node: usize, name: &str) -> Result<()> {
        let boot_steps = self.nodes[node].boot_steps.clone();
        self.daemon_mut(node, Some(name))?.kill();
        for program in boot_steps.daemons.iter().filter(|p| p.name == name) {
            self.start_daemon_and_await_ready(node, program)?;
        }
        self.run_post_start_commands(node)
    }

    fn set_frozen(&mut self, node: usize, frozen: bool) -> Result<()> {
        let running = &mut self.nodes[node];
        if !running.machine.is_on() {
            return Err(RigError::MachineOff(running.machine.name().to_owned()));
        }
        running.is_frozen = frozen;
        let signal = if frozen { Signal::SIGSTOP } else { Signal::SIGCONT };
        // Signal all processes twice. The second pass catches children forked during the first.
        for (pid, _) in [(); 2].iter().flat_map(|()| running.machine.processes()) {
            let _ = kill(pid, signal);
        }
        Ok(())
    }

    fn power_off(&mut self, node: usize) -> Result<()> {
        // Take the links down first, so that peers do not see the connections being closed.
        let links = self.link_indices_of_node(node, None)?;
        let cut = self.is_link_cut.clone();
        for link in &links {
            self.is_link_cut[*link] = true;
        }
        let unplugged = links.iter().try_for_each(|l| self.sync_link_state(*l));
        self.is_link_cut = cut;
        unplugged?;
        let running = &mut self.nodes[node];
        running.is_frozen = false;
        running.machine.power_off();
        running.daemons.clear();
        Ok(())
    }

    fn power_on(&mut self, node: usize) -> Result<()> {
        if self.nodes[node].machine.is_on() {
            return Ok(());
        }
        self.nodes[node].machine.power_on()?;
        // The network namespace survives a power-off, so clear the state that a real reboot would
        // lose.
        self.namespaces[node].run_ip(&["address", "flush", "dev", "lo", "scope", "global"])?;
        for port in &self.plan.nodes[node].interfaces {
            self.namespaces[node]
                .run_ip(&["address", "flush", "dev", &port.name, "scope", "global"])?;
        }
        let flush_rules = "command -v nft >/dev/null || exit 0; nft flush ruleset";
        self.nodes[node].machine.run(super::shell_command(flush_rules))?;
        if self.partitioned_pairs.iter().any(|pair| pair.contains(&node)) {
            self.install_partition_rules(node)?;
        }
        self.link_indices_of_node(node, None)?.iter().try_for_each(|l| self.sync_link_state(*l))?;
        self.configure_network(node)?;
        self.start_node_programs(node)
    }
}
