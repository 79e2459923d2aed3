//! Differential tests: for the same arguments, these commands and Pacemaker's must produce the same
//! output, exit code and CIB.
#![expect(clippy::disallowed_methods, reason = "only tests")]
#![allow(clippy::unwrap_used)]

use std::process::Command;

use tierce_cib::xml::Element;
use tierce_scheduler::history;
use tierce_tests::skip::has_programs;

use super::*;

fn sample_cib(node: &str) -> String {
    format!(
        r#"<cib validate-with="pacemaker-3.9" admin_epoch="0" epoch="4" num_updates="2"
  have-quorum="1" dc-uuid="1"><configuration>
<crm_config><cluster_property_set id="o"><nvpair id="o1" name="cluster-delay" value="60s"/>
</cluster_property_set></crm_config>
<nodes><node id="1" uname="{node}"><instance_attributes id="n1a">
<nvpair id="n1a-x" name="rack" value="a"/></instance_attributes></node><node id="2" uname="n2"/>
</nodes>
<resources><clone id="dbc"><meta_attributes id="m"><nvpair id="mm" name="promotable" value="true"/>
</meta_attributes>
<primitive id="db" class="ocf" provider="pacemaker" type="Stateful"/></clone>
<primitive id="w" class="ocf" provider="heartbeat" type="Dummy"><utilization id="w-u">
<nvpair id="w-u-c" name="cpu" value="2"/></utilization></primitive></resources>
<constraints><rsc_ticket id="t" rsc="w" ticket="T"/></constraints></configuration>
<status><tickets><ticket_state id="T" granted="true" last-granted="1700000000" standby="false"
  term="7"/></tickets>
<node_state id="1" uname="{node}" in_ccm="true" crmd="online" join="member" expected="member">
<transient_attributes id="1"><instance_attributes id="status-1">
<nvpair id="status-1-master-db" name="master-db" value="100"/></instance_attributes>
</transient_attributes><lrm id="1"><lrm_resources>
<lrm_resource id="db" type="Stateful" class="ocf" provider="pacemaker">
<lrm_rsc_op id="db_last_0" operation_key="db_promote_0" operation="promote"
  transition-key="5:1:0:e" transition-magic="0:0;5:1:0:e" call-id="5" rc-code="0" op-status="0"
  interval="0"/></lrm_resource>
<lrm_resource id="w" type="Dummy" class="ocf" provider="heartbeat">
<lrm_rsc_op id="w_last_0" operation_key="w_start_0" operation="start" transition-key="6:1:0:e"
  transition-magic="0:0;6:1:0:e" call-id="6" rc-code="0" op-status="0" interval="0"/></lrm_resource>
</lrm_resources></lrm></node_state></status></cib>"#
    )
}

/// Appends one line to `out` for `element` and for each descendant, for comparing CIBs. The lines
/// do not depend on whitespace, attribute order, `last-granted` or the attributes of `<cib>`.
fn append_normalized_xml_lines(element: Element<'_>, depth: usize, out: &mut Vec<String>) {
    let mut attributes: Vec<(&str, &str)> = element.attrs().collect();
    attributes.retain(|(name, _)| element.name() != "cib" && *name != "last-granted");
    attributes.sort_unstable();
    out.push(format!("{:depth$}{} {attributes:?}", "", element.name()));
    for child in element.children() {
        append_normalized_xml_lines(child, depth + 1, out);
    }
}

fn normalize_cib(doc: &Document) -> String {
    let mut found = Vec::new();
    append_normalized_xml_lines(doc.root(), 0, &mut found);
    found.join("\n")
}

struct PacemakerComparisonFixture {
    local_node_name: String,
    cib_dir: tempfile::TempDir,
}

#[derive(Debug)]
struct CommandRunResult {
    stdout: String,
    exit_code: u8,
    normalized_cib: String,
    cib_xml: String,
}

impl PacemakerComparisonFixture {
    fn run_tierce_command(&self, argv: &[&str]) -> CommandRunResult {
        self.run_tierce_command_on_cib(sample_cib(&self.local_node_name), argv)
    }

