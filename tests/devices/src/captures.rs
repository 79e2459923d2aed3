//! Replays public captures of real devices to fence agents. The captures are converted at test
//! time, because their licence keeps them out of the repository.
//!
//! A *dialogue* is a recorded session of an agent with a device, and is replayed in order. It has
//! no power model, so the agent runs without Tierce and must print the result that the capture's
//! file name implies.
//!
//! An *SNMP walk* supplies plugs and objects to each matching device file, and Tierce then fences
//! with that device. Walks of network switches (IF-MIB) are so numerous that each gets a single
//! agent call, which must shut down exactly one port.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Context as _, bail};
use data_encoding::HEXLOWER_PERMISSIVE as HEX;
use regex_lite::{Regex, escape};
use serde_json::Value;

use crate::fault::{DeviceFault, DeviceFaultKind};
use crate::known::KnownFindings;
use crate::pool;
use crate::script::{
    DeviceScript, DeviceTransport, PowerLabels, ResponseRule, ScriptOrigin, list_dir_sorted,
    load_all_device_scripts,
};
use crate::worker::{CaseResult, TestCase};

/// Each entry is (file stem, action, text that the output must contain). Some recordings of "off"
/// and "already-off" have swapped names, so both accept either success message.
const EXPECTED_AGENT_OUTPUTS: &[(&str, &str, &str)] = &[
    ("already-off", "off", " OFF"),
    ("already-on", "on", " ON"),
    ("list", "list", ","),
    ("off", "off", " OFF"),
    ("on", "on", " ON"),
    ("reboot", "reboot", "Rebooted"),
    ("status-off", "status", "Status: OFF"),
    ("status-on", "status", "Status: ON"),
];

/// The column ifDescr of RFC 2863.
const IF_DESCR_OID: &str = "1.3.6.1.2.1.2.2.1.2.";

fn list_files_recursively(dir: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for path in list_dir_sorted(dir)? {
        paths.extend(if path.is_dir() { list_files_recursively(&path)? } else { vec![path] });
    }
    Ok(paths)
}

/// Each line of `text` has a time, a sender and hex bytes, separated by tabs. Returns the device's
/// greeting, and one response rule for each non-empty line that the agent sent.
fn parse_terminal_capture(text: &str) -> anyhow::Result<(String, Vec<ResponseRule>)> {
    let negotiation = Regex::new("(?s)\u{ff}\u{fa}.*?\u{ff}\u{f0}|\u{ff}[\u{fb}-\u{fe}].")?;
    let mut turns: Vec<(bool, String)> = Vec::new();
    for line in text.lines() {
        let [_, sender, bytes, ..] = line.split('\t').collect::<Vec<_>>()[..] else { continue };
        let bytes = HEX.decode(bytes.trim_start_matches("0x").as_bytes())?;
        let text = bytes.into_iter().map(char::from);
        match turns.last_mut() {
            Some((client, turn_text)) if *client == (sender == "client") => turn_text.extend(text),
            _ => turns.push((sender == "client", text.collect())),
        }
    }
    let (mut greeting, mut rules) = (String::new(), Vec::<ResponseRule>::new());
    for (client, text) in turns {
        let mut text = negotiation.replace_all(&text, "").replace("\r\n", "\n");
        text.retain(|c| c.is_ascii() && c != '\0');
        if client {
            // An empty input line gets no rule. The device's answer to it is appended to the
            // previous response, and waits in the agent's buffer until the agent reads it.
            let lines = text.split(['\r', '\n']).map(str::trim).filter(|line| !line.is_empty());
            rules.extend(lines.map(|line| ResponseRule {
                request_pattern: escape(line),
                matches_keypress: line.contains(char::is_control),
                ..ResponseRule::default()
            }));
        } else {
            *rules.last_mut().map_or(&mut greeting, |rule| &mut rule.response_template) += &text;
        }
    }
    Ok((greeting, rules))
}

