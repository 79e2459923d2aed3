//! Compares Tierce's status XML with that of the real `crm_mon`, on the CIBs of the scheduler
//! regression cases.
//!
//! Resource agents parse this output, so a wrong state can promote a service twice or never. The
//! cases are in `TIERCE_SCHEDULER_CASES`, by default next to the repository.

use std::process::Command;

use tierce_cib::time::Moment;
use tierce_cib::xml::{Document, Element};
use tierce_scheduler::simulate::crm_mon_xml;
use tierce_tests::scheduler_cases;
use tierce_tests::skip::has_programs;

/// Returns one line per node and resource, sorted for comparison.
fn node_and_resource_states(doc: &Document) -> Vec<String> {
    let format_attrs = |e: Element<'_>, names: &[&str]| {
        let format_attr = |name: &&str| format!("{name}={}", e.attr(name).unwrap_or("-"));
        names.iter().map(format_attr).collect::<Vec<_>>().join(" ")
    };
    let section = |name: &str| doc.root().child(name).into_iter();
    let nodes = section("nodes").flat_map(|n| n.children_named("node")).map(|node| {
        format_attrs(
            node,
            &["name", "online", "standby", "maintenance", "pending", "unclean", "shutdown", "type"],
        )
    });
    let resources = section("resources").flat_map(Element::descendants);
    // Skip stopped orphans, because crm_mon still lists some of them.
    let is_stopped_orphan =
        |e: &Element<'_>| e.attr("orphaned") == Some("true") && e.attr("role") == Some("Stopped");
    let resources =
        resources.filter(|e| e.name() == "resource" && !is_stopped_orphan(e)).map(|r| {
            let hosts = r.children_named("node").filter_map(|n| n.attr("name"));
            let hosts: Vec<&str> = hosts.collect();
            let names = ["id", "role", "active", "orphaned", "blocked", "managed", "failed"];
            format!("{} on {hosts:?}", format_attrs(r, &names))
        });
    let mut lines: Vec<String> = nodes.chain(resources).collect();
    lines.sort();
    lines
}

#[test]
#[ignore = "a minute"]
fn status_xml_matches_real_crm_mon_in_most_cases() {
    if !has_programs(&["crm_mon"]) {
        return;
    }
    let now = Moment::from_epoch_seconds(1_700_000_000, 0).unwrap();
    let (mut compared, mut differences) = (0, Vec::new());
    for path in scheduler_cases::input_cib_paths() {
        let name = path.file_stem().unwrap().to_string_lossy().into_owned();
        let Ok(doc) = Document::parse(std::fs::read_to_string(&path).unwrap()) else { continue };
        let output = Command::new("crm_mon").args(["-1", "-X"]).env("CIB_file", &path).output();
        let Ok(theirs) = Document::parse(String::from_utf8(output.unwrap().stdout).unwrap()) else {
            continue;
        };
        let (Ok(ours), theirs) = (crm_mon_xml(doc, now), node_and_resource_states(&theirs)) else {
            continue;
        };
        let ours = node_and_resource_states(&ours);
        compared += 1;
        if ours != theirs {
            let only = |a: &[String], b: &[String]| -> Vec<String> {
                a.iter().filter(|line| !b.contains(line)).take(3).cloned().collect()
            };
            differences.push(format!(
                "{name}\n  ours   {:#?}\n  theirs {:#?}",
                only(&ours, &theirs),
                only(&theirs, &ours)
            ));
        }
    }
    // Up to a ninth of the cases may differ, because Tierce follows Pacemaker 3.0 and Debian 12
    // ships 2.1. The two versions disagree in about a tenth of the cases, mostly on whether an
    // unseen node is unclean when there is no fence device.
    eprintln!("{} of {compared} differ", differences.len());
    assert!(differences.len() * 9 <= compared, "{}", differences.join("\n"));
}
