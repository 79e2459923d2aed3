//! The lab of the benchmark: a client, a router, two sites that both have the service; only the
//! route says which of them answers.
//!
//! What a site announces with is a [`Way`]: ours, or what people use today. All ways run in the
//! same lab, and all are judged by the same client. The cables behind a BIRD router are plain,
//! since its figures are near a millisecond; those behind an FRR router have a switch,
//! to die silently.

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::Context as _;
use tierce_rig::lab::{Fault, FaultKind, Lab, Port, Reply, Topology, handovers};
use tierce_rig::{Mono, Witness, until};

use super::speaker::{Order, SpeakerArgs};
use crate::row::ms;

/// Names of the sites.
pub(super) const SITES: [&str; 2] = ["a", "b"];
const SERVICE: &str = "192.0.2.10";
const PORT: u16 = 7;
/// A route is there within this time, or something is broken. GoBGP connects after five seconds.
pub(super) const PATIENCE: Duration = Duration::from_secs(30);
/// What a switch leaves behind has passed by then.
const SETTLES: Duration = Duration::from_millis(150);

/// The router between the client and the sites.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Core {
    Bird,
    Frr,
}

impl Core {
    pub(super) fn word(self) -> &'static str {
        match self {
            Self::Bird => "bird",
            Self::Frr => "frr",
        }
    }
}

/// How a site announces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Way {
    /// Our speaker.
    Native,
    /// Our speaker, by OSPF.
    Ospf,
    /// BIRD, told by `birdc`.
    Birdc,
    /// FRR, told by `vtysh`.
    Vtysh,
    /// gobgpd, told by `gobgp`.
    Gobgp,
    /// FRR's ospfd, told by `vtysh`: the address becomes a stub link.
    Ospfd,
}

impl Way {
    pub(super) fn word(self) -> &'static str {
        match self {
            Self::Native | Self::Ospf => "tierce",
            Self::Birdc => "birdc",
            Self::Vtysh | Self::Ospfd => "vtysh",
            Self::Gobgp => "gobgp",
        }
    }

    /// What a site is in the lab's file.
    fn node(self) -> &'static str {
        match self {
            Self::Native | Self::Ospf | Self::Gobgp => "kind = \"linux\"",
            Self::Birdc => "kind = \"router\"\ndaemon = \"bird\"",
            Self::Vtysh => "kind = \"router\"\ndaemon = \"frr\"",
            Self::Ospfd => "kind = \"router\"\ndaemon = \"frr\"\nospf = true",
        }
    }

    /// The program that speaks, by its name in the lab.
    fn program(self) -> &'static str {
        match self {
            Self::Native | Self::Ospf => "speaker",
            Self::Birdc => "bird",
            Self::Vtysh => "bgpd",
            Self::Gobgp => "gobgpd",
            Self::Ospfd => "ospfd",
        }
    }

    /// Whether it is ours.
    fn is_ours(self) -> bool {
        matches!(self, Self::Native | Self::Ospf)
    }

    /// Whether the router has to speak OSPF.
    fn is_ospf(self) -> bool {
        matches!(self, Self::Ospf | Self::Ospfd)
    }
}

/// What is measured on.
#[derive(Clone, Copy, Debug)]
pub(super) struct Setting {
    pub(super) core: Core,
    pub(super) way: Way,
    pub(super) hold: Duration,
    /// BFD, a packet each so often.
    pub(super) bfd: Option<Duration>,
    /// Lease of the sites' gates; only ours have any.
    pub(super) lease: Option<Duration>,
}

impl Setting {
    /// With a hold time that lasts through every cut, without BFD and gate.
    pub(super) fn new(core: Core, way: Way) -> Self {
        Self { core, way, hold: super::LONG, bfd: None, lease: None }
    }
}

/// One measured switch.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Switch {
    /// From the first command, or the fault, to the first answer of the new site, milliseconds.
    pub(super) took: f64,
    /// From the last old answer to the first new one.
    pub(super) loss: f64,
    /// Answers of the old site after the first new one.
    pub(super) overlap: usize,
}

/// The lab, and who holds.
#[derive(Debug)]
pub(super) struct Field {
    pub(super) lab: Lab,
    pub(super) setting: Setting,
    witnesses: [Witness; 2],
    pub(super) holder: usize,
    pub(super) term: u64,
}

impl Field {
    /// Builds it; both sites have announced once when it returns, the last one holds.
    pub(super) fn new(setting: Setting) -> anyhow::Result<Self> {
        let Setting { core, way, .. } = setting;
        eprintln!("   lab: a {} router, sites with {}", core.word(), way.word());
        let topology = Topology::parse(&file(&setting), Path::new("switchover.toml"))?;
        let mut lab = Lab::build(&topology, &mut |_| {})?;
        let witnesses = [lab.answer(SITES[0], 0)?, lab.answer(SITES[1], 0)?];
        let mut field = Self { lab, setting, witnesses, holder: 0, term: 0 };
        for site in [0, 1] {
            field.start_speaker(site)?;
        }
        for site in [0, 1] {
            field.switch(site)?;
        }
        Ok(field)
    }

