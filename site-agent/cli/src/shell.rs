//! Generates shell completions and manual pages from the command definitions.

use std::path::Path;

use clap::{Command, CommandFactory as _, Subcommand as _};
use clap_complete::Shell;
use tierce_output::lab::LabCommand;
use tierce_remedy::remedy;

use crate::CliContext;
use crate::codes::{self, Exit};
use crate::failure::Failure;

pub(crate) fn print_completion(
    ctx: &CliContext,
    mut command: Command,
    shell: Shell,
) -> Result<Exit, Failure> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut command, "tierce", &mut script);
    ctx.out.print(&String::from_utf8_lossy(&script))?;
    Ok(Exit::Ok)
}

/// Without `dir`, prints only the top-level page. With `dir`, writes the pages of all programs and
/// subcommands.
pub(crate) fn generate_man_pages(
    ctx: &CliContext,
    command: Command,
    dir: Option<&Path>,
) -> Result<Exit, Failure> {
    let failed = |e: std::io::Error| {
        let destination = dir.map_or_else(|| "stdout".to_owned(), |d| d.display().to_string());
        Failure::new(
            codes::ERROR,
            format!("manual pages cannot be written to {destination}: {e}"),
            "some pages may be missing",
            remedy!("ls -ld the folder; df"),
            remedy!("name a folder that exists and may be written"),
        )
    };
    match dir {
        None => {
            let mut page = Vec::new();
            clap_mangen::Man::new(command).render(&mut page).map_err(failed)?;
            ctx.out.print(&String::from_utf8_lossy(&page))?;
        }
        Some(dir) => {
            std::fs::create_dir_all(dir).map_err(failed)?;
            // The page of `tierce run` has the name of that program too.
            let [agent, arbitrator, lab, _] = other_program_cli_definitions();
            for (program, section) in [(command, "1"), (lab, "1"), (agent, "8"), (arbitrator, "8")]
            {
                write_man_pages(program, section, dir).map_err(failed)?;
            }
            ctx.out.print_line(&format!("manual pages written to {}", dir.display()))?;
        }
    }
    Ok(Exit::Ok)
}

/// The clap definitions of the agent, the arbitrator, the lab and `tierce-run`, in that order.
pub(crate) fn other_program_cli_definitions() -> [Command; 4] {
    let about = "Runs a network of real routers, name servers and sites on this machine";
    let lab = LabCommand::augment_subcommands(Command::new("lab")).about(about);
    let lab = Command::new("tierce-lab").about(about).subcommand(lab);
    [
        tierce_agent::Cli::command(),
        tierce_arbitrator::Cli::command(),
        lab,
        tierce_run::Cli::command(),
    ]
}

/// Recurses into all subcommands that are not hidden.
fn write_man_pages(command: Command, section: &str, dir: &Path) -> std::io::Result<()> {
    let mut command = command.disable_help_subcommand(true);
    command.build();
    for subcommand in command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set()) {
        write_man_pages(subcommand.clone(), section, dir)?;
    }
    clap_mangen::Man::new(command).section(section).generate_to(dir).map(drop)
}

#[cfg(test)]
mod tests {
    use std::fmt::Write as _;
    use std::path::Path;

    use super::*;
    use crate::args::Cli;

    const COMMANDS_DOC_PATH: &str =
        concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/commands.md");

    const COMMANDS_DOC_PREFACE: &str = "\
# Commands and exit codes

This page is generated from the commands. `man tierce` has the same text.

Two commands serve the installation: `tierce completion SHELL` and `tierce man`. The link
`/usr/libexec/tierce/crm_simulate` takes the options of Pacemaker's program of that name.

";

    /// Takes each code's meaning from its one-line doc comment in `codes.rs`.
    fn write_exit_code_table(out: &mut String) {
        out.push_str("| exit code | |\n|---|---|\n| 0 | Done, or shown |\n");
        let mut about = "";
        for line in include_str!("../output/src/codes.rs").lines() {
            if let Some(doc) = line.strip_prefix("/// ") {
                about = doc;
            } else if let Some((_, code)) = line.split_once(": u8 = ") {
                let _ = writeln!(out, "| {} | {about} |", code.trim_end_matches(';'));
            }
        }
    }

    /// Returns the subcommands that get their own section in `commands.md`. Hidden ones get none.
    /// Neither do those of a command with clap's `flatten_help`, because its help already includes
    /// them.
    fn documented_subcommands(command: &Command) -> impl Iterator<Item = &Command> {
        command
            .get_subcommands()
            .filter(|subcommand| !subcommand.is_hide_set() && !command.is_flatten_help_set())
    }

    /// Recurses into subcommands. Global options appear only in the top-level section.
    fn write_command_help(out: &mut String, command: &Command, prefix: &str) {
        let name = format!("{prefix}{}", command.get_name());
        let is_root = prefix.is_empty();
        let help_command =
            command.clone().disable_help_flag(!is_root).term_width(100).bin_name(&name);
        let help_command = help_command.mut_args(|arg| {
            if is_root {
                arg
            } else {
                let global = arg.is_global_set();
                arg.hide(global)
            }
        });
        let text = help_command.clone().render_long_help().to_string();
        let text: Vec<&str> = text.lines().map(str::trim_end).collect();
        let _ = writeln!(out, "\n## {name}\n\n```text\n{}\n```", text.join("\n").trim_end());
        for subcommand in documented_subcommands(command) {
            write_command_help(out, subcommand, &format!("{name} "));
        }
    }

    #[test]
    fn commands_doc_matches_generated_help() {
        let mut page = COMMANDS_DOC_PREFACE.to_owned();
        write_exit_code_table(&mut page);
        let mut command = Cli::command().disable_help_subcommand(true);
        command.build();
        write_command_help(&mut page, &command, "");
        if std::env::var_os("TIERCE_WRITE").is_some() {
            return std::fs::write(Path::new(COMMANDS_DOC_PATH), page).unwrap();
        }
        let hint = "commands.md is out of date; run: TIERCE_WRITE=1 cargo test -p tierce --lib";
        assert!(std::fs::read_to_string(COMMANDS_DOC_PATH).unwrap_or_default() == page, "{hint}");
    }
}
