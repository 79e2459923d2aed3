//! Malformed and extreme input must promptly give a plan or an error with its location, and never a
//! panic.

use std::fmt::Write as _;
use std::time::Duration;

use tierce_cib::time::Moment;
use tierce_cib::xml::{Document, Element, NodeId};
use tierce_scheduler::simulate::{self, SimulationRequest};
use tierce_scheduler::{Error, schedule};
use tierce_tests::random::Random;
use tierce_tests::scheduler_cases;

fn fixed_time() -> Moment {
    Moment::from_epoch_seconds(1_700_000_000, 0).expect("a moment")
}

/// One second suffices on an idle machine. The rest is margin for a shared one.
const SIMULATION_TIMEOUT: Duration = Duration::from_secs(4);

/// Runs `work` on another thread, so that a hang fails the test with `label`.
fn run_with_timeout<T: Send + 'static>(
    label: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    let (sender, receiver) = std::sync::mpsc::channel();
    std::thread::spawn(move || sender.send(work()));
    match receiver.recv_timeout(SIMULATION_TIMEOUT) {
        Ok(result) => result,
        Err(e) => panic!("{label}: {e}"),
    }
}

fn simulate_cib(text: String) -> Result<simulate::SimulationOutput, Error> {
    let args = ["-x", "-", "-S", "-s", "-A", "-c", "-U", "-G", "g", "-D", "d"].map(str::to_owned);
    let request = SimulationRequest::parse(args).expect("the options are known");
    simulate::simulate_xml(text, &request, fixed_time())
}

#[test]
fn truncated_cib_fails_with_line_number() {
    let mut rng = Random::new(1);
    for file in scheduler_cases::input_cib_paths() {
        let text = std::fs::read_to_string(&file).expect("a case is readable");
        for _ in 0..3 {
            let end = text.trim_end().len();
            let cut = text.floor_char_boundary(rng.index(end - 1));
            let name = format!("{} cut at {cut}", file.display());
            let cut_off = text[..cut].to_owned();
            match run_with_timeout(&name, move || simulate_cib(cut_off)) {
                Err(error @ Error::MalformedXml(_)) => {
                    assert!(error.to_string().contains("line "), "{name}: {error}");
                }
                other => panic!("{name}: {:?}", other.map(|o| o.stdout)),
            }
        }
    }
}

const GARBAGE_VALUES: [&str; 14] = [
    "",
    "-1",
    "99999999999999999999999",
    "-INFINITY",
    "INFINITY",
    "NaN",
    "true",
    "\u{feff}\u{202e}ü",
    "a:b:c;d",
    "%s%n",
    "(((((",
    "P99999999999Y",
    "#uname",
    "2147483648s",
];

#[test]
fn corrupted_attributes_never_panic_or_hang() {
    let mut rng = Random::new(2);
    for file in scheduler_cases::input_cib_paths() {
        let text = std::fs::read_to_string(&file).expect("a case is readable");
        for round in 0..3 {
            let mut doc = Document::parse(text.clone()).expect("a case is XML");
            let mut mutations = String::new();
            for _ in 0..=round * 4 {
                let all: Vec<NodeId> = doc.root().descendants().map(Element::node_id).collect();
                let node = all[rng.index(all.len())];
                let names: Vec<String> =
                    doc.element(node).attrs().map(|(name, _)| name.to_owned()).collect();
                if !names.is_empty() {
                    let name = &names[rng.index(names.len())];
                    // A value from another element is plausible, so it gets past checks that reject
                    // garbage.
                    let other = doc.element(all[rng.index(all.len())]);
                    let stolen = other.attrs().next().map(|(_, v)| v.to_owned());
                    let value = match rng.index(3) {
                        0 => stolen.unwrap_or_default(),
                        _ => GARBAGE_VALUES[rng.index(GARBAGE_VALUES.len())].to_owned(),
                    };
                    let element = doc.element(node);
                    let (line, kind) = (element.line(), element.name());
                    let _ = write!(mutations, " line {line} {kind} {name}={value:?}");
                    doc.set_attr(node, name, &value);
                }
            }
            let name = format!("{} with{mutations}", file.display());
            let _ = run_with_timeout(&name, move || simulate_cib(doc.to_xml()));
        }
    }
}

