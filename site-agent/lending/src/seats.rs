//! The agent's side of a loan: who has a seat, and until when (L1, L3, L4).

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use tierce_ticket::delegation::delegated_time;
use tierce_ticket::ids::Term;
use tierce_ticket::time::HolderTime;
use tierce_ticket::timing::Timing;

use crate::api::{BorrowerId, LeaseGrant};
use crate::mutants::{Bug, is_active};

/// Only a request that a return has overtaken needs this memory, so it can be short.
const MAX_REMEMBERED_RETURNS: usize = 64;

/// The part of the site's lease that a borrower may use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Loan {
    pub term: Term,
    /// D − W − B in docs/explanation/protocol.md.
    pub stop_at: HolderTime,
    /// D − W.
    pub kill_at: HolderTime,
}

/// What the site knows at the moment of a decision.
#[derive(Clone, Copy, Debug)]
pub struct LendingContext<'a> {
    pub now: HolderTime,
    pub timing: &'a Timing,
    /// `None` unless the site holds the ticket and renews its lease.
    pub offer: Option<Loan>,
    /// Until this time, borrowers of a previous agent may still run.
    pub inherited_until: HolderTime,
}

impl LendingContext<'_> {
    pub fn may_have_inherited_borrowers(&self) -> bool {
        self.now < self.inherited_until
    }

    fn valid_offer(&self) -> Option<Loan> {
        self.offer.filter(|offer| self.now < offer.stop_at)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SeatRefusal {
    /// The table is not open, or the site has no lease.
    Closed,
    /// A previous agent's borrowers may have all seats.
    Inherited,
    Full,
    /// The seat has expired or was returned.
    Lost,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Admission {
    /// Nothing has been started or stopped yet. Inherited borrowers run on.
    #[default]
    RenewalsOnly,
    Open,
    Closing {
        finish_by: HolderTime,
    },
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Seat {
    loan: Loan,
    /// The watchdog margin after `loan.kill_at`, which leaves a kill time to take effect.
    expires_at: HolderTime,
    /// The first renewal, which shows that the borrower has started.
    running_since: Option<HolderTime>,
    is_told_to_stop: bool,
}

/// The seats of one ticket at one site.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct SeatTable {
    admission: Admission,
    max_seats: usize,
    seats: BTreeMap<BorrowerId, Seat>,
    returned: VecDeque<BorrowerId>,
}

impl SeatTable {
    /// Until it is opened, the table only renews up to `max_seats` inherited borrowers.
    pub fn new(max_seats: u32) -> Self {
        Self { max_seats: max_seats as usize, ..Self::default() }
    }

    /// Admits up to `max_seats` borrowers from now on.
    pub fn open(&mut self, max_seats: u32) {
        (self.admission, self.max_seats) = (Admission::Open, max_seats as usize);
    }

    /// Orders all borrowers to stop. No loan is extended beyond `finish_by`, or beyond the time of
    /// an earlier call.
    pub fn close(&mut self, finish_by: HolderTime) {
        if self.finish_by().is_none() {
            self.admission = Admission::Closing { finish_by };
        }
    }

    pub fn is_open(&self) -> bool {
        self.admission == Admission::Open
    }

    fn finish_by(&self) -> Option<HolderTime> {
        match self.admission {
            Admission::Closing { finish_by } => Some(finish_by),
            Admission::RenewalsOnly | Admission::Open => None,
        }
    }

    /// Returns true if no borrower can be running, so that the ticket may be released (L3).
    pub fn is_vacant(&self, context: &LendingContext<'_>) -> bool {
        let is_empty = self.taken_seats(context.now).next().is_none();
        (is_empty || is_active(Bug::ReleasedWithBorrowers))
            && (!context.may_have_inherited_borrowers() || is_active(Bug::InheritedSeatsReleased))
    }

    fn taken_seats(&self, now: HolderTime) -> impl Iterator<Item = &Seat> {
        self.seats.values().filter(move |seat| now < seat.expires_at)
    }

    /// For each borrower that has started and still has time, how long it has been running.
    pub fn run_times(&self, now: HolderTime) -> impl Iterator<Item = Duration> {
        let seats = self.seats.values().filter(move |seat| now < seat.loan.kill_at);
        seats.filter_map(move |seat| Some(now.since(seat.running_since?)))
    }

    /// Returns what a new borrower would get.
    ///
    /// # Errors
    ///
    /// Names the reason why no seat is free.
    pub fn free_seat(&self, context: &LendingContext<'_>) -> Result<Loan, SeatRefusal> {
        let offer = context.valid_offer().filter(|_| self.is_open()).ok_or(SeatRefusal::Closed)?;
        if context.may_have_inherited_borrowers() && !is_active(Bug::InheritedSeatsReused) {
            return Err(SeatRefusal::Inherited);
        }
        if self.is_full(context.now) { Err(SeatRefusal::Full) } else { Ok(offer) }
    }

    fn is_full(&self, now: HolderTime) -> bool {
        self.taken_seats(now).count() >= self.max_seats && !is_active(Bug::SeatsUnbounded)
    }

    /// Gives `borrower` a seat. A repeated request gets the same one. `received_at` is when the
    /// request arrived; it may have waited since.
    ///
    /// # Errors
    ///
    /// Fails if no seat is free, or if `borrower` has returned its seat.
    pub fn acquire(
        &mut self,
        context: &LendingContext<'_>,
        borrower: &BorrowerId,
        received_at: HolderTime,
    ) -> Result<LeaseGrant, SeatRefusal> {
        if self.returned.contains(borrower) {
            return Err(SeatRefusal::Lost);
        }
        let loan = match (self.free_seat(context), context.valid_offer()) {
            (Err(SeatRefusal::Full), Some(offer)) if self.seat_of(context, borrower).is_some() => {
                offer
            }
            (result, _) => result?,
        };
        self.seats.retain(|_, seat| context.now < seat.expires_at);
        let seat = self.seats.entry(borrower.clone()).or_default();
        seat.extend(loan, context.timing);
        Ok(build_grant(seat.loan, None, received_at, context.timing))
    }

    fn seat_of(&self, context: &LendingContext<'_>, borrower: &BorrowerId) -> Option<Seat> {
        self.seats.get(borrower).copied().filter(|seat| context.now < seat.expires_at)
    }

    /// Extends the seat of a borrower that runs under `term`. The flag is true if the grant tells
    /// the borrower something that the last one did not.
    ///
    /// A borrower ignores an answer that comes after its end, so a renewal never adds a running
    /// borrower. That is why an unknown one is believed while inherited borrowers may exist.
    ///
    /// # Errors
    ///
    /// Fails if the borrower has no seat, or if there is no time to give.
    pub fn renew(
        &mut self,
        context: &LendingContext<'_>,
        borrower: &BorrowerId,
        term: Term,
        received_at: HolderTime,
    ) -> Result<(LeaseGrant, bool), SeatRefusal> {
        let may_be_inherited =
            context.may_have_inherited_borrowers() && !self.returned.contains(borrower);
        let inherited = || Seat { loan: Loan { term, ..Loan::default() }, ..Seat::default() };
        let previous = self
            .seat_of(context, borrower)
            .or_else(|| (may_be_inherited && !self.is_full(context.now)).then(inherited));
        let previous = previous.filter(|seat| seat.loan.term == term).ok_or(SeatRefusal::Lost)?;

        let (mut seat, finish_by) = (previous, self.finish_by());
        if let Some(offer) = context.valid_offer().filter(|offer| offer.term == term) {
            let cap = |time: HolderTime| finish_by.map_or(time, |finish_by| time.min(finish_by));
            let (stop_at, kill_at) = (cap(offer.stop_at), cap(offer.kill_at));
            seat.extend(Loan { term, stop_at, kill_at }, context.timing);
        }
        if context.now >= seat.loan.kill_at && finish_by.is_none() {
            return Err(SeatRefusal::Closed);
        }
        seat.running_since.get_or_insert(context.now);
        seat.is_told_to_stop = finish_by.is_some();
        if context.now < seat.expires_at {
            self.seats.insert(borrower.clone(), seat);
        }
        Ok((build_grant(seat.loan, finish_by, received_at, context.timing), seat != previous))
    }

    /// Frees the seat of a borrower that has confirmed its end. Returns false if it had none.
    pub fn return_seat(&mut self, borrower: &BorrowerId) -> bool {
        if self.returned.len() == MAX_REMEMBERED_RETURNS {
            self.returned.pop_front();
        }
        self.returned.push_back(borrower.clone());
        self.seats.remove(borrower).is_some()
    }
}

impl Seat {
    /// Never shortens the loan, because the borrower may be using an earlier answer.
    fn extend(&mut self, offer: Loan, timing: &Timing) {
        self.loan = Loan {
            term: offer.term,
            stop_at: self.loan.stop_at.max(offer.stop_at),
            kill_at: self.loan.kill_at.max(offer.kill_at),
        };
        self.expires_at = self.expires_at.max(offer.kill_at + timing.watchdog_with_drift());
    }
}

/// The borrower has sent its request before `received_at`, so its times end no later than ours.
fn build_grant(
    loan: Loan,
    finish_by: Option<HolderTime>,
    received_at: HolderTime,
    timing: &Timing,
) -> LeaseGrant {
    let drift_ppm = if is_active(Bug::LoanUnscaled) { 0 } else { timing.rho_ppm };
    let millis_until =
        |time: HolderTime| delegated_time(time.since(received_at), drift_ppm).as_millis() as u64;
    LeaseGrant {
        term: loan.term.0,
        stop_in_ms: millis_until(loan.stop_at),
        kill_in_ms: millis_until(loan.kill_at),
        finish_in_ms: finish_by.map(millis_until),
        renew_every_ms: timing.renew_interval.as_millis() as u64,
    }
}
