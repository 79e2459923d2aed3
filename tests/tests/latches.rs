//! Checks docs/reference/latches.md against the code (principle 4 of docs/style.md).

use std::collections::BTreeSet;

use regex_lite::Regex;

use crate::language::read_tracked_sources;

const PAGE: &str = include_str!("../../docs/reference/latches.md");

/// The enums that say why something is blocked or faulty, each with the directory that defines it.
const STATE_ENUMS: &[(&str, &str)] = &[
    ("Alarm", "arbitrator/ticket/src/"),
    ("Cause", "arbitrator/ticket/src/"),
    ("Hold", "arbitrator/ticket/src/"),
    ("Participation", "arbitrator/ticket/src/"),
    ("RenewRefusal", "arbitrator/ticket/src/"),
    ("SiteIneligibility", "arbitrator/ticket/src/"),
    ("StopReason", "arbitrator/ticket/src/"),
    ("StopCause", "arbitrator/src/"),
    ("RunPhase", "site-agent/"),
    ("ControllerEvent", "site-agent/cluster/coordinator/"),
];

/// Returns group 1 of each match.
fn capture_all<'a>(pattern: &str, text: &'a str) -> Vec<&'a str> {
    let regex = Regex::new(pattern).expect("a valid pattern");
    regex.captures_iter(text).filter_map(|found| Some(found.get(1)?.as_str())).collect()
}

fn parse_variants<'a>(source: &'a str, name: &str) -> Option<Vec<&'a str>> {
    let (before, rest) = source.split_once(&format!(" enum {name} {{\n"))?;
    let indent = " ".repeat(before.lines().last()?.find(|c| c != ' ')?);
    let (body, _) = rest.split_once(&format!("\n{indent}}}"))?;
    Some(capture_all(&format!(r"(?m)^{indent}    ([A-Z]\w*)"), body))
}

#[test]
fn page_classifies_each_state_of_the_code() {
    let sources = read_tracked_sources();
    let mut in_code = BTreeSet::new();
    for (name, dir) in STATE_ENUMS {
        let files = sources.iter().filter(|(path, _)| path.starts_with(dir));
        let variants = files.map(|(_, source)| source).find_map(|text| parse_variants(text, name));
        in_code.extend(variants.expect(name).iter().map(|variant| format!("{name}::{variant}")));
    }
    let on_page = capture_all(r"`(\w+::\w+)`", PAGE).into_iter().map(str::to_owned).collect();
    let mismatches: Vec<_> = in_code.symmetric_difference(&on_page).collect();
    assert!(
        mismatches.is_empty(),
        "only in the code, or only in docs/reference/latches.md: {mismatches:?}"
    );
}

#[test]
fn each_latch_has_a_way_out_and_a_test() {
    let sources = read_tracked_sources();
    let is_test = |name: &str| {
        // The simulator lists its scripted tests in a table.
        let (signature, table_entry) = (format!("fn {name}() {{"), format!("::{name},"));
        sources.iter().any(|(path, source)| {
            let head =
                source.split_once(&signature).and_then(|(head, _)| head.rsplit("\n\n").next());
            head.is_some_and(|head| head.contains("test]") && !head.contains("#[ignore"))
                || (path.contains("/rule_tests/") && source.contains(&table_entry))
        })
    };
    let remedies = include_str!("../../arbitrator/base/remedy/src/command.rs");
    let rows = PAGE.lines().filter(|line| line.starts_with("| ") && !line.starts_with("| latch"));
    assert!(rows.clone().count() > 40, "the tables have changed their form");
    for row in rows {
        let cells: Vec<_> = row.split('|').map(str::trim).collect();
        let ["", _, way_out, tests, _, ""] = cells[..] else { panic!("four cells: {row}") };
        let names_command = way_out.contains("`tierce") || way_out.contains("`systemctl ");
        assert!(way_out.starts_with("By itself") || names_command, "no way out: {row}");
        for command in capture_all("`tierce ([^`]+)`", way_out) {
            assert!(remedies.contains(&format!("\"{command}")), "no remedy names {command}");
        }
        let tests = capture_all(r"`(\w+)`", tests);
        assert!(!tests.is_empty() && tests.into_iter().all(is_test), "a test is missing: {row}");
    }
}

#[test]
fn no_restarted_unit_has_a_start_limit() {
    let dir = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/systemd");
    for path in std::fs::read_dir(dir).expect("the units").flatten().map(|entry| entry.path()) {
        let unit = std::fs::read_to_string(&path).unwrap_or_default();
        let is_unlimited = unit.contains("\nStartLimitIntervalSec=0\n");
        assert!(is_unlimited || !unit.contains("\nRestart="), "{}", path.display());
    }
}
