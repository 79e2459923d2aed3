//! Derives a device file from the runs of an agent. docs/fence-simulator.md describes the format.
//!
//! The answers to `status` before and after "off" give the device's words for the power. The
//! request that only "off" sends is the one that switches.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde::Serialize;

use super::dialogue::{Dialogue, Exchange, Wire, last_line};
use super::{Run, unsupported};
use crate::description::Description;
use crate::device::Device;
use crate::failure::Failure;
use crate::request::Verb;
use crate::text;

/// The simulator sets the parameters that begin like this, because it is the other end.
const OF_THE_CONNECTION: &[&str] = &[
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

/// The screen on which a session begins.
const MAIN: &str = "main";

/// A device file.
#[derive(Debug, Default, Serialize)]
pub(super) struct DeviceFile {
    device: String,
    from: &'static str,
    agents: [String; 1],
    speaks: [Wire; 1],
    plugs: [String; 1],
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    hosts: BTreeSet<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    login: Vec<String>,
    #[serde(skip_serializing_if = "String::is_empty")]
    greeting: String,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    quiet: bool,
    parameters: BTreeMap<String, String>,
    words: Words,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    screens: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    oids: BTreeMap<String, String>,
    rule: Vec<Rule>,
}

/// Both are empty if the plug was not switched.
#[derive(Debug, Default, PartialEq, Eq, Serialize)]
struct Words {
    on: String,
    off: String,
}

#[derive(Debug, Serialize)]
struct Rule {
    at: Option<String>,
    hears: String,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    key: bool,
    does: Option<&'static str>,
    #[serde(skip_serializing_if = "String::is_empty")]
    says: String,
    goes: Option<String>,
    status: Option<i32>,
    header: Option<String>,
}

impl DeviceFile {
    /// A file without rules. It has the parameters that the agent needs in the simulator, too.
    pub(super) fn new(
        device: &Device,
        plug: Option<&String>,
        agent: &Description,
        runs: &[Run],
    ) -> Result<Self, Failure> {
        let wire = statuses(runs)?.0.wire;
        let mut parameters = BTreeMap::new();
        for (name, value) in &device.parameters {
            let name = name.replace('-', "_");
            let kept = match name.as_str() {
                "username" | "login" => !matches!(wire, Wire::Ssh | Wire::Snmp),
                "ipport" => wire == Wire::Program,
                "ssl_insecure" => true,
                "ip" => false,
                _ if name.ends_with("_path") => name == "api_path",
                _ => !OF_THE_CONNECTION.iter().any(|start| name.starts_with(start)),
            };
            let value = if text::is_secret(&name) { "secret" } else { value };
            let name = if name == "login" { "username".to_owned() } else { name };
            parameters.extend(kept.then(|| (name, value.to_owned())));
        }
        if parameters.contains_key("ssl_insecure") {
            parameters.insert("ssl_secure".to_owned(), String::new());
        }
        let tools = agent.parameters.iter().filter(|n| n.ends_with("_path") && *n != "sudo_path");
        for name in tools.filter(|_| wire == Wire::Program) {
            parameters.insert(name.clone(), "${program}".to_owned());
        }
        Ok(Self {
            device: "Write its vendor, model and firmware here".to_owned(),
            from: "capture",
            agents: [device.agent.to_string()],
            speaks: [wire],
            plugs: [plug.map_or("1", String::as_str).to_owned()],
            parameters,
            ..Self::default()
        })
    }

    /// The texts that come from the operator.
    pub(super) fn texts(&mut self) -> impl Iterator<Item = &mut String> {
        self.parameters.values_mut().chain(&mut self.plugs)
    }

    /// The text of the file, with the rules that these runs give.
    pub(super) fn write(mut self, runs: &[Run]) -> Result<String, Failure> {
        let (first, statuses) = statuses(runs)?;
        // Without a difference between "on" and "off", the file is only a record of the answers.
        let three = <[&Run; 3]>::try_from(&statuses[..]).ok();
        let found = three.and_then(|all| words(all.map(|run| &*run.dialogue.exchanges)));
        let (found, templates) = found.unwrap_or_default();
        let hosts = runs.iter().flat_map(|run| &run.dialogue.hosts);
        self.hosts = hosts.filter(|host| host.parse::<IpAddr>().is_err()).cloned().collect();
        self.login.clone_from(&first.login);
        self.quiet = first.wire.is_terminal() && !runs.iter().any(|run| run.dialogue.echoes);

        // Prompts tell the screens apart, unless one request then has two answers.
        let by_prompt = Screens { words: &found, wire: first.wire, whole: false };
        let whole = first.wire.is_terminal() && !by_prompt.fit(runs);
        // The first status comes first, because the templates are those of its answers.
        let ordered: Vec<_> = statuses.iter().copied().chain(runs).collect();
        self.add_rules(Screens { whole, ..by_prompt }, &ordered, &templates);
        toml::to_string(&Self { words: found, ..self }).map_err(|e| unsupported(e.to_string()))
    }

    /// The first answer to each step becomes its rule.
    fn add_rules(&mut self, screens: Screens<'_>, runs: &[&Run], templates: &Templates<'_>) {
        let (wire, switches) = (screens.wire, screens.switches(runs));
        let greeting = runs.first().map_or("", |run| &run.dialogue.greeting);
        let mut names = BTreeMap::from([(screens.after(greeting), MAIN.to_owned())]);
        let (greeting, prompt) = screens.split(&literal(greeting));
        (self.greeting, self.screens) = (greeting, [(MAIN.to_owned(), prompt)].into());
        let mut seen = BTreeSet::new();
        let steps = runs.iter().flat_map(|run| screens.steps(run));
        for (step, exchange) in steps.filter(|(step, _)| seen.insert(step.clone())) {
            let Exchange { request, key, answer, status, header } = exchange.clone();
            let template = templates.get(&(&*exchange.request, &*exchange.answer)).cloned();
            let (says, prompt) = screens.split(&template.unwrap_or_else(|| literal(&answer)));
            if is_snmp_read(wire, &request) {
                self.oids.insert(request, says);
                continue;
            }
            let mut name = |screen| {
                let next = format!("screen-{}", names.len());
                names.entry(screen).or_insert(next).clone()
            };
            let (at, goes) = (name(step.0.clone()), name(screens.after(&answer)));
            self.screens.entry(at.clone()).or_default();
            self.screens.entry(goes.clone()).or_insert(prompt);
            let (hears, does) = (regex_lite::escape(&request), switches.get(&step).copied());
            let (goes, at) = ((goes != at).then_some(goes), wire.is_terminal().then_some(at));
            self.rule.push(Rule { at, hears, key, does, says, goes, status, header });
        }
        self.screens.retain(|_, _| wire.is_terminal());
    }
}

/// The dialogue of the first status check, and all of them.
fn statuses(runs: &[Run]) -> Result<(&Dialogue, Vec<&Run>), Failure> {
    let all: Vec<_> = runs.iter().filter(|run| run.verb == Verb::Status).collect();
    let unseen = || unsupported("the agent talks to its device in a way that is not recorded");
    Ok((&all.first().ok_or_else(unseen)?.dialogue, all))
}

fn is_snmp_read(wire: Wire, request: &str) -> bool {
    wire == Wire::Snmp && !request.starts_with("set ")
}

/// A text in which the simulator finds no placeholder.
fn literal(text: &str) -> String {
    text.replace("${", "$ {")
}

/// By request and answer: the answer with `${power}` in it.
type Templates<'a> = BTreeMap<(&'a str, &'a str), String>;

/// Compares the exchanges of three status checks: on, off, and on again.
fn words([on, off, again]: [&[Exchange]; 3]) -> Option<(Words, Templates<'_>)> {
    let pairs = on.iter().zip(off).enumerate();
    let differ: Vec<_> =
        pairs.filter(|(_, (a, b))| a.request == b.request && a.answer != b.answer).collect();
    // An answer with a clock in it differs each time. It is the last choice.
    let returns = differ.iter().rfind(|(at, (on, _))| again.get(*at) == Some(on));
    let (_, (a, b)) = returns.or(differ.last())?;
    let (words, _) = difference(&a.answer, &b.answer);
    let mut templates = BTreeMap::new();
    for (_, (on, off)) in differ {
        let (own, template) = difference(&on.answer, &off.answer);
        templates.extend((own == words).then_some(((&*on.request, &*on.answer), template)));
    }
    Some((words, templates))
}

/// The whole words in which two answers differ, and the answer with `${power}` in their place.
fn difference(on: &str, off: &str) -> (Words, String) {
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
    let [before, after] = [&on[..head], &on[on.len() - tail..]].map(|part| literal(&part.concat()));
    (Words { on: middle(&on), off: middle(&off) }, format!("{before}${{power}}{after}"))
}

/// A screen, and a request on it.
type Step = (String, String);

/// Tells the screens of a terminal apart. The other transports have only one.
#[derive(Clone, Copy)]
struct Screens<'a> {
    words: &'a Words,
    wire: Wire,
    /// By the whole answer before, and not only by its prompt.
    whole: bool,
}

