//! Tests that promotions never exceed `promoted-max`, even if a promoted instance cannot be
//! demoted.

use tierce_cib::time::Moment;
use tierce_scheduler::simulate::{self, SimulationRequest};

/// A database is promoted on `n1`. By default, `n2` has the higher promotion score.
#[derive(Clone)]
struct PromotionScenario {
    first_node_attributes: String,
    clone_meta: String,
    configured_ops_xml: &'static str,
    /// History entries of the database on `n1` that follow its promotion.
    ops_after_promotion: String,
    promotion_scores: [&'static str; 2],
    extra_resources: &'static str,
    constraints: &'static str,
    extra_histories: [String; 2],
}

impl Default for PromotionScenario {
    fn default() -> Self {
        Self {
            first_node_attributes: String::new(),
            clone_meta: String::new(),
            configured_ops_xml: "",
            ops_after_promotion: String::new(),
            promotion_scores: ["5", "10"],
            extra_resources: "",
            constraints: "",
            extra_histories: [String::new(), String::new()],
        }
    }
}

fn nvpair(name: &str, value: &str) -> String {
    format!(r#"<nvpair id="{name}-{value}" name="{name}" value="{value}"/>"#)
}

fn op_result_xml(call: u32, task: &str, interval: u32, rc: i32, target_rc: i32) -> String {
    format!(
        r#"<lrm_rsc_op id="{task}-{call}" operation="{task}" interval="{interval}"
call-id="{call}" rc-code="{rc}" op-status="0" last-rc-change="1600000000"
transition-key="1:1:{target_rc}:x"/>"#
    )
}

fn history_xml(rsc: &str, agent: &str, results: &str) -> String {
    format!(
        r#"<lrm_resource id="{rsc}" class="ocf" provider="pacemaker"
type="{agent}">{results}</lrm_resource>"#
    )
}

impl PromotionScenario {
    fn cib_xml(&self) -> String {
        let started = op_result_xml(1, "start", 0, 0, 0);
        let promoted = format!(
            "{started}{}{}",
            op_result_xml(2, "promote", 0, 0, 0),
            self.ops_after_promotion
        );
        let mut status = String::new();
        for (i, results) in [promoted, started].iter().enumerate() {
            let (n, score) = (i + 1, nvpair("master-db", self.promotion_scores[i]));
            let history = history_xml("db", "Stateful", results) + &self.extra_histories[i];
            status.extend([format!(
                r#"<node_state id="{n}" uname="n{n}" in_ccm="true" crmd="online" join="member"
expected="member">
<transient_attributes id="{n}">
<instance_attributes id="s{n}">{score}</instance_attributes></transient_attributes>
<lrm id="{n}"><lrm_resources>{history}</lrm_resources></lrm></node_state>"#
            )]);
        }
        let options =
            nvpair("stonith-enabled", "false") + &nvpair("enable-startup-probes", "false");
        let Self {
            first_node_attributes: node,
            clone_meta: clone,
            configured_ops_xml: operations,
            extra_resources: resources,
            constraints,
            ..
        } = self;
        format!(
            r#"<cib have-quorum="1" dc-uuid="1" validate-with="pacemaker-3.9"><configuration>
<crm_config>
<cluster_property_set id="o">{options}</cluster_property_set></crm_config>
<nodes><node id="1" uname="n1"><instance_attributes id="a1">{node}</instance_attributes></node>
<node id="2" uname="n2"/></nodes>
<resources><clone id="db-clone"><meta_attributes id="db-m">{promotable}{clone}</meta_attributes>
<primitive id="db" class="ocf" provider="pacemaker" type="Stateful">
<operations>{operations}</operations></primitive></clone>
{resources}</resources><constraints>{constraints}</constraints></configuration>
<status>{status}</status></cib>"#,
            promotable = nvpair("promotable", "true"),
        )
    }

    /// Returns lines such as `db promote on n2`, in execution order.
    fn executed_actions(&self) -> Vec<String> {
        let args = ["-x", "-", "-S"].map(str::to_owned);
        let request = SimulationRequest::parse(args).expect("the options are known");
        let now = Moment::from_epoch_seconds(1_700_000_000, 0).expect("it is in range");
        let text = simulate::simulate_xml(self.cib_xml(), &request, now)
            .expect("it can be scheduled")
            .stdout;
        let lines = text.lines().filter_map(|l| l.trim().strip_prefix("* Resource action: "));
        lines.map(|l| l.split_whitespace().collect::<Vec<_>>().join(" ")).collect()
    }

    fn promotion_count(&self) -> usize {
        self.executed_actions().iter().filter(|step| step.contains(" promote ")).count()
    }
}

#[test]
fn higher_promotion_score_takes_over_promoted_role() {
    assert_eq!(
        PromotionScenario::default().executed_actions(),
        ["db demote on n1", "db promote on n2"]
    );
}

#[test]
fn stuck_promoted_instance_counts_towards_promoted_max() {
    let blocking_monitor =
        r#"<op id="w" name="monitor" interval="10s" role="Promoted" on-fail="block"/>"#;
    let blocking_demote = r#"<op id="d" name="demote" interval="0" on-fail="block"/>"#;
    let base = PromotionScenario::default();
    let scenarios = [
        PromotionScenario { first_node_attributes: nvpair("maintenance", "true"), ..base.clone() },
        PromotionScenario {
            configured_ops_xml: blocking_monitor,
            ops_after_promotion: op_result_xml(3, "monitor", 10_000, 1, 8),
            ..base.clone()
        },
        PromotionScenario {
            configured_ops_xml: blocking_demote,
            ops_after_promotion: op_result_xml(3, "demote", 0, 1, 0),
            ..base.clone()
        },
    ];
    for mut scenario in scenarios {
        assert_eq!(scenario.promotion_count(), 0, "{:#?}", scenario.executed_actions());
        // The stuck instance occupies only one of two promotion slots.
        scenario.clone_meta = nvpair("promoted-max", "2");
        assert_eq!(scenario.promotion_count(), 1, "{:#?}", scenario.executed_actions());
    }
}

#[test]
fn location_preference_does_not_promote_second_instance() {
    let elsewhere = r#"<rsc_location id="l" rsc="db-clone" role="Promoted" node="n2"
score="INFINITY"/><rsc_location id="k" rsc="db-clone" node="n1" score="-INFINITY"/>"#;
    let scenario = PromotionScenario {
        first_node_attributes: nvpair("maintenance", "true"),
        constraints: elsewhere,
        ..PromotionScenario::default()
    };
    assert_eq!(scenario.executed_actions(), [""; 0]);
}

#[test]
fn failed_address_moves_without_moving_promoted_database() {
    let scenario = PromotionScenario {
        promotion_scores: ["150", "100"],
        extra_resources: r#"<primitive id="ip" class="ocf" provider="pacemaker" type="Dummy"/>
<primitive id="test" class="ocf" provider="pacemaker" type="Dummy"/>"#,
        constraints: r#"<rsc_colocation id="c1" rsc="ip" with-rsc="db-clone"
with-rsc-role="Promoted" score="2000"/>
<rsc_colocation id="c2" rsc="test" with-rsc="ip" score="-INFINITY"/>
<rsc_location id="i" rsc="ip" node="n1" score="-INFINITY"/>
<rsc_location id="t" rsc="test" node="n1" score="-INFINITY"/>"#,
        extra_histories: [
            history_xml("ip", "Dummy", &op_result_xml(5, "start", 0, 1, 0)),
            history_xml("test", "Dummy", &op_result_xml(5, "start", 0, 0, 0)),
        ],
        ..PromotionScenario::default()
    };
    assert_eq!(scenario.executed_actions(), ["ip stop on n1", "test stop on n2", "ip start on n2"]);
}
