//! The three servers use different codes for the same fault. Each fault must still give the same
//! error, with a next step.

use std::net::SocketAddr;
use std::time::Duration;

use tierce_dns::error::TsigFault;
use tierce_dns::{DnsError, DnsTerm, Key, Prepared};
use tokio::time::Instant;

use super::servers::{Kind, NameServer, Role, SECRET, free_port, settings};
use crate::common::{address_of, addresses_at, claim, name, signed, site_name, soon};

async fn refusal(server: SocketAddr, key: Option<&Key>) -> DnsError {
    let update = claim(server, 0, 1);
    let update = key.map_or(update.clone(), |key| signed(update, key));
    update.apply(soon()).await.unwrap_err()
}

#[tokio::test]
async fn each_server_tells_a_wrong_key_from_one_that_may_not_write() {
    for kind in Kind::ALL {
        let Some(server) = NameServer::start(kind).await else { continue };
        let server = server.addr;
        // PowerDNS refuses both with the same words.
        let faults = match kind {
            Kind::PowerDns => [TsigFault::Unsaid; 2],
            Kind::Bind | Kind::Knot => [TsigFault::WrongSecret, TsigFault::UnknownKey],
        };
        for (key, fault) in ["site.", "nobody."].into_iter().zip(faults) {
            let error = refusal(server, Some(&Key::new(key, &[9; 32]).unwrap())).await;
            assert_eq!(error, DnsError::Signature { server, fault }, "{kind:?}, {key}");
        }
        let known = Key::from_base64("other.", SECRET).unwrap();
        for key in [None, Some(&known)] {
            if kind == Kind::Knot && key.is_some() {
                // A key that no acl of the zone has is unknown to Knot, even for questions.
                let fault = TsigFault::UnknownKey;
                assert_eq!(refusal(server, key).await, DnsError::Signature { server, fault });
                continue;
            }
            let error = refusal(server, key).await;
            assert!(matches!(error, DnsError::NotPermitted { .. }), "{kind:?}, {key:?}: {error}");
            assert!(error.to_string().contains("allow its key"), "{error}");
        }
    }
}

#[tokio::test]
async fn each_server_tells_a_missing_zone_from_a_name_that_is_not_allowed() {
    for kind in Kind::ALL {
        let Some(server) = NameServer::start(kind).await else { continue };
        let mut update = server.claim(0, 1);
        update.zone = name("other.test.");
        update.name = name("www.other.test.");
        let error = update.apply(soon()).await.unwrap_err();
        assert!(matches!(error, DnsError::ZoneMissing { .. }), "{kind:?}: {error}");

        // Of a zone that is not there within one that is.
        let mut update = server.claim(0, 1);
        update.zone = name("sub.demo.test.");
        update.name = name("www.sub.demo.test.");
        let error = update.apply(soon()).await.unwrap_err();
        assert!(matches!(error, DnsError::ZoneMissing { .. }), "{kind:?}: {error}");

        let mut update = server.claim(0, 1);
        update.name = name("mail.demo.test.");
        let outcome = update.apply(soon()).await;
        match kind {
            // Its keys are good for a whole zone.
            Kind::PowerDns => assert!(outcome.is_ok(), "{outcome:?}"),
            Kind::Bind | Kind::Knot => {
                let error = outcome.unwrap_err();
                assert!(matches!(error, DnsError::NotPermitted { .. }), "{kind:?}: {error}");
            }
        }
    }
}

#[tokio::test]
async fn each_server_takes_signed_updates_and_the_newer_term_stays() {
    for kind in Kind::ALL {
        let Some(server) = NameServer::start(kind).await else { continue };
        server.claim(0, 1).apply(soon()).await.unwrap();
        server.claim(1, 2).apply(soon()).await.unwrap();
        let late = server.claim(0, 1).apply(soon()).await;
        assert_eq!(late, Err(DnsError::Superseded { term: DnsTerm(2), site: site_name(1) }));
        assert_eq!(addresses_at(server.addr).await, [address_of(1)], "{kind:?}");
    }
}

#[tokio::test]
async fn a_clock_that_is_an_hour_off_is_named() {
    let role = Role { clock: Some(-3_600), ..Role::default() };
    let Some(server) = NameServer::start_as(Kind::Knot, role).await else { return };
    let error = server.claim(0, 1).apply(soon()).await.unwrap_err();
    let fault = TsigFault::ClockOutOfFudge;
    assert_eq!(error, DnsError::Signature { server: server.addr, fault });
    assert!(error.to_string().contains("set both clocks"), "{error}");
    let found = tierce_dns::preflight(&server.settings(0), soon()).await;
    let said = found.last().unwrap();
    assert_eq!(said.check, "clock");
    // The server tells its time in the refusal, so the difference is known: 3,600 s or one less.
    assert!(said.what.contains(" s behind this one") && said.what.contains(" 3"), "{said:?}");
}

#[tokio::test]
async fn an_authority_that_is_down_and_one_that_hangs_are_told_apart() {
    let down = refusal(free_port([127, 0, 0, 1]), None).await;
    assert!(matches!(down, DnsError::Unreachable { .. }), "{down}");
    assert!(down.to_string().contains("Connection refused"), "{down}");

    let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let server = silent.local_addr().unwrap();
    let mut prepared = Prepared::new(settings(claim(server, 0, 1))).unwrap();
    let begun = Instant::now();
    let outcome = prepared.connect(begun + Duration::from_millis(300)).await;
    assert_eq!(outcome, Err(DnsError::NoAnswer { server: server.into() }));
    assert!(begun.elapsed() < Duration::from_secs(5));
}
