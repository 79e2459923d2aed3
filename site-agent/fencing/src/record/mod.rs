//! Turns a real device into a device file for the simulator, without secrets.
//!
//! Data flow: the unmodified agent runs with `tap.py` → `dialogue` (requests and answers) →
//! `redact` (stand-ins) → `file` (rules, and the words for "on" and "off").
//!
//! For operators: docs/fence-record.md.

mod dialogue;
mod file;
mod redact;

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;
use std::sync::Arc;
use std::time::Instant;

use dialogue::Dialogue;
use file::DeviceFile;
use redact::Redactor;
pub use redact::Replaced;

use crate::agents::{self, Folders, fence, python};
use crate::core::{Answer, Id, Order, Power};
use crate::description::Description;
use crate::device::{Agent, Device, Outlet};
use crate::error::FencingError;
use crate::failure::{Failure, FailureKind};
use crate::io::process;
use crate::request::Verb;
use crate::text;

/// The node that the agent is told about. No real one is needed.
const NODE: &str = "n1";
/// The start of the line that tap.py prints.
const MARK: &str = "\nTap: ";

/// One plug of a device that is to be recorded.
#[derive(Clone, Debug)]
pub struct Subject {
    outlet: Outlet,
    /// The parameters name the plug. A BMC has none.
    has_plug: bool,
}

/// A device file, and what was kept out of it.
#[derive(Clone, Debug)]
pub struct Recording {
    /// TOML, as docs/fence-simulator.md describes it.
    pub text: String,
    /// The stand-ins that the text has.
    pub replaced: Vec<Replaced>,
}

/// One run of the agent.
#[derive(Clone, Debug)]
struct Run {
    verb: Verb,
    dialogue: Dialogue,
}

fn unsupported(said: impl AsRef<str>) -> Failure {
    Failure::new(FailureKind::Unsupported, said)
}

impl Subject {
    /// An agent with its parameters, among which `plug` names at most one plug.
    pub fn new(agent: &str, parameters: &[(String, String)]) -> Result<Self, FencingError> {
        let wrong = |what: &str| FencingError::Configuration { what: what.to_owned() };
        if parameters.iter().any(|(name, _)| name.starts_with("pcmk_host_")) {
            return Err(wrong("a recording has no nodes; write plug=PLUG instead of pcmk_host_*"));
        }
        let has_plug = parameters.iter().any(|(name, _)| name == "plug" || name == "port");
        let node = ("pcmk_host_list".to_owned(), NODE.to_owned());
        let device = Device::new("to record", agent, parameters.iter().cloned().chain([node]))?;
        match <[Outlet; 1]>::try_from(Arc::new(device).outlets(NODE)) {
            Ok([outlet]) => Ok(Self { outlet, has_plug }),
            Err(_) => Err(wrong("a recording is of one plug; name only one")),
        }
    }

    /// What an operator calls it: its plug, or else its device's address.
    pub fn name(&self) -> &str {
        let address = self.outlet.device.address().filter(|_| !self.has_plug);
        address.unwrap_or(&self.outlet.plug)
    }

    /// Whether this configured device may feed `node` through the same plug. In doubt, it does.
    pub fn may_feed(&self, device: &Device, node: &str) -> bool {
        let (ours, theirs) = (&self.outlet.device, Arc::new(device.clone()));
        let same_device = match (ours.address(), theirs.address()) {
            (Some(ours), Some(theirs)) => same_host(ours, theirs),
            _ => ours.agent == theirs.agent,
        };
        let same_plug = |one: &Outlet| one.plug.eq_ignore_ascii_case(&self.outlet.plug);
        let outlets = theirs.outlets(node);
        same_device && outlets.iter().any(|outlet| !self.has_plug || same_plug(outlet))
    }

