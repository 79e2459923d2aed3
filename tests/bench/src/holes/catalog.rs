//! The list of scenarios, with their published descriptions and their implementations.

use std::time::Duration;

use tierce_rig::booth;

use super::runner::{BoothLab, TierceLab};
use super::{clocks, faults, operators, restarts, spoofing, writes};

/// Takes the member index of the holder. Returns a note for the report, which shows that the fault
/// took effect.
pub(crate) type TierceScenarioFn = fn(&mut TierceLab, usize) -> anyhow::Result<String>;
/// Returns the time for which both booth sites held the ticket.
pub(crate) type BoothScenarioFn = fn(&mut BoothLab) -> anyhow::Result<Duration>;

/// Scenarios with the same lease length share one Tierce cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LeaseLength {
    OneSecond,
    TenSeconds,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum BoothScenario {
    /// The first function builds booth's options from a seed.
    Runnable(fn(u64) -> booth::BoothOptions, BoothScenarioFn),
    /// The scenario cannot be run against booth, for the given reason, which is printed in the
    /// table.
    NotApplicable(&'static str),
}

#[derive(Debug)]
pub(crate) struct Scenario {
    /// From 1 to 12. Several scenarios can test the same hole.
    pub(crate) hole_number: u8,
    /// Must be unique, because results are matched by name.
    pub(crate) name: &'static str,
    pub(crate) description: &'static str,
    /// The rules that protect Tierce in this scenario, as printed in the table.
    pub(crate) protecting_rules: &'static str,
    pub(crate) lease_length: LeaseLength,
    pub(crate) run_tierce: TierceScenarioFn,
    pub(crate) booth_scenario: BoothScenario,
}

fn options_with_1s_lease(seed: u64) -> booth::BoothOptions {
    booth::BoothOptions::with_1s_lease(seed)
}

/// Long enough for the lease to outlast the restart of two members.
fn options_with_4s_lease(seed: u64) -> booth::BoothOptions {
    booth::BoothOptions {
        expire: Duration::from_secs(4),
        timeout: Duration::from_millis(200),
        ..options_with_1s_lease(seed)
    }
}

fn options_with_attacker(seed: u64) -> booth::BoothOptions {
    booth::BoothOptions { has_non_member_host: true, ..options_with_1s_lease(seed) }
}

/// Site 0 has a timeout of a whole second, while the other members have 1,001 ms.
fn options_with_mismatched_timeouts(seed: u64) -> booth::BoothOptions {
    let odd_timeout = Some((0, Duration::from_secs(1)));
    let timeout = Duration::from_millis(1_001);
    booth::BoothOptions {
        timeout,
        timeout_override: odd_timeout,
        ..booth::BoothOptions::with_10s_lease(seed)
    }
}

fn options_with_10s_acquire_after(seed: u64) -> booth::BoothOptions {
    booth::BoothOptions {
        ticket_defaults: "  acquire-after=10".to_owned(),
        ..options_with_1s_lease(seed)
    }
}

const NO_JOURNAL_REASON: &str =
    "it keeps no journal; its only write is the ticket's state, in the rows above";

pub(crate) const SCENARIOS: [Scenario; 18] = [
    Scenario {
        hole_number: 1,
        name: "lost-updates",
        description: "the voters are told of a renewal and the holder is not, or the other way \
             round; then the holder is cut off",
        protecting_rules: "R12: a lease counts from the sending of the renewal, for a \
             majority that answered; R1: a voter counts from receipt",
        lease_length: LeaseLength::OneSecond,
        run_tierce: faults::drop_renewal_responses,
        booth_scenario: BoothScenario::Runnable(options_with_1s_lease, faults::booth_drop_updates),
    },
    Scenario {
        hole_number: 2,
        name: "old-answers",
        description: "the holder is cut off, for Tierce in one direction; old responses are \
             replayed to it; for Tierce, datagrams are also duplicated and delayed by up to 200 ms",
        protecting_rules: "R1, R12: an answer names the renewal that it answers; QUIC drops a \
             packet that it has seen",
        lease_length: LeaseLength::OneSecond,
        run_tierce: spoofing::replay_responses_to_holder,
        booth_scenario: BoothScenario::Runnable(
            options_with_1s_lease,
            spoofing::booth_replay_responses_to_holder,
        ),
    },
    Scenario {
        hole_number: 3,
        name: "whole-seconds",
        description: "T = 10 s, all times whole seconds; the holder is cut off",
        protecting_rules: "I1: nanoseconds everywhere, and the holder's lease is shorter than the \
             voters' by both clocks' errors and the slack",
        lease_length: LeaseLength::TenSeconds,
        run_tierce: clocks::isolate_holder,
        booth_scenario: BoothScenario::Runnable(
            booth::BoothOptions::with_10s_lease,
            clocks::booth_isolate_holder,
        ),
    },
    Scenario {
        hole_number: 4,
        name: "killed",
        description: "SIGKILL to the holder's daemon, with the network intact",
        protecting_rules: "L2: the guard stops dependents at D - W - B (R14)",
        lease_length: LeaseLength::OneSecond,
        run_tierce: faults::kill_holder,
        booth_scenario: BoothScenario::Runnable(options_with_1s_lease, faults::booth_kill_holder),
    },
    Scenario {
        hole_number: 4,
        name: "frozen",
        description: "SIGSTOP to the holder's daemon for 1.6 leases",
        protecting_rules: "L2: the guard stops dependents at D - W - B (R14)",
        lease_length: LeaseLength::OneSecond,
        run_tierce: faults::freeze_holder,
        booth_scenario: BoothScenario::Runnable(options_with_1s_lease, faults::booth_freeze_holder),
    },
    Scenario {
        hole_number: 5,
        name: "restart-in-minority",
        description: "the holder is cut off, and its daemon killed and started again",
        protecting_rules: "R12, R13: no lease outlives the process that has it; R17: what runs is \
             adopted or stopped",
        lease_length: LeaseLength::OneSecond,
        run_tierce: faults::restart_isolated_holder,
        booth_scenario: BoothScenario::Runnable(
            options_with_1s_lease,
            faults::booth_restart_isolated_holder,
        ),
    },
    Scenario {
        hole_number: 6,
        name: "stop-fails",
        description: "the holder is cut off, and the stop action of its service fails",
        protecting_rules: "R14, L2: the guard ends what still runs at D - W, whatever the stop \
             action returned",
        lease_length: LeaseLength::OneSecond,
        run_tierce: writes::inject_failing_stop,
        booth_scenario: BoothScenario::Runnable(options_with_1s_lease, writes::booth_fail_writes),
    },
    Scenario {
        hole_number: 6,
        name: "stop-hangs",
        description: "the stop action hangs: for Tierce with the holder cut off, for booth for 3 s \
             per call with the network intact",
        protecting_rules: "R14, L2: the guard ends what still runs at D - W; no action is \
             waited for in the daemon's loop",
        lease_length: LeaseLength::OneSecond,
        run_tierce: writes::inject_hanging_stop,
        booth_scenario: BoothScenario::Runnable(options_with_1s_lease, writes::booth_stall_writes),
    },
    Scenario {
        hole_number: 6,
        name: "disk-full",
        description: "the holder's disk is full when its next decision is to be written",
        protecting_rules: "S3: a full disk is a stall; neither a renewal nor a stop needs it",
        lease_length: LeaseLength::OneSecond,
        run_tierce: writes::fill_holder_disk,
        booth_scenario: BoothScenario::NotApplicable(NO_JOURNAL_REASON),
    },
    Scenario {
        hole_number: 6,
        name: "disk-hangs",
        description: "every write at the holder hangs, and cannot be interrupted",
        protecting_rules: "S3: neither a renewal nor a stop needs the disk; R14, L2",
        lease_length: LeaseLength::OneSecond,
        run_tierce: writes::hang_holder_disk,
        booth_scenario: BoothScenario::NotApplicable(NO_JOURNAL_REASON),
    },
    Scenario {
        hole_number: 7,
        name: "grant-repeated",
        description: "the holder is cut off, both others were killed and started again; the \
             ticket is granted there, and again a moment later; for Tierce it is also revoked by \
             force",
        protecting_rules: "R9: granted only when its last session has released it or is expired; \
             R2: a voter that was started again waits for T",
        lease_length: LeaseLength::OneSecond,
        run_tierce: operators::repeat_grant_during_partition,
        booth_scenario: BoothScenario::Runnable(
            options_with_4s_lease,
            operators::booth_repeat_grant_during_partition,
        ),
    },
    Scenario {
        hole_number: 7,
        name: "client-leaves",
        description: "the same, granted once, by a client that is gone before the answer",
        protecting_rules: "R9, R2: nothing about a grant depends on who asked for it",
        lease_length: LeaseLength::OneSecond,
        run_tierce: operators::kill_client_during_grant,
        booth_scenario: BoothScenario::Runnable(
            options_with_4s_lease,
            operators::booth_disconnect_during_grant,
        ),
    },
    Scenario {
        hole_number: 8,
        name: "forged",
        description: "an attacker on the network: booth gets one forged datagram; Tierce gets old \
             packets with true addresses, garbage, and a whole agent with another authority's \
             certificate; then the holder is cut off and the attack continues",
        protecting_rules: "mutual TLS with the tenant's own authority; there is no mode without",
        lease_length: LeaseLength::OneSecond,
        run_tierce: spoofing::attack_with_forged_packets,
        booth_scenario: BoothScenario::Runnable(
            options_with_attacker,
            spoofing::booth_forge_step_down,
        ),
    },
    Scenario {
        hole_number: 9,
        name: "unequal-files",
        description: "one site's file has other lease times than the others'; then the holder is \
             cut off",
        protecting_rules: "the ledger's lease times count, and the largest promise is durable \
             (R1); files are compared by digest and a difference is reported; times without a \
             unit are refused",
        lease_length: LeaseLength::OneSecond,
        run_tierce: operators::isolate_with_mismatched_leases,
        booth_scenario: BoothScenario::Runnable(
            options_with_mismatched_timeouts,
            operators::booth_isolate_with_mismatched_timeouts,
        ),
    },
    Scenario {
        hole_number: 10,
        name: "arbitrator-forgets",
        description: "the holder is cut off; during the takeover the arbitrator is killed and \
             started again, four times",
        protecting_rules: "R2, R3: votes are durable before anybody hears of them; R4: a voter \
             that was started waits for T",
        lease_length: LeaseLength::OneSecond,
        run_tierce: restarts::restart_arbitrator,
        booth_scenario: BoothScenario::Runnable(
            options_with_1s_lease,
            restarts::booth_restart_arbitrator,
        ),
    },
    Scenario {
        hole_number: 11,
        name: "wall-clock",
        description: "the holder is cut off, its wall clock goes back by an hour, its daemon is \
             killed and started again",
        protecting_rules: "wall-clock time decides nothing: CLOCK_BOOTTIME at holders, \
             CLOCK_MONOTONIC at voters",
        lease_length: LeaseLength::OneSecond,
        run_tierce: clocks::step_wall_clock,
        booth_scenario: BoothScenario::Runnable(
            options_with_1s_lease,
            clocks::booth_step_wall_clock,
        ),
    },
    Scenario {
        hole_number: 12,
        name: "slow-stop",
        description: "a service takes 200 ms to stop; the holder is cut off (booth: \
             acquire-after = 10 s, given for all tickets)",
        protecting_rules: "R14: stopping begins a stop budget before the end; I2 refuses a budget \
             that does not fit",
        lease_length: LeaseLength::OneSecond,
        run_tierce: writes::inject_slow_stop,
        booth_scenario: BoothScenario::Runnable(
            options_with_10s_acquire_after,
            writes::booth_inject_slow_stop,
        ),
    },
    Scenario {
        hole_number: 12,
        name: "slower-than-budget",
        description: "the same, but it takes 1.5 s, four times its budget",
        protecting_rules: "R14, L2: at D - W the guard ends what has not stopped",
        lease_length: LeaseLength::OneSecond,
        run_tierce: writes::inject_over_budget_stop,
        booth_scenario: BoothScenario::Runnable(
            options_with_10s_acquire_after,
            writes::booth_inject_over_budget_stop,
        ),
    },
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scenarios_cover_all_holes_and_have_unique_names() {
        let numbers: std::collections::BTreeSet<u8> =
            SCENARIOS.iter().map(|h| h.hole_number).collect();
        assert_eq!(numbers, (1..=12).collect());
        let names: std::collections::BTreeSet<_> = SCENARIOS.iter().map(|h| h.name).collect();
        assert_eq!(names.len(), SCENARIOS.len());
    }
}
