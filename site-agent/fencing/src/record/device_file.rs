//! Derives a device file from the runs of an agent. docs/how-to/fence-simulator.md describes the
//! format.
//!
//! The responses to `status` before and after "off" give the device's labels for the power state. A
//! request that only "off" sends is taken to be the switching command.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde::Serialize;

use super::dialogue::{Dialogue, Exchange, Transport, last_line};
use super::{AgentRun, unsupported_failure};
use crate::device::Device;
use crate::failure::Failure;
use crate::metadata::AgentMetadata;
use crate::parameter;
use crate::request::AgentAction;

/// Parameters with these prefixes are left out of the device file, because the simulator supplies
/// its own values to connect the agent to the simulated device. `SimulatorDeviceFile::new` makes a
/// few exceptions.
const CONNECTION_PARAMETER_PREFIXES: &[&str] = &[
    "ipaddr",
    "ipport",
    "login",
    "passw",
    "ssl",
    "ssh",
    "secure",
    "identity_file",
    "community",
    "snmp",
    "inet",
    "notls",
    "tls",
    "use_sudo",
    "sudo",
    "verbose",
    "debug",
];

const INITIAL_SCREEN_NAME: &str = "main";

#[derive(Debug, Default, Serialize)]
pub(super) struct SimulatorDeviceFile {
    device: String,
    #[serde(rename = "from")]
    source: &'static str,
    agents: [String; 1],
    #[serde(rename = "speaks")]
    transports: [Transport; 1],
    plugs: [String; 1],
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    hosts: BTreeSet<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[serde(rename = "login")]
    login_prompts: Vec<String>,
    #[serde(skip_serializing_if = "String::is_empty")]
    greeting: String,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    #[serde(rename = "quiet")]
    suppress_echo: bool,
    parameters: BTreeMap<String, String>,
    #[serde(rename = "words")]
    power_labels: PowerLabels,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    screens: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    oids: BTreeMap<String, String>,
    #[serde(rename = "rule")]
    rules: Vec<ResponseRule>,
}

/// The texts with which the device reports the two power states. Both are empty if the plug was not
/// switched during the recording.
#[derive(Debug, Default, PartialEq, Eq, Serialize)]
struct PowerLabels {
    on: String,
    off: String,
}

#[derive(Debug, Serialize)]
struct ResponseRule {
    #[serde(rename = "at")]
    screen: Option<String>,
    #[serde(rename = "hears")]
    request_pattern: String,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    #[serde(rename = "key")]
    is_keystroke: bool,
    #[serde(rename = "does")]
    power_action: Option<&'static str>,
    #[serde(skip_serializing_if = "String::is_empty")]
    #[serde(rename = "says")]
    response: String,
    #[serde(rename = "goes")]
    next_screen: Option<String>,
    status: Option<i32>,
    header: Option<String>,
}

impl SimulatorDeviceFile {
    /// Creates a file without rules. Only the parameters that the agent needs in the simulator are
    /// kept.
    pub(super) fn new(
        device: &Device,
        plug: Option<&String>,
        agent: &AgentMetadata,
        runs: &[AgentRun],
    ) -> Result<Self, Failure> {
        let transport = require_status_runs(runs)?.0.transport;
        let mut parameters = BTreeMap::new();
        for (name, value) in &device.parameters {
            let name = name.replace('-', "_");
            let keep = match name.as_str() {
                "username" | "login" => !matches!(transport, Transport::Ssh | Transport::Snmp),
                "ipport" => transport == Transport::Program,
                "ssl_insecure" => true,
                "ip" => false,
                _ if name.ends_with("_path") => name == "api_path",
                _ => !CONNECTION_PARAMETER_PREFIXES.iter().any(|start| name.starts_with(start)),
            };
            let value = if parameter::is_secret_name(&name) { "secret" } else { value };
            let name = if name == "login" { "username".to_owned() } else { name };
            parameters.extend(keep.then(|| (name, value.to_owned())));
        }
        if parameters.contains_key("ssl_insecure") {
            parameters.insert("ssl_secure".to_owned(), String::new());
        }
        let tools =
            agent.parameter_names.iter().filter(|n| n.ends_with("_path") && *n != "sudo_path");
        for name in tools.filter(|_| transport == Transport::Program) {
            parameters.insert(name.clone(), "${program}".to_owned());
        }
        Ok(Self {
            device: "Write its vendor, model and firmware here".to_owned(),
            source: "capture",
            agents: [device.agent.to_string()],
            transports: [transport],
            plugs: [plug.map_or("1", String::as_str).to_owned()],
            parameters,
            ..Self::default()
        })
    }

