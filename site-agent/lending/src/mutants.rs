//! Bugs that tests can switch on to break the rules L1, L3 and L4 of docs/explanation/protocol.md.
//! They work like those of [`tierce_ticket::mutants`].

tierce_ticket::bugs! {
    /// A borrower counts its time from the answer, not from its question.
    CountedFromAnswer = "loan-counted-from-answer" breaks "L1";
    /// A late answer revives a borrower whose time has run out.
    LateAnswerExtends = "late-answer-extends" breaks "L1";
    /// The agent does not shorten a loan by the bound on clock drift.
    LoanUnscaled = "loan-unscaled" breaks "L1";
    /// The ticket is released as soon as the borrowers are told to stop.
    ReleasedWithBorrowers = "released-with-borrowers" breaks "L3";
    /// A restarted agent releases the ticket without waiting for its predecessor's borrowers.
    InheritedSeatsReleased = "inherited-seats-released" breaks "L3";
    /// A restarted agent gives out the seats of its predecessor's borrowers.
    InheritedSeatsReused = "inherited-seats-reused" breaks "L3, L4";
    /// A borrower gets a seat although all are taken.
    SeatsUnbounded = "seats-unbounded" breaks "L4";
}
