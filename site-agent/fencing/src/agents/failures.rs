//! Classifies the error messages of agents, which use the same exit code for every failure.

use crate::failure::FailureKind;
use crate::io::process::Ran;

/// Phrases of shipped agents and of the tools beneath them. The first that is found counts.
const PHRASES: &[(&str, FailureKind)] = &[
    ("unable to connect/login", FailureKind::Credentials),
    ("login denied", FailureKind::Credentials),
    ("authentication fail", FailureKind::Credentials),
    ("permission denied", FailureKind::Credentials),
    ("unauthorized", FailureKind::Credentials),
    ("you have to set login", FailureKind::Credentials),
    ("you have to enter passphrase", FailureKind::Credentials),
    ("certificate verify failed", FailureKind::Untrusted),
    ("correct privileges", FailureKind::Refused),
    ("insufficient privilege", FailureKind::Refused),
    ("timed out waiting to power", FailureKind::VerifyFailed),
    ("connection timed out", FailureKind::Unreachable),
    ("timeout: no response", FailureKind::Unreachable),
    ("connection lost", FailureKind::Unreachable),
    ("connection refused", FailureKind::Unreachable),
    ("no route to host", FailureKind::Unreachable),
    ("could not resolve", FailureKind::Unreachable),
    ("name or service not known", FailureKind::Unreachable),
    ("by its vm name", FailureKind::NoSuchPlug),
    ("you have to enter plug", FailureKind::NoSuchPlug),
    ("unable to obtain correct plug status", FailureKind::NoReading),
    ("unrecognised action", FailureKind::Unsupported),
    ("command not found", FailureKind::NotInstalled),
    ("no such file or directory", FailureKind::NotInstalled),
];

/// Reads the error of one of our own agents: "\[kind\] message; next step".
pub(super) fn own(said: &str) -> Option<(FailureKind, &str)> {
    let (word, rest) = said.strip_prefix('[')?.split_once("] ")?;
    let kind = FailureKind::of_word(word)?;
    let message = rest.strip_suffix(kind.next_step()).and_then(|rest| rest.strip_suffix("; "));
    Some((kind, message.unwrap_or(rest)))
}

/// Classifies the failure of another agent by its message.
pub(super) fn kind(said: &str) -> FailureKind {
    let said = said.to_lowercase();
    let found = PHRASES.iter().find(|(phrase, _)| said.contains(phrase));
    found.map_or(FailureKind::NoReading, |(_, kind)| *kind)
}

/// The line that says what went wrong: the first that is marked as an error, else the last.
pub(super) fn of_failure(ran: &Ran) -> String {
    let lines = || ran.stderr.lines().chain(ran.stdout.lines()).map(str::trim);
    let marked = lines().find_map(|line| Some(line.split_once("ERROR: ")?.1));
    let mut last = ran.stderr.lines().map(str::trim).filter(|line| !line.is_empty());
    let last = last.next_back().or_else(|| lines().rfind(|line| !line.is_empty()));
    marked.or(last).unwrap_or("the agent failed and says nothing").to_owned()
}
