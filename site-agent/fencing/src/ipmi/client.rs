//! The client's side of a session: open → two rounds of authentication → privilege → command →
//! status check → close.
//!
//! Every request except Close Session is retransmitted until it gets a response or times out. After
//! the login, a response counts only if it is signed, is newer than the last one, and matches the
//! current request. So a late or replayed response cannot report that the power is off.

use std::time::{Duration, Instant};

use data_encoding::HEXLOWER_PERMISSIVE as HEX;

use super::packet::{
    self, CipherSuite, Message, PAYLOAD_OPEN_REQUEST, PAYLOAD_OPEN_RESPONSE, PAYLOAD_RAKP1,
    PAYLOAD_RAKP2, PAYLOAD_RAKP3, PAYLOAD_RAKP4, SessionKeys, constant_time_eq,
    encode_role_and_user, password_key,
};
use crate::failure::{Failure, FailureKind};
use crate::io::cassette::RecordedResponse;
use crate::limits::{IPMI_POLL_INTERVAL, IPMI_RETRANSMIT_INTERVAL};
use crate::program::{HasPower, PowerCommand};

const NETFN_CHASSIS: u8 = 0;
const CMD_GET_CHASSIS_STATUS: u8 = 1;
const CMD_CHASSIS_CONTROL: u8 = 2;
const DIAGNOSTIC_INTERRUPT: u8 = 4;
const NETFN_APP: u8 = 6;
const CMD_SET_SESSION_PRIVILEGE: u8 = 0x3b;
const CMD_CLOSE_SESSION: u8 = 0x3c;

/// The privilege that a session requests. Switching the power needs operator privilege.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Privilege {
    User = 2,
    Operator = 3,
    Administrator = 4,
}

/// The credentials and timeouts for one BMC.
#[derive(Clone)]
pub struct IpmiTarget {
    /// At most 16 bytes.
    pub user: String,
    /// At most 20 bytes.
    pub password: String,
    pub privilege: Privilege,
    /// In order of preference.
    pub cipher_suites: Vec<CipherSuite>,
    /// If set, a BMC with another GUID is rejected before any command is sent.
    pub expected_guid: Option<[u8; 16]>,
    /// Applies to each request, including its retransmissions.
    pub response_timeout: Duration,
    /// Counted from the BMC's response to the power command. After this time, an unchanged power
    /// state is a `VerifyFailed` failure.
    pub power_change_timeout: Duration,
}

impl std::fmt::Debug for IpmiTarget {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("IpmiTarget").field("user", &self.user).finish_non_exhaustive()
    }
}

/// A request and its response, as the recorder needs them.
pub(super) struct RecordableExchange {
    pub(super) request: String,
    pub(super) changes_power: bool,
    pub(super) latency: Duration,
    pub(super) response: RecordedResponse,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SessionStage {
    OpenSession,
    Rakp1,
    Rakp3,
    SetPrivilege,
    ChassisControl,
    ChassisStatus,
    CloseSession,
}

pub(super) struct IpmiClient {
    target: IpmiTarget,
    command: PowerCommand,
    stage: SessionStage,
    suite_index: usize,
    console_session_id: u32,
    bmc_session_id: u32,
    console_random: [u8; 16],
    bmc_random: [u8; 16],
    bmc_guid: [u8; 16],
    /// Gives each encrypted request its own initialization vector. It starts at a random value.
    iv_counter: u64,
    keys: Option<SessionKeys>,
    last_sent_sequence: u32,
    last_received_sequence: u32,
    request_sequence: u8,
    request_started_at: Instant,
    next_transmit_at: Instant,
    retransmit_interval: Duration,
    has_sent_open_session: bool,
    has_bmc_responded: bool,
    command_acked_at: Option<Instant>,
    command_error_code: Option<u8>,
    result: Option<Result<HasPower, Failure>>,
}

impl IpmiClient {
    pub(super) fn new(
        target: IpmiTarget,
        command: PowerCommand,
        random: [u8; 32],
        now: Instant,
    ) -> Self {
        let mut console_random = [0; 16];
        console_random.copy_from_slice(&random[..16]);
        let u32_at = |offset: usize| u32::from_le_bytes([0, 1, 2, 3].map(|i| random[offset + i]));
        Self {
            target,
            command,
            stage: SessionStage::OpenSession,
            suite_index: 0,
            // Set the lowest bit, because session ID 0 is reserved for messages outside a session.
            console_session_id: u32_at(16) | 1,
            bmc_session_id: 0,
            console_random,
            bmc_random: [0; 16],
            bmc_guid: [0; 16],
            iv_counter: u64::from(u32_at(20)) << 32 | u64::from(u32_at(24)),
            keys: None,
            last_sent_sequence: 0,
            last_received_sequence: 0,
            request_sequence: 0,
            request_started_at: now,
            next_transmit_at: now,
            retransmit_interval: IPMI_RETRANSMIT_INTERVAL,
            has_sent_open_session: false,
            has_bmc_responded: false,
            command_acked_at: None,
            command_error_code: None,
            result: None,
        }
    }