/// Three online nodes without fencing. The primitives are named `r0`, `r1` and so on.
fn three_node_cib(primitives: usize, constraints: &str) -> String {
    let mut text = String::from(
        r#"<cib have-quorum="1" validate-with="pacemaker-3.9"><configuration><crm_config>
<cluster_property_set id="o">
<nvpair id="o-f" name="stonith-enabled" value="false"/></cluster_property_set></crm_config>
<nodes><node id="1" uname="n1"/><node id="2" uname="n2"/><node id="3" uname="n3"/></nodes>
<resources>"#,
    );
    for i in 0..primitives {
        let _ =
            write!(text, r#"<primitive id="r{i}" class="ocf" provider="pacemaker" type="Dummy"/>"#);
    }
    let _ = write!(
        text,
        "</resources>\n<constraints>\n{constraints}</constraints></configuration><status>"
    );
    for n in 1..=3 {
        let _ = write!(
            text,
            r#"<node_state id="{n}" uname="n{n}" in_ccm="true" crmd="online" join="member"
expected="member"/>"#
        );
    }
    text + "</status></cib>"
}

#[test]
fn ordering_cycle_is_rejected_with_line_numbers() {
    let cyclic_cib = |n: usize, extra_attrs: &str| {
        let mut text = String::new();
        for i in 0..n {
            let _ = writeln!(
                text,
                "<rsc_order id=\"x{i}\" first=\"r{i}\" then=\"r{}\"{extra_attrs}/>",
                (i + 1) % n
            );
        }
        three_node_cib(n, &text)
    };
    for (n, extra_attrs) in
        [(2, ""), (3, " kind=\"Optional\""), (3, " symmetrical=\"false\""), (500, "")]
    {
        let error = run_with_timeout("a ring", move || simulate_cib(cyclic_cib(n, extra_attrs)))
            .expect_err("it is refused")
            .to_string();
        assert!(error.contains("x0 (line 7)") && error.contains("x1 (line 8)"), "{error}");
    }
    // `Serialize` only forbids concurrency, so it forms no cycle.
    assert!(simulate_cib(cyclic_cib(3, " kind=\"Serialize\"")).is_ok());
}

#[test]
fn colocation_cycle_places_all_resources_on_one_node() {
    let mut text = String::new();
    for i in 0..200 {
        let with = (i + 1) % 200;
        let _ = writeln!(
            text,
            "<rsc_colocation id=\"c{i}\" rsc=\"r{i}\" with-rsc=\"r{with}\" score=\"INFINITY\"/>"
        );
    }
    let outcome = run_with_timeout("a ring", move || simulate_cib(three_node_cib(200, &text)))
        .expect("it is planned");
    let nodes: std::collections::BTreeSet<&str> = outcome
        .stdout
        .lines()
        .filter_map(|l| {
            l.split_once("Start      r")?.1.split_once('(')?.1.split_whitespace().next()
        })
        .collect();
    assert_eq!(nodes.len(), 1, "all are together: {nodes:?}");
}

#[test]
fn constraints_with_unknown_references_are_ignored() {
    let text = three_node_cib(
        2,
        r#"<rsc_order id="x" first="none" then="r0"/>
<rsc_colocation id="c" rsc="r0" with-rsc="none" score="INFINITY"/>
<rsc_location id="l" rsc="none" node="n1" score="1"/>
<rsc_location id="m" rsc="r0" node="none" score="1"/>
<rsc_ticket id="t" rsc="none" ticket="T"/>"#,
    );
    let baseline = simulate_cib(three_node_cib(2, "")).expect("it is planned").graph_xml;
    assert_eq!(simulate_cib(text).expect("it is planned").graph_xml, baseline);
}

#[test]
fn excessive_clone_max_is_rejected() {
    let clone = r#"<clone id="many"><meta_attributes id="m"><nvpair id="n" name="clone-max"
        value="50000000"/></meta_attributes><primitive id="p" class="ocf" provider="pacemaker"
        type="Dummy"/></clone></resources>"#;
    let text = three_node_cib(1, "").replace("</resources>", clone);
    let error = run_with_timeout("instances", move || simulate_cib(text))
        .expect_err("it is refused")
        .to_string();
    assert!(error.contains("clone-max") && error.contains("many"), "{error}");
}

#[test]
fn deeply_nested_xml_fails_at_depth_limit() {
    let text = "<a>".repeat(100_000_000 / 3);
    let error = run_with_timeout("nesting", move || simulate_cib(text))
        .expect_err("it is refused")
        .to_string();
    assert!(error.contains("line 1") && error.contains("256"), "{error}");
}

#[test]
fn cyclic_tag_references_terminate() {
    let resources = r#"<tags><tag id="t"><obj_ref id="t"/><obj_ref id="u"/></tag><tag id="u">
<obj_ref id="t"/></tag></tags>"#;
    let text = three_node_cib(1, r#"<rsc_location id="l" rsc="t" node="n1" score="1"/>"#)
        .replace("</constraints>", &format!("</constraints>{resources}"));
    assert!(run_with_timeout("tags", move || simulate_cib(text)).is_ok());
}

#[test]
fn non_cib_root_element_is_rejected() {
    let mut doc = Document::parse("<html/>").expect("it is XML");
    let Err(error) = schedule(&mut doc, fixed_time()) else { panic!("it was planned") };
    assert!(error.to_string().contains("<html>"), "{error}");
}
