//! How long a new client gets no answer: after the fault of a node, and when the site changes.

use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use nix::sys::signal::Signal::{SIGKILL, SIGSTOP};
use tierce_rig::samba::{CLONE, Client, Heads, Kind, NODES, PATIENCE, Whom, public};
use tierce_rig::sites::{NAMES, Plan, Sites, machines};
use tierce_rig::until;

use super::{CALM, Options};
use crate::row::{Table, ms};

/// A silence of this length counts as one without an end.
pub(super) const WATCH: Duration = Duration::from_secs(55);
/// A client dials this often. A longer wait for a lost SYN would add to each outage.
const PAUSE: Duration = Duration::from_millis(100);
/// A client waits this long for smbd's answer.
const ATTEMPT: Duration = Duration::from_millis(500);
/// An address is watched for at least this long. Its silence may begin well after the fault.
const AT_LEAST: Duration = Duration::from_secs(15);

/// The longest time between two SMB negotiations on one address. Nothing: it stays silent.
fn watch(address: usize) -> Option<Duration> {
    let begun = Instant::now();
    let (mut last, mut longest) = (begun, Duration::ZERO);
    while last < begun + AT_LEAST {
        let dialled = Instant::now();
        let stream = Client::dial(public(address), PAUSE);
        if stream.and_then(|stream| Client::negotiate(stream, ATTEMPT)).is_ok() {
            (longest, last) = (longest.max(last.elapsed()), Instant::now());
        } else if last.elapsed() > WATCH {
            return None;
        }
        sleep(PAUSE.saturating_sub(dialled.elapsed()));
    }
    Some(longest)
}

/// The longest silence of any public address after `fault`, in milliseconds.
fn silence(
    heads: &Heads,
    fault: impl FnOnce() -> anyhow::Result<()>,
) -> anyhow::Result<Option<f64>> {
    scope(|threads| {
        let client = |a| threads.spawn(move || heads.clients().with(|| watch(a)));
        let clients: Vec<_> = (0..NODES).map(client).collect();
        sleep(Duration::from_secs(1));
        fault()?;
        let mut longest = Some(Duration::ZERO);
        for client in clients {
            let one = client.join().ok().context("a client has panicked")??;
            longest = longest.zip(one).map(|(a, b)| a.max(b));
        }
        Ok(longest.map(ms))
    })
}

pub(super) fn faults(options: &Options, table: &mut Table) -> anyhow::Result<()> {
    for (name, after_leader, signal, bar) in [
        ("follower-killed", 1, Some((Whom::All, SIGKILL)), 2_000.0),
        ("leader-killed", 0, Some((Whom::All, SIGKILL)), 5_000.0),
        ("leader-power-off", 0, None, 5_000.0),
        ("leader-ctdbd-frozen", 0, Some((Whom::Ctdbd, SIGSTOP)), 5_000.0),
        ("leader-all-frozen", 0, Some((Whom::All, SIGSTOP)), 5_000.0),
    ] {
        let all = options.each(|samba, kind, leader| {
            let victim = (leader + after_leader) % NODES;
            let longest = silence(samba.heads(), || {
                match signal {
                    Some((whom, signal)) => samba.signal(victim, whom, signal),
                    None => samba.node(victim).power_off()?,
                }
                Ok(())
            })?;
            if kind == Kind::Tierce && longest.is_none_or(|longest| longest > bar) {
                eprintln!("{name} missed its bar; logs: {}", samba.keep_logs()?.display());
            }
            Ok(longest)
        })?;
        all.rows(table, (&format!("outage.{name}"), "ms", Some(bar)), |longest| *longest);
    }
    Ok(())
}

/// Moves the ticket to the second site, then takes the power of that site.
pub(super) fn site_change(table: &mut Table) -> anyhow::Result<()> {
    let heads = Heads::new(Kind::Tierce, 2 * NODES)?;
    let plan = Plan { tickets: vec!["nas".into()], profile: "lan".into(), ..Plan::default() };
    let sites = Sites::start(&plan)?;
    for site in 0..2 {
        for n in machines(site) {
            let mut machine = sites.node(n).machine();
            heads.boot(n, &machine)?;
            Heads::silence_when_off(&mut machine);
        }
        let tie = r#"<rsc_ticket id="tie" rsc="files" ticket="nas" loss-policy="stop"/>"#;
        sites.configure(site, CLONE, tie)?;
    }
    let failed = |what: &str| format!("{what} has failed{}", sites.tails());
    let send = |verb, site: usize| {
        let socket = "--socket=/run/tierce/agent.sock";
        sites.run(0, "tierce", &["tickets", verb, "nas", "--to", NAMES[site], "--yes", socket])
    };
    until(PATIENCE, || send("grant", 0)).with_context(|| failed("the grant"))?;
    silence(&heads, || Ok(()))?.with_context(|| failed("the first start"))?;
    let moved = silence(&heads, || send("move", 1).map(drop).with_context(|| failed("the move")))?;
    table.row("site.move", "ms", moved, None).bar(ms(WATCH)).note("the bar only asks for an end");
    sleep(CALM);
    let lost = silence(&heads, || Ok(machines(1).try_for_each(|n| sites.node(n).power_off())?))?;
    table.row("site.power-off", "ms", lost, None).bar(ms(WATCH)).note("profile lan");
    Ok(())
}
