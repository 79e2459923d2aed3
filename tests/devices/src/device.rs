//! The simulated device, without I/O: maps requests to responses using a device file, the power
//! model and a fault.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use anyhow::Context as _;
use regex_lite::Regex;
use tierce_tests::random::Random;

use crate::fault::{DeviceFault, DeviceFaultKind, InjectedError, maybe_pick_fault};
use crate::model::{Plug, PlugPower, PowerModel, TARGET_PLUG_INDEX};
use crate::script::{DeviceScript, ResponseRule, SwitchAction};

/// For each OID, the template of its value and the plug that it belongs to.
pub(crate) type SnmpObjects = BTreeMap<Vec<u32>, (String, Option<usize>)>;

#[derive(Clone, Debug, Default)]
pub(crate) struct DeviceResponse {
    text: String,
    /// The byte offset in `text` of the power state of the machine to be fenced. The truncation and
    /// pause faults split the response here, where they are most likely to mislead an agent.
    power_state_offset: Option<usize>,
    /// Whether the response describes or switches a plug. `apply_fault_to_response` alters only
    /// such responses, because otherwise no agent would get past the login.
    concerns_plugs: bool,
    pub(crate) status_code: Option<u16>,
    pub(crate) extra_http_header: Option<String>,
    pub(crate) injected_error: Option<InjectedError>,
    /// The terminal discards input that arrives shortly after this response.
    pub(crate) drops_input_after: bool,
    /// A fault that the transport must apply while sending, such as a truncation.
    pub(crate) transport_fault: Option<DeviceFaultKind>,
}

impl DeviceResponse {
    pub(crate) fn text(&self) -> String {
        self.text.clone()
    }

    /// The second part is empty if the response does not contain the target's power state.
    pub(crate) fn split_at_power_state(&self) -> (&str, &str) {
        self.text.split_at(self.power_state_offset.unwrap_or(self.text.len()))
    }

    fn append(&mut self, other: &Self) {
        self.power_state_offset = self
            .power_state_offset
            .or(other.power_state_offset.map(|index| index + self.text.len()));
        self.concerns_plugs |= other.concerns_plugs;
        self.text += &other.text;
    }
}

/// The position of one connection in the device's menus.
#[derive(Clone, Debug)]
pub(crate) struct MenuPosition {
    screen: String,
    selected_plug: usize,
}

