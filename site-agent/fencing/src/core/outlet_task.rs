//! The state machine for one outlet: metadata → (plug lookup) → (status check) → command → status
//! check → (plug check).
//!
//! The last step is needed because six of the shipped agents report "off" for a plug that their
//! device does not have. If a device can list its plugs, the plug must be on the list.

use std::sync::Arc;
use std::time::Instant;

use super::{DeviceResponse, PowerState};
use crate::device::Outlet;
use crate::failure::{Failure, FailureKind};
use crate::limits::{COMMAND_RETRY_DELAY, POWER_SETTLE_TIME, SETTLE_POLL_INTERVAL};
use crate::metadata::AgentMetadata;
use crate::reliability::{OffReliability, requires_listed_plug};
use crate::request::AgentAction;
use crate::verdict::ResetProof;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OutletGoal {
    Off,
    /// Like `Off`, except that SBD and agents without a status action get a single "reboot".
    Reboot,
    On,
    /// Sends "on" to devices that control access to storage or a network, and nothing to power
    /// devices.
    Unfence {
        is_local: bool,
    },
    ReadStatus,
    SendNmi,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum TaskResult {
    ConfirmedOff,
    ObservedOn,
    /// The agent reported success or "off", but that is no proof. The string explains why.
    Unproven(String),
    /// The task succeeded or was skipped, and contributes no proof.
    Completed,
    Failed(Failure),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OutletStage {
    FetchMetadata,
    FindPlug,
    /// A status check before the first command, for agents of unknown reliability.
    PreCheck,
    SendCommand,
    /// An outlet that appears to be off is switched on, so that the change to off can be observed.
    PowerOnBriefly,
    CheckStatus,
    VerifyPlugExists,
    Backoff {
        until: Instant,
        retry_command: bool,
    },
}

#[derive(Debug)]
pub(crate) struct OutletTask {
    pub(crate) outlet: Outlet,
    goal: OutletGoal,
    stage: OutletStage,
    pub(crate) metadata: Option<Arc<AgentMetadata>>,
    is_awaiting_response: bool,
    attempts: u32,
    /// When the first attempt was sent. The device's timeout counts from here, and covers all
    /// retries.
    pub(crate) first_command_at: Option<Instant>,
    accepted_at: Option<Instant>,
    /// The failure of the last command. It is held back during the following status check, which
    /// may show that the command took effect anyway.
    last_failure: Option<Failure>,
    /// The `FindPlug` stage has found the plug in the device's list, so `VerifyPlugExists` can be
    /// skipped.
    is_plug_listed: bool,
    /// A status check of this task has reported "on".
    was_on: bool,
    /// A command of this task cut the power, and no status check has reported "on" since.
    has_switched_off: bool,
    has_powered_on: bool,
    pub(crate) reset_proof: Option<ResetProof>,
    pub(crate) result: Option<TaskResult>,
}

impl OutletTask {
    pub(crate) fn new(
        outlet: Outlet,
        goal: OutletGoal,
        metadata: Option<Arc<AgentMetadata>>,
    ) -> Self {
        let mut task = Self {
            outlet,
            goal,
            stage: OutletStage::FetchMetadata,
            metadata,
            is_awaiting_response: false,
            attempts: 0,
            first_command_at: None,
            accepted_at: None,
            last_failure: None,
            is_plug_listed: false,
            was_on: false,
            has_switched_off: false,
            has_powered_on: false,
            reset_proof: None,
            result: None,
        };
        task.select_start_stage();
        task
    }

    fn supports(&self, action: AgentAction) -> bool {
        self.metadata.as_ref().is_some_and(|metadata| metadata.supports(action))
    }

    fn reliability(&self) -> OffReliability {
        // An agent that declares `status_after` promises to report "off" only if the power is off.
        let reports_status =
            self.metadata.as_ref().is_some_and(|metadata| metadata.supports_status_after);
        if reports_status { OffReliability::Reliable } else { self.outlet.device.reliability }
    }

    /// True for a heuristic agent, such as `fence_heuristics_ping`, that has not succeeded yet. The
    /// level's other devices must wait for it.
    pub(crate) fn blocks_level(&self) -> bool {
        self.reliability() == OffReliability::Heuristic
            && self.result != Some(TaskResult::Completed)
    }

    /// Turns a transient failure of a heuristic agent into `HeldBack`, because failing is how such
    /// an agent forbids the fencing. Other responses pass unchanged.
    pub(crate) fn classify_heuristic_failure(&self, response: DeviceResponse) -> DeviceResponse {
        match response {
            DeviceResponse::Failed(failure)
                if self.blocks_level() && !failure.kind.is_permanent() =>
            {
                DeviceResponse::Failed(Failure::new(FailureKind::HeldBack, failure.message))
            }
            response => response,
        }
    }

    pub(crate) fn can_prove_off(&self) -> bool {
        self.reliability().can_prove_off()
    }

    /// True once a command was sent, unless it failed permanently.
    pub(crate) fn may_have_taken_effect(&self) -> bool {
        self.first_command_at.is_some()
            && !matches!(
                &self.result,
                Some(TaskResult::Failed(failure)) if failure.kind.is_permanent()
            )
    }

    fn goal_action(&self) -> AgentAction {
        match self.goal {
            OutletGoal::Reboot if self.reliability() == OffReliability::SelfReset => {
                AgentAction::Reboot
            }
            OutletGoal::Reboot
                if !self.supports(AgentAction::Status)
                    && self.supports(AgentAction::Reboot)
                    && self.can_prove_off() =>
            {
                AgentAction::Reboot
            }
            OutletGoal::Off | OutletGoal::Reboot => AgentAction::Off,
            OutletGoal::On | OutletGoal::Unfence { .. } => AgentAction::On,
            OutletGoal::ReadStatus => AgentAction::Status,
            OutletGoal::SendNmi => AgentAction::Diag,
        }
    }

    fn select_start_stage(&mut self) {
        let cuts_power = matches!(self.goal, OutletGoal::Off | OutletGoal::Reboot);
        let participates = match self.reliability() {
            OffReliability::Heuristic => cuts_power,
            OffReliability::Auxiliary => {
                !matches!(self.goal, OutletGoal::ReadStatus | OutletGoal::SendNmi)
            }
            _ => true,
        };
        if !participates {
            self.result = Some(TaskResult::Completed);
            return;
        }
        let Some(metadata) = &self.metadata else { return };
        if let OutletGoal::Unfence { is_local } = self.goal {
            if !metadata.is_fabric {
                self.result = Some(TaskResult::Completed);
                return;
            }
            if metadata.unfences_on_target && !is_local {
                return self
                    .fail(FailureKind::Refused, "only the node itself can unfence on this device");
            }
        }
        if !self.outlet.is_assigned && !self.supports(AgentAction::List) {
            let message = "the device cannot list its plugs, and no node is assigned to it";
            return self.fail(FailureKind::NoSuchPlug, message);
        }
        if !self.supports(self.goal_action()) {
            let message = format!("the agent has no action {}", self.goal_action());
            return self.fail(FailureKind::Unsupported, &message);
        }
        self.stage = match self.goal {
            _ if !self.outlet.is_assigned => OutletStage::FindPlug,
            OutletGoal::ReadStatus => OutletStage::CheckStatus,
            _ if cuts_power
                && self.reliability() == OffReliability::Unknown
                && self.supports(AgentAction::Status) =>
            {
                OutletStage::PreCheck
            }
            _ => OutletStage::SendCommand,
        };
    }

    fn fail(&mut self, kind: FailureKind, message: &str) {
        self.result = Some(TaskResult::Failed(Failure::new(kind, message)));
    }

    /// Returns `None` while a response is outstanding, during a backoff, and after the task has
    /// ended.
    pub(crate) fn poll_action(&mut self, now: Instant) -> Option<AgentAction> {
        if self.is_awaiting_response || self.result.is_some() {
            return None;
        }
        if let OutletStage::Backoff { until, retry_command } = self.stage {
            if now < until {
                return None;
            }
            self.stage =
                if retry_command { OutletStage::SendCommand } else { OutletStage::CheckStatus };
        }
        self.is_awaiting_response = true;
        Some(match self.stage {
            OutletStage::FetchMetadata => AgentAction::Metadata,
            OutletStage::FindPlug | OutletStage::VerifyPlugExists => AgentAction::List,
            OutletStage::SendCommand => {
                self.attempts += 1;
                (self.accepted_at, self.last_failure) = (None, None);
                self.first_command_at.get_or_insert(now);
                self.goal_action()
            }
            OutletStage::PreCheck => AgentAction::Status,
            OutletStage::PowerOnBriefly => AgentAction::On,
            OutletStage::CheckStatus | OutletStage::Backoff { .. } => {
                self.attempts += u32::from(self.goal == OutletGoal::ReadStatus);
                AgentAction::Status
            }
        })
    }

    /// True in the stages that prepare an "off" command. They get only a small share of the level's
    /// time, so that enough remains for the command itself.
    pub(crate) fn is_preparing(&self) -> bool {
        matches!(self.stage, OutletStage::PreCheck | OutletStage::PowerOnBriefly)
    }

    pub(crate) fn backoff_deadline(&self) -> Option<Instant> {
        match self.stage {
            OutletStage::Backoff { until, .. } if self.result.is_none() => Some(until),
            _ => None,
        }
    }

    pub(crate) fn handle_response(&mut self, now: Instant, response: DeviceResponse) {
        self.is_awaiting_response = false;
        match (self.stage, response) {
            (OutletStage::FetchMetadata, DeviceResponse::Metadata(metadata)) => {
                self.metadata = Some(metadata);
                self.select_start_stage();
            }
            (OutletStage::FindPlug, DeviceResponse::PlugList(plugs)) => {
                if plugs.is_some_and(|plugs| contains_plug(&plugs, &self.outlet.plug)) {
                    (self.outlet.is_assigned, self.is_plug_listed) = (true, true);
                    self.select_start_stage();
                } else {
                    self.fail(FailureKind::NoSuchPlug, "the device does not list this node");
                }
            }
            (OutletStage::VerifyPlugExists, DeviceResponse::PlugList(plugs)) => {
                if plugs.is_none_or(|plugs| contains_plug(&plugs, &self.outlet.plug)) {
                    self.result = Some(TaskResult::ConfirmedOff);
                } else {
                    let message =
                        "the device reports the plug as off, but does not list such a plug";
                    self.fail(FailureKind::NoSuchPlug, message);
                }
            }
            (
                OutletStage::PreCheck | OutletStage::PowerOnBriefly,
                DeviceResponse::Failed(failure),
            ) if failure.kind.is_permanent() => {
                self.result = Some(TaskResult::Failed(failure));
            }
            (OutletStage::PreCheck | OutletStage::PowerOnBriefly, response) => {
                self.was_on = response == DeviceResponse::Power(PowerState::On);
                self.stage = OutletStage::SendCommand;
            }
            (OutletStage::SendCommand, DeviceResponse::SelfReset(reset)) => {
                (self.reset_proof, self.result) = (Some(reset), Some(TaskResult::ConfirmedOff));
            }
            // Do not retry SBD: its agent has already retried until its timeout, and another poison
            // pill could hit the node's next boot.
            (_, DeviceResponse::Failed(failure))
                if self.reliability() == OffReliability::SelfReset =>
            {
                self.result = Some(TaskResult::Failed(failure));
            }
            // Do not retry an NMI: the first may have arrived after all, and a second could stop
            // the crash kernel.
            (OutletStage::SendCommand, DeviceResponse::Failed(failure))
                if self.goal == OutletGoal::SendNmi =>
            {
                self.result = Some(TaskResult::Failed(failure));
            }
            (OutletStage::SendCommand, DeviceResponse::Success) => {
                self.has_switched_off |= self.was_on;
                self.handle_accepted(now);
            }
            (OutletStage::SendCommand, DeviceResponse::SwitchedOff) => {
                self.has_switched_off = true;
                self.handle_accepted(now);
            }
            (OutletStage::SendCommand, DeviceResponse::AlreadyOff) => {
                let is_outlet = matches!(self.reliability(), OffReliability::AmbiguousOutlet(_));
                if is_outlet
                    && !self.has_switched_off
                    && !self.has_powered_on
                    && self.supports(AgentAction::On)
                {
                    (self.has_powered_on, self.stage) = (true, OutletStage::PowerOnBriefly);
                } else {
                    self.handle_accepted(now);
                }
            }
            (OutletStage::SendCommand | OutletStage::CheckStatus, DeviceResponse::Power(power)) => {
                self.handle_power_state(now, power);
            }
            (OutletStage::SendCommand, DeviceResponse::Failed(failure)) => {
                let cuts_power = matches!(self.goal, OutletGoal::Off | OutletGoal::Reboot)
                    && self.can_prove_off();
                if !failure.kind.is_permanent() && cuts_power && self.supports(AgentAction::Status)
                {
                    self.has_switched_off |= self.was_on; // reset if the status check reports "on"
                    self.last_failure = Some(failure);
                    self.stage = OutletStage::CheckStatus;
                } else {
                    self.retry_or_finish(now, TaskResult::Failed(failure));
                }
            }
            (
                OutletStage::CheckStatus,
                DeviceResponse::Failed(Failure { kind: FailureKind::Unproven, message }),
            ) => {
                self.handle_indeterminate_state(now, message);
            }
            (OutletStage::CheckStatus, DeviceResponse::Failed(failure)) => {
                let first = self.last_failure.take().unwrap_or(failure);
                self.retry_or_finish(now, TaskResult::Failed(first));
            }
            (_, DeviceResponse::Failed(failure)) => self.result = Some(TaskResult::Failed(failure)),
            (_, _) => self.fail(FailureKind::Broken, "unexpected response from the agent"),
        }
    }

    fn handle_accepted(&mut self, now: Instant) {
        self.accepted_at = Some(now);
        match self.goal {
            OutletGoal::On | OutletGoal::Unfence { .. } | OutletGoal::SendNmi => {
                self.result = Some(TaskResult::Completed);
            }
            _ if !self.can_prove_off() => self.result = Some(TaskResult::Completed),
            _ if self.supports(AgentAction::Status) => self.stage = OutletStage::CheckStatus,
            _ => {
                let reason = "the agent cannot tell whether the machine has power".to_owned();
                self.result = Some(TaskResult::Unproven(reason));
            }
        }
    }

    fn handle_power_state(&mut self, now: Instant, power: PowerState) {
        let off = power == PowerState::Off;
        if !off {
            (self.was_on, self.has_switched_off) = (true, false);
        }
        match self.goal {
            OutletGoal::On | OutletGoal::Unfence { .. } if off => {
                let failure = Failure::new(FailureKind::VerifyFailed, "the power is still off");
                self.retry_or_finish(now, TaskResult::Failed(failure));
            }
            OutletGoal::On | OutletGoal::Unfence { .. } | OutletGoal::SendNmi => {
                self.result = Some(TaskResult::Completed);
            }
            _ if off => match self.unproven_reason() {
                Some(reason) => self.result = Some(TaskResult::Unproven(reason)),
                None if self.must_verify_plug() => self.stage = OutletStage::VerifyPlugExists,
                None => self.result = Some(TaskResult::ConfirmedOff),
            },
            OutletGoal::ReadStatus => self.result = Some(TaskResult::ObservedOn),
            OutletGoal::Off | OutletGoal::Reboot if self.is_settling(now) => {
                self.stage = OutletStage::Backoff {
                    until: now + SETTLE_POLL_INTERVAL,
                    retry_command: false,
                };
            }
            OutletGoal::Off | OutletGoal::Reboot => {
                self.retry_or_finish(now, TaskResult::ObservedOn);
            }
        }
    }

    /// Handles a status that is neither clearly "on" nor "off". If this task has just cut the
    /// power, it polls again, because the state may still become "off".
    fn handle_indeterminate_state(&mut self, now: Instant, message: String) {
        if !self.has_switched_off {
            self.result = Some(TaskResult::Unproven(message));
        } else if self.is_settling(now) {
            self.stage =
                OutletStage::Backoff { until: now + SETTLE_POLL_INTERVAL, retry_command: false };
        } else {
            self.retry_or_finish(now, TaskResult::Unproven(message));
        }
    }

    /// A device may report the old state for `POWER_SETTLE_TIME` after it has accepted a command.
    fn is_settling(&self, now: Instant) -> bool {
        self.accepted_at.is_some_and(|accepted_at| now < accepted_at + POWER_SETTLE_TIME)
    }

    fn must_verify_plug(&self) -> bool {
        self.supports(AgentAction::List)
            && !self.is_plug_listed
            && requires_listed_plug(&self.outlet.device.agent)
    }

    /// Returns `None` if this agent's "off" counts as a proof.
    fn unproven_reason(&self) -> Option<String> {
        let live_state = match self.reliability() {
            OffReliability::Reliable => return None,
            _ if self.has_switched_off => return None,
            OffReliability::Ambiguous(live_state) | OffReliability::AmbiguousOutlet(live_state) => {
                live_state
            }
            OffReliability::Auxiliary
            | OffReliability::Heuristic
            | OffReliability::SelfReset
            | OffReliability::Unknown => "is running, as far as Tierce knows",
        };
        let agent = &self.outlet.device.agent;
        Some(format!("{agent} would say \"off\" of a machine that {live_state}, too"))
    }

    /// Finishes with `result` if the failure is permanent or no attempts remain.
    fn retry_or_finish(&mut self, now: Instant, result: TaskResult) {
        let is_permanent =
            matches!(&result, TaskResult::Failed(failure) if failure.kind.is_permanent());
        if is_permanent || self.attempts >= self.outlet.device.max_attempts_for(self.goal_action())
        {
            self.result = Some(result);
        } else {
            let retry_command = self.goal != OutletGoal::ReadStatus;
            self.stage = OutletStage::Backoff { until: now + COMMAND_RETRY_DELAY, retry_command };
        }
    }
}

/// Node and plug names are case-insensitive.
fn contains_plug(plugs: &std::collections::BTreeSet<String>, plug: &str) -> bool {
    plugs.contains(plug) || plugs.iter().any(|listed| listed.eq_ignore_ascii_case(plug))
}
