//! Checks whether a trial can run on this machine, and computes its parameters. Changes nothing.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::net::{IpAddr, ToSocketAddrs as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use nix::sys::statfs::{TMPFS_MAGIC, statfs};
use tierce_agent::runner::trial::{Trial, TrialResource};
use tierce_api::check::Check;
use tierce_api::control::{CopyState, StatusView, TicketState, TicketView};
use tierce_config::{Config, TicketConfig};
use tierce_sys::process::ProgramRunner;
use tierce_ticket::data::Unit;

use super::super::limits::{
    DEFAULT_SCRATCH_DIR, DEFAULT_TRIAL_PROBE_TIMEOUT, TRIAL_MAX_SPARE_DISK_BYTES,
    TRIAL_MIN_SPARE_DISK_BYTES,
};
use super::super::preflight::MemberObservation;
use super::super::probe::ProbeTarget;
use super::super::spec::DrillSpec;
use super::obstacle::TrialObstacle;
use super::sandbox;
use super::trial_process::{TrialSpec, WriteReadCommands};

/// The preflight results of a trial. `spec` is usable only if all `checks` passed.
#[derive(Default)]
pub(super) struct PreparedTrial {
    pub(super) checks: Vec<Check>,
    pub(super) spec: TrialSpec,
    /// The number of components that the trial will start. Each of the ticket's resources is one
    /// component, and so is its data.
    pub(super) included_component_count: usize,
    pub(super) total_component_count: usize,
    pub(super) untested_items: Vec<String>,
    /// The mount points that are empty in the trial.
    pub(super) hidden_mounts: Vec<String>,
    pub(super) total_start_timeout: Duration,
}

pub(super) fn prepare_trial(
    drill: &DrillSpec,
    path: &Path,
    config: &Config,
    observation: &MemberObservation,
) -> PreparedTrial {
    let check = |name, result: Result<String, TrialObstacle>| match result {
        Ok(text) => Check::good(name, text),
        Err(obstacle) => Check::bad(name, obstacle.to_string(), obstacle.remedy(drill.ticket())),
    };
    let mut prepared = PreparedTrial::default();
    prepared.checks.push(check("machine", check_machine_can_host_trial(config, observation)));
    prepared.checks.push(check(
        "standby",
        check_site_is_usable_standby(&observation.status, &observation.ticket),
    ));
    if prepared.checks.iter().any(|check| !check.passed()) {
        return prepared;
    }
    let empty_ticket = TicketConfig::default();
    let ticket = config.ticket(drill.ticket()).unwrap_or(&empty_ticket);
    let term = observation.ticket.term.unwrap_or(0) + 1;
    let trial = Trial::new(config, ticket, term, &drill.skipped_resources)
        .map_err(TrialObstacle::SetupFailed);
    let parts = trial.and_then(|trial| {
        let data = trial.data_store.iter().map(|_| "the data");
        let tried: Vec<&str> = data.chain(trial.resources.iter().map(TrialResource::id)).collect();
        prepared.included_component_count = tried.len();
        prepared.total_component_count = tried.len() + trial.skipped_resources.len();
        prepared.total_start_timeout = trial.total_start_timeout();
        prepared.untested_items.clone_from(&trial.skipped_resources);
        match (tried.is_empty(), trial.skipped_resources.is_empty()) {
            (false, _) => Ok(format!("it starts {}", tried.join(", "))),
            (true, true) => Err(TrialObstacle::NoResources(path.to_owned())),
            (true, false) => {
                Err(TrialObstacle::AllResourcesSkipped(trial.skipped_resources.clone()))
            }
        }
    });
    prepared.checks.push(check("parts", parts));
    prepared
        .untested_items
        .extend(ticket.addresses.first().map(|_| "the address on its interface".to_owned()));
    prepared.untested_items.extend(ticket.routes().first().map(|_| "the route".to_owned()));
    prepared.untested_items.extend(ticket.dns.first().map(|_| "the DNS update".to_owned()));

    let scratch = drill.scratch_dir.clone().unwrap_or_else(|| DEFAULT_SCRATCH_DIR.into());
    let space = check_scratch_space(&scratch, ticket);
    let scratch_bytes = space.as_ref().map_or(0, |(bytes, _)| *bytes);
    prepared.checks.push(check("disk space", space.map(|(_, summary)| summary)));

    // Hide the directories that Filesystem resources mount. An overlay on one would keep its file
    // system busy, so the resource could not hand the disk over to another site.
    let all = config.tickets.iter().flat_map(|ticket| &ticket.resources);
    let mounting = all.filter(|resource| resource.agent.ends_with(":Filesystem"));
    let resource_mounts: Vec<PathBuf> =
        mounting.filter_map(|r| r.params.get("directory")).map(PathBuf::from).collect();
    let table = std::fs::read("/proc/self/mounts").unwrap_or_default();
    let (mounts, hidden): (Vec<_>, Vec<_>) =
        sandbox::visibility_by_mount_point(&String::from_utf8_lossy(&table), &resource_mounts)
            .into_iter()
            .partition(|m| m.1);
    prepared.hidden_mounts = hidden.iter().map(|(point, _)| point.display().to_string()).collect();

    let all_probes = if drill.probes.is_empty() {
        ticket_probes_for_trial(ticket)
    } else {
        drill.probes.clone()
    };
    let is_local =
        |probe: &&ProbeTarget| probe.site.as_ref().is_none_or(|site| *site == config.site);
    let (probes, others): (Vec<_>, Vec<_>) = all_probes.iter().partition(is_local);
    prepared
        .untested_items
        .extend(others.iter().map(|probe| format!("{probe} (it probes another site)")));
    prepared.spec = TrialSpec {
        config_path: path.to_owned(),
        ticket: ticket.name.clone(),
        term,
        skipped_resources: drill.skipped_resources.clone(),
        scratch_dir: scratch,
        scratch_bytes,
        mounts: mounts.into_iter().map(|(point, _)| point).collect(),
        addresses: local_and_service_addresses(ticket).into_iter().collect(),
        hosts_entries: hosts_file_entries(ticket, probes.iter().map(|probe| probe.host())),
        probes: probes.iter().map(ToString::to_string).collect(),
        data_commands: drill
            .write_command
            .clone()
            .zip(drill.read_command.clone())
            .map(|(write, read)| WriteReadCommands { write, read }),
        probe_interval: drill.probe_interval(),
        probe_timeout: drill.abort.max_outage.map_or(DEFAULT_TRIAL_PROBE_TIMEOUT, Duration::from),
    };
    prepared
}

