//! Selects the recorded response to each query, and the fault to inject into it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tierce_fencing::cassette::{RecordedResponse, Track};
use tierce_fencing::{Cassette, CassetteKey};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    Drop,
    /// Delays the delivery by this many milliseconds.
    Delay(u64),
    /// Keeps at most this many octets.
    Truncate(usize),
    /// Holds an offset and a value. Overwrites the byte at the offset with the value.
    CorruptOctet(usize, u8),
    /// Delivers a datagram twice. Has no effect on HTTP responses or program output.
    Duplicate,
    /// Substitutes the response of another machine's device, which reports "off". Has no effect on
    /// program output.
    WrongDevice,
}

#[derive(Clone, Debug)]
pub struct CassettePlayer {
    cassette: Arc<Cassette>,
    state: Arc<Mutex<PlaybackState>>,
}

#[derive(Debug, Default)]
struct PlaybackState {
    last_power_command: String,
    track_positions: BTreeMap<(String, String), usize>,
    response_count: usize,
    /// Keyed by response number, counted from 1.
    faults: BTreeMap<usize, Fault>,
}

impl CassettePlayer {
    /// `faults` is keyed by response number, counted from 1. Panics if `json` is not a valid
    /// cassette.
    pub fn new(json: &str, faults: impl IntoIterator<Item = (usize, Fault)>) -> Self {
        let cassette = Cassette::from_json(json).expect("a valid cassette");
        let state =
            PlaybackState { faults: faults.into_iter().collect(), ..PlaybackState::default() };
        Self { cassette: Arc::new(cassette), state: Arc::new(Mutex::new(state)) }
    }

    /// Returns the latency, the next recorded response to `query`, and the fault to inject. Once
    /// the recorded responses run out, the last one repeats. Returns `None` if none matches.
    pub(crate) fn next_response(
        &self,
        query: &CassetteKey,
    ) -> Option<(Duration, RecordedResponse, Option<Fault>)> {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let matches_query = |track: &&Track| track.request == query.request;
        let matches_state = |track: &&Track| {
            matches_query(track) && track.after_command == state.last_power_command
        };
        // The client may repeat a power command that the recording has only once. So a power
        // command falls back to any track for that request, whichever command preceded it.
        let fallback =
            || self.cassette.tracks.iter().find(matches_query).filter(|_| query.changes_power);
        let track = self.cassette.tracks.iter().find(matches_state).or_else(fallback)?;
        let position = state
            .track_positions
            .entry((query.request.clone(), track.after_command.clone()))
            .or_default();
        let response = track.responses.get(*position).or(track.responses.last())?;
        *position += 1;
        state.response_count += 1;
        if query.changes_power {
            state.last_power_command.clone_from(&query.request);
        }
        let fault = state.faults.get(&state.response_count).copied();
        Some((Duration::from_millis(response.latency_ms), response.response.clone(), fault))
    }

    /// Replays the run of a program, or returns `None` if the cassette has no such run.
    /// `changes_power` must be true if `line` switches the power, which affects later responses.
    pub fn replay_program(&self, line: &str, changes_power: bool) -> Option<ReplayedOutput> {
        let query = CassetteKey { request: line.to_owned(), changes_power };
        let (duration, RecordedResponse::Program { mut exit, stdout, stderr }, fault) =
            self.next_response(&query)?
        else {
            return None;
        };
        let (mut duration, mut octets) = (Some(duration), stdout.into_bytes());
        // No fault corrupts both the output and the exit code. `CorruptOctet` changes the exit code
        // only if its offset lies beyond the output.
        match fault {
            Some(Fault::Drop) => duration = None,
            Some(Fault::Delay(ms)) => duration = duration.map(|d| d + Duration::from_millis(ms)),
            Some(Fault::Truncate(max_len)) => octets.truncate(max_len),
            Some(Fault::CorruptOctet(offset, value)) => match octets.get_mut(offset) {
                Some(octet) => *octet = value,
                None => exit = exit.map(|_| i32::from(value % 4)),
            },
            Some(Fault::Duplicate | Fault::WrongDevice) | None => {}
        }
        let stdout = String::from_utf8_lossy(&octets).into_owned();
        Some(ReplayedOutput { duration, exit_code: exit, stdout, stderr })
    }
}

#[derive(Debug)]
pub struct ReplayedOutput {
    /// `None` if the program hangs.
    pub duration: Option<Duration>,
    /// `None` if the program was killed.
    pub exit_code: Option<i32>,
    /// May be truncated or corrupted by an injected fault.
    pub stdout: String,
    /// Never affected by faults.
    pub stderr: String,
}

#[cfg(test)]
mod tests {
    use tierce_fencing::Recorder;

    use super::*;

    fn query(line: &str) -> CassetteKey {
        CassetteKey { request: line.to_owned(), changes_power: line.starts_with("off") }
    }

    #[test]
    fn response_depends_on_query_and_last_power_command() {
        let recorder = Recorder::new();
        let response = |text: &str| RecordedResponse::HexBytes(text.to_owned());
        for (line, text) in
            [("status", "on"), ("status", "still on"), ("off", "done"), ("status", "off")]
        {
            recorder.record(&query(line), Duration::from_millis(5), response(text));
        }
        let cassette = Cassette::from_json(&recorder.cassette().to_json()).unwrap();
        assert_eq!(cassette, recorder.cassette());
        let player = CassettePlayer::new(&cassette.to_json(), [(5, Fault::Drop)]);
        let next = |line: &str| {
            player.next_response(&query(line)).map(|(_, response, fault)| (response, fault))
        };
        assert_eq!(next("status"), Some((response("on"), None)));
        assert_eq!(next("status"), Some((response("still on"), None)));
        assert_eq!(next("status"), Some((response("still on"), None)), "the last response repeats");
        assert_eq!(next("list"), None);
        assert_eq!(next("off"), Some((response("done"), None)));
        assert_eq!(next("status"), Some((response("off"), Some(Fault::Drop))));
        assert_eq!(next("off"), Some((response("done"), None)), "a command can be repeated");
    }
}
