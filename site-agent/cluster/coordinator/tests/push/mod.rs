//! Tests the checks that compare a pushed configuration with the running site.

use std::time::Duration;

use tierce_cib::xml::Document;
use tierce_coordinator::{Consequence, Input, NodeList, predict_consequences};

use super::sim::{SimSite, cib_xml, patch_editing_config, wall_time_after_start};

const STANDBY_XML: &str = r#"<instance_attributes id="i">
<nvpair id="iv" name="standby" value="on"/></instance_attributes>"#;

/// In the returned site, all three resources run. `r1` and `r2` depend on the ticket `t`, and `r3`
/// needs no ticket.
fn site_with_granted_ticket() -> SimSite {
    let constraints =
        |n| format!(r#"<rsc_ticket id="c{n}" rsc="r{n}" ticket="t" loss-policy="stop"/>"#);
    let constraints = format!("<constraints>{}{}</constraints>", constraints(1), constraints(2));
    let mut site = SimSite::with_cib(3, &cib_xml(3, 3).replace("<constraints/>", &constraints));
    site.run_until_settled(20_000);
    site.set_ticket_granted("t", true);
    site.run_until_settled(20_000);
    assert!((1..=3).all(|n| site.resource_host(&format!("r{n}")).is_some()), "{:#?}", site.log);
    site
}

fn parse_cib(text: &str) -> Document {
    Document::parse(text.to_owned()).unwrap()
}

/// Drops the status section of the CIB `text`, as in an administrator's file, and applies `edit`.
fn edited_config(text: &str, edit: impl FnOnce(String) -> String) -> Document {
    parse_cib(&(edit(text.split_once("<status").unwrap().0.to_owned()) + "</cib>"))
}

#[test]
fn each_config_mistake_has_its_predicted_consequence() {
    let site = site_with_granted_ticket();
    let text = site.cib_text(0);
    let node_list: NodeList = (1..=3).map(|n| (n, format!("n{n}"))).collect();
    let resource =
        |n| format!(r#"<primitive id="r{n}" class="ocf" provider="pacemaker" type="Dummy"/>"#);
    let ticket = |n| format!(r#"<rsc_ticket id="c{n}" rsc="r{n}" ticket="t" loss-policy="stop"/>"#);
    let option = |name: &str, value: &str| {
        (
            r#"<nvpair id="o1" "#.to_owned(),
            format!(r#"<nvpair id="o2" name="{name}" value="{value}"/><nvpair id="o1" "#),
        )
    };
    let remove = |what: String| (what, String::new());
    let s = str::to_owned;
    // Each case is: (text replacement, expected message, whether the push is refused).
    let cases = [
        ((s("<zzz"), String::new()), "", false),
        ((s(r#"uname="n"#), s(r#"uname="x"#)), "this site has no node x1, no x2, no x3;", true),
        ((s(r#"uname="n2""#), s(r#"uname="n22""#)), "this site has no node n22; its", true),
        (remove(s(r#"<node id="2" uname="n2"/>"#)), "the file does not have n2", false),
        (
            (
                s(r#"id="1" uname="n1"/><node id="2" uname="n2""#),
                s(r#"id="2" uname="n1"/><node id="1" uname="n2""#),
            ),
            "n1, n2: their ids belong to other nodes",
            true,
        ),
        ((s(r#" epoch=""#), s(r#" epoch="-"#)), "does not say from which version", true),
        (remove(ticket(2)), "r2 would run without the ticket t", true),
        (
            (ticket(2), ticket(2).replace("\"t\"", "\"tt\"")),
            "r2 would run with the ticket tt instead of t",
            true,
        ),
        (
            (s(r#"loss-policy="stop""#), s(r#"loss-policy="freeze""#)),
            "r1, r2 would run without",
            true,
        ),
        ((resource(2), resource(4)), "r4 would run without the ticket t", true),
        ((resource(2), resource(4).replace("Dummy", "ping")), "r2 would stop", false),
        (remove(resource(3)), "r3 would stop", false),
        (
            remove(resource(2) + &resource(3)),
            "r2, r3 would stop, because the file does not have",
            true,
        ),
        (option("stop-all-resources", "true"), "would stop, although the change does not", true),
        (option("symmetric-cluster", "false"), "would stop, although the change does not", true),
        (option("maintenance-mode", "true"), "start, stop and recover nothing", false),
        (option("no-quorum-policy", "ignore"), "each half would run everything", true),
        (option("fencing-enabled", "false"), "would not be switched off before", true),
        (
            (s(r#"uname="n1"/>"#), s(&format!(r#"uname="n1">{STANDBY_XML}</node>"#))),
            "would be restarted or moved",
            false,
        ),
    ];
    for ((from, to), expected, is_refused) in cases {
        let new = edited_config(&text, |text| {
            let text = text.replace(&from, &to);
            // Remove the ticket constraints of deleted resources, so that no reference dangles.
            let is_deleted = |n: &i32| !text.contains(&format!(r#"id="r{n}""#));
            (1..=3).filter(is_deleted).fold(text.clone(), |text, n| text.replace(&ticket(n), ""))
        });
        let consequences = predict_consequences(
            &parse_cib(&text),
            &new,
            &node_list,
            wall_time_after_start(Duration::from_mins(1)),
        );
        let (ticketless, consequences): (Vec<_>, Vec<_>) =
            consequences.into_iter().partition(|f| matches!(f, Consequence::NoTicket { .. }));
        let messages: Vec<String> = consequences.iter().map(ToString::to_string).collect();
        let messages = messages.join("\n");
        assert!(
            messages.contains(expected) && messages.is_empty() == expected.is_empty(),
            "{from} → {to}: {messages}"
        );
        assert_eq!(
            consequences.iter().any(Consequence::blocks_unforced_push),
            is_refused,
            "{from} → {to}: {messages}"
        );
        let keeps_r3 = !to.is_empty() || !from.contains("r3");
        assert_eq!(
            ticketless.iter().any(|f| f.to_string().contains("holds r3")),
            keeps_r3,
            "{ticketless:?}"
        );
    }
}

#[test]
fn outdated_config_is_refused_unless_forced() {
    let mut site = site_with_granted_ticket();
    let old = edited_config(&site.cib_text(0), |text| text);
    let standby = |text: String| {
        text.replace(r#"uname="n3"/>"#, &format!(r#"uname="n3">{STANDBY_XML}</node>"#))
    };
    site.send_node_input(
        1,
        Input::Patch { request_id: 1, patchset: patch_editing_config(&site.cib_text(1), standby) },
    );
    site.run_until_settled(20_000);
    let push =
        |number, force| Input::Push { request_id: number, cib: Box::new(old.clone()), force };
    site.send_node_input(2, push(2, false));
    site.run_until_settled(20_000);
    let error = site.responses_by_request_id[&2].clone().unwrap_err().to_string();
    assert!(
        error.contains("the file was made from version 0.") && error.contains("--force"),
        "{error}"
    );
    assert!(site.cib_text(0).contains("standby"));
    site.send_node_input(2, push(3, true));
    site.run_until_settled(20_000);
    assert_eq!(site.responses_by_request_id[&3], Ok(()));
    assert!(!site.cib_text(0).contains("standby"));
}

#[test]
fn push_succeeds_during_continuous_status_updates() {
    let mut site = site_with_granted_ticket();
    let new = edited_config(&site.cib_text(0), |text| {
        text.replace(
            r#"<nvpair id="o1""#,
            r#"<nvpair id="o2" name="no-quorum-policy" value="stop"/><nvpair id="o1""#,
        )
    });
    for load in 0..40 {
        site.set_node_attribute(load % 3, "load", &load.to_string());
        if load == 10 {
            site.send_node_input(
                1,
                Input::Push { request_id: 5, cib: Box::new(new.clone()), force: false },
            );
        }
        site.run_for(1);
    }
    site.run_until_settled(20_000);
    assert_eq!(site.responses_by_request_id.get(&5), Some(&Ok(())), "{:#?}", site.log);
    assert!(site.cib_text(2).contains("no-quorum-policy"));
}

#[test]
fn patch_that_drops_ticket_constraint_or_renames_nodes_is_refused() {
    let mut site = site_with_granted_ticket();
    let remove = |text: String| {
        text.replace(r#"<rsc_ticket id="c1" rsc="r1" ticket="t" loss-policy="stop"/>"#, "")
    };
    site.send_node_input(
        0,
        Input::Patch { request_id: 1, patchset: patch_editing_config(&site.cib_text(0), remove) },
    );
    let rename_nodes = |text: String| text.replace(r#"uname="n"#, r#"uname="x"#);
    site.send_node_input(
        0,
        Input::Patch {
            request_id: 2,
            patchset: patch_editing_config(&site.cib_text(0), rename_nodes),
        },
    );
    site.run_until_settled(20_000);
    assert!(
        site.responses_by_request_id[&1]
            .clone()
            .unwrap_err()
            .to_string()
            .contains("r1 would run without the ticket t")
    );
    assert!(
        site.responses_by_request_id[&2]
            .clone()
            .unwrap_err()
            .to_string()
            .contains("this site has no node x1")
    );
}

#[test]
fn invalid_duration_is_refused_only_when_newly_introduced() {
    let mut site = site_with_granted_ticket();
    let add_monitor = |text: String| {
        let start = r#"<primitive id="r3" class="ocf" provider="pacemaker" type="Dummy""#;
        let op = r#"<op id="slow" name="monitor" interval="10s" timeout="soon"/>"#;
        let primitive = format!("{start}><operations>{op}</operations></primitive>");
        text.replace(&format!("{start}/>"), &primitive)
    };
    let new = Box::new(edited_config(&site.cib_text(0), add_monitor));
    site.send_node_input(0, Input::Push { request_id: 1, cib: new.clone(), force: false });
    site.send_node_input(
        0,
        Input::Patch {
            request_id: 2,
            patchset: patch_editing_config(&site.cib_text(0), add_monitor),
        },
    );
    site.run_until_settled(20_000);
    for number in [1, 2] {
        let error = site.responses_by_request_id[&number].clone().unwrap_err().to_string();
        assert!(
            error.contains(r#"<op id="slow">: timeout="soon" is not a valid duration"#),
            "{error}"
        );
    }
    assert!(!site.cib_text(0).contains("soon"));

    site.send_node_input(0, Input::Push { request_id: 3, cib: new, force: true });
    site.run_until_settled(20_000);
    assert_eq!(site.responses_by_request_id[&3], Ok(()));
    for (number, from, to, is_accepted) in
        [(4, "10s", "11s", true), (5, "soon", "-5s", false), (6, "soon", "PT1M", true)]
    {
        let new = Box::new(edited_config(&site.cib_text(0), |text| text.replace(from, to)));
        site.send_node_input(0, Input::Push { request_id: number, cib: new, force: false });
        site.run_until_settled(20_000);
        assert_eq!(site.responses_by_request_id[&number].is_ok(), is_accepted, "{to}");
    }
}

/// Pushes an edit of the site's configuration, and returns the refusal, if any.
fn push_edit(
    site: &mut SimSite,
    force: bool,
    edit: impl FnOnce(String) -> String,
) -> Option<String> {
    let cib = Box::new(edited_config(&site.cib_text(0), edit));
    site.send_node_input(0, Input::Push { request_id: 9, cib, force });
    site.run_until_settled(20_000);
    site.responses_by_request_id.remove(&9).unwrap().err().map(|error| error.to_string())
}

fn add_option(text: &str, name: &str, value: &str) -> String {
    let pair = format!(r#"<nvpair id="{name}" name="{name}" value="{value}"/><nvpair id="o1" "#);
    text.replace(r#"<nvpair id="o1" "#, &pair)
}

#[test]
fn remote_node_is_refused_as_push_forced_push_and_patch() {
    let mut site = site_with_granted_ticket();
    let add_remote = |text: String| {
        let remote = r#"<primitive id="far" class="ocf" provider="pacemaker" type="remote"/>"#;
        text.replace("</resources>", &format!("{remote}</resources>"))
    };
    let patchset = patch_editing_config(&site.cib_text(0), add_remote);
    site.send_node_input(0, Input::Patch { request_id: 1, patchset });
    let errors = [false, true].map(|force| push_edit(&mut site, force, add_remote).unwrap());
    let patch_error = site.responses_by_request_id[&1].clone().unwrap_err().to_string();
    for error in errors.into_iter().chain([patch_error]) {
        assert!(error.contains("ocf:pacemaker:remote") && error.contains("beside it"), "{error}");
    }
    assert!(!site.cib_text(0).contains("far"));
}

#[test]
fn site_that_has_a_refused_option_runs_and_accepts_other_changes_and_the_repair() {
    let mut site = SimSite::with_cib(3, &add_option(&cib_xml(3, 1), "enable-acl", "true"));
    site.run_until_settled(20_000);
    assert_eq!(push_edit(&mut site, false, |text| add_option(&text, "dc-deadtime", "5s")), None);
    let repair = |text: String| text.replace(r#"acl" value="true""#, r#"acl" value="false""#);
    assert_eq!(push_edit(&mut site, false, repair), None);
    assert!(site.resource_host("r1").is_some() && !site.cib_text(0).contains(r#"acl" value="t"#));
}

fn disable_r1(text: &str) -> String {
    let start = r#"<primitive id="r1" class="ocf" provider="pacemaker" type="Dummy""#;
    let pair = r#"<nvpair id="role" name="target-role" value="Stopped"/>"#;
    let disabled =
        format!(r#"{start}><meta_attributes id="m">{pair}</meta_attributes></primitive>"#);
    text.replace(&format!("{start}/>"), &disabled)
}

/// All three resources run. `r2` is ordered after `r1`, and `r3` is colocated with `r2`.
fn site_with_dependent_resources() -> SimSite {
    let constraints = r#"<constraints><rsc_order id="after" first="r1" then="r2"/>
        <rsc_colocation id="with" rsc="r3" with-rsc="r2" score="INFINITY"/></constraints>"#;
    let mut site = SimSite::with_cib(3, &cib_xml(3, 3).replace("<constraints/>", constraints));
    site.run_until_settled(20_000);
    assert!(site.resource_host("r3").is_some());
    site
}

#[test]
fn disabling_a_resource_may_stop_its_dependents_without_force() {
    let mut site = site_with_dependent_resources();
    assert_eq!(push_edit(&mut site, false, |text| disable_r1(&text)), None);
    assert_eq!(site.resource_host("r2"), None);
}

fn nvpair_set(tag: &str, owner: &str, name: &str, value: &str) -> String {
    let id = format!("{owner}-{name}");
    format!(r#"<{tag} id="{id}"><nvpair id="{id}-v" name="{name}" value="{value}"/></{tag}>"#)
}

/// Inserts `content` as the first child of the element whose start tag ends with `tag_end`.
fn insert_child(text: &str, tag: &str, tag_end: &str, content: &str) -> String {
    let text = text.replace(&format!("{tag_end}/>"), &format!("{tag_end}></{tag}>"));
    text.replace(&format!("{tag_end}>"), &format!("{tag_end}>{content}"))
}

fn insert_into_resource(text: &str, n: usize, content: &str) -> String {
    let tag_end = format!(r#"id="r{n}" class="ocf" provider="pacemaker" type="Dummy""#);
    insert_child(text, "primitive", &tag_end, content)
}

fn add_constraint(text: &str, constraint: &str) -> String {
    insert_child(text, "constraints", "<constraints", constraint)
}

/// Each node has room for one resource, and `r1` has priority. Resource N prefers node N, and may
/// not run on a node with a lower number.
fn site_without_spare_capacity(constraints: &str) -> SimSite {
    let mut text = add_option(&cib_xml(3, 3), "placement-strategy", "utilization");
    for n in 1..=3 {
        let cpu = |owner: &str| nvpair_set("utilization", &format!("{owner}{n}"), "cpu", "1");
        let home = format!(r#"<rsc_location id="home{n}" rsc="r{n}" node="n{n}" score="5"/>"#);
        text = insert_child(&text, "node", &format!(r#"uname="n{n}""#), &cpu("n"));
        text = add_constraint(&insert_into_resource(&text, n, &cpu("r")), &home);
        for lower in 1..n {
            let place = format!(r#"id="not{n}{lower}" rsc="r{n}" node="n{lower}""#);
            text = add_constraint(&text, &format!(r#"<rsc_location {place} score="-INFINITY"/>"#));
        }
    }
    let text = insert_into_resource(&text, 1, &nvpair_set("meta_attributes", "r", "priority", "9"));
    let mut site = SimSite::with_cib(3, &add_constraint(&text, constraints));
    site.run_until_settled(20_000);
    assert!((1..=3).all(|n| site.resource_host(&format!("r{n}")).is_some()), "{:#?}", site.log);
    site
}

#[test]
fn change_that_crowds_out_an_unrelated_service_is_refused() {
    let ban = r#"<rsc_location id="ban" rsc="r1" node="n1" score="-INFINITY"/>"#;
    let moves = [2, 3]
        .map(|n| format!(r#"<rsc_location id="move" rsc="r1" node="n{n}" score="INFINITY"/>"#));
    // An ordering that stops nothing does not relate the services either.
    for constraints in ["", r#"<rsc_order id="after" first="r1" then="r3" kind="Optional"/>"#] {
        let mut site = site_without_spare_capacity(constraints);
        let mut errors = Vec::new();
        for constraint in [ban, &moves[0], &moves[1]] {
            errors.push(push_edit(&mut site, false, |text| add_constraint(&text, constraint)));
        }
        errors.push(push_edit(&mut site, false, |text| {
            insert_child(&text, "node", r#"uname="n1""#, STANDBY_XML)
        }));
        for error in errors {
            let error = error.expect("the push is refused");
            assert!(error.contains("would stop, although") && !error.contains("r1"), "{error}");
        }
        assert!((1..=3).all(|n| site.resource_host(&format!("r{n}")).is_some()));
    }
}

#[test]
fn edit_excuses_neither_a_prerequisite_nor_a_namesake_nor_a_dependent_that_it_leaves_alone() {
    let mut site = site_with_dependent_resources();
    let error = push_edit(&mut site, false, |text| {
        let text = insert_into_resource(&text, 2, &nvpair_set("meta_attributes", "r", "my", "r1"));
        add_option(&text, "stop-all-resources", "true")
    });
    assert!(error.as_ref().is_some_and(|e| e.contains("r1 would stop, although")), "{error:?}");

    let mut site = site_without_spare_capacity(r#"<rsc_order id="after" first="r1" then="r3"/>"#);
    let error = push_edit(&mut site, false, |text| {
        let text = insert_into_resource(&text, 1, &nvpair_set("meta_attributes", "r", "my", "1"));
        let text =
            insert_into_resource(&text, 2, &nvpair_set("meta_attributes", "s", "priority", "5"));
        add_constraint(&text, r#"<rsc_location id="move" rsc="r2" node="n2" score="-INFINITY"/>"#)
    });
    assert!(error.as_ref().is_some_and(|e| e.contains("r3 would stop, although")), "{error:?}");
}

#[test]
fn ban_may_stop_the_resource_and_its_dependents_without_force() {
    let mut site = site_with_dependent_resources();
    let ban = r##"<rsc_location id="ban" rsc="r1"><rule id="ban-r" score="-INFINITY">
        <expression id="ban-e" attribute="#uname" operation="defined"/></rule></rsc_location>"##;
    assert_eq!(push_edit(&mut site, false, |text| add_constraint(&text, ban)), None);
    assert_eq!(site.resource_host("r2"), None);
}

#[test]
fn stopping_a_fence_device_is_refused_if_a_node_needs_it() {
    let spare = r#"<primitive id="spare" class="stonith" type="fence_dummy"/></resources>"#;
    let level = r#"<fencing-topology><fencing-level id="l" target="n2" index="1"
        devices="power,spare"/></fencing-topology></configuration>"#;
    let two_devices = cib_xml(3, 1).replace("</resources>", spare);
    for (stored, uncovered) in [
        (cib_xml(3, 1), Some("cover n1, n2, n3 any")),
        (two_devices.replace("</configuration>", level), Some("cover n2 any")),
        (two_devices, None),
    ] {
        let mut site = SimSite::with_cib(3, &stored);
        site.run_until_settled(20_000);
        let error = push_edit(&mut site, false, |text| {
            let role = nvpair_set("meta_attributes", "power", "target-role", "Stopped");
            let tag_end = r#"id="power" class="stonith" type="fence_dummy""#;
            insert_child(&text, "primitive", tag_end, &role)
        });
        assert_eq!(error.is_some(), uncovered.is_some(), "{error:?}");
        assert!(error.unwrap_or_default().contains(uncovered.unwrap_or_default()));
    }
}

#[test]
fn maintenance_can_end_although_it_has_held_stops_back() {
    let mut site = site_with_dependent_resources();
    let begin = |text: String| add_option(&text, "maintenance-mode", "true");
    assert_eq!(push_edit(&mut site, false, begin), None);
    assert_eq!(push_edit(&mut site, false, |text| disable_r1(&text)), None);
    assert!(site.resource_host("r2").is_some());
    let end = |text: String| text.replace(r#"mode" value="true""#, r#"mode" value="false""#);
    assert_eq!(push_edit(&mut site, false, end), None);
    assert_eq!(site.resource_host("r2"), None);
}

#[test]
fn end_of_maintenance_excuses_no_other_stop() {
    let mut site = site_with_dependent_resources();
    let begin = |text: String| add_option(&text, "maintenance-mode", "true");
    assert_eq!(push_edit(&mut site, false, begin), None);
    let end_and_stop_all = |text: String| {
        let ended = text.replace(r#"mode" value="true""#, r#"mode" value="false""#);
        add_option(&ended, "symmetric-cluster", "false")
    };
    assert!(push_edit(&mut site, false, end_and_stop_all).is_some());
    assert!(site.resource_host("r3").is_some());
}

#[test]
fn rules_see_the_sites_name_and_another_sites_file_does_not_replace_it() {
    let rule = r##"<constraints><rsc_location id="l" rsc="r1"><rule id="r" score="-INFINITY">
        <expression id="e" attribute="#cluster-name" operation="ne" value="paris"/>
        <expression id="f" attribute="#site-name" operation="ne" value="paris"/></rule>
        </rsc_location></constraints>"##;
    let rule = rule.replace("<rule ", r#"<rule boolean-op="or" "#);
    let stored = cib_xml(3, 1).replace("<constraints/>", &rule);
    let mut site = SimSite::with_cib(3, &stored);
    site.run_until_settled(20_000);
    assert!(site.resource_host("r1").is_some(), "{:#?}", site.log);
    assert_eq!(
        push_edit(&mut site, false, |_| stored.split_once("<status").unwrap().0.into()),
        None
    );

    let name = r#"name="cluster-name" value="paris""#;
    let rename = |text: String| text.replace(name, &name.replace("paris", "rome"));
    let error = push_edit(&mut site, false, rename).unwrap();
    assert!(error.contains("from paris to rome"), "{error}");
    let foreign = |text: String| rename(text).replace(r#"uname="n"#, r#"uname="x"#);
    assert_eq!(push_edit(&mut site, true, foreign), None);
    assert!(site.cib_text(0).contains(name) && site.resource_host("r1").is_some());
    assert_eq!(push_edit(&mut site, true, rename), None);
    assert_eq!(site.resource_host("r1"), None);
}
