//! The power switch of the demo's nodes, and its fence agent.
//!
//! A node's machine consists of the processes that name a path in the node's directory. It has
//! power while one of them exists. "Off" kills them all, and "on" starts the node process.

use std::fs::File;
use std::io;
use std::path::Path;
use std::process::{ExitCode, Stdio};

use nix::unistd::Pid;
use tierce_cluster::settings::NODE_SETTINGS_FILE_NAME;

use super::{NODE_PROGRAM_NAME, NODES};
use crate::demo::processes::{child_pid, detached_command, find_demo_processes, kill_processes};

/// The exit code with which `status` reports a machine without power.
const EXIT_OFF: u8 = 2;

const METADATA_XML: &str = r#"<resource-agent name="fence_demo" shortdesc="The demo's power switch">
<parameters><parameter name="plug"><content type="string"/></parameter></parameters>
<actions>
<action name="on"/><action name="off"/><action name="status"/>
<action name="list"/><action name="monitor"/><action name="metadata"/>
</actions>
</resource-agent>"#;

/// Returns the PID of the node process.
pub(super) fn power_on(node_dir: &Path) -> io::Result<Pid> {
    let log = File::options().create(true).append(true).open(node_dir.join("node.log"))?;
    let mut command = detached_command(&node_dir.with_file_name(NODE_PROGRAM_NAME));
    command.arg("run").arg(node_dir.join(NODE_SETTINGS_FILE_NAME));
    Ok(child_pid(&command.stdout(Stdio::null()).stderr(log).spawn()?))
}

/// Follows the FenceAgentAPI: the options are `name=value` lines on stdin.
pub(crate) fn run_fence_agent(site_dir: &Path) -> ExitCode {
    let result = io::read_to_string(io::stdin()).and_then(|input| run_action(site_dir, &input));
    result.unwrap_or_else(|error| {
        eprintln!("Failed: {error}");
        ExitCode::FAILURE
    })
}

fn run_action(site_dir: &Path, input: &str) -> io::Result<ExitCode> {
    let option = |prefix: &str| input.lines().rev().find_map(|line| line.strip_prefix(prefix));
    let node_dir = option("plug=").filter(|plug| NODES.contains(plug)).map(|n| site_dir.join(n));
    let has_power = |dir: &Path| !find_demo_processes(dir).is_empty();
    match (option("action=").unwrap_or("metadata"), node_dir.as_deref()) {
        ("metadata", _) => println!("{METADATA_XML}"),
        ("list" | "monitor", _) => println!("{}", NODES.join("\n")),
        ("status" | "on", Some(dir)) if has_power(dir) => println!("Status: ON"),
        ("status", Some(_)) => {
            println!("Status: OFF");
            return Ok(EXIT_OFF.into());
        }
        ("on", Some(dir)) => power_on(dir).map(|_| println!("Success: Powered ON"))?,
        ("off", Some(dir)) => {
            if !kill_processes(dir) {
                return Err(io::Error::other("the node's processes still run"));
            }
            println!("Success: Powered OFF");
        }
        _ => return Err(io::Error::other("unknown action or plug")),
    }
    Ok(ExitCode::SUCCESS)
}
