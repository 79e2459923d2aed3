//! Explains the lease times to an operator: each timing inequality with its values, the longest
//! tolerated outage, and the worst-case takeover time.

use std::fmt::Write as _;
use std::time::Duration;

use tierce_ticket::timing::{Timing, format_exact_duration};

/// Formats the timing inequalities (I1 to I5 in docs/explanation/protocol.md), each marked `holds`
/// or `FAILS`, followed by a summary.
pub fn explain_timing(timing: &Timing) -> String {
    let usable_lease = timing.usable_lease();
    let watchdog = timing.watchdog_with_drift();
    let stop_time = timing.stop_budget + watchdog + timing.wake_up_latency;
    let stop_after = timing.renewal_window(timing.stop_budget);
    let tolerated_outage = timing.max_tolerated_outage(timing.stop_budget);
    let violations = timing.validate().err().unwrap_or_default();
    let mut out = String::new();
    let mut write_rule = |holds: bool, rule: &str, description: &str, formula: String| {
        let mark = if holds { "holds" } else { "FAILS" };
        let _ = writeln!(out, "{rule}  {mark}  {description}\n            {formula}");
    };
    write_rule(
        timing.slack >= Timing::MIN_SLACK,
        "I1",
        "a holder's lease ends before any voter's promise, for any clock drift up to rho",
        format!(
            "H = T(1-rho)/(1+rho) - g = {} for T = {}, rho = {}, g = {} (at least {})",
            format_exact_duration(usable_lease),
            format_exact_duration(timing.promise),
            format_ppm_as_percent(timing.rho_ppm),
            format_exact_duration(timing.slack),
            format_exact_duration(Timing::MIN_SLACK)
        ),
    );
    write_rule(
        stop_time <= usable_lease,
        "I2",
        "dependents are stopped, or the node is reset, before the lease ends",
        format!(
            "B + W(1+rho) + wake-up = {} + {} + {} = {}, at most H = {}",
            format_exact_duration(timing.stop_budget),
            format_exact_duration(watchdog),
            format_exact_duration(timing.wake_up_latency),
            format_exact_duration(stop_time),
            format_exact_duration(usable_lease)
        ),
    );
    write_rule(
        violations.iter().all(|violation| violation.rule != "I3"),
        "I3",
        "a cut of one renewal period stops nothing",
        format!(
            "blip budget = (H - W(1+rho) - B - P - r)/(1+rho) - 2 RTT_max = {}, at least P = {}; \
             r = {}, RTT_max = {}",
            format_exact_duration(tolerated_outage),
            format_exact_duration(timing.renew_interval),
            format_exact_duration(timing.retry_interval()),
            format_exact_duration(timing.rtt_max)
        ),
    );
    write_rule(
        true,
        "I4",
        "a connection outlives a cut within the blip budget",
        format!(
            "QUIC idle time = H = {}, set by the link itself",
            format_exact_duration(timing.connection_idle_timeout())
        ),
    );
    write_rule(
        timing.election_timeout + 2 * timing.rtt_max < timing.promise
            && timing.election_timeout > 2 * timing.rtt_max,
        "I5",
        "the ledger has a leader again before a dead site's promises end",
        format!(
            "2 RTT_max = {} below election = {}; election + 2 RTT_max = {} below T = {}",
            format_exact_duration(2 * timing.rtt_max),
            format_exact_duration(timing.election_timeout),
            format_exact_duration(timing.election_timeout + 2 * timing.rtt_max),
            format_exact_duration(timing.promise)
        ),
    );
    let worst_takeover = timing.worst_case_takeover_time(timing.rtt_max, Duration::ZERO);
    let _ = write!(
        out,
        "\nA site renews every {}, and every {} while the answers of a majority are overdue.\n\
         A cut shorter than {} stops nothing (blip budget).\n\
         Without renewals a site stops its dependents after {} (H - W - B), counted from the last \
         one answered; deadline D comes after {} (H).\n\
         After a crash another site takes over within {} and two syncs of a disk (T + 2 \
         RTT_max).\n",
        format_exact_duration(timing.renew_interval),
        format_exact_duration(timing.retry_interval()),
        format_exact_duration(tolerated_outage),
        format_exact_duration(stop_after),
        format_exact_duration(usable_lease),
        format_exact_duration(worst_takeover)
    );
    out
}

fn format_ppm_as_percent(ppm: u32) -> String {
    let percent = f64::from(ppm) / 10_000.0;
    format!("{percent} %")
}

#[cfg(test)]
mod tests {
    use tierce_ticket::timing::Profile;

    use super::*;

    #[test]
    fn all_inequalities_hold_for_every_profile() {
        for profile in Profile::ALL {
            let text = explain_timing(&profile.timing());
            for rule in ["I1", "I2", "I3", "I4", "I5", "blip budget", "takes over within"] {
                assert!(text.contains(rule), "{profile}: {rule} is missing in\n{text}");
            }
            assert!(!text.contains("FAILS"), "{profile}:\n{text}");
        }
    }

    #[test]
    fn violated_inequality_is_marked_with_its_values() {
        let base = Profile::MetroFast.timing();
        let text = explain_timing(&Timing { stop_budget: Duration::from_millis(900), ..base });
        let line = text.lines().find(|l| l.starts_with("I2")).expect("I2");
        assert!(line.contains("FAILS"), "{text}");
        assert!(text.contains("900 ms"), "{text}");
    }

    #[test]
    fn explanation_agrees_with_timing_check() {
        let base = Profile::MetroFast.timing();
        for ms in (50..1_000).step_by(50) {
            for timing in [
                Timing { stop_budget: Duration::from_millis(ms), ..base },
                Timing { renew_interval: Duration::from_millis(ms), ..base },
                Timing { election_timeout: Duration::from_millis(ms), ..base },
            ] {
                let violations = timing.validate().err().unwrap_or_default();
                let text = explain_timing(&timing);
                for rule in ["I2", "I3", "I5"] {
                    let fails = violations.iter().any(|u| u.rule == rule);
                    let line = text.lines().find(|l| l.starts_with(rule)).unwrap();
                    assert_eq!(line.contains("FAILS"), fails, "{rule} at {ms} ms: {line}");
                }
            }
        }
    }
}
