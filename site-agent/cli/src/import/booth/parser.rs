//! Parses booth.conf with booth's own keys, defaults and quirks.
//!
//! - An unquoted value extends to the end of the line, including any `#`.
//! - A ticket key belongs to the ticket above it. `ticket = "__defaults__"` starts a section from
//!   which later tickets inherit only some keys.
//! - Times are in seconds, unless `ms` directly follows the number.
//! - Text after the digits of a port is ignored.
//!
//! Input that booth rejects is rejected with its line number. So are invisible characters, which
//! booth would include in names and paths. `site-agent/cli/tests/cli/booth_migration.rs` compares
//! this parser with the real booth.

use std::time::Duration;

use tierce_config::closest_match;
use tierce_ticket::timing::format_exact_duration;

use super::values::{
    AttributePrerequisite, LineError, MAX_BOOTH_MEMBERS, line_error, parse_c_integer,
    parse_duration, parse_port, parse_weights, reject_confusable_chars, split_key_value_comment,
    split_words,
};
use crate::import::export::EXPORT_HEADER;
use crate::import::is_blank_or_comment;

const GLOBAL_KEYS: [&str; 14] = [
    "transport",
    "port",
    "name",
    "authfile",
    // Only Red Hat's booth accepts this key, and pcs writes it.
    "enable-authfile",
    "maxtimeskew",
    "site",
    "arbitrator",
    "site-user",
    "site-group",
    "arbitrator-user",
    "arbitrator-group",
    "debug",
    "ticket",
];
const TICKET_KEYS: [&str; 9] = [
    "expire",
    "timeout",
    "retries",
    "renewal-freq",
    "acquire-after",
    "before-acquire-handler",
    "attr-prereq",
    "mode",
    "weights",
];
/// Repeating one of these keys adds an entry instead of overriding the earlier one.
const REPEATABLE_KEYS: [&str; 4] = ["site", "arbitrator", "ticket", "attr-prereq"];
/// booth copies only these keys from `__defaults__` to later tickets.
pub(in crate::import) const KEYS_INHERITED_FROM_DEFAULTS: [&str; 5] =
    ["expire", "timeout", "retries", "weights", "mode"];
/// This limit and `MAX_VALUE_BYTES` come from booth's fixed buffers.
const MAX_LINE_BYTES: usize = 1_022;
const MAX_VALUE_BYTES: usize = 64;
const MAX_HANDLER_ARGS: usize = 15;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::import) enum Section {
    Global,
    /// Started by `ticket = "__defaults__"`.
    Defaults,
    /// Index into `BoothConf::tickets`.
    Ticket(usize),
}

#[derive(Clone, Debug)]
pub(in crate::import) struct KeyValueEntry {
    pub(in crate::import) line: usize,
    pub(in crate::import) section: Section,
    pub(in crate::import) key: &'static str,
    pub(in crate::import) value: String,
    /// Includes the `#`. Only a quoted value can be followed by a comment.
    pub(in crate::import) trailing_comment: Option<String>,
    /// The next line that sets the same key in the same section.
    pub(in crate::import) overridden_by_line: Option<usize>,
}

/// A ticket's effective settings, with defaults applied.
#[derive(Clone, Debug)]
pub(in crate::import) struct BoothTicket {
    pub(in crate::import) name: String,
    pub(in crate::import) expire: Duration,
    pub(in crate::import) renewal_freq: Option<Duration>,
    pub(in crate::import) timeout: Duration,
    pub(in crate::import) retries: u32,
    pub(in crate::import) acquire_after: Duration,
    pub(in crate::import) is_manual: bool,
}

impl BoothTicket {
    fn with_booth_defaults() -> Self {
        Self {
            name: String::new(),
            expire: Duration::from_mins(10),
            renewal_freq: None,
            timeout: Duration::from_secs(5),
            retries: 10,
            acquire_after: Duration::ZERO,
            is_manual: false,
        }
    }

    /// Without `renewal-freq`, booth renews a ticket after half of `expire`.
    pub(in crate::import) fn renewal_interval(&self) -> Duration {
        self.renewal_freq.unwrap_or(Duration::from_millis(self.expire.as_millis() as u64 / 2))
    }

    /// Measured from the last renewal of a lost holder to the grant elsewhere.
    pub(in crate::import) fn worst_takeover_time(&self) -> Duration {
        let election = self.timeout.min(Duration::from_secs(1)) + self.timeout;
        self.expire + self.acquire_after + election
    }

    /// Returns the longest partition that the holder is sure to survive. In the worst case, the
    /// partition starts when a renewal is due, and the first retry after its end must still come
    /// before the lease expires.
    pub(in crate::import) fn longest_tolerated_partition(&self) -> Duration {
        self.expire.saturating_sub(self.renewal_interval()).saturating_sub(self.timeout)
    }
}

