//! Tests the `tierce lab` commands: up, exec, fault, status and down.

use std::path::Path;

use serde_json::Value;
use tempfile::tempdir;
use tierce_tests::skip::has_root;

use super::support::{CommandOutput, run_tierce};

const TOPOLOGY: &str = r#"name = "NAME"
[nodes.laptop]
kind = "client"
[nodes.core]
kind = "router"
daemon = "bird"
[nodes.shop]
kind = "linux"
as = 65001
[[links]]
endpoints = ["laptop:eth0", "core:eth1"]
[[links]]
endpoints = ["shop:eth0", "core:eth2"]
switched = true
"#;

fn can_run_lab() -> bool {
    tierce_tests::skip::has_root_and_programs(&["/usr/sbin/bird"])
}

/// Holds the lab's name, and runs `tierce lab down` on drop, so that a failed test leaves no lab.
struct LabHandle(String);

impl LabHandle {
    fn run_command(&self, args: &[&str]) -> CommandOutput {
        let (verb, rest) = args.split_at(usize::from(args[0] == "fault") + 1);
        run_tierce(&[&["lab"], verb, &["--lab", &self.0], rest].concat())
    }

    fn run_command_checked(&self, args: &[&str]) -> CommandOutput {
        let run = self.run_command(args);
        assert_eq!(run.exit_code, 0, "{run:?}");
        run
    }
}

impl Drop for LabHandle {
    fn drop(&mut self) {
        self.run_command(&["down"]);
    }
}

#[test]
fn lab_injects_and_heals_faults_and_down_cleans_up() {
    if !can_run_lab() {
        return;
    }
    let dir = tempdir().unwrap();
    let lab = LabHandle(format!("cli-{}", std::process::id()));
    let file = dir.path().join("lab.toml");
    std::fs::write(&file, TOPOLOGY.replace("NAME", &lab.0)).unwrap();
    let up = run_tierce(&["lab", "up", "--detach", file.to_str().unwrap()]);
    assert_eq!(up.exit_code, 0, "{up:?}");
    assert!(up.stdout.contains("core") && up.stdout.contains("bird"), "{up:?}");
    let duplicate = run_tierce(&["lab", "up", "--detach", file.to_str().unwrap()]);
    assert_eq!(duplicate.exit_code, 113, "the name is in use: {duplicate:?}");

    let ping = ["exec", "laptop", "ping", "-c1", "-W1", "shop"];
    lab.run_command_checked(&ping);
    lab.run_command_checked(&["fault", "delay", "shop:eth0", "30ms"]);
    let slow = lab.run_command_checked(&ping).stdout;
    let time = slow.split("time=").nth(1).and_then(|t| t.split(' ').next()?.parse::<f64>().ok());
    assert!(time.is_some_and(|ms| ms >= 60.0), "{slow}");
    lab.run_command_checked(&["fault", "cut", "shop"]);
    assert_ne!(lab.run_command(&ping).exit_code, 0, "it was cut off");
    lab.run_command_checked(&["fault", "heal", "shop"]);
    lab.run_command_checked(&ping);

    lab.run_command_checked(&["fault", "kill", "core:bird"]);
    let status: Value =
        serde_json::from_str(&lab.run_command_checked(&["status", "-o", "json"]).stdout).unwrap();
    let core = status["nodes"].as_array().unwrap().iter().find(|n| n["name"] == "core").unwrap();
    assert_eq!(core["ended"][0], "bird", "{core}");
    lab.run_command_checked(&["fault", "heal", "core:bird"]);
    lab.run_command_checked(&["exec", "core", "birdc", "show", "status"]);

    let unswitched = lab.run_command(&["fault", "delay", "laptop", "30ms"]);
    assert!(
        unswitched.exit_code == 113 && unswitched.stderr.contains("switched = true"),
        "{unswitched:?}"
    );
    let unknown_node = lab.run_command(&["fault", "cut", "shopp"]);
    assert!(
        unknown_node.exit_code == 105 && unknown_node.stderr.contains("core, laptop, shop"),
        "{unknown_node:?}"
    );
    lab.run_command_checked(&["fault", "power-off", "shop"]);
    assert_eq!(lab.run_command(&["exec", "shop", "true"]).exit_code, 113);
    lab.run_command_checked(&["fault", "power-on", "shop"]);
    lab.run_command_checked(&ping);

    let lab_dir = status["directory"].as_str().unwrap();
    lab.run_command_checked(&["down"]);
    assert!(!Path::new(lab_dir).exists());
    assert_eq!(lab.run_command(&["status"]).exit_code, 102);
}

#[test]
fn invalid_topology_is_rejected_with_line_and_suggestion() {
    let dir = tempdir().unwrap();
    let file = dir.path().join("lab.toml");
    std::fs::write(&file, TOPOLOGY.replace("\"client\"", "\"cleint\"")).unwrap();
    if !has_root() {
        return;
    }
    let refused = run_tierce(&["lab", "up", file.to_str().unwrap()]);
    assert_eq!(refused.exit_code, 78, "{refused:?}");
    assert!(
        refused.stderr.contains("line 3") && refused.stderr.contains("`client`"),
        "{refused:?}"
    );
}
