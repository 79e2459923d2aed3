//! A BMC that answers from a cassette, on virtual time, behind a network that can fail.
//!
//! The cassette holds the decrypted requests and responses of a session, so it contains no secret.
//! On replay, each response is encrypted and signed again with the password that the test chooses.
//! A client that retries a request therefore gets a fresh response with a valid signature.

use std::collections::BTreeMap;
use std::io;
use std::time::{Duration, Instant};

use data_encoding::HEXLOWER_PERMISSIVE as HEX;
use tierce_fencing::CassetteKey;
use tierce_fencing::cassette::RecordedResponse;
use tierce_fencing::ipmi::Network;
use tierce_fencing::ipmi::packet::{
    self, CipherSuite, Message, PAYLOAD_OPEN_REQUEST, PAYLOAD_OPEN_RESPONSE, PAYLOAD_RAKP1,
    PAYLOAD_RAKP2, PAYLOAD_RAKP3, PAYLOAD_RAKP4, SessionKeys, constant_time_eq, password_key,
};

use crate::{CassettePlayer, Fault};

/// Maps "status", "off", "on" or "diag" to a delay and a response: the completion code, then the
/// data. `None` means that the command is unsupported.
pub type ChassisHandler = Box<dyn FnMut(&str) -> Option<(Duration, Vec<u8>)> + Send>;

/// The BMC's side of IPMI 2.0, for tests. Its random numbers are predictable.
pub struct Bmc {
    user: String,
    password: String,
    guid: [u8; 16],
    supported_suites: Vec<CipherSuite>,
    chassis: ChassisHandler,
    /// Derived from the GUID. It need not be secret, but must differ between BMCs, or one could
    /// continue the other's session.
    session_id: u32,
    bmc_random: [u8; 16],
    negotiated_suite: CipherSuite,
    console_session_id: [u8; 4],
    console_random: [u8; 16],
    role_and_username: Vec<u8>,
    session_integrity_key: Vec<u8>,
    session_keys: Option<SessionKeys>,
    last_received_seq: u32,
    last_sent_seq: u32,
}

impl Bmc {
    /// Panics unless `cassette` is valid cassette JSON.
    pub fn from_cassette(cassette: &str, user: &str, password: &str, guid: [u8; 16]) -> Self {
        let player = CassettePlayer::new(cassette, []);
        let chassis = move |line: &str| {
            let request = CassetteKey { request: line.to_owned(), changes_power: line != "status" };
            let (latency, RecordedResponse::HexBytes(octets), _) =
                player.next_response(&request)?
            else {
                return None;
            };
            Some((latency, HEX.decode(octets.as_bytes()).ok()?))
        };
        Self::with_chassis(Box::new(chassis), user, password, guid)
    }

    pub fn with_chassis(
        chassis: ChassisHandler,
        user: &str,
        password: &str,
        guid: [u8; 16],
    ) -> Self {
        Self {
            user: user.to_owned(),
            password: password.to_owned(),
            guid,
            supported_suites: vec![CipherSuite::Sha1, CipherSuite::Sha256],
            chassis,
            session_id: u32::from_le_bytes([0, 1, 2, 3].map(|index| guid[index])) | 1,
            bmc_random: guid.map(|octet| octet.wrapping_mul(7)),
            negotiated_suite: CipherSuite::Sha1,
            console_session_id: [0; 4],
            console_random: [0; 16],
            role_and_username: Vec::new(),
            session_integrity_key: Vec::new(),
            session_keys: None,
            last_received_seq: 0,
            last_sent_seq: 0,
        }
    }

    /// Returns the processing delay and the response, or `None` for a malformed or replayed
    /// datagram.
    pub fn handle_datagram(&mut self, datagram: &[u8]) -> Option<(Duration, Vec<u8>)> {
        // ipmitool first asks for the authentication capabilities, in the format of IPMI 1.5.
        if let (Some(0), Some(&[number, 0x38])) = (datagram.get(4), datagram.get(18..20)) {
            let data = vec![0, 1, 0x80, 4, 2, 0, 0, 0, 0];
            let message = Message { netfn: 6, command: 0x38, sequence: number >> 2, data };
            let message = message.encode_response();
            let header = [6, 0, 0xff, 7, 0, 0, 0, 0, 0, 0, 0, 0, 0, message.len() as u8];
            return Some((Duration::from_millis(1), [&header[..], &message].concat()));
        }
        if let Some(keys) = &self.session_keys
            && let Some((session, sequence, message)) = packet::unseal(keys, datagram)
        {
            if session != self.session_id || sequence <= self.last_received_seq {
                return None;
            }
            self.last_received_seq = sequence;
            return self.handle_command(&Message::parse_request(&message)?);
        }
        let frame = packet::parse_unprotected(datagram)?;
        let (kind, payload) = match frame.payload_type {
            PAYLOAD_OPEN_REQUEST => {
                (PAYLOAD_OPEN_RESPONSE, self.handle_open_session(frame.payload)?)
            }
            PAYLOAD_RAKP1 => (PAYLOAD_RAKP2, self.handle_rakp1(frame.payload)?),
            PAYLOAD_RAKP3 => (PAYLOAD_RAKP4, self.handle_rakp3(frame.payload)?),
            _ => return None,
        };
        Some((Duration::from_millis(1), packet::encode_unprotected(kind, &payload)))
    }

