//! Damages records, routes, addresses, interfaces, routers and name servers at random.
//!
//! Tierce must repair what it has set. It must answer all else with a move, or name it in status.
//! Once the damage is undone, status must return to "ok". The lab is `as-per-site`, with a probe
//! and the default times.

use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use tierce_rig::lab::{Fault, FaultKind, Lab, Topology};
use tierce_rig::{MonoTime, Programs, Random};
use tierce_tests::wait::Wait;

use crate::table::{Table, quantile, to_ms};

const SITES: [&str; 2] = ["paris", "rome"];
const SERVICE_IP: &str = "192.0.2.10";
const SERVICE_NAME: &str = "web.lab.test";
/// 30 s, and the TTL of the lab's name.
const RESPONSE_LIMIT: Duration = Duration::from_secs(31);
/// A response must hold for this long, so that a state from before the damage does not pass.
const STABLE_TIME: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// `HOLDER` and `STANDBY` in a node or a target stand for the sites at the start of the act.
#[derive(Clone, Copy)]
enum Action {
    Shell { node: &'static str, script: &'static str },
    DnsUpdate(&'static str),
    Fault(FaultKind, &'static str),
}

#[derive(Clone, Copy)]
enum Expectation {
    /// Tierce has set it. Clients must be served again, and this command must then succeed.
    Repaired { node: &'static str, check: &'static str },
    /// Clients must be served, or status must not be "ok". The action undoes the damage.
    MovedOrNamed { undo: Action },
}

struct Act {
    name: &'static str,
    damage: Action,
    expectation: Expectation,
}

const fn shell(node: &'static str, script: &'static str) -> Action {
    Action::Shell { node, script }
}

const fn repaired(
    name: &'static str,
    damage: Action,
    node: &'static str,
    check: &'static str,
) -> Act {
    Act { name, damage, expectation: Expectation::Repaired { node, check } }
}

const fn external(name: &'static str, damage: Action, undo: Action) -> Act {
    Act { name, damage, expectation: Expectation::MovedOrNamed { undo } }
}

const fn fault(name: &'static str, kinds: [FaultKind; 2], target: &'static str) -> Act {
    external(name, Action::Fault(kinds[0], target), Action::Fault(kinds[1], target))
}

const CUT: [FaultKind; 2] = [FaultKind::Cut, FaultKind::Heal];
const KILL: [FaultKind; 2] = [FaultKind::Kill, FaultKind::Heal];
const FREEZE: [FaultKind; 2] = [FaultKind::Freeze, FaultKind::Thaw];
const HAS_GATE: &str = "nft list table inet tierce | grep -q 192.0.2.10";

const ACTS: [Act; 19] = [
    repaired("record deleted", Action::DnsUpdate("delete web.lab.test A"), "ns", "true"),
    repaired("record added", Action::DnsUpdate("add web.lab.test 1 A 192.0.2.99"), "ns", "true"),
    repaired(
        "fence record deleted",
        Action::DnsUpdate("delete _ticket.web.lab.test TXT"),
        "ns",
        "dig +short @localhost _ticket.web.lab.test TXT | grep -q term",
    ),
    repaired(
        "address deleted",
        shell("HOLDER", "ip address del 192.0.2.10/32 dev lo"),
        "ns",
        "true",
    ),
    repaired(
        "holder's firewall reloaded",
        shell("HOLDER", "nft flush ruleset"),
        "HOLDER",
        HAS_GATE,
    ),
    repaired(
        "standby's firewall reloaded",
        shell("STANDBY", "nft flush ruleset"),
        "STANDBY",
        HAS_GATE,
    ),
    repaired("sessions reset", shell("HOLDER-edge", "birdc restart '\"peer*\"'"), "ns", "true"),
    external(
        "name becomes an alias",
        Action::DnsUpdate("delete web.lab.test\nupdate add web.lab.test 1 CNAME client.lab.test"),
        Action::DnsUpdate("delete web.lab.test CNAME"),
    ),
    external(
        "address at the standby",
        shell("STANDBY", "ip address replace 192.0.2.10/32 dev eth1"),
        shell("STANDBY", "ip address del 192.0.2.10/32 dev eth1 || true"),
    ),
    external(
        "core discards the route",
        shell("core", "ip route add blackhole 192.0.2.10/32 metric 1"),
        shell("core", "ip route del blackhole 192.0.2.10/32 metric 1"),
    ),
    external(
        "router filters the address",
        shell(
            "HOLDER-edge",
            "nft 'table ip acl { chain c { type filter hook forward priority 0; \
             ip daddr 192.0.2.10 drop; }; }'",
        ),
        shell("HOLDER-edge", "nft delete table ip acl"),
    ),
    external(
        "sessions disabled",
        shell("HOLDER-edge", "birdc disable '\"peer*\"'"),
        shell("HOLDER-edge", "birdc enable '\"peer*\"'"),
    ),
    fault("holder's uplink cut", CUT, "HOLDER:eth1"),
    fault("standby's uplink cut", CUT, "STANDBY:eth1"),
    fault("link behind the router cut", CUT, "HOLDER-edge:eth2"),
    fault("holder's router killed", KILL, "HOLDER-edge:bird"),
    fault("core router frozen", FREEZE, "core:bgpd"),
    fault("name server killed", KILL, "ns:named"),
    fault("name server frozen", FREEZE, "ns:named"),
];

struct SabotageLab {
    lab: Lab,
    holder: usize,
}

pub(super) fn run(act_count: usize, seed: u64, table: &mut Table) -> anyhow::Result<()> {
    let mut random = Random::new(seed);
    let lab = Lab::build(&Topology::built_in_named("as-per-site")?, &mut |_| {})?;
    let mut lab = SabotageLab { lab, holder: 0 };
    lab.wait_until_healthy().context("before the first act")?;
    let (mut response_times_ms, mut recovery_times_ms) = (Vec::new(), Vec::new());
    let (mut misses, mut moves, mut remaining) = (0_u32, 0_u32, Vec::new());
    for n in 0..act_count {
        // Each act runs once before any runs again.
        if remaining.is_empty() {
            remaining.extend(&ACTS);
        }
        let act: &Act =
            remaining.swap_remove(usize::try_from(random.next_u64() % remaining.len() as u64)?);
        std::thread::sleep(random.duration_up_to(Duration::from_secs(2)));
        let holder = lab.holder;
        lab.apply(act.damage).context(act.name)?;
        let damaged_at = Instant::now();
        let response_time = lab.wait_for_stable(|lab| match act.expectation {
            Expectation::Repaired { node, check } => {
                lab.serving_site().is_some() && lab.run_shell(node, check).is_ok()
            }
            Expectation::MovedOrNamed { .. } => !lab.hides_outage(),
        });
        let mut status = lab.status_headline();
        if let Expectation::MovedOrNamed { undo } = act.expectation {
            // Some damage reaches the clients only when a timer expires.
            std::thread::sleep(RESPONSE_LIMIT.saturating_sub(damaged_at.elapsed()));
            misses += u32::from(lab.hides_outage());
            status = lab.status_headline();
            lab.apply(undo).context(act.name)?;
        }
        let recovery_time =
            lab.wait_until_healthy().with_context(|| format!("after {}", act.name))?;
        misses += u32::from(response_time.is_none());
        moves += u32::from(lab.holder != holder);
        response_times_ms.extend(response_time.map(to_ms));
        recovery_times_ms.push(to_ms(recovery_time));
        eprintln!(
            "   {n}: {}: answered after {response_time:.1?}, ok {recovery_time:.1?} later, \
             at {}; {status}",
            act.name, SITES[lab.holder]
        );
    }
    table
        .add_row("sabotage.misses", "acts", f64::from(misses), None)
        .set_limit(0.0)
        .set_note(format!("{act_count} acts, {moves} moves"));
    table.add_row("sabotage.response.max", "ms", quantile(&response_times_ms, 1.0), None);
    table.add_row("sabotage.recovery.max", "ms", quantile(&recovery_times_ms, 1.0), None);
    Ok(())
}

impl SabotageLab {
    fn expand(&self, text: &str) -> String {
        text.replace("HOLDER", SITES[self.holder]).replace("STANDBY", SITES[1 - self.holder])
    }

    fn run_shell(&self, node: &str, script: &str) -> anyhow::Result<String> {
        let mut shell = Command::new("sh");
        shell.args(["-c", script]);
        let output = self.lab.machine(&self.expand(node))?.run(shell)?;
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    fn apply(&mut self, action: Action) -> anyhow::Result<()> {
        match action {
            Action::Shell { node, script } => self.run_shell(node, script).map(drop),
            Action::DnsUpdate(update) => {
                let input = format!("server 127.0.0.1\nzone lab.test\nupdate {update}\nsend");
                self.run_shell("ns", &format!("echo '{input}' | nsupdate")).map(drop)
            }
            Action::Fault(kind, target) => {
                Ok(self.lab.apply_fault(&Fault { kind, target: self.expand(target) })?)
            }
        }
    }

    /// The site that answers a client which looks the name up now.
    fn serving_site(&self) -> Option<usize> {
        let lookup = format!("dig +short +time=1 +tries=1 @127.0.0.1 {SERVICE_NAME} A");
        self.run_shell("ns", &lookup).ok().filter(|answer| answer.trim() == SERVICE_IP)?;
        let reply = self.lab.udp_probe().ok()?.last_reply()?;
        let is_fresh = MonoTime::now().duration_since(reply.received_at) < POLL_INTERVAL;
        SITES.iter().position(|site| is_fresh && **site == *reply.site)
    }

    fn run_tierce(&self, site: &str, arguments: &str) -> anyhow::Result<String> {
        let tierce = Programs::locate()?.path("tierce")?;
        self.run_shell(site, &format!("{} {arguments}", tierce.display()))
    }

    fn is_status_ok(&self, site: &str) -> bool {
        self.run_tierce(site, "status --check").is_ok()
    }

    /// Asks the client twice, because the service may return while status is queried.
    fn hides_outage(&self) -> bool {
        self.serving_site().is_none()
            && SITES.iter().any(|site| self.is_status_ok(site))
            && self.serving_site().is_none()
    }

    fn status_headline(&self) -> String {
        self.run_tierce("HOLDER", "status | head -n 1").unwrap_or_default().trim().to_owned()
    }

    /// Returns when `holds` began to be true for `STABLE_TIME`, or `None` if that was too late.
    fn wait_for_stable(&self, holds: impl Fn(&Self) -> bool) -> Option<Duration> {
        let (start, mut since) = (Instant::now(), None);
        Wait::new("a stable state", RESPONSE_LIMIT + STABLE_TIME)
            .with_interval(POLL_INTERVAL)
            .try_until(|| {
                since = holds(self).then(|| since.unwrap_or_else(|| start.elapsed()));
                since.filter(|since| start.elapsed() >= *since + STABLE_TIME)
            })
            .ok()
    }

    fn wait_until_healthy(&mut self) -> anyhow::Result<Duration> {
        let time = self.wait_for_stable(|lab| {
            lab.serving_site().is_some() && SITES.iter().all(|site| lab.is_status_ok(site))
        });
        ensure!(time.is_some(), "no recovery: {}", self.status_headline());
        self.holder = self.serving_site().context("the service has stopped again")?;
        Ok(time.unwrap_or_default())
    }
}
