//! `tierce config advise`: recommends the fastest profile that suits the links and the disks.
//!
//! A measurement is short, and the worst day is yet to come. So a profile fits only if it would
//! also tolerate twice the round trip and twice the longest delay.

use std::fmt::Write as _;
use std::time::Duration;

use clap::Args;
use serde_json::json;
use tierce_api::headroom::LinkMeasurement;
use tierce_api::query::MeasureLinks;
use tierce_api::units::{ParseSpanError, Span};
use tierce_config::{Config, NodeTiming, explain_timing};
use tierce_remedy::{Tierce, remedy};
use tierce_ticket::headroom::max_safe_delay;
use tierce_ticket::timing::{Profile, format_exact_duration};

use crate::codes::{self, Exit};
use crate::failure::Failure;
use crate::format::{format_budget_millis, format_duration};
use crate::table::{Cell, Table, Tone};
use crate::{CliContext, local};

/// With a normal distribution, fewer than one round trip in 30,000 is further above the mean.
const TOLERATED_STANDARD_DEVIATIONS: u32 = 4;

#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct AdviseArgs {
    /// How long to measure.
    #[arg(long, value_name = "TIME", default_value = "30s", conflicts_with = "rtt")]
    duration: Span,
    /// Do not measure, and assume this mean round trip: 0.412, 150ms, or the last line of ping.
    #[arg(long, value_name = "TIME", value_parser = parse_round_trip)]
    rtt: Option<RoundTrip>,
    /// The standard deviation of --rtt. A bare number counts milliseconds.
    #[arg(long, value_name = "TIME", value_parser = parse_ping_time, requires = "rtt")]
    jitter: Option<Duration>,
    /// Assume that some site has many nodes. A measurement finds that out by itself.
    #[arg(long)]
    nodes: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct RoundTrip {
    mean: Duration,
    jitter: Duration,
}

impl RoundTrip {
    fn upper_bound(self) -> Duration {
        self.mean + self.mean.max(self.jitter * TOLERATED_STANDARD_DEVIATIONS)
    }
}

fn parse_ping_time(text: &str) -> Result<Duration, ParseSpanError> {
    let unit = if text.trim().ends_with(|c: char| c.is_ascii_digit()) { "ms" } else { "" };
    format!("{text}{unit}").parse::<Span>().map(Duration::from)
}

/// Also takes `rtt min/avg/max/mdev = 0.3/0.4/0.9/0.1 ms, pipe 2`, or only its numbers.
fn parse_round_trip(text: &str) -> Result<RoundTrip, ParseSpanError> {
    let values = text.split_once('=').map_or(text, |(_, values)| values);
    let values = values.split_once(", ").map_or(values, |(values, _)| values);
    let (mean, jitter) = match values.split('/').collect::<Vec<_>>()[..] {
        [_, mean, _, deviation] => (mean, parse_ping_time(deviation)?),
        // BusyBox prints no deviation.
        [_, mean, max] => {
            let spread = parse_ping_time(max)?.saturating_sub(parse_ping_time(mean)?);
            (mean, spread / TOLERATED_STANDARD_DEVIATIONS)
        }
        _ => (values, Duration::ZERO),
    };
    Ok(RoundTrip { mean: parse_ping_time(mean)?, jitter })
}

/// What a profile has to tolerate. Each time is the worst of all members.
#[derive(Clone, Copy, Debug, Default)]
struct Conditions {
    max_rtt: Duration,
    probe_wait: Duration,
    renewal_delay: Duration,
    disk_write: Duration,
    has_nodes: bool,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum ProfileMismatch {
    #[error("{subject} {}", format_excess(*.actual, *.limit))]
    TooSlow { subject: &'static str, actual: Duration, limit: Duration },
    #[error("a site of many nodes needs more time to replace its acting node (I6)")]
    TooShortForNodes,
    #[error(
        "the times fit, but only you can confirm the preconditions in docs/how-to/dedicated.md"
    )]
    UnconfirmedPreconditions,
}

/// Shows exact times if rounding would make them look equal.
fn format_excess(actual: Duration, limit: Duration) -> String {
    let look_equal = format_duration(actual) == format_duration(limit);
    let show = if look_equal { format_exact_duration } else { format_duration };
    format!("{}; the limit is {}", show(actual), show(limit))
}

