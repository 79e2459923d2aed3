//! Tests what the results of checks mean for status and moves, on virtual time.

use std::time::Duration;

use tierce_api::finding::Cause;
use tierce_dns::{DnsEndpoint, DnsError, DnsTerm, FenceRecord, Nonce, ResponseCode, ServedRecords};
use tierce_ticket::ids::{Generation, LogIndex, Term};
use tierce_ticket::time::HolderTime;

use super::state::{CheckKind, CheckOutcome, DnsStatus, NameSpec, NameWriter, Role, TicketNames};

const OWN_ADDRESS: &str = "192.0.2.1";
const OTHER_ADDRESS: &str = "192.0.2.2";
const HOLDER: Role = Role::Holder(Term(7));

struct Fixture {
    names: TicketNames,
    now: HolderTime,
}

impl Fixture {
    /// The site is paris. `primaries` holds the keys that name the primaries.
    fn new(role: Role, primaries: &str) -> Self {
        let table = format!("{primaries}\nzone = 't'\nname = 'w.t'\naddresses = ['{OWN_ADDRESS}']");
        let dns: tierce_config::DnsConfig = toml::from_str(&table).unwrap();
        let writer = NameWriter::Agent { has_only_service_addresses: false };
        let spec = |dns| NameSpec { dns, site: "paris".to_owned(), writer };
        let mut names = TicketNames::default();
        names.set_specs(dns.split_by_primary().into_iter().map(spec).collect());
        names.set_role(role);
        Self { names, now: HolderTime::default() }
    }

    fn with_one_primary(role: Role) -> Self {
        Self::new(role, "server = '192.0.2.53:53'")
    }

    /// Answers each check with `outcome`, which gets the primary's position. Returns the checks.
    fn run(&mut self, seconds: u64, outcome: impl Fn(usize) -> CheckOutcome) -> Vec<CheckKind> {
        let mut checks = Vec::new();
        for _ in 0..seconds {
            for (position, state) in self.names.names.iter_mut().enumerate() {
                if let Some((_, kind)) = state.due_check(self.now, self.names.role) {
                    state.record(self.now, kind, outcome(position));
                    checks.push(kind);
                }
            }
            self.now = self.now + Duration::from_secs(1);
        }
        checks
    }

    /// Returns the causes of the fault and of the finding.
    fn causes(&self) -> (Option<Cause>, Option<Cause>) {
        let status = self.names.status();
        (status.fault.map(|fault| fault.cause), status.finding.map(|finding| finding.cause))
    }
}

fn served(site: &str, address: &str) -> CheckOutcome {
    let fence =
        FenceRecord { term: DnsTerm(7), site: site.parse().unwrap(), nonce: Nonce([0; 16]) };
    let addresses = vec![address.parse().unwrap()];
    let records = ServedRecords { fence: Some(fence), addresses, ttl: Some(5), cname: None };
    CheckOutcome { served: Some(records), ..CheckOutcome::default() }
}

fn written() -> CheckOutcome {
    CheckOutcome { has_written: true, ..CheckOutcome::default() }
}

fn silent() -> CheckOutcome {
    let error = DnsError::NoResponse { server: DnsEndpoint::Route53 };
    CheckOutcome { error: Some(error), ..CheckOutcome::default() }
}

fn unreachable(reason: &str) -> CheckOutcome {
    let error = DnsError::Unreachable { server: DnsEndpoint::Route53, reason: reason.to_owned() };
    CheckOutcome { error: Some(error), ..CheckOutcome::default() }
}

#[test]
fn standby_is_unfit_only_if_clients_need_its_update() {
    for (site, address, expected) in [
        ("rome", OTHER_ADDRESS, (Some(Cause::StandbyUnfit), None)),
        ("paris", OWN_ADDRESS, (None, Some(Cause::StandbyUnfit))),
        ("rome", OWN_ADDRESS, (None, Some(Cause::PathLost))),
    ] {
        let mut fixture = Fixture::with_one_primary(Role::Standby);
        fixture.run(1, |_| served(site, address));
        fixture.run(10, |_| silent());
        assert_eq!(fixture.causes(), expected, "{site}, {address}");
        fixture.run(8, |_| served(site, address));
        assert_eq!(fixture.causes(), (None, None));
    }
}

#[test]
fn standby_that_has_never_read_the_name_follows_the_ledger() {
    for (is_site_specific, expected) in
        [(true, (Some(Cause::StandbyUnfit), None)), (false, (None, Some(Cause::PathLost)))]
    {
        let mut fixture = Fixture::with_one_primary(Role::Standby);
        fixture.names.names[0].spec.writer = NameWriter::Agent { has_only_service_addresses: true };
        fixture.names.has_site_specific_addresses = is_site_specific;
        fixture.run(10, |_| silent());
        assert_eq!(fixture.causes(), expected);
    }
}

