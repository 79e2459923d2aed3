//! Tests zones with records that Tierce has not written: CNAMEs, wildcards and old fence records.

use tierce_dns::{
    DnsTerm, PreparedUpdate, Severity, preflight, preflight_with_term_check, query_primary,
};

use super::servers::{NameServerProcess, ServerKind, ServerOptions};
use crate::common::{query_addresses, query_fence, site_address, test_deadline};

#[tokio::test]
async fn cname_at_the_name_fails_update_and_tests() {
    // The wildcard has the same target, so no query can tell the two records apart.
    let records =
        &[["www.demo.test", "CNAME", "ns.demo.test"], ["*.demo.test", "CNAME", "ns.demo.test"]];
    for kind in ServerKind::ALL {
        let options = ServerOptions { records, ..ServerOptions::default() };
        let Some(server) = NameServerProcess::start_with(kind, options).await else { continue };
        let settings = server.site_settings(0);
        let mut update = PreparedUpdate::new(settings.clone()).unwrap();
        let served = update.read_records(test_deadline()).await.unwrap();
        assert_eq!(served.to_string(), "no fence, a CNAME to ns.demo.test.", "{kind:?}");
        assert_eq!(query_primary(&settings, test_deadline()).await, Ok(served), "{kind:?}");
        let finding = preflight(&settings, test_deadline()).await.pop().unwrap();
        assert_eq!(finding.severity, Severity::Error, "{kind:?}");
        for message in [
            finding.message,
            update.test_write(test_deadline()).await.unwrap_err().to_string(),
            update.write(DnsTerm(1), test_deadline()).await.unwrap_err().to_string(),
        ] {
            assert!(message.starts_with("www.demo.test. has a CNAME"), "{kind:?}: {message}");
        }
        assert_eq!(query_fence(server.addr).await, None, "{kind:?}");
    }
}

#[tokio::test]
async fn wildcards_hinder_neither_test_nor_update() {
    let zones: [&[_]; 3] = [
        &[["*.demo.test", "TXT", "\"v=spf1 -all\""], ["*.demo.test", "A", "198.51.100.1"]],
        &[["*.demo.test", "CNAME", "ns.demo.test"]],
        &[["*.demo.test", "CNAME", "elsewhere.example"]],
    ];
    for (kind, records) in ServerKind::ALL.into_iter().flat_map(|k| zones.map(|z| (k, z))) {
        let options = ServerOptions { records, ..ServerOptions::default() };
        let Some(server) = NameServerProcess::start_with(kind, options).await else { continue };
        let (settings, context) = (server.site_settings(0), format!("{kind:?}, {records:?}"));
        let findings = preflight(&settings, test_deadline()).await;
        assert!(findings.iter().all(|f| f.severity != Severity::Error), "{context}: {findings:#?}");
        let served = query_primary(&settings, test_deadline()).await.expect(&context);
        assert_eq!(served.fence, None, "{context}");
        let mut update = PreparedUpdate::new(settings.clone()).unwrap();
        update.write(DnsTerm(3), test_deadline()).await.expect(&context);
        assert_eq!(query_addresses(server.addr).await, [site_address(0)], "{context}");
        let served = update.read_records(test_deadline()).await.expect(&context);
        assert!(served.is_current(&settings, DnsTerm(3)), "{context}: {served:?}");
    }
}

/// The stale prerequisite has no nonce, so the server must reject a subset of the RRset.
#[tokio::test]
async fn update_that_has_read_only_a_foreign_value_loses_to_a_newer_term() {
    let records = &[["_ticket.www.demo.test", "TXT", "\"note\""]];
    for kind in ServerKind::ALL {
        let options = ServerOptions { records, ..ServerOptions::default() };
        let Some(server) = NameServerProcess::start_with(kind, options).await else { continue };
        let mut stale = PreparedUpdate::new(server.site_settings(0)).unwrap();
        assert_eq!(stale.connect_and_read_fence(test_deadline()).await, Ok(None), "{kind:?}");
        server.signed_update(1, 2).apply(test_deadline()).await.unwrap();
        let error = stale.write(DnsTerm(1), test_deadline()).await.unwrap_err();
        assert!(error.is_superseded(), "{kind:?}: {error}");
        assert_eq!(query_addresses(server.addr).await, [site_address(1)], "{kind:?}");
    }
}

#[tokio::test]
async fn fence_of_an_earlier_cluster_fails_the_test_and_is_named() {
    let Some(server) = NameServerProcess::start(ServerKind::Bind).await else { return };
    server.signed_update(0, 500).apply(test_deadline()).await.unwrap();
    for (newest_term, is_foreign) in [(499, true), (500, false)] {
        let (settings, is_newer) = (server.site_settings(1), |term| term > DnsTerm(newest_term));
        let findings = preflight_with_term_check(&settings, &is_newer, test_deadline()).await;
        let error = findings.iter().find(|finding| finding.severity == Severity::Error);
        let names_record = error.map(|error| error.remedy.ends_with("_ticket.www.demo.test."));
        assert_eq!(names_record, is_foreign.then_some(true), "{findings:#?}");
    }
    let error = server.signed_update(1, 7).apply(test_deadline()).await.unwrap_err().to_string();
    assert!(
        error.ends_with("delete only TXT \"v=NUMBER ...\" at _ticket.www.demo.test."),
        "{error}"
    );
}

/// PowerDNS is left out, because it authorizes a key for the whole zone.
#[tokio::test]
async fn test_write_detects_a_missing_permission() {
    for kind in [ServerKind::Bind, ServerKind::Knot] {
        let Some(server) = NameServerProcess::start(kind).await else { continue };
        let mut settings = server.site_settings(0);
        settings.name = crate::common::dns_name("mail.demo.test.");
        let mut update = PreparedUpdate::new(settings).unwrap();
        update.read_records(test_deadline()).await.unwrap();
        let error = update.test_write(test_deadline()).await.unwrap_err().to_string();
        assert!(error.contains("does not let this site write"), "{kind:?}: {error}");
    }
}
