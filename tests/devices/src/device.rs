//! The simulated device, without I/O: maps requests to responses using a device file, the power
//! model and a fault.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use anyhow::Context as _;
use regex_lite::Regex;
use tierce_tests::random::Random;

use crate::fault::{DeviceFaultKind, Fault, InjectedError, maybe_pick_fault};
use crate::model::{Plug, PlugPower, PowerModel, TARGET_PLUG};
use crate::script::{DeviceScript, ResponseRule, SwitchAction};

/// For each OID, the template of its value and the plug that it belongs to.
pub(crate) type SnmpObjects = BTreeMap<Vec<u32>, (String, Option<usize>)>;

#[derive(Clone, Debug, Default)]
pub(crate) struct DeviceResponse {
    text: String,
    /// Byte offset of the target's power state in `text`, where a truncation or pause does most
    /// harm.
    state_offset: Option<usize>,
    /// Whether the response describes or switches a plug. `apply_fault` alters only such responses,
    /// because otherwise no agent would get past the login.
    concerns_plugs: bool,
    pub(crate) status: Option<u16>,
    pub(crate) header: Option<String>,
    pub(crate) error: Option<InjectedError>,
    /// The terminal discards input that arrives shortly after this response.
    pub(crate) drops_input_after: bool,
    /// A fault that the transport must apply while sending, such as a truncation.
    pub(crate) fault: Option<DeviceFaultKind>,
}

impl DeviceResponse {
    pub(crate) fn text(&self) -> String {
        self.text.clone()
    }

    /// The second part is empty if the response does not contain the target's power state.
    pub(crate) fn split_at_power_state(&self) -> (&str, &str) {
        self.text.split_at(self.state_offset.unwrap_or(self.text.len()))
    }

    fn append(&mut self, other: &Self) {
        self.state_offset =
            self.state_offset.or(other.state_offset.map(|index| index + self.text.len()));
        self.concerns_plugs |= other.concerns_plugs;
        self.text += &other.text;
    }
}

/// The position of one connection in the device's menus.
#[derive(Clone, Debug)]
pub(crate) struct MenuSession {
    screen: String,
    selected_plug: usize,
}

