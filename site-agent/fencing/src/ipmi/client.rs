//! The client's side of a session: open → two rounds of authentication → privilege → command →
//! status check → close.
//!
//! Every request is repeated until it is answered or times out. An answer counts only if it is
//! signed, is newer than the last one, and belongs to the current request. So a late or replayed
//! answer cannot report that the power is off.

use std::time::{Duration, Instant};

use data_encoding::HEXLOWER_PERMISSIVE as HEX;

use super::packet::{
    self, Keys, Message, OPEN, OPENED, RAKP1, RAKP2, RAKP3, RAKP4, Suite, equal, key_of, role,
};
use crate::failure::{Failure, FailureKind};
use crate::io::cassette::Play;
use crate::limits::{IPMI_LOOK_PAUSE, IPMI_REPEAT};
use crate::program::{Order, Powered};

const CHASSIS: u8 = 0;
const GET_STATUS: u8 = 1;
const CONTROL: u8 = 2;
const DIAGNOSTIC_INTERRUPT: u8 = 4;
const APPLICATION: u8 = 6;
const SET_PRIVILEGE: u8 = 0x3b;
const CLOSE: u8 = 0x3c;

/// The privilege that a session requests. Switching the power needs operator privilege.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Privilege {
    /// May look.
    User = 2,
    /// May switch.
    Operator = 3,
    /// May do anything.
    Administrator = 4,
}

/// A BMC and how to get in.
#[derive(Clone)]
pub struct Target {
    /// Account, at most 16 octets.
    pub user: String,
    /// Its password, at most 20 octets.
    pub password: String,
    /// Right to ask for.
    pub privilege: Privilege,
    /// Cipher suites, the best first.
    pub suites: Vec<Suite>,
    /// The machine's GUID, if somebody noted it: another machine is then refused.
    pub guid: Option<[u8; 16]>,
    /// How long one question may go without an answer.
    pub answer_time: Duration,
    /// How long the power may take to change.
    pub power_time: Duration,
}

impl std::fmt::Debug for Target {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Target").field("user", &self.user).finish_non_exhaustive()
    }
}

/// One question and its answer, for a recording.
pub(super) struct Said {
    pub(super) asked: String,
    pub(super) switches: bool,
    pub(super) took: Duration,
    pub(super) answer: Play,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Open,
    First,
    Second,
    Privilege,
    Order,
    Look,
    Close,
}

pub(super) struct Client {
    target: Target,
    order: Order,
    stage: Stage,
    suite: usize,
    console: u32,
    bmc: u32,
    console_random: [u8; 16],
    bmc_random: [u8; 16],
    guid: [u8; 16],
    /// The counter for initialization vectors. They must be new, but need not be secret.
    vectors: u64,
    keys: Option<Keys>,
    sent: u32,
    heard: u32,
    number: u8,
    /// The present question: since when, and when it is sent again.
    since: Instant,
    again: Instant,
    pause: Duration,
    asked_to_open: bool,
    /// Anything has been heard at all.
    answers: bool,
    ordered: Option<Instant>,
    refused: Option<u8>,
    end: Option<Result<Powered, Failure>>,
}

impl Client {
    pub(super) fn new(target: Target, order: Order, random: [u8; 32], now: Instant) -> Self {
        let mut console_random = [0; 16];
        console_random.copy_from_slice(&random[..16]);
        let word = |at: usize| u32::from_le_bytes([0, 1, 2, 3].map(|i| random[at + i]));
        Self {
            target,
            order,
            stage: Stage::Open,
            suite: 0,
            // Zero means "none".
            console: word(16) | 1,
            bmc: 0,
            console_random,
            bmc_random: [0; 16],
            guid: [0; 16],
            vectors: u64::from(word(20)) << 32 | u64::from(word(24)),
            keys: None,
            sent: 0,
            heard: 0,
            number: 0,
            since: now,
            again: now,
            pause: IPMI_REPEAT,
            asked_to_open: false,
            answers: false,
            ordered: None,
            refused: None,
            end: None,
        }
    }

    pub(super) fn end(&self) -> Option<Result<Powered, Failure>> {
        self.end.clone().filter(|_| self.stage == Stage::Close)
    }

    pub(super) fn deadline(&self) -> Instant {
        self.again.min(self.since + self.target.answer_time)
    }

    fn suite(&self) -> Suite {
        self.target.suites.get(self.suite).copied().unwrap_or(Suite::Sha1)
    }

    fn fail(&mut self, kind: FailureKind, said: &str) {
        self.end = Some(Err(Failure::new(kind, said)));
        self.stage = Stage::Close;
    }

    fn go(&mut self, now: Instant, stage: Stage, pause: Duration) {
        self.stage = stage;
        self.number = (self.number + 1) % 64;
        (self.since, self.again, self.pause) = (now + pause, now + pause, IPMI_REPEAT);
    }