/// Parses a JSON capture of an agent's calls to an external tool or to libcurl. Each rule matches
/// only the last argument or the URL path, because the rest contains the recorded device's address.
fn parse_tool_or_curl_capture(text: &str) -> anyhow::Result<Vec<ResponseRule>> {
    let rule = |call: &Value| {
        let (request, response) = (&call["request"], &call["response"]);
        let (last, body, status) = if let Some(args) = request["argv"].as_array() {
            (args.last()?.as_str()?, &response["stdout"], &response["return_code"])
        } else {
            // The keys are libcurl's constants `CURLOPT_URL` (10002) and `CURLINFO_RESPONSE_CODE`
            // (2097154).
            let path = request["10002"].as_str()?.splitn(4, '/').last()?;
            (path, &response["output"], &response["2097154"])
        };
        Some(ResponseRule {
            request_pattern: format!(".*{}", escape(last)),
            response_template: body.as_str().unwrap_or_default().to_owned(),
            status: status.as_u64().map(|status| status as u16),
            ..ResponseRule::default()
        })
    };
    let calls: Vec<Value> = serde_json::from_str(text)?;
    calls.iter().map(|call| rule(call).context("a call has an unknown form")).collect()
}

fn test_case_from_captured_dialogue(
    dir: &Path,
    path: &Path,
) -> anyhow::Result<(TestCase, &'static str)> {
    let name = path.strip_prefix(dir)?.with_extension("").display().to_string();
    let known =
        EXPECTED_AGENT_OUTPUTS.iter().find(|(stem, ..)| name.ends_with(&format!("/{stem}")));
    let (_, action, expected) = known.context("the file name does not identify an action")?;
    let (agent, text) = (name.split('/').next().unwrap_or(""), std::fs::read_to_string(path)?);
    let (greeting, mut rules) = if text.starts_with('[') {
        (String::new(), parse_tool_or_curl_capture(&text)?)
    } else {
        parse_terminal_capture(&text)?
    };
    let find_plug = |pattern: &str| -> anyhow::Result<String> {
        let pattern = Regex::new(pattern)?;
        Ok(pattern.captures(&text).map_or("1", |c| c.get(1).map_or("1", |m| m.as_str())).into())
    };
    let tools = |names: &[&'static str]| names.iter().map(|name| (*name, "${program}")).collect();
    let (transport, plug, parameters): (_, String, Vec<_>) = match agent {
        "apc" => (DeviceTransport::Ssh, "1".into(), vec![]),
        "rsa" => (
            DeviceTransport::Telnet,
            "1".into(),
            vec![("username", "USERID"), ("password", "PASSW0RD")],
        ),
        "ilo" => (
            DeviceTransport::Tls,
            "1".into(),
            vec![("username", "Administrator"), ("password", "password")],
        ),
        "docker" => (
            DeviceTransport::Https,
            find_plug(r"containers/(\w+)/")?,
            vec![("ssl_secure", ""), ("ssl_insecure", "1")],
        ),
        "emerson" => {
            (DeviceTransport::Program, "1.1.1".into(), tools(&["snmpget_path", "snmpset_path"]))
        }
        "ipmilan" => (DeviceTransport::Program, "1".into(), tools(&["ipmitool_path"])),
        _ => bail!("no transport is known for fence_{agent}"),
    };
    let screen = |index: usize| if index == 0 { "main".to_owned() } else { index.to_string() };
    for (index, rule) in rules.iter_mut().enumerate() {
        (rule.screen, rule.next_screen) = (Some(screen(index)), Some(screen(index + 1)));
    }
    let script = DeviceScript {
        description: name.clone(),
        origin: ScriptOrigin::Capture,
        agents: vec![format!("fence_{agent}")],
        name,
        transports: vec![transport],
        plugs: vec![plug],
        has_named_plugs: false,
        target_alias: None,
        hosts: Vec::new(),
        parameters: parameters.into_iter().map(|(n, value)| (n.into(), value.into())).collect(),
        files: BTreeMap::new(),
        power_labels: PowerLabels::default(),
        login_prompts: Vec::new(),
        greeting,
        no_echo: true,
        only_cr_ends_line: false,
        screens: BTreeMap::new(),
        missing_plug_rule: ResponseRule::default(),
        oids: BTreeMap::new(),
        rules,
    };
    Ok((
        TestCase {
            action: Some((*action).to_owned()),
            ..TestCase::new(&script, DeviceFault::NONE)
        },
        expected,
    ))
}

/// Converts lines of a `.snmprec` file to the `[oids]` table of a device file. Objects other than
/// integers, strings and OIDs are skipped.
fn parse_snmp_objects<'a>(lines: impl Iterator<Item = &'a str>) -> BTreeMap<String, String> {
    let object = |line: &str| {
        let [oid, tag, value] = line.splitn(3, '|').collect::<Vec<_>>()[..] else { return None };
        // snmpsim stores a writable object as `TAG:writecache|value=INITIAL`.
        let writable = tag.strip_suffix(":writecache").zip(value.strip_prefix("value="));
        let (tag, value) = writable.unwrap_or((tag, value));
        let value = match tag {
            "2" => format!("i {value}"),
            "4" => format!("s {value}"),
            "4x" => format!("s {}", String::from_utf8_lossy(&HEX.decode(value.as_bytes()).ok()?)),
            "6" => format!("o {value}"),
            _ => return None,
        };
        Some((oid.to_owned(), value))
    };
    lines.filter_map(object).collect()
}

