//! Lease times and the inequalities that make them safe (I1 to I5).
//!
//! The names are those of docs/explanation/protocol.md: T is the promise time, H the part of it
//! that the holder uses, W the watchdog time, B the stop budget and P the renewal period. ρ bounds
//! the rate error of any clock, and g covers granularity and slack. A configuration that breaks an
//! inequality is refused, and the error shows the numbers.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{limits, rules};

/// The lease times of a cluster, in whole microseconds. The letters on the fields are those of
/// docs/explanation/protocol.md.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Timing {
    /// T: the duration of a promise, counted on the voter's clock from receipt of the renewal.
    #[serde(deserialize_with = "crate::bounded::duration")]
    pub promise: Duration,
    /// W: the time at the end of a lease that is reserved for the guard to kill the services or
    /// reset the machine.
    #[serde(deserialize_with = "crate::bounded::duration")]
    pub watchdog: Duration,
    /// B: the time that a ticket's services get to stop before the guard applies its last resort.
    #[serde(deserialize_with = "crate::bounded::duration")]
    pub stop_budget: Duration,
    /// P: the time between two lease renewals of a site, while a majority answers them.
    #[serde(deserialize_with = "crate::bounded::duration")]
    pub renew_interval: Duration,
    /// ρ in parts per million: the most by which any clock runs faster or slower than real time.
    #[serde(deserialize_with = "crate::bounded::ppm")]
    pub rho_ppm: u32,
    /// g: a safety margin for the granularity of timers, which the holder subtracts from its lease.
    #[serde(deserialize_with = "crate::bounded::duration")]
    pub slack: Duration,
    /// The scheduling delay that inequality I2 allows for a process that wakes at the end of the
    /// stop budget.
    #[serde(deserialize_with = "crate::bounded::duration")]
    pub wake_up_latency: Duration,
    /// Longest round trip between a site and a voter that still counts as working.
    #[serde(deserialize_with = "crate::bounded::duration")]
    pub rtt_max: Duration,
    /// Longest time from the loss of the ledger's leader to the next campaign.
    #[serde(deserialize_with = "crate::bounded::duration")]
    pub election_timeout: Duration,
}

/// A violated inequality, with its formulas and values.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[error(
    "{rule}: {purpose}: {left_formula} = {left_value} is not {relation} {right_formula} = \
     {right_value}; {hint}"
)]
pub struct TimingViolation {
    /// The inequality's number in docs/explanation/protocol.md, such as "I2", or "bound" if a
    /// single value is out of range.
    pub rule: String,
    pub purpose: String,
    pub left_formula: String,
    pub left_value: String,
    /// Either "at most" or "below".
    pub relation: String,
    pub right_formula: String,
    pub right_value: String,
    /// Tells the operator which setting to change.
    pub hint: String,
}

/// Named sets of lease times.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Profile {
    /// A promise time of 0.3 s, for sites of one machine on dedicated metropolitan links.
    Dedicated,
    /// A promise time of 1 s, for metropolitan networks with round trips of 1 to 5 ms.
    MetroFast,
    /// A promise time of 6 s, for ordinary hosts on one campus.
    Lan,
    /// A promise time of 20 s, for wide-area networks with round trips of 20 to 200 ms.
    Wan,
    /// A promise time of 60 s, for virtual machines that may be paused, or unreliable links.
    Cautious,
}

impl Profile {
    /// All profiles, fastest first.
    pub const ALL: [Profile; 5] =
        [Profile::Dedicated, Profile::MetroFast, Profile::Lan, Profile::Wan, Profile::Cautious];
    /// The profiles that also protect databases and uncontained resources, fastest first.
    pub const GENERAL_PURPOSE: [Profile; 4] =
        [Profile::MetroFast, Profile::Lan, Profile::Wan, Profile::Cautious];