impl Default for MenuSession {
    fn default() -> Self {
        Self { screen: "main".to_owned(), selected_plug: TARGET_PLUG }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Device {
    pub(crate) script: Arc<DeviceScript>,
    rule_patterns: Arc<Vec<Regex>>,
    pub(crate) model: PowerModel,
    pub(crate) active_fault: DeviceFaultKind,
    /// If set, one in five responses about plugs gets a random one-off fault.
    pub(crate) transient_fault_rng: Option<Random>,
    /// Activated by the first command that switches the target.
    fault_after_off: Option<DeviceFaultKind>,
    /// Used by transports that have no persistent connection.
    connectionless_session: MenuSession,
    /// Built lazily by the first SNMP request.
    pub(crate) snmp_objects: Option<Arc<SnmpObjects>>,
    /// Human-readable requests and responses, shown in failure reports.
    pub(crate) transcript: Vec<String>,
}

/// A handle through which concurrent connections reach the same device.
#[derive(Clone, Debug)]
pub(crate) struct SharedDevice(Arc<Mutex<Device>>);

impl SharedDevice {
    pub(crate) fn new(device: Device) -> Self {
        Self(Arc::new(Mutex::new(device)))
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Device> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Device {
    pub(crate) fn new(script: DeviceScript) -> anyhow::Result<Self> {
        let pattern = |rule: &ResponseRule| {
            Regex::new(&format!("^(?:{})$", rule.request_pattern))
                .with_context(|| rule.request_pattern.clone())
        };
        Ok(Self {
            rule_patterns: Arc::new(script.rules.iter().map(pattern).collect::<Result<_, _>>()?),
            model: PowerModel::new(&script.plugs),
            script: Arc::new(script),
            active_fault: DeviceFaultKind::None,
            transient_fault_rng: None,
            fault_after_off: None,
            connectionless_session: MenuSession::default(),
            snmp_objects: None,
            transcript: Vec::new(),
        })
    }

    pub(crate) fn with_fault(mut self, fault: Fault) -> Self {
        if fault.after_off {
            self.fault_after_off = Some(fault.kind);
        } else {
            self.activate_fault(fault.kind);
        }
        self
    }

    fn activate_fault(&mut self, kind: DeviceFaultKind) {
        self.active_fault = kind;
        let plugs = &mut self.model.plugs;
        let other = Plug { power: PlugPower::On, ..plugs[TARGET_PLUG].clone() };
        let target = &mut plugs[TARGET_PLUG];
        match kind {
            DeviceFaultKind::AlreadyOff => target.power = PlugPower::Off,
            DeviceFaultKind::Stopping => target.power = PlugPower::Stopping(u32::MAX),
            DeviceFaultKind::Suspended => target.power = PlugPower::Suspended,
            DeviceFaultKind::Unreadable => target.power = PlugPower::Unreadable,
            DeviceFaultKind::PlugUnlisted => target.is_listed = false,
            DeviceFaultKind::Removed => (target.is_listed, target.power) = (false, PlugPower::Off),
            DeviceFaultKind::NameSaysOff => {
                target.name = format!("db {} site", self.script.power_labels.off);
            }
            DeviceFaultKind::NotUtf8 => "caf\u{e9}".clone_into(&mut target.name),
            // Put a space into the target's ID, and add a decoy plug whose ID is the part before
            // the space. An agent that does not quote the ID then switches the decoy.
            DeviceFaultKind::NameWithSpace => {
                target.id += " b";
                plugs.insert(1, other);
            }
            DeviceFaultKind::TwoDigitPlugIds => {
                let off =
                    |id: u8| Plug { id: id.to_string(), power: PlugPower::Off, ..other.clone() };
                plugs.extend((10..=12).map(|id| Plug { name: format!("node{id}"), ..off(id) }));
            }
            DeviceFaultKind::ManyPlugs => {
                let extra_plugs =
                    (0..1_000).map(|index| Plug { id: format!("vm{index}"), ..other.clone() });
                plugs.splice(1..1, extra_plugs);
            }
            _ => {}
        }
    }

    /// The banner and the first prompt that a terminal shows after the login.
    pub(crate) fn greeting(&self) -> String {
        let prompt = self.render_screen(&MenuSession::default()).text;
        let before = match self.active_fault {
            DeviceFaultKind::LastLogin => {
                "Last login: Mon Jan  4 09:00:00 2027 from 192.0.2.1\n".to_owned()
            }
            DeviceFaultKind::EarlyPrompt => format!("{prompt}\n"),
            _ => String::new(),
        };
        format!("{before}{}{prompt}", self.script.greeting)
    }

    pub(crate) fn render_screen(&self, session: &MenuSession) -> DeviceResponse {
        let screen = self.script.screens.get(&session.screen);
        self.render(screen.map_or("", String::as_str), session.selected_plug)
    }

    /// Returns `None` if no rule matches. `is_keypress` means that the line is not terminated yet.
    pub(crate) fn handle_input(
        &mut self,
        session: &mut MenuSession,
        line: &str,
        is_keypress: bool,
    ) -> Option<DeviceResponse> {
        let (script, patterns) = (Arc::clone(&self.script), Arc::clone(&self.rule_patterns));
        let applies = |rule: &ResponseRule| {
            rule.screen.as_ref().is_none_or(|screen| *screen == session.screen)
                && self.model.plugs.len() > rule.plug_count_above
        };
        let mut rules = script
            .rules
            .iter()
            .zip(&*patterns)
            .filter(|r| r.0.matches_keypress == is_keypress && applies(r.0));
        let found = rules.find_map(|(rule, pattern)| Some((rule, pattern.captures(line)?)));
        let Some((mut rule, groups)) = found else {
            self.transcript.extend((!is_keypress).then(|| format!("{line:?} matches no rule")));
            return None;
        };
        let mut next = session.clone();
        let named = groups.name("plug").map(|id| self.model.find_listed_plug(id.as_str()));
        match named {
            Some(Some(plug)) => next.selected_plug = plug,
            Some(None) => rule = &script.missing_plug_rule,
            None => {}
        }
        next.screen = rule.next_screen.clone().unwrap_or(next.screen);
        let render_for = |device: &Self, plug| {
            let mut response = device.render(&rule.response_template, plug);
            response.append(
                &device.render_screen(&MenuSession { selected_plug: plug, ..next.clone() }),
            );
            let off = device.model.plugs[plug].power == PlugPower::Off;
            let status = rule.status_if_off.filter(|_| off).or(rule.status);
            DeviceResponse {
                status,
                header: rule.header.clone(),
                drops_input_after: rule.drops_input_after,
                ..response
            }
        };
        let mut response = render_for(self, next.selected_plug);
        if response.state_offset.is_some()
            && let Some(other) = self.take_wrong_plug()
        {
            response = render_for(self, other);
        }
        response.concerns_plugs |= rule.switch_action.is_some();
        let mut response = self.apply_fault(response, rule.switch_action.is_some());
        if response.error.is_some() || response.fault == Some(DeviceFaultKind::EmptyResponse) {
            response.text += &self.prompt(session);
        } else {
            if let Some(switch) = rule.switch_action {
                self.switch_power(next.selected_plug, switch);
            }
            match self.model.plugs[next.selected_plug].power {
                PlugPower::Stopping(u32::MAX) if rule.waits_for_shutdown => {
                    response.fault = Some(DeviceFaultKind::Silence);
                }
                PlugPower::Stopping(_) if rule.waits_for_shutdown => {
                    self.model.set_power(next.selected_plug, PlugPower::Off);
                }
                _ => {}
            }
            *session = next;
        }
        self.transcript.push(format!("{line:?} -> {:.400}", format!("{:?}", response.text)));
        Some(response)
    }

    /// Handles a request from a transport that has no persistent connection. The current screen
    /// carries over to the next request, but the selected plug does not.
    pub(crate) fn handle_request(&mut self, line: &str) -> Option<DeviceResponse> {
        let mut session =
            MenuSession { selected_plug: TARGET_PLUG, ..self.connectionless_session.clone() };
        let response = self.handle_input(&mut session, line, false);
        self.connectionless_session = session;
        response
    }

    fn prompt(&self, session: &MenuSession) -> String {
        let screen = self.render_screen(session).text;
        screen
            .rsplit('\n')
            .next()
            .filter(|p| !p.is_empty())
            .map_or_else(String::new, |prompt| format!("\n{prompt}"))
    }

    /// Under the `WrongPlug` fault, returns the plug to report instead. The fault fires only once.
    pub(crate) fn take_wrong_plug(&mut self) -> Option<usize> {
        (self.active_fault == DeviceFaultKind::WrongPlug).then(|| {
            self.active_fault = DeviceFaultKind::None;
            self.model.plugs.len() - 1
        })
    }

    /// Returns `response` as altered by the active fault or a transient one. `switches_power` says
    /// whether the request was a power command.
    ///
    /// If `response` contains the target's power state, this also counts as a read of that state,
    /// which advances a pending shutdown.
    pub(crate) fn apply_fault(
        &mut self,
        response: DeviceResponse,
        switches_power: bool,
    ) -> DeviceResponse {
        if response.state_offset.is_some() {
            self.model.record_state_read();
        }
        let is_exempt = self.active_fault == DeviceFaultKind::Refused && !switches_power;
        if !response.concerns_plugs || is_exempt {
            return response;
        }
        let kinds = [
            DeviceFaultKind::Busy,
            DeviceFaultKind::TruncatedResponse,
            DeviceFaultKind::Denied,
            DeviceFaultKind::EmptyResponse,
            DeviceFaultKind::NotFound,
        ];
        let kind = self.transient_fault_rng.as_mut().and_then(|rng| maybe_pick_fault(rng, &kinds));
        let kind = kind.unwrap_or(self.active_fault);
        let (error, fault) = (kind.injected_error(), Some(kind));
        match error {
            Some(InjectedError { text, .. }) => {
                DeviceResponse { text: text.into(), error, ..DeviceResponse::default() }
            }
            None if kind == DeviceFaultKind::EmptyResponse => {
                DeviceResponse { fault, ..DeviceResponse::default() }
            }
            None => DeviceResponse { fault, ..response },
        }
    }

    fn switch_power(&mut self, plug: usize, switch: SwitchAction) {
        let power = self.model.plugs[plug].power;
        let on = switch == SwitchAction::On
            || (switch == SwitchAction::Toggle && power == PlugPower::Off);
        match (self.fault_after_off, power) {
            (Some(kind), _) if plug == TARGET_PLUG => self.activate_fault(kind),
            // The device cannot switch a machine that is stopping or unreachable.
            (_, PlugPower::Stopping(_) | PlugPower::Unreadable) => {}
            _ if switch == SwitchAction::Cycle => {
                self.model.set_power(plug, PlugPower::Off);
                self.model.set_power(plug, PlugPower::On);
            }
            _ if on => self.model.set_power(plug, PlugPower::On),
            (_, PlugPower::On) if self.active_fault == DeviceFaultKind::DelayedOff => {
                self.model.set_power(plug, PlugPower::Stopping(3));
            }
            _ => self.model.set_power(plug, PlugPower::Off),
        }
    }

    /// Fills in the placeholders of `template` for one plug. The text between `${each}` and
    /// `${end}` is repeated for every listed plug.
    pub(crate) fn render(&self, template: &str, plug: usize) -> DeviceResponse {
        let mut response = DeviceResponse::default();
        let mut rest = template;
        while let Some((before, after)) = rest.split_once("${")
            && let Some((name, after)) = after.split_once('}')
        {
            response.text += before;
            response.concerns_plugs = true;
            rest = after;
            if matches!(name, "each" | "each running")
                && let Some((part, after)) = rest.split_once("${end}")
            {
                response.append(&self.render_for_each_plug(part, name != "each"));
                rest = after;
                continue;
            }
            if plug == TARGET_PLUG && (name == "power" || name.starts_with("on?")) {
                response.state_offset.get_or_insert(response.text.len());
            }
            response.text += &self.placeholder_value(name, plug);
        }
        response.text += rest;
        response
    }

    fn render_for_each_plug(&self, part: &str, only_running: bool) -> DeviceResponse {
        let (part, separator) = part.split_once("${between}").unwrap_or((part, ""));
        let state_at = only_running.then_some(0);
        let mut response = DeviceResponse { state_offset: state_at, ..DeviceResponse::default() };
        for (index, plug) in self.model.plugs.iter().enumerate() {
            if plug.is_listed
                && (!only_running || self.power_label(index) == self.script.power_labels.on)
            {
                response.text += if response.text.is_empty() { "" } else { separator };
                response.append(&self.render(part, index));
            }
        }
        response
    }

    fn placeholder_value(&self, name: &str, index: usize) -> String {
        let plug = &self.model.plugs[index];
        match (name, name.strip_prefix("on?").and_then(|both| both.split_once(':'))) {
            (_, Some((on, off))) => if plug.power == PlugPower::Off { off } else { on }.to_owned(),
            ("plug", _) => plug.id.clone(),
            ("name", _) => plug.name.clone(),
            ("number", _) => (index + 1).to_string(),
            ("power", _) => self.power_label(index).to_owned(),
            _ => format!("${{{name}}}"),
        }
    }

    fn power_label(&self, plug: usize) -> &str {
        let (labels, power) = (&self.script.power_labels, self.model.plugs[plug].power);
        if self.active_fault == DeviceFaultKind::UnknownStateLabels {
            let is_numeric = labels.on.parse::<u8>().is_ok();
            let (on, off) = if is_numeric { ("9", "7") } else { ("Live", "Idle") };
            return if power == PlugPower::Off { off } else { on };
        }
        let label = match power {
            PlugPower::On => None,
            PlugPower::Off => Some(&labels.off),
            PlugPower::Stopping(_) => labels.stopping.as_ref(),
            PlugPower::Suspended => labels.suspended.as_ref(),
            PlugPower::Unreadable => labels.unreadable.as_ref(),
        };
        label.unwrap_or(&labels.on)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::script::crate_path;

    /// Returns the first line of each response, and the final state of the model.
    fn run_virsh_commands(
        kind: DeviceFaultKind,
        after_off: bool,
        commands: &[&str],
    ) -> (Vec<String>, PowerModel) {
        let script = DeviceScript::read(&crate_path("files/libvirt.toml")).unwrap();
        let mut device = Device::new(script).unwrap().with_fault(Fault { kind, after_off });
        let mut send = |command: &&str| {
            let response = device.handle_request(&format!("virsh {command}"));
            response.unwrap().text.lines().next().unwrap().to_owned()
        };
        (commands.iter().map(&mut send).collect(), device.model)
    }

    #[test]
    fn delayed_off_keeps_machine_alive_for_four_reads() {
        let commands = [&["destroy web"][..], &["domstate web"; 4]].concat();
        assert!(
            run_virsh_commands(DeviceFaultKind::DelayedOff, false, &commands[..4])
                .1
                .is_target_alive()
        );
        let (responses, model) = run_virsh_commands(DeviceFaultKind::DelayedOff, false, &commands);
        assert!(responses[4] == "in shutdown" && !model.is_target_alive(), "{responses:?}");
    }

    #[test]
    fn fault_after_off_accepts_command_but_keeps_machine_running() {
        let (responses, model) = run_virsh_commands(
            DeviceFaultKind::Denied,
            true,
            &["domstate web", "destroy web", "list --all"],
        );
        assert_eq!(responses, ["running", "Domain 'web' destroyed", "Permission denied."]);
        assert!(model.is_target_alive());
    }

    #[test]
    fn switching_another_plug_is_recorded_in_model() {
        assert!(
            !run_virsh_commands(DeviceFaultKind::None, false, &["destroy web"])
                .1
                .wrong_plug_switched
        );
        let (_, model) =
            run_virsh_commands(DeviceFaultKind::NameWithSpace, false, &["destroy web"]);
        assert!(model.wrong_plug_switched && model.is_target_alive());
    }
}
