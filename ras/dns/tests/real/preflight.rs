//! The preflight on healthy servers. It tries a real update, and changes nothing.

use tierce_dns::{RecordType, Severity, preflight, query};

use super::servers::{Kind, NameServer};
use crate::common::{name, soon};

async fn everything(server: &NameServer) -> Vec<String> {
    let mut all = Vec::new();
    for (owner, kind) in [
        ("demo.test.", RecordType::SOA),
        ("www.demo.test.", RecordType::A),
        ("www.demo.test.", RecordType::AAAA),
        ("_ticket.www.demo.test.", RecordType::TXT),
    ] {
        let answer = query(server.addr, &name(owner), kind, soon()).await.unwrap();
        all.extend(answer.records.iter().map(|r| r.to_string().to_lowercase()));
    }
    all
}

#[tokio::test]
async fn a_good_way_passes_every_check_and_nothing_is_changed() {
    for kind in Kind::ALL {
        let Some(server) = NameServer::start(kind).await else { continue };
        for written in [false, true] {
            if written {
                server.claim(0, 7).apply(soon()).await.unwrap();
            }
            let before = everything(&server).await;
            let found = preflight(&server.settings(1), soon()).await;
            assert_eq!(everything(&server).await, before, "{kind:?}");
            let checks: Vec<&str> = found.iter().map(|finding| finding.check).collect();
            let all = ["reach", "key", "clock", "zone", "owner", "write", "ttl"];
            assert_eq!(checks, all, "{kind:?}: {found:#?}");
            let bad = found.iter().filter(|finding| finding.severity < Severity::Info);
            assert_eq!(bad.count(), 0, "{kind:?}: {found:#?}");
            let owner = if written { "term 7 of site-0, 192.0.2.1" } else { "does not exist yet" };
            assert!(found[4].what.contains(owner), "{kind:?}: {found:#?}");
        }
    }
}

#[tokio::test]
async fn a_long_ttl_and_a_remembered_absence_are_told_with_their_seconds() {
    let Some(server) = NameServer::start(Kind::Bind).await else { return };
    let mut settings = server.settings(0);
    settings.ttl = 300;
    let found = preflight(&settings, soon()).await;
    let ttl = found.iter().find(|finding| finding.check == "ttl").unwrap();
    assert_eq!((ttl.severity, ttl.what.contains("300 s")), (Severity::Warning, true), "{ttl:?}");
    settings.ttl = 0;
    let found = preflight(&settings, soon()).await;
    let absence = found.last().unwrap();
    assert!(absence.what.contains("remembered for 1 s"), "{found:#?}");
}
