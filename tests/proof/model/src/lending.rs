//! Model checking of the rules for borrowers (L1, L3 and L4 in docs/explanation/protocol.md), with
//! the real `SeatTable` and two real `BorrowedLease`s that compete for one seat.
//!
//! The other models prove that no other site starts before this site's deadline or its release.
//! The agent's clock is as fast, and the borrowers' clocks are as slow, as the drift bound allows.
//! The watchdog margin is zero, so no slack hides an error. Messages are delayed or lost at will.

use std::fmt::Write as _;
use std::time::Duration;

use stateright::{Model, Property};
use tierce_lending::api::{BorrowerId, LeaseGrant};
use tierce_lending::{BorrowedLease, LendingContext, Loan, SeatTable};
use tierce_ticket::ids::Term;
use tierce_ticket::time::HolderTime;
use tierce_ticket::timing::{Profile, Timing};

pub const SCOPE_NAME: &str = "lending";
const TERM: Term = Term(7);
const AGENT_TICK: Duration = Duration::from_millis(3);
const BORROWER_TICK: Duration = Duration::from_millis(2);
/// (1 − ρ) / (1 + ρ) is the ratio of the two ticks.
const DRIFT_PPM: u32 = 200_000;
const LEASE_TICKS: u32 = 3;

#[derive(Clone, Debug)]
pub struct LendingModel {
    timing: Timing,
    budget: ActionBudget,
}