#[derive(Clone, Debug)]
pub(in crate::import) struct BoothConf {
    pub(in crate::import) entries: Vec<KeyValueEntry>,
    pub(in crate::import) tickets: Vec<BoothTicket>,
    /// True if `tierce config export booth` wrote the file.
    pub(in crate::import) is_tierce_export: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::import) struct BoothParseError {
    pub(in crate::import) line: usize,
    pub(in crate::import) message: String,
    pub(in crate::import) hint: String,
}

impl BoothConf {
    pub(in crate::import) fn parse(text: &str) -> Result<Self, BoothParseError> {
        let mut parser = Parser {
            entries: Vec::new(),
            tickets: Vec::new(),
            defaults: BoothTicket::with_booth_defaults(),
            section: Section::Global,
            section_start_line: 0,
            current_line: 0,
        };
        let mut lines = (1..).zip(text.lines());
        let result = lines.try_for_each(|(line, text)| parser.parse_line(line, text));
        if let Err(LineError { message, hint }) =
            result.and_then(|()| parser.validate_section_timing())
        {
            return Err(BoothParseError { line: parser.current_line, message, hint });
        }
        let Parser { mut entries, tickets, .. } = parser;
        for n in 0..entries.len() {
            let (before, after) = entries.split_at_mut(n + 1);
            let entry = &mut before[n];
            let same = |e: &&KeyValueEntry| e.section == entry.section && e.key == entry.key;
            if !REPEATABLE_KEYS.contains(&entry.key) && entry.section != Section::Defaults {
                entry.overridden_by_line = after.iter().find(same).map(|e| e.line);
            }
        }
        Ok(Self {
            is_tierce_export: text.lines().any(|line| line.trim() == EXPORT_HEADER),
            entries,
            tickets,
        })
    }

    /// Skips entries that a later line overrides.
    pub(in crate::import) fn effective_entries<'a>(
        &'a self,
        section: Section,
        key: &'a str,
    ) -> impl Iterator<Item = &'a KeyValueEntry> {
        let is_effective = move |e: &&KeyValueEntry| {
            e.section == section && e.key == key && e.overridden_by_line.is_none()
        };
        self.entries.iter().filter(is_effective)
    }

    /// The last occurrence of the key wins.
    pub(in crate::import) fn global_value(&self, key: &str) -> Option<&str> {
        let found = self.entries.iter().rfind(|e| e.section == Section::Global && e.key == key);
        found.map(|e| e.value.as_str())
    }
}

struct Parser {
    entries: Vec<KeyValueEntry>,
    tickets: Vec<BoothTicket>,
    defaults: BoothTicket,
    section: Section,
    section_start_line: usize,
    current_line: usize,
}

impl Parser {
    fn parse_line(&mut self, line: usize, text: &str) -> Result<(), LineError> {
        self.current_line = line;
        if text.len() > MAX_LINE_BYTES {
            return line_error(
                format!("the line has {} bytes, and booth reads {MAX_LINE_BYTES}", text.len()),
                "shorten it",
            );
        }
        if is_blank_or_comment(text) {
            return Ok(());
        }
        let text = text.trim_ascii();
        reject_confusable_chars(text)?;
        let (key, value, comment) = split_key_value_comment(text)?;
        if key.len() > MAX_VALUE_BYTES || value.len() > MAX_VALUE_BYTES {
            return line_error(
                format!("booth limits keys and values to {MAX_VALUE_BYTES} bytes"),
                "shorten it",
            );
        }
        let key = self.look_up_known_key(key)?;
        let is_ticket_key = TICKET_KEYS.contains(&key);
        let mut entry = KeyValueEntry {
            line,
            section: if is_ticket_key { self.section } else { Section::Global },
            key,
            value: value.to_owned(),
            trailing_comment: comment.map(str::to_owned),
            overridden_by_line: None,
        };
        if key == "ticket" {
            self.start_ticket_section(value)?;
            entry.section = self.section;
        } else if is_ticket_key {
            let ticket = match self.section {
                Section::Ticket(n) => &mut self.tickets[n],
                _ => &mut self.defaults,
            };
            parse_ticket_setting(ticket, key, value)?;
        } else {
            self.validate_global_value(key, value)?;
        }
        self.entries.push(entry);
        Ok(())
    }

    fn look_up_known_key(&self, key: &str) -> Result<&'static str, LineError> {
        let known = |keys: &[&'static str]| keys.iter().copied().find(|k| *k == key);
        if let Some(key) = known(&GLOBAL_KEYS) {
            return Ok(key);
        }
        match known(&TICKET_KEYS) {
            Some(_) if self.section == Section::Global => line_error(
                format!("`{key}` appears before the first ticket"),
                "put it below a ticket",
            ),
            Some(key) => Ok(key),
            None => {
                let all: Vec<&str> = GLOBAL_KEYS.into_iter().chain(TICKET_KEYS).collect();
                let hint = match closest_match(key, &all) {
                    Some(suggestion) => format!("did you mean `{suggestion}`?"),
                    None => format!("booth knows {}", all.join(", ")),
                };
                line_error(format!("unknown key `{key}`, which booth refuses, too"), hint)
            }
        }
    }

