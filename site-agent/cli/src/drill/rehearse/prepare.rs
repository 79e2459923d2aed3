//! Decides whether a trial can run on this machine, and what it gets. It changes nothing.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::net::{IpAddr, ToSocketAddrs as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use nix::ifaddrs::getifaddrs;
use nix::sys::statfs::{TMPFS_MAGIC, statfs};
use tierce_agent::runner::trial::{Trial, TrialResource};
use tierce_api::check::Check;
use tierce_api::control::{CopyState, StatusView, TicketState, TicketView};
use tierce_config::{Config, TicketConfig};
use tierce_sys::process::Runner;
use tierce_ticket::data::Unit;

use super::super::file::Drill;
use super::super::limits::{TRIAL_PATIENCE, TRIAL_ROOM, TRIAL_SCRATCH, TRIAL_SPARE};
use super::super::preflight::Seen;
use super::super::probe::Target;
use super::inside::Order;
use super::obstacle::Obstacle;
use super::sandbox;

/// A trial before its start.
#[derive(Default)]
pub(super) struct Prepared {
    pub(super) checks: Vec<Check>,
    pub(super) order: Order,
    /// How many of the ticket's parts are tried, and how many it has.
    pub(super) parts: (usize, usize),
    pub(super) not_tried: Vec<String>,
    /// The mount points that are empty in the trial.
    pub(super) hidden: Vec<String>,
    /// The sum of the timeouts of the starts.
    pub(super) longest: Duration,
}

pub(super) fn prepare(drill: &Drill, path: &Path, config: &Config, seen: &Seen) -> Prepared {
    let check = |name, result: Result<String, Obstacle>| match result {
        Ok(text) => Check::good(name, text),
        Err(obstacle) => Check::bad(name, obstacle.to_string(), obstacle.remedy(drill.ticket())),
    };
    let mut p = Prepared::default();
    p.checks.push(check("machine", machine(config, seen)));
    p.checks.push(check("standby", standby(&seen.status, &seen.ticket)));
    if p.checks.iter().any(|check| !check.passed()) {
        return p;
    }
    let nothing = TicketConfig::default();
    let ticket = config.ticket(drill.ticket()).unwrap_or(&nothing);
    let term = seen.ticket.term.unwrap_or(0) + 1;
    let trial = Trial::new(config, ticket, term, &drill.skip).map_err(Obstacle::Trial);
    let parts = trial.and_then(|trial| {
        let data = trial.data.iter().map(|_| "the data");
        let tried: Vec<&str> = data.chain(trial.resources.iter().map(TrialResource::id)).collect();
        (p.parts, p.longest) =
            ((tried.len(), tried.len() + trial.not_tried.len()), trial.longest());
        p.not_tried.clone_from(&trial.not_tried);
        match (tried.is_empty(), trial.not_tried.is_empty()) {
            (false, _) => Ok(format!("it starts {}", tried.join(", "))),
            (true, true) => Err(Obstacle::NoResources(path.to_owned())),
            (true, false) => Err(Obstacle::AllSkipped(trial.not_tried.clone())),
        }
    });
    p.checks.push(check("parts", parts));
    p.not_tried.extend(ticket.address.iter().map(|_| "the address on its interface".to_owned()));
    p.not_tried.extend(ticket.routes().first().map(|_| "the route".to_owned()));
    p.not_tried.extend(ticket.dns.iter().map(|_| "the DNS update".to_owned()));

    let scratch = drill.scratch.clone().unwrap_or_else(|| TRIAL_SCRATCH.into());
    let room = room(&scratch, ticket);
    let scratch_bytes = room.as_ref().map_or(0, |(bytes, _)| *bytes);
    p.checks.push(check("disk space", room.map(|(_, words)| words)));

    // An overlay keeps its file system busy, so a resource could not hand that disk over.
    let all = config.tickets.iter().flat_map(|ticket| &ticket.resources);
    let mounting = all.filter(|resource| resource.agent.ends_with(":Filesystem"));
    let real: Vec<PathBuf> =
        mounting.filter_map(|r| r.params.get("directory")).map(PathBuf::from).collect();
    let table = std::fs::read("/proc/self/mounts").unwrap_or_default();
    let (mounts, hidden): (Vec<_>, Vec<_>) =
        sandbox::mounts(&String::from_utf8_lossy(&table), &real).into_iter().partition(|m| m.1);
    p.hidden = hidden.iter().map(|(point, _)| point.display().to_string()).collect();

    let here = |probe: &&Target| probe.site.as_ref().is_none_or(|site| *site == config.site);
    let (probes, others): (Vec<_>, Vec<_>) = drill.probes.iter().partition(here);
    p.not_tried.extend(others.iter().map(|probe| format!("{probe} (it probes another site)")));
    p.order = Order {
        config: path.to_owned(),
        ticket: ticket.name.clone(),
        term,
        skip: drill.skip.clone(),
        scratch: (scratch, scratch_bytes),
        mounts: mounts.into_iter().map(|(point, _)| point).collect(),
        addresses: addresses(ticket).into_iter().collect(),
        hosts: hosts(ticket, probes.iter().filter_map(|probe| probe.host())),
        probes: probes.iter().map(ToString::to_string).collect(),
        write_and_read: drill.write.clone().zip(drill.read.clone()),
        every: drill.every(),
        patience: drill.abort.outage.map_or(TRIAL_PATIENCE, Duration::from),
    };
    p
}

