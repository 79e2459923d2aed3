//! Checks third-party dependencies against `deploy/deny.toml`: licences, sources and banned crates.
//!
//! `cargo deny` reads the same file and also checks security advisories. This test does not rely on
//! that tool, because it takes very long to build.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use serde_json::Value;

const CRATES_IO_SOURCE: &str = "registry+https://github.com/rust-lang/crates.io-index";

fn deny_toml_list(rules: &toml::Table, table: &str, key: &str) -> BTreeSet<String> {
    let list = rules[table][key].as_array().expect("a list");
    let text = |v: &toml::Value| v.as_str().or_else(|| v["crate"].as_str()).map(str::to_owned);
    list.iter().filter_map(text).collect()
}

#[test]
fn dependencies_have_allowed_licence_source_and_version() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("tests/ has a parent");
    let rules = std::fs::read_to_string(root.join("deploy/deny.toml")).expect("deploy/deny.toml");
    let rules: toml::Table = rules.parse().expect("it is TOML");
    let (allowed, banned) =
        (deny_toml_list(&rules, "licenses", "allow"), deny_toml_list(&rules, "bans", "deny"));
    let out = Command::new(env!("CARGO"))
        .args(["metadata", "--format-version", "1", "--locked", "--offline"])
        .current_dir(root)
        .output()
        .expect("cargo runs");
    assert!(out.status.success(), "{}", String::from_utf8_lossy(&out.stderr));
    let metadata: Value = serde_json::from_slice(&out.stdout).expect("cargo metadata is JSON");
    let packages = metadata["packages"].as_array().expect("packages");
    let mut violations = Vec::new();
    for package in packages {
        let name = package["name"].as_str().expect("a name");
        let licence = package["license"].as_str().unwrap_or_default();
        let expression = spdx::Expression::parse_mode(licence, spdx::ParseMode::LAX);
        let is_allowed = |r: &spdx::LicenseReq| allowed.contains(&r.to_string());
        if !expression.is_ok_and(|e| e.evaluate(is_allowed)) {
            violations.push(format!("{name}: the licence `{licence}` is not allowed"));
        }
        // Workspace crates have no source.
        if let Some(source) = package["source"].as_str().filter(|s| *s != CRATES_IO_SOURCE) {
            violations.push(format!("{name}: {source} is not an allowed source"));
        }
        if banned.contains(name) {
            violations.push(format!("{name} is banned"));
        }
        if package["source"].is_null() {
            for dependency in package["dependencies"].as_array().expect("dependencies") {
                if dependency["req"] == "*" && dependency["path"].is_null() {
                    violations.push(format!("{name}: wildcard version for {}", dependency["name"]));
                }
            }
        }
    }
    assert!(packages.len() > 300, "only {} packages were found", packages.len());
    assert!(violations.is_empty(), "by deploy/deny.toml:\n{}", violations.join("\n"));
}