fn check_machine_can_host_trial(
    config: &Config,
    observation: &MemberObservation,
) -> Result<String, TrialObstacle> {
    let (site, agent) = (&config.site, &observation.status.member);
    let is_owned_by_root = |path: PathBuf| path.metadata().is_ok_and(|file| file.uid() == 0);
    if agent != site {
        Err(TrialObstacle::AgentOfOtherSite { site: site.clone(), agent: agent.clone() })
    } else if config.cluster.is_some() {
        Err(TrialObstacle::MultiNodeSite)
    } else if !nix::unistd::geteuid().is_root() || !is_owned_by_root(config.runtime_dir()) {
        Err(TrialObstacle::NotRoot)
    } else {
        Ok(format!("the trial runs on this machine, at {site}"))
    }
}

/// Succeeds if the queried site is a standby whose copy, if any, is usable, and no real start is
/// imminent.
pub(super) fn check_site_is_usable_standby(
    status: &StatusView,
    ticket: &TicketView,
) -> Result<String, TrialObstacle> {
    let (site, name) = (&status.member, &ticket.name);
    let copy = ticket.copies.iter().find(|copy| copy.site == *site);
    let usable = [CopyState::Synchronous, CopyState::Standby, CopyState::Lagging];
    let at_rest = [TicketState::Held, TicketState::Hold, TicketState::Free];
    if ticket.site.as_ref() == Some(site) && ticket.state != TicketState::Free {
        let standbys =
            ticket.grant_blockers.keys().filter(|other| *other != site).cloned().collect();
        Err(TrialObstacle::SiteIsHolder { site: site.clone(), ticket: name.clone(), standbys })
    } else if !at_rest.contains(&ticket.state) {
        Err(TrialObstacle::TicketUnsettled { ticket: name.clone(), state: ticket.state })
    } else if let Some(copy) = copy {
        let (state, detail) = (copy.state, copy.detail.clone());
        if usable.contains(&state) {
            Ok(format!("the copy at {site} is {state}: {detail}"))
        } else {
            Err(TrialObstacle::UnusableCopy { site: site.clone(), state, detail })
        }
    } else {
        Ok(format!("{site} does not hold {name}"))
    }
}

/// Returns the size of the scratch file system in bytes, and the text for the preflight check.
fn check_scratch_space(
    scratch: &Path,
    ticket: &TicketConfig,
) -> Result<(u64, String), TrialObstacle> {
    let scratch_dir = scratch.to_owned();
    let disk = statfs(scratch)
        .map_err(|source| TrialObstacle::ScratchUnreadable { dir: scratch_dir.clone(), source })?;
    if disk.filesystem_type() == TMPFS_MAGIC {
        return Err(TrialObstacle::ScratchInMemory(scratch_dir));
    }
    let free = disk.blocks_available() * disk.block_size() as u64;
    // The size of the data is unknown (`None`) if the data driver has no `directory` parameter. The
    // trial then gets the largest scratch file system that is allowed.
    let data = match &ticket.data {
        Some(data) => {
            data.params.get("directory").and_then(|directory| disk_usage_bytes(directory))
        }
        None => Some(0),
    };
    let bytes = Unit::Bytes;
    match choose_scratch_fs_bytes(data, free) {
        Ok(max_bytes) => {
            let scratch_dir = scratch_dir.display();
            Ok((
                max_bytes,
                format!(
                    "it may use {} of {} in {scratch_dir}",
                    bytes.amount(max_bytes),
                    bytes.amount(free)
                ),
            ))
        }
        Err(needed_bytes) => {
            Err(TrialObstacle::ScratchTooSmall { dir: scratch_dir, needed_bytes, free_bytes: free })
        }
    }
}

