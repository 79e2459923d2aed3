//! Tests that dampened node attributes reach the plans late, and for all nodes together.

use tierce_coordinator::Input;
use tierce_scheduler::history::StatusChange;

use super::sim::{SimSite, cib_xml};

const DELAY_MS: u64 = 5_000;

/// `r1` may run only where `pingd` is not 0. Also returns the machine on which it runs.
fn site_with_ping_rule() -> (SimSite, usize) {
    let rule = r#"<constraints><rsc_location id="l" rsc="r1"><rule id="r" score="-INFINITY">
        <expression id="e" attribute="pingd" operation="eq" value="0"/></rule></rsc_location>
        </constraints>"#;
    let mut site = SimSite::with_cib(3, &cib_xml(3, 1).replace("<constraints/>", rule));
    site.run_until_settled(20_000);
    let host = site.resource_host("r1").unwrap();
    (site, host)
}

fn lose_gateway(site: &mut SimSite, machine: usize) {
    let change = StatusChange::DampenedAttribute {
        node: format!("n{}", machine + 1),
        name: "pingd".to_owned(),
        value: Some("0".to_owned()),
        delay_ms: DELAY_MS,
    };
    site.send_node_input(machine, Input::UpdateStatus { request_id: 1, changes: vec![change] });
}

#[test]
fn outage_shorter_than_the_delay_moves_nothing() {
    let (mut site, host) = site_with_ping_rule();
    lose_gateway(&mut site, host);
    site.run_for(DELAY_MS - 500);
    site.set_node_attribute(host, "pingd", "1");
    site.run_for(2 * DELAY_MS);
    assert_eq!(site.resource_host("r1"), Some(host), "{:#?}", site.log);
    assert!(!site.cib_text(0).contains("dampened"), "{}", site.cib_text(0));
}

#[test]
fn values_of_all_nodes_are_written_when_the_first_delay_ends() {
    let (mut site, host) = site_with_ping_rule();
    for offset in 0..3 {
        lose_gateway(&mut site, (host + offset) % 3);
        site.run_for(1_500);
    }
    assert_eq!(site.resource_host("r1"), Some(host), "{:#?}", site.log);
    site.run_for(1_500);
    assert_eq!(site.cib_text(0).matches(r#"name="pingd" value="0""#).count(), 3);
    assert_eq!(site.resource_host("r1"), None, "{:#?}", site.log);
}

#[test]
fn new_coordinator_keeps_the_deadline_and_drops_the_values_of_a_fenced_node() {
    let (mut site, _) = site_with_ping_rule();
    let coordinator = site.coordinator().unwrap();
    let survivor = (coordinator + 1) % 3;
    lose_gateway(&mut site, coordinator);
    lose_gateway(&mut site, survivor);
    site.run_for(1_000);
    site.power_off(coordinator);
    site.run_for(DELAY_MS - 500);
    assert_eq!(site.cib_text(survivor).matches(r#"name="pingd" value="0""#).count(), 1);
}