    fn handle_open_session(&mut self, request: &[u8]) -> Option<Vec<u8>> {
        let [tag, privilege, _, _, rest @ ..] = request else { return None };
        let (console, algorithms) = rest.split_first_chunk::<4>()?;
        let request = [4, 12, 20].map(|offset| algorithms.get(offset).copied().unwrap_or(0) & 0x3f);
        let suite = self.supported_suites.iter().find(|suite| suite.algorithm_ids() == request);
        let Some(suite) = suite else {
            return Some([&[*tag, 0x11, 0, 0], &console[..]].concat());
        };
        (self.negotiated_suite, self.console_session_id, self.session_keys) =
            (*suite, *console, None);
        let session_id = self.session_id.to_le_bytes();
        Some([&[*tag, 0, *privilege, 0], &console[..], &session_id, algorithms].concat())
    }

    fn handle_rakp1(&mut self, request: &[u8]) -> Option<Vec<u8>> {
        let tag = *request.first()?;
        self.console_random = request.get(8..24)?.try_into().ok()?;
        let (role, name) = (request.get(24)?, request.get(27..)?);
        self.role_and_username = [&[*role], name].concat();
        if self.role_and_username.get(2..)? != self.user.as_bytes() {
            return Some([&[tag, 0x0d, 0, 0], &self.console_session_id[..]].concat());
        }
        let session_id = self.session_id.to_le_bytes();
        let parts = [
            &self.console_session_id[..],
            &session_id,
            &self.console_random,
            &self.bmc_random,
            &self.guid,
            &self.role_and_username,
        ];
        let code = self.negotiated_suite.hmac(&password_key(&self.password), &parts);
        Some(
            [&[tag, 0, 0, 0], &self.console_session_id[..], &self.bmc_random, &self.guid, &code]
                .concat(),
        )
    }

    fn handle_rakp3(&mut self, request: &[u8]) -> Option<Vec<u8>> {
        let tag = *request.first()?;
        let key = password_key(&self.password);
        let expected = self
            .negotiated_suite
            .hmac(&key, &[&self.bmc_random, &self.console_session_id, &self.role_and_username]);
        if !constant_time_eq(request.get(8..)?, &expected) {
            return Some([&[tag, 0x0f, 0, 0], &self.console_session_id[..]].concat());
        }
        self.session_integrity_key = self
            .negotiated_suite
            .hmac(&key, &[&self.console_random, &self.bmc_random, &self.role_and_username]);
        self.session_keys =
            Some(SessionKeys::derive(self.negotiated_suite, &self.session_integrity_key));
        (self.last_received_seq, self.last_sent_seq) = (0, 0);
        let session_id = self.session_id.to_le_bytes();
        let code = self
            .negotiated_suite
            .hmac(&self.session_integrity_key, &[&self.console_random, &session_id, &self.guid]);
        Some(
            [
                &[tag, 0, 0, 0],
                &self.console_session_id[..],
                &code[..self.negotiated_suite.truncated_mac_len()],
            ]
            .concat(),
        )
    }

