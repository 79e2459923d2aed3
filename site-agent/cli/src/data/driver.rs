//! Runs the programs that a set-up or an upgrade needs.

use std::process::Command;
use std::time::Duration;

use serde::Serialize;
use tierce_driver_protocol::setup::SetupPlan;
use tierce_sys::process::ProgramRunner;

use super::procedure::Procedure;
use crate::failure::Failure;
use crate::programs::find_sibling_program;

impl Procedure<'_> {
    /// The request goes to standard input, because it can hold a password.
    pub(super) fn call_driver(
        &self,
        action: &str,
        driver: &str,
        request: &impl Serialize,
    ) -> Result<SetupPlan, Failure> {
        let input = serde_json::to_vec(request).map_err(|e| self.retryable_failure(e))?;
        let mut command = Command::new(find_sibling_program("tierce-driver")?);
        // The store's user must not get the operator's environment.
        command.env_clear().env("PATH", "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin");
        let output = self.run_program(command.args([action, driver]), &input)?;
        serde_json::from_slice(&output).map_err(|e| self.retryable_failure(e))
    }

    pub(super) fn run_program(
        &self,
        command: &mut Command,
        stdin: &[u8],
    ) -> Result<Vec<u8>, Failure> {
        let runner = ProgramRunner { stdin, ..ProgramRunner::foreground(Duration::MAX) };
        let output = runner.blocking_output(command).map_err(|e| self.retryable_failure(e))?;
        if output.status.success() {
            return Ok(output.stdout);
        }
        let error = String::from_utf8_lossy(&output.stderr).trim().replace('\n', "; ");
        Err(self.retryable_failure(error.trim_start_matches("error: ")))
    }
}