    fn start_ticket_section(&mut self, name: &str) -> Result<(), LineError> {
        let line = self.current_line;
        self.validate_section_timing()?;
        self.section_start_line = line;
        if name == "__defaults__" {
            self.section = Section::Defaults;
            return Ok(());
        }
        if let Some((name, expire)) = name.split_once(';') {
            let hint = format!("write ticket = \"{name}\", and expire = {expire} below it");
            return line_error("`NAME;EXPIRE` is obsolete booth syntax", hint);
        }
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '/');
        if name.is_empty() || name.len() >= MAX_VALUE_BYTES || !name.chars().all(is_allowed) {
            let hint = "use 1 to 63 of A-Z, a-z, 0-9 and - /";
            return line_error(format!("{name:?} is not a valid booth ticket name"), hint);
        }
        if self.tickets.iter().any(|t| t.name == name) {
            return line_error(format!("the ticket `{name}` appears twice"), "remove one of them");
        }
        let from = &self.defaults;
        self.section = Section::Ticket(self.tickets.len());
        self.tickets.push(BoothTicket {
            name: name.to_owned(),
            renewal_freq: None,
            acquire_after: Duration::ZERO,
            ..from.clone()
        });
        Ok(())
    }

    /// booth requires all retries to fit within one renewal interval.
    fn validate_section_timing(&mut self) -> Result<(), LineError> {
        let ticket = match self.section {
            Section::Global => return Ok(()),
            Section::Defaults => &self.defaults,
            Section::Ticket(n) => &self.tickets[n],
        };
        let retry_time = ticket.timeout * (ticket.retries + 1);
        if retry_time < ticket.renewal_interval() {
            return Ok(());
        }
        self.current_line = self.section_start_line;
        let name = if ticket.name.is_empty() { "__defaults__" } else { &ticket.name };
        let message = format!(
            "{name}: timeout * (retries + 1) = {} is not below renewal-freq = {}",
            format_exact_duration(retry_time),
            format_exact_duration(ticket.renewal_interval())
        );
        let raise = match ticket.renewal_freq {
            Some(_) => format!("raise renewal-freq above {}", retry_time.as_secs()),
            None => format!("raise expire above {}", retry_time.as_secs() * 2),
        };
        line_error(
            message,
            format!("booth does not start with it, either: {raise}, or lower timeout"),
        )
    }

    fn validate_global_value(&self, key: &str, value: &str) -> Result<(), LineError> {
        let members = || self.entries.iter().filter(|e| matches!(e.key, "site" | "arbitrator"));
        match key {
            "site" | "arbitrator" if !is_plausible_host(value) => line_error(
                format!("{value:?} is not a valid address"),
                "a comment needs quotes before it",
            ),
            "site" | "arbitrator" if members().any(|e| e.value == value) => line_error(
                format!("the address {value} appears twice"),
                "give each member its own address",
            ),
            "site" | "arbitrator" if members().count() >= MAX_BOOTH_MEMBERS => line_error(
                "too many members",
                format!("booth supports at most {MAX_BOOTH_MEMBERS}"),
            ),
            "transport" if self.entries.iter().any(|e| e.key == key) => {
                line_error("`transport` appears twice", "remove one of them")
            }
            "transport" if !["udp", "sctp"].contains(&value.to_ascii_lowercase().as_str()) => {
                line_error(format!("{value:?} is not a valid transport"), "write UDP")
            }
            "port" if parse_port(value).is_none() => line_error(
                format!("{value:?} is not a valid port"),
                "write a number from 1 to 65535",
            ),
            _ => Ok(()),
        }
    }
}

fn is_plausible_host(value: &str) -> bool {
    let is_forbidden = |c: char| c.is_whitespace() || c.is_control() || "[]\"'".contains(c);
    !value.is_empty() && !value.contains(is_forbidden)
}

fn parse_ticket_setting(ticket: &mut BoothTicket, key: &str, value: &str) -> Result<(), LineError> {
    match key {
        "expire" => ticket.expire = parse_duration(key, value, 1)?,
        "timeout" => ticket.timeout = parse_duration(key, value, 1)?,
        "renewal-freq" => ticket.renewal_freq = Some(parse_duration(key, value, 1)?),
        "acquire-after" => ticket.acquire_after = parse_duration(key, value, 0)?,
        "retries" => match parse_c_integer(value) {
            Some(n @ 3..=100) => ticket.retries = n,
            _ => {
                return line_error(format!("retries is {value:?}"), "write a number from 3 to 100");
            }
        },
        // booth treats every other value as `auto`.
        "mode" => ticket.is_manual = value.eq_ignore_ascii_case("manual"),
        "weights" => {
            parse_weights(value)?;
        }
        "attr-prereq" => {
            AttributePrerequisite::parse(value)?;
        }
        _ => match split_words(value).count() {
            0 => return line_error("the handler is empty", "name a program"),
            n if n > MAX_HANDLER_ARGS => {
                return line_error("the handler has too many arguments", "write a script");
            }
            _ => {}
        },
    }
    Ok(())
}