    pub(super) fn result(&self) -> Option<Result<HasPower, Failure>> {
        self.result.clone().filter(|_| self.stage == SessionStage::CloseSession)
    }

    pub(super) fn next_deadline(&self) -> Instant {
        self.next_transmit_at.min(self.request_started_at + self.target.response_timeout)
    }

    fn current_cipher_suite(&self) -> CipherSuite {
        self.target.cipher_suites.get(self.suite_index).copied().unwrap_or(CipherSuite::Sha1)
    }

    fn fail(&mut self, kind: FailureKind, message: &str) {
        self.result = Some(Err(Failure::new(kind, message)));
        self.stage = SessionStage::CloseSession;
    }

    fn enter_stage(&mut self, now: Instant, stage: SessionStage, delay: Duration) {
        self.stage = stage;
        self.request_sequence = (self.request_sequence + 1) % 64;
        (self.request_started_at, self.next_transmit_at, self.retransmit_interval) =
            (now + delay, now + delay, IPMI_RETRANSMIT_INTERVAL);
    }

    /// Returns the datagram that is due, if any. Requests are retransmitted until they time out,
    /// except for Close Session, which is sent only once.
    pub(super) fn poll_transmit(&mut self, now: Instant) -> Option<Vec<u8>> {
        if self.stage != SessionStage::CloseSession
            && now >= self.request_started_at + self.target.response_timeout
        {
            if self.has_bmc_responded {
                self.fail(FailureKind::TimedOut, "the BMC stopped responding");
            } else {
                self.fail(FailureKind::Unreachable, "no response from the BMC");
            }
        }
        if self.stage == SessionStage::CloseSession {
            let bmc = self.bmc_session_id.to_le_bytes().to_vec();
            let close =
                self.keys.is_some().then(|| self.seal_request(NETFN_APP, CMD_CLOSE_SESSION, bmc));
            self.keys = None;
            return close;
        }
        if now < self.next_transmit_at {
            return None;
        }
        // Try the next cipher suite with each retransmission, because some BMCs silently ignore a
        // request for a suite that they lack.
        if self.stage == SessionStage::OpenSession && self.has_sent_open_session {
            self.suite_index = (self.suite_index + 1) % self.target.cipher_suites.len().max(1);
            self.request_sequence = (self.request_sequence + 1) % 64;
        }
        self.has_sent_open_session = true;
        self.next_transmit_at = now + self.retransmit_interval;
        self.retransmit_interval = (self.retransmit_interval * 2).min(IPMI_RETRANSMIT_INTERVAL * 4);
        let privilege = self.target.privilege as u8;
        let tag = self.request_sequence;
        let bmc = self.bmc_session_id.to_le_bytes();
        Some(match self.stage {
            SessionStage::OpenSession => {
                let mut payload = vec![tag, privilege, 0, 0];
                payload.extend(self.console_session_id.to_le_bytes());
                for (kind, algorithm) in (0..).zip(self.current_cipher_suite().algorithm_ids()) {
                    payload.extend([kind, 0, 0, 8, algorithm, 0, 0, 0]);
                }
                packet::encode_unprotected(PAYLOAD_OPEN_REQUEST, &payload)
            }
            SessionStage::Rakp1 => {
                let role = encode_role_and_user(privilege, &self.target.user);
                let mut payload = [&[tag, 0, 0, 0], &bmc[..], &self.console_random].concat();
                payload.extend([role[0], 0, 0]);
                payload.extend(&role[1..]);
                packet::encode_unprotected(PAYLOAD_RAKP1, &payload)
            }
            SessionStage::Rakp3 => {
                let role = encode_role_and_user(privilege, &self.target.user);
                let parts = [&self.bmc_random[..], &self.console_session_id.to_le_bytes(), &role];
                let code =
                    self.current_cipher_suite().hmac(&password_key(&self.target.password), &parts);
                packet::encode_unprotected(
                    PAYLOAD_RAKP3,
                    &[&[tag, 0, 0, 0], &bmc[..], &code].concat(),
                )
            }
            SessionStage::SetPrivilege => {
                self.seal_request(NETFN_APP, CMD_SET_SESSION_PRIVILEGE, vec![privilege])
            }
            SessionStage::ChassisControl => {
                let control = match self.command {
                    PowerCommand::Nmi => DIAGNOSTIC_INTERRUPT,
                    command => u8::from(command == PowerCommand::On),
                };
                self.seal_request(NETFN_CHASSIS, CMD_CHASSIS_CONTROL, vec![control])
            }
            SessionStage::ChassisStatus | SessionStage::CloseSession => {
                self.seal_request(NETFN_CHASSIS, CMD_GET_CHASSIS_STATUS, Vec::new())
            }
        })
    }