#[test]
fn second_name_blocks_no_move_that_makes_no_difference_to_it() {
    for (role, main_address, target, expected) in [
        (Role::Standby, OTHER_ADDRESS, "w.t.", (None, Some(Cause::PathLost))),
        (Role::Standby, OWN_ADDRESS, "rome.t.", (None, Some(Cause::PathLost))),
        (Role::Standby, OTHER_ADDRESS, "rome.t.", (Some(Cause::StandbyUnfit), None)),
        (HOLDER, OTHER_ADDRESS, "w.t.", (Some(Cause::PathLost), None)),
        (HOLDER, OWN_ADDRESS, "rome.t.", (Some(Cause::PathLost), None)),
        (HOLDER, OTHER_ADDRESS, "rome.t.", (Some(Cause::NameNotWritten), None)),
    ] {
        let mut fixture = Fixture::with_one_primary(Role::Standby);
        let mut specs = vec![fixture.names.names[0].spec.clone(); 2];
        specs[1].dns.name.insert_str(0, "old.");
        fixture.names.set_specs(specs);
        let error = DnsError::ConflictingRecord { name: String::new(), description: "a CNAME" };
        let refused = || CheckOutcome { error: Some(error.clone()), ..CheckOutcome::default() };
        let cname = Some(target.parse().unwrap());
        let records = ServedRecords { fence: None, addresses: Vec::new(), ttl: None, cname };
        let alias = || CheckOutcome { served: Some(records.clone()), ..refused() };
        fixture.run(10, |n| if n == 0 { served("rome", main_address) } else { alias() });
        if role == HOLDER {
            fixture.names.set_role(role);
            fixture.run(1, |n| if n == 0 { written() } else { refused() });
        }
        assert_eq!(fixture.causes(), expected, "{role:?}, {main_address}, {target}");
    }
}

#[test]
fn short_failures_and_changing_texts_change_no_fault() {
    let mut fixture = Fixture::with_one_primary(Role::Standby);
    for _ in 0..20 {
        fixture.run(3, |_| silent());
        assert_eq!(fixture.causes(), (None, None));
        fixture.run(4, |_| served("rome", OTHER_ADDRESS));
    }
    fixture.run(10, |_| silent());
    let fault = fixture.names.status().fault;
    assert!(fault.is_some());
    for round in 0..20 {
        while fixture.run(1, |_| served("rome", OTHER_ADDRESS)).is_empty() {}
        assert_eq!(fixture.names.status().fault, fault);
        fixture.run(10, |_| unreachable(&round.to_string()));
        assert_eq!(fixture.names.status().fault, fault);
    }
}

#[test]
fn holder_is_critical_only_while_the_name_may_point_elsewhere() {
    let mut fixture = Fixture::with_one_primary(HOLDER);
    assert_eq!(fixture.run(1, |_| silent()), [CheckKind::FirstWrite(Term(7))]);
    assert_eq!(fixture.causes().0, Some(Cause::NameNotWritten));
    fixture.run(2, |_| written());
    assert_eq!(fixture.causes().0, None);
    assert_eq!(fixture.run(10, |_| silent())[0], CheckKind::ReadAndRepair(Term(7)));
    assert_eq!(fixture.causes().0, Some(Cause::PathLost));
    fixture.run(10, |_| CheckOutcome { error: silent().error, ..served("paris", OTHER_ADDRESS) });
    assert_eq!(fixture.causes().0, Some(Cause::NameNotWritten));
}

#[test]
fn fence_of_another_ticket_is_reported_until_the_write_succeeds() {
    let mut fixture = Fixture::with_one_primary(HOLDER);
    fixture.names.ticket.push_str("web");
    let (record, site) = ("_ticket.w.t".to_owned(), "paris".parse().unwrap());
    let error = DnsError::Superseded { record, term: DnsTerm(9), site };
    fixture.run(1, |_| CheckOutcome { error: Some(error.clone()), ..CheckOutcome::default() });
    let fault = fixture.names.status().fault.unwrap();
    assert!(fault.reason.contains("another ticket"));
    assert!(fault.remedy.unwrap().contains("tickets move web"));
    fixture.run(2, |_| written());
    assert_eq!(fixture.causes().0, None);
}