    fn run_tierce_command_on_cib(&self, cib: String, argv: &[&str]) -> CommandRunResult {
        let (node, members) = (self.local_node_name.clone(), vec![self.local_node_name.clone()]);
        let mut context = CommandContext {
            cib: Document::parse(cib).unwrap(),
            node_state: NodeState {
                node,
                role: crate::view::NodeRole::Coordinator,
                coordinator: Some(1),
                quorate: true,
                ring: None,
                members,
                settled: None,
                alarms: Vec::new(),
                active_agent_node: None,
                is_journal_confirmed: false,
                withheld_fencings: Vec::new(),
            },
            calling_resource: Some("db".to_owned()),
            now_unix_secs: 1_700_000_000,
        };
        let args = argv[1..].iter().map(|w| (*w).to_owned()).collect();
        let (out, code) =
            match (PacemakerCommand::from_program_name(argv[0]).unwrap().run)(&context, args) {
                Ok(output) => {
                    history::apply_status_changes(&mut context.cib, &output.status_changes);
                    context.cib = output.new_cib.unwrap_or(context.cib);
                    (output.stdout, 0)
                }
                Err(error) => (String::new(), error.exit_code()),
            };
        CommandRunResult {
            stdout: out,
            exit_code: code,
            normalized_cib: normalize_cib(&context.cib),
            cib_xml: context.cib.to_xml(),
        }
    }

    fn run_real_pacemaker_command(&self, argv: &[&str]) -> CommandRunResult {
        let file = self.cib_dir.path().join("cib.xml");
        std::fs::write(&file, sample_cib(&self.local_node_name)).unwrap();
        let mut program = Command::new(argv[0]);
        program.args(&argv[1..]).env("CIB_file", &file).env("OCF_RESOURCE_INSTANCE", "db");
        let output = program.output().unwrap();
        let doc = Document::parse(std::fs::read_to_string(&file).unwrap()).unwrap();
        let code = u8::try_from(output.status.code().unwrap()).unwrap();
        CommandRunResult {
            stdout: String::from_utf8(output.stdout).unwrap(),
            exit_code: code,
            normalized_cib: normalize_cib(&doc),
            cib_xml: doc.to_xml(),
        }
    }
}

#[test]
fn output_exit_code_and_cib_match_pacemaker() {
    if !has_programs(&["/usr/sbin/crm_attribute"]) {
        return;
    }
    let node = nix::unistd::gethostname().unwrap().into_string().unwrap();
    let fixture = PacemakerComparisonFixture {
        local_node_name: node.clone(),
        cib_dir: tempfile::tempdir().unwrap(),
    };
    let lines = [
        "crm_attribute -n cluster-delay -G",
        "crm_attribute -t crm_config -n cluster-delay -G -q",
        "crm_attribute -n cluster-delay -v 30s",
        "crm_attribute -n cluster-delay -D",
        "crm_attribute -n nothing -D",
        "crm_attribute -n new -v 3",
        "crm_attribute --type crm_config --name x_REPL_INFO -s mysql_replication -v a|b",
        "crm_attribute -t rsc_defaults -n resource-stickiness -v 30",
        "crm_attribute -N NODE -l forever -n rack -G",
        "crm_attribute -N NODE -l forever --query --name rack -q",
        "crm_attribute -N NODE -n rack -v b",
        "crm_attribute -N NODE -n nothing -G -q",
        "crm_attribute -N NODE -n nothing -G -d 4",
        "crm_attribute -l forever -n mem -v -INFINITY",
        "crm_attribute -N n2 -z -n cpu -v 3",
        "crm_attribute -N nobody -n rack -v b",
        "crm_attribute -N NODE -l reboot --name master-db --quiet",
        "crm_attribute -N NODE -l reboot --name master-db -G",
        "crm_attribute -N NODE -l reboot --name good -v 5",
        "crm_attribute -N NODE -l reboot --name nothing -D",
        "crm_attribute -p -v 7",
        "crm_attribute -p -G -q",
        "crm_attribute -p db -N NODE -D",
        "crm_attribute --nonsense",
        "crm_master -l reboot -v 5",
        "crm_master -l reboot -D",
        "crm_ticket -t T --query-xml",
        "crm_ticket -t X --query-xml",
        "crm_ticket -t T -G granted",
        "crm_ticket -t T -G nothing -d 5",
        "crm_ticket -t T -r",
        "crm_ticket -t T -s",
        "crm_ticket -t T -c",
        "crm_resource -Q -r w -z -g cpu",
        "crm_resource -r w -z -p cpu -v 3 -Q",
        "crm_resource --resource w --utilization --delete-parameter cpu -Q",
        "crm_resource -r w -p state -v /x -Q",
        "crm_resource -r w -m -p is-managed -v false -Q",
        "crm_resource -B -r db -N NODE -Q",
        "crm_resource -B -r w -N nobody -Q",
        "crm_master -l reboot -Q -l reboot -v 5",
        "crm_resource -r w -W",
        "crm_resource -r db -W",
        "crm_resource -r dbc -W -Q",
        "crm_resource -r nothing -W",
        "cibadmin -Q -o status",
        "cibadmin -Q --xpath //nvpair[@name='master-db']",
        "cibadmin -Q --xpath //nothing",
    ];
    let (mut mismatches, before) =
        (Vec::new(), normalize_cib(&Document::parse(sample_cib(&node)).unwrap()));
    for line in lines {
        let line = line.replace("NODE", &node);
        let args: Vec<&str> = line.split(' ').collect();
        let (ours, theirs) =
            (fixture.run_tierce_command(&args), fixture.run_real_pacemaker_command(&args));
        // Whitespace is ignored, because the indentation of printed XML depends on the input file.
        let normalize =
            |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ").replace("> <", "><");
        // Standard output must match only for successful queries, which resource agents parse.
        // Messages about changes and errors are meant for people, and may differ.
        let is_query = theirs.exit_code == 0 && theirs.normalized_cib == before;
        if is_query && normalize(&ours.stdout) != normalize(&theirs.stdout)
            || ours.exit_code != theirs.exit_code
            || ours.normalized_cib != theirs.normalized_cib
        {
            mismatches.push(format!("{line}\n  ours   {ours:?}\n  theirs {theirs:?}"));
        }
    }
    assert!(mismatches.is_empty(), "{}", mismatches.join("\n"));
}

