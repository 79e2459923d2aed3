//! Measures how long new SMB clients are not served after a node fault or a site change.

use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use nix::sys::signal::Signal::{SIGKILL, SIGSTOP};
use tierce_rig::poll_until;
use tierce_rig::samba::{
    BECOME_HEALTHY_TIMEOUT, CTDB_CLONE_XML, CtdbSetup, FileServers, NODES_PER_SITE, SignalTarget,
    SmbClient, public_address,
};
use tierce_rig::sites::{MEMBER_NAMES, MultiNodeOptions, MultiNodeRig, site_machine_indices};

use super::{CTDB_RECOVERY_COOLDOWN, Options};
use crate::table::{Table, to_ms};

/// A longer outage counts as permanent.
pub(super) const MAX_OUTAGE: Duration = Duration::from_secs(55);
/// The time between connection attempts. It is also their timeout, because waiting longer for a
/// lost SYN would inflate the measured outage.
const CONNECT_INTERVAL: Duration = Duration::from_millis(100);
const NEGOTIATE_TIMEOUT: Duration = Duration::from_millis(500);
/// A client keeps probing for at least this long, because an outage can start well after the fault.
const MIN_OBSERVATION_TIME: Duration = Duration::from_secs(15);

/// Returns the longest gap between successful SMB negotiations, or `None` for a permanent outage.
fn measure_address_outage(address: usize) -> Option<Duration> {
    let started_at = Instant::now();
    let (mut last, mut longest) = (started_at, Duration::ZERO);
    while last < started_at + MIN_OBSERVATION_TIME {
        let attempted_at = Instant::now();
        let stream = SmbClient::connect_tcp(public_address(address), CONNECT_INTERVAL);
        if stream.and_then(|stream| SmbClient::negotiate(stream, NEGOTIATE_TIMEOUT)).is_ok() {
            (longest, last) = (longest.max(last.elapsed()), Instant::now());
        } else if last.elapsed() > MAX_OUTAGE {
            return None;
        }
        sleep(CONNECT_INTERVAL.saturating_sub(attempted_at.elapsed()));
    }
    Some(longest)
}

/// Returns the worst outage of any public address, or `None` if one never recovers.
fn measure_longest_outage_ms(
    servers: &FileServers,
    fault: impl FnOnce() -> anyhow::Result<()>,
) -> anyhow::Result<Option<f64>> {
    scope(|threads| {
        let client = |a| {
            threads
                .spawn(move || servers.client_namespace().run_inside(|| measure_address_outage(a)))
        };
        let clients: Vec<_> = (0..NODES_PER_SITE).map(client).collect();
        sleep(Duration::from_secs(1));
        fault()?;
        let mut longest = Some(Duration::ZERO);
        for client in clients {
            let outage = client.join().ok().context("a client has panicked")??;
            longest = longest.zip(outage).map(|(a, b)| a.max(b));
        }
        Ok(longest.map(to_ms))
    })
}

pub(super) fn bench_node_faults(options: &Options, table: &mut Table) -> anyhow::Result<()> {
    for (name, leader_offset, signal, limit) in [
        ("follower-killed", 1, Some((SignalTarget::All, SIGKILL)), 2_000.0),
        ("leader-killed", 0, Some((SignalTarget::All, SIGKILL)), 5_000.0),
        ("leader-power-off", 0, None, 5_000.0),
        ("leader-ctdbd-frozen", 0, Some((SignalTarget::Ctdbd, SIGSTOP)), 5_000.0),
        ("leader-all-frozen", 0, Some((SignalTarget::All, SIGSTOP)), 5_000.0),
    ] {
        let results = options.measure_each_variant(|samba, kind, leader| {
            let victim = (leader + leader_offset) % NODES_PER_SITE;
            let longest = measure_longest_outage_ms(samba.file_servers(), || {
                match signal {
                    Some((target, signal)) => samba.signal_processes(victim, target, signal),
                    None => samba.bmc(victim).power_off()?,
                }
                Ok(())
            })?;
            if kind == CtdbSetup::Tierce && longest.is_none_or(|longest| longest > limit) {
                eprintln!("{name} missed its bar; logs: {}", samba.preserve_logs()?.display());
            }
            Ok(longest)
        })?;
        results.add_rows(table, (&format!("outage.{name}"), "ms", Some(limit)), |longest| *longest);
    }
    Ok(())
}

/// Moves the ticket to the second site, then powers that site off.
pub(super) fn bench_site_move_and_takeover(table: &mut Table) -> anyhow::Result<()> {
    let servers = FileServers::new(CtdbSetup::Tierce, 2 * NODES_PER_SITE)?;
    let options = MultiNodeOptions {
        tickets: vec!["nas".into()],
        timing_profile: "lan".into(),
        ..MultiNodeOptions::default()
    };
    let sites = MultiNodeRig::start(&options)?;
    for site in 0..2 {
        for n in site_machine_indices(site) {
            let mut machine = sites.bmc(n).lock_machine();
            servers.prepare_machine(n, &machine)?;
            FileServers::set_interfaces_down_when_off(&mut machine);
        }
        let constraint = r#"<rsc_ticket id="tie" rsc="files" ticket="nas" loss-policy="stop"/>"#;
        sites.configure_cib(site, CTDB_CLONE_XML, constraint)?;
    }
    let failed = |step: &str| format!("{step} has failed{}", sites.log_tails());
    let send = |verb, site: usize| {
        let socket = "--socket=/run/tierce/agent.sock";
        sites.run_program(
            0,
            "tierce",
            &["tickets", verb, "nas", "--to", MEMBER_NAMES[site], "--yes", socket],
        )
    };
    poll_until(BECOME_HEALTHY_TIMEOUT, || send("grant", 0)).with_context(|| failed("the grant"))?;
    measure_longest_outage_ms(&servers, || Ok(()))?.with_context(|| failed("the first start"))?;
    let moved = measure_longest_outage_ms(&servers, || {
        send("move", 1).map(drop).with_context(|| failed("the move"))
    })?;
    table
        .add_row("site.move", "ms", moved, None)
        .set_limit(to_ms(MAX_OUTAGE))
        .set_note("only has to recover");
    sleep(CTDB_RECOVERY_COOLDOWN);
    let lost = measure_longest_outage_ms(&servers, || {
        Ok(site_machine_indices(1).try_for_each(|n| sites.bmc(n).power_off())?)
    })?;
    table
        .add_row("site.power-off", "ms", lost, None)
        .set_limit(to_ms(MAX_OUTAGE))
        .set_note("profile lan");
    Ok(())
}