    fn seal_request(&mut self, netfn: u8, command: u8, data: Vec<u8>) -> Vec<u8> {
        self.last_sent_sequence += 1;
        self.iv_counter = self.iv_counter.wrapping_add(1);
        let mut iv = [0; 16];
        iv[..8].copy_from_slice(&self.iv_counter.to_le_bytes());
        iv[8..].copy_from_slice(&self.console_random[..8]);
        let message = Message { netfn, command, sequence: self.request_sequence, data };
        match &self.keys {
            Some(keys) => packet::seal(
                keys,
                (self.bmc_session_id, self.last_sent_sequence),
                iv,
                &message.encode_request(),
            ),
            None => Vec::new(),
        }
    }

    /// Returns the exchange to record if the datagram is a valid response to a chassis command.
    pub(super) fn handle_datagram(
        &mut self,
        now: Instant,
        datagram: &[u8],
    ) -> Option<RecordableExchange> {
        if let Some(keys) = &self.keys {
            let (session, sequence, message) = packet::unseal(keys, datagram)?;
            let response = Message::parse_response(&message)?;
            if session != self.console_session_id
                || sequence <= self.last_received_sequence
                || response.sequence != self.request_sequence
            {
                return None;
            }
            self.last_received_sequence = sequence;
            let latency = now.saturating_duration_since(self.request_started_at);
            return self.handle_authenticated_response(now, latency, &response);
        }
        let frame = packet::parse_unprotected(datagram)?;
        let [tag, status, _, _, payload @ ..] = frame.payload else { return None };
        let (console, payload) = payload.split_at_checked(4)?;
        if *tag != self.request_sequence || console != self.console_session_id.to_le_bytes() {
            return None;
        }
        match (self.stage, frame.payload_type) {
            (SessionStage::OpenSession, PAYLOAD_OPEN_RESPONSE) => {
                self.handle_open_response(now, *status, payload);
            }
            (SessionStage::Rakp1, PAYLOAD_RAKP2) => self.handle_rakp2(now, *status, payload),
            (SessionStage::Rakp3, PAYLOAD_RAKP4) => self.handle_rakp4(now, *status, payload),
            _ => {}
        }
        None
    }

