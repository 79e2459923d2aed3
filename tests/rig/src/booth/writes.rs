//! Parses the log in which the `crm_ticket` shim timestamps each write of a ticket's state.

use std::time::Duration;

use tierce_tests::wait::poll_until;

use crate::clock::MonoTime;
use crate::files::LineFollower;
use crate::witness::WitnessRun;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TicketWrite {
    /// The time at which the `crm_ticket` shim started.
    pub started_at: MonoTime,
    pub finished_at: MonoTime,
    /// `false` for a revoke.
    pub is_grant: bool,
    pub ticket: String,
}

/// Follows the log of the `crm_ticket` shim at one site.
#[derive(Clone, Debug)]
pub struct TicketWriteWatcher(pub(super) LineFollower);

impl TicketWriteWatcher {
    /// Returns the successful writes since the previous call.
    pub fn poll_writes(&mut self) -> Vec<TicketWrite> {
        self.0.read_new_lines().iter().filter_map(|l| parse_write(l)).collect()
    }

    /// Accepts a grant of any ticket. Returns `None` on timeout.
    pub fn wait_for_grant(&mut self, timeout: Duration) -> Option<TicketWrite> {
        poll_until(timeout, || self.poll_writes().into_iter().find(|e| e.is_grant))
    }
}

/// An interval that is still open ends at `to`.
pub(super) fn granted_intervals(
    writes: &[TicketWrite],
    ticket: &str,
    to: MonoTime,
) -> Vec<WitnessRun> {
    let mut intervals = Vec::new();
    let mut since = None;
    for e in writes.iter().filter(|e| e.ticket == ticket) {
        match (e.is_grant, since) {
            (true, None) => since = Some(e.finished_at),
            (false, Some(from)) => {
                intervals.push(WitnessRun { started_at: from, ended_at: e.finished_at });
                since = None;
            }
            _ => {}
        }
    }
    intervals.extend(since.map(|from| WitnessRun { started_at: from, ended_at: to }));
    intervals
}

/// The format is `BEGAN ENDED g|r TICKET OWNER EXPIRES TERM CODE`. A failed write gives `None`.
pub(super) fn parse_write(line: &str) -> Option<TicketWrite> {
    let fields: Vec<&str> = line.split(' ').collect();
    let is_grant = match (fields.get(2)?, fields.get(7)?) {
        (&"g", &"0") => true,
        (&"r", &"0") => false,
        _ => return None,
    };
    let timestamp = |n: usize| fields.get(n)?.parse().ok().map(MonoTime);
    let ticket = (*fields.get(3)?).to_owned();
    Some(TicketWrite { started_at: timestamp(0)?, finished_at: timestamp(1)?, is_grant, ticket })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_write_skips_failed_and_malformed_lines() {
        let e = parse_write("5 7 g t1 a 99 3 0").unwrap();
        assert_eq!(
            (e.started_at, e.finished_at, e.is_grant, &*e.ticket),
            (MonoTime(5), MonoTime(7), true, "t1")
        );
        assert_eq!(parse_write("5 7 r t1 a 99 3 1"), None);
        assert_eq!(parse_write("5 7 q t1 a 99 3 0"), None);
        assert_eq!(parse_write("5 7 g t1"), None);
    }

    #[test]
    fn granted_interval_spans_first_grant_to_revoke_or_end() {
        let lines = "1 2 g t1 - - - 0\n3 4 g t1 - - - 0\n5 6 r t1 - - - 0\n8 9 g t1 - - - 0";
        let writes: Vec<TicketWrite> = lines.lines().filter_map(parse_write).collect();
        let interval = |from, to| WitnessRun { started_at: MonoTime(from), ended_at: MonoTime(to) };
        assert_eq!(
            granted_intervals(&writes, "t1", MonoTime(20)),
            [interval(2, 6), interval(9, 20)]
        );
        assert_eq!(granted_intervals(&writes, "t2", MonoTime(20)), []);
    }
}
