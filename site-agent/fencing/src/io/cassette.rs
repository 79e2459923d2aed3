//! Cassettes: recorded device responses, which `tests/replay` can replay.
//!
//! A cassette is not a plain sequence, because a client may send its requests in another order than
//! during the recording. Each response is stored under its request and the last *preceding* power
//! command. So "status" after "off" is a different track from "status" before it. The responses of
//! a track are replayed in order, and the last one repeats.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::CassetteKey;

const FORMAT_VERSION: u32 = 1;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Cassette {
    version: u32,
    /// Ordered by when each track's first response was recorded.
    pub tracks: Vec<Track>,
}

/// The responses to one request after one power command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Track {
    pub request: String,
    /// The last preceding request that changed the power. Empty if there was none.
    pub after_command: String,
    /// In order of arrival, without consecutive duplicates.
    pub responses: Vec<TimedResponse>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TimedResponse {
    pub latency_ms: u64,
    /// Contains no secrets.
    pub response: RecordedResponse,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RecordedResponse {
    /// `exit` is `None` if the process did not exit by itself.
    Program { exit: Option<i32>, stdout: String, stderr: String },
    /// `body` has only the properties that the Redfish client uses.
    Http { status: u16, body: serde_json::Value },
    /// The decrypted data of an IPMI response, starting with the completion code.
    HexBytes(String),
}

#[derive(Debug, thiserror::Error)]
pub enum CassetteError {
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error("unsupported cassette version {0}")]
    UnsupportedVersion(u32),
}

impl Default for Cassette {
    fn default() -> Self {
        Self { version: FORMAT_VERSION, tracks: Vec::new() }
    }
}

impl Cassette {
    /// Parses the output of `to_json`.
    ///
    /// # Errors
    ///
    /// Fails if the text is not the JSON of a cassette, or has another format version.
    pub fn from_json(text: &str) -> Result<Self, CassetteError> {
        let cassette: Self = serde_json::from_str(text)?;
        if cassette.version != FORMAT_VERSION {
            return Err(CassetteError::UnsupportedVersion(cassette.version));
        }
        Ok(cassette)
    }

    pub fn to_json(&self) -> String {
        // Serializing strings and numbers cannot fail.
        serde_json::to_string_pretty(self).unwrap_or_default()
    }

    fn add_response(&mut self, request: &str, after: &str, response: TimedResponse) {
        let same = |track: &&mut Track| track.request == request && track.after_command == after;
        match self.tracks.iter_mut().find(same) {
            // The last response repeats on replay, so there is no need to store it twice.
            Some(track)
                if track
                    .responses
                    .last()
                    .is_some_and(|last| last.response == response.response) => {}
            Some(track) => track.responses.push(response),
            None => self.tracks.push(Track {
                request: request.to_owned(),
                after_command: after.to_owned(),
                responses: vec![response],
            }),
        }
    }
}

/// Records device responses. Clones share one cassette.
#[derive(Clone, Debug, Default)]
pub struct Recorder(Arc<Mutex<RecorderState>>);

#[derive(Debug, Default)]
struct RecorderState {
    cassette: Cassette,
    last_power_command: String,
}

impl Recorder {
    pub fn new() -> Self {
        Self::default()
    }

    pub fn cassette(&self) -> Cassette {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).cassette.clone()
    }

    pub fn record(&self, key: &CassetteKey, latency: Duration, response: RecordedResponse) {
        let mut inner = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let RecorderState { cassette, last_power_command } = &mut *inner;
        cassette.add_response(
            &key.request,
            last_power_command,
            TimedResponse { latency_ms: latency.as_millis() as u64, response },
        );
        if key.changes_power {
            last_power_command.clone_from(&key.request);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_cassette_is_rejected() {
        for text in ["", "{}", r#"{"version":2,"tracks":[]}"#, r#"{"version":1,"tracks":[1]}"#] {
            assert!(Cassette::from_json(text).is_err(), "{text}");
        }
    }

    #[test]
    fn default_recorder_writes_a_readable_cassette() {
        let cassette = Recorder::default().cassette();
        assert_eq!(Cassette::from_json(&cassette.to_json()).unwrap(), cassette);
    }
}