fn machine(config: &Config, seen: &Seen) -> Result<String, Obstacle> {
    let (site, agent) = (&config.site, &seen.status.member);
    let is_roots = |path: PathBuf| path.metadata().is_ok_and(|file| file.uid() == 0);
    if agent != site {
        Err(Obstacle::RemoteAgent { site: site.clone(), agent: agent.clone() })
    } else if config.cluster.is_some() {
        Err(Obstacle::Clustered)
    } else if !nix::unistd::geteuid().is_root() || !is_roots(config.runtime_dir()) {
        Err(Obstacle::NotRoot)
    } else {
        Ok(format!("the trial runs on this machine, at {site}"))
    }
}

/// Whether the site that answers stands by, and no start is about to come.
pub(super) fn standby(status: &StatusView, ticket: &TicketView) -> Result<String, Obstacle> {
    let (site, name) = (&status.member, &ticket.name);
    let copy = ticket.copies.iter().find(|copy| copy.site == *site);
    let usable = [CopyState::Synchronous, CopyState::Standby, CopyState::Lagging];
    let at_rest = [TicketState::Held, TicketState::Hold, TicketState::Free];
    if ticket.site.as_ref() == Some(site) && ticket.state != TicketState::Free {
        let standbys = ticket.sites.keys().filter(|other| *other != site).cloned().collect();
        Err(Obstacle::Holder { site: site.clone(), ticket: name.clone(), standbys })
    } else if !at_rest.contains(&ticket.state) {
        Err(Obstacle::Unsettled { ticket: name.clone(), state: ticket.state })
    } else if let Some(copy) = copy {
        let (state, detail) = (copy.state, copy.detail.clone());
        if usable.contains(&state) {
            Ok(format!("the copy at {site} is {state}: {detail}"))
        } else {
            Err(Obstacle::UnusableCopy { site: site.clone(), state, detail })
        }
    } else {
        Ok(format!("{site} does not hold {name}"))
    }
}

/// The size of the scratch file system, and the same in words.
fn room(scratch: &Path, ticket: &TicketConfig) -> Result<(u64, String), Obstacle> {
    let folder = scratch.to_owned();
    let disk = statfs(scratch)
        .map_err(|source| Obstacle::ScratchUnreadable { folder: folder.clone(), source })?;
    if disk.filesystem_type() == TMPFS_MAGIC {
        return Err(Obstacle::ScratchInMemory(folder));
    }
    let free = disk.blocks_available() * disk.block_size() as u64;
    // Without a directory, only the size of the file system limits the snapshot.
    let data = match &ticket.data {
        Some(data) => data.params.get("directory").and_then(|directory| size(directory)),
        None => Some(0),
    };
    let bytes = Unit::Bytes;
    match fit(data, free) {
        Ok(most) => {
            let folder = folder.display();
            Ok((most, format!("it may use {} of {} in {folder}", bytes.of(most), bytes.of(free))))
        }
        Err(needed_bytes) => {
            Err(Obstacle::ScratchTooSmall { folder, needed_bytes, free_bytes: free })
        }
    }
}

/// Half of the free space stays for production. The error is the size that does not fit.
fn fit(data: Option<u64>, free: u64) -> Result<u64, u64> {
    let least = data.map_or(0, |data| data + data / 8) + TRIAL_SPARE;
    let wanted = data.map_or(u64::MAX, |data| 2 * data + TRIAL_ROOM);
    if least > free / 2 { Err(least) } else { Ok(wanted.min(free / 2).min(least.max(1 << 40))) }
}

/// `du` fails if the store removes a file meanwhile, but it still prints the sum.
fn size(directory: &str) -> Option<u64> {
    let runner = Runner::foreground(Duration::MAX);
    let out = runner.blocking_output(Command::new("du").args(["-skL", "--", directory])).ok()?;
    let kib: u64 = String::from_utf8_lossy(&out.stdout).split('\t').next()?.parse().ok()?;
    Some(kib * 1024)
}

/// The addresses that this machine would have as the holder.
fn addresses(ticket: &TicketConfig) -> BTreeSet<IpAddr> {
    let own = getifaddrs().into_iter().flatten().filter_map(|entry| {
        let address = entry.address?;
        let v4 = address.as_sockaddr_in().map(|v4| IpAddr::from(v4.ip()));
        v4.or(address.as_sockaddr_in6().map(|v6| IpAddr::from(v6.ip())))
    });
    let routed = ticket.routes().into_iter().map(|route| route.prefix().addr());
    let named = ticket.dns.iter().flat_map(|dns| dns.addresses.clone());
    let all = own.chain(routed).chain(named).chain(ticket.address.iter().map(|a| a.ip));
    all.filter(|address| !address.is_loopback()).collect()
}

/// The ticket's name has this site's addresses. The names of other probes have their present ones.
fn hosts<'a>(ticket: &TicketConfig, probed: impl Iterator<Item = &'a str>) -> String {
    let (mut lines, mut own) = (String::new(), "");
    if let Some(dns) = &ticket.dns {
        own = dns.name.trim_end_matches('.');
        for address in &dns.addresses {
            let _ = writeln!(lines, "{address} {own}");
        }
    }
    for name in probed.filter(|name| *name != own && name.parse::<IpAddr>().is_err()) {
        for address in (name, 0).to_socket_addrs().into_iter().flatten() {
            let _ = writeln!(lines, "{} {name}", address.ip());
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trial_leaves_half_of_the_free_space() {
        const GIB: u64 = 1 << 30;
        assert_eq!(fit(Some(GIB), 100 * GIB), Ok(2 * GIB + TRIAL_ROOM));
        assert_eq!(fit(Some(40 * GIB), 100 * GIB), Ok(50 * GIB));
        assert_eq!(fit(Some(48 * GIB), 100 * GIB), Err(54 * GIB + TRIAL_SPARE));
        assert_eq!(fit(None, 100 * GIB), Ok(50 * GIB));
        assert_eq!(fit(Some(0), TRIAL_SPARE), Err(TRIAL_SPARE));
    }
}
