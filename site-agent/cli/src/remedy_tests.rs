//! Checks that every `tierce` command that a message or a comment mentions exists in the clap
//! definitions.

use std::path::Path;

use clap::{Command, CommandFactory as _, Parser as _};
use tierce_remedy::{Tierce, Verb};

use crate::args::Cli;

#[test]
fn every_suggested_command_parses() {
    for command in Tierce::EXAMPLES {
        let line = command.to_string();
        let args = line.split(' ').map(|word| match word {
            "agent" => "ocf:tierce:ctdb",
            "amount" => "any",
            "duration" => "5s",
            "jitter" | "rtt" => "5",
            "level" => "switch-over",
            "role" => "site",
            "section" => "nodes",
            "xpath" => "/cib",
            word => word,
        });
        if let Err(error) = Cli::try_parse_from(args) {
            assert!(!error.use_stderr(), "{line}: {error}");
        }
    }
}

#[test]
fn every_suggested_subcommand_exists() {
    let root = Cli::command();
    for verb in Verb::ALL {
        let line = verb.to_string();
        let command = line.split(' ').skip(1).try_fold(&root, Command::find_subcommand);
        assert!(command.is_some(), "{line}");
    }
}

/// Returns the first subcommand or option in `text` that `root` does not define. `text` is what
/// follows the program's name in a message, so it may omit arguments or continue as a sentence.
fn find_unknown_subcommand_or_option<'a>(root: &Command, text: &'a str) -> Option<&'a str> {
    /// Ordinary words that follow a command name in a sentence, and are not subcommands.
    const NON_COMMAND_WORDS: &[&str] = &["commands", "has", "shows"];
    let text = text.split(['"', '`', ';', ',', '(', ')', '\\', '<', '|']).next()?;
    let text = text.split("  ").next()?.split(". ").next()?;
    let (mut command, mut in_path) = (root, true);
    for word in text.split(' ').map(|word| word.trim_end_matches(['.', ':'])) {
        // Stop where the next command begins. Also stop at `lab`, because another program parses
        // its arguments.
        if word == "tierce" || command.get_name() == "lab" {
            break;
        }
        if let Some(option) = word.strip_prefix("--") {
            let name = option.split('=').next();
            if !command.get_arguments().any(|argument| argument.get_long() == name) {
                return Some(word);
            }
            in_path = false;
        } else if in_path && let Some(subcommand) = command.find_subcommand(word) {
            command = subcommand;
        } else if in_path && command.has_subcommands() {
            let is_name = word.starts_with(|c: char| c.is_ascii_lowercase())
                && word.chars().all(|c| c.is_ascii_lowercase() || c == '-');
            let takes_value = command.get_positionals().next().is_some();
            return (is_name && !takes_value && !NON_COMMAND_WORDS.contains(&word)).then_some(word);
        }
    }
    None
}

#[test]
fn help_and_prose_name_only_commands_and_options_that_exist() {
    /// Words that may follow the program's name without being a clap subcommand. The first three
    /// occur in cryptographic domain separators. The fourth is handled before the arguments are
    /// parsed.
    const UNCHECKED_COMMAND_PREFIXES: &[&str] =
        &["authority ", "invitation ", "statement ", "store 1", "pacemaker-compat "];
    let mut grammar = Cli::command();
    grammar.build();
    assert_eq!(find_unknown_subcommand_or_option(&grammar, "tickets grnat web"), Some("grnat"));
    assert_eq!(
        find_unknown_subcommand_or_option(&grammar, "tickets grant {name} --too rome"),
        Some("--too")
    );

    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mut pending = vec![root.join("arbitrator"), root.join("site-agent")];
    let (mut mentions, mut errors) = (0, Vec::new());
    while let Some(path) = pending.pop() {
        if path.file_stem().unwrap().to_string_lossy().ends_with("tests") {
            continue;
        }
        if path.is_dir() {
            pending.extend(path.read_dir().unwrap().map(|entry| entry.unwrap().path()));
        } else if path.extension() == Some("rs".as_ref()) {
            let source = std::fs::read_to_string(&path).unwrap();
            let product = source.split("mod tests {").next().unwrap();
            let joined: String = product.split("\\\n").map(str::trim_start).collect();
            for line in joined.lines() {
                for (offset, program) in line.match_indices("tierce ") {
                    let text = &line[offset + program.len()..];
                    let begins_word =
                        offset == 0 || line[..offset].ends_with([' ', '"', '`', '(', '>']);
                    if begins_word
                        && !UNCHECKED_COMMAND_PREFIXES.iter().any(|exempt| text.starts_with(exempt))
                    {
                        mentions += 1;
                        let describe = |word| format!("{}: {word}: {line}", path.display());
                        errors.extend(
                            find_unknown_subcommand_or_option(&grammar, text).map(describe),
                        );
                    }
                }
            }
        }
    }
    assert!(mentions > 100, "only {mentions} commands were found");
    assert!(errors.is_empty(), "{}", errors.join("\n"));
}