    /// The profile's name in the configuration file.
    pub fn as_str(self) -> &'static str {
        match self {
            Profile::Dedicated => "dedicated",
            Profile::MetroFast => "metro-fast",
            Profile::Lan => "lan",
            Profile::Wan => "wan",
            Profile::Cautious => "cautious",
        }
    }

    /// All profiles divide the promise time alike: at most a sixth for the watchdog, up to 42 % for
    /// stopping the services, and the rest for riding out network outages.
    pub fn timing(self) -> Timing {
        let ms = Duration::from_millis;
        let base = |promise, watchdog, stop_budget, renew_interval, rtt_max, election| Timing {
            promise: ms(promise),
            watchdog: ms(watchdog),
            stop_budget: ms(stop_budget),
            renew_interval: ms(renew_interval),
            rho_ppm: 10_000,
            slack: ms(20),
            wake_up_latency: ms(20),
            rtt_max: ms(rtt_max),
            election_timeout: ms(election),
        };
        match self {
            Profile::Dedicated => base(300, 20, 40, 25, 10, 200),
            Profile::MetroFast => base(1_000, 150, 350, 100, 50, 400),
            Profile::Lan => base(6_000, 1_000, 2_000, 250, 250, 1_500),
            Profile::Wan => base(20_000, 2_000, 8_000, 1_100, 1_000, 4_000),
            Profile::Cautious => base(60_000, 5_000, 25_000, 4_000, 2_000, 10_000),
        }
    }
}

impl fmt::Display for Profile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// Formats a duration in the largest unit that gives a whole number.
pub fn format_exact_duration(d: Duration) -> String {
    let us = d.as_micros();
    match us {
        0 => "0 s".to_owned(),
        _ if us.is_multiple_of(1_000_000) => format!("{} s", us / 1_000_000),
        _ if us.is_multiple_of(1_000) => format!("{} ms", us / 1_000),
        _ => format!("{:.3} ms", us as f64 / 1_000.0),
    }
}

const MILLION: u128 = 1_000_000;
const RETRIES_PER_PERIOD: u32 = 5;

impl Timing {
    /// The promise time is limited because a voter must wait that long after each restart before it
    /// may vote that a lease is over (R4).
    pub const MAX_PROMISE: Duration = Duration::from_mins(10);
    /// The lower bound on `slack` (I1). It covers the timer granularity of a busy host, which was
    /// measured at 4 to 15 ms.
    pub const MIN_SLACK: Duration = Duration::from_millis(20);
    /// A clock whose rate is wrong by more than 10 % counts as broken.
    pub const MAX_DRIFT_PPM: u32 = 100_000;

    /// Like `usable_lease`, but for a promise of the given length instead of the configured one
    /// (I1).
    pub fn usable_lease_for_promise(&self, promise: Duration) -> Duration {
        rules::i1_usable_lease(promise, self)
    }

    /// Returns how long after *sending* a renewal the holder may rely on the voter's promise (H in
    /// docs/explanation/protocol.md).
    pub fn usable_lease(&self) -> Duration {
        self.usable_lease_for_promise(self.promise)
    }

    /// Shortens a duration that runs on another machine's clock, so that it ends here first even at
    /// the worst drift. The factor is (1−ρ)/(1+ρ), where ρ is the drift bound (R16, I1).
    pub fn shorten_for_drift(&self, d: Duration) -> Duration {
        Self::shorten_for_drift_ppm(self.rho_ppm, d)
    }

    pub(crate) fn shorten_for_drift_ppm(rho_ppm: u32, d: Duration) -> Duration {
        let rho = u128::from(rho_ppm);
        let us = d.as_micros() * MILLION.saturating_sub(rho) / (MILLION + rho);
        Duration::from_micros(us as u64)
    }

    /// Returns the watchdog timeout, lengthened by the drift bound because the watchdog's clock may
    /// be slow. Rounds up to the microsecond.
    pub fn watchdog_with_drift(&self) -> Duration {
        let us =
            (self.watchdog.as_micros() * (MILLION + u128::from(self.rho_ppm))).div_ceil(MILLION);
        Duration::from_micros(us as u64)
    }

    /// r: the time between two renewals while the answers of a majority are overdue (S1).
    pub fn retry_interval(&self) -> Duration {
        self.renew_interval / RETRIES_PER_PERIOD
    }