/// How many more times each kind of action may occur on the current path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct ActionBudget {
    ticks: u8,
    requests: u8,
    site_renewals: u8,
    restarts: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Message {
    Request { is_renewal: bool },
    Response(LeaseGrant),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Borrower {
    lease: Option<BorrowedLease>,
    /// With the time at which the request was sent. A new request replaces it.
    in_flight: Option<(HolderTime, Message)>,
    had_to_stop: bool,
    has_confirmed_end: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct LendingState {
    agent_now: HolderTime,
    borrower_now: HolderTime,
    site_deadline: HolderTime,
    inherited_until: HolderTime,
    seats: SeatTable,
    is_closing: bool,
    is_released: bool,
    borrowers: [Borrower; 2],
    budget: ActionBudget,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Tick,
    RenewSiteLease,
    RestartAgent,
    CloseSeats,
    ReleaseTicket,
    SendRequest(usize),
    /// Delivers the borrower's request to the agent, or the response to the borrower.
    Deliver(usize),
    EndAndReturnSeat(usize),
}

fn borrower_id(index: usize) -> BorrowerId {
    (index as u128).into()
}

fn spend(budget: &mut u8) -> Option<()> {
    budget.checked_sub(1).map(|left| *budget = left)
}

impl LendingState {
    fn running_count(&self) -> usize {
        let leases = self.borrowers.iter().filter_map(|borrower| borrower.lease.as_ref());
        leases.filter(|lease| self.borrower_now < lease.kill_at()).count()
    }
}

impl LendingModel {
    /// `large` allows one more tick and one more request.
    pub fn new(large: bool) -> Self {
        let extra = u8::from(large);
        Self {
            timing: Timing {
                watchdog: Duration::ZERO,
                rho_ppm: DRIFT_PPM,
                ..Profile::MetroFast.timing()
            },
            budget: ActionBudget {
                ticks: 5 + extra,
                requests: 3 + extra,
                site_renewals: 1,
                restarts: 1,
            },
        }
    }

    fn apply_action(&self, state: &mut LendingState, action: Action) -> Option<()> {
        let (now, kill_at) = (state.agent_now, state.site_deadline);
        let loan = Loan { term: TERM, stop_at: kill_at.minus(AGENT_TICK), kill_at };
        let context = LendingContext {
            now,
            timing: &self.timing,
            offer: (!state.is_released).then_some(loan),
            inherited_until: state.inherited_until,
        };
        match action {
            Action::Tick => {
                spend(&mut state.budget.ticks)?;
                state.agent_now = now + AGENT_TICK;
                state.borrower_now = state.borrower_now + BORROWER_TICK;
            }
            Action::RenewSiteLease => {
                spend(&mut state.budget.site_renewals)?;
                state.site_deadline = now + AGENT_TICK * LEASE_TICKS;
            }
            Action::RestartAgent => {
                spend(&mut state.budget.restarts)?;
                state.inherited_until = now + AGENT_TICK * LEASE_TICKS;
                state.seats = SeatTable::new(1);
                if state.is_closing {
                    state.seats.close(now + AGENT_TICK * 2);
                } else {
                    state.seats.open(1);
                }
            }
            Action::CloseSeats => {
                state.is_closing = true;
                state.seats.close(now + AGENT_TICK * 2);
            }
            Action::ReleaseTicket => {
                state.is_released |= state.is_closing && state.seats.is_vacant(&context);
            }
            Action::SendRequest(index) => {
                spend(&mut state.budget.requests)?;
                let borrower = &mut state.borrowers[index];
                let request = Message::Request { is_renewal: borrower.lease.is_some() };
                borrower.in_flight = Some((state.borrower_now, request));
                return (!borrower.has_confirmed_end).then_some(());
            }
            Action::Deliver(index) => Self::deliver(state, &context, index)?,
            Action::EndAndReturnSeat(index) => {
                state.borrowers[index].lease.take()?;
                state.borrowers[index].has_confirmed_end = true;
                state.seats.return_seat(&borrower_id(index));
            }
        }
        for borrower in &mut state.borrowers {
            let lease = borrower.lease.as_ref();
            borrower.had_to_stop |= lease.is_some_and(|lease| lease.must_stop(state.borrower_now));
        }
        Some(())
    }

    fn deliver(state: &mut LendingState, context: &LendingContext<'_>, index: usize) -> Option<()> {
        let (borrower, id) = (&mut state.borrowers[index], borrower_id(index));
        let (sent_at, message) = borrower.in_flight.take()?;
        match (message, &mut borrower.lease) {
            (Message::Request { is_renewal }, _) => {
                let grant = if is_renewal {
                    state.seats.renew(context, &id, TERM, context.now).map(|(grant, _)| grant)
                } else {
                    state.seats.acquire(context, &id, context.now)
                };
                borrower.in_flight = grant.ok().map(|grant| (sent_at, Message::Response(grant)));
            }
            (Message::Response(grant), Some(lease)) => {
                lease.renew(state.borrower_now, sent_at, &grant);
            }
            (Message::Response(_), None) if borrower.has_confirmed_end => {}
            (Message::Response(grant), lease @ None) => {
                *lease = BorrowedLease::accept(state.borrower_now, sent_at, &grant);
            }
        }
        Some(())
    }
}

impl Model for LendingModel {
    type State = LendingState;
    type Action = Action;

    fn init_states(&self) -> Vec<LendingState> {
        let (start, mut seats) = (HolderTime::default(), SeatTable::default());
        seats.open(1);
        vec![LendingState {
            agent_now: start,
            borrower_now: start,
            site_deadline: start + AGENT_TICK * LEASE_TICKS,
            inherited_until: start,
            seats,
            is_closing: false,
            is_released: false,
            borrowers: Default::default(),
            budget: self.budget,
        }]
    }

    fn actions(&self, _: &LendingState, actions: &mut Vec<Action>) {
        actions.extend([Action::Tick, Action::RenewSiteLease, Action::RestartAgent]);
        actions.extend([Action::CloseSeats, Action::ReleaseTicket]);
        actions.extend((0..2).flat_map(|index| {
            [Action::SendRequest(index), Action::Deliver(index), Action::EndAndReturnSeat(index)]
        }));
    }

    fn next_state(&self, before: &LendingState, action: Action) -> Option<LendingState> {
        let mut state = before.clone();
        self.apply_action(&mut state, action).map(|()| state).filter(|state| state != before)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let (always, sometimes) = (Property::<Self>::always, Property::<Self>::sometimes);
        vec![
            always("L1: no borrower outlasts the site's lease", |_, state| {
                state.agent_now < state.site_deadline || state.running_count() == 0
            }),
            always("L1: no answer revives a borrower", |_, state| {
                let mut stopping = state.borrowers.iter().filter(|b| b.had_to_stop);
                stopping.all(|b| b.lease.as_ref().is_none_or(|l| l.must_stop(state.borrower_now)))
            }),
            always("L3: no borrower runs after the release", |_, state| {
                !state.is_released || state.running_count() == 0
            }),
            always("L4: one seat has one borrower", |_, state| state.running_count() <= 1),
            sometimes("a borrower follows one that has expired", |_, state| {
                state.borrowers.iter().all(|borrower| borrower.lease.is_some())
            }),
            sometimes("a borrower runs on after a restart and its first lease", |_, state| {
                let first_lease_end = HolderTime::default() + AGENT_TICK * LEASE_TICKS;
                state.budget.restarts == 0
                    && state.agent_now >= first_lease_end
                    && state.running_count() == 1
            }),
            sometimes("a returned seat lets the ticket go early", |_, state| {
                state.is_released
                    && state.agent_now == HolderTime::default()
                    && state.borrowers[0].has_confirmed_end
            }),
        ]
    }
}

pub fn format_trace(path: &[(LendingState, Option<Action>)]) -> String {
    path.iter().fold(String::new(), |mut trace, (state, action)| {
        let _ =
            writeln!(trace, "  {:?}: {} run; {action:?}", state.agent_now, state.running_count());
        trace
    })
}