    /// Runs `monitor`, `list` and `status`. With `switch`, it also switches the plug off and on.
    /// `hide` are more texts to replace. `tell` hears of each action, before and after it runs.
    ///
    /// An action that fails is recorded too, because that is what an odd device does.
    ///
    /// # Errors
    ///
    /// The device has not answered `status` at all. Or, with `switch`, `status` has not shown on,
    /// off and on again. After "off", it always tries "on".
    pub async fn record(
        &self,
        folders: &Folders,
        switch: bool,
        hide: &[String],
        tell: impl Fn(Verb, Option<&Failure>),
    ) -> Result<Recording, Failure> {
        let secrets = secrets(&self.outlet.device.parameters)?;
        let mut session =
            Session { subject: self, folders, secrets, described: None, runs: Vec::new() };
        let Answer::Described(described) = session.ask(Verb::Describe).await? else {
            return Err(unsupported("the agent does not describe itself"));
        };
        let needed: &[Verb] = if switch { &[Verb::Off, Verb::On] } else { &[] };
        if let Some(verb) = needed.iter().chain([&Verb::Status]).find(|v| !described.can(**v)) {
            return Err(unsupported(format!("the agent has no action {verb}")));
        }
        session.described = Some(Arc::clone(&described));
        let mut ask = async |verb| {
            tell(verb, None);
            session.ask(verb).await.inspect_err(|failure| tell(verb, Some(failure)))
        };
        let mut names = BTreeSet::new();
        for verb in [Verb::Monitor, Verb::List].into_iter().filter(|verb| described.can(*verb)) {
            match ask(verb).await {
                Ok(Answer::Plugs(Some(plugs))) => names.clone_from(&plugs),
                // More tries with a wrong password could lock the account.
                Err(failure) if failure.kind.is_final() && verb == Verb::Monitor => {
                    return Err(failure);
                }
                _ => {}
            }
        }
        if !self.has_plug && !names.is_empty() {
            return Err(unsupported("this device has plugs; name one with plug=PLUG"));
        }
        let before = ask(Verb::Status).await;
        if switch {
            if before.clone()? != Answer::Power(Power::On) {
                return Err(unsupported("the plug is off, so it was not switched; switch it on"));
            }
            let mut seen = Vec::new();
            for verb in [Verb::Off, Verb::On] {
                let _ = ask(verb).await; // the status decides
                seen.push(ask(Verb::Status).await);
            }
            let failed = |said| Err(Failure::new(FailureKind::VerifyFailed, said));
            if seen[1] != before {
                return failed("THE PLUG MAY STILL BE OFF: the status does not say \"on\" again");
            } else if seen[0] != Ok(Answer::Power(Power::Off)) {
                return failed("the status has not said \"off\"; the plug is on again");
            }
        }
        if !session.runs.iter().any(|run| run.verb == Verb::Status) {
            before?;
        }
        names.extend(self.has_plug.then(|| self.outlet.plug.clone()));
        session.write(&described, &names, hide)
    }
}

struct Session<'a> {
    subject: &'a Subject,
    folders: &'a Folders,
    secrets: Vec<String>,
    described: Option<Arc<Description>>,
    runs: Vec<Run>,
}