    pub(super) fn other(&self) -> usize {
        1 - self.holder
    }

    fn socket(&self, site: usize) -> PathBuf {
        self.lab.path(SITES[site]).join("speaker.sock")
    }

    fn port(&self, site: usize) -> anyhow::Result<Port> {
        let place = self.lab.place(SITES[site])?;
        place.ports.first().cloned().context("a site without a cable")
    }

    /// Starts what speaks at a site, if the lab has not.
    pub(super) fn start_speaker(&mut self, site: usize) -> anyhow::Result<()> {
        let (port, asn) = (self.port(site)?, 65_001 + u32::try_from(site)?);
        let mut command = match self.setting.way {
            Way::Birdc | Way::Vtysh | Way::Ospfd => return Ok(()),
            Way::Native | Way::Ospf => Command::new(std::env::current_exe()?),
            Way::Gobgp => Command::new("/usr/bin/gobgpd"),
        };
        if self.setting.way.is_ours() {
            let args = SpeakerArgs {
                socket: self.socket(site),
                peer: SocketAddr::new(port.peer_ip.into(), 179),
                peer_as: 65_000,
                local_as: asn,
                address: port.address.ip,
                service: SERVICE.parse()?,
                hold: self.setting.hold.as_secs(),
                ospf: self.setting.way.is_ospf().then(|| port.name.clone()),
                bfd: self.setting.bfd.map(|b| ms(b) as u64),
                lease: self.setting.lease.map(|l| ms(l) as u64),
            };
            let _ = std::fs::remove_file(&args.socket);
            command.args(args.words());
        } else {
            let file = self.lab.path(SITES[site]).join("gobgpd.toml");
            std::fs::write(&file, gobgp(&port, asn, self.setting.hold))?;
            command.arg("-f").arg(file);
        }
        self.lab.start(SITES[site], self.setting.way.program(), command)?;
        let up = || match self.setting.way {
            Way::Native | Way::Ospf => self.socket(site).exists(),
            _ => self.run(site, &["gobgp", "neighbor"]).is_ok(),
        };
        until(PATIENCE, || up().then_some(())).context("a speaker does not start")
    }

    /// Runs a command on a site, as a script there would.
    pub(super) fn run(&self, site: usize, words: &[&str]) -> anyhow::Result<()> {
        let mut command = Command::new(words[0]);
        command.args(&words[1..]);
        Ok(self.lab.machine(SITES[site])?.run(command).map(drop)?)
    }

    fn vtysh(&self, site: usize, line: &str) -> anyhow::Result<()> {
        let router = format!("router bgp {}", 65_001 + site);
        let words = match self.setting.way {
            Way::Ospfd => vec!["configure terminal", "interface lo", line],
            _ => vec!["configure terminal", &router, "address-family ipv4 unicast", line],
        };
        let all: Vec<&str> =
            std::iter::once("vtysh").chain(words.iter().flat_map(|w| ["-c", w])).collect();
        self.run(site, &all)
    }

    /// Tells a site to announce. Only ours has a term to tell.
    pub(super) fn announce(&self, site: usize, term: u64) -> anyhow::Result<()> {
        let prefix = format!("{SERVICE}/32");
        match self.setting.way {
            Way::Native | Way::Ospf => Order::Announce(term).tell(&self.socket(site)),
            Way::Birdc => self.run(site, &["birdc", "enable", "service"]),
            Way::Vtysh => self.vtysh(site, &format!("network {prefix}")),
            Way::Ospfd => self.vtysh(site, "ip ospf area 0"),
            Way::Gobgp => self.run(site, &["gobgp", "global", "rib", "add", "-a", "ipv4", &prefix]),
        }
    }

    /// Tells a site to announce no more.
    pub(super) fn withdraw(&self, site: usize) -> anyhow::Result<()> {
        let prefix = format!("{SERVICE}/32");
        match self.setting.way {
            Way::Native | Way::Ospf => Order::Withdraw.tell(&self.socket(site)),
            Way::Birdc => self.run(site, &["birdc", "disable", "service"]),
            Way::Vtysh => self.vtysh(site, &format!("no network {prefix}")),
            Way::Ospfd => self.vtysh(site, "no ip ospf area"),
            Way::Gobgp => self.run(site, &["gobgp", "global", "rib", "del", "-a", "ipv4", &prefix]),
        }
    }

    /// The next term, given to a site.
    pub(super) fn grant(&mut self, site: usize) -> anyhow::Result<()> {
        self.term += 1;
        self.witnesses[site].set_term(self.term)?;
        self.holder = site;
        Ok(())
    }

    /// Both sites announce, the holder with the better route. The next grant is the other's: only
    /// the holder's route has to go. Who was the holder, and who will be.
    pub(super) fn stand_by(&mut self) -> anyhow::Result<(usize, usize)> {
        let (old, new) = (self.holder, self.other());
        self.term += 2;
        self.announce(old, self.term)?;
        self.announce(new, self.term - 1)?;
        self.both_known()?;
        // Routes without an order: the older one is preferred,
        // and that may have been lost meanwhile.
        if self.lab.probe()?.first_of(SITES[old], Mono::now(), SETTLES).is_none() {
            self.withdraw(new)?;
            let back = self.lab.probe()?.first_of(SITES[old], Mono::now(), PATIENCE);
            back.context("the holder does not answer")?;
            self.announce(new, self.term - 1)?;
            self.both_known()?;
        }
        self.grant(new)?;
        Ok((old, new))
    }

