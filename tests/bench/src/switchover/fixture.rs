//! The switchover lab: a client, a router, and two sites that both run the service.
//!
//! Every `SpeakerKind` is measured in the same topology by the same client. With an FRR router, the
//! links to the sites pass through the virtual switch, so that they can fail silently. With a BIRD
//! router they are direct, because the switch would distort switchovers that take only about a
//! millisecond.

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::Context as _;
use tierce_rig::lab::{Fault, FaultKind, Lab, LabInterface, ProbeReply, Topology, find_handovers};
use tierce_rig::{MonoTime, Witness, poll_until};

use super::speaker::{RouteCommand, SpeakerArgs};
use crate::table::to_ms;

pub(super) const SITE_NAMES: [&str; 2] = ["a", "b"];
const SERVICE_IP: &str = "192.0.2.10";
const SERVICE_PORT: u16 = 7;
/// Generous, because GoBGP waits five seconds before it connects.
pub(super) const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long to keep listening after a switchover, to catch late responses from the old site.
const REPLY_OBSERVATION_TIME: Duration = Duration::from_millis(150);

/// The router between the client and the sites.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CoreRouter {
    Bird,
    Frr,
}

impl CoreRouter {
    pub(super) fn label(self) -> &'static str {
        match self {
            Self::Bird => "bird",
            Self::Frr => "frr",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SpeakerKind {
    TierceBgp,
    TierceOspf,
    /// BIRD, controlled through `birdc`.
    Bird,
    /// FRR's bgpd, controlled through `vtysh`.
    FrrBgp,
    /// gobgpd, controlled through `gobgp`.
    Gobgp,
    /// FRR's ospfd, controlled through `vtysh`. It announces the address as a stub link.
    FrrOspf,
}

impl SpeakerKind {
    pub(super) fn label(self) -> &'static str {
        match self {
            Self::TierceBgp | Self::TierceOspf => "tierce",
            Self::Bird => "birdc",
            Self::FrrBgp | Self::FrrOspf => "vtysh",
            Self::Gobgp => "gobgp",
        }
    }

    /// The keys of a site's `[nodes.*]` table in the topology file.
    fn topology_node_toml(self) -> &'static str {
        match self {
            Self::TierceBgp | Self::TierceOspf | Self::Gobgp => "kind = \"linux\"",
            Self::Bird => "kind = \"router\"\ndaemon = \"bird\"",
            Self::FrrBgp => "kind = \"router\"\ndaemon = \"frr\"",
            Self::FrrOspf => "kind = \"router\"\ndaemon = \"frr\"\nospf = true",
        }
    }