    /// Returns how long an answer from the ledger or from a local process may take before it counts
    /// as missing. It follows T, because frequent renewals do not make these answers faster.
    pub fn response_timeout(&self) -> Duration {
        (self.promise / 4).max(2 * self.renew_interval)
    }

    /// Returns how long a connection may be silent before it is closed. It lasts as long as a
    /// lease, so it outlives each cut that a ticket with any stop budget survives (I4).
    pub fn connection_idle_timeout(&self) -> Duration {
        self.usable_lease()
    }

    /// Returns the time from sending a renewal until a ticket with this `stop_budget` begins to
    /// stop, if no later renewal is granted. That is H − W(1+ρ) − B on the holder's clock (R14).
    pub fn renewal_window(&self, stop_budget: Duration) -> Duration {
        self.usable_lease().saturating_sub(self.watchdog_with_drift() + stop_budget)
    }

    /// Returns the blip budget: a shorter network outage does not stop a ticket with this
    /// `stop_budget` (S1). Rounds down to the millisecond.
    ///
    /// In the worst case, the outage begins just before the answer to a renewal arrives, and ends
    /// just after a retry has left. Both round trips take `rtt_max`, and the holder's clock is
    /// fast.
    pub fn max_tolerated_outage(&self, stop_budget: Duration) -> Duration {
        let timers = self.renew_interval + self.retry_interval();
        let on_holder_clock = self.renewal_window(stop_budget).saturating_sub(timers);
        let real_us = on_holder_clock.as_micros() * MILLION / (MILLION + u128::from(self.rho_ppm));
        let outage_us = real_us.saturating_sub(2 * self.rtt_max.as_micros());
        Duration::from_millis((outage_us / 1_000) as u64)
    }

    /// Returns the time from a crash to the grant at another site, if the crash directly follows a
    /// renewal. The fence votes and the ledger entry each add one round trip and one fsync.
    pub fn worst_case_takeover_time(&self, rtt: Duration, fsync: Duration) -> Duration {
        self.promise + 2 * rtt + 2 * fsync
    }