impl Conditions {
    fn check_profile(&self, profile: Profile) -> Result<(), ProfileMismatch> {
        let timing = profile.timing();
        for (subject, actual, limit) in [
            ("a round trip may take", self.max_rtt, timing.rtt_max),
            ("a link was silent for", self.probe_wait, max_safe_delay(&timing)),
            ("a renewal was late by", self.renewal_delay, max_safe_delay(&timing)),
            // Candidate and voter each write once within the shortest election timeout.
            ("a disk write took", self.disk_write, timing.election_timeout / 4),
        ] {
            if actual > limit {
                return Err(ProfileMismatch::TooSlow { subject, actual, limit });
            }
        }
        let nodes = NodeTiming::longest(&timing);
        if self.has_nodes && (!nodes.holds() || self.max_rtt > nodes.max_round_trip()) {
            return Err(ProfileMismatch::TooShortForNodes);
        }
        if profile == Profile::Dedicated {
            return Err(ProfileMismatch::UnconfirmedPreconditions);
        }
        Ok(())
    }

    fn fastest_profile(&self) -> Option<Profile> {
        Profile::ALL.into_iter().find(|profile| self.check_profile(*profile).is_ok())
    }
}

pub(crate) fn run(ctx: &CliContext, args: &AdviseArgs) -> Result<Exit, Failure> {
    let (mut conditions, links) = match args.rtt {
        Some(rtt) => {
            let rtt = RoundTrip { jitter: args.jitter.unwrap_or(rtt.jitter), ..rtt };
            (Conditions { max_rtt: rtt.upper_bound(), ..Conditions::default() }, Vec::new())
        }
        None => measure_cluster(ctx, args.duration)?,
    };
    conditions.has_nodes |= args.nodes
        || Config::load(&local::default_config_path()).is_ok_and(|c| c.node_timing().is_some());
    let advice = conditions.fastest_profile();
    if ctx.out.is_machine_readable() {
        let profiles = Profile::ALL.map(|profile| {
            let t = profile.timing();
            let reason = conditions.check_profile(profile).err().map(|e| e.to_string());
            json!({ "profile": profile, "fits": reason.is_none(), "why": reason,
                    "promise_ms": t.promise.as_millis() as u64,
                    "blip_budget_ms": t.max_tolerated_outage(t.stop_budget).as_millis() as u64 })
        });
        ctx.out.print_serialized(&json!({
            "advice": advice, "profiles": profiles, "links": links,
            "max_rtt_ms": conditions.max_rtt.as_secs_f64() * 1_000.0,
            "renewal_delay_ms": conditions.renewal_delay.as_millis() as u64,
        }))?;
    } else {
        ctx.out.print(&format_advice(&conditions, &links, ctx.out.uses_colour()))?;
    }
    advice.map(|_| Exit::Ok).ok_or_else(|| {
        Failure::new(
            codes::INVALID_STATE,
            "no profile fits these links and disks",
            "with any of them a slow member would look like a dead one",
            remedy!("the slow link or disk: ping, mtr, iostat"),
            remedy!(
                "repair it, or set the times one by one and check them: {}",
                Tierce::ConfigCheck
            ),
        )
    })
}

fn measure_cluster(
    ctx: &CliContext,
    duration: Span,
) -> Result<(Conditions, Vec<LinkMeasurement>), Failure> {
    let client = local::daemon_client(ctx);
    let local_site = client.fetch_site_status()?.member;
    let links = client.long_query(MeasureLinks { duration }, duration.into())?;
    let mut peers = links.iter().filter(|link| link.member != local_site);
    let obstacle = match peers.find(|link| link.rtt_ms.is_none()) {
        Some(link) => Some(format!("{} has answered no probe", link.member)),
        None => (links.len() < 2).then(|| "the cluster has no other member".to_owned()),
    };
    if let Some(obstacle) = obstacle {
        let next = remedy!("connect all members, or pass the result of ping with --rtt");
        let effect = "no profile is recommended";
        return Err(Failure::new(codes::INVALID_STATE, obstacle, effect, Tierce::Sites, next));
    }
    let mut worst = Conditions::default();
    let time = |ms: f64| Duration::from_micros((ms * 1_000.0) as u64);
    for link in &links {
        let rtt =
            RoundTrip { mean: time(link.rtt_ms.unwrap_or(0.0)), jitter: time(link.jitter_ms) };
        worst.max_rtt = worst.max_rtt.max(rtt.upper_bound());
        worst.probe_wait = worst.probe_wait.max(time(link.longest_wait_ms));
        worst.has_nodes |= link.has_nodes;
        worst.disk_write = worst.disk_write.max(time(link.disk_write_ms));
    }
    for member in client.fetch_site_status()?.members {
        let delay = member.headroom.map_or(0, |headroom| headroom.ordinary_delay_ms);
        worst.renewal_delay = worst.renewal_delay.max(Duration::from_millis(delay));
    }
    Ok((worst, links))
}

