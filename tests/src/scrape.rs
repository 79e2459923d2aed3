//! Validates a daemon's Prometheus metrics response.

use std::io::Write as _;
use std::process::{Command, Stdio};

/// `promtool` objects to the suffix `_count` on this metric. The complaint is ignored, because the
/// name must stay compatible with ha_cluster_exporter.
const IGNORED_PROMTOOL_WARNING: &str =
    "ha_cluster_pacemaker_fail_count non-histogram and non-summary metrics";

/// `response` is the raw HTTP response, including headers. `expected` lists metric names.
///
/// # Panics
/// If an expected metric is missing, or `promtool check metrics` reports a problem.
pub fn assert_valid_metrics<'a>(response: &str, expected: impl IntoIterator<Item = &'a str>) {
    let (headers, body) = response.split_once("\r\n\r\n").expect("the response has headers");
    assert!(headers.starts_with("HTTP/1.1 200"), "{response}");
    assert!(headers.contains("text/plain; version=0.0.4"), "{headers}");
    let is_exported = |name: &str| {
        body.lines().any(|l| l.strip_prefix(name).is_some_and(|l| l.starts_with(['{', ' '])))
    };
    let missing: Vec<&str> = expected.into_iter().filter(|name| !is_exported(name)).collect();
    assert!(missing.is_empty(), "missing metrics: {missing:?}\n{body}");
    if !crate::skip::has_programs(&["promtool"]) {
        return;
    }
    let mut promtool = Command::new("promtool");
    promtool.args(["check", "metrics"]).stdin(Stdio::piped()).stderr(Stdio::piped());
    let mut promtool = promtool.spawn().expect("promtool runs");
    promtool.stdin.take().expect("piped").write_all(body.as_bytes()).expect("promtool reads stdin");
    let stderr = promtool.wait_with_output().expect("promtool exits").stderr;
    let stderr = String::from_utf8_lossy(&stderr);
    let problems: Vec<&str> =
        stderr.lines().filter(|l| !l.starts_with(IGNORED_PROMTOOL_WARNING)).collect();
    assert!(problems.is_empty(), "{problems:#?}\n{body}");
}
