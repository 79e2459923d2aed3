//! Validates the `[[alert]]` tables and converts them to hooks.

use std::collections::BTreeSet;

use tierce_hooks::{DEFAULT_HOOK_TIMEOUT, Hook, MAX_HOOKS, RunAs};

use crate::check::ConfigChecker;
use crate::types::{AlertConfig, Config};
use crate::values::AlertKind;

const MAX_DELIVERY_ATTEMPTS: u32 = 3;

impl AlertConfig {
    pub fn to_hook(&self) -> Hook {
        let recipient = self.recipient.clone().map(|to| ("TIERCE_ALERT_RECIPIENT".to_owned(), to));
        Hook {
            name: self.name.clone(),
            argv: self.program.clone(),
            env: self.params.clone().into_iter().chain(recipient).collect(),
            timeout: self.timeout.map_or(DEFAULT_HOOK_TIMEOUT, |span| span.0),
            max_attempts: MAX_DELIVERY_ATTEMPTS,
            run_as: self.user.clone().map_or(RunAs::DaemonUser, RunAs::User),
        }
    }

    /// An alert without an `on` list receives every kind of event.
    pub fn is_subscribed_to(&self, kind: AlertKind) -> bool {
        self.event_kinds.as_ref().is_none_or(|on| on.contains(&kind))
    }
}

impl ConfigChecker {
    pub(crate) fn check_alerts(&mut self, config: &Config) {
        if config.alerts.len() > MAX_HOOKS {
            self.report_error(
                "alert",
                format!("there are more than {MAX_HOOKS} alerts"),
                "merge some",
            );
        }
        let is_identifier = |word: &str, extra_chars: &str| {
            !word.is_empty()
                && word.chars().all(|c| c.is_ascii_alphanumeric() || extra_chars.contains(c))
        };
        let mut names = BTreeSet::new();
        for alert in &config.alerts {
            let location = &format!("[[alert]] {}", alert.name);
            if !is_identifier(&alert.name, "-_") || !names.insert(&alert.name) {
                let hint = "give each alert its own name of letters, digits, - and _";
                self.report_error(location, "the name is invalid, or used twice", hint);
            }
            if !alert.program.first().is_some_and(|path| path.starts_with('/')) {
                let hint = "for example: program = [\"/usr/share/tierce/alerts/syslog\"]";
                self.report_error(location, "`program` does not begin with an absolute path", hint);
            }
            if alert.event_kinds.as_ref().is_some_and(Vec::is_empty) {
                self.report_error(
                    location,
                    "`on` selects no event",
                    "leave it out to get all events",
                );
            }
            if alert.recipient.as_ref().is_some_and(|to| to.contains(char::is_control)) {
                self.report_error(
                    location,
                    "`recipient` has a control character",
                    "write it in one line",
                );
            }
            if alert.timeout.is_some_and(|span| span.0.is_zero()) {
                self.report_error(location, "the timeout is zero", "leave it out to get 30s");
            }
            for name in alert.params.keys().filter(|name| !is_identifier(name, "_")) {
                let message = format!("{name:?} is not a valid name for an environment variable");
                self.report_error(location, message, "use letters, digits and _ in `params`");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::{Config, VALID_TOML};

    #[test]
    fn invalid_alerts_are_rejected() {
        for (keys, expected) in [
            ("program = ['mail']", "absolute path"),
            ("program = ['/x']\non = ['tickets']", "did you mean `ticket`?"),
            ("program = ['/x']\nrecipient = 'a\tb'", "control character"),
            ("program = ['/x']\non = []", "selects no event"),
            ("program = ['/x']\ntimeout = '0s'", "zero"),
            ("program = ['/x']\nparams = { 'a=b' = '' }", "environment variable"),
            ("program = ['/x']\n[[alert]]\nname = 'a'\nprogram = ['/x']", "twice"),
        ] {
            let text = format!("{VALID_TOML}[[alert]]\nname = 'a'\n{keys}");
            let message = Config::parse(&text, "x".as_ref()).unwrap_err().to_string();
            assert!(message.contains(expected), "{keys}: {message}");
        }
    }

    #[test]
    fn alerts_doc_examples_parse() {
        let blocks = include_str!("../../../docs/how-to/alerts.md").split("```toml\n").skip(1);
        let examples: String = blocks.filter_map(|rest| rest.split("```").next()).collect();
        assert_eq!(
            Config::parse(&format!("{VALID_TOML}{examples}"), "x".as_ref()).unwrap().alerts.len(),
            3
        );
    }
}
