//! The state machine for one outlet, with optional steps in parentheses: metadata → (plug lookup) →
//! (status check) → command → status check → (plug check).
//!
//! The last step is needed because several third-party agents report "off" for a plug that their
//! device does not have. If a device can list its plugs, the plug must be on the list.

use std::sync::Arc;
use std::time::Instant;

use super::{DeviceResponse, PowerState};
use crate::device::Outlet;
use crate::failure::{Failure, FailureKind};
use crate::limits::{COMMAND_RETRY_DELAY, POWER_SETTLE_POLL_INTERVAL, POWER_SETTLE_TIME};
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
        is_local_node: bool,
    },
    ReadStatus,
    SendNmi,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum OutletTaskResult {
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
    CheckInitialStatus,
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
    attempt_count: u32,
    /// When the first attempt was sent. The device's timeout counts from here, and covers all
    /// retries.
    pub(crate) first_command_at: Option<Instant>,
    command_accepted_at: Option<Instant>,
    /// The failure of the last command. It does not end the task yet, because the following status
    /// check may show that the command took effect anyway.
    last_failure: Option<Failure>,
    /// The `FindPlug` stage has found the plug in the device's list, so `VerifyPlugExists` can be
    /// skipped.
    is_plug_listed: bool,
    /// A status check of this task has reported "on".
    has_seen_power_on: bool,
    /// A command of this task cut the power, and no status check has reported "on" since.
    has_switched_off: bool,
    has_powered_on: bool,
    pub(crate) reset_proof: Option<ResetProof>,
    pub(crate) result: Option<OutletTaskResult>,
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
            attempt_count: 0,
            first_command_at: None,
            command_accepted_at: None,
            last_failure: None,
            is_plug_listed: false,
            has_seen_power_on: false,
            has_switched_off: false,
            has_powered_on: false,
            reset_proof: None,
            result: None,
        };
        task.select_start_stage();
        task
    }

    fn agent_supports(&self, action: AgentAction) -> bool {
        self.metadata.as_ref().is_some_and(|metadata| metadata.supports(action))
    }

    fn off_reliability(&self) -> OffReliability {
        // An agent that declares `status_after` promises to report "off" only if the power is off.
        let reports_status =
            self.metadata.as_ref().is_some_and(|metadata| metadata.supports_status_after);
        if reports_status { OffReliability::Reliable } else { self.outlet.device.off_reliability }
    }

    /// True for a heuristic agent, such as `fence_heuristics_ping`, that has not succeeded yet. The
    /// level's other devices must wait for it.
    pub(crate) fn is_blocking_heuristic(&self) -> bool {
        self.off_reliability() == OffReliability::Heuristic
            && self.result != Some(OutletTaskResult::Completed)
    }

    /// Turns a transient failure of a heuristic agent into `HeldBack`, because failing is how such
    /// an agent forbids the fencing. Other responses pass unchanged.
    pub(crate) fn classify_heuristic_failure(&self, response: DeviceResponse) -> DeviceResponse {
        match response {
            DeviceResponse::Failed(failure)
                if self.is_blocking_heuristic() && !failure.kind.is_permanent() =>
            {
                DeviceResponse::Failed(Failure::new(FailureKind::HeldBack, failure.message))
            }
            response => response,
        }
    }

    pub(crate) fn can_prove_off(&self) -> bool {
        self.off_reliability().can_prove_off()
    }

    /// True once a command was sent, unless it failed permanently.
    pub(crate) fn command_may_have_taken_effect(&self) -> bool {
        self.first_command_at.is_some()
            && !matches!(
                &self.result,
                Some(OutletTaskResult::Failed(failure)) if failure.kind.is_permanent()
            )
    }

    fn goal_action(&self) -> AgentAction {
        match self.goal {
            OutletGoal::Reboot if self.off_reliability() == OffReliability::SelfReset => {
                AgentAction::Reboot
            }
            OutletGoal::Reboot
                if !self.agent_supports(AgentAction::Status)
                    && self.agent_supports(AgentAction::Reboot)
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
        let participates = match self.off_reliability() {
            OffReliability::Heuristic => cuts_power,
            OffReliability::Auxiliary => {
                !matches!(self.goal, OutletGoal::ReadStatus | OutletGoal::SendNmi)
            }
            _ => true,
        };
        if !participates {
            self.result = Some(OutletTaskResult::Completed);
            return;
        }
        let Some(metadata) = &self.metadata else { return };
        if let OutletGoal::Unfence { is_local_node: is_local } = self.goal {
            if !metadata.is_fabric_fencing {
                self.result = Some(OutletTaskResult::Completed);
                return;
            }
            if metadata.unfences_on_target && !is_local {
                return self
                    .fail(FailureKind::Refused, "only the node itself can unfence on this device");
            }
        }
        if !self.outlet.is_assigned_to_node && !self.agent_supports(AgentAction::List) {
            let message = "the device cannot list its plugs, and no node is assigned to it";
            return self.fail(FailureKind::NoSuchPlug, message);
        }
        if !self.agent_supports(self.goal_action()) {
            let message = format!("the agent has no action {}", self.goal_action());
            return self.fail(FailureKind::Unsupported, &message);
        }
        self.stage = match self.goal {
            _ if !self.outlet.is_assigned_to_node => OutletStage::FindPlug,
            OutletGoal::ReadStatus => OutletStage::CheckStatus,
            _ if cuts_power
                && self.off_reliability() == OffReliability::Unknown
                && self.agent_supports(AgentAction::Status) =>
            {
                OutletStage::CheckInitialStatus
            }
            _ => OutletStage::SendCommand,
        };
    }

    fn fail(&mut self, kind: FailureKind, message: &str) {
        self.result = Some(OutletTaskResult::Failed(Failure::new(kind, message)));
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
                self.attempt_count += 1;
                (self.command_accepted_at, self.last_failure) = (None, None);
                self.first_command_at.get_or_insert(now);
                self.goal_action()
            }
            OutletStage::CheckInitialStatus => AgentAction::Status,
            OutletStage::PowerOnBriefly => AgentAction::On,
            OutletStage::CheckStatus | OutletStage::Backoff { .. } => {
                self.attempt_count += u32::from(self.goal == OutletGoal::ReadStatus);
                AgentAction::Status
            }
        })
    }

    /// True in the stages that prepare an "off" command. They get only a small share of the level's
    /// time, so that enough remains for the command itself.
    pub(crate) fn is_preparing_power_off(&self) -> bool {
        matches!(self.stage, OutletStage::CheckInitialStatus | OutletStage::PowerOnBriefly)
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
                    (self.outlet.is_assigned_to_node, self.is_plug_listed) = (true, true);
                    self.select_start_stage();
                } else {
                    self.fail(FailureKind::NoSuchPlug, "the device does not list this node");
                }
            }
            (OutletStage::VerifyPlugExists, DeviceResponse::PlugList(plugs)) => {
                if plugs.is_none_or(|plugs| contains_plug(&plugs, &self.outlet.plug)) {
                    self.result = Some(OutletTaskResult::ConfirmedOff);
                } else {
                    let message =
                        "the device reports the plug as off, but does not list such a plug";
                    self.fail(FailureKind::NoSuchPlug, message);
                }
            }
            (
                OutletStage::CheckInitialStatus | OutletStage::PowerOnBriefly,
                DeviceResponse::Failed(failure),
            ) if failure.kind.is_permanent() => {
                self.result = Some(OutletTaskResult::Failed(failure));
            }
            (OutletStage::CheckInitialStatus | OutletStage::PowerOnBriefly, response) => {
                self.has_seen_power_on = response == DeviceResponse::Power(PowerState::On);
                self.stage = OutletStage::SendCommand;
            }
            (OutletStage::SendCommand, DeviceResponse::SelfReset(reset)) => {
                (self.reset_proof, self.result) =
                    (Some(reset), Some(OutletTaskResult::ConfirmedOff));
            }
            // Do not retry SBD: its agent has already retried until its timeout, and another poison
            // pill could hit the node's next boot.
            (_, DeviceResponse::Failed(failure))
                if self.off_reliability() == OffReliability::SelfReset =>
            {
                self.result = Some(OutletTaskResult::Failed(failure));
            }
            // Do not retry an NMI: the first may have arrived after all, and a second could stop
            // the crash kernel.
            (OutletStage::SendCommand, DeviceResponse::Failed(failure))
                if self.goal == OutletGoal::SendNmi =>
            {
                self.result = Some(OutletTaskResult::Failed(failure));
            }
            (OutletStage::SendCommand, DeviceResponse::Success) => {
                self.has_switched_off |= self.has_seen_power_on;
                self.handle_command_accepted(now);
            }
            (OutletStage::SendCommand, DeviceResponse::SwitchedOff) => {
                self.has_switched_off = true;
                self.handle_command_accepted(now);
            }
            (OutletStage::SendCommand, DeviceResponse::AlreadyOff) => {
                let is_outlet =
                    matches!(self.off_reliability(), OffReliability::AmbiguousOutlet(_));
                if is_outlet
                    && !self.has_switched_off
                    && !self.has_powered_on
                    && self.agent_supports(AgentAction::On)
                {
                    (self.has_powered_on, self.stage) = (true, OutletStage::PowerOnBriefly);
                } else {
                    self.handle_command_accepted(now);
                }
            }
            (OutletStage::SendCommand | OutletStage::CheckStatus, DeviceResponse::Power(power)) => {
                self.handle_power_state(now, power);
            }
            (OutletStage::SendCommand, DeviceResponse::Failed(failure)) => {
                let cuts_power = matches!(self.goal, OutletGoal::Off | OutletGoal::Reboot)
                    && self.can_prove_off();
                if !failure.kind.is_permanent()
                    && cuts_power
                    && self.agent_supports(AgentAction::Status)
                {
                    // Reset if the status check reports "on".
                    self.has_switched_off |= self.has_seen_power_on;
                    self.last_failure = Some(failure);
                    self.stage = OutletStage::CheckStatus;
                } else {
                    self.retry_or_finish(now, OutletTaskResult::Failed(failure));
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
                self.retry_or_finish(now, OutletTaskResult::Failed(first));
            }
            (_, DeviceResponse::Failed(failure)) => {
                self.result = Some(OutletTaskResult::Failed(failure));
            }
            (_, _) => self.fail(FailureKind::Broken, "unexpected response from the agent"),
        }
    }

    fn handle_command_accepted(&mut self, now: Instant) {
        self.command_accepted_at = Some(now);
        match self.goal {
            OutletGoal::On | OutletGoal::Unfence { .. } | OutletGoal::SendNmi => {
                self.result = Some(OutletTaskResult::Completed);
            }
            _ if !self.can_prove_off() => self.result = Some(OutletTaskResult::Completed),
            _ if self.agent_supports(AgentAction::Status) => self.stage = OutletStage::CheckStatus,
            _ => {
                let reason = "the agent cannot tell whether the machine has power".to_owned();
                self.result = Some(OutletTaskResult::Unproven(reason));
            }
        }
    }

    fn handle_power_state(&mut self, now: Instant, power: PowerState) {
        let off = power == PowerState::Off;
        if !off {
            (self.has_seen_power_on, self.has_switched_off) = (true, false);
        }
        match self.goal {
            OutletGoal::On | OutletGoal::Unfence { .. } if off => {
                let failure = Failure::new(FailureKind::VerifyFailed, "the power is still off");
                self.retry_or_finish(now, OutletTaskResult::Failed(failure));
            }
            OutletGoal::On | OutletGoal::Unfence { .. } | OutletGoal::SendNmi => {
                self.result = Some(OutletTaskResult::Completed);
            }
            _ if off => match self.reason_off_is_unproven() {
                Some(reason) => self.result = Some(OutletTaskResult::Unproven(reason)),
                None if self.must_verify_plug_exists() => {
                    self.stage = OutletStage::VerifyPlugExists;
                }
                None => self.result = Some(OutletTaskResult::ConfirmedOff),
            },
            OutletGoal::ReadStatus => self.result = Some(OutletTaskResult::ObservedOn),
            OutletGoal::Off | OutletGoal::Reboot if self.is_power_state_settling(now) => {
                self.stage = OutletStage::Backoff {
                    until: now + POWER_SETTLE_POLL_INTERVAL,
                    retry_command: false,
                };
            }
            OutletGoal::Off | OutletGoal::Reboot => {
                self.retry_or_finish(now, OutletTaskResult::ObservedOn);
            }
        }
    }

    /// Handles a status that is neither clearly "on" nor "off". If this task has just cut the
    /// power, it polls again, because the state may still become "off".
    fn handle_indeterminate_state(&mut self, now: Instant, message: String) {
        if !self.has_switched_off {
            self.result = Some(OutletTaskResult::Unproven(message));
        } else if self.is_power_state_settling(now) {
            self.stage = OutletStage::Backoff {
                until: now + POWER_SETTLE_POLL_INTERVAL,
                retry_command: false,
            };
        } else {
            self.retry_or_finish(now, OutletTaskResult::Unproven(message));
        }
    }

    /// A device may report the old state for `POWER_SETTLE_TIME` after it has accepted a command.
    fn is_power_state_settling(&self, now: Instant) -> bool {
        self.command_accepted_at.is_some_and(|accepted_at| now < accepted_at + POWER_SETTLE_TIME)
    }

    fn must_verify_plug_exists(&self) -> bool {
        self.agent_supports(AgentAction::List)
            && !self.is_plug_listed
            && requires_listed_plug(&self.outlet.device.agent)
    }

    /// Returns `None` if this agent's "off" counts as a proof.
    fn reason_off_is_unproven(&self) -> Option<String> {
        let live_state = match self.off_reliability() {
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
    fn retry_or_finish(&mut self, now: Instant, result: OutletTaskResult) {
        let is_permanent =
            matches!(&result, OutletTaskResult::Failed(failure) if failure.kind.is_permanent());
        if is_permanent
            || self.attempt_count >= self.outlet.device.max_attempts_for(self.goal_action())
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