impl Screens<'_> {
    /// An answer without what changes: the power, and the digits of clocks and counters.
    fn steady(&self, answer: &str) -> String {
        let mut words = [&self.words.on, &self.words.off];
        words.sort_by_key(|word| std::cmp::Reverse(word.len()));
        let mut text = words.iter().fold(answer.to_owned(), |text, word| text.replace(*word, ""));
        text.retain(|c| !c.is_ascii_digit() && !c.is_whitespace());
        text
    }

    fn after(&self, answer: &str) -> String {
        match (self.wire.is_terminal(), self.whole) {
            (false, _) => String::new(),
            (true, false) => self.steady(last_line(answer)),
            (true, true) => self.steady(answer),
        }
    }

    /// An answer, and the prompt at its end.
    fn split(&self, answer: &str) -> (String, String) {
        let prompt = if self.wire.is_terminal() { last_line(answer) } else { "" };
        (answer[..answer.len() - prompt.len()].to_owned(), prompt.to_owned())
    }

    fn steps<'a>(&self, run: &'a Run) -> Vec<(Step, &'a Exchange)> {
        let all = &run.dialogue.exchanges;
        let before = [&run.dialogue.greeting].into_iter().chain(all.iter().map(|e| &e.answer));
        before.zip(all).map(|(before, e)| ((self.after(before), e.request.clone()), e)).collect()
    }

    /// Whether each step always has the same answer. An agent does not wait for its last one.
    fn fit(&self, runs: &[Run]) -> bool {
        let mut answers = BTreeMap::new();
        let steps = runs.iter().flat_map(|run| self.steps(run));
        steps.filter(|(_, exchange)| !exchange.answer.is_empty()).all(|(step, exchange)| {
            let answer = self.steady(&exchange.answer);
            *answers.entry(step).or_insert_with(|| answer.clone()) == answer
        })
    }

    /// The steps that switch, with the simulator's word for what they do.
    fn switches(&self, runs: &[&Run]) -> BTreeMap<Step, &'static str> {
        let of = |verb| -> Vec<Step> {
            let runs = runs.iter().filter(|run| run.verb == verb);
            runs.flat_map(|run| self.steps(run)).map(|(step, _)| step).collect()
        };
        let reads = |step: &Step| is_snmp_read(self.wire, &step.1);
        let (status, mut off, mut on) = (of(Verb::Status), of(Verb::Off), of(Verb::On));
        off.retain(|step| !status.contains(step) && !reads(step));
        on.retain(|step| !status.contains(step) && !reads(step));
        // In a menu, the command comes before its confirmation. In HTTP, it comes after the checks.
        let command = |own: &[Step], other: &[Step]| {
            let mut only = own.iter().filter(|s| !other.contains(s) && !s.1.starts_with("GET "));
            if self.wire.is_terminal() { only.next() } else { only.next_back() }.cloned()
        };
        match (command(&off, &on), command(&on, &off)) {
            (Some(off), Some(on)) => [(off, "off"), (on, "on")].into(),
            // A power button.
            _ => off.last().map(|step| (step.clone(), "toggle")).into_iter().collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_power_is_whole_words() {
        for (on, off, words, template) in [
            ("1: ON\n", "1: OFF\n", ("ON", "OFF"), "1: ${power}\n"),
            ("\nrunning\n", "\nshut off\n", ("running", "shut off"), "\n${power}\n"),
            ("'POWERED_ON'", "'POWERED_OFF'", ("POWERED_ON", "POWERED_OFF"), "'${power}'"),
            ("${a}\nweb\n", "${a}\n", ("web\n", ""), "$ {a}\n${power}"),
        ] {
            let (found, text) = difference(on, off);
            assert_eq!(((&*found.on, &*found.off), &*text), (words, template));
        }
    }
}