    /// Yields the texts that came from the operator and may be private: parameter values and plug
    /// names.
    pub(super) fn redactable_texts_mut(&mut self) -> impl Iterator<Item = &mut String> {
        self.parameters.values_mut().chain(&mut self.plugs)
    }

    /// Derives the rules from `runs` and serializes the file.
    pub(super) fn into_toml(mut self, runs: &[AgentRun]) -> Result<String, Failure> {
        let (first, statuses) = require_status_runs(runs)?;
        // Inferring the power labels needs three status runs: on, off, and on again. Without them,
        // the device file replays the recorded responses verbatim.
        let three = <[&AgentRun; 3]>::try_from(&statuses[..]).ok();
        let inferred =
            three.and_then(|all| infer_power_labels(all.map(|run| &*run.dialogue.exchanges)));
        let (inferred, templates) = inferred.unwrap_or_default();
        let hosts = runs.iter().flat_map(|run| &run.dialogue.http_hosts);
        self.hosts = hosts.filter(|host| host.parse::<IpAddr>().is_err()).cloned().collect();
        self.login_prompts.clone_from(&first.login_prompts);
        self.suppress_echo =
            first.transport.is_terminal() && !runs.iter().any(|run| run.dialogue.echoes_input);

        // A menu screen is normally identified by its prompt. If the same request got different
        // responses at the same prompt, the screen's whole text is used instead.
        let by_prompt = ScreenClassifier {
            labels: &inferred,
            transport: first.transport,
            uses_whole_response: false,
        };
        let uses_whole_response =
            first.transport.is_terminal() && !by_prompt.is_deterministic(runs);
        // Put the status runs first: only the first response to a request becomes a rule, and the
        // templates match only the responses of the first status run.
        let ordered: Vec<_> = statuses.iter().copied().chain(runs).collect();
        self.add_response_rules(
            ScreenClassifier { uses_whole_response, ..by_prompt },
            &ordered,
            &templates,
        );
        toml::to_string(&Self { power_labels: inferred, ..self })
            .map_err(|e| unsupported_failure(e.to_string()))
    }

    /// Adds one rule for each distinct pair of screen and request, using the first response to it
    /// in `runs`.
    fn add_response_rules(
        &mut self,
        screens: ScreenClassifier<'_>,
        runs: &[&AgentRun],
        templates: &ResponseTemplates<'_>,
    ) {
        let (transport, switches) = (screens.transport, screens.find_power_requests(runs));
        let greeting = runs.first().map_or("", |run| &run.dialogue.greeting);
        let mut names =
            BTreeMap::from([(screens.screen_after(greeting), INITIAL_SCREEN_NAME.to_owned())]);
        let (greeting, prompt) = screens.split_prompt(&escape_placeholders(greeting));
        (self.greeting, self.screens) =
            (greeting, [(INITIAL_SCREEN_NAME.to_owned(), prompt)].into());
        let mut seen = BTreeSet::new();
        let steps = runs.iter().flat_map(|run| screens.requests_with_screens(run));
        for (step, exchange) in steps.filter(|(step, _)| seen.insert(step.clone())) {
            let Exchange {
                request,
                is_keystroke,
                response,
                status_code: status,
                response_header: header,
            } = exchange.clone();
            let template = templates.get(&(&*exchange.request, &*exchange.response)).cloned();
            let (body, prompt) =
                screens.split_prompt(&template.unwrap_or_else(|| escape_placeholders(&response)));
            if is_snmp_read(transport, &request) {
                self.oids.insert(request, body);
                continue;
            }
            let mut name = |screen| {
                let next = format!("screen-{}", names.len());
                names.entry(screen).or_insert(next).clone()
            };
            let (current_screen, next_screen) =
                (name(step.screen.clone()), name(screens.screen_after(&response)));
            self.screens.entry(current_screen.clone()).or_default();
            self.screens.entry(next_screen.clone()).or_insert(prompt);
            let (request_pattern, power_action) =
                (regex_lite::escape(&request), switches.get(&step).copied());
            let (next_screen, current_screen) = (
                (next_screen != current_screen).then_some(next_screen),
                transport.is_terminal().then_some(current_screen),
            );
            self.rules.push(ResponseRule {
                screen: current_screen,
                request_pattern,
                is_keystroke,
                power_action,
                response: body,
                next_screen,
                status,
                header,
            });
        }
        self.screens.retain(|_, _| transport.is_terminal());
    }
}

