//! Placement tests for utilization, colocation and clone instances.

use std::fmt::Write as _;

use tierce_cib::time::Moment;
use tierce_scheduler::simulate::{self, SimulationRequest};

/// A cluster without fencing or probes. Nodes are named `n1`, `n2` and so on.
struct PlacementScenario {
    placement_strategy: &'static str,
    node_cpus: Vec<u32>,
    resources: String,
    constraints: String,
    /// Each resource's id and the number of its node, such as 1 for `n1`.
    running_resources: Vec<(&'static str, usize)>,
}

fn build_scenario(cpus: &[u32], resources: &[String], constraints: &[String]) -> PlacementScenario {
    PlacementScenario {
        placement_strategy: "utilization",
        node_cpus: cpus.to_vec(),
        resources: resources.concat(),
        constraints: constraints.concat(),
        running_resources: Vec::new(),
    }
}

impl PlacementScenario {
    fn cib_xml(&self) -> String {
        let pair =
            |id: &str, n: &str, v: &str| format!(r#"<nvpair id="{id}" name="{n}" value="{v}"/>"#);
        let mut nodes = String::new();
        let mut status = String::new();
        for (i, cpu) in self.node_cpus.iter().enumerate() {
            let n = i + 1;
            let cpu = pair(&format!("u{n}-cpu"), "cpu", &cpu.to_string());
            let _ = write!(
                nodes,
                r#"<node id="{n}" uname="n{n}"><utilization id="u{n}">{cpu}</utilization></node>"#
            );
            let _ = write!(
                status,
                r#"<node_state id="{n}" uname="n{n}" in_ccm="true" crmd="online" join="member"
expected="member"><lrm id="{n}"><lrm_resources>"#
            );
            for (rsc, _) in self.running_resources.iter().filter(|(_, at)| *at == n) {
                let _ = write!(
                    status,
                    r#"<lrm_resource id="{rsc}" class="ocf" provider="pacemaker" type="Dummy">
<lrm_rsc_op id="{rsc}_start_0" operation="start" interval="0" call-id="1" rc-code="0"
op-status="0" transition-key="1:1:0:x"/></lrm_resource>"#
                );
            }
            status.push_str("</lrm_resources></lrm></node_state>");
        }
        let options = pair("o1", "stonith-enabled", "false")
            + &pair("o2", "placement-strategy", self.placement_strategy)
            + &pair("o3", "enable-startup-probes", "false");
        format!(
            r#"<cib have-quorum="1" dc-uuid="1" validate-with="pacemaker-3.9"><configuration>
<crm_config>
<cluster_property_set id="o">{options}</cluster_property_set></crm_config><nodes>{nodes}</nodes>
<resources>{}</resources><constraints>{}</constraints></configuration>
<status>{status}</status></cib>"#,
            self.resources, self.constraints
        )
    }

    fn simulation_stdout(&self) -> String {
        let args = ["-x", "-", "-S"].map(str::to_owned);
        let request = SimulationRequest::parse(args).expect("the options are known");
        let now = Moment::from_epoch_seconds(1_700_000_000, 0).expect("it is in range");
        simulate::simulate_xml(self.cib_xml(), &request, now).expect("it can be scheduled").stdout
    }

    /// Returns `RESOURCE NODE` for each start, in the order of the transition summary.
    fn planned_starts(&self) -> Vec<String> {
        let text = self.simulation_stdout();
        let block = text.split("Transition Summary:").nth(1).unwrap_or("");
        let block = block.split("Executing").next().unwrap_or("");
        let starts = block.lines().filter_map(|l| {
            let w: Vec<&str> = l.split_whitespace().collect();
            (w.get(1) == Some(&"Start")).then(|| format!("{} {}", w[2], w[4]))
        });
        starts.collect()
    }
}

fn primitive_xml(id: &str, cpu: u32, meta: &str) -> String {
    format!(
        r#"<primitive id="{id}" class="ocf" provider="pacemaker" type="Dummy">
<meta_attributes id="{id}-m">{meta}</meta_attributes><utilization id="{id}-u">
<nvpair id="{id}-cpu" name="cpu" value="{cpu}"/></utilization></primitive>"#
    )
}

fn clone_xml(id: &str, inner: &str, meta: &[(&str, &str)]) -> String {
    let mut pairs = String::new();
    for (n, v) in meta {
        let _ = write!(pairs, r#"<nvpair id="{id}-{n}" name="{n}" value="{v}"/>"#);
    }
    format!(
        r#"<clone id="{id}"><meta_attributes id="{id}-m">{pairs}</meta_attributes>{inner}</clone>"#
    )
}

fn colocation_xml(dependent: &str, primary: &str) -> String {
    format!(
        "<rsc_colocation id=\"c-{dependent}-{primary}\" rsc=\"{dependent}\" \
         with-rsc=\"{primary}\" score=\"INFINITY\"/>"
    )
}

fn location_xml(rsc: &str, node: &str, score: &str) -> String {
    format!(r#"<rsc_location id="l-{rsc}-{node}" rsc="{rsc}" node="{node}" score="{score}"/>"#)
}

#[test]
fn colocated_resources_choose_node_with_capacity_for_all() {
    let resources =
        [primitive_xml("a", 1, ""), primitive_xml("b", 2, ""), primitive_xml("c", 4, "")];
    let chain = [colocation_xml("b", "a"), colocation_xml("c", "b")];
    assert_eq!(
        build_scenario(&[6, 7], &resources, &chain).planned_starts(),
        ["a n2", "b n2", "c n2"]
    );
}

#[test]
fn largest_node_wins_tie_if_none_fits_all_colocated_resources() {
    let urgent = r#"<nvpair id="p" name="priority" value="1"/>"#;
    let resources =
        [primitive_xml("a", 2, ""), primitive_xml("b", 2, ""), primitive_xml("c", 2, urgent)];
    let constraints = [colocation_xml("b", "a"), colocation_xml("c", "a")];
    assert_eq!(
        build_scenario(&[2, 4], &resources, &constraints).planned_starts(),
        ["c n2", "a n2"]
    );
    // A location preference outweighs free capacity.
    let constraints =
        [colocation_xml("b", "a"), colocation_xml("c", "a"), location_xml("a", "n1", "1")];
    assert_eq!(build_scenario(&[2, 4], &resources, &constraints).planned_starts(), ["a n1"]);
}

#[test]
fn colocated_clone_needs_capacity_for_one_instance() {
    let single_instance = [("clone-max", "1")];
    let resources = [
        clone_xml("k", &primitive_xml("a", 1, ""), &single_instance),
        clone_xml("l", &primitive_xml("b", 2, ""), &single_instance),
        primitive_xml("f", 4, ""),
    ];
    let colocations = [colocation_xml("l", "k"), colocation_xml("f", "l")];
    // Only `k` and `l` must fit together, because `f` could join another instance of `l`.
    assert_eq!(
        build_scenario(&[3, 9], &resources, &colocations).planned_starts(),
        ["a:0 n1", "b:0 n1"]
    );
    assert_eq!(
        build_scenario(&[2, 9], &resources, &colocations).planned_starts(),
        ["a:0 n2", "b:0 n2", "f n2"]
    );
}

#[test]
fn missing_utilization_attribute_means_zero_capacity() {
    let memory = r#"<primitive id="m" class="ocf" provider="pacemaker" type="Dummy">
<utilization id="m-u"><nvpair id="m-mem" name="memory" value="1"/></utilization></primitive>"#;
    assert!(build_scenario(&[4], &[memory.to_owned()], &[]).planned_starts().is_empty());
}

#[test]
fn assignment_order_follows_own_and_primary_scores() {
    let resources =
        [primitive_xml("a", 1, ""), primitive_xml("b", 1, ""), primitive_xml("c", 1, "")];
    let constraints =
        [location_xml("b", "n1", "4"), location_xml("a", "n1", "6"), colocation_xml("c", "a")];
    assert_eq!(
        build_scenario(&[9, 9], &resources, &constraints).planned_starts(),
        ["a n1", "c n1", "b n1"]
    );
    // The high score of the dependent `c` does not move its primary `a` forward in the order.
    let constraints =
        [location_xml("b", "n1", "4"), location_xml("c", "n1", "6"), colocation_xml("c", "a")];
    assert_eq!(
        build_scenario(&[9, 9], &resources, &constraints).planned_starts(),
        ["c n1", "b n1", "a n1"]
    );
}

#[test]
fn instance_stickiness_does_not_attract_colocation_primary() {
    let sticky = r#"<nvpair id="s" name="resource-stickiness" value="5"/>"#;
    let resources = [
        primitive_xml("p", 1, ""),
        clone_xml("k", &primitive_xml("a", 1, sticky), &[("clone-max", "1")]),
    ];
    let mut scenario = build_scenario(&[9, 9], &resources, &[colocation_xml("k", "p")]);
    scenario.running_resources = vec![("a", 2)];
    assert_eq!(scenario.planned_starts(), ["p n1"]);
    assert!(scenario.simulation_stdout().contains("Move"), "{}", scenario.simulation_stdout());
}

#[test]
fn ordered_clone_starts_sequentially_around_running_instance() {
    let k = clone_xml("k", &primitive_xml("a", 1, ""), &[("ordered", "true")]);
    let mut scenario = build_scenario(&[9, 9, 9], &[k], &[]);
    scenario.running_resources = vec![("a", 2)];
    let request = SimulationRequest::parse(["-x", "-", "-S", "-G", "graph"].map(str::to_owned))
        .expect("known");
    let now = Moment::from_epoch_seconds(1_700_000_000, 0).expect("in range");
    let graph =
        simulate::simulate_xml(scenario.cib_xml(), &request, now).expect("scheduled").graph_xml;
    let doc = tierce_cib::xml::Document::parse(graph).expect("XML");
    let start = |node: &str| {
        doc.root()
            .descendants()
            .find(|e| {
                e.name() == "rsc_op"
                    && e.attr("operation") == Some("start")
                    && e.attr("on_node") == Some(node)
            })
            .and_then(tierce_cib::xml::Element::id)
            .expect("it starts there")
            .to_owned()
    };
    let (first, second) = (start("n1"), start("n3"));
    let synapse = doc
        .root()
        .children_named("synapse")
        .find(|s| {
            s.child("action_set").is_some_and(|a| a.children().any(|x| x.id() == Some(&second)))
        })
        .expect("it is in the graph");
    let waits = synapse.child("inputs").expect("inputs");
    assert!(waits.descendants().any(|e| e.id() == Some(&first)));
}

#[test]
fn stopped_instance_with_best_promotion_score_is_placed_first() {
    let meta = [("globally-unique", "true"), ("promotable", "true"), ("clone-max", "2")];
    let scenario =
        build_scenario(&[9, 9], &[clone_xml("k", &primitive_xml("a", 1, ""), &meta)], &[]);
    let score = |n: usize, name: &str, value: &str| {
        format!(r#"<nvpair id="t{n}-{value}" name="master-{name}" value="{value}"/>"#)
    };
    let scores = score(2, "a:0", "50") + &score(2, "a:1", "100");
    let attributes = format!(
        r#"<transient_attributes id="2">
<instance_attributes id="t2">{scores}</instance_attributes></transient_attributes><lrm id="2">"#
    );
    let cib = scenario.cib_xml().replace(r#"<lrm id="2">"#, &attributes);
    let request = SimulationRequest::parse(["-x", "-", "-S"].map(str::to_owned)).expect("known");
    let now = Moment::from_epoch_seconds(1_700_000_000, 0).expect("in range");
    let text = simulate::simulate_xml(cib, &request, now).expect("scheduled").stdout;
    assert!(text.contains("a:1\t(ocf:pacemaker:Dummy):\t Promoted n2"), "{text}");
    assert!(text.contains("a:0\t(ocf:pacemaker:Dummy):\t Unpromoted n1"), "{text}");
}

#[test]
fn negative_clone_score_overrides_instance_stickiness() {
    let sticky = r#"<nvpair id="s" name="resource-stickiness" value="200"/>"#;
    let k = clone_xml("k", &primitive_xml("a", 1, sticky), &[]);
    let mut scenario = build_scenario(&[9, 9], &[k], &[location_xml("k", "n1", "-100")]);
    scenario.running_resources = vec![("a", 1)];
    assert!(
        scenario.simulation_stdout().contains("* Started: [ n2 ]"),
        "{}",
        scenario.simulation_stdout()
    );
}

#[test]
fn highest_numbered_surplus_instance_is_stopped() {
    let k = clone_xml("k", &primitive_xml("a", 1, ""), &[("clone-max", "1")]);
    let mut scenario = build_scenario(&[9, 9], &[k], &[location_xml("k", "n2", "100")]);
    scenario.running_resources = vec![("a", 1), ("a", 2)];
    let text = scenario.simulation_stdout();
    assert!(text.contains("Stop       a:1"), "{text}");
    assert!(text.contains("Move       a:0"), "{text}");
}

/// Two nodes and a fence device. `n2` has no `node_state`.
fn cib_with_unseen_node(managed: &str, options: &str) -> String {
    let device = format!(
        r#"<primitive id="f" class="stonith" type="fence_x"><meta_attributes id="f-m">
<nvpair id="f-mm" name="is-managed" value="{managed}"/></meta_attributes></primitive>"#
    );
    build_scenario(&[1, 1], &[device], &[])
        .cib_xml()
        .replace(r#"name="stonith-enabled" value="false""#, options)
        .replace(
            r#"<node_state id="2" uname="n2" in_ccm="true" crmd="online" join="member"
expected="member"><lrm id="2"><lrm_resources></lrm_resources></lrm></node_state>"#,
            "",
        )
}

fn simulate_cib(cib: String) -> String {
    let request = SimulationRequest::parse(["-x", "-", "-S"].map(str::to_owned)).expect("known");
    let now = Moment::from_epoch_seconds(1_700_000_000, 0).expect("in range");
    simulate::simulate_xml(cib, &request, now).expect("scheduled").stdout
}

#[test]
fn no_node_is_fenced_without_managed_resources() {
    let fencing = r#"name="stonith-enabled" value="true""#;
    assert!(simulate_cib(cib_with_unseen_node("true", fencing)).contains("Fencing n2"));
    assert!(!simulate_cib(cib_with_unseen_node("false", fencing)).contains("Fencing n2"));
    let maintained = r#"name="maintenance-mode" value="true""#;
    assert!(!simulate_cib(cib_with_unseen_node("true", maintained)).contains("Fencing n2"));
}

#[test]
fn maintenance_cancels_recurring_monitor() {
    let maintenance = r#"<nvpair id="a-rest" name="maintenance" value="true"/>"#;
    let monitored = primitive_xml("a", 1, maintenance).replace(
        "</primitive>",
        r#"<operations><op id="a-mon" name="monitor" interval="10s"/></operations></primitive>"#,
    );
    let mut scenario = build_scenario(&[9], &[monitored], &[]);
    scenario.running_resources = vec![("a", 1)];
    let monitor = r#"<lrm_rsc_op id="a_monitor_10000" operation="monitor" interval="10000"
call-id="2" rc-code="0" op-status="0" transition-key="2:1:0:x"/></lrm_resource>"#;
    let text = simulate_cib(scenario.cib_xml().replace("</lrm_resource>", monitor));
    assert!(text.contains("cancel=10000 on n1"), "{text}");
    assert!(!text.contains("stop on"), "{text}");
}

#[test]
fn clone_in_opt_in_cluster_is_listed_as_stopped_only_after_probe() {
    let k = clone_xml("k", &primitive_xml("a", 1, ""), &[("target-role", "Stopped")]);
    let cib = build_scenario(&[9, 9], &[k], &[]).cib_xml().replace(
        r#"name="enable-startup-probes" value="false""#,
        r#"name="symmetric-cluster" value="false""#,
    );
    let text = simulate_cib(cib);
    let (before, after) = text.split_once("Revised Cluster Status").expect("both");
    assert!(!before.contains("Stopped (disabled): ["), "{before}");
    assert!(after.contains("Stopped (disabled): [ n1 n2 ]"), "{after}");
}

#[test]
fn infinitely_sticky_dependent_does_not_displace_primary() {
    // `b` is banned from n1, so the group moves to n2 despite its anti-colocation with `o`.
    let group = |stickiness: &str| {
        let sticky = format!(r#"<nvpair id="s" name="resource-stickiness" value="{stickiness}"/>"#);
        let members = primitive_xml("a", 1, &sticky) + &primitive_xml("b", 1, "");
        [format!(r#"<group id="g">{members}</group>"#), primitive_xml("o", 1, "")]
    };
    let apart = r#"<rsc_colocation id="c" rsc="g" with-rsc="o" score="-1000"/>"#.to_owned();
    let moved = |stickiness: &str| {
        let constraints = [apart.clone(), location_xml("b", "n1", "-INFINITY")];
        let mut scenario = build_scenario(&[9, 9], &group(stickiness), &constraints);
        scenario.placement_strategy = "default";
        scenario.running_resources = vec![("a", 1), ("b", 1), ("o", 2)];
        scenario.simulation_stdout().contains("Move       o")
    };
    assert!(moved("100"));
    assert!(!moved("INFINITY"));
}
