//! Public captures of real devices, converted at test time. Their licence keeps them out of the
//! repository.
//!
//! A dialogue becomes a chain of screens. It has no model, so only the agent runs, and its answer
//! must be the one that the file's name promises. An SNMP walk gives its plugs and its other
//! objects to each of our device files that fits it, and Tierce then fences. Walks with the IF-MIB
//! are so many that each gets one call of the agent, which must shut one port and no other.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Context as _, bail};
use data_encoding::HEXLOWER_PERMISSIVE as HEX;
use regex_lite::{Regex, escape};
use serde_json::Value;

use crate::fault::{Fault, Kind};
use crate::known::Known;
use crate::pool;
use crate::script::{Origin, Rule, Script, Wire, Words, files, library};
use crate::worker::{Cell, Row};

/// The names of dialogues, with their action and the agent's answer. Some recordings of "off"
/// and "already-off" have each other's names, so both accept either success.
const DIALOGUES: &[(&str, &str, &str)] = &[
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
const PORT_NAMES: &str = "1.3.6.1.2.1.2.2.1.2.";

/// All files below a folder.
fn below(folder: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let mut all = Vec::new();
    for path in files(folder)? {
        all.extend(if path.is_dir() { below(&path)? } else { vec![path] });
    }
    Ok(all)
}

/// Reads lines of seconds, speaker and octets. Returns the greeting and the rules.
fn stream(text: &str) -> anyhow::Result<(String, Vec<Rule>)> {
    let negotiation = Regex::new("(?s)\u{ff}\u{fa}.*?\u{ff}\u{f0}|\u{ff}[\u{fb}-\u{fe}].")?;
    let mut turns: Vec<(bool, String)> = Vec::new();
    for line in text.lines() {
        let [_, who, octets, ..] = line.split('\t').collect::<Vec<_>>()[..] else { continue };
        let octets = HEX.decode(octets.trim_start_matches("0x").as_bytes())?;
        let text = octets.into_iter().map(char::from);
        match turns.last_mut() {
            Some((client, said)) if *client == (who == "client") => said.extend(text),
            _ => turns.push((who == "client", text.collect())),
        }
    }
    let (mut greeting, mut rules) = (String::new(), Vec::<Rule>::new());
    for (client, text) in turns {
        let mut text = negotiation.replace_all(&text, "").replace("\r\n", "\n");
        text.retain(|c| c.is_ascii() && c != '\0');
        if client {
            // An empty line gets no rule. Its answer comes early, and waits in the agent's buffer.
            let lines = text.split(['\r', '\n']).map(str::trim).filter(|line| !line.is_empty());
            rules.extend(lines.map(|line| Rule {
                hears: escape(line),
                key: line.contains(char::is_control),
                ..Rule::default()
            }));
        } else {
            *rules.last_mut().map_or(&mut greeting, |rule| &mut rule.says) += &text;
        }
    }
    Ok((greeting, rules))
}

/// Reads calls of a tool or of libcurl. A rule hears only their end: the start has addresses.
fn calls(text: &str) -> anyhow::Result<Vec<Rule>> {
    let rule = |call: &Value| {
        let (request, response) = (&call["request"], &call["response"]);
        let (last, says, status) = if let Some(words) = request["argv"].as_array() {
            (words.last()?.as_str()?, &response["stdout"], &response["return_code"])
        } else {
            // These are libcurl's numbers for the URL and for the HTTP status.
            let path = request["10002"].as_str()?.splitn(4, '/').last()?;
            (path, &response["output"], &response["2097154"])
        };
        Some(Rule {
            hears: format!(".*{}", escape(last)),
            says: says.as_str().unwrap_or_default().to_owned(),
            status: status.as_u64().map(|status| status as u16),
            ..Rule::default()
        })
    };
    let calls: Vec<Value> = serde_json::from_str(text)?;
    calls.iter().map(|call| rule(call).context("a call has an unknown form")).collect()
}

fn dialogue(folder: &Path, path: &Path) -> anyhow::Result<(Cell, &'static str)> {
    let name = path.strip_prefix(folder)?.with_extension("").display().to_string();
    let known = DIALOGUES.iter().find(|(stem, ..)| name.ends_with(&format!("/{stem}")));
    let (_, action, expected) = known.context("the name tells no action")?;
    let (agent, text) = (name.split('/').next().unwrap_or(""), std::fs::read_to_string(path)?);
    let (greeting, mut rules) =
        if text.starts_with('[') { (String::new(), calls(&text)?) } else { stream(&text)? };
    let heard = |pattern: &str| -> anyhow::Result<String> {
        let pattern = Regex::new(pattern)?;
        Ok(pattern.captures(&text).map_or("1", |c| c.get(1).map_or("1", |m| m.as_str())).into())
    };
    let tools = |names: &[&'static str]| names.iter().map(|name| (*name, "${program}")).collect();
    let (wire, plug, parameters): (_, String, Vec<_>) = match agent {
        "apc" => (Wire::Ssh, "1".into(), vec![]),
        "rsa" => (Wire::Telnet, "1".into(), vec![("username", "USERID"), ("password", "PASSW0RD")]),
        "ilo" => {
            (Wire::Tls, "1".into(), vec![("username", "Administrator"), ("password", "password")])
        }
        "docker" => (
            Wire::Https,
            heard(r"containers/(\w+)/")?,
            vec![("ssl_secure", ""), ("ssl_insecure", "1")],
        ),
        "emerson" => (Wire::Program, "1.1.1".into(), tools(&["snmpget_path", "snmpset_path"])),
        "ipmilan" => (Wire::Program, "1".into(), tools(&["ipmitool_path"])),
        _ => bail!("no transport is known for fence_{agent}"),
    };
    let screen = |at: usize| if at == 0 { "main".to_owned() } else { at.to_string() };
    for (at, rule) in rules.iter_mut().enumerate() {
        (rule.at, rule.goes) = (Some(screen(at)), Some(screen(at + 1)));
    }
    let script = Script {
        device: name.clone(),
        from: Origin::Capture,
        agents: vec![format!("fence_{agent}")],
        name,
        speaks: vec![wire],
        plugs: vec![plug],
        named: false,
        plug: None,
        hosts: Vec::new(),
        parameters: parameters.into_iter().map(|(n, value)| (n.into(), value.into())).collect(),
        files: BTreeMap::new(),
        words: Words::default(),
        login: Vec::new(),
        greeting,
        quiet: true,
        only_return: false,
        screens: BTreeMap::new(),
        missing: Rule::default(),
        oids: BTreeMap::new(),
        rules,
    };
    Ok((Cell { action: Some((*action).to_owned()), ..Cell::new(&script, Fault::NONE) }, expected))
}

/// The integers, strings and OIDs among lines of a walk, in the form of `[oids]`.
fn objects<'a>(lines: impl Iterator<Item = &'a str>) -> BTreeMap<String, String> {
    let object = |line: &str| {
        let [oid, tag, value] = line.splitn(3, '|').collect::<Vec<_>>()[..] else { return None };
        // snmpsim marks an object that can be written, and gives its first value.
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

/// The cells of one of our SNMP devices with the plugs and objects of a walk. There are none if the
/// walk lacks the device's power states.
fn walk(ours: &Script, path: &Path, lines: &[&str]) -> Vec<Cell> {
    let state = ours.oids.iter().find(|(_, value)| *value == "i ${power}");
    let Some((state, column)) =
        state.and_then(|(oid, _)| Some((oid, oid.strip_suffix("${plug}")?)))
    else {
        return Vec::new();
    };
    let under = |column| lines.iter().copied().filter(move |line| line.starts_with(column));
    let ids = under(column).filter_map(|line| line[column.len()..].split('|').next());
    // A recording may contain a table twice.
    let mut seen = BTreeSet::new();
    let plugs: Vec<_> = ids.filter(|id| seen.insert(*id)).map(str::to_owned).collect();
    let (device, from) = (path.display().to_string(), Origin::Capture);
    let mut script = Script { device, from, plugs, ..ours.clone() };
    if ours.agents[0] == "fence_ifmib" && !script.plugs.is_empty() {
        script.oids = objects(under(PORT_NAMES));
        script.plugs.reverse();
        script.plug = port_name(&script.oids, &script.plugs[0]);
        script.oids.insert(state.clone(), ours.oids[state].clone());
        return vec![Cell { action: Some("off".to_owned()), ..Cell::new(&script, Fault::NONE) }];
    }
    if script.plugs.len() < 2 {
        return Vec::new();
    }
    script.oids = objects(lines.iter().copied());
    // The states come from the model. So do the names by which the agent finds a plug.
    for (oid, value) in &ours.oids {
        if oid == state || value.contains("${plug}") {
            script.oids.retain(|theirs, _| !theirs.starts_with(oid.trim_end_matches("${plug}")));
            script.oids.insert(oid.clone(), value.clone());
        }
    }
    let mut faults = Fault::all(&script, Wire::Snmp);
    faults.retain(|one| !one.after_off && [Kind::None, Kind::Unreadable].contains(&one.kind));
    faults.into_iter().map(|fault| Cell::new(&script, fault)).collect()
}

/// The name by which an operator can call a port. Without one, the agent gets the port's index.
fn port_name(names: &BTreeMap<String, String>, index: &str) -> Option<String> {
    let value = names.get(&format!("{PORT_NAMES}{index}"))?;
    let name = value.strip_prefix("s ")?;
    let unique = names.values().filter(|other| *other == value).count() == 1;
    // The agent reads a number as an index, and a comma as the end of a name.
    let plain = name.chars().all(|c| (' '..='~').contains(&c) && !",\"\\".contains(c));
    let usable = plain && name == name.trim() && !name.chars().all(|c| c.is_ascii_digit());
    (unique && usable).then(|| name.to_owned())
}

/// Returns whether every capture gives its answer.
pub(crate) fn run(folder: &Path, jobs: usize) -> anyhow::Result<bool> {
    let (mut tasks, library, known) = (Vec::new(), library()?, Known::read()?);
    for path in below(folder)? {
        let name = || path.display().to_string();
        match path.extension().and_then(|end| end.to_str()) {
            Some("log") => {
                let (cell, said) = dialogue(&folder.join("dialogues"), &path).with_context(name)?;
                tasks.push((cell, "dialogues", Some(said)));
            }
            Some("snmprec") => {
                let octets = std::fs::read(&path).with_context(name)?;
                let text = String::from_utf8_lossy(&octets);
                let lines: Vec<_> = text.lines().collect();
                for cell in library.iter().flat_map(|ours| walk(ours, &path, &lines)) {
                    let (what, said) = match (&cell.action, &cell.script.plug) {
                        (None, _) => ("cells on SNMP walks", None),
                        (_, None) => ("IF-MIB devices, by a port's index", Some("Powered OFF")),
                        (_, Some(_)) => ("IF-MIB devices, by a port's name", Some("Powered OFF")),
                    };
                    tasks.push((cell, what, said));
                }
            }
            _ => {}
        }
    }
    let done = AtomicUsize::new(0);
    let results = pool::each(&tasks, jobs, |worker, (cell, what, expected)| {
        let right = |row: &Row| {
            if let Some(said) = expected {
                // A dialogue has no model.
                let is_true = cell.wire != Wire::Snmp || !(row.alive || row.harmed);
                return row.verdict == "done" && row.calls[0].said.contains(said) && is_true;
            }
            let difference = known.compare(cell, row);
            difference.new.is_empty() && difference.gone.is_empty()
        };
        let row = worker.run(cell, |row| !right(row))?;
        if !right(&row) {
            let last = row.transcript.iter().rev().take(3).collect::<Vec<_>>();
            println!("FAILED: {}: {}: {:?} {last:?}", cell.script.device, row.cell, row.calls);
        }
        let done = done.fetch_add(1, Ordering::Relaxed) + 1;
        if done.is_multiple_of(50) {
            eprintln!("{done} of {} cells", tasks.len());
        }
        Ok((*what, right(&row)))
    })?;
    for what in results.iter().map(|(what, _)| *what).collect::<BTreeSet<_>>() {
        let all: Vec<_> = results.iter().filter(|(kind, _)| *kind == what).collect();
        println!("{} of {} {what}", all.iter().filter(|(_, right)| *right).count(), all.len());
    }
    Ok(!results.is_empty() && results.iter().all(|(_, right)| *right))
}
