//! Runs a `crm_simulate`-compatible command, Pacemaker's or Tierce's, and collects its output.

use std::ffi::OsString;
use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result};
use tierce_tests::wait::Wait;

const SIMULATION_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

#[derive(Clone, Debug)]
pub(crate) struct SimulationOutput {
    pub(crate) graph_xml: String,
    /// The initial status, the transition summary, the executed actions and the revised status.
    pub(crate) stdout: String,
    pub(crate) resulting_cib: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SimulationFailure {
    /// The process exited with an error code but did not panic. Holds the code and the first line
    /// of stderr.
    Refused(String),
    /// The process panicked or was killed by a signal.
    Crashed(String),
    TimedOut,
}

/// A command that understands crm_simulate's options.
#[derive(Clone, Debug)]
pub(crate) struct Simulator {
    argv: Vec<OsString>,
}

impl Simulator {
    /// `argv[0]` is the program.
    pub(crate) fn new(argv: Vec<OsString>) -> Self {
        Self { argv }
    }

    /// Writes scratch files named `name.*` into `dir`. The outer error is a failure of the harness,
    /// the inner one a failure of the scheduler.
    pub(crate) fn simulate(
        &self,
        cib: &str,
        dir: &Path,
        name: &str,
    ) -> Result<Result<SimulationOutput, SimulationFailure>> {
        self.simulate_with_failing_action(cib, dir, name, None)
    }

    /// `failure` makes one action fail during the simulation. Its format is
    /// `RSC_TASK_INTERVAL@NODE=RC`.
    pub(crate) fn simulate_with_failing_action(
        &self,
        cib: &str,
        dir: &Path,
        name: &str,
        failure: Option<&str>,
    ) -> Result<Result<SimulationOutput, SimulationFailure>> {
        let file = |extension: &str| dir.join(format!("{name}.{extension}"));
        let (input, graph, out, err) = (file("xml"), file("graph"), file("out"), file("err"));
        let resulting_cib = file("played");
        fs::write(&input, cib)?;
        fs::write(&graph, "")?;
        let (program, rest) = self.argv.split_first().context("an empty command")?;
        let mut child = Command::new(program)
            .args(rest)
            .args(["-S", "-x"])
            .arg(&input)
            .arg("-G")
            .arg(&graph)
            .arg("-O")
            .arg(&resulting_cib)
            .args(failure.iter().flat_map(|spec| ["-F", spec]))
            .env("LC_ALL", "C")
            .stdin(Stdio::null())
            .stdout(fs::File::create(&out)?)
            .stderr(fs::File::create(&err)?)
            .spawn()
            .with_context(|| format!("starting {}", program.display()))?;
        let exit =
            Wait::new("the scheduler exits", SIMULATION_TIMEOUT).with_interval(POLL_INTERVAL);
        let Ok(status) = exit.try_until(|| child.try_wait().transpose()) else {
            child.kill()?;
            child.wait()?;
            return Ok(Err(SimulationFailure::TimedOut));
        };
        let status = status?;
        if status.success() {
            return Ok(Ok(SimulationOutput {
                graph_xml: fs::read_to_string(&graph)?,
                stdout: fs::read_to_string(&out)?,
                resulting_cib: fs::read_to_string(&resulting_cib)?,
            }));
        }
        let stderr = fs::read_to_string(&err)?;
        let line = stderr.lines().next().unwrap_or_default().to_owned();
        Ok(Err(match status.code() {
            Some(code) if code != 101 && !stderr.contains("panicked") => {
                SimulationFailure::Refused(format!("exit {code}: {line}"))
            }
            _ => SimulationFailure::Crashed(line),
        }))
    }
}
