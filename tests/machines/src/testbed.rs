//! The machines of one scenario.

use std::fs;
use std::path::PathBuf;
use std::time::Instant;

use anyhow::{Context as _, Result};

use crate::find_by_name;
use crate::machine::{InitSystem, Machine, script_path};
use crate::page::RunnableDocPage;
use crate::sandbox::ScenarioPaths;

/// In a page's commands, this word is replaced by the invitation that an earlier block has printed
/// for the target machine.
const INVITATION_PLACEHOLDER: &str = "INVITATION";
/// This option gets the token that `tierce data setup` has printed last.
const TOKEN_PLACEHOLDER: &str = "--join TOKEN";
/// Readers of a CI run see only the end of the transcript, and no journal.
const FAILURE_DIAGNOSTICS: &str = "tierce status || true";

/// Dropping the testbed saves the machines' journals. It does not stop the machines, which run
/// until the sandbox exits.
pub(crate) struct Testbed {
    pub(crate) machines: Vec<Machine>,
    log_dir: PathBuf,
}

impl Testbed {
    pub(crate) fn boot(
        paths: &ScenarioPaths,
        page: &RunnableDocPage,
        init: InitSystem,
    ) -> Result<Self> {
        let machines =
            page.hosts.iter().map(|host| Machine::create(host, &paths.overlay_lower_dirs, init));
        let testbed =
            Self { machines: machines.collect::<Result<_>>()?, log_dir: paths.log_dir.clone() };
        testbed.power_on()?;
        Ok(testbed)
    }

    /// Boots the machines that are off, one after the other, so that their uptimes differ.
    pub(crate) fn power_on(&self) -> Result<()> {
        self.machines.iter().try_for_each(|m| m.power_on().and_then(|()| m.wait_for_boot()))
    }

    pub(crate) fn machine(&self, name: &str) -> Result<&Machine> {
        find_by_name(&self.machines, name, |machine| &machine.name)
    }

    /// Runs each block once, and stops at the first failure.
    pub(crate) fn run_page(&self, page: &RunnableDocPage) -> Result<()> {
        let (mut earlier_output, started) = (String::new(), Instant::now());
        for block in &page.command_blocks {
            let (target, mut commands) = (block.target_machine.as_str(), block.commands.clone());
            eprintln!("== {:.0?}, {target}\n{commands}\n--", started.elapsed());
            if commands.contains(INVITATION_PLACEHOLDER) {
                let invitation = find_invitation(&earlier_output, target);
                commands =
                    commands.replace(INVITATION_PLACEHOLDER, invitation.context("no invitation")?);
            }
            if let Some((_, rest)) = earlier_output.rsplit_once(" --join ") {
                let token = rest.split_whitespace().next().unwrap_or_default();
                commands = commands.replace(TOKEN_PLACEHOLDER, &format!("--join {token}"));
            }
            if block.needs_reader_script {
                commands = fs::read_to_string(script_path("reader.sh"))? + &commands;
            }
            let (machine, mut argv) = match target.split_once('/') {
                Some((machine, node)) => (machine, vec!["tierce", "lab", "exec", node]),
                None => (target, Vec::new()),
            };
            argv.extend(["sh", "-euc", &commands, "sh", target]);
            let machine = self.machine(machine)?;
            let output = machine.exec(&argv).inspect_err(|_| {
                let _ = machine.run_logged(FAILURE_DIAGNOSTICS);
            })?;
            eprint!("{output}");
            earlier_output += &output;
        }
        Ok(())
    }
}

impl Drop for Testbed {
    fn drop(&mut self) {
        for machine in &self.machines {
            let journal = machine.read_journal().unwrap_or_else(|error| format!("{error:#}"));
            if let Err(error) =
                fs::write(self.log_dir.join(format!("{}.log", machine.name)), journal)
            {
                eprintln!("cannot save the journal of {}: {error}", machine.name);
            }
        }
    }
}

fn find_invitation<'a>(earlier_output: &'a str, machine: &str) -> Option<&'a str> {
    earlier_output.rsplit_once(&format!("# at {machine}\ntierce join "))?.1.lines().next()
}
