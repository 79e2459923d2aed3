//! `tierce config advise`: recommends a timing profile for the measured network.
//!
//! If the lease is too short, a slow network causes a needless takeover. If it is too long, a real
//! takeover is late. So the advice is the fastest profile that tolerates the slowest normal round
//! trip.

use std::fmt::Write as _;
use std::time::Duration;

use clap::Args;
use serde_json::{Value, json};
use tierce_config::explain_timing;
use tierce_remedy::{Tierce, remedy};
use tierce_ticket::timing::{Profile, Timing, TimingViolation, format_exact_duration};

use crate::CliContext;
use crate::codes::{self, Exit};
use crate::failure::Failure;
use crate::format::format_duration;
use crate::table::{Cell, Table, Tone};

/// A round trip up to this many standard deviations above the mean counts as healthy. With a normal
/// distribution, fewer than one in 30,000 is slower, and it takes several slow ones in a row to
/// lose a lease.
const TOLERATED_STANDARD_DEVIATIONS: u32 = 4;
/// Bounds `--rtt` and `--jitter`, far above any terrestrial link.
const MAX_RTT_MS: u64 = 60_000;

/// The measured round trip.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct AdviseArgs {
    /// The mean round-trip time between members, in milliseconds.
    #[arg(long, value_name = "MS", value_parser = clap::value_parser!(u64).range(0..=MAX_RTT_MS))]
    rtt: u64,
    /// The standard deviation of the round-trip time, in milliseconds.
    #[arg(long, value_name = "MS", value_parser = clap::value_parser!(u64).range(0..=MAX_RTT_MS))]
    jitter: u64,
}

pub(crate) fn run(ctx: &CliContext, args: &AdviseArgs) -> Result<Exit, Failure> {
    let max_rtt = worst_case_rtt(args);
    let rows: Vec<(Profile, Result<Timing, ProfileMismatch>)> =
        Profile::ALL.into_iter().map(|p| (p, timing_if_profile_fits(p, max_rtt))).collect();
    let best = rows.iter().find_map(|(p, fit)| Some((*p, fit.as_ref().ok()?)));
    if ctx.out.is_machine_readable() {
        let profiles: Vec<Value> = rows
            .iter()
            .map(|(p, fit)| {
                let t = p.timing();
                let reason = fit.as_ref().err().map(ToString::to_string);
                json!({ "profile": p.as_str(), "fits": fit.is_ok(), "why": reason,
                        "promiseMs": t.promise.as_millis() as u64,
                        "blipBudgetMs": t.max_tolerated_outage(t.stop_budget).as_millis() as u64 })
            })
            .collect();
        ctx.out.print_serialized(&json!({
            "slowestRoundTripMs": max_rtt.as_millis() as u64, "profiles": profiles,
            "advice": best.map(|(p, _)| p.as_str()),
        }))?;
    } else {
        ctx.out.print(&format_advice(max_rtt, &rows, best, ctx.out.uses_colour()))?;
    }
    if best.is_some() {
        return Ok(Exit::Ok);
    }
    Err(Failure::new(
        codes::INVALID_STATE,
        format!("no profile fits round trips of up to {}", format_duration(max_rtt)),
        "with any of them a slow network would look like a dead site",
        remedy!("the paths between the sites: ping, mtr"),
        remedy!(
            "repair the path, or set the times one by one and check them: {}",
            Tierce::ConfigCheck
        ),
    ))
}

/// The slowest round trip that still counts as working.
fn worst_case_rtt(args: &AdviseArgs) -> Duration {
    Duration::from_millis(args.rtt + u64::from(TOLERATED_STANDARD_DEVIATIONS) * args.jitter)
}

#[derive(Debug, thiserror::Error)]
enum ProfileMismatch {
    #[error("round trips of up to {} exceed its RTT_max = \
         {}", format_exact_duration(*.needed), format_exact_duration(*.limit))]
    RttTooHigh { needed: Duration, limit: Duration },
    #[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))]
    Unsafe(Vec<TimingViolation>),
}

/// Returns the timing of `profile` if it is safe and tolerates round trips of `max_rtt`.
fn timing_if_profile_fits(profile: Profile, max_rtt: Duration) -> Result<Timing, ProfileMismatch> {
    let timing = profile.timing();
    if max_rtt > timing.rtt_max {
        return Err(ProfileMismatch::RttTooHigh { needed: max_rtt, limit: timing.rtt_max });
    }
    timing.validate().map(|()| timing).map_err(ProfileMismatch::Unsafe)
}

fn format_advice(
    max_rtt: Duration,
    rows: &[(Profile, Result<Timing, ProfileMismatch>)],
    best: Option<(Profile, &Timing)>,
    colour: bool,
) -> String {
    let advice = match best {
        Some((p, _)) => format!("advice: profile = \"{p}\""),
        None => "advice: none of the profiles".to_owned(),
    };
    let mut out = format!(
        "{advice}; round trips of up to {} (mean and {TOLERATED_STANDARD_DEVIATIONS} times the \
         jitter) must count as working\n\n",
        format_duration(max_rtt)
    );
    let mut table = Table::new(&["PROFILE", "FITS", "T", "TOLERATED CUT", "TAKEOVER", "WHY NOT"]);
    for (p, fit) in rows {
        let t = p.timing();
        let fits = match fit {
            Ok(_) => Cell::with_tone("yes", Tone::Good),
            Err(_) => Cell::with_tone("no", Tone::Bad),
        };
        let (blip, worst) = (
            t.max_tolerated_outage(t.stop_budget),
            t.worst_case_takeover_time(max_rtt, Duration::ZERO),
        );
        table.push_row(vec![
            p.as_str().into(),
            fits,
            format_exact_duration(t.promise).into(),
            format!("below {}", format_duration(blip)).into(),
            format!("within {}", format_duration(worst)).into(),
            fit.as_ref().err().map(ToString::to_string).unwrap_or_default().into(),
        ]);
    }
    out.push_str(&table.render(colour));
    if let Some((p, timing)) = best {
        let _ = write!(out, "\nprofile {p}:\n{}", explain_timing(timing));
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    fn advised_profile(rtt: u64, jitter: u64) -> Option<Profile> {
        let max_rtt = worst_case_rtt(&AdviseArgs { rtt, jitter });
        Profile::ALL.into_iter().find(|p| timing_if_profile_fits(*p, max_rtt).is_ok())
    }

    #[test]
    fn advises_fastest_profile_that_tolerates_rtt() {
        assert_eq!(advised_profile(2, 1), Some(Profile::MetroFast));
        assert_eq!(advised_profile(40, 10), Some(Profile::Lan));
        assert_eq!(advised_profile(200, 50), Some(Profile::Wan));
        assert_eq!(advised_profile(900, 200), Some(Profile::Cautious));
        assert_eq!(advised_profile(5_000, 0), None);
    }
}
