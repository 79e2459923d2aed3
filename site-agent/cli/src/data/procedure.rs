//! What the commands with several steps share: the plan, waits, the progress bar and the report.

use std::cell::Cell;
use std::fmt::Display;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use serde::Serialize;
use tierce_agent::limits::LONG_DRIVER_ACTION_TIMEOUT;
use tierce_api::control::{ControlOp, CopyState, CopyView, Maintenance, TicketView};
use tierce_api::query::GetTicket;
use tierce_config::Config;
use tierce_driver_protocol::setup::SetupPlan;
use tierce_remedy::{Remedy, Tierce, remedy};

use crate::client::{Client, ProgressLine};
use crate::codes::{self, Exit};
use crate::failure::Failure;
use crate::format::escape_controls;
use crate::limits::{COPY_POLL_INTERVAL, COPY_STALL_TIMEOUT, DEFAULT_MOVE_TIMEOUT};
use crate::{CliContext, confirm, local};

pub(super) const CHANGE_WAIT_MS: u64 = DEFAULT_MOVE_TIMEOUT.as_secs() * 1000;

/// The plan of a command, and later its result. `-o json` prints it once.
#[derive(Default, Serialize)]
pub(super) struct Report {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) server: Option<String>,
    pub(super) changes: Vec<String>,
    pub(super) applied: bool,
    pub(super) copies: Vec<CopyView>,
    /// What the operator does next. Empty if nothing is left.
    pub(super) next: Remedy,
    /// The value of `--join` for the other machines.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) token: Option<String>,
}

pub(super) struct Procedure<'a> {
    ctx: &'a CliContext,
    pub(super) client: Client,
    pub(super) ticket: &'a str,
    /// The state that a failure would leave behind now.
    pub(super) effect: Cell<&'static str>,
}

impl<'a> Procedure<'a> {
    pub(super) fn new(ctx: &'a CliContext, ticket: &'a str) -> Self {
        let effect = Cell::new("nothing was changed");
        Self { ctx, client: local::daemon_client(ctx), ticket, effect }
    }

    pub(super) fn failure(&self, error: impl Display, next: impl Into<Remedy>) -> Failure {
        let effect = self.effect.get();
        Failure::new(codes::INVALID_STATE, error.to_string(), effect, Tierce::Status, next)
    }

    pub(super) fn retryable_failure(&self, error: impl Display) -> Failure {
        self.failure(error, remedy!("remove the cause, and repeat the command"))
    }

    pub(super) fn local_copy(&self) -> Result<String, Failure> {
        let site = self.client.fetch_site_status()?.member;
        let config = Config::load(&local::default_config_path()).ok();
        let node = config.filter(|config| config.cluster.is_some()).and_then(|config| config.node);
        Ok(node.map(|node| format!("{site}.{node}")).unwrap_or(site))
    }

    pub(super) fn fetch_ticket(&self) -> Result<TicketView, Failure> {
        self.client.query(GetTicket { name: self.ticket.to_owned() })
    }

    /// The state is unknown if the ledger lacks the ticket or the copy.
    pub(super) fn fetch_copy(&self, name: &str) -> Result<CopyView, Failure> {
        let copies = match self.fetch_ticket() {
            Err(failure) if failure.view.exit_code == codes::NOT_FOUND => Vec::new(),
            ticket => ticket?.copies,
        };
        Ok(copies.into_iter().find(|copy| copy.site == name).unwrap_or_default())
    }

    pub(super) fn submit(&self, request: ControlOp) -> Result<(), Failure> {
        let result = self.client.request_change(request, DEFAULT_MOVE_TIMEOUT);
        result.map(drop).map_err(|mut failure| {
            failure.view.effect =
                format!("{}; in the last step, {}", self.effect.get(), failure.view.effect);
            failure
        })
    }

    /// Returns when this site's view shows the change.
    pub(super) fn set_maintenance(&self, copy: &str, state: Maintenance) -> Result<(), Failure> {
        let (name, copy) = (self.ticket.to_owned(), copy.to_owned());
        self.submit(ControlOp::MaintainCopy { name, copy, state })?;
        self.client.fetch_status(true).map(drop)
    }

    pub(super) fn grant(&self, copy: &str) -> Result<(), Failure> {
        let (name, to) = (self.ticket.to_owned(), site_of(copy).to_owned());
        self.submit(ControlOp::Grant { name, to, wait_ms: CHANGE_WAIT_MS })
    }

    /// Promotes a copy that the ledger cannot compare with the others, because they are to be
    /// seeded from it.
    pub(super) fn grant_as_source(&self, copy: &str) -> Result<(), Failure> {
        let (name, to) = (self.ticket.to_owned(), site_of(copy).to_owned());
        self.submit(ControlOp::AcceptLoss { name, to, amount: None })?;
        self.grant(copy)
    }

    /// Shows the plan. Returns true if the command goes on to apply it.
    pub(super) fn confirm(&self, report: &Report, is_plan_only: bool) -> Result<bool, Failure> {
        let out = self.ctx.out;
        let server = report.server.as_ref().map(|server| format!(" ({server})"));
        let title = format!("plan for {}{}:", self.ticket, server.unwrap_or_default());
        let steps = report.changes.iter().zip(1..).map(|(change, n)| format!("{n:>3}. {change}"));
        let text: String =
            [title].into_iter().chain(steps).map(|line| escape_controls(&line) + "\n").collect();
        match (out.is_machine_readable(), is_plan_only) {
            (false, _) => out.print(&text)?,
            (true, true) => out.print_serialized(report)?,
            (true, false) => eprint!("{text}"),
        }
        if !is_plan_only {
            confirm::confirm_by_typing_name(self.ctx, "This plan stops servers", self.ticket)?;
        }
        Ok(!is_plan_only)
    }

