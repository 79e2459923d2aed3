//! Compares rules, attribute sets and dates with `crm_simulate` and `iso8601` of Pacemaker 2.1.

use std::fmt::Write as _;
use std::process::Command;
use tierce_cib::ids::IdIndex;
use tierce_cib::nvset::NvPairs;
use tierce_cib::rules::RuleContext;
use tierce_cib::time::Moment;
use tierce_cib::values;
use tierce_cib::xml::Document;
use tierce_tests::random::Random;
use tierce_tests::skip::has_programs;

const NOW_EPOCH_SECS: i64 = 1_106_224_200;
const NOW_TEXT: &str = "2005-01-20 12:30:00Z";
const RESOURCES_PER_SIMULATION: usize = 40;

/// The values avoid letters, on which Pacemaker 2.1.5's version comparison can loop forever.
const NODE_ATTRIBUTES: &[(&str, &str)] = &[
    ("one", "1"),
    ("ten", "10"),
    ("nine", "9"),
    ("half", "1.5"),
    ("version", "1.10.2"),
    ("neg", "-5"),
    ("blank", " 10"),
    ("zero", "0"),
    ("list", "1.5.2"),
];

const COMPARISON_VALUES: &[&str] =
    &["1", "10", "9", "1.25", "1.5", "1.9.0", "-5", "3", "0", "10.0", "2000000"];

fn random_attribute_expression(random: &mut Random, id: &str) -> String {
    let names: Vec<&str> = NODE_ATTRIBUTES.iter().map(|(name, _)| *name).chain(["none"]).collect();
    let name = random.pick(&names);
    let operations = ["eq", "ne", "lt", "lte", "gt", "gte", "defined", "not_defined"];
    let operation = random.pick(&operations);
    let value = random.pick(COMPARISON_VALUES);
    let kind =
        random.pick(&["", "type='string'", "type='integer'", "type='number'", "type='version'"]);
    format!(
        "<expression id='{id}' attribute='{name}' operation='{operation}' value='{value}' {kind}/>"
    )
}

fn random_date(random: &mut Random) -> String {
    let dates = [
        "2005-01-20 12:30:00Z",
        "2005-01-20 12:29:59Z",
        "2005-01-20 12:30:01Z",
        "2005-020",
        "2005-021",
        "2005-W03-4",
        "2005-01-20T12:30:00 +01:00",
        "2005-01-20 08:00:00 -05:00",
        "2004-12-31",
        "20050120",
        "2005-01-19 12:30",
        "2004-02-29",
        "2005-01-20 1230",
        "2006-001",
    ];
    random.pick(&dates).to_owned()
}

fn random_date_expression(random: &mut Random, id: &str) -> String {
    match random.index(5) {
        0 => format!("<date_expression id='{id}' operation='gt' start='{}'/>", random_date(random)),
        1 => format!("<date_expression id='{id}' operation='lt' end='{}'/>", random_date(random)),
        2 => {
            let (start, end) = (random_date(random), random_date(random));
            format!("<date_expression id='{id}' operation='in_range' start='{start}' end='{end}'/>")
        }
        3 => {
            let unit =
                random.pick(&["seconds", "minutes", "hours", "days", "weeks", "months", "years"]);
            let number = random.index(40);
            let start = random_date(random);
            format!(
                "<date_expression id='{id}' operation='in_range' start='{start}'>\
                 <duration id='{id}-d' {unit}='{number}'/></date_expression>"
            )
        }
        _ => {
            let mut spec = String::new();
            let fields = [
                ("hours", 12),
                ("minutes", 30),
                ("months", 1),
                ("monthdays", 20),
                ("weekdays", 4),
                ("yeardays", 20),
                ("weeks", 3),
                ("years", 2005),
                ("weekyears", 2005),
            ];
            for (name, now) in fields {
                if random.index(4) == 0 {
                    let low = now - 1 + random.index(3);
                    let high = low + random.index(3);
                    let range = match random.index(4) {
                        0 => format!("{low}"),
                        1 => format!("{low}-{high}"),
                        2 => format!("{low}-"),
                        _ => format!("-{high}"),
                    };
                    let _ = write!(spec, " {name}='{range}'");
                }
            }
            format!(
                "<date_expression id='{id}' operation='date_spec'>\
                 <date_spec id='{id}-s'{spec}/></date_expression>"
            )
        }
    }
}