    fn handle_command(&mut self, request: &Message) -> Option<(Duration, Vec<u8>)> {
        let line = match (request.netfn, request.command, request.data.first()) {
            (0, 1, _) => Some("status"),
            (0, 2, Some(0)) => Some("off"),
            (0, 2, Some(1)) => Some("on"),
            (0, 2, Some(4)) => Some("diag"),
            _ => None,
        };
        let (latency, data) = match line.and_then(&mut self.chassis) {
            Some(response) => response,
            // Network function 6 covers session commands, such as setting privileges and closing.
            // Cassettes do not record those, so reply with success.
            _ if request.netfn == 6 => {
                (Duration::from_millis(1), [&[0], &request.data[..]].concat())
            }
            // Completion code 0xc1 means "invalid command".
            _ => (Duration::ZERO, vec![0xc1]),
        };
        self.last_sent_seq += 1;
        let response = Message { data, ..request.clone() };
        let console = u32::from_le_bytes(self.console_session_id);
        let iv = [self.last_sent_seq as u8; 16];
        let keys = self.session_keys.as_ref()?;
        Some((
            latency,
            packet::seal(keys, (console, self.last_sent_seq), iv, &response.encode_response()),
        ))
    }
}

/// A network to a recorded BMC. Virtual time advances only while the client waits in `receive`.
pub struct ReplayNetwork {
    now: Instant,
    bmc: Bmc,
    /// Receives misrouted requests. It accepts the same password and always reports "off".
    wrong_bmc: Bmc,
    pending_responses: Vec<(Instant, Vec<u8>)>,
    datagram_count: usize,
    faults: BTreeMap<usize, Fault>,
}

const POWERED_OFF_CASSETTE: &str = r#"{"version":1,"tracks":[
    {"request":"status","after_command":"",
     "responses":[{"latency_ms":1,"response":{"hex-bytes":"00000000"}}]}]}"#;

impl ReplayNetwork {
    /// `faults` is keyed by datagram number, counted from 1 across both directions.
    pub fn new(
        cassette: &str,
        (user, password): (&str, &str),
        guid: [u8; 16],
        faults: impl IntoIterator<Item = (usize, Fault)>,
    ) -> Self {
        Self {
            now: Instant::now(),
            bmc: Bmc::from_cassette(cassette, user, password, guid),
            wrong_bmc: Bmc::from_cassette(
                POWERED_OFF_CASSETTE,
                user,
                password,
                guid.map(|octet| !octet),
            ),
            pending_responses: Vec::new(),
            datagram_count: 0,
            faults: faults.into_iter().collect(),
        }
    }

    /// Returns the copies to deliver with their delays, and whether they go to `wrong_bmc`.
    fn apply_next_fault(&mut self, datagram: &[u8]) -> (Vec<(Duration, Vec<u8>)>, bool) {
        self.datagram_count += 1;
        let mut datagram = datagram.to_vec();
        let mut delay = Duration::ZERO;
        let fault = self.faults.get(&self.datagram_count);
        match fault {
            Some(Fault::Drop) => return (Vec::new(), false),
            Some(Fault::Delay(ms)) => delay = Duration::from_millis(*ms),
            Some(Fault::Truncate(max_len)) => datagram.truncate(*max_len),
            Some(Fault::CorruptOctet(offset, value)) => {
                let offset = *offset % datagram.len().max(1);
                datagram.iter_mut().skip(offset).take(1).for_each(|octet| *octet = *value);
            }
            Some(Fault::Duplicate) => {
                let duplicate = (Duration::from_millis(30), datagram.clone());
                return (vec![(delay, datagram), duplicate], false);
            }
            Some(Fault::WrongDevice) | None => {}
        }
        (vec![(delay, datagram)], fault == Some(&Fault::WrongDevice))
    }
}

impl Network for ReplayNetwork {
    fn now(&self) -> Instant {
        self.now
    }

    fn send(&mut self, datagram: &[u8]) -> io::Result<()> {
        let (deliveries, is_misrouted) = self.apply_next_fault(datagram);
        for (request_delay, datagram) in deliveries {
            let bmc = if is_misrouted { &mut self.wrong_bmc } else { &mut self.bmc };
            let Some((latency, response)) = bmc.handle_datagram(&datagram) else { continue };
            for (delay, response) in self.apply_next_fault(&response).0 {
                self.pending_responses.push((self.now + request_delay + latency + delay, response));
            }
        }
        Ok(())
    }

    fn receive(&mut self, until: Instant) -> io::Result<Option<Vec<u8>>> {
        let next = self
            .pending_responses
            .iter()
            .enumerate()
            .min_by_key(|(_, (arrives_at, _))| *arrives_at);
        match next {
            Some((index, (arrives_at, _))) if *arrives_at <= until => {
                self.now = self.now.max(*arrives_at);
                Ok(Some(self.pending_responses.remove(index).1))
            }
            _ => {
                self.now = self.now.max(until);
                Ok(None)
            }
        }
    }
}
