//! Tests the repair of DNS names at a holder and their test at a standby, with the embedded server.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use tierce_agent::runner::{LocalTicketStatus, RunPhase, RunnerEvent};
use tierce_api::finding::Cause;
use tierce_dns::{DnsTerm, FencedUpdate, Name, Nonce, TsigKey};
use tierce_servers::dns::{EmbeddedNameServer, NameServerHandle};
use tierce_tests::wait::wait_for_async;

use crate::runner::rig::{RunnerFixture, WAIT_TIMEOUT, build_runtime};

const KEY: &str = "key site { algorithm hmac-sha256; secret \"c2VjcmV0LXNlY3JldC1zZWNy\"; };";
const OWN_ADDRESSES: [&str; 2] = ["192.0.2.10", "2001:db8::10"];
const FOREIGN_ADDRESS: &str = "198.51.100.1";

fn dns_name(text: &str) -> Name {
    Name::from_ascii(text).unwrap()
}

async fn spawn_name_server(key: Option<TsigKey>) -> NameServerHandle {
    let (any_port, zone) = ("127.0.0.1:0".parse().unwrap(), dns_name("demo.test."));
    let server = match key {
        Some(key) => EmbeddedNameServer::bind_with_tsig(any_port, &zone, &[], key).await.unwrap(),
        None => EmbeddedNameServer::bind(any_port, &zone, &[]).await.unwrap(),
    };
    let handle = server.handle();
    tokio::spawn(server.serve(std::future::pending()));
    handle
}

fn dns_table(name: &str, servers: &[SocketAddr]) -> String {
    let servers: Vec<_> = servers.iter().map(ToString::to_string).collect();
    format!(
        "[[ticket.dns]]\nserver = {servers:?}\nzone = 'demo.test'\nname = '{name}'\n\
         addresses = {OWN_ADDRESSES:?}\n"
    )
}

fn fixture_with(tables: &str) -> RunnerFixture {
    RunnerFixture::new("off", &format!("[[ticket]]\nname = 'web'\n{tables}"))
}

fn addresses_of(server: &NameServerHandle, name: &str) -> Vec<String> {
    let records = server.zone_records().into_iter().filter(|r| r.name == dns_name(name));
    records.filter_map(|record| Some(record.data.ip_addr()?.to_string())).collect()
}

/// Points www.demo.test to `FOREIGN_ADDRESS`, with a fence record of `site` and `term`.
async fn overwrite_name(server: &NameServerHandle, site: &str, term: u64) {
    let update = FencedUpdate {
        server: server.local_addr(),
        zone: dns_name("demo.test."),
        name: dns_name("www.demo.test."),
        addrs: vec![FOREIGN_ADDRESS.parse::<IpAddr>().unwrap()],
        ttl: 5,
        term: DnsTerm(term),
        site: site.parse().unwrap(),
        nonce: Nonce::random().unwrap(),
        tsig_key: None,
    };
    update.apply(tokio::time::Instant::now() + Duration::from_secs(20)).await.unwrap();
}

fn fault_cause(status: &LocalTicketStatus) -> Option<Cause> {
    status.dns.fault.as_ref().map(|fault| fault.cause)
}

#[test]
fn holder_repairs_its_name_but_never_overwrites_a_newer_term() {
    build_runtime().block_on(async {
        let server = spawn_name_server(None).await;
        let fixture = fixture_with(&dns_table("www.demo.test", &[server.local_addr()]));
        let mut site = fixture.start_runner();
        site.spawn_lease_renewal();
        site.start_web_ticket(7);
        site.wait_until_web_started(7).await;

        overwrite_name(&server, &fixture.load_config().site, 7).await;
        let is_repair = |event: &RunnerEvent| {
            matches!(event, RunnerEvent::ReconcilerReported(repairs)
                if repairs.iter().any(|repair| repair.description.contains("www.demo.test")))
        };
        site.wait_for_event("the repair", is_repair).await;
        assert_eq!(addresses_of(&server, "www.demo.test."), OWN_ADDRESSES);

        overwrite_name(&server, "elsewhere", 9).await;
        let status = site.wait_for_web_status("the fault", |s| s.dns.fault.is_some()).await;
        assert_eq!(fault_cause(&status), Some(Cause::NameNotWritten));
        assert_eq!(status.phase, RunPhase::Running);
        assert_eq!(addresses_of(&server, "www.demo.test."), [FOREIGN_ADDRESS]);
    });
}

#[test]
fn standby_tests_its_key_without_changing_the_zone() {
    build_runtime().block_on(async {
        let server = spawn_name_server(Some(TsigKey::parse(KEY).unwrap())).await;
        let (file, zone) = (tempfile::NamedTempFile::new().unwrap(), server.zone_records());
        std::fs::write(&file, KEY.replace("c2Vj", "AAAA")).unwrap();
        let table = dns_table("www.demo.test", &[server.local_addr()]);
        let fixture = fixture_with(&format!("{table}key-file = '{}'\n", file.path().display()));
        let site = fixture.start_runner();
        site.stop_web_ticket(6, tierce_ticket::holder::StopReason::Handover);

        let status = site.wait_for_web_status("the fault", |s| s.dns.fault.is_some()).await;
        assert_eq!(fault_cause(&status), Some(Cause::StandbyUnfit));
        assert!(status.dns.fault.unwrap().remedy.unwrap().contains("compare the key's secret"));
        std::fs::write(&file, KEY).unwrap();
        site.wait_for_web_status("the recovery", |s| s.dns.fault.is_none()).await;
        assert!(server.stats().updates_applied > 0);
        assert_eq!(server.zone_records(), zone);
    });
}

#[test]
fn every_primary_gets_a_reloaded_name_and_a_dead_one_only_degrades() {
    build_runtime().block_on(async {
        let servers = [spawn_name_server(None).await, spawn_name_server(None).await];
        let dead = "127.0.0.1:1".parse().unwrap();
        let primaries = [dead, servers[0].local_addr(), servers[1].local_addr()];
        let names = ["www.demo.test.", "api.demo.test."];
        let fixture = fixture_with(&dns_table(names[0], &primaries));
        let mut site = fixture.start_runner();
        site.spawn_lease_renewal();
        site.start_web_ticket(7);
        site.wait_until_web_started(7).await;
        let tables = names.map(|name| dns_table(name, &primaries)).concat();
        fixture.write_config(&format!("[[ticket]]\nname = 'web'\n{tables}"));
        let config = fixture.load_config();
        site.handle.reconfigure(config.tickets.clone(), config.timing());
        for (server, name) in servers.iter().flat_map(|server| names.map(|name| (server, name))) {
            let is_written = async || addresses_of(server, name) == OWN_ADDRESSES;
            wait_for_async(name, WAIT_TIMEOUT, is_written).await;
        }
        let status = site.wait_for_web_status("the fault", |s| s.dns.fault.is_some()).await;
        assert_eq!(fault_cause(&status), Some(Cause::PathLost));
    });
}