    /// The name by which lab faults address the process.
    fn process_name(self) -> &'static str {
        match self {
            Self::TierceBgp | Self::TierceOspf => "speaker",
            Self::Bird => "bird",
            Self::FrrBgp => "bgpd",
            Self::Gobgp => "gobgpd",
            Self::FrrOspf => "ospfd",
        }
    }

    fn is_tierce(self) -> bool {
        matches!(self, Self::TierceBgp | Self::TierceOspf)
    }

    fn is_ospf(self) -> bool {
        matches!(self, Self::TierceOspf | Self::FrrOspf)
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct FixtureConfig {
    pub(super) router: CoreRouter,
    pub(super) speaker: SpeakerKind,
    pub(super) bgp_hold_time: Duration,
    /// `None` disables BFD.
    pub(super) bfd_interval: Option<Duration>,
    /// `None` disables the gate. Only Tierce's speaker has one.
    pub(super) gate_lease: Option<Duration>,
}

impl FixtureConfig {
    /// Disables BFD and the gate, and sets a BGP hold time that outlasts every injected link cut.
    pub(super) fn new(router: CoreRouter, speaker: SpeakerKind) -> Self {
        Self {
            router,
            speaker,
            bgp_hold_time: super::LONG_BGP_HOLD_TIME,
            bfd_interval: None,
            gate_lease: None,
        }
    }
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct SwitchoverSample {
    /// From the first command, or the fault, to the first response of the new site.
    pub(super) elapsed_ms: f64,
    /// From the old site's last response to the new site's first.
    pub(super) outage_ms: f64,
    /// Responses of the old site after the new site's first. Without a gate, only responses to
    /// later requests count.
    pub(super) late_old_site_responses: usize,
}

#[derive(Debug)]
pub(super) struct RoutingFixture {
    pub(super) lab: Lab,
    pub(super) config: FixtureConfig,
    witnesses: [Witness; 2],
    pub(super) holder_site: usize,
    pub(super) term: u64,
}

impl RoutingFixture {
    /// On return, both sites have announced the route once, and site 1 is the holder.
    pub(super) fn new(config: FixtureConfig) -> anyhow::Result<Self> {
        let FixtureConfig { router, speaker, .. } = config;
        eprintln!("   lab: a {} router, sites with {}", router.label(), speaker.label());
        let topology = Topology::parse(&render_topology(&config), Path::new("switchover.toml"))?;
        let mut lab = Lab::build(&topology, &mut |_| {})?;
        let witnesses =
            [lab.start_witness(SITE_NAMES[0], 0)?, lab.start_witness(SITE_NAMES[1], 0)?];
        let mut fixture = Self { lab, config, witnesses, holder_site: 0, term: 0 };
        for site in [0, 1] {
            fixture.start_speaker(site)?;
        }
        for site in [0, 1] {
            fixture.switch_over(site)?;
        }
        Ok(fixture)
    }

    pub(super) fn standby_site(&self) -> usize {
        1 - self.holder_site
    }

    fn speaker_socket(&self, site: usize) -> PathBuf {
        self.lab.file_path(SITE_NAMES[site]).join("speaker.sock")
    }

    fn uplink_interface(&self, site: usize) -> anyhow::Result<LabInterface> {
        let node_plan = self.lab.node_plan(SITE_NAMES[site])?;
        node_plan.interfaces.first().cloned().context("the site has no link")
    }

    /// Does nothing for BIRD and FRR, which the lab starts itself.
    pub(super) fn start_speaker(&mut self, site: usize) -> anyhow::Result<()> {
        let (interface, asn) = (self.uplink_interface(site)?, 65_001 + u32::try_from(site)?);
        let mut command = match self.config.speaker {
            SpeakerKind::Bird | SpeakerKind::FrrBgp | SpeakerKind::FrrOspf => return Ok(()),
            SpeakerKind::TierceBgp | SpeakerKind::TierceOspf => {
                Command::new(std::env::current_exe()?)
            }
            SpeakerKind::Gobgp => Command::new("/usr/bin/gobgpd"),
        };
        if self.config.speaker.is_tierce() {
            let args = SpeakerArgs {
                socket: self.speaker_socket(site),
                peer: SocketAddr::new(interface.peer_ip, 179),
                peer_as: 65_000,
                local_as: asn,
                address: interface.address.addr().to_string().parse()?,
                service: SERVICE_IP.parse()?,
                hold: self.config.bgp_hold_time.as_secs(),
                ospf: self.config.speaker.is_ospf().then(|| interface.name.clone()),
                bfd: self.config.bfd_interval.map(|b| to_ms(b) as u64),
                lease: self.config.gate_lease.map(|l| to_ms(l) as u64),
            };
            let _ = std::fs::remove_file(&args.socket);
            command.args(args.to_args());
        } else {
            let file = self.lab.file_path(SITE_NAMES[site]).join("gobgpd.toml");
            std::fs::write(&file, render_gobgp_config(&interface, asn, self.config.bgp_hold_time))?;
            command.arg("-f").arg(file);
        }
        self.lab.spawn_on_node(SITE_NAMES[site], self.config.speaker.process_name(), command)?;
        let up = || match self.config.speaker {
            SpeakerKind::TierceBgp | SpeakerKind::TierceOspf => self.speaker_socket(site).exists(),
            _ => self.run_at_site(site, &["gobgp", "neighbor"]).is_ok(),
        };
        poll_until(CONVERGENCE_TIMEOUT, || up().then_some(())).context("a speaker does not start")
    }

    /// Spawns a process as a failover script would, so its startup time is part of the measurement.
    pub(super) fn run_at_site(&self, site: usize, args: &[&str]) -> anyhow::Result<()> {
        let mut command = Command::new(args[0]);
        command.args(&args[1..]);
        Ok(self.lab.machine(SITE_NAMES[site])?.run(command).map(drop)?)
    }

    fn configure_frr(&self, site: usize, line: &str) -> anyhow::Result<()> {
        let router = format!("router bgp {}", 65_001 + site);
        let commands = match self.config.speaker {
            SpeakerKind::FrrOspf => vec!["configure terminal", "interface lo", line],
            _ => vec!["configure terminal", &router, "address-family ipv4 unicast", line],
        };
        let args: Vec<&str> =
            std::iter::once("vtysh").chain(commands.iter().flat_map(|w| ["-c", w])).collect();
        self.run_at_site(site, &args)
    }

    /// Only Tierce's speakers use `term`.
    pub(super) fn announce_route(&self, site: usize, term: u64) -> anyhow::Result<()> {
        let prefix = format!("{SERVICE_IP}/32");
        match self.config.speaker {
            SpeakerKind::TierceBgp | SpeakerKind::TierceOspf => {
                RouteCommand::Announce(term).send_to(&self.speaker_socket(site))
            }
            SpeakerKind::Bird => self.run_at_site(site, &["birdc", "enable", "service"]),
            SpeakerKind::FrrBgp => self.configure_frr(site, &format!("network {prefix}")),
            SpeakerKind::FrrOspf => self.configure_frr(site, "ip ospf area 0"),
            SpeakerKind::Gobgp => {
                self.run_at_site(site, &["gobgp", "global", "rib", "add", "-a", "ipv4", &prefix])
            }
        }
    }

    pub(super) fn withdraw_route(&self, site: usize) -> anyhow::Result<()> {
        let prefix = format!("{SERVICE_IP}/32");
        match self.config.speaker {
            SpeakerKind::TierceBgp | SpeakerKind::TierceOspf => {
                RouteCommand::Withdraw.send_to(&self.speaker_socket(site))
            }
            SpeakerKind::Bird => self.run_at_site(site, &["birdc", "disable", "service"]),
            SpeakerKind::FrrBgp => self.configure_frr(site, &format!("no network {prefix}")),
            SpeakerKind::FrrOspf => self.configure_frr(site, "no ip ospf area"),
            SpeakerKind::Gobgp => {
                self.run_at_site(site, &["gobgp", "global", "rib", "del", "-a", "ipv4", &prefix])
            }
        }
    }

    /// Makes `site` the holder under the next term, without changing any route.
    pub(super) fn grant_next_term(&mut self, site: usize) -> anyhow::Result<()> {
        self.term += 1;
        self.witnesses[site].set_term(self.term)?;
        self.holder_site = site;
        Ok(())
    }

    /// Makes both sites announce the route, with traffic still going to the holder, and then grants
    /// the next term to the standby. Traffic moves once the old holder's route disappears. Returns
    /// the old and the new holder.
    pub(super) fn prepare_backup_route_takeover(&mut self) -> anyhow::Result<(usize, usize)> {
        let (old, new) = (self.holder_site, self.standby_site());
        self.term += 2;
        self.announce_route(old, self.term)?;
        self.announce_route(new, self.term - 1)?;
        self.wait_for_both_routes()?;
        // Among equal routes the router prefers the older one, which may be the standby's. If so,
        // withdraw the standby's route and announce it again, to make it the newer one.
        if self
            .lab
            .udp_probe()?
            .wait_for_reply_from(SITE_NAMES[old], MonoTime::now(), REPLY_OBSERVATION_TIME)
            .is_none()
        {
            self.withdraw_route(new)?;
            let back = self.lab.udp_probe()?.wait_for_reply_from(
                SITE_NAMES[old],
                MonoTime::now(),
                CONVERGENCE_TIMEOUT,
            );
            back.context("the holder does not answer")?;
            self.announce_route(new, self.term - 1)?;
            self.wait_for_both_routes()?;
        }
        self.grant_next_term(new)?;
        Ok((old, new))
    }

    pub(super) fn restart_speaker(&mut self, site: usize) -> anyhow::Result<()> {
        match self.config.speaker {
            SpeakerKind::TierceBgp | SpeakerKind::TierceOspf | SpeakerKind::Gobgp => {
                self.start_speaker(site)
            }
            SpeakerKind::Bird | SpeakerKind::FrrBgp | SpeakerKind::FrrOspf => {
                self.inject_speaker_fault(FaultKind::Heal, site)
            }
        }
    }

    /// Moves the route to site `to`, and times the switchover. Tierce announces a better route
    /// before it withdraws the old one. The other speakers announce equal routes, so they withdraw
    /// first.
    pub(super) fn switch_over(&mut self, to: usize) -> anyhow::Result<SwitchoverSample> {
        let old = 1 - to;
        self.grant_next_term(to)?;
        let from = MonoTime::now();
        if self.config.speaker.is_tierce() {
            self.announce_route(to, self.term)?;
            self.withdraw_route(old)?;
        } else {
            if self.term > 1 {
                self.withdraw_route(old)?;
            }
            self.announce_route(to, self.term)?;
        }
        self.measure_switchover(from, to)
    }

    /// Waits for the first response from site `to`, and times the switchover that started at
    /// `from`.
    pub(super) fn measure_switchover(
        &self,
        from: MonoTime,
        to: usize,
    ) -> anyhow::Result<SwitchoverSample> {
        let probe = self.lab.udp_probe()?;
        let first = probe.wait_for_reply_from(SITE_NAMES[to], from, CONVERGENCE_TIMEOUT);
        let first: ProbeReply = first.with_context(|| {
            format!(
                "{} does not answer; files in {}",
                SITE_NAMES[to],
                self.lab.directory().display()
            )
        })?;
        std::thread::sleep(REPLY_OBSERVATION_TIME);
        let replies = probe.replies_since(from - REPLY_OBSERVATION_TIME);
        let change = find_handovers(&replies).pop();
        Ok(SwitchoverSample {
            elapsed_ms: first.received_at.ms_since(from),
            outage_ms: change.as_ref().map_or(0.0, |c| to_ms(c.outage)),
            late_old_site_responses: change.map_or(0, |c| match self.config.gate_lease {
                Some(_) => c.overlapping_reply_count,
                None => c.misrouted_request_count,
            }),
        })
    }

    pub(super) fn inject_site_fault(&mut self, kind: FaultKind, site: usize) -> anyhow::Result<()> {
        Ok(self.lab.apply_fault(&Fault { kind, target: SITE_NAMES[site].to_owned() })?)
    }

    /// Affects only the speaker process. The site's service keeps running.
    pub(super) fn inject_speaker_fault(
        &mut self,
        kind: FaultKind,
        site: usize,
    ) -> anyhow::Result<()> {
        let target = format!("{}:{}", SITE_NAMES[site], self.config.speaker.process_name());
        Ok(self.lab.apply_fault(&Fault { kind, target })?)
    }

    /// Works only with an FRR router, because it queries `vtysh`.
    pub(super) fn wait_for_both_routes(&self) -> anyhow::Result<()> {
        let known = || {
            let mut command = Command::new("vtysh");
            command.args(["-c", &format!("show bgp ipv4 unicast {SERVICE_IP}/32")]);
            let output = self.lab.machine("core").ok()?.run(command).ok()?.stdout;
            String::from_utf8_lossy(&output).contains("(2 available").then_some(())
        };
        poll_until(CONVERGENCE_TIMEOUT, known)
            .context("the router lacks a route from one of the sites")
    }
}

fn render_topology(config: &FixtureConfig) -> String {
    let bfd = config.bfd_interval.map_or(String::new(), |b| format!("bfd = \"{}ms\"\n", to_ms(b)));
    let mut text = format!(
        "name = \"switchover\"\nhold-time = \"{}s\"\n\
         [service]\naddress = \"{SERVICE_IP}\"\nport = {SERVICE_PORT}\n\
         [nodes.client]\nkind = \"client\"\n\
         [nodes.core]\nkind = \"router\"\ndaemon = \"{}\"\nospf = {}\n{bfd}\
         [[links]]\nendpoints = [\"client:eth0\", \"core:eth1\"]\n",
        config.bgp_hold_time.as_secs(),
        config.router.label(),
        config.speaker.is_ospf(),
    );
    let site_bfd = if config.speaker.is_tierce() { "" } else { &bfd };
    for (number, site) in SITE_NAMES.iter().enumerate() {
        let _ = write!(
            text,
            "[nodes.{site}]\n{}\n{site_bfd}as = {}\nexec = [\"ip address add {SERVICE_IP}/32 dev \
             lo\"]\n\
             [[links]]\nendpoints = [\"{site}:eth0\", \"core:eth{}\"]\nswitched = {}\n",
            config.speaker.topology_node_toml(),
            65_001 + number,
            number + 2,
            config.router == CoreRouter::Frr,
        );
    }
    text
}

fn render_gobgp_config(interface: &LabInterface, asn: u32, hold: Duration) -> String {
    format!(
        "[global.config]\nas = {asn}\nrouter-id = \"{}\"\nport = -1\n\
         [[neighbors]]\n[neighbors.config]\nneighbor-address = \"{}\"\npeer-as = 65000\n\
         [neighbors.timers.config]\nconnect-retry = 1\nidle-hold-time-after-reset = 1\n\
         hold-time = {}\nkeepalive-interval = {}\n",
        interface.address.addr(),
        interface.peer_ip,
        hold.as_secs(),
        (hold.as_secs() / 3).max(1),
    )
}