    /// The datagram to send now, if one is due. Close is sent once, without waiting for an answer.
    pub(super) fn next(&mut self, now: Instant) -> Option<Vec<u8>> {
        if self.stage != Stage::Close && now >= self.since + self.target.answer_time {
            if self.answers {
                self.fail(FailureKind::TimedOut, "the BMC stopped to answer");
            } else {
                self.fail(FailureKind::Unreachable, "no BMC answers");
            }
        }
        if self.stage == Stage::Close {
            let bmc = self.bmc.to_le_bytes().to_vec();
            let close = self.keys.is_some().then(|| self.sealed(APPLICATION, CLOSE, bmc));
            self.keys = None;
            return close;
        }
        if now < self.again {
            return None;
        }
        // Some BMCs do not answer a request for a cipher suite that they lack.
        if self.stage == Stage::Open && self.asked_to_open {
            self.suite = (self.suite + 1) % self.target.suites.len().max(1);
            self.number = (self.number + 1) % 64;
        }
        self.asked_to_open = true;
        self.again = now + self.pause;
        self.pause = (self.pause * 2).min(IPMI_REPEAT * 4);
        let privilege = self.target.privilege as u8;
        let number = self.number;
        let bmc = self.bmc.to_le_bytes();
        Some(match self.stage {
            Stage::Open => {
                let mut payload = vec![number, privilege, 0, 0];
                payload.extend(self.console.to_le_bytes());
                for (kind, algorithm) in (0..).zip(self.suite().algorithms()) {
                    payload.extend([kind, 0, 0, 8, algorithm, 0, 0, 0]);
                }
                packet::plain(OPEN, &payload)
            }
            Stage::First => {
                let role = role(privilege, &self.target.user);
                let mut payload = [&[number, 0, 0, 0], &bmc[..], &self.console_random].concat();
                payload.extend([role[0], 0, 0]);
                payload.extend(&role[1..]);
                packet::plain(RAKP1, &payload)
            }
            Stage::Second => {
                let role = role(privilege, &self.target.user);
                let parts = [&self.bmc_random[..], &self.console.to_le_bytes(), &role];
                let code = self.suite().code(&key_of(&self.target.password), &parts);
                packet::plain(RAKP3, &[&[number, 0, 0, 0], &bmc[..], &code].concat())
            }
            Stage::Privilege => self.sealed(APPLICATION, SET_PRIVILEGE, vec![privilege]),
            Stage::Order => {
                let control = match self.order {
                    Order::Interrupt => DIAGNOSTIC_INTERRUPT,
                    order => u8::from(order == Order::On),
                };
                self.sealed(CHASSIS, CONTROL, vec![control])
            }
            Stage::Look | Stage::Close => self.sealed(CHASSIS, GET_STATUS, Vec::new()),
        })
    }

    fn sealed(&mut self, function: u8, command: u8, data: Vec<u8>) -> Vec<u8> {
        self.sent += 1;
        self.vectors = self.vectors.wrapping_add(1);
        let mut vector = [0; 16];
        vector[..8].copy_from_slice(&self.vectors.to_le_bytes());
        vector[8..].copy_from_slice(&self.console_random[..8]);
        let message = Message { function, command, number: self.number, data };
        match &self.keys {
            Some(keys) => packet::sealed(keys, (self.bmc, self.sent), vector, &message.request()),
            None => Vec::new(),
        }
    }

    /// Processes a datagram. Returns request and answer, if it was an answer within the session.
    pub(super) fn hear(&mut self, now: Instant, datagram: &[u8]) -> Option<Said> {
        if let Some(keys) = &self.keys {
            let (session, sequence, message) = packet::unsealed(keys, datagram)?;
            let answer = Message::read_answer(&message)?;
            if session != self.console || sequence <= self.heard || answer.number != self.number {
                return None;
            }
            self.heard = sequence;
            let took = now.saturating_duration_since(self.since);
            return self.answered(now, took, &answer);
        }
        let frame = packet::read(datagram)?;
        let [tag, status, _, _, payload @ ..] = frame.payload else { return None };
        let (console, payload) = payload.split_at_checked(4)?;
        if *tag != self.number || console != self.console.to_le_bytes() {
            return None;
        }
        match (self.stage, frame.kind) {
            (Stage::Open, OPENED) => self.opened(now, *status, payload),
            (Stage::First, RAKP2) => self.first_proof(now, *status, payload),
            (Stage::Second, RAKP4) => self.second_proof(now, *status, payload),
            _ => {}
        }
        None
    }

    fn opened(&mut self, now: Instant, status: u8, payload: &[u8]) {
        self.answers = true;
        // Algorithm or suite that the BMC does not have.
        if matches!(status, 0x04 | 0x05 | 0x10 | 0x11) && self.suite + 1 < self.target.suites.len()
        {
            self.suite += 1;
            self.asked_to_open = false;
            return self.go(now, Stage::Open, Duration::ZERO);
        }
        if self.refuses(status) {
            return;
        }
        if let Some(bmc) = payload.first_chunk::<4>() {
            self.bmc = u32::from_le_bytes(*bmc);
            self.go(now, Stage::First, Duration::ZERO);
        }
    }