impl Default for MenuPosition {
    fn default() -> Self {
        Self { screen: "main".to_owned(), selected_plug: TARGET_PLUG_INDEX }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct SimulatedDevice {
    pub(crate) script: Arc<DeviceScript>,
    rule_patterns: Arc<Vec<Regex>>,
    pub(crate) power_model: PowerModel,
    pub(crate) active_fault: DeviceFaultKind,
    /// If set, one in five responses about plugs gets a random one-off fault.
    pub(crate) transient_fault_rng: Option<Random>,
    /// If set, a command that switches the fencing target is not executed, and activates this fault
    /// instead.
    fault_after_off: Option<DeviceFaultKind>,
    /// The menu position that is kept between the requests of transports without a persistent
    /// connection, such as HTTP and SNMP.
    connectionless_position: MenuPosition,
    /// Built lazily by the first SNMP request.
    pub(crate) snmp_objects: Option<Arc<SnmpObjects>>,
    /// Human-readable requests and responses, shown in failure reports.
    pub(crate) transcript: Vec<String>,
}

/// A handle through which concurrent connections reach the same device.
#[derive(Clone, Debug)]
pub(crate) struct SharedDevice(Arc<Mutex<SimulatedDevice>>);

impl SharedDevice {
    pub(crate) fn new(device: SimulatedDevice) -> Self {
        Self(Arc::new(Mutex::new(device)))
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, SimulatedDevice> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl SimulatedDevice {
    pub(crate) fn new(script: DeviceScript) -> anyhow::Result<Self> {
        let pattern = |rule: &ResponseRule| {
            Regex::new(&format!("^(?:{})$", rule.request_pattern))
                .with_context(|| rule.request_pattern.clone())
        };
        Ok(Self {
            rule_patterns: Arc::new(script.rules.iter().map(pattern).collect::<Result<_, _>>()?),
            power_model: PowerModel::new(&script.plugs),
            script: Arc::new(script),
            active_fault: DeviceFaultKind::None,
            transient_fault_rng: None,
            fault_after_off: None,
            connectionless_position: MenuPosition::default(),
            snmp_objects: None,
            transcript: Vec::new(),
        })
    }

    pub(crate) fn with_fault(mut self, fault: DeviceFault) -> Self {
        if fault.after_off {
            self.fault_after_off = Some(fault.kind);
        } else {
            self.activate_fault(fault.kind);
        }
        self
    }

    fn activate_fault(&mut self, kind: DeviceFaultKind) {
        self.active_fault = kind;
        let plugs = &mut self.power_model.plugs;
        let other = Plug { power: PlugPower::On, ..plugs[TARGET_PLUG_INDEX].clone() };
        let target = &mut plugs[TARGET_PLUG_INDEX];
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
        let prompt = self.render_screen(&MenuPosition::default()).text;
        let before = match self.active_fault {
            DeviceFaultKind::LastLogin => {
                "Last login: Mon Jan  4 09:00:00 2027 from 192.0.2.1\n".to_owned()
            }
            DeviceFaultKind::EarlyPrompt => format!("{prompt}\n"),
            _ => String::new(),
        };
        format!("{before}{}{prompt}", self.script.greeting)
    }

    pub(crate) fn render_screen(&self, position: &MenuPosition) -> DeviceResponse {
        let screen = self.script.screens.get(&position.screen);
        self.render_template(screen.map_or("", String::as_str), position.selected_plug)
    }

    /// Executes the first rule of the device file that matches `line`, which may switch a plug and
    /// change `position`. Returns `None` if no rule matches. `is_keypress` means that the line is
    /// not terminated yet.
    pub(crate) fn respond_to_input(
        &mut self,
        position: &mut MenuPosition,
        line: &str,
        is_keypress: bool,
    ) -> Option<DeviceResponse> {
        let (script, patterns) = (Arc::clone(&self.script), Arc::clone(&self.rule_patterns));
        let applies = |rule: &ResponseRule| {
            rule.screen.as_ref().is_none_or(|screen| *screen == position.screen)
                && self.power_model.plugs.len() > rule.plug_count_above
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
        let mut next = position.clone();
        let named = groups.name("plug").map(|id| self.power_model.find_listed_plug(id.as_str()));
        match named {
            Some(Some(plug)) => next.selected_plug = plug,
            Some(None) => rule = &script.missing_plug_rule,
            None => {}
        }
        next.screen = rule.next_screen.clone().unwrap_or(next.screen);
        let render_for = |device: &Self, plug| {
            let mut response = device.render_template(&rule.response_template, plug);
            response.append(
                &device.render_screen(&MenuPosition { selected_plug: plug, ..next.clone() }),
            );
            let off = device.power_model.plugs[plug].power == PlugPower::Off;
            let status = rule.status_if_off.filter(|_| off).or(rule.status);
            DeviceResponse {
                status_code: status,
                extra_http_header: rule.header.clone(),
                drops_input_after: rule.drops_input_after,
                ..response
            }
        };
        let mut response = render_for(self, next.selected_plug);
        if response.power_state_offset.is_some()
            && let Some(other) = self.consume_wrong_plug_fault()
        {
            response = render_for(self, other);
        }
        response.concerns_plugs |= rule.switch_action.is_some();
        let mut response = self.apply_fault_to_response(response, rule.switch_action.is_some());
        if response.injected_error.is_some()
            || response.transport_fault == Some(DeviceFaultKind::EmptyResponse)
        {
            response.text += &self.render_prompt_line(position);
        } else {
            if let Some(switch) = rule.switch_action {
                self.switch_power(next.selected_plug, switch);
            }
            match self.power_model.plugs[next.selected_plug].power {
                PlugPower::Stopping(u32::MAX) if rule.waits_for_shutdown => {
                    response.transport_fault = Some(DeviceFaultKind::Silence);
                }
                PlugPower::Stopping(_) if rule.waits_for_shutdown => {
                    self.power_model.set_power(next.selected_plug, PlugPower::Off);
                }
                _ => {}
            }
            *position = next;
        }
        self.transcript.push(format!("{line:?} -> {:.400}", format!("{:?}", response.text)));
        Some(response)
    }

    /// Handles a request from a transport that has no persistent connection. The current screen
    /// carries over to the next request, but the selected plug does not.
    pub(crate) fn respond_to_request(&mut self, line: &str) -> Option<DeviceResponse> {
        let mut position = MenuPosition {
            selected_plug: TARGET_PLUG_INDEX,
            ..self.connectionless_position.clone()
        };
        let response = self.respond_to_input(&mut position, line, false);
        self.connectionless_position = position;
        response
    }

    fn render_prompt_line(&self, position: &MenuPosition) -> String {
        let screen = self.render_screen(position).text;
        screen
            .rsplit('\n')
            .next()
            .filter(|p| !p.is_empty())
            .map_or_else(String::new, |prompt| format!("\n{prompt}"))
    }

    /// If the `WrongPlug` fault is active, deactivates it and returns the index of the last plug.
    /// The caller then reports that plug's state instead of the requested one.
    pub(crate) fn consume_wrong_plug_fault(&mut self) -> Option<usize> {
        (self.active_fault == DeviceFaultKind::WrongPlug).then(|| {
            self.active_fault = DeviceFaultKind::None;
            self.power_model.plugs.len() - 1
        })
    }

    /// Returns `response` as altered by the active fault or a transient one. `switches_power` says
    /// whether the request was a power command.
    ///
    /// If `response` contains the target's power state, this also counts as a read of that state,
    /// which advances a pending shutdown.
    pub(crate) fn apply_fault_to_response(
        &mut self,
        response: DeviceResponse,
        switches_power: bool,
    ) -> DeviceResponse {
        if response.power_state_offset.is_some() {
            self.power_model.record_power_state_read();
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
            Some(InjectedError { text, .. }) => DeviceResponse {
                text: text.into(),
                injected_error: error,
                ..DeviceResponse::default()
            },
            None if kind == DeviceFaultKind::EmptyResponse => {
                DeviceResponse { transport_fault: fault, ..DeviceResponse::default() }
            }
            None => DeviceResponse { transport_fault: fault, ..response },
        }
    }

    fn switch_power(&mut self, plug: usize, switch: SwitchAction) {
        let power = self.power_model.plugs[plug].power;
        let on = switch == SwitchAction::On
            || (switch == SwitchAction::Toggle && power == PlugPower::Off);
        match (self.fault_after_off, power) {
            (Some(kind), _) if plug == TARGET_PLUG_INDEX => self.activate_fault(kind),
            // The device cannot switch a machine that is stopping or unreachable.
            (_, PlugPower::Stopping(_) | PlugPower::Unreadable) => {}
            _ if switch == SwitchAction::Cycle => {
                self.power_model.set_power(plug, PlugPower::Off);
                self.power_model.set_power(plug, PlugPower::On);
            }
            _ if on => self.power_model.set_power(plug, PlugPower::On),
            (_, PlugPower::On) if self.active_fault == DeviceFaultKind::DelayedOff => {
                self.power_model.set_power(plug, PlugPower::Stopping(3));
            }
            _ => self.power_model.set_power(plug, PlugPower::Off),
        }
    }

    /// Fills in the placeholders of `template` for one plug. The text between `${each}` and
    /// `${end}` is repeated for every listed plug.
    pub(crate) fn render_template(&self, template: &str, plug: usize) -> DeviceResponse {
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
            if plug == TARGET_PLUG_INDEX && (name == "power" || name.starts_with("on?")) {
                response.power_state_offset.get_or_insert(response.text.len());
            }
            response.text += &self.placeholder_value(name, plug);
        }
        response.text += rest;
        response
    }

    fn render_for_each_plug(&self, part: &str, only_running: bool) -> DeviceResponse {
        let (part, separator) = part.split_once("${between}").unwrap_or((part, ""));
        let power_state_offset = only_running.then_some(0);
        let mut response = DeviceResponse { power_state_offset, ..DeviceResponse::default() };
        for (index, plug) in self.power_model.plugs.iter().enumerate() {
            if plug.is_listed
                && (!only_running || self.power_label(index) == self.script.power_labels.on)
            {
                response.text += if response.text.is_empty() { "" } else { separator };
                response.append(&self.render_template(part, index));
            }
        }
        response
    }

    fn placeholder_value(&self, name: &str, index: usize) -> String {
        let plug = &self.power_model.plugs[index];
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
        let (labels, power) = (&self.script.power_labels, self.power_model.plugs[plug].power);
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
    use crate::script::path_in_crate;

    /// Returns the first line of each response, and the final state of the model.
    fn run_virsh_commands(
        kind: DeviceFaultKind,
        after_off: bool,
        commands: &[&str],
    ) -> (Vec<String>, PowerModel) {
        let script = DeviceScript::read(&path_in_crate("files/libvirt.toml")).unwrap();
        let mut device =
            SimulatedDevice::new(script).unwrap().with_fault(DeviceFault { kind, after_off });
        let mut send = |command: &&str| {
            let response = device.respond_to_request(&format!("virsh {command}"));
            response.unwrap().text.lines().next().unwrap().to_owned()
        };
        (commands.iter().map(&mut send).collect(), device.power_model)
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