/// Returns the size of the scratch file system in bytes. It takes at most half of `free`, to leave
/// room for production. If that is too little, the error holds the minimum size needed.
fn choose_scratch_fs_bytes(data_bytes: Option<u64>, free: u64) -> Result<u64, u64> {
    let min_bytes =
        data_bytes.map_or(0, |data_bytes| data_bytes + data_bytes / 8) + TRIAL_MIN_SPARE_DISK_BYTES;
    let wanted =
        data_bytes.map_or(u64::MAX, |data_bytes| 2 * data_bytes + TRIAL_MAX_SPARE_DISK_BYTES);
    if min_bytes > free / 2 {
        Err(min_bytes)
    } else {
        Ok(wanted.min(free / 2).min(min_bytes.max(1 << 40)))
    }
}

/// Measures `directory` with `du`. The exit status is ignored, because `du` fails if the data store
/// removes a file during the scan, but still prints the total.
fn disk_usage_bytes(directory: &str) -> Option<u64> {
    let runner = ProgramRunner::foreground(Duration::MAX);
    let out = runner.blocking_output(Command::new("du").args(["-skL", "--", directory])).ok()?;
    let kib: u64 = String::from_utf8_lossy(&out.stdout).split('\t').next()?.parse().ok()?;
    Some(kib * 1024)
}

/// Returns the ticket's probes that stay on this machine, because a trial reaches no other. It has
/// only the system's certificate authorities.
fn ticket_probes_for_trial(ticket: &TicketConfig) -> Vec<ProbeTarget> {
    let addresses = local_and_service_addresses(ticket);
    let is_in_trial = |host: &str| match host.parse::<IpAddr>() {
        Ok(address) => address.is_loopback() || addresses.contains(&address),
        Err(_) if host == "localhost" => true,
        Err(_) => ticket.dns.iter().any(|dns| dns.name.trim_end_matches('.') == host),
    };
    let probes = ticket.probes.iter().filter(|p| p.ca_file.is_none() && is_in_trial(p.url.host()));
    probes.map(|probe| ProbeTarget::new(probe.url.clone(), None)).collect()
}

/// The addresses that this machine would have as the holder.
fn local_and_service_addresses(ticket: &TicketConfig) -> BTreeSet<IpAddr> {
    let local = tierce_probe::local_addresses().unwrap_or_default().into_iter();
    let routed = ticket.routes().into_iter().map(|route| route.prefix().addr());
    let named = ticket.dns.iter().flat_map(|dns| dns.addresses.clone());
    let all = local.chain(routed).chain(named).chain(ticket.addresses.iter().map(|a| a.ip));
    all.filter(|address| !address.is_loopback()).collect()
}

/// Returns lines for the trial's /etc/hosts. The ticket's DNS names map to this site's addresses.
/// Every other name in `probed` maps to the addresses that it resolves to now.
fn hosts_file_entries<'a>(ticket: &TicketConfig, probed: impl Iterator<Item = &'a str>) -> String {
    let (mut lines, mut ticket_names) = (String::new(), Vec::new());
    for dns in &ticket.dns {
        let ticket_name = dns.name.trim_end_matches('.');
        ticket_names.push(ticket_name);
        for address in &dns.addresses {
            let _ = writeln!(lines, "{address} {ticket_name}");
        }
    }
    for name in
        probed.filter(|name| !ticket_names.contains(name) && name.parse::<IpAddr>().is_err())
    {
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
    fn scratch_size_leaves_half_of_free_space() {
        const GIB: u64 = 1 << 30;
        assert_eq!(
            choose_scratch_fs_bytes(Some(GIB), 100 * GIB),
            Ok(2 * GIB + TRIAL_MAX_SPARE_DISK_BYTES)
        );
        assert_eq!(choose_scratch_fs_bytes(Some(40 * GIB), 100 * GIB), Ok(50 * GIB));
        assert_eq!(
            choose_scratch_fs_bytes(Some(48 * GIB), 100 * GIB),
            Err(54 * GIB + TRIAL_MIN_SPARE_DISK_BYTES)
        );
        assert_eq!(choose_scratch_fs_bytes(None, 100 * GIB), Ok(50 * GIB));
        assert_eq!(
            choose_scratch_fs_bytes(Some(0), TRIAL_MIN_SPARE_DISK_BYTES),
            Err(TRIAL_MIN_SPARE_DISK_BYTES)
        );
    }
}
