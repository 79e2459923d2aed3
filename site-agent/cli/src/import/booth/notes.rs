//! Import notes that explain how each key of booth.conf was converted.

use tierce_config::DiagnosticLevel::{Info, Warning};
use tierce_config::{DiagnosticLevel, Span};
use tierce_remedy::{Tierce, Verb};
use tierce_ticket::ids::AttributeName;
use tierce_ticket::timing::format_exact_duration;

use super::parser::{BoothTicket, KEYS_INHERITED_FROM_DEFAULTS, KeyValueEntry, Section};
use super::values::{AttributePrerequisite, parse_weights};
use super::{BoothImport, DEFAULT_CA_DIR, ManagerArg, stop_time_from_acquire_after};
use crate::import::{ConversionNote, suggest_timing_for_stop_budget};

type Explanation = (DiagnosticLevel, String);

fn info_explanation(message: impl Into<String>) -> Explanation {
    (Info, message.into())
}

fn warning_explanation(message: impl Into<String>) -> Explanation {
    (Warning, message.into())
}

impl BoothImport<'_> {
    pub(super) fn note_for_entry(&self, entry: &KeyValueEntry) -> ConversionNote {
        let (level, message) = match (entry.overridden_by_line, entry.section) {
            (Some(line), _) => info_explanation(format!("overridden by line {line}")),
            (None, Section::Global) => self.explain_global_key(entry),
            (None, Section::Defaults) => explain_defaults_key(entry),
            (None, Section::Ticket(n)) => self.explain_ticket_key(entry, &self.conf.tickets[n]),
        };
        ConversionNote::new(entry.line, entry.key, level, message)
    }

    fn explain_global_key(&self, entry: &KeyValueEntry) -> Explanation {
        match entry.key {
            "site" | "arbitrator" => self.explain_member(entry),
            "port" => info_explanation(format!(
                "this agent listens on {}: booth can keep running beside it; open UDP {} \
                 between the members",
                self.listen_port(),
                self.listen_port()
            )),
            "transport" => info_explanation("QUIC over UDP, which is always encrypted"),
            "name" => info_explanation(format!(
                "tenant = {:?}",
                super::derive_tenant_name(self.conf, &self.args.file)
            )),
            "authfile" => info_explanation(format!(
                "per-member certificates replace the shared key: {}",
                self.certificate_instructions()
            )),
            "enable-authfile" => info_explanation("not needed: members always authenticate"),
            "maxtimeskew" => info_explanation("not needed: no decision reads the wall clock"),
            "debug" => info_explanation("not carried over; TIERCE_LOG=debug enables debug logging"),
            // The remaining keys name a user or a group. booth parses them, but does not apply
            // them.
            _ => info_explanation(
                "not needed: booth does not apply it; the service unit sets the agent's user and \
                 group",
            ),
        }
    }

    fn certificate_instructions(&self) -> String {
        format!(
            "at {}, {}, then {}",
            self.ca_site(),
            Tierce::PkiInit(
                &super::derive_tenant_name(self.conf, &self.args.file),
                &DEFAULT_CA_DIR
            ),
            Verb::PkiIssue
        )
    }

    fn explain_member(&self, entry: &KeyValueEntry) -> Explanation {
        let Some(member) = self.members.iter().find(|m| m.entry.line == entry.line) else {
            return info_explanation("a member");
        };
        let message = format!("member {}, {}", member.name, self.member_address(&entry.value));
        let name = if member.has_generated_name {
            format!("; to name it: --name {}=NAME", entry.value)
        } else {
            String::new()
        };
        let advice = match (entry.key, self.args.manager) {
            ("arbitrator", _) => "; it runs tierce-arbitrator, which needs no such file",
            (_, ManagerArg::Pacemaker) => {
                "; one node's agent acts for the site: if this address moves among nodes, use that \
                 node's fixed address"
            }
            _ => "",
        };
        info_explanation(format!("{message}{name}{advice}"))
    }

    fn explain_ticket_key(&self, entry: &KeyValueEntry, ticket: &BoothTicket) -> Explanation {
        let profile = self.profile;
        match entry.key {
            "ticket" => {
                info_explanation("a [[ticket]]; it is free until somebody grants it, as with booth")
            }
            "mode" if self.uses_freeze_policy(ticket) => info_explanation(
                "mode = \"manual\" and loss-policy = \"freeze\": the holder keeps it through a \
                 cut, as with booth; if its agent restarts while it is alone, it needs a forced \
                 grant",
            ),
            "mode" if ticket.is_manual => warning_explanation(
                "mode = \"manual\"; with booth such a ticket never expires, here a site that is \
                 cut off from the majority stops what depends on it",
            ),
            "mode" if entry.value != "auto" => warning_explanation(format!(
                "mode = \"auto\": that is how booth reads {:?}",
                entry.value
            )),
            "mode" => info_explanation("mode = \"auto\""),
            "expire" | "renewal-freq" | "timeout" | "retries" => info_explanation(format!(
                "the times of the profile {profile} take its place: see below"
            )),
            "weights" => self.explain_weights(&entry.value),
            "acquire-after" if self.cib_stop_times.contains_key(&ticket.name) => {
                info_explanation("not needed: the CIB says how long the stops take, see `--cib`")
            }
            "acquire-after" => self.explain_stop_budget(ticket),
            "attr-prereq" => self.explain_prerequisite(entry, ticket),
            _ => info_explanation(
                "a [[ticket.gate]], with booth's environment; run every 10 s with a timeout of 5 \
                 s, unless its `interval` and `timeout` say otherwise",
            ),
        }
    }

    fn explain_weights(&self, value: &str) -> Explanation {
        let weights = parse_weights(value).unwrap_or_default();
        let weight = |n: usize| weights.get(n).copied().unwrap_or(0);
        let mut sites: Vec<usize> =
            (0..self.members.len()).filter(|n| self.members[*n].entry.key == "site").collect();
        sites.sort_by_key(|n| std::cmp::Reverse(weight(*n)));
        let names: Vec<&str> = sites.iter().map(|n| self.members[*n].name.as_str()).collect();
        info_explanation(format!(
            "not carried over: booth never used them; the closest equivalent is prefer = \
             {names:?}"
        ))
    }

    fn explain_stop_budget(&self, ticket: &BoothTicket) -> Explanation {
        let (time, max_stop_time) = (self.resource_stop_time(ticket), self.timing.stop_budget);
        if let Some(budget) = self.explicit_stop_budget(ticket) {
            return info_explanation(format!(
                "stop-budget = \"{}\": the ticket's resources are stopped within this time",
                Span(budget)
            ));
        }
        if time <= max_stop_time {
            return info_explanation(format!(
                "the profile {} gives {} to stop",
                self.profile,
                format_exact_duration(max_stop_time)
            ));
        }
        warning_explanation(format!(
            "not carried over: {} is more than the profile {} gives to stop, {}; slower stops are \
             ended by force; {}",
            format_exact_duration(time),
            self.profile,
            format_exact_duration(max_stop_time),
            suggest_timing_for_stop_budget(time)
        ))
    }

    fn explain_prerequisite(&self, entry: &KeyValueEntry, ticket: &BoothTicket) -> Explanation {
        let Ok(p) = AttributePrerequisite::parse(&entry.value) else { return info_explanation("") };
        let n = self.conf.tickets.iter().position(|t| t.name == ticket.name).unwrap_or_default();
        let same =
            self.required_attributes(n).get(p.attribute).is_none_or(|value| *value == p.value);
        let gate = "a [[ticket.gate]] with a program can check it";
        if !p.must_equal {
            return warning_explanation(format!(
                "not carried over: `require` does not support `ne`, so a site where {} is {} \
                 may get the ticket; {gate}",
                p.attribute, p.value
            ));
        }
        if !same || p.attribute.parse::<AttributeName>().is_err() {
            return warning_explanation(format!(
                "not carried over: `require` cannot express it, or already has another value; \
                 {gate}"
            ));
        }
        let when = if p.is_for_manual_grant { "takeovers" } else { "manual grants" };
        info_explanation(format!(
            "require, for {when}, too; set it at each site: {}",
            Tierce::SitesSetAttribute(&"SITE", &p.attribute, &p.value, &ticket.name)
        ))
    }

    /// These notes concern absent keys and command-line options.
    pub(super) fn notes_without_input_line(&self) -> Vec<ConversionNote> {
        let mut notes = Vec::new();
        let mut add_note = |key: &str, (level, message): Explanation| {
            notes.push(ConversionNote::new(None, key, level, message));
        };
        if self.is_two_site_cluster() {
            let cut = if self.conf.tickets.iter().all(|t| self.uses_freeze_policy(t)) {
                "the holder keeps running through a cut"
            } else {
                "each cut stops the tickets without loss-policy freeze: make all tickets manual, \
                 or run an arbitrator at a third place"
            };
            let message = format!(
                "there is none, so nothing fails over by itself; {cut}; when a site is lost: {} \
                 (docs/how-to/two-sites.md)",
                Tierce::TicketsGrantForce(&"TICKET", &"SITE")
            );
            add_note("arbitrator", warning_explanation(message));
        } else if self.members.len() == 2 {
            let message = "the only site stops its services whenever the arbitrator is \
                 unreachable; add a second site, or leave the arbitrator out";
            add_note("arbitrator", warning_explanation(message));
        }
        if self.conf.global_value("authfile").is_none() {
            let message = format!(
                "booth accepted unauthenticated commands; here each member has a certificate: {}",
                self.certificate_instructions()
            );
            add_note("authfile", info_explanation(message));
        }
        if self.conf.global_value("name").is_none() {
            let tenant = super::derive_tenant_name(self.conf, &self.args.file);
            add_note(
                "name",
                info_explanation(format!(
                    "tenant = {tenant:?}, from the file's name, as booth takes it"
                )),
            );
        }
        match self.args.manager {
            ManagerArg::Pacemaker => add_note(
                "--manager",
                warning_explanation(
                    "pacemaker: when it starts, the agent takes tickets away that it has not \
                     granted itself; revoke them with booth and stop booth first; to only observe \
                     beside booth: --manager none. Every other node needs this file, too, with \
                     follows = true under [cluster]. A stop that hangs until the lease ends resets \
                     its node (last-resort)",
                ),
            ),
            ManagerArg::Tierce => {
                add_note(
                    "--manager",
                    info_explanation(
                        "tierce: each node has an agent with this file, and tierce-site-node",
                    ),
                );
            }
            ManagerArg::None => {
                add_note(
                    "--manager",
                    info_explanation(
                        "none: the tickets are decided, and nothing is started or stopped by them \
                         until the file has [cluster] with manager = \"pacemaker\"",
                    ),
                );
            }
        }
        for ticket in self.conf.tickets.iter().filter(|t| self.cib_stop_times.contains_key(&t.name))
        {
            let (level, message) = self.explain_stop_budget(ticket);
            add_note("--cib", (level, format!("{}: {message}", ticket.name)));
        }
        if self.args.cib.is_none() {
            let message = "not given: the time to stop is estimated from acquire-after; cibadmin \
                        --query > cib.xml, then --cib cib.xml";
            add_note("--cib", info_explanation(message));
        }
        let lacks_stop_time = |t: &BoothTicket| {
            let available = stop_time_from_acquire_after(t, self.conf.is_tierce_export);
            let needed = self.cib_stop_times.get(&t.name);
            !t.is_manual
                && (available.is_zero() || needed.is_some_and(|needed| available < *needed))
        };
        if self.conf.tickets.iter().any(lacks_stop_time) {
            let max_stop_time = format_exact_duration(self.timing.stop_budget);
            let message = format!(
                "too short with booth, so another site could start before this one had stopped; \
                 here it gets {max_stop_time}"
            );
            add_note("acquire-after", info_explanation(message));
        }
        notes
    }
}

fn explain_defaults_key(entry: &KeyValueEntry) -> Explanation {
    match entry.key {
        "ticket" => info_explanation("defaults for the tickets below it"),
        "weights" => {
            info_explanation("not carried over: booth never used them; use `prefer` instead")
        }
        key if KEYS_INHERITED_FROM_DEFAULTS.contains(&key) => {
            info_explanation("inherited by the tickets below, as with booth")
        }
        _ => warning_explanation(
            "booth ignores it in __defaults__, and so does the import: set it on each ticket that \
             needs it",
        ),
    }
}
