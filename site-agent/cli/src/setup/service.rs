//! Starts a daemon through the machine's service manager.

use std::path::Path;
use std::process::{Command, Stdio};

use tierce_remedy::remedy;

use crate::codes;
use crate::failure::Failure;
use crate::local::DEFAULT_CONFIG_PATH;

/// Starts the agent's service and returns true. The service reads only the default agent.toml, so
/// for any other `file` this prints the command to run by hand and returns false.
pub(super) fn start_agent_if_default_config(file: &Path) -> Result<bool, Failure> {
    if file == Path::new(DEFAULT_CONFIG_PATH) {
        return start("tierce-agent").map(|()| true);
    }
    eprintln!("start the agent yourself: tierce-agent run --config {}", file.display());
    Ok(false)
}

#[expect(clippy::disallowed_methods, reason = "the program uses the operator's terminal")]
pub(super) fn start(service: &str) -> Result<(), Failure> {
    let (mut command, log);
    if Path::new("/run/systemd/system").exists() {
        (command, log) = (Command::new("systemctl"), remedy!("journalctl -u {service}"));
        command.args(["start", service]);
    } else {
        command = Command::new(Path::new("/etc/init.d").join(service));
        log = remedy!("tail /var/log/{service}.log");
        command.arg("start");
    }
    eprintln!("starting {service}");
    let reason = match command.stdin(Stdio::null()).stdout(std::io::stderr()).status() {
        Ok(status) if status.success() => return Ok(()),
        Ok(status) => status.to_string(),
        Err(e) => e.to_string(),
    };
    Err(Failure::new(
        codes::ERROR,
        format!("{service} did not start: {reason}"),
        "this machine has its file, keys and certificate; do not repeat the command",
        log,
        remedy!("remove the cause, then: service {service} start"),
    ))
}
