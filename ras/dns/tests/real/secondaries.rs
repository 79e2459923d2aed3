//! A primary and its secondary: which one accepts updates, and which one serves them.

use std::net::Ipv6Addr;
use std::time::Duration;

use tierce_dns::{DnsError, DnsTerm, Prepared, Severity, preflight, verify};
use tokio::time::Instant;

use super::servers::{Kind, NameServer, Role, free_port};
use crate::common::soon;

/// BIND twice; the secondary has an address of its own, as it would in the field.
async fn pair(notified: bool) -> Option<(NameServer, NameServer)> {
    let at = free_port(Ipv6Addr::LOCALHOST);
    let role = Role { notify: notified.then_some(at), ..Role::default() };
    let primary = NameServer::start_as(Kind::Bind, role).await?;
    let role = Role { at: Some(at), primary: Some(primary.addr), ..Role::default() };
    let secondary = NameServer::start_as(Kind::Bind, role).await?;
    Some((primary, secondary))
}

#[tokio::test]
async fn a_secondary_is_not_taken_for_the_primary() {
    let Some((_primary, secondary)) = pair(true).await else { return };
    let error = secondary.claim(0, 1).apply(soon()).await.unwrap_err();
    let DnsError::NotPrimary { primary, .. } = &error else { panic!("{error}") };
    assert_eq!(primary, "ns.demo.test.");
    let found = preflight(&secondary.settings(0), soon()).await;
    let write = found.iter().find(|finding| finding.check == "write").unwrap();
    assert_eq!(write.severity, Severity::Error, "{found:#?}");
    assert!(write.what.contains("takes no updates"), "{write:?}");
}

#[tokio::test]
async fn every_authority_is_asked_until_it_serves_what_was_written() {
    let Some((primary, secondary)) = pair(true).await else { return };
    let mut settings = primary.settings(0);
    settings.verify = vec![primary.addr, secondary.addr];
    let mut prepared = Prepared::new(settings.clone()).unwrap();
    for term in 1..=3 {
        prepared.write(DnsTerm(term), soon()).await.unwrap();
        let seen = verify(&settings, DnsTerm(term), soon()).await;
        println!("term {term}: {seen:?}");
        assert_eq!(seen.iter().map(|s| s.server).collect::<Vec<_>>(), settings.verify);
        assert!(seen.iter().all(|sight| sight.outcome.is_ok()), "{seen:?}");
    }
    // A term that another has overtaken is not waited for.
    let seen = verify(&settings, DnsTerm(1), soon()).await;
    assert!(matches!(seen[0].outcome, Err(DnsError::Superseded { .. })), "{seen:?}");
}

#[tokio::test]
async fn an_authority_that_hears_of_nothing_is_named_with_what_it_serves() {
    let Some((primary, secondary)) = pair(false).await else { return };
    let mut settings = primary.settings(0);
    settings.verify = vec![secondary.addr];
    Prepared::new(settings.clone()).unwrap().write(DnsTerm(1), soon()).await.unwrap();
    let seen = verify(&settings, DnsTerm(1), Instant::now() + Duration::from_millis(300)).await;
    let server = secondary.addr;
    let serves = "no fence, no address".to_owned();
    assert_eq!(seen[0].outcome, Err(DnsError::Behind { server, serves }));
    let found = preflight(&settings, soon()).await;
    let last = found.last().unwrap();
    assert_eq!((last.check, last.severity), ("authority", Severity::Warning), "{found:#?}");
    assert!(last.next.contains("notifies it"), "{last:?}");
}
