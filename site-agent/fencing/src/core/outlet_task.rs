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
pub(crate) enum Goal {
    Off,
    /// Like `Off`, except that SBD and agents without a status action get a single "reboot".
    Reboot,
    On,
    /// Sends "on" to fabric devices, and nothing to power devices.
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
    /// The agent reported success or "off", which is no proof for the given reason.
    Unproven(String),
    /// The task succeeded or was skipped, and contributes no proof.
    Completed,
    Failed(Failure),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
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
    goal: Goal,
    stage: Stage,
    pub(crate) metadata: Option<Arc<AgentMetadata>>,
    is_awaiting_response: bool,
    attempts: u32,
    /// All attempts share one timeout, which starts here.
    pub(crate) first_command_at: Option<Instant>,
    accepted_at: Option<Instant>,
    /// A later status check may still show that the failed command took effect.
    last_failure: Option<Failure>,
    /// Set by `FindPlug`, which makes `VerifyPlugExists` unnecessary.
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
    pub(crate) fn new(outlet: Outlet, goal: Goal, metadata: Option<Arc<AgentMetadata>>) -> Self {
        let mut task = Self {
            outlet,
            goal,
            stage: Stage::FetchMetadata,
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

    /// The other tasks of a level wait until all of its gates have succeeded.
    pub(crate) fn blocks_level(&self) -> bool {
        self.reliability() == OffReliability::Gate && self.result != Some(TaskResult::Completed)
    }

    /// Turns a gate's transient failure into `HeldBack`. Other responses pass unchanged.
    pub(crate) fn classify_gate_failure(&self, response: DeviceResponse) -> DeviceResponse {
        match response {
            DeviceResponse::Failed(failure)
                if self.blocks_level() && !failure.kind.is_permanent() =>
            {
                DeviceResponse::Failed(Failure::new(FailureKind::HeldBack, failure.message))
            }
            response => response,
        }
    }

    pub(crate) fn can_prove(&self) -> bool {
        self.reliability().can_prove()
    }

    /// True once a command was sent, unless it failed permanently.
    pub(crate) fn may_have_taken_effect(&self) -> bool {
        self.first_command_at.is_some()
            && !matches!(&self.result, Some(TaskResult::Failed(failure)) if failure.kind.is_permanent())
    }

    fn goal_action(&self) -> AgentAction {
        match self.goal {
            Goal::Reboot if self.reliability() == OffReliability::SelfReset => AgentAction::Reboot,
            Goal::Reboot
                if !self.supports(AgentAction::Status)
                    && self.supports(AgentAction::Reboot)
                    && self.can_prove() =>
            {
                AgentAction::Reboot
            }
            Goal::Off | Goal::Reboot => AgentAction::Off,
            Goal::On | Goal::Unfence { .. } => AgentAction::On,
            Goal::ReadStatus => AgentAction::Status,
            Goal::SendNmi => AgentAction::Diag,
        }
    }

    fn select_start_stage(&mut self) {
        let cuts_power = matches!(self.goal, Goal::Off | Goal::Reboot);
        let participates = match self.reliability() {
            OffReliability::Gate => cuts_power,
            OffReliability::Auxiliary => !matches!(self.goal, Goal::ReadStatus | Goal::SendNmi),
            _ => true,
        };
        if !participates {
            self.result = Some(TaskResult::Completed);
            return;
        }
        let Some(metadata) = &self.metadata else { return };
        if let Goal::Unfence { is_local } = self.goal {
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
            _ if !self.outlet.is_assigned => Stage::FindPlug,
            Goal::ReadStatus => Stage::CheckStatus,
            _ if cuts_power
                && self.reliability() == OffReliability::Unknown
                && self.supports(AgentAction::Status) =>
            {
                Stage::PreCheck
            }
            _ => Stage::SendCommand,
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
        if let Stage::Backoff { until, retry_command } = self.stage {
            if now < until {
                return None;
            }
            self.stage = if retry_command { Stage::SendCommand } else { Stage::CheckStatus };
        }
        self.is_awaiting_response = true;
        Some(match self.stage {
            Stage::FetchMetadata => AgentAction::Metadata,
            Stage::FindPlug | Stage::VerifyPlugExists => AgentAction::List,
            Stage::SendCommand => {
                self.attempts += 1;
                (self.accepted_at, self.last_failure) = (None, None);
                self.first_command_at.get_or_insert(now);
                self.goal_action()
            }
            Stage::PreCheck => AgentAction::Status,
            Stage::PowerOnBriefly => AgentAction::On,
            Stage::CheckStatus | Stage::Backoff { .. } => {
                self.attempts += u32::from(self.goal == Goal::ReadStatus);
                AgentAction::Status
            }
        })
    }

    /// Preparatory requests get only a small share of the time, because a command must still
    /// follow.
    pub(crate) fn is_preparing(&self) -> bool {
        matches!(self.stage, Stage::PreCheck | Stage::PowerOnBriefly)
    }

    pub(crate) fn backoff_deadline(&self) -> Option<Instant> {
        match self.stage {
            Stage::Backoff { until, .. } if self.result.is_none() => Some(until),
            _ => None,
        }
    }

    pub(crate) fn handle_response(&mut self, now: Instant, response: DeviceResponse) {
        self.is_awaiting_response = false;
        match (self.stage, response) {
            (Stage::FetchMetadata, DeviceResponse::Metadata(metadata)) => {
                self.metadata = Some(metadata);
                self.select_start_stage();
            }
            (Stage::FindPlug, DeviceResponse::PlugList(plugs)) => {
                if plugs.is_some_and(|plugs| contains_plug(&plugs, &self.outlet.plug)) {
                    (self.outlet.is_assigned, self.is_plug_listed) = (true, true);
                    self.select_start_stage();
                } else {
                    self.fail(FailureKind::NoSuchPlug, "the device does not list this node");
                }
            }
            (Stage::VerifyPlugExists, DeviceResponse::PlugList(plugs)) => {
                if plugs.is_none_or(|plugs| contains_plug(&plugs, &self.outlet.plug)) {
                    self.result = Some(TaskResult::ConfirmedOff);
                } else {
                    let message =
                        "the device reports the plug as off, but does not list such a plug";
                    self.fail(FailureKind::NoSuchPlug, message);
                }
            }
            (Stage::PreCheck | Stage::PowerOnBriefly, DeviceResponse::Failed(failure))
                if failure.kind.is_permanent() =>
            {
                self.result = Some(TaskResult::Failed(failure));
            }
            (Stage::PreCheck | Stage::PowerOnBriefly, response) => {
                self.was_on = response == DeviceResponse::Power(PowerState::On);
                self.stage = Stage::SendCommand;
            }
            (Stage::SendCommand, DeviceResponse::SelfReset(reset)) => {
                (self.reset_proof, self.result) = (Some(reset), Some(TaskResult::ConfirmedOff));
            }
            // The SBD agent retries by itself until its timeout. Another pill could hit the next
            // boot.
            (_, DeviceResponse::Failed(failure))
                if self.reliability() == OffReliability::SelfReset =>
            {
                self.result = Some(TaskResult::Failed(failure));
            }
            // A second interrupt could stop the crash kernel that the first has started.
            (Stage::SendCommand, DeviceResponse::Failed(failure)) if self.goal == Goal::SendNmi => {
                self.result = Some(TaskResult::Failed(failure));
            }
            (Stage::SendCommand, DeviceResponse::Success) => {
                self.has_switched_off |= self.was_on;
                self.handle_accepted(now);
            }
            (Stage::SendCommand, DeviceResponse::SwitchedOff) => {
                self.has_switched_off = true;
                self.handle_accepted(now);
            }
            (Stage::SendCommand, DeviceResponse::AlreadyOff) => {
                let is_outlet = matches!(self.reliability(), OffReliability::AmbiguousOutlet(_));
                if is_outlet
                    && !self.has_switched_off
                    && !self.has_powered_on
                    && self.supports(AgentAction::On)
                {
                    (self.has_powered_on, self.stage) = (true, Stage::PowerOnBriefly);
                } else {
                    self.handle_accepted(now);
                }
            }
            (Stage::SendCommand | Stage::CheckStatus, DeviceResponse::Power(power)) => {
                self.handle_power_state(now, power);
            }
            (Stage::SendCommand, DeviceResponse::Failed(failure)) => {
                let cuts_power = matches!(self.goal, Goal::Off | Goal::Reboot) && self.can_prove();
                if !failure.kind.is_permanent() && cuts_power && self.supports(AgentAction::Status)
                {
                    self.has_switched_off |= self.was_on; // reset if the status check reports "on"
                    self.last_failure = Some(failure);
                    self.stage = Stage::CheckStatus;
                } else {
                    self.retry_or_finish(now, TaskResult::Failed(failure));
                }
            }
            (
                Stage::CheckStatus,
                DeviceResponse::Failed(Failure { kind: FailureKind::Unproven, message }),
            ) => {
                self.handle_indeterminate_state(now, message);
            }
            (Stage::CheckStatus, DeviceResponse::Failed(failure)) => {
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
            Goal::On | Goal::Unfence { .. } | Goal::SendNmi => {
                self.result = Some(TaskResult::Completed);
            }
            _ if !self.can_prove() => self.result = Some(TaskResult::Completed),
            _ if self.supports(AgentAction::Status) => self.stage = Stage::CheckStatus,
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
            Goal::On | Goal::Unfence { .. } if off => {
                let failure = Failure::new(FailureKind::VerifyFailed, "the power is still off");
                self.retry_or_finish(now, TaskResult::Failed(failure));
            }
            Goal::On | Goal::Unfence { .. } | Goal::SendNmi => {
                self.result = Some(TaskResult::Completed);
            }
            _ if off => match self.unproven_reason() {
                Some(reason) => self.result = Some(TaskResult::Unproven(reason)),
                None if self.must_verify_plug() => self.stage = Stage::VerifyPlugExists,
                None => self.result = Some(TaskResult::ConfirmedOff),
            },
            Goal::ReadStatus => self.result = Some(TaskResult::ObservedOn),
            Goal::Off | Goal::Reboot if self.is_settling(now) => {
                self.stage =
                    Stage::Backoff { until: now + SETTLE_POLL_INTERVAL, retry_command: false };
            }
            Goal::Off | Goal::Reboot => self.retry_or_finish(now, TaskResult::ObservedOn),
        }
    }

    /// The device reports neither "on" nor "off". Shortly after a command, the state may still
    /// become "off".
    fn handle_indeterminate_state(&mut self, now: Instant, message: String) {
        if !self.has_switched_off {
            self.result = Some(TaskResult::Unproven(message));
        } else if self.is_settling(now) {
            self.stage = Stage::Backoff { until: now + SETTLE_POLL_INTERVAL, retry_command: false };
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
            | OffReliability::Gate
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
            let retry_command = self.goal != Goal::ReadStatus;
            self.stage = Stage::Backoff { until: now + COMMAND_RETRY_DELAY, retry_command };
        }
    }
}

/// Node and plug names are case-insensitive.
fn contains_plug(plugs: &std::collections::BTreeSet<String>, plug: &str) -> bool {
    plugs.contains(plug) || plugs.iter().any(|listed| listed.eq_ignore_ascii_case(plug))
}