/// Combines the device file `template` with the plugs and objects of an SNMP walk. Returns no test
/// cases if the walk lacks that device's power-state column.
fn test_cases_from_snmp_walk(
    template: &DeviceScript,
    path: &Path,
    lines: &[&str],
) -> Vec<TestCase> {
    let state = template.oids.iter().find(|(_, value)| *value == "i ${power}");
    let Some((state, column)) =
        state.and_then(|(oid, _)| Some((oid, oid.strip_suffix("${plug}")?)))
    else {
        return Vec::new();
    };
    let under = |column| lines.iter().copied().filter(move |line| line.starts_with(column));
    let ids = under(column).filter_map(|line| line[column.len()..].split('|').next());
    // Drop repeated plug IDs, because a captured walk may contain the same SNMP table twice.
    let mut seen = BTreeSet::new();
    let plugs: Vec<_> = ids.filter(|id| seen.insert(*id)).map(str::to_owned).collect();
    let (device, from) = (path.display().to_string(), ScriptOrigin::Capture);
    let mut script = DeviceScript { description: device, origin: from, plugs, ..template.clone() };
    if template.agents[0] == "fence_ifmib" && !script.plugs.is_empty() {
        script.oids = parse_snmp_objects(under(IF_DESCR_OID));
        script.plugs.reverse();
        script.target_alias = usable_port_name(&script.oids, &script.plugs[0]);
        script.oids.insert(state.clone(), template.oids[state].clone());
        return vec![TestCase {
            action: Some("off".to_owned()),
            ..TestCase::new(&script, DeviceFault::NONE)
        }];
    }
    if script.plugs.len() < 2 {
        return Vec::new();
    }
    script.oids = parse_snmp_objects(lines.iter().copied());
    // Replace the captured power states and plug names with the template's placeholders, so that
    // they follow the power model.
    for (oid, value) in &template.oids {
        if oid == state || value.contains("${plug}") {
            script
                .oids
                .retain(|captured, _| !captured.starts_with(oid.trim_end_matches("${plug}")));
            script.oids.insert(oid.clone(), value.clone());
        }
    }
    let mut faults = DeviceFault::all_applicable(&script, DeviceTransport::Snmp);
    faults.retain(|candidate| {
        !candidate.after_off
            && [DeviceFaultKind::None, DeviceFaultKind::Unreadable].contains(&candidate.kind)
    });
    faults.into_iter().map(|fault| TestCase::new(&script, fault)).collect()
}

