//! Bugs that tests can switch on to break the containment rules C3, C4 and C6 of
//! docs/explanation/safety.md. They work like those of [`tierce_ticket::mutants`].

tierce_ticket::bugs! {
    /// A failed stop action counts as a stop.
    FailedStopCounts = "failed-stop-counts" breaks "C3";
    /// A probe after a failed stop proves the stop.
    ProbeProvesStop = "probe-proves-stop" breaks "C3";
    /// A successful stop action proves the stop, although it has left processes.
    LeftoversIgnored = "leftovers-ignored" breaks "C3";
    /// A stop action counts although a start was still under way.
    UnfinishedStartIgnored = "unfinished-start-ignored" breaks "C3";
    /// A kill proves the stop of an uncontained resource.
    KillProvesUncontained = "kill-proves-uncontained" breaks "C3";
    /// The guard accepts the empty cgroup of an uncontained resource.
    EmptyProvesUncontained = "empty-proves-uncontained" breaks "C3";
    /// The guard accepts a cgroup that still has processes.
    PopulatedProvesStop = "populated-proves-stop" breaks "C3";
    /// The kill comes only at the end of the stop budget.
    KillsLate = "kills-late" breaks "C4";
    /// The kill leaves the stop actions no time.
    KillsEarly = "kills-early" breaks "C4";
    /// The guard resets a machine whose empty cgroups prove the stop.
    ResetDespiteProof = "reset-despite-proof" breaks "C4";
    /// A new guard ignores the tickets of a dead one.
    GuardForgets = "guard-forgets" breaks "C4";
    /// A planned stop has only the stop budget.
    PlannedStopHurried = "planned-stop-hurried" breaks "C4";
    /// Renewals do not reach the kernel during a planned stop.
    PlannedStopUnrenewed = "planned-stop-unrenewed" breaks "C4";
    /// A start does not compare the lease with the clock.
    StartIgnoresClock = "start-ignores-clock" breaks "C6";
    /// An unreadable lease permits a start.
    StartWithoutLease = "start-without-lease" breaks "C6";
}
