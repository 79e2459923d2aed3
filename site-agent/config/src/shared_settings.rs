//! Lists the settings that must be equal at all sites, so that a difference can be named.

use std::collections::BTreeMap;
use std::time::Duration;

use tierce_ticket::entry::TicketPolicy;

use crate::check::ConfigChecker;
use crate::{Config, Span};

fn format_list<T: ToString>(items: impl IntoIterator<Item = T>) -> String {
    format!("[{}]", items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(", "))
}

fn format_span(duration: Duration) -> String {
    Span::from(duration).to_string()
}

/// Returns the keys of `[[ticket]]` that the ledger stores, with their values as text.
pub fn policy_settings(policy: &TicketPolicy) -> [(&'static str, String); 8] {
    let required = policy.required_attributes.iter().map(|(name, value)| format!("{name}={value}"));
    [
        ("mode", policy.mode.to_string()),
        ("regrant", policy.regrant.to_string()),
        ("loss-policy", policy.on_loss.to_string()),
        ("prefer", format_list(&policy.preferred_sites)),
        ("one-move-per", format_span(policy.min_move_interval)),
        ("require", format_list(required)),
        ("stop-budget", format_span(policy.stop_budget)),
        ("lend", if policy.is_lent { "present" } else { "absent" }.to_owned()),
    ]
}

impl Config {
    /// Returns what [`Self::shared_settings_digest`] covers, by keys such as `ticket.web.mode`.
    /// None of the values is a secret.
    pub fn shared_settings(&self) -> BTreeMap<String, String> {
        let timing = self.timing();
        let mut settings = BTreeMap::from([
            ("tenant".to_owned(), self.tenant.clone()),
            ("timing.rho-ppm".to_owned(), timing.rho_ppm.to_string()),
        ]);
        for (key, duration) in [
            ("promise", timing.promise),
            ("watchdog", timing.watchdog),
            ("stop-budget", timing.stop_budget),
            ("renew-every", timing.renew_interval),
            ("slack", timing.slack),
            ("wake-up", timing.wake_up_latency),
            ("rtt-max", timing.rtt_max),
            ("election", timing.election_timeout),
        ] {
            settings.insert(format!("timing.{key}"), format_span(duration));
        }
        for member in &self.members {
            let key = format!("member.{}", member.name);
            settings.insert(format!("{key}.addresses"), format_list(&member.addresses));
            settings.insert(key, member.role.to_string());
        }
        for ticket in &self.tickets {
            let key = format!("ticket.{}", ticket.name);
            let after: std::collections::BTreeSet<_> = ticket.after.iter().collect();
            let optional = [
                ("data.max-loss", ticket.data.as_ref().map(|data| data.max_loss().to_string())),
                ("group", ticket.group.clone()),
                ("after", (!after.is_empty()).then(|| format_list(after))),
            ];
            let optional = optional.into_iter().filter_map(|(name, value)| Some((name, value?)));
            let values = policy_settings(&ticket.to_ledger_policy(&timing)).into_iter();
            settings.extend(values.chain(optional).map(|(name, v)| (format!("{key}.{name}"), v)));
            settings.insert(key, "present".to_owned());
        }
        settings
    }
}

impl ConfigChecker {
    pub(crate) fn check_accepted_differences(&mut self, config: &Config) {
        for entry in &config.accept_differences {
            let has_ticket = |rest: &str| {
                let mut tails = config.tickets.iter().filter_map(|t| rest.strip_prefix(&t.name));
                tails.any(|tail| tail.is_empty() || tail.starts_with('.'))
            };
            if !entry.strip_prefix("ticket.").is_some_and(has_ticket) {
                let message = format!("`{entry}` names no ticket of this file");
                let hint = "write a key such as ticket.NAME.resource.ID, or remove the entry";
                self.report_error("accept-differences", message, hint);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::tests::{error_message_after_edit, unvalidated_config_with_edit, valid_config};

    #[test]
    fn each_change_of_the_digest_has_a_key() {
        let baseline = valid_config().shared_settings();
        for (from, to, key) in [
            ("profile = \"metro-fast\"", "profile = \"lan\"", "timing.promise"),
            ("paris.example", "paris2.example", "member.paris.addresses"),
            ("role = \"arbitrator\"", "role = \"site\"", "member.zurich"),
            ("mode = \"auto\"", "mode = \"manual\"", "ticket.web.mode"),
            ("mode = \"auto\"", "mode = \"auto\"\ngroup = \"g\"", "ticket.web.group"),
            ("[\"paris\", \"rome\"]", "[\"rome\", \"paris\"]", "ticket.web.prefer"),
            ("\"300ms\"", "\"301ms\"", "ticket.web.stop-budget"),
        ] {
            let changed = unvalidated_config_with_edit(from, to).shared_settings();
            assert_ne!(changed.get(key), baseline.get(key), "{key}");
        }
        let other_site = unvalidated_config_with_edit("site = \"paris\"", "site = \"rome\"");
        assert_eq!(other_site.shared_settings(), baseline);
    }

    #[test]
    fn accepted_difference_must_name_a_ticket() {
        let error =
            error_message_after_edit("tenant", "accept-differences = ['ticket.webs']\ntenant");
        assert!(error.contains("names no ticket"), "{error}");
    }
}
