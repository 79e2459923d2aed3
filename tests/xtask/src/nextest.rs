//! Runs Rust tests with nextest, and reads their results. The profiles are in .config/nextest.toml.

use std::fs;
use std::process::Command;

use anyhow::{Context as _, Result};

use crate::context::PartContext;
use crate::process::parse_command;
use crate::report::TestResults;
use crate::setup::HUGE_PAGES_FOR_RUSTC;

const BINARY_LIST_FILE: &str = "test-programs.json";

/// Uses the release profile, and saves the list of binaries for `prebuilt_tests_command`.
pub(crate) fn build_test_binaries(cx: &PartContext<'_>) -> Result<()> {
    let mut build = parse_command(
        "cargo nextest list --release --workspace --locked --list-type binaries-only \
         --message-format json",
    );
    build.env("RUSTC_WRAPPER", std::path::absolute("tests/rustc-wrapper.sh")?);
    build.envs([HUGE_PAGES_FOR_RUSTC]);
    let list = cx.capture_stdout(&mut build)?;
    Ok(fs::write(cx.target_path(BINARY_LIST_FILE), list)?)
}

/// Returns a `cargo nextest run` command for the binaries from `build_test_binaries`. It builds
/// nothing, so it does not wait for cargo's lock, which a lint at idle priority can hold for many
/// minutes.
pub(crate) fn prebuilt_tests_command(cx: &PartContext<'_>, options: &str) -> Command {
    let mut nextest = parse_command(&format!("cargo nextest run {options} --binaries-metadata"));
    nextest.arg(cx.target_path(BINARY_LIST_FILE));
    nextest
}

/// Runs a `cargo nextest run` command with `filters` at its end, and records each test's result.
pub(crate) fn run_and_record_results(
    cx: &PartContext<'_>,
    nextest: &mut Command,
    filters: &[String],
) -> Result<()> {
    let (config, junit) = (cx.part_file_path("toml"), cx.part_file_path("xml"));
    fs::write(&config, format!("[profile.default.junit]\npath = '''{}'''\n", junit.display()))?;
    fs::write(&junit, "")?;
    nextest.arg(format!("--tool-config-file=xtask:{}", config.display()));
    let status = cx.run(nextest.arg("--retries=0").args(filters));
    let results = parse_junit(&fs::read_to_string(junit)?).context("reading nextest's report");
    status.and(results.map(|results| cx.outcome.borrow_mut().test_results.extend(results)))
}

fn parse_junit(xml: &str) -> Result<TestResults> {
    let mut results = TestResults::new();
    let document = roxmltree::Document::parse(xml)?;
    for case in document.descendants().filter(|node| node.has_tag_name("testcase")) {
        let has = |tag| case.children().any(|child| child.has_tag_name(tag));
        let binary = case.attribute("classname").context("a test has no binary")?;
        let name = case.attribute("name").context("a test has no name")?;
        if !has("skipped") {
            results.insert(format!("{binary} {name}"), !has("failure") && !has("error"));
        }
    }
    Ok(results)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn junit_results_use_same_test_names_as_skip_log() {
        let xml = r#"<testsuites><testsuite>
            <testcase name="m::a" classname="x::tests"/>
            <testcase name="b" classname="x"><failure type="test timeout"/></testcase>
            <testcase name="c" classname="x"><error/></testcase>
            <testcase name="d" classname="x"><skipped/></testcase>
        </testsuite></testsuites>"#;
        let expected = [("x::tests m::a", true), ("x b", false), ("x c", false)];
        let expected = expected.map(|(name, passed)| (name.to_owned(), passed));
        assert_eq!(parse_junit(xml).unwrap(), expected.into());
        assert!(parse_junit("").is_err());
    }
}