#[test]
fn increments_expand_and_other_values_pass_through() {
    let expand = |value| attribute::expand_increment("good", value, Some("5"));
    assert_eq!(expand("good++"), "6");
    assert_eq!(expand("good+=10"), "15");
    assert_eq!(expand("goodness"), "goodness");
    assert_eq!(attribute::expand_increment("x", "x++", None), "1");
}

#[test]
fn crm_ticket_refuses_to_change_ledger_owned_attributes() {
    let fixture = PacemakerComparisonFixture {
        local_node_name: "n1".to_owned(),
        cib_dir: tempfile::tempdir().unwrap(),
    };
    let before = normalize_cib(&Document::parse(sample_cib("n1")).unwrap());
    for change in ["-g", "-r", "-S granted -v 1", "-D timed", "-S term -v 8", "-S id -v other"] {
        let line = format!("crm_ticket -t T --force {change}");
        let result = fixture.run_tierce_command(&line.split(' ').collect::<Vec<_>>());
        assert_eq!((result.exit_code, &result.normalized_cib), (4, &before), "{line}");
    }
}

#[test]
fn refresh_deletes_ticket_resource_history_only_if_probe_follows() {
    let fixture = PacemakerComparisonFixture {
        local_node_name: "n1".to_owned(),
        cib_dir: tempfile::tempdir().unwrap(),
    };
    for (discovery, kept) in [("always", false), ("never", true)] {
        let location = format!(
            "<constraints><rsc_location id='l' rsc='w' node='n1' score='1'
              resource-discovery='{discovery}'/>"
        );
        let cib = sample_cib("n1").replace("<constraints>", &location);
        let result =
            fixture.run_tierce_command_on_cib(cib, &["crm_resource", "--refresh", "-r", "w"]);
        assert_eq!(
            (result.exit_code, result.normalized_cib.contains("w_last_0")),
            (0, kept),
            "{discovery}"
        );
    }
}

/// Runs the lines one after the other as node `n1`, and returns the result of the last one.
fn run_lines(cib: String, lines: &[&str]) -> CommandRunResult {
    let fixture = PacemakerComparisonFixture {
        local_node_name: "n1".to_owned(),
        cib_dir: tempfile::tempdir().unwrap(),
    };
    let (first, rest) = lines.split_first().unwrap();
    let result = fixture.run_tierce_command_on_cib(cib, &first.split(' ').collect::<Vec<_>>());
    assert_eq!(result.exit_code, 0, "{first}");
    if rest.is_empty() { result } else { run_lines(result.cib_xml, rest) }
}

