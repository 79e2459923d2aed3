//! Converts the agent's settings, ids and times into the types of the guard's protocol.

use std::ffi::OsString;

use tierce_api::finding::Finding;
use tierce_config::Config;
use tierce_guard::{BootTime, Ticket};
use tierce_guard_client::limits::MIN_GUARD_RESPONSE_TIMEOUT;
use tierce_guard_client::{GuardLink, GuardLinkSettings, GuardTiming};
use tierce_remedy::remedy;
use tierce_sys::program;
use tierce_ticket::ids::{Term, TicketId};
use tierce_ticket::time::HolderTime;
use tierce_ticket::timing::Timing;

pub(super) fn build_guard_link(config: &Config, timing: &Timing) -> GuardLink {
    let settings = GuardLinkSettings {
        socket_path: config.guard_socket(),
        last_resort: config.guard.mode(),
        spawn_command: config.guard.spawn.unwrap_or(true).then(|| guard_command_line(config)),
    };
    GuardLink::new(settings, to_guard_timing(timing))
}

/// Reports an agent or a guard that still runs the program from before an upgrade.
pub(super) fn replaced_program_finding(is_guard_replaced: bool) -> Option<Finding> {
    let (daemon, next) = if program::is_replaced(std::process::id()) {
        ("agent", remedy!("tierce-agent restart; it says if a ticket must move first"))
    } else if is_guard_replaced {
        ("guard", remedy!("move the tickets away, then: tierce-agent restart"))
    } else {
        return None;
    };
    Some(Finding::site_fault(
        format!("the {daemon} still runs the program from before an upgrade"),
        next,
    ))
}

pub(super) fn to_guard_timing(timing: &Timing) -> GuardTiming {
    GuardTiming {
        last_resort_margin: timing.watchdog,
        stop_margin: timing.watchdog_with_drift(),
        stop_budget: timing.stop_budget,
        response_timeout: MIN_GUARD_RESPONSE_TIMEOUT.max(timing.response_timeout()),
    }
}

pub(super) fn to_guard_ticket(id: TicketId) -> Ticket {
    Ticket(id.0)
}

pub(super) fn to_guard_term(term: Term) -> tierce_guard::Term {
    tierce_guard::Term(term.0)
}

/// Needs no offset, because the holder and the guard both read `CLOCK_BOOTTIME`.
pub(super) fn to_boot_time(time: HolderTime) -> BootTime {
    BootTime(time.as_nanos())
}

/// Defaults to `tierce-guard` in the directory of the current executable.
fn guard_command_line(config: &Config) -> Vec<OsString> {
    if let Some(argv) = &config.guard.program {
        return argv.iter().map(OsString::from).collect();
    }
    let exe = std::env::current_exe().unwrap_or_default();
    vec![exe.with_file_name("tierce-guard").into()]
}
