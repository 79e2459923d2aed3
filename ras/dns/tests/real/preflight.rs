//! Tests that the preflight passes on healthy servers, and that its trial update changes nothing.

use tierce_dns::{
    DnsTerm, PreparedUpdate, RecordType, Severity, StorageTestOutcome, preflight, query,
    test_storage,
};

use super::servers::{NameServerProcess, ServerKind};
use crate::common::{dns_name, query_addresses, query_fence, site_address, test_deadline};

async fn snapshot_records(server: &NameServerProcess) -> Vec<String> {
    let mut records = Vec::new();
    for (owner, kind) in [
        ("demo.test.", RecordType::SOA),
        ("www.demo.test.", RecordType::A),
        ("www.demo.test.", RecordType::AAAA),
        ("_ticket.www.demo.test.", RecordType::TXT),
    ] {
        let response = query(server.addr, &dns_name(owner), kind, test_deadline()).await.unwrap();
        records.extend(response.records.iter().map(|r| r.to_string().to_lowercase()));
    }
    records
}

#[tokio::test]
async fn valid_settings_pass_all_checks_without_changing_zone() {
    for kind in ServerKind::ALL {
        let Some(server) = NameServerProcess::start(kind).await else { continue };
        for written in [false, true] {
            if written {
                server.signed_update(0, 7).apply(test_deadline()).await.unwrap();
            }
            let before = snapshot_records(&server).await;
            let findings = preflight(&server.site_settings(1), test_deadline()).await;
            assert_eq!(snapshot_records(&server).await, before, "{kind:?}");
            let checks: Vec<&str> = findings.iter().map(|finding| finding.check_name).collect();
            let expected_checks = ["reach", "key", "clock", "zone", "owner", "write", "ttl"];
            assert_eq!(checks, expected_checks, "{kind:?}: {findings:#?}");
            let problems = findings.iter().filter(|finding| finding.severity < Severity::Info);
            assert_eq!(problems.count(), 0, "{kind:?}: {findings:#?}");
            let owner = if written { "term 7 of site-0, 192.0.2.1" } else { "does not exist yet" };
            assert!(findings[4].message.contains(owner), "{kind:?}: {findings:#?}");
        }
    }
}

#[tokio::test]
async fn long_ttl_and_negative_ttl_are_reported_in_seconds() {
    let Some(server) = NameServerProcess::start(ServerKind::Bind).await else { return };
    let mut settings = server.site_settings(0);
    settings.ttl = 300;
    let findings = preflight(&settings, test_deadline()).await;
    let ttl = findings.iter().find(|finding| finding.check_name == "ttl").unwrap();
    assert_eq!((ttl.severity, ttl.message.contains("300 s")), (Severity::Warning, true), "{ttl:?}");
    settings.ttl = 0;
    let findings = preflight(&settings, test_deadline()).await;
    let negative_ttl = findings.last().unwrap();
    assert!(negative_ttl.message.contains("absence for 1 s"), "{findings:#?}");
}

#[tokio::test]
async fn storage_test_changes_only_the_nonce_and_fails_no_prepared_takeover() {
    for kind in ServerKind::ALL {
        let Some(server) = NameServerProcess::start(kind).await else { continue };
        let standby = server.site_settings(1);
        assert_eq!(test_storage(&standby, test_deadline()).await, Ok(StorageTestOutcome::NoFence));
        server.signed_update(0, 7).apply(test_deadline()).await.unwrap();
        let mut takeover = PreparedUpdate::new(standby.clone()).unwrap();
        let before = takeover.connect_and_read_fence(test_deadline()).await.unwrap().unwrap();

        assert_eq!(test_storage(&standby, test_deadline()).await, Ok(StorageTestOutcome::Stored));
        let after = query_fence(server.addr).await.unwrap();
        assert_ne!(after.nonce, before.nonce, "{kind:?}");
        assert_eq!((after.term, after.site), (before.term, before.site), "{kind:?}");
        assert_eq!(query_addresses(server.addr).await, [site_address(0)], "{kind:?}");
        takeover.write(DnsTerm(8), test_deadline()).await.unwrap();
    }
}
