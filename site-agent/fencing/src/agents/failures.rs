//! Classifies the error messages of agents, which use the same exit code for every failure.

use crate::failure::FailureKind;
use crate::io::process::ProcessOutput;

/// Messages of shipped agents and of the tools that they run, in lower case. The first match wins.
const ERROR_PHRASES: &[(&str, FailureKind)] = &[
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

/// Splits an error of Tierce's own agents, `[kind] message; next step`, into kind and message.
/// Returns `None` if the line does not start with a known kind.
pub(super) fn parse_tierce_agent_error(line: &str) -> Option<(FailureKind, &str)> {
    let (kind_name, rest) = line.strip_prefix('[')?.split_once("] ")?;
    let kind = FailureKind::from_name(kind_name)?;
    let message = rest.strip_suffix(kind.remedy()).and_then(|rest| rest.strip_suffix("; "));
    Some((kind, message.unwrap_or(rest)))
}

/// Falls back to `NoReading` if the message has no known phrase.
pub(super) fn classify_error_message(message: &str) -> FailureKind {
    let message = message.to_lowercase();
    let found = ERROR_PHRASES.iter().find(|(phrase, _)| message.contains(phrase));
    found.map_or(FailureKind::NoReading, |(_, kind)| *kind)
}

/// Prefers the first line marked `ERROR:`, then the last line of stderr, then that of stdout.
pub(super) fn extract_error_line(output: &ProcessOutput) -> String {
    let lines = || output.stderr.lines().chain(output.stdout.lines()).map(str::trim);
    let marked = lines().find_map(|line| Some(line.split_once("ERROR: ")?.1));
    let mut last = output.stderr.lines().map(str::trim).filter(|line| !line.is_empty());
    let last = last.next_back().or_else(|| lines().rfind(|line| !line.is_empty()));
    marked.or(last).unwrap_or("the agent failed without any output").to_owned()
}