    fn handle_open_response(&mut self, now: Instant, status: u8, payload: &[u8]) {
        self.has_bmc_responded = true;
        // These codes mean that the BMC lacks the algorithm or cipher suite.
        if matches!(status, 0x04 | 0x05 | 0x10 | 0x11)
            && self.suite_index + 1 < self.target.cipher_suites.len()
        {
            self.suite_index += 1;
            self.has_sent_open_session = false;
            return self.enter_stage(now, SessionStage::OpenSession, Duration::ZERO);
        }
        if self.fail_on_error_status(status) {
            return;
        }
        if let Some(bmc) = payload.first_chunk::<4>() {
            self.bmc_session_id = u32::from_le_bytes(*bmc);
            self.enter_stage(now, SessionStage::Rakp1, Duration::ZERO);
        }
    }

    /// Verifies that the BMC knows the password and has the expected GUID.
    fn handle_rakp2(&mut self, now: Instant, status: u8, payload: &[u8]) {
        if self.fail_on_error_status(status) {
            return;
        }
        let Some((fixed, code)) = payload.split_at_checked(32) else { return };
        self.bmc_random.copy_from_slice(&fixed[..16]);
        self.bmc_guid.copy_from_slice(&fixed[16..]);
        let role = encode_role_and_user(self.target.privilege as u8, &self.target.user);
        let (console, bmc) =
            (self.console_session_id.to_le_bytes(), self.bmc_session_id.to_le_bytes());
        let parts =
            [&console[..], &bmc, &self.console_random, &self.bmc_random, &self.bmc_guid, &role];
        if !constant_time_eq(
            &self.current_cipher_suite().hmac(&password_key(&self.target.password), &parts),
            code,
        ) {
            let message = "wrong password for this BMC user";
            return self.fail(FailureKind::Credentials, message);
        }
        if self.target.expected_guid.is_some_and(|guid| guid != self.bmc_guid) {
            let message =
                format!("this is another machine: its GUID is {}", HEX.encode(&self.bmc_guid));
            return self.fail(FailureKind::NoSuchPlug, &message);
        }
        self.enter_stage(now, SessionStage::Rakp3, Duration::ZERO);
    }

    fn handle_rakp4(&mut self, now: Instant, status: u8, payload: &[u8]) {
        if self.fail_on_error_status(status) {
            return;
        }
        let suite = self.current_cipher_suite();
        let role = encode_role_and_user(self.target.privilege as u8, &self.target.user);
        let parts = [&self.console_random[..], &self.bmc_random, &role];
        let session_key = suite.hmac(&password_key(&self.target.password), &parts);
        let parts = [&self.console_random[..], &self.bmc_session_id.to_le_bytes(), &self.bmc_guid];
        if !constant_time_eq(
            &suite.hmac(&session_key, &parts)[..suite.truncated_mac_len()],
            payload,
        ) {
            let message = "the BMC's RAKP 4 integrity check value is wrong";
            return self.fail(FailureKind::Credentials, message);
        }
        self.keys = Some(SessionKeys::derive(suite, &session_key));
        self.enter_stage(now, SessionStage::SetPrivilege, Duration::ZERO);
    }

    /// Fails the session and returns `true` if `status` is not zero. The codes are from table 13-15
    /// of the IPMI 2.0 specification.
    fn fail_on_error_status(&mut self, status: u8) -> bool {
        let (kind, message) = match status {
            0 => return false,
            0x01 => (FailureKind::Refused, "the BMC has no room for another session"),
            0x09 | 0x0a => (FailureKind::Refused, "the user may not have this privilege"),
            0x0d | 0x0e => (FailureKind::Credentials, "the BMC does not know this user"),
            0x0f => (FailureKind::Credentials, "the BMC does not accept this password"),
            0x04 | 0x05 | 0x10 | 0x11 => {
                (FailureKind::Unsupported, "the BMC has neither cipher suite 17 nor 3")
            }
            _ => (FailureKind::Broken, "the BMC refuses the session"),
        };
        self.fail(kind, &format!("{message} (status {status:#04x})"));
        true
    }