/// Returns the dialogue of the first status run, and all status runs. Fails if `tap.py` captured no
/// traffic in any status run.
fn require_status_runs(runs: &[AgentRun]) -> Result<(&Dialogue, Vec<&AgentRun>), Failure> {
    let all: Vec<_> = runs.iter().filter(|run| run.action == AgentAction::Status).collect();
    let not_tapped =
        || unsupported_failure("the agent talks to its device in a way that is not recorded");
    Ok((&all.first().ok_or_else(not_tapped)?.dialogue, all))
}

fn is_snmp_read(transport: Transport, request: &str) -> bool {
    transport == Transport::Snmp && !request.starts_with("set ")
}

/// Breaks up `${`, which the simulator would expand.
fn escape_placeholders(text: &str) -> String {
    text.replace("${", "$ {")
}

/// Maps (request, response) to the response with `${power}` in place of the power label.
type ResponseTemplates<'a> = BTreeMap<(&'a str, &'a str), String>;

/// Finds the device's texts for "on" and "off" by comparing three status checks: on, off, and on
/// again. Returns `None` if no response differs between the first two.
fn infer_power_labels(
    [on, off, on_again]: [&[Exchange]; 3],
) -> Option<(PowerLabels, ResponseTemplates<'_>)> {
    let pairs = on.iter().zip(off).enumerate();
    let differing: Vec<_> =
        pairs.filter(|(_, (a, b))| a.request == b.request && a.response != b.response).collect();
    // Prefer a response that is identical in both "on" checks. Any other may differ from "off" only
    // because it contains a clock or a counter.
    let repeatable = differing.iter().rfind(|(index, (on, _))| on_again.get(*index) == Some(on));
    let (_, (a, b)) = repeatable.or(differing.last())?;
    let (labels, _) = extract_labels_and_template(&a.response, &b.response);
    let mut templates = BTreeMap::new();
    for (_, (on, off)) in differing {
        let (candidate, template) = extract_labels_and_template(&on.response, &off.response);
        templates
            .extend((candidate == labels).then_some(((&*on.request, &*on.response), template)));
    }
    Some((labels, templates))
}

/// Returns the whole words in which the responses differ, and a template with `${power}` in their
/// place.
fn extract_labels_and_template(on: &str, off: &str) -> (PowerLabels, String) {
    let tokens = |text| -> Vec<&str> {
        let all = str::split_inclusive(text, |c: char| !c.is_alphanumeric() && c != '_');
        let word = |token: &str| token.trim_end_matches(|c: char| !c.is_alphanumeric()).len();
        all.flat_map(|token| <[&str; 2]>::from(token.split_at(word(token)))).collect()
    };
    let (mut on, mut off) = (tokens(on), tokens(off));
    on.retain(|token| !token.is_empty());
    off.retain(|token| !token.is_empty());
    let head = on.iter().zip(&off).take_while(|(a, b)| a == b).count();
    let ends = on[head..].iter().rev().zip(off[head..].iter().rev());
    let tail = ends.take_while(|(a, b)| a == b).count();
    let middle = |all: &[&str]| all[head..all.len() - tail].concat();
    let [before, after] =
        [&on[..head], &on[on.len() - tail..]].map(|part| escape_placeholders(&part.concat()));
    (PowerLabels { on: middle(&on), off: middle(&off) }, format!("{before}${{power}}{after}"))
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct RequestOnScreen {
    screen: String,
    request: String,
}

/// Identifies the screens of a terminal menu. Other transports have a single screen.
#[derive(Clone, Copy)]
struct ScreenClassifier<'a> {
    labels: &'a PowerLabels,
    transport: Transport,
    /// Identifies a screen by the whole preceding response instead of only its prompt.
    uses_whole_response: bool,
}

