//! A primary and its secondary: which one accepts updates, and which one serves them.

use std::assert_matches;
use std::net::Ipv6Addr;
use std::time::Duration;

use tierce_dns::{
    DnsError, DnsTerm, LaggingSecondary, PreparedUpdate, Severity, find_lagging_secondary,
    preflight, test_storage, verify_propagation,
};
use tokio::time::Instant;

use super::servers::{NameServerProcess, ServerKind, ServerOptions, free_socket_addr};
use crate::common::test_deadline;

#[derive(Clone, Copy)]
struct SecondaryOptions {
    sends_notify: bool,
    forwards_updates: bool,
}

const NOTIFIED: SecondaryOptions = SecondaryOptions { sends_notify: true, forwards_updates: false };
const STALE: SecondaryOptions = SecondaryOptions { sends_notify: false, ..NOTIFIED };

/// Starts two BIND servers. The secondary has a different IP address, as in production.
async fn start_primary_and_secondary(
    SecondaryOptions { sends_notify, forwards_updates }: SecondaryOptions,
) -> Option<(NameServerProcess, NameServerProcess)> {
    let secondary_addr = free_socket_addr(Ipv6Addr::LOCALHOST);
    let options = ServerOptions {
        notify_target: sends_notify.then_some(secondary_addr),
        ..ServerOptions::default()
    };
    let primary = NameServerProcess::start_with(ServerKind::Bind, options).await?;
    let options = ServerOptions {
        listen_addr: Some(secondary_addr),
        primary: Some(primary.addr),
        forwards_updates,
        ..ServerOptions::default()
    };
    let secondary = NameServerProcess::start_with(ServerKind::Bind, options).await?;
    Some((primary, secondary))
}

#[tokio::test]
async fn update_to_secondary_fails_as_not_primary() {
    let Some((_primary, secondary)) = start_primary_and_secondary(NOTIFIED).await else { return };
    let error = secondary.signed_update(0, 1).apply(test_deadline()).await.unwrap_err();
    let DnsError::NotPrimary { primary, .. } = &error else { panic!("{error}") };
    assert_eq!(primary, "ns.demo.test.");
    let findings = preflight(&secondary.site_settings(0), test_deadline()).await;
    let write = findings.iter().find(|finding| finding.check_name == "write").unwrap();
    assert_eq!(write.severity, Severity::Error, "{findings:#?}");
    assert!(write.message.contains("takes no updates"), "{write:?}");
}

#[tokio::test]
async fn forwarding_secondary_fails_its_test_and_updates_once_it_is_stale() {
    let options = SecondaryOptions { forwards_updates: true, ..STALE };
    let Some((primary, secondary)) = start_primary_and_secondary(options).await else { return };
    let mut update = PreparedUpdate::new(secondary.site_settings(1)).unwrap();
    update.test_write(test_deadline()).await.unwrap();
    primary.signed_update(0, 1).apply(test_deadline()).await.unwrap();
    let stale = DnsError::StaleSecondary { server: secondary.addr };
    assert_eq!(update.test_write(test_deadline()).await, Err(stale.clone()));
    assert_eq!(update.write(DnsTerm(2), test_deadline()).await, Err(stale));
}

#[tokio::test]
async fn forwarding_secondary_writes_after_its_zone_transfer() {
    let options = SecondaryOptions { forwards_updates: true, ..NOTIFIED };
    let Some((_primary, secondary)) = start_primary_and_secondary(options).await else { return };
    for term in 1..=3 {
        secondary.signed_update(0, term).apply(test_deadline()).await.unwrap();
    }
}

#[tokio::test]
async fn secondary_lags_after_a_storage_test_only_if_its_transfer_is_broken() {
    for options in [NOTIFIED, STALE] {
        let Some((primary, mut secondary)) = start_primary_and_secondary(options).await else {
            return;
        };
        let mut settings = primary.site_settings(0);
        settings.verify_servers = vec![secondary.addr];
        primary.signed_update(0, 1).apply(test_deadline()).await.unwrap();
        secondary.transfer_zone_anew().await;
        test_storage(&settings, test_deadline()).await.unwrap();
        let deadline = if options.sends_notify { test_deadline() } else { Instant::now() };
        let expected = (!options.sends_notify).then_some(LaggingSecondary(secondary.addr));
        assert_eq!(find_lagging_secondary(&settings, deadline).await, expected);
    }
}

#[tokio::test]
async fn verification_waits_until_all_servers_have_update() {
    let Some((primary, secondary)) = start_primary_and_secondary(NOTIFIED).await else { return };
    let mut settings = primary.site_settings(0);
    settings.verify_servers = vec![primary.addr, secondary.addr];
    let mut prepared = PreparedUpdate::new(settings.clone()).unwrap();
    for term in 1..=3 {
        prepared.write(DnsTerm(term), test_deadline()).await.unwrap();
        let observations = verify_propagation(&settings, DnsTerm(term), test_deadline()).await;
        println!("term {term}: {observations:?}");
        assert_eq!(
            observations.iter().map(|s| s.server).collect::<Vec<_>>(),
            settings.verify_servers
        );
        assert!(
            observations.iter().all(|observation| observation.outcome.is_ok()),
            "{observations:?}"
        );
    }
    // Verification does not wait for a superseded term.
    let observations = verify_propagation(&settings, DnsTerm(1), test_deadline()).await;
    assert_matches!(observations[0].outcome, Err(DnsError::Superseded { .. }), "{observations:?}");
}

#[tokio::test]
async fn secondary_without_notify_is_reported_as_behind() {
    let Some((primary, secondary)) = start_primary_and_secondary(STALE).await else { return };
    let mut settings = primary.site_settings(0);
    settings.verify_servers = vec![secondary.addr];
    PreparedUpdate::new(settings.clone())
        .unwrap()
        .write(DnsTerm(1), test_deadline())
        .await
        .unwrap();
    let observations =
        verify_propagation(&settings, DnsTerm(1), Instant::now() + Duration::from_millis(300))
            .await;
    let server = secondary.addr;
    let serves = "no fence, no address".to_owned();
    assert_eq!(
        observations[0].outcome,
        Err(DnsError::ServerLagging { server, served_records: serves })
    );
    let findings = preflight(&settings, test_deadline()).await;
    let last = findings.last().unwrap();
    assert_eq!((last.check_name, last.severity), ("authority", Severity::Warning), "{findings:#?}");
    assert!(last.remedy.contains("notifies it"), "{last:?}");
}
