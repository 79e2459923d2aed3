//! The next step that a finding, a refusal or an error recommends (decision 0052).
//!
//! [`Tierce`] lists the commands of the `tierce` program that a message can name. [`remedy!`] joins
//! them with manual steps and with the commands of other programs:
//!
//! ```text
//! remedy!("repair it, then: {}", Tierce::TicketsResume(&name))
//! ```
#![forbid(unsafe_code)]

mod command;
mod diagnosis;

use std::fmt;
use std::ops::Deref;

use serde::{Deserialize, Serialize};

pub use command::{MemberArg, TicketArg, Tierce, Verb};
pub use diagnosis::{Diagnose, Diagnosis};

/// Use this in a message that mentions the program without naming one of its commands.
pub const PROGRAM_NAME: &str = "tierce";

/// One line that tells an operator what to do. It is empty if there is nothing to do.
///
/// Build it with [`remedy!`], or from a [`Tierce`] command. It is serialized as a plain string, so
/// renaming a `tierce` command does not change the format of the JSON output or of the ledger.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Remedy(String);

/// Formats a [`Remedy`], like `format!`.
///
/// It does not compile if the format string names a `tierce` command. Pass a [`Tierce`] instead.
#[macro_export]
macro_rules! remedy {
    ($text:literal $($arguments:tt)*) => {{
        const _: () = assert!(!$crate::names_command($text), "pass the command as a `Tierce`");
        $crate::Remedy::from_checked_text(format!($text $($arguments)*))
    }};
}

/// Returns true if `text` contains the program's name, followed by a space.
#[doc(hidden)]
pub const fn names_command(text: &str) -> bool {
    let mut bytes = text.as_bytes();
    loop {
        match bytes {
            [] => return false,
            [b't', b'i', b'e', b'r', b'c', b'e', b' ', ..] => return true,
            // Skip a `t` after `:` or `/`, so that `ocf:tierce` and `/run/tierce` are not taken for
            // commands.
            [b':' | b'/', b't', rest @ ..] | [_, rest @ ..] => bytes = rest,
        }
    }
}

impl Remedy {
    /// Use [`remedy!`] instead, which checks the text. This is public only because that macro
    /// expands in other crates.
    #[doc(hidden)]
    pub fn from_checked_text(text: String) -> Self {
        Self(text)
    }
}

impl Deref for Remedy {
    type Target = str;

    fn deref(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Remedy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self)
    }
}

impl PartialEq<&str> for Remedy {
    fn eq(&self, text: &&str) -> bool {
        self.0 == *text
    }
}

impl From<Tierce<'_>> for Remedy {
    fn from(command: Tierce<'_>) -> Self {
        Self(command.to_string())
    }
}

impl From<Tierce<'_>> for String {
    fn from(command: Tierce<'_>) -> Self {
        command.to_string()
    }
}

impl From<Verb> for Remedy {
    fn from(verb: Verb) -> Self {
        Self(verb.to_string())
    }
}

impl From<Remedy> for String {
    fn from(remedy: Remedy) -> Self {
        remedy.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_remedy_joins_steps_and_commands() {
        let site = "rome";
        let next = remedy!("at {site}: {}", Tierce::TicketsMove(&"web", &site));
        assert_eq!(next, "at rome: tierce tickets move web --to rome");
    }

    #[test]
    fn only_our_own_program_counts_as_a_command() {
        assert!(names_command("wait; then: tierce status"));
        assert!(!names_command("systemctl restart tierce-agent; ls /run/tierce"));
    }
}
