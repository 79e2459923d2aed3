//! Ticket loss scenarios that Pacemaker's regression suite does not cover. See
//! docs/explanation/scheduler.md, "When a ticket is lost".

use std::fmt::Write as _;

use tierce_cib::time::Moment;
use tierce_cib::views::orphans::annotate_orphans;
use tierce_cib::xml::Document;
use tierce_scheduler::history::{GuardedOrphan, NodePresence, StatusChange, apply_status_changes};
use tierce_scheduler::simulate::{self, SimulationRequest};
use tierce_scheduler::{Job, JobKind, Plan, PreparedCluster, ReleasePlan, Step, Task, schedule};
use tierce_tests::scheduler_cases;

fn fixed_time() -> Moment {
    Moment::from_epoch_seconds(1_700_000_000, 0).expect("a moment")
}

#[derive(Clone)]
struct RecordedOp {
    rsc: &'static str,
    task: &'static str,
    rc: i32,
    /// Pacemaker's execution status: 0 means done, and -1 pending.
    op_status: i32,
}

/// Two nodes. `a` and `b` run on `n1` and need the ticket named `T`, with `b` ordered after `a`.
/// `other` needs no ticket.
#[derive(Clone)]
struct SiteFixture {
    has_quorum: bool,
    options: Vec<(&'static str, &'static str)>,
    loss_policy: &'static str,
    /// Appended to the history of `n1`.
    extra_ops: Vec<RecordedOp>,
    has_fence_device: bool,
    in_maintenance: bool,
    first_node_online: bool,
}

impl SiteFixture {
    fn new() -> Self {
        Self {
            has_quorum: true,
            options: Vec::new(),
            loss_policy: "stop",
            extra_ops: Vec::new(),
            has_fence_device: true,
            in_maintenance: false,
            first_node_online: true,
        }
    }

    fn with_option(mut self, name: &'static str, value: &'static str) -> Self {
        self.options.push((name, value));
        self
    }

    fn with_loss_policy(mut self, policy: &'static str) -> Self {
        self.loss_policy = policy;
        self
    }

    fn with_history_entry(
        mut self,
        rsc: &'static str,
        task: &'static str,
        rc: i32,
        status: i32,
    ) -> Self {
        self.extra_ops.push(RecordedOp { rsc, task, rc, op_status: status });
        self
    }