/// `depth` limits the nesting of sub-rules.
fn random_rule(random: &mut Random, id: &str, depth: usize, extra_attrs: &str) -> String {
    let op = random.pick(&["", "boolean-op='and'", "boolean-op='or'"]);
    let mut inside = String::new();
    for number in 0..=random.index(3) {
        let id = format!("{id}-{number}");
        inside += &match random.index(5) {
            0 if depth > 0 => random_rule(random, &id, depth - 1, ""),
            0..=2 => random_attribute_expression(random, &id),
            _ => random_date_expression(random, &id),
        };
    }
    format!("<rule id='{id}' {extra_attrs} {op}>{inside}</rule>")
}

fn run_crm_simulate(cib: &str, dir: &std::path::Path) -> String {
    let path = dir.join("cib.xml");
    std::fs::write(&path, cib).expect("write file");
    let output = Command::new("timeout")
        .args(["20", "crm_simulate", "-s", "-S", "-t", NOW_TEXT, "-G"])
        .arg(dir.join("graph.xml"))
        .arg("-x")
        .arg(&path)
        .env("TZ", "UTC")
        .output()
        .expect("crm_simulate runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn build_cib(resources: &str, constraints: &str) -> String {
    let pairs: Vec<String> = NODE_ATTRIBUTES
        .iter()
        .map(|(name, value)| format!("<nvpair id='n-{name}' name='{name}' value='{value}'/>"))
        .collect();
    format!(
        "<cib crm_feature_set='3.16.1' validate-with='none' epoch='1' num_updates='0' \
         admin_epoch='0' have-quorum='1'><configuration><crm_config><cluster_property_set \
         id='o'><nvpair id='o1' name='stonith-enabled' \
         value='false'/></cluster_property_set></crm_config><nodes><node id='1' \
         uname='n1'><instance_attributes \
         id='n'>{}</instance_attributes></node></nodes><resources>{resources}</\
         resources><constraints>{constraints}</constraints></configuration><status><node_state \
         id='1' uname='n1' in_ccm='true' crmd='online' join='member' \
         expected='member'/></status></cib>",
        pairs.concat()
    )
}

/// The context matches the node of `build_cib` and the time passed to `crm_simulate`.
fn with_rule_context<T>(call: impl FnOnce(&RuleContext<'_>) -> T) -> T {
    let node = |name: &str| {
        NODE_ATTRIBUTES.iter().find(|(known, _)| *known == name).map(|(_, value)| *value)
    };
    let now = Moment::from_epoch_seconds(NOW_EPOCH_SECS, 0);
    call(&RuleContext { now, node_attributes: Some(&node), ..RuleContext::default() })
}

#[test]
fn rule_evaluation_matches_crm_simulate() {
    if !has_programs(&["crm_simulate"]) {
        return;
    }
    let mut random = Random::new(super::env_u64_or("CIB_ORACLE_SEED", 1));
    let dir = tempfile::tempdir().expect("create temp dir");
    let (mut satisfied, mut compared, mut mismatches) = (0, 0, Vec::new());
    for _ in
        0..super::env_u64_or("CIB_ORACLE_ROUNDS", 400).div_ceil(RESOURCES_PER_SIMULATION as u64)
    {
        let (mut resources, mut constraints) = (String::new(), String::new());
        for number in 0..RESOURCES_PER_SIMULATION {
            let _ = write!(
                resources,
                "<primitive id='r{number}' class='ocf' provider='pacemaker' type='Dummy'/>"
            );
            let rule = random_rule(&mut random, &format!("u{number}"), 2, "score='7'");
            let _ = write!(
                constraints,
                "<rsc_location id='l{number}' rsc='r{number}'>{rule}</rsc_location>"
            );
        }
        let text = build_cib(&resources, &constraints);
        let stdout = run_crm_simulate(&text, dir.path());
        let doc = Document::parse(text).expect("fixture parses");
        let ids = IdIndex::new(&doc);
        for number in 0..RESOURCES_PER_SIMULATION {
            let rule = ids.get(&format!("u{number}")).expect("fixture item exists");
            let ours = with_rule_context(|context| context.evaluate_rule(rule, &ids));
            let line = |score: u32| {
                format!("pcmk__primitive_assign: r{number} allocation score on n1: {score}\n")
            };
            assert!(stdout.contains(&line(7)) || stdout.contains(&line(0)), "r{number}: {stdout}");
            let theirs = stdout.contains(&line(7));
            compared += 1;
            satisfied += usize::from(theirs);
            if ours != theirs {
                mismatches.push(format!("we say {ours}: {}", rule.to_xml()));
            }
        }
    }
    eprintln!("{compared} rules compared, {satisfied} hold, {} verdicts differ", mismatches.len());
    assert!(
        satisfied * 10 > compared && satisfied * 10 < compared * 9,
        "both outcomes must be frequent"
    );
    assert!(mismatches.is_empty(), "{mismatches:#?}");
}

#[test]
fn attribute_set_precedence_matches_crm_simulate() {
    if !has_programs(&["crm_simulate"]) {
        return;
    }
    let mut random = Random::new(super::env_u64_or("CIB_ORACLE_SEED", 1));
    let dir = tempfile::tempdir().expect("create temp dir");
    let (mut compared, mut mismatches) = (0, Vec::new());
    for _ in 0..=super::env_u64_or("CIB_ORACLE_ROUNDS", 400) / 40 {
        let mut resources = String::new();
        for number in 0..10 {
            let _ = write!(
                resources,
                "<primitive id='r{number}' class='ocf' provider='pacemaker' type='Dummy'>"
            );
            for set in 0..4 {
                let id = format!("s{number}-{set}");
                if random.index(6) == 0 && set > 0 {
                    let other = random.index(set);
                    let _ = write!(resources, "<instance_attributes id-ref='s{number}-{other}'/>");
                    // A later `id-ref` may name this id, so it must exist.
                    let _ = write!(resources, "<utilization id='{id}'/>");
                    continue;
                }
                let score =
                    random.pick(&["", "score='5'", "score='-5'", "score='INFINITY'", "score='6'"]);
                let rule = match random.index(3) {
                    0 => random_rule(&mut random, &format!("{id}-u"), 1, ""),
                    _ => String::new(),
                };
                let _ = write!(resources, "<instance_attributes id='{id}' {score}>{rule}");
                for pair in 0..random.index(4) {
                    let name = random.pick(&["a", "b", "c"]);
                    let value = random.pick(&["1", "2", "#default", "x y", ""]);
                    let suffix =
                        if value.starts_with('#') { String::new() } else { set.to_string() };
                    let _ = write!(
                        resources,
                        "<nvpair id='{id}-{pair}' name='{name}' value='{value}{suffix}'/>"
                    );
                }
                resources += "</instance_attributes>";
            }
            resources += "</primitive>";
        }
        let text = build_cib(&resources, "");
        run_crm_simulate(&text, dir.path());
        let graph = std::fs::read_to_string(dir.path().join("graph.xml")).expect("a graph");
        let graph = Document::parse(graph).expect("well-formed XML");
        let doc = Document::parse(text).expect("fixture parses");
        let ids = IdIndex::new(&doc);
        for number in 0..10 {
            let key = format!("r{number}_start_0");
            let started = graph
                .root()
                .descendants()
                .find(|op| op.name() == "rsc_op" && op.attr("operation_key") == Some(&key))
                .and_then(|op| op.child("attributes"))
                .expect("graph has a start action");
            let resource = ids.get(&format!("r{number}")).expect("fixture item exists");
            let ours = with_rule_context(|context| {
                NvPairs::from_element(resource, "instance_attributes", &ids, context)
            });
            for name in ["a", "b", "c"] {
                compared += 1;
                if ours.get(name) != started.attr(name) {
                    let theirs = started.attr(name);
                    mismatches.push(format!(
                        "{name}: {:?}, {theirs:?}: {}",
                        ours.get(name),
                        resource.to_xml()
                    ));
                }
            }
        }
    }
    eprintln!("{compared} values compared, {} differ", mismatches.len());
    assert!(mismatches.is_empty(), "{mismatches:#?}");
}

#[test]
fn date_parsing_matches_iso8601_tool() {
    if !has_programs(&["iso8601"]) {
        return;
    }
    let mut random = Random::new(super::env_u64_or("CIB_ORACLE_SEED", 1));
    let now = Moment::from_epoch_seconds(NOW_EPOCH_SECS, 0).expect("a moment");
    let (mut compared, mut mismatches) = (0, Vec::new());
    for _ in 0..super::env_u64_or("CIB_ORACLE_ROUNDS", 400) {
        // Avoid day 0 and week 0: we reject them, but Pacemaker 2.1.5 accepts them if a time of day
        // follows.
        let year = 1970 + random.index(100);
        let (month, day) = (random.index(14), 1 + random.index(32));
        let day_text = match random.index(5) {
            0 => format!("{year}-{month:02}-{day:02}"),
            1 => format!("{year}-{:03}", random.index(368)),
            2 => format!("{year}-W{:02}-{}", 1 + random.index(54), random.index(9)),
            3 => format!("{year}{month:02}{day:02}"),
            _ => format!("{year}-{month}-{day}"),
        };
        let (hour, minute, second) = (random.index(26), random.index(62), random.index(62));
        let time = match random.index(5) {
            0 => String::new(),
            1 => format!("T{hour:02}:{minute:02}:{second:02}"),
            2 => format!(" {hour:02}:{minute:02}:{second:02} -05:00"),
            3 => format!(" {hour:02}:{minute:02}:{second:02} +{:02}:30", random.index(26)),
            _ => format!("T{hour:02}{minute:02}Z"),
        };
        let text = format!("{day_text}{time}");
        let output = Command::new("iso8601")
            .args(["-S", "-d", &text])
            .env("TZ", "UTC")
            .output()
            .expect("iso8601 runs");
        let stdout = String::from_utf8_lossy(&output.stdout);
        let theirs = stdout.trim().strip_prefix("Date: ").and_then(|text| text.parse::<i64>().ok());
        let ours = Moment::parse(&text, now).map(Moment::epoch_seconds);
        compared += 1;
        if ours != theirs {
            mismatches.push(format!("{text}: {ours:?}, {theirs:?}"));
        }
    }
    eprintln!("{compared} dates compared, {} differ", mismatches.len());
    assert!(mismatches.is_empty(), "{mismatches:#?}");
}

#[test]
fn interval_parsing_matches_crm_simulate() {
    if !has_programs(&["crm_simulate"]) {
        return;
    }
    let mut random = Random::new(super::env_u64_or("CIB_ORACLE_SEED", 1));
    let dir = tempfile::tempdir().expect("create temp dir");
    let (mut recurring, mut compared, mut mismatches) = (0, 0, Vec::new());
    for _ in 0..=super::env_u64_or("CIB_ORACLE_ROUNDS", 400) / 40 {
        let mut resources = String::new();
        let mut texts = Vec::new();
        for number in 0..RESOURCES_PER_SIMULATION {
            let value =
                random.pick(&["1", "7", "20", "500", "90000", "1.5", "-3", "+4", "x", "", " 8"]);
            // ISO durations of days or longer are not generated, because Pacemaker 2.1.5 counts
            // them from day 0 and gets different lengths.
            let units = [
                "", "s", " s", "sec", "S", "ms", "msec", "us", "min", "m", "M", "h", "hr", "Hour",
                "d", "x", "s ", "sx",
            ];
            let text = match random.index(4) {
                0 => format!("PT{value}{}", random.pick(&["S", "M", "H", "", "s"])),
                1 => format!("P{value}{}", random.pick(&["S", "H", "T"])),
                _ => format!("{value}{}", random.pick(&units)),
            };
            let _ = write!(
                resources,
                "<primitive id='r{number}' class='ocf' provider='pacemaker' \
                 type='Dummy'><operations><op id='o{number}' name='monitor' \
                 interval='{text}'/></operations></primitive>"
            );
            texts.push(text);
        }
        run_crm_simulate(&build_cib(&resources, ""), dir.path());
        let graph = std::fs::read_to_string(dir.path().join("graph.xml")).expect("a graph");
        for (number, text) in texts.iter().enumerate() {
            let ours = values::parse_duration_ms(text).filter(|ms| *ms > 0);
            let prefix = format!("operation_key=\"r{number}_monitor_");
            let theirs = graph
                .match_indices(&prefix)
                .filter_map(|(offset, _)| {
                    graph[offset + prefix.len()..].split('"').next()?.parse::<u64>().ok()
                })
                .find(|ms| *ms > 0);
            compared += 1;
            recurring += usize::from(theirs.is_some());
            if ours != theirs {
                mismatches.push(format!("{text:?}: {ours:?}, {theirs:?}"));
            }
        }
    }
    eprintln!("{compared} intervals compared, {recurring} recur, {} differ", mismatches.len());
    assert!(mismatches.is_empty(), "{mismatches:#?}");
}