fn links_table(links: &[LinkMeasurement]) -> Table {
    let mut table = Table::new(&["MEMBER", "RTT", "JITTER", "LOSS", "LONGEST WAIT", "DISK WRITE"]);
    let time = |ms: f64| format!("{ms:.1} ms");
    for link in links {
        let if_remote = |text: String| Cell::from(link.rtt_ms.and(Some(text)));
        table.push_row(vec![
            (&link.member).into(),
            link.rtt_ms.map(time).into(),
            if_remote(time(link.jitter_ms)),
            if_remote(format!("{:.1} %", link.loss * 100.0)),
            if_remote(time(link.longest_wait_ms)),
            time(link.disk_write_ms).into(),
        ]);
    }
    table
}

fn format_advice(conditions: &Conditions, links: &[LinkMeasurement], colour: bool) -> String {
    let advice = conditions.fastest_profile();
    let mut out = match advice {
        Some(profile) => format!("advice: profile = \"{profile}\"\n\n"),
        None => "advice: none of the profiles\n\n".to_owned(),
    };
    let basis = if links.is_empty() {
        format!("Losses and disks are unknown. Once the cluster runs: {}", Tierce::ConfigAdvise)
    } else {
        format!(
            "{}\nIn the last hour, renewals were up to {} late.",
            links_table(links).render(colour),
            format_duration(conditions.renewal_delay)
        )
    };
    let mut table = Table::new(&["PROFILE", "FITS", "T", "TOLERATED CUT", "TAKEOVER", "WHY NOT"]);
    for profile in Profile::ALL {
        let (timing, mismatch) = (profile.timing(), conditions.check_profile(profile).err());
        let blip = timing.max_tolerated_outage(timing.stop_budget);
        let takeover = timing.worst_case_takeover_time(conditions.max_rtt, conditions.disk_write);
        table.push_row(vec![
            profile.as_str().into(),
            match mismatch {
                None => Cell::with_tone("yes", Tone::Good),
                Some(ProfileMismatch::UnconfirmedPreconditions) => {
                    Cell::with_tone("maybe", Tone::Warn)
                }
                Some(_) => Cell::with_tone("no", Tone::Bad),
            },
            format_exact_duration(timing.promise).into(),
            format!("below {}", format_budget_millis(blip.as_millis() as u64)).into(),
            format!("within {}", format_duration(takeover)).into(),
            mismatch.map(|mismatch| mismatch.to_string()).into(),
        ]);
    }
    let _ = write!(out, "{basis}\n\n{}", table.render(colour));
    if let Some(profile) = advice {
        let _ = write!(out, "\nprofile {profile}:\n{}", explain_timing(&profile.timing()));
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_read_as_ping_prints_them() {
        for (text, expected_us) in [
            ("0.412", (412, 0)),
            ("0.412 ms", (412, 0)),
            ("time=0.412 ms", (412, 0)),
            ("150ms", (150_000, 0)),
            ("1.5s", (1_500_000, 0)),
            ("0.3/0.412/0.9/0.05", (412, 50)),
            ("rtt min/avg/max/mdev = 0.3/0.412/0.9/0.05 ms, ipg/ewma 0.1/0.4 ms", (412, 50)),
            ("round-trip min/avg/max = 0.3/0.4/0.8 ms", (400, 100)),
        ] {
            let rtt = parse_round_trip(text).unwrap();
            assert_eq!((rtt.mean.as_micros(), rtt.jitter.as_micros()), expected_us, "{text}");
        }
        for text in ["", "-1", "1/2", "0,412", "fast"] {
            assert!(parse_round_trip(text).is_err(), "{text}");
        }
    }

    #[test]
    fn slight_excess_differs_from_its_limit() {
        let text = |us| format_excess(Duration::from_micros(us), Duration::from_millis(10));
        assert_eq!(text(10_400), "10.400 ms; the limit is 10 ms");
        assert_eq!(text(12_400), "12 ms; the limit is 10 ms");
    }

    #[test]
    fn each_condition_can_rule_out_a_profile() {
        let (ms, ideal) = (Duration::from_millis, Conditions::default());
        let distant = |mean, jitter| {
            let max_rtt = RoundTrip { mean: ms(mean), jitter: ms(jitter) }.upper_bound();
            Conditions { max_rtt, ..ideal }
        };
        for (conditions, expected) in [
            (ideal, Some(Profile::MetroFast)),
            (distant(10, 20), Some(Profile::Lan)),
            (distant(150, 17), Some(Profile::Wan)),
            (distant(900, 200), Some(Profile::Cautious)),
            (distant(5_000, 0), None),
            (Conditions { probe_wait: ms(1_000), ..ideal }, Some(Profile::Lan)),
            (Conditions { renewal_delay: ms(1_800), ..ideal }, Some(Profile::Wan)),
            (Conditions { disk_write: ms(200), ..ideal }, Some(Profile::Lan)),
            (Conditions { has_nodes: true, ..ideal }, Some(Profile::Lan)),
        ] {
            assert_eq!(conditions.fastest_profile(), expected, "{conditions:?}");
        }
    }
}
