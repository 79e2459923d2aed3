//! Cassettes: recorded answers of devices, which tests can replay.
//!
//! A cassette is not a plain sequence, because a client may ask in another order than during the
//! recording. Each answer is stored under its query, and under the last command *before* it that
//! switched something. So "status" after "off" is a different query from "status" before it. If a
//! query was answered several times in a row, the answers are replayed in order, and the last one
//! repeats.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use tokio::time::{sleep, sleep_until};

use super::Asked;
use super::process::{End, Ran};

/// Version of the format.
const VERSION: u32 = 1;

/// Answers under their questions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Cassette {
    version: u32,
    tracks: Vec<Track>,
}

/// One question in one situation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Track {
    asked: String,
    /// The last question before it that switched something; empty at the beginning.
    after: String,
    answers: Vec<Timed>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Timed {
    ms: u64,
    said: Play,
}

/// An answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Play {
    /// Of a program; without a code when it had to be killed.
    Program { exit: Option<i32>, stdout: String, stderr: String },
    /// Of a web service: its status, and what of its answer is used.
    Web { status: u16, body: serde_json::Value },
    /// Of a device on the network: octets of its answer, in hexadecimal.
    Octets(String),
}

/// Why a text is not a cassette.
#[derive(Debug, thiserror::Error)]
pub enum CassetteError {
    /// It is not the JSON of a cassette.
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    /// This release does not know its version.
    #[error("version {0} of a cassette is not known")]
    Version(u32),
}

impl Cassette {
    /// Reads a cassette.
    pub fn read(text: &str) -> Result<Self, CassetteError> {
        let cassette: Self = serde_json::from_str(text)?;
        if cassette.version != VERSION {
            return Err(CassetteError::Version(cassette.version));
        }
        Ok(cassette)
    }

    /// As text, to be kept in a file.
    pub fn text(&self) -> String {
        // Strings and numbers: there is nothing that could fail.
        serde_json::to_string_pretty(self).unwrap_or_default()
    }

    fn note(&mut self, asked: &str, after: &str, answer: Timed) {
        let same = |track: &&mut Track| track.asked == asked && track.after == after;
        match self.tracks.iter_mut().find(same) {
            // The last answer repeats on replay, so there is no need to store it twice.
            Some(track) if track.answers.last().is_some_and(|last| last.said == answer.said) => {}
            Some(track) => track.answers.push(answer),
            None => self.tracks.push(Track {
                asked: asked.to_owned(),
                after: after.to_owned(),
                answers: vec![answer],
            }),
        }
    }
}

/// Keeps what real devices answer.
#[derive(Clone, Debug, Default)]
pub struct Recorder(Arc<Mutex<(Cassette, String)>>);

impl Recorder {
    /// With an empty cassette.
    pub fn new() -> Self {
        let cassette = Cassette { version: VERSION, tracks: Vec::new() };
        Self(Arc::new(Mutex::new((cassette, String::new()))))
    }

    /// What is recorded so far.
    pub fn cassette(&self) -> Cassette {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).0.clone()
    }

    pub(crate) fn note(&self, asked: &Asked, took: Duration, said: Play) {
        let mut inner = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let (cassette, after) = &mut *inner;
        cassette.note(&asked.line, after, Timed { ms: took.as_millis() as u64, said });
        if asked.switches {
            after.clone_from(&asked.line);
        }
    }
}

/// Something that goes wrong with an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// It never comes.
    Drop,
    /// It comes later by so many milliseconds.
    Delay(u64),
    /// Only its first octets come.
    Truncate(usize),
    /// One octet of it is another.
    Garble(usize, u8),
    /// It comes twice; the second one in place of the next answer.
    Repeat,
    /// It is that of another machine's device.
    WrongPlug,
}

/// Plays a cassette.
#[derive(Clone, Debug)]
pub struct Player {
    cassette: Arc<Cassette>,
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    after: String,
    played: BTreeMap<(String, String), usize>,
    answers: usize,
    /// By number of the answer.
    faults: BTreeMap<usize, Fault>,
}

impl Player {
    /// Plays it from the beginning; the answers with these numbers go wrong.
    pub fn new(cassette: Cassette, faults: impl IntoIterator<Item = (usize, Fault)>) -> Self {
        let state = State { faults: faults.into_iter().collect(), ..State::default() };
        Self { cassette: Arc::new(cassette), state: Arc::new(Mutex::new(state)) }
    }