    /// Starts again what spoke at a site before it was killed.
    pub(super) fn revive(&mut self, site: usize) -> anyhow::Result<()> {
        match self.setting.way {
            Way::Native | Way::Ospf | Way::Gobgp => self.start_speaker(site),
            Way::Birdc | Way::Vtysh | Way::Ospfd => self.speaker_fault(FaultKind::Heal, site),
        }
    }

    /// A planned switch, as each way does it: ours overrules and then withdraws; the others, whose
    /// routes have no order, withdraw first.
    pub(super) fn switch(&mut self, to: usize) -> anyhow::Result<Switch> {
        let old = 1 - to;
        self.grant(to)?;
        let from = Mono::now();
        if self.setting.way.is_ours() {
            self.announce(to, self.term)?;
            self.withdraw(old)?;
        } else {
            if self.term > 1 {
                self.withdraw(old)?;
            }
            self.announce(to, self.term)?;
        }
        self.measured(from, to)
    }

    /// What the client sees of a switch that began at this moment.
    pub(super) fn measured(&self, from: Mono, to: usize) -> anyhow::Result<Switch> {
        let probe = self.lab.probe()?;
        let first = probe.first_of(SITES[to], from, PATIENCE);
        let first: Reply = first.with_context(|| {
            format!("{} does not answer; files in {}", SITES[to], self.lab.directory().display())
        })?;
        std::thread::sleep(SETTLES);
        let seen = probe.since(from - SETTLES);
        let change = handovers(&seen).pop();
        Ok(Switch {
            took: first.came.ms_since(from),
            loss: change.as_ref().map_or(0.0, |c| ms(c.loss)),
            overlap: change.map_or(0, |c| c.overlap),
        })
    }

    /// Does something to a site.
    pub(super) fn fault(&mut self, kind: FaultKind, site: usize) -> anyhow::Result<()> {
        Ok(self.lab.fault(&Fault { kind, target: SITES[site].to_owned() })?)
    }

    /// Does something to what speaks at a site, and to nothing else there.
    pub(super) fn speaker_fault(&mut self, kind: FaultKind, site: usize) -> anyhow::Result<()> {
        let target = format!("{}:{}", SITES[site], self.setting.way.program());
        Ok(self.lab.fault(&Fault { kind, target })?)
    }

    /// Waits until the router has a route from both sites.
    pub(super) fn both_known(&self) -> anyhow::Result<()> {
        let known = || {
            let mut look = Command::new("vtysh");
            look.args(["-c", &format!("show bgp ipv4 unicast {SERVICE}/32")]);
            let said = self.lab.machine("core").ok()?.run(look).ok()?.stdout;
            String::from_utf8_lossy(&said).contains("(2 available").then_some(())
        };
        until(PATIENCE, known).context("the router has not heard of both sites")
    }
}

fn file(setting: &Setting) -> String {
    let bfd = setting.bfd.map_or(String::new(), |b| format!("bfd = \"{}ms\"\n", ms(b)));
    let mut text = format!(
        "name = \"switchover\"\nhold-time = \"{}s\"\n\
         [service]\naddress = \"{SERVICE}\"\nport = {PORT}\n\
         [nodes.client]\nkind = \"client\"\n\
         [nodes.core]\nkind = \"router\"\ndaemon = \"{}\"\nospf = {}\n{bfd}\
         [[links]]\nendpoints = [\"client:eth0\", \"core:eth1\"]\n",
        setting.hold.as_secs(),
        setting.core.word(),
        setting.way.is_ospf(),
    );
    let own = if setting.way.is_ours() { "" } else { &bfd };
    for (number, site) in SITES.iter().enumerate() {
        let _ = write!(
            text,
            "[nodes.{site}]\n{}\n{own}as = {}\nexec = [\"ip address add {SERVICE}/32 dev lo\"]\n\
             [[links]]\nendpoints = [\"{site}:eth0\", \"core:eth{}\"]\nswitched = {}\n",
            setting.way.node(),
            65_001 + number,
            number + 2,
            setting.core == Core::Frr,
        );
    }
    text
}

fn gobgp(port: &Port, asn: u32, hold: Duration) -> String {
    format!(
        "[global.config]\nas = {asn}\nrouter-id = \"{}\"\nport = -1\n\
         [[neighbors]]\n[neighbors.config]\nneighbor-address = \"{}\"\npeer-as = 65000\n\
         [neighbors.timers.config]\nconnect-retry = 1\nidle-hold-time-after-reset = 1\n\
         hold-time = {}\nkeepalive-interval = {}\n",
        port.address.ip,
        port.peer_ip,
        hold.as_secs(),
        (hold.as_secs() / 3).max(1),
    )
}