    fn history_xml(&self, node: usize) -> String {
        let mut text = String::new();
        for (id, agent) in [
            ("a", DUMMY_AGENT_ATTRS),
            ("b", DUMMY_AGENT_ATTRS),
            ("other", DUMMY_AGENT_ATTRS),
            ("f", FENCE_AGENT_ATTRS),
        ] {
            if id == "f" && !self.has_fence_device {
                continue;
            }
            let runs = if id == "f" { node == 2 } else { node == 1 };
            let _ = write!(text, r#"<lrm_resource id="{id}" {agent}>"#);
            let mut ops = vec![if runs { ("start", 0, 0) } else { ("monitor", 7, 0) }];
            if node == 1 {
                let extra = self.extra_ops.iter().filter(|op| op.rsc == id);
                ops.extend(extra.map(|op| (op.task, op.rc, op.op_status)));
            }
            for (call, (task, rc, status)) in ops.into_iter().enumerate() {
                let target_rc = if task == "monitor" { 7 } else { 0 };
                let call = if status == -1 { "-1".to_owned() } else { (call + 1).to_string() };
                let _ = write!(
                    text,
                    r#"<lrm_rsc_op id="{id}_{task}_0" operation="{task}" interval="0"
call-id="{call}" rc-code="{rc}"
op-status="{status}" transition-key="1:1:{target_rc}:x"/>"#
                );
            }
            text += "</lrm_resource>";
        }
        text
    }

    fn cib_xml(&self, granted: bool) -> String {
        let mut options = String::new();
        for (k, v) in &self.options {
            let _ = write!(options, r#"<nvpair id="o-{k}" name="{k}" value="{v}"/>"#);
        }
        let primitive = |id: &str| {
            let meta = if self.in_maintenance && id != "other" {
                format!(
                    r#"<meta_attributes id="{id}-m">
<nvpair id="{id}-x" name="maintenance" value="true"/></meta_attributes>"#
                )
            } else {
                String::new()
            };
            format!(r#"<primitive id="{id}" {DUMMY_AGENT_ATTRS}>{meta}</primitive>"#)
        };
        let device = if self.has_fence_device {
            format!(r#"<primitive id="f" {FENCE_AGENT_ATTRS}/>"#)
        } else {
            String::new()
        };
        let (member, process) =
            if self.first_node_online { ("true", "online") } else { ("false", "offline") };
        format!(
            r#"<cib have-quorum="{}" dc-uuid="2" validate-with="pacemaker-3.9" admin_epoch="0"
epoch="1" num_updates="0"><configuration><crm_config>
<cluster_property_set id="o">{options}</cluster_property_set></crm_config>
<nodes><node id="1" uname="n1"/><node id="2" uname="n2"/></nodes>
<resources>{}{}{}{device}</resources><constraints>
<rsc_ticket id="ta" rsc="a" ticket="T" loss-policy="{}"/>
<rsc_ticket id="tb" rsc="b" ticket="T" loss-policy="{}"/>
<rsc_order id="x" first="a" then="b"/></constraints></configuration><status>
<node_state id="1" uname="n1" in_ccm="{member}" crmd="{process}" join="member" expected="member">
<lrm id="1"><lrm_resources>{}</lrm_resources></lrm></node_state>
<node_state id="2" uname="n2" in_ccm="true" crmd="online" join="member" expected="member">
<lrm id="2"><lrm_resources>{}</lrm_resources></lrm></node_state>
<tickets><ticket_state id="T" granted="{granted}" last-granted="1"/></tickets></status></cib>"#,
            u8::from(self.has_quorum),
            primitive("a"),
            primitive("b"),
            primitive("other"),
            self.loss_policy,
            self.loss_policy,
            self.history_xml(1),
            self.history_xml(2),
        )
    }

    fn plan_ticket_loss(&self) -> (Vec<Step>, ReleasePlan) {
        let mut doc = Document::parse(self.cib_xml(false)).expect("it is XML");
        let plan = schedule(&mut doc, fixed_time()).expect("it can be planned");
        (plan.steps(), plan.release_plan("T"))
    }
}

const DUMMY_AGENT_ATTRS: &str = r#"class="ocf" provider="pacemaker" type="Dummy""#;
const FENCE_AGENT_ATTRS: &str = r#"class="stonith" type="fence_x""#;

fn step_descriptions(steps: &[Step]) -> Vec<&str> {
    steps.iter().map(|s| s.description.as_str()).collect()
}

fn release_step_descriptions(steps: &[Step], release: &ReleasePlan) -> Vec<String> {
    let selected = steps.iter().filter(|s| release.step_numbers.contains(&s.number));
    selected.map(|s| s.description.clone()).collect()
}

fn unstopped_resources_with_reasons(release: &ReleasePlan) -> Vec<(&str, &str)> {
    release.remaining_resources.iter().map(|r| (r.resource.as_str(), r.reason.as_str())).collect()
}

/// Deletes `a`, `b`, `other` and all constraints. The stop timeout was 300 s before that.
fn cib_after_deletion(site: &SiteFixture) -> Document {
    let defaults = "<op_defaults><meta_attributes id='d'>
<nvpair id='dt' name='timeout' value='300s'/></meta_attributes></op_defaults></configuration>";
    let old = site.cib_xml(true).replace("</configuration>", defaults);
    let old = Document::parse(old).expect("it is XML");
    let mut new = Document::parse(site.cib_xml(false)).expect("it is XML");
    let deleted = new
        .root()
        .descendants()
        .filter(|e| e.name().starts_with("rsc_") || e.name() == "primitive" && e.id() != Some("f"));
    for element in deleted.map(tierce_cib::xml::Element::node_id).collect::<Vec<_>>() {
        new.remove(element);
    }
    annotate_orphans(&old, &mut new);
    new
}

#[test]
fn release_waits_only_for_active_orphans_of_its_ticket() {
    let site = SiteFixture::new().with_history_entry("b", "stop", 0, 0);
    for site in [site.clone(), site.with_history_entry("a", "stop", 193, -1)] {
        let mut doc = cib_after_deletion(&site);
        let plan = schedule(&mut doc, fixed_time()).unwrap();
        let release = plan.release_plan("T");
        assert_eq!(release_step_descriptions(&plan.steps(), &release), ["stop a on n1"]);
        assert_eq!(plan.orphan_stop_timeout("T").as_secs(), 300);
        assert_eq!(plan.release_plan("U"), ReleasePlan::default());
        assert_eq!(Vec::from_iter(plan.active_orphans_on("n1")), ["a", "other"]);
        assert!(plan.active_orphans_on("n2").is_empty());
        assert_eq!(Vec::from_iter(plan.orphans_awaiting_stop()), ["a", "other"]);
    }
}

#[test]
fn release_waits_for_an_orphan_despite_a_cleanup() {
    // The only entry of `a` is a last failure, as after a probe that has found it running.
    let xml = cib_after_deletion(&SiteFixture::new()).to_xml();
    let mut doc = Document::parse(xml.replace("a_start_0", "a_last_failure_0")).unwrap();
    let node = || "n1".to_owned();
    let changes = [
        StatusChange::ClearFailures { node: node(), rsc: "a".into(), op: None },
        StatusChange::DeleteHistory { node: node(), rsc: "a".into(), instance: "a".into() },
        StatusChange::DeleteHistoryAfterStop {
            node: node(),
            rsc: "b".into(),
            instance: "b".into(),
        },
    ];
    apply_status_changes(&mut doc, &changes);
    let plan = schedule(&mut doc, fixed_time()).unwrap();
    assert_eq!(release_step_descriptions(&plan.steps(), &plan.release_plan("T")), ["stop a on n1"]);
}

#[test]
fn release_waits_for_orphans_on_a_node_that_has_rejoined() {
    let mut doc = cib_after_deletion(&SiteFixture::new());
    let changes = [
        StatusChange::ResetJoiningNode { node: "n1".into() },
        StatusChange::NodePresence { node: "n1".into(), presence: NodePresence::Member },
    ];
    apply_status_changes(&mut doc, &changes);
    let plan = schedule(&mut doc, fixed_time()).unwrap();
    assert_eq!(Vec::from_iter(plan.active_orphans_on("n1")), ["a", "b"]);
    assert!(plan.has_active_orphan("T"));
}

#[test]
fn release_waits_for_an_orphan_that_only_its_guard_remembers() {
    let mut doc = cib_after_deletion(&SiteFixture::new());
    for node in ["n1", "n2"] {
        let status_loss = [NodePresence::Left, NodePresence::Member]
            .map(|presence| StatusChange::NodePresence { node: node.into(), presence });
        apply_status_changes(&mut doc, &status_loss);
    }
    let orphan = GuardedOrphan {
        node: "n1".into(),
        rsc: "a".into(),
        agent: "ocf:pacemaker:Dummy".into(),
        tickets: vec!["T".into()],
        stop_timeout: std::time::Duration::from_secs(70),
        timestamp: 1,
    };
    apply_status_changes(&mut doc, &[StatusChange::RestoreOrphan(Box::new(orphan))]);
    let plan = schedule(&mut doc, fixed_time()).unwrap();
    assert_eq!(release_step_descriptions(&plan.steps(), &plan.release_plan("T")), ["stop a on n1"]);
    assert_eq!(plan.orphan_stop_timeout("T").as_secs(), 70);
}

#[test]
fn release_names_orphans_that_are_left_running() {
    let site = SiteFixture::new().with_option("stop-orphan-resources", "false");
    let mut doc = cib_after_deletion(&site);
    let plan = schedule(&mut doc, fixed_time()).unwrap();
    let reason = "it was deleted, but stop-removed-resources (stop-orphan-resources) is false";
    let release = plan.release_plan("T");
    assert_eq!(unstopped_resources_with_reasons(&release), [("a", reason), ("b", reason)]);
    assert!(plan.has_active_unmanaged_resource("T"));
    assert!(plan.orphans_awaiting_stop().is_empty());
}

#[test]
fn release_stops_all_dependents_in_reverse_order() {
    let (steps, release) = SiteFixture::new().plan_ticket_loss();
    assert_eq!(release_step_descriptions(&steps, &release), ["stop b on n1", "stop a on n1"]);
    assert_eq!(unstopped_resources_with_reasons(&release), []);
}

#[test]
fn release_stops_dependents_under_every_no_quorum_policy() {
    for policy in ["stop", "freeze", "ignore", "demote"] {
        let mut site = SiteFixture::new().with_option("no-quorum-policy", policy);
        site.has_quorum = false;
        let (steps, release) = site.plan_ticket_loss();
        assert_eq!(
            release_step_descriptions(&steps, &release),
            ["stop b on n1", "stop a on n1"],
            "{policy}"
        );
        assert_eq!(unstopped_resources_with_reasons(&release), [], "{policy}");
    }
}

#[test]
fn inquorate_release_fences_online_node_but_not_lost_node() {
    let mut site = SiteFixture::new().with_loss_policy("fence");
    site.has_quorum = false;
    let (steps, release) = site.plan_ticket_loss();
    let fenced = release_step_descriptions(&steps, &release);
    assert!(fenced.contains(&"fence n1 (reboot)".to_owned()), "{fenced:?}");
    assert_eq!(unstopped_resources_with_reasons(&release), []);
    site.first_node_online = false;
    let (steps, release) = site.plan_ticket_loss();
    assert!(!step_descriptions(&steps).iter().any(|w| w.starts_with("fence")), "{steps:#?}");
    let remaining: Vec<&str> =
        release.remaining_resources.iter().map(|r| r.resource.as_str()).collect();
    assert_eq!(remaining, ["a", "b"]);
}

#[test]
fn release_fences_node_after_failed_stop() {
    let (steps, release) =
        SiteFixture::new().with_history_entry("b", "stop", 1, 0).plan_ticket_loss();
    let actions = release_step_descriptions(&steps, &release);
    let fence = actions.iter().position(|w| w == "fence n1 (reboot)").expect("n1 is fenced");
    let stop = actions.iter().position(|w| w == "stop a on n1").expect("a counts as stopped then");
    assert!(fence < stop, "{actions:?}");
    assert_eq!(unstopped_resources_with_reasons(&release), []);
}

#[test]
fn failed_stop_without_fencing_is_reported_as_remaining() {
    let (steps, release) = SiteFixture::new()
        .with_option("fencing-enabled", "false")
        .with_history_entry("b", "stop", 1, 0)
        .plan_ticket_loss();
    assert!(!step_descriptions(&steps).contains(&"stop b on n1"), "{steps:#?}");
    assert!(
        unstopped_resources_with_reasons(&release)
            .contains(&("b", "its stop failed, and it is blocked")),
        "{release:?}"
    );
}

#[test]
fn stop_operations_include_resources_in_maintenance() {
    let site = SiteFixture { in_maintenance: true, ..SiteFixture::new() };
    let mut doc = Document::parse(site.cib_xml(false)).unwrap();
    let plan = schedule(&mut doc, fixed_time()).unwrap();
    assert!(plan.release_plan("T").step_numbers.is_empty(), "it is in maintenance");
    let on = |node: &str| -> Vec<_> {
        let ends = plan.stop_operations("T", node).into_iter();
        ends.map(|end| (end.operation.record.rsc, end.operation.record.task, end.active)).collect()
    };
    let [a, b] = ["a", "b"].map(ToOwned::to_owned);
    assert_eq!(on("n1"), [(b.clone(), Task::Stop, true), (a.clone(), Task::Stop, true)]);
    assert_eq!(on("n2"), [(b, Task::Stop, false), (a, Task::Stop, false)]);
    assert!(
        plan.stop_operations("another", "n1").is_empty()
            && plan.stop_operations("T", "n3").is_empty()
    );
}

#[test]
fn release_does_not_wait_for_unrelated_pending_operation() {
    let site = SiteFixture::new().with_history_entry("other", "monitor", 193, -1);
    let (steps, release) = site.plan_ticket_loss();
    assert_eq!(release_step_descriptions(&steps, &release), ["stop b on n1", "stop a on n1"]);
    let first = steps.iter().find(|s| s.description == "stop b on n1").expect("it stops");
    assert_eq!(first.prerequisites, Vec::<usize>::new(), "nothing is waited for");
    assert_eq!(unstopped_resources_with_reasons(&release), []);
}

#[test]
fn release_stops_resource_with_pending_start() {
    let (steps, release) = SiteFixture::new()
        .with_history_entry("b", "stop", 0, 0)
        .with_history_entry("b", "start", 193, -1)
        .plan_ticket_loss();
    assert_eq!(release_step_descriptions(&steps, &release), ["stop b on n1", "stop a on n1"]);
    assert_eq!(unstopped_resources_with_reasons(&release), []);
    assert!(!step_descriptions(&steps).iter().any(|w| w.starts_with("start b")), "{steps:#?}");
}

#[test]
fn release_stops_dependents_without_fence_device() {
    let mut site = SiteFixture::new();
    site.has_fence_device = false;
    let (steps, release) = site.plan_ticket_loss();
    assert_eq!(release_step_descriptions(&steps, &release), ["stop b on n1", "stop a on n1"]);
    assert_eq!(unstopped_resources_with_reasons(&release), []);
}

#[test]
fn resources_in_maintenance_are_reported_as_remaining() {
    let mut site = SiteFixture::new();
    site.in_maintenance = true;
    let (steps, release) = site.plan_ticket_loss();
    assert!(
        !step_descriptions(&steps)
            .iter()
            .any(|w| w.starts_with("stop a") || w.starts_with("stop b"))
    );
    assert_eq!(release.step_numbers, Vec::<usize>::new());
    let reason = "it is in maintenance";
    assert_eq!(unstopped_resources_with_reasons(&release), [("a", reason), ("b", reason)]);
    let (_, release) =
        SiteFixture::new().with_option("maintenance-mode", "true").plan_ticket_loss();
    assert_eq!(unstopped_resources_with_reasons(&release), [("a", reason), ("b", reason)]);
}

#[test]
fn group_member_blocked_by_unmanaged_successor_is_reported_as_remaining() {
    let unmanaged = r#"<meta_attributes id="b-m">
<nvpair id="b-x" name="is-managed" value="false"/></meta_attributes>"#;
    let (head, rest) = SiteFixture::new()
        .cib_xml(false)
        .split_once("<resources>")
        .map(to_owned_pair)
        .expect("both");
    let (_, tail) = rest.split_once("</constraints>").map(to_owned_pair).expect("constraints");
    let group = format!(
        r#"<group id="g"><primitive id="a" {DUMMY_AGENT_ATTRS}/>
<primitive id="b" {DUMMY_AGENT_ATTRS}>{unmanaged}</primitive></group>"#
    );
    let ticket = r#"<rsc_ticket id="tg" rsc="g" ticket="T" loss-policy="stop"/>"#;
    let text =
        format!("{head}<resources>{group}</resources><constraints>{ticket}</constraints>{tail}");
    let text = text
        .replace(r#"id="o">"#, r#"id="o"><nvpair id="n" name="stonith-enabled" value="false"/>"#);
    let mut doc = Document::parse(text).expect("it is XML");
    let plan = schedule(&mut doc, fixed_time()).expect("it can be planned");
    let release = plan.release_plan("T");
    assert!(
        !step_descriptions(&plan.steps())
            .iter()
            .any(|w| w.starts_with("stop a") || w.starts_with("stop b"))
    );
    assert_eq!(release.step_numbers, Vec::<usize>::new());
    let held = "it can not be stopped: node availability";
    assert_eq!(
        unstopped_resources_with_reasons(&release),
        [("a", held), ("b", "it is not managed")]
    );
}

fn to_owned_pair((a, b): (&str, &str)) -> (String, String) {
    (a.to_owned(), b.to_owned())
}

#[test]
fn frozen_resources_are_reported_as_remaining() {
    let (_, release) = SiteFixture::new().with_loss_policy("freeze").plan_ticket_loss();
    let reason = "it is blocked, or frozen by its loss-policy";
    assert_eq!(unstopped_resources_with_reasons(&release), [("a", reason), ("b", reason)]);
}

fn ticket_names(doc: &Document) -> Vec<String> {
    let mut names: Vec<String> = doc
        .root()
        .descendants()
        .filter(|e| e.name() == "rsc_ticket")
        .filter_map(|e| e.attr("ticket").map(str::to_owned))
        .collect();
    names.sort();
    names.dedup();
    names
}

/// Revokes, grants, puts on standby and activates each ticket in turn. Planning from a
/// `PreparedCluster` must give the same graph as a simulation from scratch. Returns the number of
/// graphs compared.
fn assert_ticket_replans_match_full_pass(text: &str, name: &str) -> usize {
    let doc = Document::parse(text).expect("it is XML");
    let mut prepared_doc = doc.clone();
    let Ok(mut prepared) = PreparedCluster::from_cib(&mut prepared_doc, fixed_time()) else {
        return 0;
    };
    let mut count = 0;
    for ticket in ticket_names(&doc) {
        for (option, granted, standby) in [
            ("--ticket-revoke", Some(false), None),
            ("--ticket-grant", Some(true), None),
            ("--ticket-standby", None, Some(true)),
            ("--ticket-activate", None, Some(false)),
        ] {
            let state = doc
                .root()
                .descendants()
                .find(|e| e.name() == "ticket_state" && e.id() == Some(&ticket));
            let is = |attribute: &str| state.and_then(|s| s.attr(attribute)) == Some("true");
            let (was_granted, was_standby) = (is("granted"), is("standby"));
            let args = ["-x", "-", "-R", "-G", "graph", option, &ticket].map(str::to_owned);
            let request = SimulationRequest::parse(args).expect("the options are known");
            let full = simulate::simulate_xml(text.to_owned(), &request, fixed_time())
                .expect("it can be planned");
            prepared.set_ticket(
                &ticket,
                granted.unwrap_or(was_granted),
                standby.unwrap_or(was_standby),
            );
            // Skip CIBs with an `execution-date`. The full simulation plans for that date, while
            // `prepared` plans for `fixed_time`, so their graphs may differ.
            if doc.root().attr("execution-date").is_none() {
                let plan = prepared.plan().expect("it can be planned");
                assert_eq!(plan.graph_xml(), full.graph_xml, "{name}: {option} {ticket}");
                count += 1;
            }
            prepared.set_ticket(&ticket, was_granted, was_standby);
        }
    }
    count
}

#[test]
fn replanning_after_ticket_change_matches_full_pass() {
    let site = SiteFixture::new();
    assert_eq!(assert_ticket_replans_match_full_pass(&site.cib_xml(true), "site"), 4);
    let files = scheduler_cases::input_cib_paths();
    if files.is_empty() {
        return;
    }
    let mut count = 0;
    for file in files {
        let text = std::fs::read_to_string(&file).expect("a case is readable");
        count += assert_ticket_replans_match_full_pass(&text, &file.display().to_string());
    }
    assert!(count > 100, "only {count} changes were compared");
}

/// Besides stops, a release may contain steps such as notifications and probes. It must contain no
/// start or migration, because waiting for one would delay giving the ticket back.
fn assert_release_starts_nothing(plan: &Plan<'_>, ticket: &str, name: &str) {
    let release = plan.release_plan(ticket);
    for step in plan.steps().iter().filter(|s| release.step_numbers.contains(&s.number)) {
        let is_allowed = step.is_pseudo_action
            || step.description.starts_with("probe ")
            || matches!(
                step.task,
                Task::Stop
                    | Task::Demote
                    | Task::Fence
                    | Task::Notify
                    | Task::Cancel
                    | Task::ClearFailcount
            );
        assert!(is_allowed, "{name}: the release of {ticket} waits for: {}", step.description);
    }
}

#[test]
fn release_never_waits_for_starts_or_migrations() {
    let files = scheduler_cases::input_cib_paths();
    if files.is_empty() {
        return;
    }
    for file in files {
        let text = std::fs::read_to_string(&file).expect("a case is readable");
        let doc = Document::parse(text).expect("it is XML");
        let mut prepared_doc = doc.clone();
        let Ok(mut prepared) = PreparedCluster::from_cib(&mut prepared_doc, fixed_time()) else {
            continue;
        };
        for ticket in ticket_names(&doc) {
            prepared.set_ticket(&ticket, false, false);
            let plan = prepared.plan().expect("it can be planned");
            assert_release_starts_nothing(&plan, &ticket, &file.display().to_string());
        }
    }
}

/// `other` has no ticket constraint of its own, but cannot run without `a`.
#[test]
fn indirect_dependent_stops_on_release_and_needs_ticket_to_start() {
    let colocation = r#"<rsc_colocation id="y" rsc="other" with-rsc="a" score="INFINITY"/>"#;
    for constraint in [colocation, r#"<rsc_order id="y" first="a" then="other"/>"#] {
        let with_constraint =
            |text: String| text.replace("<constraints>", &format!("<constraints>{constraint}"));
        let lost = with_constraint(SiteFixture::new().cib_xml(false));
        let mut doc = Document::parse(lost.clone()).unwrap();
        let plan = schedule(&mut doc, fixed_time()).unwrap();
        let steps = release_step_descriptions(&plan.steps(), &plan.release_plan("T"));
        assert!(steps.iter().any(|step| step.contains("other")), "{constraint}: {steps:?}");
        assert_eq!(plan.stop_operations("T", "n1")[0].operation.record.rsc, "other");

        let head = format!(r#"<primitive id="other" {DUMMY_AGENT_ATTRS}>"#);
        let meta = r#"<meta_attributes id="m"><nvpair id="n" name="is-managed" value="false"/>"#;
        let unmanaged = lost.replace(&head, &format!("{head}{meta}</meta_attributes>"));
        let mut doc = Document::parse(unmanaged).unwrap();
        let remains =
            schedule(&mut doc, fixed_time()).unwrap().release_plan("T").remaining_resources;
        assert!(
            remains.iter().any(|remaining| remaining.resource == "other"),
            "{constraint}: {remains:?}"
        );

        let mut doc = Document::parse(with_constraint(
            SiteFixture::new().with_history_entry("other", "stop", 0, 0).cib_xml(true),
        ))
        .unwrap();
        let guarded = |job: &Job| match &job.kind {
            JobKind::Operation(start) => start.required_tickets == ["T"],
            _ => false,
        };
        assert!(
            schedule(&mut doc, fixed_time()).unwrap().jobs().iter().any(guarded),
            "{constraint}"
        );
    }
}
