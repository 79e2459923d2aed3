//! Two sites of three machines each, and an arbitrator: every machine of a site hangs on a BMC,
//! runs a node of its site's cluster and an agent of the site, and has what it needs to be started
//! again whenever it gets power.

mod cib;
mod status;

use std::net::SocketAddrV4;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::sys::signal::{Signal, kill};

use tempfile::TempDir;
use tierce_tests::wait::until;

use crate::bmc::Bmc;
use crate::build::Programs;
use crate::builder::{ClusterBuilder, MemberKind, Node, Placement, Ticket, machine_address};
use crate::cluster::{Cluster, bmc};
use crate::disk::Disk;
use crate::error::{Result, RigError};
use crate::files::{directory, tail};
use crate::limits::FORM;
use crate::machine::Machine;
use crate::net::{Net, Rule};
use crate::pacemaker;
use crate::proc::Proc;
pub use crate::{builder::secret, tierce::NAMES};

/// Machines of a site.
pub const NODES: usize = 3;
/// Place of the arbitrator on the network.
pub const THIRD: usize = 2 * NODES;
/// Place of all BMCs.
const BMCS: usize = THIRD + 1;

/// Runs the agent as a service manager does. Every boot but the first takes time.
const BOOT: &str = "cd \"$1\" || exit 1
mkdir -p data; ln -sfn \"$1/data\" /run/data
# What the kernel of a real machine does when its guard resets it, but for the new start.
: > /run/tierce/sysrq
tail -f -s 0.05 /run/tierce/sysrq | ([ -n \"$(head -c 1)\" ] && \
    echo \"the guard resets this machine\" && kill -9 -1) >> node.log 2>&1 &
[ -e booted ] && sleep \"$2\"; touch booted
while :; do \"$0/tierce-agent\" run --config agent.toml; sleep 0.2; done >> agent.log 2>&1";

/// In a machine's folder: a link to the programs that it starts.
const PROGRAMS: &str = "programs";

/// See the module. Everything of it ends when it is dropped.
#[derive(Debug)]
pub struct Sites {
    // Machines end before their network, and that before the files.
    nodes: Vec<Bmc>,
    arbitrator: Option<Proc>,
    third: Machine,
    net: Net,
    disks: Vec<Disk>,
    dir: TempDir,
    programs: Programs,
    builder: ClusterBuilder,
    manager: Manager,
}

/// Who runs a site's nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Manager {
    /// Tierce's own.
    #[default]
    Tierce,
    /// Debian's pacemaker on corosync, on the first two machines.
    /// The agent of the first acts for the site.
    Pacemaker,
}

impl Manager {
    /// The machines of a site that are in its cluster.
    pub fn nodes(self, site: usize) -> Range<usize> {
        let all = machines(site);
        let spare = usize::from(self == Self::Pacemaker);
        all.start..all.end - spare
    }
}

/// What is made.
#[derive(Clone, Debug, Default)]
pub struct Plan {
    /// Who runs the nodes.
    pub manager: Manager,
    /// Names of the tickets.
    pub tickets: Vec<String>,
    /// The first machine of each site has two votes, so that the others have as many; the
    /// arbitrator lets one half go on.
    pub halves: bool,
    /// A ticket leaves a lost site only with a proof that its machines are off, for which the other
    /// one has devices.
    pub proof: bool,
    /// Each machine has a disk of its own, which can be filled; needs `own_mounts`.
    pub disks: bool,
    /// There is no arbitrator, and the tickets are manual ones with loss policy freeze.
    pub pair: bool,
    /// Lease times: a profile's name.
    pub profile: String,
    /// Seconds until a machine that gets its power back runs its programs again.
    pub boot: u32,
    /// Seed of the switch.
    pub seed: u64,
    /// A folder of other programs, of an earlier release, with which all members begin.
    pub previous: Option<PathBuf>,
}

impl Plan {
    fn builder(&self) -> ClusterBuilder {
        let mut builder = ClusterBuilder::new(crate::tierce::TENANT, &self.profile)
            .set("control", "/run/tierce/agent.sock")
            .quorum_arbitrator(self.halves.then_some(NAMES[2]));
        let node = |n: usize| Node {
            name: Cluster::name(n),
            id: n + 1,
            address: SocketAddrV4::new(Net::address(n), 5411),
            votes: if self.halves && n.is_multiple_of(NODES) { 2 } else { 1 },
            bmc: self.proof.then(|| bmc(BMCS, n)),
        };
        let kind = if self.manager == Manager::Tierce {
            builder = builder.private_ocf_root();
            MemberKind::Nodes
        } else {
            builder = builder.guard("sysrq:/run/tierce/sysrq", &[]);
            MemberKind::Pacemaker
        };
        for (site, name) in NAMES.iter().enumerate().take(2) {
            let addresses: Vec<_> = self.manager.nodes(site).map(machine_address).collect();
            builder = builder.member(name, kind(machines(site).map(node).collect()), &addresses);
        }
        if !self.pair {
            builder = builder.member(NAMES[2], MemberKind::Arbitrator, &[machine_address(THIRD)]);
        }
        let (key, value) = if self.pair { ("loss-policy", "freeze") } else { ("mode", "auto") };
        self.tickets.iter().fold(builder, |builder, name| {
            let ticket =
                Ticket::new(name).set(key, value).set("one-move-per", "0s").accept_uncontained();
            builder.ticket(&ticket.set("regrant", if self.proof { "fenced" } else { "lapse" }))
        })
    }
}

/// Numbers of a site's machines.
pub fn machines(site: usize) -> Range<usize> {
    site * NODES..(site + 1) * NODES
}

impl Sites {
    /// Makes certificates and files, boots the machines, starts the arbitrator.
    pub fn start(plan: &Plan) -> Result<Self> {
        let programs = Programs::find()?;
        let first = match &plan.previous {
            Some(folder) => Programs::of(folder.clone())?,
            None => programs.clone(),
        };
        first.path("tierce-site-node")?;
        let net = Net::new(BMCS + 1, &Rule::default(), plan.seed)?;
        let dir = directory("sites-")?;
        let tool = programs.tool()?;
        let third = Machine::new(NAMES[2], &tool, net.space(THIRD))?;
        let disk = |n: usize| Disk::new(&dir.path().join(Cluster::name(n)));
        let disks = (0..THIRD).filter(|_| plan.disks).map(disk).collect::<Result<_>>()?;
        let builder = plan.builder().placement(Placement::Machines, dir.path());
        builder.provision(&first)?;
        programs.link_resource_agents(dir.path())?;
        (0..THIRD).try_for_each(|n| install(&first, &dir.path().join(Cluster::name(n))))?;
        let (command, log) = (|| builder.command(&first, NAMES[2]), dir.path().join("zurich.log"));
        let arbitrator = (!plan.pair).then(|| third.start("arbitrator", command()?, &log));
        let (arbitrator, manager) = (arbitrator.transpose()?, plan.manager);
        if plan.manager == Manager::Pacemaker {
            for (site, name) in NAMES.iter().enumerate().take(2) {
                let folder = dir.path().join(format!("corosync-{name}"));
                pacemaker::configure(&folder, plan.manager.nodes(site))?;
                pacemaker::witness(&folder, &tool)?;
            }
        }
        let node = |n: usize| {
            let machine = Machine::new(&Cluster::name(n), &tool, net.space(n))?;
            let (folder, boot) = (dir.path().join(Cluster::name(n)), plan.boot);
            let corosync = dir.path().join(format!("corosync-{}", NAMES[n / NODES]));
            let own = plan.manager == Manager::Tierce;
            let spare = !plan.manager.nodes(n / NODES).contains(&n);
            Bmc::new(machine, net.space(BMCS), bmc(BMCS, n), move |machine| {
                if spare {
                    return;
                }
                // The agent first, which has to wait for its cluster.
                power_up(machine, &folder, boot);
                if !own {
                    pacemaker::start(machine, &corosync, &folder.join("node.log"));
                }
            })
        };
        let nodes = (0..THIRD).map(node).collect::<Result<_>>()?;
        Ok(Self { nodes, arbitrator, third, net, disks, dir, programs, builder, manager })
    }

    /// A machine on its BMC.
    pub fn node(&self, n: usize) -> &Bmc {
        &self.nodes[n]
    }

    /// The network: the machines by number, then the arbitrator.
    pub fn net(&self) -> &Net {
        &self.net
    }

    /// Upgrades a machine to the rig's own programs as a package does it: the daemons are told to
    /// end, and start again. Returns when the old ones are gone.
    pub fn upgrade(&self, n: usize) -> Result<()> {
        install(&self.programs, &self.path(&Cluster::name(n)))?;
        let machine = self.node(n).machine();
        let mut old = machine.processes();
        old.retain(|(_, name)| name.starts_with("tierce-agent") || name.starts_with("tierce-site"));
        for (pid, _) in old.iter().filter(|(_, name)| name.starts_with("tierce-agent")) {
            // One of them may end by itself meanwhile, because the other one does.
            let _ = kill(*pid, Signal::SIGTERM);
        }
        let gone = || !machine.processes().iter().any(|process| old.contains(process));
        let ended = until(FORM, || gone().then_some(()));
        ended.ok_or_else(|| RigError::Answer {
            what: format!("ending the daemons of machine {n}"),
            said: format!("they still run: {old:?}"),
        })
    }

    /// Upgrades the arbitrator to the rig's own programs, in the same way.
    pub fn upgrade_arbitrator(&mut self) -> Result<()> {
        let mut old = self.arbitrator.take().ok_or_else(|| RigError::Off(NAMES[2].to_owned()))?;
        old.signal(Signal::SIGTERM)?;
        let _ = until(FORM, || old.ended());
        old.kill(); // if it has not ended
        let new = self.builder.command(&self.programs, NAMES[2])?;
        self.arbitrator = Some(self.third.start("arbitrator", new, &self.path("zurich.log"))?);
        Ok(())
    }

    /// Cuts a site off from the other one and the arbitrator, or ends that. Its machines hear each
    /// other, and all BMCs.
    pub fn cut(&self, site: usize, cut: bool) {
        let inside = machines(site);
        self.net.switch().change(|a, b, rule| {
            if inside.contains(&a) != inside.contains(&b) && a.max(b) <= THIRD {
                rule.cut = cut;
            }
        });
    }

    /// The arbitrator's process, and its machine.
    ///
    /// # Panics
    /// In a pair.
    pub fn arbitrator(&self) -> (&Proc, &Machine) {
        (self.arbitrator.as_ref().expect("a pair has no arbitrator"), &self.third)
    }

    /// A machine's disk, if it has one of its own.
    pub fn disk(&self, n: usize) -> Option<&Disk> {
        self.disks.get(n)
    }

    /// A file of a machine's own.
    pub fn file(&self, n: usize, name: &str) -> String {
        self.path(&Cluster::name(n)).join(name).display().to_string()
    }

    /// The settings of a machine's node process, for `tierce-site-node ask`.
    pub fn node_file(&self, n: usize) -> String {
        self.file(n, "agent/node.toml")
    }

    /// A path that all machines see.
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Runs a program of this workspace on a machine; its output, if it has succeeded.
    pub fn run(&self, n: usize, program: &str, words: &[&str]) -> Option<String> {
        let mut command = Command::new(self.programs.path(program).ok()?);
        command.args(words);
        let out = self.nodes[n].machine().run(command).ok()?;
        Some(String::from_utf8_lossy(&out.stdout).into_owned())
    }

    /// What a program of the system prints on a machine, if it succeeds.
    pub fn shell(&self, n: usize, line: &str) -> Option<String> {
        let mut command = Command::new("sh");
        command.args(["-c", line]);
        let out = self.nodes[n].machine().run(command).ok()?;
        Some(String::from_utf8_lossy(&out.stdout).into_owned())
    }

    /// Gives a machine its power back, as an operator does at its BMC.
    pub fn power_on(&self, n: usize) -> Result<()> {
        self.nodes[n].power_on()
    }

    /// The ends of all logs.
    pub fn tails(&self) -> String {
        let of = |n: usize| {
            let folder = self.path(&Cluster::name(n));
            tail(&folder.join("node.log")) + &tail(&folder.join("agent.log"))
        };
        (0..THIRD).map(of).collect::<String>() + &tail(&self.path("zurich.log"))
    }

    /// Keeps the files when it ends, and says where they are.
    pub fn keep_files(&mut self) -> PathBuf {
        self.dir.disable_cleanup(true);
        self.dir.path().to_owned()
    }
}

/// Replaces the programs of the machine with this folder. Those that run go on.
fn install(programs: &Programs, folder: &Path) -> Result<()> {
    let (new, what) = (folder.join("programs.new"), || RigError::system("installing programs"));
    std::os::unix::fs::symlink(&programs.dir, &new).map_err(what())?;
    std::fs::rename(new, folder.join(PROGRAMS)).map_err(what())
}

fn power_up(machine: &Machine, folder: &Path, boot: u32) {
    let made = machine.file("/run/tierce").map(std::fs::create_dir_all);
    let mut daemons = Command::new("sh");
    daemons.args(["-c", BOOT]).arg(folder.join(PROGRAMS)).arg(folder).arg(boot.to_string());
    daemons.env("RUNTIME_DIRECTORY", "/run/tierce").env("TIERCE_LOG", "info");
    if let (Some(Ok(())), Ok(started)) =
        (made, machine.start("boot", daemons, &folder.join("boot.log")))
    {
        std::mem::forget(started); // the machine's power ends it
    }
}