#[test]
fn only_a_server_failure_blocks_a_move_from_the_holder() {
    let server = "192.0.2.53:53".parse().unwrap();
    for (error, expected) in [
        (DnsError::Refused { server, code: ResponseCode::ServFail }, Some(Cause::NameNotWritten)),
        (DnsError::Route53Failure, Some(Cause::NameNotWritten)),
        (DnsError::NotPermitted { server, name: String::new(), code: ResponseCode::Refused }, None),
        (DnsError::NoResponse { server: DnsEndpoint::Server(server) }, None),
    ] {
        let mut fixture = Fixture::with_one_primary(HOLDER);
        fixture.run(1, |_| CheckOutcome { error: Some(error.clone()), ..CheckOutcome::default() });
        assert_eq!(fixture.causes().1, expected, "{error}");
        fixture.run(2, |_| written());
        assert_eq!(fixture.causes(), (None, None));
    }
}

#[test]
fn server_failure_blocks_no_move_while_the_name_points_elsewhere() {
    let server = "192.0.2.53:53".parse().unwrap();
    let error = DnsError::Refused { server, code: ResponseCode::ServFail };
    let mut fixture = Fixture::with_one_primary(Role::Standby);
    fixture.run(1, |_| served("rome", OTHER_ADDRESS));
    fixture.names.set_role(HOLDER);
    fixture.run(1, |_| CheckOutcome { error: Some(error.clone()), ..CheckOutcome::default() });
    assert_eq!(fixture.causes(), (Some(Cause::NameNotWritten), None));
}

#[test]
fn one_silent_primary_of_two_only_degrades() {
    let primaries = "server = ['192.0.2.53:53', '192.0.2.54:53']";
    let mut holder = Fixture::new(HOLDER, primaries);
    holder.run(1, |position| if position == 0 { silent() } else { written() });
    assert_eq!(holder.causes().0, Some(Cause::PathLost));
    assert_eq!(holder.names.status().in_sync.into_values().collect::<Vec<_>>(), [false, true]);
    holder.run(6, |_| silent());
    assert_eq!(holder.causes().0, Some(Cause::PathLost), "the second has failed only briefly");

    let mut standby = Fixture::new(Role::Standby, primaries);
    standby
        .run(10, |position| if position == 0 { silent() } else { served("rome", OTHER_ADDRESS) });
    assert_eq!(standby.causes(), (None, Some(Cause::PathLost)));
    standby.run(10, |_| silent());
    assert_eq!(standby.causes(), (Some(Cause::StandbyUnfit), None));
}

#[test]
fn secondary_is_named_once_it_has_stayed_stale() {
    let secondary = "192.0.2.54:53".parse().unwrap();
    let outcome =
        |is_current| CheckOutcome { secondaries: vec![(secondary, is_current)], ..written() };
    let mut fixture = Fixture::with_one_primary(HOLDER);
    fixture.run(8, |_| outcome(false));
    assert_eq!(fixture.causes().0, None);
    fixture.run(8, |_| outcome(false));
    assert!(fixture.names.status().fault.unwrap().reason.contains("192.0.2.54:53"));
    fixture.run(5, |_| outcome(true));
    assert_eq!(fixture.causes().0, None);
}

#[test]
fn fence_above_the_ledger_makes_a_standby_unfit() {
    let mut fixture = Fixture::with_one_primary(Role::Standby);
    fixture.run(1, |_| served("rome", OTHER_ADDRESS));
    assert_eq!(fixture.names.status().foreign_fence_fault(6), None, "the ledger may lag");
    fixture.run(5, |_| served("rome", OTHER_ADDRESS));
    let status = fixture.names.status();
    assert!(status.foreign_fence_fault(6).unwrap().remedy.unwrap().ends_with("_ticket.w.t"));
    assert_eq!(status.foreign_fence_fault(7), None);

    let forced = DnsTerm(Term::new(Generation(1), LogIndex(1 << 24)).0);
    let status = DnsStatus { newest_fence: Some((forced, String::new())), ..status };
    assert_eq!(status.foreign_fence_fault(1 << 24), None, "this cluster has forced a grant");
    assert!(status.foreign_fence_fault(7).is_some());
}

#[test]
fn route53_standby_reads_rarely_and_tests_a_write_more_rarely() {
    let mut fixture = Fixture::new(Role::Standby, "route53 = { hosted-zone = 'Z1' }");
    let checks = fixture.run(600, |_| served("rome", OTHER_ADDRESS));
    let writes = checks.iter().filter(|kind| **kind == CheckKind::Test { tests_write: true });
    assert_eq!((checks.len(), writes.count()), (40, 2));
}

#[test]
fn running_check_loses_its_permit_with_the_lease_or_the_ticket() {
    let Fixture { mut names, now } = Fixture::with_one_primary(HOLDER);
    names.write_deadline = now + Duration::from_secs(1);
    names.names[0].running_check = Some(1);
    assert!(names.may_write(now, 1));
    assert!(!names.may_write(names.write_deadline, 1));
    names.set_role(Role::Standby);
    assert!(!names.may_write(now, 1));
}