    pub(super) fn finish(&self, report: Report) -> Result<Exit, Failure> {
        let (out, ticket) = (self.ctx.out, self.fetch_ticket().unwrap_or_default());
        if out.is_machine_readable() {
            out.print_serialized(&Report { applied: true, copies: ticket.copies, ..report })?;
        } else {
            out.print(&crate::status::copies_table(&[ticket]).render(out.uses_colour()))?;
            if !report.next.is_empty() {
                out.print_line(&format!("next: {}", escape_controls(&report.next)))?;
            }
        }
        Ok(Exit::Ok)
    }

    /// Waits for as long as the copy works towards the goal. With `seed`, it shows a progress bar.
    pub(super) fn wait_for_copy(
        &self,
        name: &str,
        seed: Option<&SetupPlan>,
        is_done: impl Fn(&CopyView) -> bool,
    ) -> Result<CopyView, Failure> {
        let (mut line, start, mut stalled) =
            (ProgressLine::default(), Instant::now(), Duration::ZERO);
        let mut copied = 0;
        let result = loop {
            let copy = match self.fetch_copy(name) {
                Ok(copy) if !is_done(&copy) => copy,
                result => break result,
            };
            let mut text = match copy.maintenance {
                Maintenance::Restarting => format!("the copy at {name} is restarting"),
                _ => format!("the copy at {name} is {}; {}", copy.state, copy.detail),
            };
            let is_working = matches!(copy.state, CopyState::Seeding | CopyState::Starting)
                || copy.state == CopyState::Lagging && copy.streaming;
            if !is_working && stalled > COPY_STALL_TIMEOUT
                || start.elapsed() > LONG_DRIVER_ACTION_TIMEOUT
            {
                break Err(self.retryable_failure(text));
            }
            if let (CopyState::Seeding, Some(plan)) = (copy.state, seed)
                && !plan.seed_paths.is_empty()
            {
                // The staged files vanish when the seed installs them.
                copied =
                    u64::max(copied, plan.seed_paths.iter().map(|path| size_below(path, 0)).sum());
                text = format!("seeding {name}{}", format_progress(copied, plan.size_bytes));
            }
            line.update(&text);
            let pause = (start.elapsed() / 20).clamp(COPY_POLL_INTERVAL, Duration::from_secs(2));
            stalled += if is_working { Duration::ZERO } else { pause };
            sleep(pause);
        };
        line.clear();
        result
    }
}

pub(super) fn site_of(copy: &str) -> &str {
    copy.split_once('.').map_or(copy, |(site, _)| site)
}

pub(super) fn is_following(copy: &CopyView) -> bool {
    copy.streaming && matches!(copy.state, CopyState::Standby | CopyState::Synchronous)
}

/// The store's user controls the tree. So the depth is bounded, and a link to another volume counts
/// only near the top, and only if its owner also owns the target.
fn size_below(path: &Path, depth: u8) -> u64 {
    let metadata = path.symlink_metadata().map(|entry| {
        let target = (entry.is_symlink() && depth <= 2).then(|| path.metadata().ok()).flatten();
        target.filter(|target| target.uid() == entry.uid()).unwrap_or(entry)
    });
    match metadata {
        Ok(metadata) if metadata.is_dir() && depth < 8 => {
            let entries = path.read_dir().into_iter().flatten().flatten();
            entries.map(|entry| size_below(&entry.path(), depth + 1)).fold(0, u64::saturating_add)
        }
        metadata => metadata.map_or(0, |metadata| metadata.len()),
    }
}

/// The total is an estimate, so the bar stays below 100%. Without a terminal, only a change before
/// the semicolon prints a new line.
fn format_progress(copied: u64, total: u64) -> String {
    let Some(percent) = copied.saturating_mul(100).checked_div(total) else {
        return format!("; {} MiB", copied >> 20);
    };
    let percent = percent.min(99);
    let bar: String = (0..20).map(|cell| if cell < percent / 5 { '#' } else { '.' }).collect();
    format!(" [{bar}]; {percent}%, {} of about {} MiB", copied >> 20, total.max(copied) >> 20)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_bar_tolerates_a_wrong_or_missing_total() {
        for (copied, total, expected) in [
            (50, 200, " [#####...............]; 25%, 50 of about 200 MiB"),
            (300, 200, " [###################.]; 99%, 300 of about 300 MiB"),
            (7, 0, "; 7 MiB"),
        ] {
            assert_eq!(format_progress(copied << 20, total << 20), expected);
        }
    }

    #[test]
    fn progress_counts_a_linked_volume() {
        let [data, volume] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        std::fs::create_dir(data.path().join("pg_tblspc")).unwrap();
        std::os::unix::fs::symlink(volume.path(), data.path().join("pg_tblspc/1")).unwrap();
        std::fs::write(volume.path().join("table"), [0; 500]).unwrap();
        assert_eq!(size_below(data.path(), 0), 500);
    }
}