    /// The next answer to a question, and what goes wrong with it.
    pub(crate) fn next(&self, asked: &Asked) -> Option<(Duration, Play, Option<Fault>)> {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let of = |track: &&Track| track.asked == asked.line;
        let here = |track: &&Track| of(track) && track.after == state.after;
        // A command that is repeated now may have been sent only once in the recording.
        let again = || self.cassette.tracks.iter().find(of).filter(|_| asked.switches);
        let track = self.cassette.tracks.iter().find(here).or_else(again)?;
        let played = state.played.entry((asked.line.clone(), track.after.clone())).or_default();
        let answer = track.answers.get(*played).or(track.answers.last())?;
        *played += 1;
        state.answers += 1;
        if asked.switches {
            state.after.clone_from(&asked.line);
        }
        let fault = state.faults.get(&state.answers).copied();
        Some((Duration::from_millis(answer.ms), answer.said.clone(), fault))
    }

    /// What a program answers, and when; without a time, never.
    pub(crate) fn program(&self, asked: &Asked) -> (Option<Duration>, Ran) {
        let Some((after, play, fault)) = self.next(asked) else {
            let why = format!("the cassette has no {:?}", asked.line);
            return (Some(Duration::ZERO), Ran::ended(End::NotStarted { missing: false, why }));
        };
        let after = match fault {
            Some(Fault::Drop) => None,
            Some(Fault::Delay(ms)) => Some(after + Duration::from_millis(ms)),
            _ => Some(after),
        };
        match play {
            Play::Program { exit, stdout, stderr } => (after, spoilt(exit, stdout, stderr, fault)),
            Play::Web { .. } | Play::Octets(_) => (after, Ran::ended(End::Killed(0))),
        }
    }

    pub(crate) async fn run(
        &self,
        asked: &Asked,
        until: Instant,
        stop: impl Future<Output = ()>,
    ) -> Ran {
        let (after, ran) = self.program(asked);
        let answers = async {
            match after {
                Some(after) => sleep(after).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            () = stop => Ran::ended(End::Stopped),
            () = sleep_until(until.into()) => Ran::ended(End::TimedOut),
            () = answers => ran,
        }
    }
}

/// Damages a program's answer. The exit code comes through the kernel, so only the garbling fault
/// changes it. No single fault changes both the code and the output.
fn spoilt(exit: Option<i32>, stdout: String, stderr: String, fault: Option<Fault>) -> Ran {
    let Some(mut code) = exit else { return Ran::ended(End::TimedOut) };
    let mut octets = stdout.into_bytes();
    match fault {
        Some(Fault::Truncate(most)) => octets.truncate(most),
        Some(Fault::Garble(at, with)) => match octets.get_mut(at) {
            Some(octet) => *octet = with,
            None => code = i32::from(with % 4),
        },
        _ => {}
    }
    let stdout = String::from_utf8_lossy(&octets).into_owned();
    Ran { end: End::Exited(code), stdout, stderr, cut: false }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn asked(line: &str) -> Asked {
        Asked { line: line.to_owned(), switches: line.starts_with("off") }
    }

    #[test]
    fn answers_depend_on_the_question_and_on_what_was_switched_before_it() {
        let recorder = Recorder::new();
        let said = |text: &str| Play::Octets(text.to_owned());
        for (line, text) in
            [("status", "on"), ("status", "still on"), ("off", "done"), ("status", "off")]
        {
            recorder.note(&asked(line), Duration::from_millis(5), said(text));
        }
        let cassette = Cassette::read(&recorder.cassette().text()).unwrap();
        assert_eq!(cassette, recorder.cassette());
        let player = Player::new(cassette, [(5, Fault::Drop)]);
        let next = |line: &str| player.next(&asked(line)).map(|(_, said, fault)| (said, fault));
        assert_eq!(next("status"), Some((said("on"), None)));
        assert_eq!(next("status"), Some((said("still on"), None)));
        assert_eq!(next("status"), Some((said("still on"), None)), "the last answer stays");
        assert_eq!(next("list"), None);
        assert_eq!(next("off"), Some((said("done"), None)));
        assert_eq!(next("status"), Some((said("off"), Some(Fault::Drop))));
        assert_eq!(next("off"), Some((said("done"), None)), "an order can be repeated");
    }

    #[test]
    fn what_is_no_cassette_is_refused() {
        for text in ["", "{}", r#"{"version":2,"tracks":[]}"#, r#"{"version":1,"tracks":[1]}"#] {
            assert!(Cassette::read(text).is_err(), "{text}");
        }
    }
}
