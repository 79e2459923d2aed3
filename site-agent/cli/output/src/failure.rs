//! Errors in four parts: what happened, its consequence, how to investigate, and what to do.

use std::ffi::OsStr;
use std::fmt::Write as _;
use std::io::Write as _;

use clap::CommandFactory;
use clap::error::ContextKind;
use tierce_api::control::ErrorView;
use tierce_remedy::{Diagnosis, Remedy, Tierce, remedy};

use crate::codes;
use crate::format::plain;

/// Why a command ends without having done what was asked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The four parts and the exit code.
    pub view: Box<ErrorView>,
    /// Nobody is left to read it (stdout was closed): only the exit code speaks.
    pub quiet: bool,
}

impl From<ErrorView> for Failure {
    fn from(view: ErrorView) -> Self {
        let view = ErrorView { code: codes::never_zero(view.code), ..view };
        Self { view: Box::new(view), quiet: false }
    }
}

impl Failure {
    /// The four parts and the exit code.
    pub fn new(
        code: u8,
        error: impl Into<String>,
        effect: impl Into<String>,
        inspect: impl Into<Remedy>,
        safer: impl Into<Remedy>,
    ) -> Self {
        Self::from(ErrorView {
            code,
            error: error.into(),
            effect: effect.into(),
            inspect: inspect.into(),
            safer: safer.into(),
        })
    }

    /// Reports the error of a library. A missing effect or remedy gets a general text.
    pub fn diagnosed(code: u8, diagnosis: Diagnosis, inspect: impl Into<Remedy>) -> Self {
        let effect = diagnosis.effect.as_deref().unwrap_or("nothing was changed");
        let safer = diagnosis.remedy.unwrap_or_else(|| remedy!("remove the cause"));
        Self::new(code, diagnosis.cause, effect, inspect, safer)
    }

    /// stdout was closed by its reader.
    pub fn closed_pipe() -> Self {
        let mut failure =
            Self::new(codes::ERROR, "stdout was closed", "", Remedy::default(), Remedy::default());
        failure.quiet = true;
        failure
    }

    /// A command line of `C` that is none; `args` are its words.
    pub fn usage<C: CommandFactory>(e: &clap::Error, args: &[impl AsRef<OsStr>]) -> Self {
        let (command, usage) = meant::<C>(args);
        let text = e.render().to_string();
        let lines = || text.lines().map(str::trim);
        let error: Vec<&str> = lines().take_while(|l| !l.is_empty()).collect();
        let error = error.join(" ");
        let error = error.strip_prefix("error: ").unwrap_or(&error);
        let usage = lines().find_map(|l| l.strip_prefix("Usage: ")).unwrap_or(&usage);
        // The operator may have meant another effect, so no tip leads to a confirmation, or turns
        // an unknown option into a value.
        let is_safe =
            |tip: &&str| !["'--yes'", "'--force'", "'-- --"].iter().any(|flag| tip.contains(flag));
        let tips = lines().filter_map(|l| l.strip_prefix("tip: ")).filter(is_safe);
        let mut tips: Vec<String> = tips.map(str::to_owned).collect();
        if e.kind() == clap::error::ErrorKind::UnknownArgument
            && let Some(flag) = e.get(ContextKind::InvalidArg)
            && let Some(verb) = flag.to_string().strip_prefix("--")
            && let Some(other) = find_verb(&C::command(), &command, verb)
        {
            tips = vec![format!("that is a command of its own: {other} --help")];
        }
        let safer =
            if tips.is_empty() { remedy!("{usage}") } else { remedy!("{}", tips.join("; ")) };
        let bare = e.get(ContextKind::InvalidSubcommand).is_none() && error.starts_with("The ");
        let error = if bare { "a command is missing" } else { error };
        Self::new(codes::USAGE, error, "nothing was done", remedy!("{command} --help"), safer)
    }

    /// An option of a group's own listing stands before one of its commands.
    pub fn misplaced(group: Tierce<'_>, option: &str) -> Self {
        let what = format!("{option} does not go before a command of {group}");
        let next = remedy!("leave it out, or put it after the command");
        Self::new(codes::USAGE, what, "nothing was done", remedy!("{group} --help"), next)
    }

    /// Says it on stderr.
    pub fn tell(&self) {
        // Nothing is left to be done about a stderr that cannot be written.
        let _ = std::io::stderr().write_all(self.text().as_bytes());
    }

    /// The four lines.
    pub fn text(&self) -> String {
        let v = &self.view;
        let parts = [
            ("error", &*v.error),
            ("effect", &*v.effect),
            ("inspect", &*v.inspect),
            ("safer", &*v.safer),
        ];
        let mut out = String::new();
        for (word, text) in parts {
            let _ = writeln!(out, "{word}: {}", plain(text));
        }
        out
    }
}

/// Finds `verb` in a group that the command `typed` mentions, and returns its full name.
fn find_verb(root: &clap::Command, typed: &str, verb: &str) -> Option<String> {
    let mut groups = typed.split(' ').filter_map(|word| root.find_subcommand(word));
    let group = groups.find(|group| group.find_subcommand(verb).is_some())?;
    Some(format!("{} {} {verb}", root.get_name(), group.get_name()))
}

/// The command that a line names, as far as it names one, and how it is written.
fn meant<C: CommandFactory>(args: &[impl AsRef<OsStr>]) -> (String, String) {
    let mut command = C::command();
    let mut words = command.get_name().to_owned();
    for arg in args.iter().skip(1) {
        if let Some(part) = command.find_subcommand(arg) {
            words = format!("{words} {}", part.get_name());
            command = part.clone();
        }
    }
    let usage = command.bin_name(&words).render_usage().to_string();
    (words, usage.trim_start_matches("Usage: ").to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_has_its_four_parts_in_order_and_no_control_characters() {
        let f = Failure::new(113, "no\x1b[31m", "nothing", Tierce::Status, remedy!("wait"));
        let text = f.text();
        let words: Vec<&str> = text.lines().filter_map(|l| Some(l.split_once(": ")?.0)).collect();
        assert_eq!(words, ["error", "effect", "inspect", "safer"]);
        assert!(!text.contains('\x1b'), "{text:?}");
    }

    #[test]
    fn a_daemon_that_calls_its_error_zero_is_not_believed() {
        let f = Failure::new(0, "odd", "", Remedy::default(), Remedy::default());
        assert_eq!(f.view.code, codes::ERROR);
    }

    #[test]
    fn a_library_error_keeps_its_parts_even_if_they_contain_semicolons() {
        let error = Diagnosis::new("a; b").effect("nothing was signed");
        let f = Failure::diagnosed(1, error.remedy(remedy!("do c; or d")), remedy!("look"));
        assert_eq!(f.view.error, "a; b");
        assert_eq!(f.view.effect, "nothing was signed");
        assert_eq!(f.view.safer, "do c; or d");
        let f = Failure::diagnosed(1, Diagnosis::new("a").remedy(remedy!("do c")), remedy!("look"));
        assert_eq!((f.view.effect.as_str(), &*f.view.safer), ("nothing was changed", "do c"));
    }
}
