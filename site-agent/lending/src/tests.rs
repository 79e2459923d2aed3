//! Single cases of the rules. The model's scope `lending` explores their combinations.

use tierce_ticket::ids::Term;
use tierce_ticket::time::HolderTime;
use tierce_ticket::timing::{Profile, Timing};

use crate::api::{BorrowerId, ErrorCode, LeaseGrant, OPENAPI_DOCUMENT, ServiceState};
use crate::{BorrowedLease, LendingContext, Loan, SeatRefusal, SeatTable};

const TERM: Term = Term(7);

fn at(ms: u64) -> HolderTime {
    HolderTime::from_nanos(ms * 1_000_000)
}

fn borrower(number: u128) -> BorrowerId {
    number.into()
}

fn timing() -> Timing {
    Timing { rho_ppm: 0, ..Profile::Lan.timing() }
}

/// The site has just renewed: it stops after 3 s and kills after 5 s. A seat expires 1 s later.
fn renewed_at(timing: &Timing, ms: u64) -> LendingContext<'_> {
    let offer = Some(Loan { term: TERM, stop_at: at(ms + 3_000), kill_at: at(ms + 5_000) });
    LendingContext { now: at(ms), timing, offer, inherited_until: at(0) }
}

fn table_with_one_borrower(timing: &Timing) -> SeatTable {
    let mut table = SeatTable::default();
    table.open(1);
    table.acquire(&renewed_at(timing, 0), &borrower(1), at(0)).unwrap();
    table
}

fn grant(stop_in_ms: u64, kill_in_ms: u64) -> LeaseGrant {
    LeaseGrant { term: TERM.0, stop_in_ms, kill_in_ms, finish_in_ms: None, renew_every_ms: 250 }
}

#[test]
fn seat_is_free_after_its_return_or_a_margin_after_the_kill() {
    let timing = timing();
    let mut table = table_with_one_borrower(&timing);
    let acquire = |table: &mut SeatTable, number, ms| {
        table.acquire(&renewed_at(&timing, ms), &borrower(number), at(ms)).map(drop)
    };
    assert_eq!(acquire(&mut table, 1, 0), Ok(()), "a repeated request");
    assert!(!table.return_seat(&borrower(9)), "only its borrower returns a seat");
    assert_eq!(acquire(&mut table, 2, 5_999), Err(SeatRefusal::Full));
    assert_eq!(acquire(&mut table, 2, 6_000), Ok(()));
    assert!(table.return_seat(&borrower(2)));
    assert_eq!(acquire(&mut table, 2, 6_000), Err(SeatRefusal::Lost), "an overtaken request");
    assert_eq!(acquire(&mut table, 3, 6_000), Ok(()));
}

#[test]
fn planned_stop_renews_until_its_timeout() {
    let timing = timing();
    let mut table = table_with_one_borrower(&timing);
    table.close(at(8_000));
    let mut renew = |ms| table.renew(&renewed_at(&timing, ms), &borrower(1), TERM, at(ms)).unwrap();
    let (first, is_new) = renew(1_000);
    assert_eq!((first.kill_in_ms, first.finish_in_ms, is_new), (5_000, Some(7_000), true));
    assert!(!renew(1_000).1, "nothing has changed");
    assert_eq!(renew(5_000).0.kill_in_ms, 3_000);
    assert!(!table.is_vacant(&renewed_at(&timing, 8_999)));
    assert!(table.is_vacant(&renewed_at(&timing, 9_000)));
}

#[test]
fn restarted_agent_only_renews_until_the_old_lease_has_ended() {
    let timing = timing();
    let context = |ms| LendingContext { inherited_until: at(6_000), ..renewed_at(&timing, ms) };
    let mut table = SeatTable::new(1);
    let without_lease = LendingContext { offer: None, ..context(0) };
    assert_eq!(table.renew(&without_lease, &borrower(1), TERM, at(0)), Err(SeatRefusal::Closed));
    assert!(table.renew(&context(0), &borrower(1), TERM, at(0)).is_ok());
    assert_eq!(table.renew(&context(0), &borrower(2), TERM, at(0)), Err(SeatRefusal::Lost));
    table.open(2);
    assert!(table.renew(&context(0), &borrower(2), Term(6), at(0)).is_err());
    table.return_seat(&borrower(1));
    assert_eq!(table.renew(&context(1), &borrower(1), TERM, at(1)), Err(SeatRefusal::Lost));
    assert_eq!(table.free_seat(&context(5_999)), Err(SeatRefusal::Inherited));
    assert!(!table.is_vacant(&context(5_999)) && table.is_vacant(&context(6_000)));
    assert!(table.free_seat(&context(6_000)).is_ok());
    assert_eq!(table.renew(&context(6_000), &borrower(3), TERM, at(0)), Err(SeatRefusal::Lost));
}

#[test]
fn late_foreign_or_too_generous_answer_extends_nothing() {
    assert_eq!(BorrowedLease::accept(at(300), at(0), &grant(300, 500)), None);
    assert_eq!(BorrowedLease::accept(at(0), at(0), &grant(300, u64::MAX)), None);
    let accepted = BorrowedLease::accept(at(10), at(0), &grant(300, 500)).unwrap();
    assert_eq!((accepted.stop_at(), accepted.kill_at()), (at(300), at(500)));
    for (now, answer) in [
        (300, grant(900, 1_000)),
        (200, LeaseGrant { term: 8, ..grant(900, 1_000) }),
        (200, grant(900, 800)),
        (200, grant(900, 3_600_000)),
        (200, grant(1, 2)),
    ] {
        let mut lease = accepted.clone();
        lease.renew(at(now), at(100), &answer);
        assert_eq!(lease, accepted, "{answer:?}");
    }
}

#[test]
fn ordered_stop_lasts_as_long_as_renewals_and_its_timeout_allow() {
    let mut lease = BorrowedLease::accept(at(0), at(0), &grant(300, 500)).unwrap();
    lease.renew(at(100), at(100), &LeaseGrant { finish_in_ms: Some(700), ..grant(300, 500) });
    assert!(lease.must_stop(at(100)));
    assert_eq!(lease.kill_at(), at(600));
    lease.renew(at(550), at(550), &grant(300, 500));
    assert!(lease.must_stop(at(550)));
    assert_eq!(lease.kill_at(), at(800));
}

#[test]
fn openapi_document_lists_each_state_and_error_code() {
    let document: serde_json::Value = serde_json::from_str(OPENAPI_DOCUMENT).unwrap();
    let words = |schema: &str, field: &str| -> Vec<String> {
        let list = &document["components"]["schemas"][schema]["properties"][field]["enum"];
        serde_json::from_value(list.clone()).unwrap()
    };
    assert_eq!(words("TicketStatus", "state"), ServiceState::WORDS);
    assert_eq!(words("Error", "code"), ErrorCode::WORDS);
}
