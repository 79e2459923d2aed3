//! Statistics of a run: fault coverage and the results of its rounds.

use std::fmt;
use std::time::Duration;

use serde_json::{Value, json};

use crate::fault::FaultKind;
use crate::verdict::RoundVerdict;

#[derive(Clone, Copy, Debug)]
struct FaultCoverage {
    kind: FaultKind,
    /// How often `select_next_kind` has chosen this kind as the main fault of a round.
    times_selected: usize,
    injections: usize,
    injections_while_ticket_held: usize,
}

#[derive(Debug)]
pub(crate) struct RunStats {
    coverage: Vec<FaultCoverage>,
    /// How often each kind must be injected while the ticket is held.
    min_injections: usize,
    rounds: usize,
    failed_rounds: usize,
    holder_changes: usize,
    max_recovery_time: Duration,
    longest_writing_after_thaw: Option<Duration>,
}

impl RunStats {
    pub(crate) fn new(kinds: &[FaultKind], min_injections: usize) -> Self {
        let new = |kind: &FaultKind| FaultCoverage {
            kind: *kind,
            times_selected: 0,
            injections: 0,
            injections_while_ticket_held: 0,
        };
        let coverage = kinds.iter().map(new).collect();
        Self {
            coverage,
            min_injections,
            rounds: 0,
            failed_rounds: 0,
            holder_changes: 0,
            max_recovery_time: Duration::ZERO,
            longest_writing_after_thaw: None,
        }
    }

    /// Picks the least often selected kind, but in every second round prefers a kind that still
    /// lacks coverage. Preferring it in all rounds would starve the others if that kind cannot be
    /// injected on this host.
    pub(crate) fn select_next_kind(&mut self) -> FaultKind {
        let prefer_undercovered = self.rounds % 2 == 1;
        let key = |c: &&mut FaultCoverage| {
            (
                if prefer_undercovered {
                    c.injections_while_ticket_held.min(self.min_injections)
                } else {
                    0
                },
                c.times_selected,
            )
        };
        let next = self.coverage.iter_mut().min_by_key(key).expect("there is a kind");
        next.times_selected += 1;
        next.kind
    }

    pub(crate) fn record_round(&mut self, verdict: &RoundVerdict) {
        for (kind, held) in &verdict.injected_faults {
            // A kind may have no entry: `UpgradeInTakeover` also injects a cut or a power loss,
            // even if `--only` excludes those kinds.
            if let Some(c) = self.coverage.iter_mut().find(|c| c.kind == *kind) {
                c.injections += 1;
                c.injections_while_ticket_held += usize::from(*held);
            }
        }
        self.rounds += 1;
        self.failed_rounds += usize::from(!verdict.passed());
        self.holder_changes += usize::from(verdict.holder_changed);
        self.max_recovery_time = self.max_recovery_time.max(verdict.recovery_time);
        self.longest_writing_after_thaw =
            self.longest_writing_after_thaw.max(verdict.findings.last_write_after_thaw);
    }

    /// Counts a round that ended with an error, such as a cluster that did not recover.
    pub(crate) fn record_aborted_round(&mut self) {
        self.rounds += 1;
        self.failed_rounds += 1;
    }

    pub(crate) fn round_count(&self) -> usize {
        self.rounds
    }

    pub(crate) fn failed_rounds(&self) -> usize {
        self.failed_rounds
    }

    /// Returns the kinds with fewer than `min_injections` injections while the ticket was held.
    pub(crate) fn undercovered_kinds(&self) -> Vec<String> {
        let missed =
            self.coverage.iter().filter(|c| c.injections_while_ticket_held < self.min_injections);
        missed.map(|c| c.kind.cli_name()).collect()
    }

    pub(crate) fn summary_json(&self) -> Value {
        json!({
            "rounds": self.rounds,
            "failed": self.failed_rounds,
            "moved": self.holder_changes,
            "due": self.min_injections,
            "healed_in_at_most_ms": self.max_recovery_time.as_millis() as u64,
        })
    }
}

impl fmt::Display for RunStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{:<22} {:>6} {:>12}", "fault", "fired", "while held")?;
        for c in &self.coverage {
            writeln!(
                f,
                "{:<22} {:>6} {:>12}",
                c.kind.cli_name(),
                c.injections,
                c.injections_while_ticket_held
            )?;
        }
        let (rounds, failed, moved) = (self.rounds, self.failed_rounds, self.holder_changes);
        let injected: usize = self.coverage.iter().map(|c| c.injections).sum();
        write!(
            f,
            "{rounds} rounds with {injected} faults, {failed} failed; {moved} times the holder \
             changed; recovered after at most {:.1} s",
            self.max_recovery_time.as_secs_f64(),
        )?;
        self.longest_writing_after_thaw.map_or(Ok(()), |d| {
            let ms = d.as_secs_f64() * 1e3;
            write!(f, "; a machine that thawed was refused for at most {ms:.1} ms")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::verdict::SafetyFindings;

    fn verdict_with_faults(kinds: &[FaultKind]) -> RoundVerdict {
        let injected = kinds.iter().map(|k| (*k, true)).collect();
        RoundVerdict {
            injected_faults: injected,
            findings: SafetyFindings::default(),
            outage: Duration::ZERO,
            holder_changed: false,
            recovery_time: Duration::ZERO,
        }
    }

    #[test]
    fn undercovered_kind_is_preferred_without_starving_others() {
        let mut stats =
            RunStats::new(&[FaultKind::Cut, FaultKind::KillGuard, FaultKind::PacketLoss], 2);
        let mut turns = Vec::new();
        for _ in 0..12 {
            let turn = stats.select_next_kind();
            turns.push(turn);
            let injected_kind = (turn != FaultKind::KillGuard).then_some(turn);
            stats.record_round(&verdict_with_faults(injected_kind.as_slice()));
        }
        let count = |kind| turns.iter().filter(|k| **k == kind).count();
        assert!(count(FaultKind::KillGuard) >= 5, "{turns:?}");
        assert!(count(FaultKind::Cut) >= 2 && count(FaultKind::PacketLoss) >= 2, "{turns:?}");
        assert_eq!(stats.undercovered_kinds(), ["kill-guard"]);
    }
}
