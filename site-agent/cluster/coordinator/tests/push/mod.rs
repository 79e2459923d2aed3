//! A configuration is compared with the site that runs before it is taken.

use std::time::Duration;

use tierce_cib::xml::Document;
use tierce_coordinator::{Consequence, Input, NodeList, compare};

use super::world::{World, cib, editing, moment};

const STANDBY: &str = r#"<instance_attributes id="i">
<nvpair id="iv" name="standby" value="on"/></instance_attributes>"#;

/// `r1` and `r2` run under the ticket `t`; `r3` has none. In this site all of them run.
fn site() -> World {
    let held = |n| format!(r#"<rsc_ticket id="c{n}" rsc="r{n}" ticket="t" loss-policy="stop"/>"#);
    let held = format!("<constraints>{}{}</constraints>", held(1), held(2));
    let mut site = World::with(3, &cib(3, 3).replace("<constraints/>", &held));
    site.settle(20_000);
    site.grant("t", true);
    site.settle(20_000);
    assert!((1..=3).all(|n| site.place(&format!("r{n}")).is_some()), "{:#?}", site.log);
    site
}

fn doc(text: &str) -> Document {
    Document::parse(text.to_owned()).unwrap()
}

/// The configuration of a CIB's text, edited: what somebody has in a file.
fn file(text: &str, edit: impl FnOnce(String) -> String) -> Document {
    doc(&(edit(text.split_once("<status").unwrap().0.to_owned()) + "</cib>"))
}

#[test]
fn each_mistake_is_said_for_what_it_is() {
    let site = site();
    let text = site.text(0);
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
    let cut = |what: String| (what, String::new());
    let s = str::to_owned;
    // What is changed, what is said of it, and whether it is refused.
    let cases = [
        ((s("<zzz"), String::new()), "", false),
        ((s(r#"uname="n"#), s(r#"uname="x"#)), "this site has no node x1, no x2, no x3;", true),
        ((s(r#"uname="n2""#), s(r#"uname="n22""#)), "this site has no node n22; its", true),
        (cut(s(r#"<node id="2" uname="n2"/>"#)), "the file does not have n2", false),
        (
            (
                s(r#"id="1" uname="n1"/><node id="2" uname="n2""#),
                s(r#"id="2" uname="n1"/><node id="1" uname="n2""#),
            ),
            "n1, n2: their numbers belong to other nodes",
            true,
        ),
        ((s(r#" epoch=""#), s(r#" epoch="-"#)), "does not say from which version", true),
        (cut(ticket(2)), "r2 would run without the ticket t", true),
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
        (cut(resource(3)), "r3 would stop", false),
        (
            cut(resource(2) + &resource(3)),
            "r2, r3 would stop, because the file does not have",
            true,
        ),
        (option("stop-all-resources", "true"), "would stop, and nothing that has changed", true),
        (option("symmetric-cluster", "false"), "would stop, and nothing that has changed", true),
        (option("maintenance-mode", "true"), "start, stop and recover nothing", false),
        (option("no-quorum-policy", "ignore"), "each half would run everything", true),
        (option("fencing-enabled", "false"), "would not be switched off before", true),
        (
            (s(r#"uname="n1"/>"#), s(&format!(r#"uname="n1">{STANDBY}</node>"#))),
            "would be restarted or moved",
            false,
        ),
    ];
    for ((from, to), says, refuses) in cases {
        let new = file(&text, |text| {
            let text = text.replace(&from, &to);
            // What nothing holds any more, because it is not there, names nothing.
            let gone = |n: &i32| !text.contains(&format!(r#"id="r{n}""#));
            (1..=3).filter(gone).fold(text.clone(), |text, n| text.replace(&ticket(n), ""))
        });
        let found = compare(&doc(&text), &new, &node_list, moment(Duration::from_mins(1)));
        let (free, found): (Vec<_>, Vec<_>) =
            found.into_iter().partition(|f| matches!(f, Consequence::Free { .. }));
        let all: Vec<String> = found.iter().map(ToString::to_string).collect();
        let all = all.join("\n");
        assert!(all.contains(says) && all.is_empty() == says.is_empty(), "{from} → {to}: {all}");
        assert_eq!(found.iter().any(Consequence::refuses), refuses, "{from} → {to}: {all}");
        let r3 = !to.is_empty() || !from.contains("r3");
        assert_eq!(free.iter().any(|f| f.to_string().contains("holds r3")), r3, "{free:?}");
    }
}

#[test]
fn a_file_that_is_older_than_the_site_undoes_nothing_unless_somebody_insists() {
    let mut site = site();
    let old = file(&site.text(0), |text| text);
    let standby =
        |text: String| text.replace(r#"uname="n3"/>"#, &format!(r#"uname="n3">{STANDBY}</node>"#));
    site.input(1, Input::Patch { number: 1, text: editing(&site.text(1), standby) });
    site.settle(20_000);
    let push = |number, force| Input::Push { number, new: Box::new(old.clone()), force };
    site.input(2, push(2, false));
    site.settle(20_000);
    let why = site.answers[&2].clone().unwrap_err().to_string();
    assert!(why.contains("the file was made from version 0.") && why.contains("--force"), "{why}");
    assert!(site.text(0).contains("standby"));
    site.input(2, push(3, true));
    site.settle(20_000);
    assert_eq!(site.answers[&3], Ok(()));
    assert!(!site.text(0).contains("standby"));
}

#[test]
fn a_configuration_is_taken_while_the_status_changes_all_the_time() {
    let mut site = site();
    let new = file(&site.text(0), |text| {
        text.replace(
            r#"<nvpair id="o1""#,
            r#"<nvpair id="o2" name="no-quorum-policy" value="stop"/><nvpair id="o1""#,
        )
    });
    for load in 0..40 {
        site.attribute(load % 3, "load", &load.to_string());
        if load == 10 {
            site.input(1, Input::Push { number: 5, new: Box::new(new.clone()), force: false });
        }
        site.run_for(1);
    }
    site.settle(20_000);
    assert_eq!(site.answers.get(&5), Some(&Ok(())), "{:#?}", site.log);
    assert!(site.text(2).contains("no-quorum-policy"));
}

#[test]
fn a_command_does_not_take_a_ticket_from_what_needs_it_either() {
    let mut site = site();
    let cut = |text: String| {
        text.replace(r#"<rsc_ticket id="c1" rsc="r1" ticket="t" loss-policy="stop"/>"#, "")
    };
    site.input(0, Input::Patch { number: 1, text: editing(&site.text(0), cut) });
    let foreign = |text: String| text.replace(r#"uname="n"#, r#"uname="x"#);
    site.input(0, Input::Patch { number: 2, text: editing(&site.text(0), foreign) });
    site.settle(20_000);
    assert!(
        site.answers[&1]
            .clone()
            .unwrap_err()
            .to_string()
            .contains("r1 would run without the ticket t")
    );
    assert!(site.answers[&2].clone().unwrap_err().to_string().contains("this site has no node x1"));
}

#[test]
fn a_new_invalid_duration_is_refused_but_an_existing_one_blocks_no_change() {
    let mut site = site();
    let add_monitor = |text: String| {
        let start = r#"<primitive id="r3" class="ocf" provider="pacemaker" type="Dummy""#;
        let op = r#"<op id="slow" name="monitor" interval="10s" timeout="soon"/>"#;
        let primitive = format!("{start}><operations>{op}</operations></primitive>");
        text.replace(&format!("{start}/>"), &primitive)
    };
    let new = Box::new(file(&site.text(0), add_monitor));
    site.input(0, Input::Push { number: 1, new: new.clone(), force: false });
    site.input(0, Input::Patch { number: 2, text: editing(&site.text(0), add_monitor) });
    site.settle(20_000);
    for number in [1, 2] {
        let error = site.answers[&number].clone().unwrap_err().to_string();
        assert!(error.contains(r#"<op id="slow">: timeout="soon" is no duration"#), "{error}");
    }
    assert!(!site.text(0).contains("soon"));

    site.input(0, Input::Push { number: 3, new, force: true });
    site.settle(20_000);
    assert_eq!(site.answers[&3], Ok(()));
    for (number, from, to, is_accepted) in
        [(4, "10s", "11s", true), (5, "soon", "-5s", false), (6, "soon", "PT1M", true)]
    {
        let new = Box::new(file(&site.text(0), |text| text.replace(from, to)));
        site.input(0, Input::Push { number, new, force: false });
        site.settle(20_000);
        assert_eq!(site.answers[&number].is_ok(), is_accepted, "{to}");
    }
}