impl Session<'_> {
    async fn ask(&mut self, verb: Verb) -> Result<Answer, Failure> {
        let Outlet { device, plug, .. } = self.subject.outlet.clone();
        let order = Order {
            id: Id(0),
            verb,
            node: self.subject.has_plug.then(|| NODE.into()),
            plug,
            description: self.described.clone(),
            // The tap waits for the end of each answer, so a run takes longer than usual.
            until: Instant::now() + 2 * device.time_for(verb),
            device,
        };
        let no_python = || {
            unsupported("only agents in Python can be recorded; fence_tierce_* have record_file")
        };
        let Agent::Fence(name) = &order.device.agent else { return Err(no_python()) };
        let mut call = fence::call(self.folders, name, &order);
        if verb != Verb::Describe {
            call =
                python::with_prelude(&call, include_str!("tap.py"), &[]).ok_or_else(no_python)?;
        }
        let mut ran = process::run(call, order.until, std::future::pending()).await;
        let tapped = ran.stdout.rfind(MARK).map(|at| ran.stdout.split_off(at));
        let dialogue = tapped.and_then(|line| Dialogue::read(&line[MARK.len()..], &self.secrets));
        self.runs.extend(dialogue.map(|dialogue| Run { verb, dialogue }));
        match agents::read(&order, &ran) {
            Answer::Failed(Failure { kind, said }) => {
                let hidden = |said: String, secret| said.replace(secret, text::REDACTED);
                Err(Failure::new(kind, self.secrets.iter().fold(said, hidden)))
            }
            answer => Ok(answer),
        }
    }

    fn write(
        mut self,
        described: &Description,
        names: &BTreeSet<String>,
        hide: &[String],
    ) -> Result<Recording, Failure> {
        let Subject { outlet: Outlet { device, plug, .. }, has_plug } = self.subject;
        let source = std::fs::read(self.folders.fence.join(device.agent.to_string()));
        let mut redactor = Redactor::new(String::from_utf8_lossy(&source.unwrap_or_default()));
        redactor.spare_clouds(self.runs.iter().flat_map(|run| &run.dialogue.hosts));
        redactor.learn_parameters(&device.parameters, &self.secrets);
        redactor.learn_names(names, hide);
        redactor.learn_from(self.runs.iter().map(|run| run.dialogue.answers().collect()));
        let mut file = DeviceFile::new(device, has_plug.then_some(plug), described, &self.runs)?;
        let texts = self.runs.iter_mut().flat_map(|run| run.dialogue.texts());
        for text in texts.chain(file.texts()) {
            *text = redactor.apply(text);
        }
        Ok(Recording { text: file.write(&self.runs)?, replaced: redactor.replaced() })
    }
}

/// The secret parameters, and what the scripts among the parameters print.
fn secrets(parameters: &BTreeMap<String, String>) -> Result<Vec<String>, Failure> {
    let mut secrets = Vec::new();
    for (name, value) in parameters {
        if text::is_secret(name) {
            secrets.push(value.clone());
        } else if name.ends_with("script") {
            let printed = Command::new("/bin/sh").args(["-c", value]).output();
            let printed = printed.map_err(|e| unsupported(format!("{name}: {e}")))?.stdout;
            secrets.push(String::from_utf8_lossy(&printed).trim_end().to_owned());
        }
    }
    secrets.retain(|secret| !secret.is_empty());
    Ok(secrets)
}

/// Whether two names or addresses can be those of one host.
fn same_host(one: &str, other: &str) -> bool {
    use std::net::ToSocketAddrs as _;
    let of = |host| (host, 0).to_socket_addrs().into_iter().flatten().collect::<BTreeSet<_>>();
    one.eq_ignore_ascii_case(other) || !of(one).is_disjoint(&of(other))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn subject(parameters: &[(&str, &str)]) -> Result<Subject, FencingError> {
        let own = parameters.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        Subject::new("fence_apc", &own.collect::<Vec<_>>())
    }

    #[test]
    fn a_plug_feeds_a_node_whichever_agent_and_name_the_cluster_uses() {
        let map = [("ipaddr", "localhost"), ("pcmk_host_map", "n1:1,7;n2:2")];
        let strip = Device::new("strip", "fence_apc_snmp", map).unwrap();
        let seven = subject(&[("ip", "127.0.0.1"), ("plug", "7")]).unwrap();
        assert!(seven.may_feed(&strip, "n1") && !seven.may_feed(&strip, "n2"));
        assert!(!subject(&[("ip", "192.0.2.1"), ("plug", "7")]).unwrap().may_feed(&strip, "n1"));
        let bmc = subject(&[("ip", "127.0.0.1")]).unwrap();
        assert!(bmc.may_feed(&strip, "n2") && !bmc.may_feed(&strip, "n3"));
        assert_eq!((seven.name(), bmc.name()), ("7", "127.0.0.1"));
    }

    #[test]
    fn several_plugs_and_an_own_action_are_refused() {
        for parameter in [("plug", "1,2"), ("pcmk_host_map", "n1:1"), ("action", "off")] {
            assert!(subject(&[parameter]).is_err(), "{parameter:?}");
        }
    }
}