impl ScreenClassifier<'_> {
    /// Removes power labels, whitespace, and the digits of clocks and counters.
    fn strip_volatile_text(&self, response: &str) -> String {
        let mut labels = [&self.labels.on, &self.labels.off];
        labels.sort_by_key(|word| std::cmp::Reverse(word.len()));
        let mut text =
            labels.iter().fold(response.to_owned(), |text, word| text.replace(*word, ""));
        text.retain(|c| !c.is_ascii_digit() && !c.is_whitespace());
        text
    }

    fn screen_after(&self, response: &str) -> String {
        match (self.transport.is_terminal(), self.uses_whole_response) {
            (false, _) => String::new(),
            (true, false) => self.strip_volatile_text(last_line(response)),
            (true, true) => self.strip_volatile_text(response),
        }
    }

    /// Returns the body and the trailing prompt. Only terminals have a prompt.
    fn split_prompt(&self, response: &str) -> (String, String) {
        let prompt = if self.transport.is_terminal() { last_line(response) } else { "" };
        (response[..response.len() - prompt.len()].to_owned(), prompt.to_owned())
    }

    fn requests_with_screens<'a>(&self, run: &'a AgentRun) -> Vec<(RequestOnScreen, &'a Exchange)> {
        let all = &run.dialogue.exchanges;
        let before = [&run.dialogue.greeting].into_iter().chain(all.iter().map(|e| &e.response));
        before
            .zip(all)
            .map(|(before, e)| {
                (
                    RequestOnScreen {
                        screen: self.screen_after(before),
                        request: e.request.clone(),
                    },
                    e,
                )
            })
            .collect()
    }

    /// True if the same request on the same screen always got the same response. Empty responses
    /// are ignored, because an agent exits without waiting for the response to its last request.
    fn is_deterministic(&self, runs: &[AgentRun]) -> bool {
        let mut responses = BTreeMap::new();
        let steps = runs.iter().flat_map(|run| self.requests_with_screens(run));
        steps.filter(|(_, exchange)| !exchange.response.is_empty()).all(|(step, exchange)| {
            let response = self.strip_volatile_text(&exchange.response);
            *responses.entry(step).or_insert_with(|| response.clone()) == response
        })
    }

    /// Finds the requests that switch the power, and maps each to the simulator's action: "off",
    /// "on" or "toggle".
    fn find_power_requests(&self, runs: &[&AgentRun]) -> BTreeMap<RequestOnScreen, &'static str> {
        let steps_for = |action| -> Vec<RequestOnScreen> {
            let runs = runs.iter().filter(|run| run.action == action);
            runs.flat_map(|run| self.requests_with_screens(run)).map(|(step, _)| step).collect()
        };
        let is_read = |step: &RequestOnScreen| is_snmp_read(self.transport, &step.request);
        let (status, mut off, mut on) = (
            steps_for(AgentAction::Status),
            steps_for(AgentAction::Off),
            steps_for(AgentAction::On),
        );
        off.retain(|step| !status.contains(step) && !is_read(step));
        on.retain(|step| !status.contains(step) && !is_read(step));
        // Several requests may be unique to "off" or to "on". On a terminal the first is the
        // command, and the rest confirm it. Elsewhere the last is the command, and the rest prepare
        // it.
        let command = |own: &[RequestOnScreen], other: &[RequestOnScreen]| {
            let mut unique =
                own.iter().filter(|s| !other.contains(s) && !s.request.starts_with("GET "));
            if self.transport.is_terminal() { unique.next() } else { unique.next_back() }.cloned()
        };
        match (command(&off, &on), command(&on, &off)) {
            (Some(off), Some(on)) => [(off, "off"), (on, "on")].into(),
            // "off" and "on" send the same request, as with a power button.
            _ => off.last().map(|step| (step.clone(), "toggle")).into_iter().collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn diff_extracts_whole_word_power_labels() {
        for (on, off, labels, template) in [
            ("1: ON\n", "1: OFF\n", ("ON", "OFF"), "1: ${power}\n"),
            ("\nrunning\n", "\nshut off\n", ("running", "shut off"), "\n${power}\n"),
            ("'POWERED_ON'", "'POWERED_OFF'", ("POWERED_ON", "POWERED_OFF"), "'${power}'"),
            ("${a}\nweb\n", "${a}\n", ("web\n", ""), "$ {a}\n${power}"),
        ] {
            let (inferred, text) = extract_labels_and_template(on, off);
            assert_eq!(((&*inferred.on, &*inferred.off), &*text), (labels, template));
        }
    }
}
