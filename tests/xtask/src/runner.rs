//! Runs each part at most once, after its prerequisites, and collects the outcomes.

use std::fs;
use std::io::{self, Write as _};
use std::process::ExitCode;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use anyhow::{Result, bail};

use crate::context::{Lane, PartContext, RunSettings};
use crate::report::{self, PartOutcome, RunSummary};

pub(crate) type PartAction = fn(&PartContext<'_>) -> Result<()>;

/// One job of `tests/run`, such as a build, a lint or a test suite. The command line selects it by
/// name, and it has a log of its own.
pub(crate) struct Part {
    pub(crate) name: &'static str,
    pub(crate) needs_root: bool,
    description: &'static str,
    prerequisites: &'static [&'static Part],
    time_limit: Option<Duration>,
    action: PartAction,
}

impl Part {
    pub(crate) const fn new(
        name: &'static str,
        description: &'static str,
        action: PartAction,
    ) -> Self {
        Self { name, needs_root: false, description, prerequisites: &[], time_limit: None, action }
    }

    /// The part fails without running if a prerequisite fails. A skipped prerequisite does not
    /// block it.
    pub(crate) const fn with_prerequisites(self, prerequisites: &'static [&'static Part]) -> Self {
        Self { prerequisites, ..self }
    }

    pub(crate) const fn requiring_root(self) -> Self {
        Self { needs_root: true, ..self }
    }

    /// The limit does not include the prerequisites.
    pub(crate) const fn with_time_limit(self, limit: Duration) -> Self {
        Self { time_limit: Some(limit), ..self }
    }
}

/// Formats one line of help for each part.
pub(crate) fn format_part_list<'a>(parts: impl Iterator<Item = &'a Part>) -> String {
    parts
        .map(|part| format!("  {:<22} {}", part.name, part.description))
        .collect::<Vec<_>>()
        .join("\n")
}

/// One step of the default run. It lists lanes, which run in parallel, each with the parts that run
/// in it one after the other.
pub(crate) type Stage<'a> = &'a [(Lane, &'a [&'a Part])];

/// Holds a part's outcome, and is empty while the part runs. Another lane that needs the same part
/// blocks until the slot is filled.
type OutcomeSlot = Arc<OnceLock<PartOutcome>>;

pub(crate) struct PartRunner {
    pub(crate) settings: RunSettings,
    started_at: Instant,
    outcome_slots: Mutex<Vec<(&'static str, OutcomeSlot)>>,
}

impl PartRunner {
    pub(crate) fn new(settings: RunSettings) -> Self {
        let runner = Self { settings, started_at: Instant::now(), outcome_slots: Mutex::default() };
        runner.print_progress(&format!(
            "each part has a log in {}",
            runner.settings.log_dir.display()
        ));
        runner
    }

    pub(crate) fn run_stage(&self, stage: Stage<'_>) {
        std::thread::scope(|scope| {
            for (lane, parts) in stage {
                scope.spawn(|| self.run_lane(parts, *lane));
            }
        });
    }

    pub(crate) fn run_lane(&self, parts: &[&Part], lane: Lane) {
        for part in parts.iter().take_while(|_| !self.is_interrupted()) {
            self.run_part_once(part, lane);
        }
    }

    pub(crate) fn is_interrupted(&self) -> bool {
        self.settings.interrupt_flag.received_signal().is_some()
    }

    /// Returns the cached outcome if `part` has already run.
    pub(crate) fn run_part_once(&self, part: &Part, lane: Lane) -> PartOutcome {
        let execute = || {
            let outcome = self.run_with_prerequisites(part, lane).unwrap_or_else(|error| {
                PartOutcome { error: Some(format!("not run: {error:#}")), ..PartOutcome::default() }
            });
            self.print_progress(&format!("{}: {}", part.name, outcome.verdict()));
            outcome
        };
        self.outcome_slot(part.name).get_or_init(execute).clone()
    }

    /// Prints the summary, and returns the exit code of the run. After a failure, the summary
    /// suggests the command `rerun`, followed by the names of the failed parts.
    pub(crate) fn finish_with_summary(&self, rerun: &str) -> ExitCode {
        let slots = self.outcome_slots.lock().expect("no holder panics");
        let outcomes = slots.iter().filter_map(|(name, slot)| Some((*name, slot.get()?))).collect();
        let summary = RunSummary { outcomes, rerun_command: rerun };
        self.print_progress(if self.is_interrupted() { "interrupted" } else { "done" });
        let _ = write!(io::stdout(), "\n{summary}");
        match self.settings.interrupt_flag.received_signal() {
            Some(signal) => ExitCode::from(128 + signal),
            None => ExitCode::from(u8::from(summary.counts().failed > 0)),
        }
    }

    pub(crate) fn print_progress(&self, message: &str) {
        let _ =
            writeln!(io::stderr(), "== {:>4} s  {message}", self.started_at.elapsed().as_secs());
    }

    fn outcome_slot(&self, name: &'static str) -> OutcomeSlot {
        let mut slots = self.outcome_slots.lock().expect("no holder panics");
        if let Some((_, slot)) = slots.iter().find(|(other, _)| *other == name) {
            return Arc::clone(slot);
        }
        let slot = OutcomeSlot::default();
        slots.push((name, Arc::clone(&slot)));
        slot
    }

    fn run_with_prerequisites(&self, part: &Part, lane: Lane) -> Result<PartOutcome> {
        let permitted = self.settings.is_root || !part.needs_root;
        for prerequisite in part.prerequisites {
            if permitted && self.run_part_once(prerequisite, lane).error.is_some() {
                bail!("{} has failed", prerequisite.name);
            }
        }
        self.print_progress(&format!("{}: {}", part.name, part.description));
        let start = Instant::now();
        let deadline = part.time_limit.map(|limit| start + limit);
        let cx = PartContext::new(&self.settings, part.name, lane, deadline)?;
        let result = if permitted {
            (part.action)(&cx)
        } else {
            cx.skip_or_fail_if_strict("root", "run as root")
        };
        let mut outcome = cx.outcome.take();
        outcome.wall_time = start.elapsed();
        let log = fs::read(cx.part_file_path("log"))?;
        let log = String::from_utf8_lossy(&log);
        outcome
            .skips
            .extend(report::parse_skip_log(&fs::read_to_string(cx.part_file_path("skips"))?));
        if outcome.skips.is_empty() {
            outcome.skips.extend(report::skips_in_output(part.name, &log));
        }
        if let Err(error) = result {
            outcome.error = Some(format!("{error:#}"));
            outcome.log_excerpt = report::failure_excerpt(&log);
        }
        Ok(outcome)
    }
}

#[cfg(test)]
mod tests;