/// Returns the `ifDescr` name of the port at `index`. Returns `None` if the name is missing,
/// ambiguous or one that the agent would misparse; the port is then addressed by its index.
fn usable_port_name(names: &BTreeMap<String, String>, index: &str) -> Option<String> {
    let value = names.get(&format!("{IF_DESCR_OID}{index}"))?;
    let name = value.strip_prefix("s ")?;
    let unique = names.values().filter(|other| *other == value).count() == 1;
    // The agent reads a number as an index, and a comma as the end of a name.
    let plain = name.chars().all(|c| (' '..='~').contains(&c) && !",\"\\".contains(c));
    let usable = plain && name == name.trim() && !name.chars().all(|c| c.is_ascii_digit());
    (unique && usable).then(|| name.to_owned())
}

/// Returns `true` if there is at least one capture and all give their expected result.
pub(crate) fn run(dir: &Path, jobs: usize) -> anyhow::Result<bool> {
    let (mut tasks, library, known) =
        (Vec::new(), load_all_device_scripts()?, KnownFindings::load()?);
    for path in list_files_recursively(dir)? {
        let name = || path.display().to_string();
        match path.extension().and_then(|end| end.to_str()) {
            Some("log") => {
                let (case, message) =
                    test_case_from_captured_dialogue(&dir.join("dialogues"), &path)
                        .with_context(name)?;
                tasks.push((case, "dialogues", Some(message)));
            }
            Some("snmprec") => {
                let bytes = std::fs::read(&path).with_context(name)?;
                let text = String::from_utf8_lossy(&bytes);
                let lines: Vec<_> = text.lines().collect();
                for case in library
                    .iter()
                    .flat_map(|template| test_cases_from_snmp_walk(template, &path, &lines))
                {
                    let (category, message) = match (&case.action, &case.script.target_alias) {
                        (None, _) => ("cells on SNMP walks", None),
                        (_, None) => ("IF-MIB devices, by a port's index", Some("Powered OFF")),
                        (_, Some(_)) => ("IF-MIB devices, by a port's name", Some("Powered OFF")),
                    };
                    tasks.push((case, category, message));
                }
            }
            _ => {}
        }
    }
    let completed = AtomicUsize::new(0);
    let results =
        pool::map_in_parallel_sandboxes(&tasks, jobs, |worker, (case, category, expected)| {
            let passed = |result: &CaseResult| {
                if let Some(message) = expected {
                    // Only SNMP walks have a power model to check the agent's output against.
                    let matches_model = case.transport != DeviceTransport::Snmp
                        || !(result.target_alive || result.switched_other_plug);
                    return result.verdict == "done"
                        && result.calls[0].output.contains(message)
                        && matches_model;
                }
                let difference = known.diff_against_result(case, result);
                difference.unexpected.is_empty() && difference.missing.is_empty()
            };
            let result = worker.run_with_retry(case, |result| !passed(result))?;
            if !passed(&result) {
                let last = result.transcript.iter().rev().take(3).collect::<Vec<_>>();
                println!(
                    "FAILED: {}: {}: {:?} {last:?}",
                    case.script.description, result.case_name, result.calls
                );
            }
            let completed = completed.fetch_add(1, Ordering::Relaxed) + 1;
            if completed.is_multiple_of(50) {
                eprintln!("{completed} of {} cells", tasks.len());
            }
            Ok((*category, passed(&result)))
        })?;
    for category in results.iter().map(|(category, _)| *category).collect::<BTreeSet<_>>() {
        let matching: Vec<_> = results.iter().filter(|(kind, _)| *kind == category).collect();
        println!(
            "{} of {} {category}",
            matching.iter().filter(|(_, passed)| *passed).count(),
            matching.len()
        );
    }
    Ok(!results.is_empty() && results.iter().all(|(_, passed)| *passed))
}
