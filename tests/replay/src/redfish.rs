//! A Redfish service that responds from a cassette, on virtual time.

use std::time::{Duration, Instant};

use serde_json::Value;
use tierce_fencing::cassette::RecordedResponse;
use tierce_fencing::redfish::{RedfishResponse, RedfishService, cassette_key};
use tierce_fencing::{Failure, FailureKind};

use crate::{CassettePlayer, Fault};

#[derive(Debug)]
pub struct ReplayService {
    player: CassettePlayer,
    now: Instant,
    response_timeout: Duration,
}

impl ReplayService {
    /// A response that is dropped, or slower than `response_timeout`, fails after exactly that
    /// time.
    pub fn new(player: CassettePlayer, response_timeout: Duration) -> Self {
        Self { player, now: Instant::now(), response_timeout }
    }

    fn time_out(&mut self) -> Failure {
        self.now += self.response_timeout;
        Failure::new(FailureKind::TimedOut, "no answer")
    }
}

/// Rewrites the body to describe a different system that is powered off.
fn wrong_system_body(mut body: Value) -> Value {
    if let Some(system) = body.as_object_mut() {
        system.insert("@odata.id".to_owned(), "/redfish/v1/Systems/another".into());
        system.insert("PowerState".to_owned(), "Off".into());
    }
    body
}

impl RedfishService for ReplayService {
    fn now(&self) -> Instant {
        self.now
    }

    fn sleep(&mut self, time: Duration) {
        self.now += time;
    }

    fn request(&mut self, path: &str, body: Option<&Value>) -> Result<RedfishResponse, Failure> {
        let next = self.player.next_response(&cassette_key(path, body));
        let Some((latency, RecordedResponse::Http { status, body }, fault)) = next else {
            return Ok(RedfishResponse { status: 404, body: Value::Null });
        };
        let mut text = body.to_string().into_bytes();
        let mut extra_delay = Duration::ZERO;
        match fault {
            Some(Fault::Drop) => return Err(self.time_out()),
            Some(Fault::Delay(ms)) => extra_delay = Duration::from_millis(ms),
            Some(Fault::Truncate(max_len)) => text.truncate(max_len),
            Some(Fault::CorruptOctet(offset, value)) => {
                let offset = offset % text.len().max(1);
                text.iter_mut().skip(offset).take(1).for_each(|octet| *octet = value);
            }
            Some(Fault::WrongDevice) => text = wrong_system_body(body).to_string().into_bytes(),
            Some(Fault::Duplicate) | None => {}
        }
        if latency + extra_delay > self.response_timeout {
            return Err(self.time_out());
        }
        self.now += latency + extra_delay;
        Ok(RedfishResponse { status, body: serde_json::from_slice(&text).unwrap_or(Value::Null) })
    }
}