/// Pacemaker's own programs cannot answer these calls from a file.
#[test]
fn calls_of_debians_agents_are_answered() {
    for (agent, line, expected) in [
        ("rabbitmq-server-ha", "crm_node -l -p", "n1\n"),
        ("azure-events", "crm_node --list", "2 n2 lost\n"),
        ("azure-events", "crm_resource --list-operations -N n1", "rc=0): complete\n"),
        ("azure-events", "crm_simulate -Ls", "Transition Summary:"),
        ("ifspeed", "attrd_updater -n speed -B 1000 -d 5 -VV", ""),
        ("SysInfo", "attrd_updater -d 0 -S status -n arch -v x86_64", ""),
        ("lxd-info", "attrd_updater -d 0s -D -S state -n lxd_containers", ""),
        ("mariadb", "attrd_updater -p -N n1 -n master-db -Q", "value=\"100\""),
        ("galera", "crm_mon -1X", "<crm_mon"),
        ("heartbeat:ClusterMon", "crm_mon -p /pid -d -i 15 -h /page", "<pre>"),
        ("ClusterMon", "crm_mon -p /pid -d -i 15 --output-as=html --output-to=/page", "<pre>"),
    ] {
        let stdout = run_lines(sample_cib("n1"), &[line]).stdout;
        assert!(stdout.contains(expected), "{agent}: {line}: {stdout}");
    }
    assert_eq!(run_lines(sample_cib("n1"), &["crm_node -l -p"]).stdout, "n1\n");
}

#[test]
fn dampened_value_is_queried_at_once_but_written_later() {
    let (first, lost) =
        ("attrd_updater -n pingd -B 1 -d 30s", "attrd_updater -n pingd -v 0 -d 30s");
    let run = |lines: &[&str]| run_lines(sample_cib("n1"), lines);
    let written = "crm_attribute -l reboot -n pingd -G -q";
    assert_eq!(run(&[first, lost, written]).stdout, "1\n");
    assert!(run(&[first, lost, "attrd_updater -n pingd -Q"]).stdout.contains("value=\"0\""));
    assert_eq!(run(&[first, "attrd_updater -n pingd -D -d 30s", written]).stdout, "1\n");
    assert_eq!(run(&[first, lost, "attrd_updater -n pingd -v 0", written]).stdout, "0\n");
    let recovered = run(&[first, lost, "attrd_updater -n pingd -v 1 -d 30s"]);
    assert_eq!(recovered.normalized_cib, run(&[first]).normalized_cib);
}

#[test]
fn cleanup_extends_to_the_group_and_can_select_an_operation() {
    let cib = sample_cib("n1")
        .replace(r#"<primitive id="w" "#, r#"<group id="g"><primitive id="v"/><primitive id="w" "#)
        .replace(r#"id="v"/>"#, r#"id="v" class="lsb" type="v"/>"#)
        .replace("</primitive></resources>", "</primitive></group></resources>");
    let fail = "crm_attribute -l reboot -n fail-count-w#monitor_10000 -v 1";
    for (options, is_cleared) in [
        ("-r v", true),
        ("-r v --force", false),
        ("-r w -n monitor -I 10s", true),
        ("-r w -n start", false),
    ] {
        let result = run_lines(cib.clone(), &[fail, &format!("crm_resource --cleanup {options}")]);
        assert_eq!(!result.cib_xml.contains("fail-count-w"), is_cleared, "{options}");
    }
}

#[test]
fn cleanup_erases_an_orphan_only_by_name_and_after_a_failed_stop() {
    let cib = sample_cib("n1")
        .replace(r#"<lrm_resource id="w""#, r#"<lrm_resource id="old" tierce-tickets="T""#)
        .replace(r#"operation="start""#, r#"operation="stop""#)
        .replace(r#"call-id="6" rc-code="0""#, r#"call-id="6" rc-code="1""#);
    for (line, is_kept) in
        [("crm_resource --refresh", true), ("crm_resource --cleanup -r old", false)]
    {
        let result = run_lines(cib.clone(), &[line]);
        assert_eq!(result.cib_xml.contains("tierce-tickets"), is_kept, "{line}");
    }
}