    /// The BMC shows that it knows the password, and says which machine it is in.
    fn first_proof(&mut self, now: Instant, status: u8, payload: &[u8]) {
        if self.refuses(status) {
            return;
        }
        let Some((fixed, code)) = payload.split_at_checked(32) else { return };
        self.bmc_random.copy_from_slice(&fixed[..16]);
        self.guid.copy_from_slice(&fixed[16..]);
        let role = role(self.target.privilege as u8, &self.target.user);
        let (console, bmc) = (self.console.to_le_bytes(), self.bmc.to_le_bytes());
        let parts = [&console[..], &bmc, &self.console_random, &self.bmc_random, &self.guid, &role];
        if !equal(&self.suite().code(&key_of(&self.target.password), &parts), code) {
            let said = "the BMC does not have this password for this user";
            return self.fail(FailureKind::Credentials, said);
        }
        if self.target.guid.is_some_and(|guid| guid != self.guid) {
            let said = format!("this is another machine: its GUID is {}", HEX.encode(&self.guid));
            return self.fail(FailureKind::NoSuchPlug, &said);
        }
        self.go(now, Stage::Second, Duration::ZERO);
    }

    fn second_proof(&mut self, now: Instant, status: u8, payload: &[u8]) {
        if self.refuses(status) {
            return;
        }
        let suite = self.suite();
        let role = role(self.target.privilege as u8, &self.target.user);
        let parts = [&self.console_random[..], &self.bmc_random, &role];
        let session = suite.code(&key_of(&self.target.password), &parts);
        let parts = [&self.console_random[..], &self.bmc.to_le_bytes(), &self.guid];
        if !equal(&suite.code(&session, &parts)[..suite.short()], payload) {
            let said = "the BMC's last proof is wrong";
            return self.fail(FailureKind::Credentials, said);
        }
        self.keys = Some(Keys::new(suite, &session));
        self.go(now, Stage::Privilege, Duration::ZERO);
    }

    /// Status codes of the specification's table 13-15.
    fn refuses(&mut self, status: u8) -> bool {
        let (kind, said) = match status {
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
        self.fail(kind, &format!("{said} (status {status:#04x})"));
        true
    }

    fn answered(&mut self, now: Instant, took: Duration, answer: &Message) -> Option<Said> {
        let (code, data) = answer.data.split_first()?;
        let expected = match self.stage {
            Stage::Privilege => (APPLICATION, SET_PRIVILEGE),
            Stage::Order => (CHASSIS, CONTROL),
            Stage::Look => (CHASSIS, GET_STATUS),
            _ => return None,
        };
        if (answer.function, answer.command) != expected {
            return None;
        }
        let asked = match (self.stage, self.order) {
            (Stage::Privilege, _) => "",
            (Stage::Order, Order::On) => "on",
            (Stage::Order, Order::Interrupt) => "diag",
            (Stage::Order, _) => "off",
            _ => "status",
        };
        let said = Said {
            asked: asked.to_owned(),
            switches: self.stage == Stage::Order,
            took,
            answer: Play::Octets(HEX.encode(&answer.data)),
        };
        match self.stage {
            Stage::Privilege if *code != 0 => {
                let said = format!("the user may not have this privilege (code {code:#04x})");
                self.fail(FailureKind::Refused, &said);
            }
            Stage::Privilege if self.order == Order::Look => {
                self.go(now, Stage::Look, Duration::ZERO);
            }
            Stage::Privilege => self.go(now, Stage::Order, Duration::ZERO),
            // A machine that is already off refuses the command, so the status check decides.
            Stage::Order => {
                self.refused = Some(*code).filter(|code| *code != 0);
                self.ordered = Some(now);
                self.go(now, Stage::Look, Duration::ZERO);
            }
            _ => self.looked(now, *code, data.first().copied()),
        }
        Some(said).filter(|said| !said.asked.is_empty())
    }

    fn looked(&mut self, now: Instant, code: u8, state: Option<u8>) {
        let (0, Some(state)) = (code, state) else {
            let said = format!("the BMC cannot say whether there is power (code {code:#04x})");
            return self.fail(FailureKind::NoReading, &said);
        };
        let on = state & 1 == 1;
        let obeyed = match self.order {
            Order::Look => true,
            Order::Off => !on,
            Order::On => on,
            Order::Interrupt => self.refused.is_none(),
        };
        if obeyed {
            self.end = Some(Ok(Powered(on)));
            self.stage = Stage::Close;
        } else if let Some(code) = self.refused {
            let said = format!("the BMC does not obey (code {code:#04x})");
            self.fail(FailureKind::Refused, &said);
        } else if self.ordered.is_some_and(|at| now >= at + self.target.power_time) {
            let said = format!("the power is still {}", if on { "on" } else { "off" });
            self.fail(FailureKind::VerifyFailed, &said);
        } else {
            self.go(now, Stage::Look, IPMI_LOOK_PAUSE);
        }
    }
}
