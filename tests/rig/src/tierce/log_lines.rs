//! Extracts grants, starts, stops and other events from a daemon's JSON log.

use std::path::Path;
use std::time::Duration;

use serde_json::Value;
use tierce_tests::wait::poll_until;

use super::MEMBER_NAMES;
use crate::clock::{MonoTime, monotonic_from_rfc3339};
use crate::files::LineFollower;

/// Follows a site's log for grants to that site. A grant is logged when the agent learns that it is
/// committed and starts the resources.
#[derive(Clone, Debug)]
pub struct GrantWatcher {
    site: usize,
    lines: LineFollower,
}

impl GrantWatcher {
    pub(super) fn new(site: usize, lines: LineFollower) -> Self {
        Self { site, lines }
    }

    /// Returns the ticket name and time of each grant since the previous call.
    pub fn read_new_grants(&mut self) -> Vec<(String, MonoTime)> {
        let site = MEMBER_NAMES[self.site];
        self.lines.read_new_lines().iter().filter_map(|line| parse_grant(line, site)).collect()
    }

    /// Returns the time of the first unread grant, or `None` on timeout.
    pub fn wait_for_grant(&mut self, timeout: Duration) -> Option<MonoTime> {
        poll_until(timeout, || self.read_new_grants().first().map(|(_, at)| *at))
    }
}

/// Follows a site's log for completed starts and stops of whole tickets.
#[derive(Clone, Debug)]
pub struct StartStopWatcher(LineFollower);

impl StartStopWatcher {
    pub(super) fn new(lines: LineFollower) -> Self {
        Self(lines)
    }

    /// `verb` is "started" or "stopped". Returns the time of the log line and the action's
    /// duration.
    pub fn wait_for_start_or_stop(
        &mut self,
        verb: &str,
        timeout: Duration,
    ) -> Option<(MonoTime, Duration)> {
        poll_until(timeout, || {
            self.0.read_new_lines().iter().find_map(|line| parse_action_timing(line, verb))
        })
    }
}

fn parse_action_timing(line: &str, verb: &str) -> Option<(MonoTime, Duration)> {
    if !line.contains(&format!(r#""service {verb}""#)) {
        return None;
    }
    let line: Value = serde_json::from_str(line).ok()?;
    let duration =
        Duration::try_from_secs_f64(line["fields"]["duration_ms"].as_f64()? / 1e3).ok()?;
    Some((monotonic_from_rfc3339(line["time"].as_str()?)?, duration))
}

/// One entry per logged connection, oldest first.
pub(super) fn read_wire_versions(log: &Path) -> Vec<String> {
    LineFollower::from_start(log)
        .read_new_lines()
        .iter()
        .filter_map(|line| parse_wire_version(line))
        .collect()
}

pub(super) fn count_full_disk_errors(log: &Path) -> usize {
    LineFollower::from_start(log)
        .read_new_lines()
        .iter()
        .filter(|line| is_disk_full_line(line))
        .count()
}

fn is_disk_full_line(line: &str) -> bool {
    line.contains("no space left")
}

fn parse_wire_version(line: &str) -> Option<String> {
    if !line.contains(r#""connected""#) {
        return None;
    }
    let line: Value = serde_json::from_str(line).ok()?;
    let fields = &line["fields"];
    let connected = fields["message"] == "connected";
    fields["version"].as_str().filter(|_| connected).map(str::to_owned)
}

fn parse_grant(line: &str, site: &str) -> Option<(String, MonoTime)> {
    if !line.contains("ticket granted") {
        return None;
    }
    let line: Value = serde_json::from_str(line).ok()?;
    let fields = &line["fields"];
    let is_match =
        fields["message"].as_str()?.ends_with("ticket granted") && fields["site"] == site;
    let ticket = fields["ticket"].as_str().filter(|_| is_match)?;
    Some((ticket.to_owned(), monotonic_from_rfc3339(line["time"].as_str()?)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn action_duration_is_parsed_with_its_unit() {
        let now = jiff::Timestamp::now();
        let fields = serde_json::json!({"message": "service stopped", "duration_ms": 1250.0});
        let line = serde_json::json!({"time": now.to_string(), "fields": fields}).to_string();
        assert_eq!(parse_action_timing(&line, "stopped").unwrap().1, Duration::from_millis(1250));
        assert!(parse_action_timing(&line, "started").is_none());
    }

    #[test]
    fn wire_version_is_parsed_only_from_connected_lines() {
        let line = |message: &str| {
            format!(r#"{{"fields":{{"message":"{message}","peer":"rome","version":"tierce/1"}}}}"#)
        };
        assert_eq!(parse_wire_version(&line("connected")).as_deref(), Some("tierce/1"));
        assert_eq!(parse_wire_version(&line("connection lost")), None);
        assert_eq!(parse_wire_version("connected"), None);
    }

    #[test]
    fn parse_grant_ignores_other_sites_and_events() {
        let line = |site: &str, message: &str| {
            format!(
                "{{\"time\":\"2001-01-02T03:04:05.000006Z\",\"level\":\"INFO\",\
                 \"fields\":{{\"message\":\"{message}\",\"ticket\":\"web\",\"site\":\"{site}\",\
                 \"term\":\"3\"}}}}"
            )
        };
        assert_eq!(
            parse_grant(&line("rome", "ticket granted"), "rome").map(|g| g.0),
            None,
            "pre-boot"
        );
        assert!(parse_grant(&line("paris", "ticket granted"), "rome").is_none());
        assert!(parse_grant(&line("rome", "released"), "rome").is_none());
        assert!(parse_grant("granted", "rome").is_none());
        let text = jiff::Timestamp::now().to_string();
        let line = line("rome", "ticket granted").replace("2001-01-02T03:04:05.000006Z", &text);
        let (ticket, at) = parse_grant(&line, "rome").unwrap();
        assert!(ticket == "web" && MonoTime::now().duration_since(at) < Duration::from_secs(1));
    }
}