    /// Checks the bounds of single values, and the inequalities I1, I2, I3 and I5 of
    /// docs/explanation/protocol.md.
    ///
    /// # Errors
    ///
    /// Returns all violations, in that order.
    pub fn validate(&self) -> Result<(), Vec<TimingViolation>> {
        let mut violations = Vec::new();
        let mut require = |ok: bool,
                           rule: &str,
                           purpose: &str,
                           left: (&str, Duration),
                           relation: &str,
                           right: (&str, Duration),
                           hint: &str| {
            if !ok {
                violations.push(TimingViolation {
                    rule: rule.to_owned(),
                    purpose: purpose.to_owned(),
                    left_formula: left.0.to_owned(),
                    left_value: format_exact_duration(left.1),
                    relation: relation.to_owned(),
                    right_formula: right.0.to_owned(),
                    right_value: format_exact_duration(right.1),
                    hint: hint.to_owned(),
                });
            }
        };
        let ppm = |n: u32| Duration::from_micros(u64::from(n));
        require(
            self.rho_ppm <= Self::MAX_DRIFT_PPM,
            "bound",
            "the allowed clock drift is limited",
            ("rho (as µs per s)", ppm(self.rho_ppm)),
            "at most",
            ("10 %", ppm(Self::MAX_DRIFT_PPM)),
            "repair the clock instead of raising rho",
        );
        require(
            self.promise <= Self::MAX_PROMISE,
            "bound",
            "a voter waits T after each restart",
            ("T", self.promise),
            "at most",
            ("ten minutes", Self::MAX_PROMISE),
            "choose a smaller T",
        );
        require(
            self.slack >= Self::MIN_SLACK,
            "I1",
            "the holder ends before any voter does",
            ("20 ms", Self::MIN_SLACK),
            "at most",
            ("g", self.slack),
            "raise the slack",
        );
        let usable_lease = self.usable_lease();
        let stop_time = self.stop_budget + self.watchdog_with_drift() + self.wake_up_latency;
        require(
            rules::i2_stop_time_fits_lease(stop_time, usable_lease),
            "I2",
            "dependents are stopped, or the node reset, before the lease ends",
            ("B + W(1+ρ) + wake-up", stop_time),
            "at most",
            ("H = T(1−ρ)/(1+ρ) − g", usable_lease),
            "raise the promise time T, or lower the stop budget B",
        );
        let blip_budget = self.max_tolerated_outage(self.stop_budget);
        require(
            rules::i3_lost_renewal_fits_blip_budget(self.renew_interval, blip_budget),
            "I3",
            "a cut of one renewal period stops nothing",
            ("P", self.renew_interval),
            "at most",
            ("the blip budget (H − W(1+ρ) − B − P − r)/(1+ρ) − 2 RTT_max", blip_budget),
            "raise T, or renew more often (smaller P)",
        );
        // The other half of the table is a reserve for clock drift, reconnects and late answers.
        let send_time_span = self.retry_interval() * (limits::MAX_PENDING_RENEWALS / 2) as u32;
        require(
            self.rtt_max < send_time_span,
            "I3",
            "the holder still knows a renewal's send time when the answer arrives",
            ("RTT_max", self.rtt_max),
            "below",
            (&format!("{} r", limits::MAX_PENDING_RENEWALS / 2), send_time_span),
            "renew less often (greater P)",
        );
        require(
            rules::i5_election_fits_promise_time(self),
            "I5",
            "the ledger has a leader again before a dead session's promises end",
            ("election + 2 RTT_max", self.election_timeout + 2 * self.rtt_max),
            "below",
            ("T", self.promise),
            "lower the election time, or raise T",
        );
        require(
            self.election_timeout > 2 * self.rtt_max,
            "I5",
            "an election outlasts a round trip",
            ("2 RTT_max", 2 * self.rtt_max),
            "below",
            ("election", self.election_timeout),
            "raise the election time",
        );
        if violations.is_empty() { Ok(()) } else { Err(violations) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_profile_passes_validation() {
        for p in Profile::ALL {
            assert_eq!(p.timing().validate(), Ok(()), "{p}");
        }
    }

    #[test]
    fn validate_reports_each_violated_rule() {
        let good = Profile::MetroFast.timing();
        let ms = Duration::from_millis;
        let cases = [
            ("I1", Timing { slack: ms(5), ..good }),
            ("I2", Timing { stop_budget: ms(900), ..good }),
            ("I3", Timing { renew_interval: ms(400), ..good }),
            ("I3", Timing { renew_interval: ms(3), ..good }),
            ("I3", Timing { renew_interval: ms(0), rtt_max: ms(0), ..good }),
            ("I5", Timing { election_timeout: ms(950), ..good }),
            ("bound", Timing { rho_ppm: 200_000, ..good }),
        ];
        for (rule, t) in cases {
            let violations = t.validate().expect_err(rule);
            assert!(violations.iter().any(|u| u.rule == rule), "{rule}: {violations:?}");
            assert!(violations.iter().all(|u| u.to_string().contains("is not")), "{violations:?}");
        }
    }

    #[test]
    fn lease_ends_before_promise_at_worst_clock_drift() {
        // In the worst case, the holder's clock is slow and the voter's clock is fast, each by the
        // drift bound.
        for p in Profile::ALL {
            let t = p.timing();
            let rho = f64::from(t.rho_ppm) / 1e6;
            let holder_real = t.usable_lease().as_secs_f64() / (1.0 - rho);
            let voter_real = t.promise.as_secs_f64() / (1.0 + rho);
            assert!(holder_real < voter_real, "{p}: {holder_real} >= {voter_real}");
        }
    }

    #[test]
    fn blip_budgets_match_the_documented_figures() {
        let budgets = [Profile::MetroFast, Profile::Lan, Profile::Wan, Profile::Cautious]
            .map(Profile::timing)
            .map(|timing| timing.max_tolerated_outage(timing.stop_budget).as_millis());
        assert_eq!(budgets, [235, 2_025, 6_162, 19_704]);
    }
}
