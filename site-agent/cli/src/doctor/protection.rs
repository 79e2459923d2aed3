//! Checks the mechanisms that end a service whose stop fails: guard, cgroups and watchdog. A
//! standby site gets the same checks as the holder.

use std::fs;
use std::path::Path;

use tierce_api::check::Check;
use tierce_api::control::{StatusView, TicketView};
use tierce_config::{Config, GuardMode, SiteKind};
use tierce_containment::Error as ContainmentError;
use tierce_executor::protection::missing_bpf_remedy;
use tierce_remedy::{Remedy, Tierce, remedy};

pub(super) fn check_guard_protects_resources(status: &StatusView, config: &Config) -> Check {
    let mode = config.effective_last_resort();
    let choose_reset = remedy!("[guard] last-resort = \"watchdog\" or \"sysrq\"");
    if mode == GuardMode::Off {
        return Check::weak("guard", "it is off", choose_reset);
    }
    if let Some(TicketView { name, protection, .. }) = status.tickets.iter().find(|t| t.lacks_guard)
    {
        let next = remedy!("find the reason: journalctl -u 'tierce*' -n 50");
        return Check::weak("guard", format!("{name}: {}", protection.join(", ")), next);
    }
    for ticket in &status.tickets {
        let exposed = ticket.safeguards.iter().filter(|view| !view.safeguard.is_enforced());
        let exposed: Vec<_> = exposed.map(|view| view.resource.as_str()).collect();
        if !exposed.is_empty() {
            let text = format!("{}: {mode} may not end {}", ticket.name, exposed.join(", "));
            let show = Tierce::TicketsShow(&ticket.name).into();
            let next = if mode.resets_machine() { show } else { choose_reset };
            return Check::weak("guard", text, next);
        }
    }
    if mode.name() == "record" {
        Check::weak("guard", "it only records a reset", choose_reset)
    } else if mode == GuardMode::KILL && config.tickets.iter().any(|t| t.data.is_some()) {
        Check::weak("guard", "a database keeps running if both agent and guard die", choose_reset)
    } else {
        Check::good("guard", format!("each resource is protected, with the last resort {mode}"))
    }
}

pub(super) fn checks_from_ticket_warnings(status: &StatusView) -> impl Iterator<Item = Check> {
    let warnings = status.tickets.iter().filter_map(|ticket| ticket.warning.clone());
    warnings.map(|warning| Check::weak("resources", warning.text, warning.remedy))
}

/// Checks that the kernel can end a contained resource. Returns `None` on a site whose resources
/// are started by Pacemaker.
pub(super) fn check_containment_support(config: &Config) -> Option<Check> {
    if matches!(config.site_kind(), SiteKind::Pacemaker { .. }) {
        return None;
    }
    Some(match tierce_containment::check_kernel_support() {
        Ok(()) => Check::good("cgroups", "the kernel can end a contained resource"),
        Err(ContainmentError::NotRoot) => {
            Check::weak("cgroups", "nothing is contained without root", remedy!("run it as root"))
        }
        Err(error) if tierce_containment::lacks_bpf() => Check::weak(
            "cgroups",
            format!("only a kill ends a contained resource: {error}"),
            missing_bpf_remedy(),
        ),
        Err(error) => Check::weak(
            "cgroups",
            format!("nothing is contained: {error}"),
            remedy!("see docs/how-to/containment.md"),
        ),
    })
}

/// Reports a watchdog device that is missing or held by another program. The device is not opened
/// for this check, because opening it would arm it.
pub(super) fn check_watchdog_available(config: &Config) -> Option<Check> {
    let mode = config.effective_last_resort();
    let device = mode.watchdog_device()?;
    let (fault, next) = if device.exists() {
        let owner = process_holding_watchdog(Path::new("/proc"), device)?;
        (format!("is in use by {owner}"), watchdog_conflict_remedy(&owner)?)
    } else {
        let next = remedy!("load the driver of the machine's watchdog, then: wdctl");
        ("does not exist".to_owned(), next)
    };
    let text = format!("{} {fault}, so the guard cannot start", device.display());
    Some(Check::bad("watchdog", text, next))
}

/// `owner` is the name of the process that has the watchdog open. Returns `None` if that is the
/// guard itself, which is no conflict.
fn watchdog_conflict_remedy(owner: &str) -> Option<Remedy> {
    match owner {
        "tierce-guard" => None,
        "systemd" => Some(remedy!(
            "set RuntimeWatchdogSec=off in /etc/systemd/system.conf, then: systemctl \
             daemon-reexec; or write last-resort = \"sysrq\" into [guard]"
        )),
        _ => Some(remedy!("write last-resort = \"sysrq\" into [guard], or name another device")),
    }
}

/// Searches the procfs mounted at `proc` for a process that has `device` open, and returns its
/// name.
fn process_holding_watchdog(proc: &Path, device: &Path) -> Option<String> {
    // `/dev/watchdog` and `/dev/watchdog0` are the same device, and systemd opens the latter.
    let is_first = |path: &Path| ["/dev/watchdog", "/dev/watchdog0"].map(Path::new).contains(&path);
    let device = fs::canonicalize(device).unwrap_or_else(|_| device.to_owned());
    let owner = fs::read_dir(proc).ok()?.flatten().find(|process| {
        let descriptors = fs::read_dir(process.path().join("fd")).into_iter().flatten().flatten();
        let mut files = descriptors.filter_map(|descriptor| fs::read_link(descriptor.path()).ok());
        files.any(|file| file == device || (is_first(&file) && is_first(&device)))
    })?;
    Some(fs::read_to_string(owner.path().join("comm")).ok()?.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn watchdog_held_by_systemd_suggests_runtime_watchdog_sec() {
        let proc = tempfile::tempdir().unwrap();
        fs::create_dir_all(proc.path().join("1/fd")).unwrap();
        fs::write(proc.path().join("1/comm"), "systemd\n").unwrap();
        std::os::unix::fs::symlink("/dev/watchdog0", proc.path().join("1/fd/9")).unwrap();
        let owner = process_holding_watchdog(proc.path(), Path::new("/dev/watchdog")).unwrap();
        assert!(watchdog_conflict_remedy(&owner).unwrap().contains("RuntimeWatchdogSec"));
        assert_eq!(process_holding_watchdog(proc.path(), Path::new("/dev/watchdog1")), None);
    }
}