    fn handle_authenticated_response(
        &mut self,
        now: Instant,
        latency: Duration,
        response: &Message,
    ) -> Option<RecordableExchange> {
        let (code, data) = response.data.split_first()?;
        let expected = match self.stage {
            SessionStage::SetPrivilege => (NETFN_APP, CMD_SET_SESSION_PRIVILEGE),
            SessionStage::ChassisControl => (NETFN_CHASSIS, CMD_CHASSIS_CONTROL),
            SessionStage::ChassisStatus => (NETFN_CHASSIS, CMD_GET_CHASSIS_STATUS),
            _ => return None,
        };
        if (response.netfn, response.command) != expected {
            return None;
        }
        let request = match (self.stage, self.command) {
            (SessionStage::SetPrivilege, _) => "",
            (SessionStage::ChassisControl, PowerCommand::On) => "on",
            (SessionStage::ChassisControl, PowerCommand::Nmi) => "diag",
            (SessionStage::ChassisControl, _) => "off",
            _ => "status",
        };
        let exchange = RecordableExchange {
            request: request.to_owned(),
            changes_power: self.stage == SessionStage::ChassisControl,
            latency,
            response: RecordedResponse::HexBytes(HEX.encode(&response.data)),
        };
        match self.stage {
            SessionStage::SetPrivilege if *code != 0 => {
                let message = format!("the user may not have this privilege (code {code:#04x})");
                self.fail(FailureKind::Refused, &message);
            }
            SessionStage::SetPrivilege if self.command == PowerCommand::Status => {
                self.enter_stage(now, SessionStage::ChassisStatus, Duration::ZERO);
            }
            SessionStage::SetPrivilege => {
                self.enter_stage(now, SessionStage::ChassisControl, Duration::ZERO);
            }
            // An error code is not a failure yet, because a BMC may refuse "off" for a machine that
            // is already off. The status check decides.
            SessionStage::ChassisControl => {
                self.command_error_code = Some(*code).filter(|code| *code != 0);
                self.command_acked_at = Some(now);
                self.enter_stage(now, SessionStage::ChassisStatus, Duration::ZERO);
            }
            _ => self.handle_chassis_status(now, *code, data.first().copied()),
        }
        Some(exchange).filter(|exchange| !exchange.request.is_empty())
    }

    fn handle_chassis_status(&mut self, now: Instant, code: u8, state: Option<u8>) {
        let (0, Some(state)) = (code, state) else {
            let message = format!("the BMC cannot say whether there is power (code {code:#04x})");
            return self.fail(FailureKind::NoReading, &message);
        };
        let on = state & 1 == 1;
        let succeeded = match self.command {
            PowerCommand::Status => true,
            PowerCommand::Off => !on,
            PowerCommand::On => on,
            PowerCommand::Nmi => self.command_error_code.is_none(),
        };
        if succeeded {
            self.result = Some(Ok(HasPower(on)));
            self.stage = SessionStage::CloseSession;
        } else if let Some(code) = self.command_error_code {
            let message = format!("the BMC rejected the command (code {code:#04x})");
            self.fail(FailureKind::Refused, &message);
        } else if self
            .command_acked_at
            .is_some_and(|acked_at| now >= acked_at + self.target.power_change_timeout)
        {
            let message = format!("the power is still {}", if on { "on" } else { "off" });
            self.fail(FailureKind::VerifyFailed, &message);
        } else {
            self.enter_stage(now, SessionStage::ChassisStatus, IPMI_POLL_INTERVAL);
        }
    }
}
