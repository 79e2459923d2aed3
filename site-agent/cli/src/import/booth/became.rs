//! What became of each key of booth.conf, and why.

use tierce_config::Level::{Info, Warning};
use tierce_config::{Level, Span};
use tierce_remedy::{Tierce, Verb};
use tierce_ticket::ids::AttributeName;
use tierce_ticket::timing::show;

use super::file::{Entry, HANDED_ON, Part, Ticket};
use super::values::{Prerequisite, weights};
use super::{AUTHORITY, Import, Manager, time_to_stop};
use crate::import::{ImportNote, enough};

type Said = (Level, String);

fn info(what: impl Into<String>) -> Said {
    (Info, what.into())
}

fn warning(what: impl Into<String>) -> Said {
    (Warning, what.into())
}

impl Import<'_> {
    /// What became of a line.
    pub(super) fn finding(&self, entry: &Entry) -> ImportNote {
        let (level, what) = match (entry.replaced, entry.part) {
            (Some(line), _) => info(format!("line {line} says it again, and that one counts")),
            (None, Part::All) => self.of_all(entry),
            (None, Part::Defaults) => of_defaults(entry),
            (None, Part::Ticket(n)) => self.of_ticket(entry, &self.file.tickets[n]),
        };
        ImportNote::new(entry.line, entry.key, level, what)
    }

    fn of_all(&self, entry: &Entry) -> Said {
        match entry.key {
            "site" | "arbitrator" => self.of_member(entry),
            "port" => info(format!(
                "this agent listens on {}: booth can run on beside it; open UDP {} between the \
                 members",
                self.port(),
                self.port()
            )),
            "transport" => info("QUIC over UDP, which is always encrypted"),
            "name" => info(format!("tenant = {:?}", super::tenant(self.file, &self.args.file))),
            "authfile" => info(format!(
                "certificates take the shared key's place, one for each member: {}",
                self.certificates()
            )),
            "enable-authfile" => info("not needed: members always prove who they are"),
            "maxtimeskew" => info("not needed: no decision reads the wall clock"),
            "debug" => info("not carried over; TIERCE_LOG=debug makes the agent talk"),
            // booth takes the value from its command line instead.
            _ => info("not needed: booth never reads it right; the agent is what its service says"),
        }
    }

    fn certificates(&self) -> String {
        format!(
            "at {}, {}, then {}",
            self.authority(),
            Tierce::PkiInit(&super::tenant(self.file, &self.args.file), &AUTHORITY),
            Verb::PkiIssue
        )
    }

    fn of_member(&self, entry: &Entry) -> Said {
        let Some(member) = self.members.iter().find(|m| m.entry.line == entry.line) else {
            return info("a member");
        };
        let what = format!("member {}, {}", member.name, self.address(&entry.value));
        let name = if member.numbered {
            format!("; to name it: --name {}=NAME", entry.value)
        } else {
            String::new()
        };
        let more = match (entry.key, self.args.manager) {
            ("arbitrator", _) => "; it runs tierce-arbitrator, which needs no such file",
            (_, Manager::Pacemaker) => {
                "; one node's agent acts for the site: if this address moves among nodes, write \
                 that node's own"
            }
            _ => "",
        };
        info(format!("{what}{name}{more}"))
    }

    fn of_ticket(&self, entry: &Entry, ticket: &Ticket) -> Said {
        let profile = self.profile;
        match entry.key {
            "ticket" => info("a [[ticket]]; it is free until somebody grants it, as with booth"),
            "mode" if self.freezes(ticket) => info(
                "mode = \"manual\" and loss-policy = \"freeze\": the holder keeps it through a \
                 cut, as with booth; if its agent restarts while it is alone, it needs a forced \
                 grant",
            ),
            "mode" if ticket.manual => warning(
                "mode = \"manual\"; with booth such a ticket never expires, here a site that is \
                 cut off from the majority stops what depends on it",
            ),
            "mode" if entry.value != "auto" => {
                warning(format!("mode = \"auto\": that is how booth reads {:?}", entry.value))
            }
            "mode" => info("mode = \"auto\""),
            "expire" | "renewal-freq" | "timeout" | "retries" => {
                info(format!("the times of the profile {profile} take its place: see below"))
            }
            "weights" => self.of_weights(&entry.value),
            "acquire-after" if self.stops.contains_key(&ticket.name) => {
                info("not needed: the CIB says how long the stops take, see `--cib`")
            }
            "acquire-after" => self.of_stopping(ticket),
            "attr-prereq" => self.of_prerequisite(entry, ticket),
            _ => info(
                "a [[ticket.gate]], with booth's environment; asked every 10 s and given 5 s to \
                 answer, unless its `interval` and `timeout` say otherwise",
            ),
        }
    }

    fn of_weights(&self, value: &str) -> Said {
        let weights = weights(value).unwrap_or_default();
        let weight = |n: usize| weights.get(n).copied().unwrap_or(0);
        let mut sites: Vec<usize> =
            (0..self.members.len()).filter(|n| self.members[*n].entry.key == "site").collect();
        sites.sort_by_key(|n| std::cmp::Reverse(weight(*n)));
        let names: Vec<&str> = sites.iter().map(|n| self.members[*n].name.as_str()).collect();
        info(format!(
            "not carried over: booth never used them; what they were meant for is prefer = \
             {names:?}"
        ))
    }

    fn of_stopping(&self, ticket: &Ticket) -> Said {
        let (time, most) = (self.time_to_stop(ticket), self.timing.stop_budget);
        if let Some(budget) = self.budget(ticket) {
            return info(format!(
                "stop-budget = \"{}\": what depends on it is stopped by then",
                Span(budget)
            ));
        }
        if time <= most {
            return info(format!("the profile {} gives {} to stop", self.profile, show(most)));
        }
        warning(format!(
            "not carried over: {} is more than the profile {} gives to stop, {}; what takes \
             longer is ended by force; {}",
            show(time),
            self.profile,
            show(most),
            enough(time)
        ))
    }

    fn of_prerequisite(&self, entry: &Entry, ticket: &Ticket) -> Said {
        let Ok(p) = Prerequisite::read(&entry.value) else { return info("") };
        let n = self.file.tickets.iter().position(|t| t.name == ticket.name).unwrap_or_default();
        let same = self.required(n).get(p.name).is_none_or(|value| *value == p.value);
        let gate = "a [[ticket.gate]] with a program can ask for it";
        if !p.equal {
            return warning(format!(
                "not carried over: `require` knows no \"not\", so a site where {} is {} may get \
                 the ticket; {gate}",
                p.name, p.value
            ));
        }
        if !same || p.name.parse::<AttributeName>().is_err() {
            return warning(format!(
                "not carried over: `require` cannot say it, or says another value; {gate}"
            ));
        }
        let when = if p.by_hand { "takeovers" } else { "grants by people" };
        info(format!(
            "require, for {when}, too; set it at each site: {}",
            Tierce::SitesSetAttribute(&"SITE", &p.name, &p.value, &ticket.name)
        ))
    }

    /// What follows from keys that are not there, and from our own options.
    pub(super) fn unsaid(&self) -> Vec<ImportNote> {
        let mut found = Vec::new();
        let mut say =
            |key: &str, (level, what): Said| found.push(ImportNote::new(None, key, level, what));
        if self.is_pair() {
            let cut = if self.file.tickets.iter().all(|t| self.freezes(t)) {
                "the holder keeps running through a cut"
            } else {
                "each cut stops the tickets without loss-policy freeze: make all tickets manual, \
                 or run an arbitrator at a third place"
            };
            let what = format!(
                "there is none, so nothing fails over by itself; {cut}; when a site is lost: {} \
                 (docs/two-sites.md)",
                Tierce::TicketsGrantForce(&"TICKET", &"SITE")
            );
            say("arbitrator", warning(what));
        } else if self.members.len() == 2 {
            let what = "the only site stops its services whenever the arbitrator is away; add a \
                        second site, or leave the arbitrator out";
            say("arbitrator", warning(what));
        }
        if self.file.one("authfile").is_none() {
            let what = format!(
                "booth took orders from anybody; here each member has a certificate: {}",
                self.certificates()
            );
            say("authfile", info(what));
        }
        if self.file.one("name").is_none() {
            let tenant = super::tenant(self.file, &self.args.file);
            say(
                "name",
                info(format!("tenant = {tenant:?}, from the file's name, as booth takes it")),
            );
        }
        match self.args.manager {
            Manager::Pacemaker => say(
                "--manager",
                warning(
                    "pacemaker: when it starts, the agent takes tickets away that it has not \
                     granted itself; revoke them with booth and end booth first; to look on \
                     beside booth: --manager none. Every other node needs this file, too, with \
                     follows = true under [cluster]. A stop that hangs until the lease ends \
                     resets its node (last-resort)",
                ),
            ),
            Manager::Tierce => {
                say(
                    "--manager",
                    info("tierce: each node has an agent with this file, and tierce-site-node"),
                );
            }
            Manager::None => {
                say(
                    "--manager",
                    info(
                        "none: the tickets are decided, and nothing is started or stopped by them \
                         until the file has [cluster] with manager = \"pacemaker\"",
                    ),
                );
            }
        }
        for ticket in self.file.tickets.iter().filter(|t| self.stops.contains_key(&t.name)) {
            let (level, what) = self.of_stopping(ticket);
            say("--cib", (level, format!("{}: {what}", ticket.name)));
        }
        if self.args.cib.is_none() {
            let what = "not given: the time to stop is a guess out of acquire-after; cibadmin \
                        --query > cib.xml, then --cib cib.xml";
            say("--cib", info(what));
        }
        let sudden = |t: &Ticket| {
            let left = time_to_stop(t, self.file.ours);
            let needed = self.stops.get(&t.name);
            !t.manual && (left.is_zero() || needed.is_some_and(|needed| left < *needed))
        };
        if self.file.tickets.iter().any(sudden) {
            let most = show(self.timing.stop_budget);
            let what = format!(
                "too short with booth, so another site could start before this one had stopped; \
                 here it gets {most}"
            );
            say("acquire-after", info(what));
        }
        found
    }
}

fn of_defaults(entry: &Entry) -> Said {
    match entry.key {
        "ticket" => info("for all tickets below it that do not say otherwise"),
        "weights" => info("not carried over: booth never used them; `prefer` does it"),
        key if HANDED_ON.contains(&key) => info("it counts for the tickets below, as with booth"),
        _ => warning(
            "booth ignores it in __defaults__, and so it is here: write it below each ticket that \
             it is for",
        ),
    }
}
