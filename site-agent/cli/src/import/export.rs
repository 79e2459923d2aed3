//! Converts agent.toml to a booth.conf, to go back to booth.
//!
//! The exported times err on the safe side:
//!
//! - `expire` is at least as long as Tierce's promise.
//! - `acquire-after` is one renewal interval plus the stop budget. Other booth members hear of
//!   renewals late, so they may consider a lease over one interval before its holder does, and the
//!   holder then still has to stop.
//! - Either `expire` or `timeout` is not a whole number of seconds, because booth would otherwise
//!   round the remaining time of a lease down to seconds.

use std::path::Path;
use std::time::Duration;

use tierce_config::DiagnosticLevel::{Info, Warning};
use tierce_config::{Config, DiagnosticLevel, Manager, MemberConfig, TicketConfig, TimingConfig};
use tierce_remedy::{Tierce, remedy};
use tierce_ticket::entry::{FailoverMode, LossPolicy, RegrantCondition};
use tierce_ticket::timing::{Timing, format_exact_duration};

use super::booth::parser::BoothConf;
use super::config_writer::ConfigWriter;
use super::{Conversion, ConversionNote, FailoverTimes, FailoverTimesComparison};
use crate::CliContext;
use crate::codes::{self, Exit};
use crate::failure::Failure;

/// The first line of an exported file. If the importer finds it, it subtracts the renewal interval
/// that the export added to `acquire-after`.
pub(super) const EXPORT_HEADER: &str =
    "# Made by `tierce config export booth`: acquire-after is one renewal and the time to stop.";
/// The exported value of `retries`, which is the lowest that booth accepts.
const BOOTH_RETRIES: u32 = 3;
/// booth rejects longer values.
const MAX_VALUE_BYTES: usize = 64;

/// Prints the booth.conf, or writes it to the new file `to`.
pub(crate) fn run(ctx: &CliContext, config: &Config, to: Option<&Path>) -> Result<Exit, Failure> {
    convert_to_booth_conf(config)?.write_output(ctx, to)
}

struct BoothTimes {
    expire_ms: u64,
    timeout_ms: u64,
}

impl BoothTimes {
    fn from_timing(timing: &Timing) -> Self {
        let expire = timing.promise.as_micros().div_ceil(1_000) as u64;
        // booth requires all retries to finish before the next renewal is due.
        let timeout = (expire / 2 / u64::from(BOOTH_RETRIES + 2)).max(1);
        let is_whole_seconds = expire.is_multiple_of(1_000) && timeout.is_multiple_of(1_000);
        Self { expire_ms: expire, timeout_ms: timeout - if is_whole_seconds { 100 } else { 0 } }
    }

    fn acquire_after_ms(&self, stop_budget: Duration) -> u64 {
        self.expire_ms / 2 + stop_budget.as_micros().div_ceil(1_000) as u64
    }
}

/// booth reads a bare number as seconds.
fn format_booth_time(ms: u64) -> String {
    if ms.is_multiple_of(1_000) { (ms / 1_000).to_string() } else { format!("{ms}ms") }
}

fn convert_to_booth_conf(config: &Config) -> Result<Conversion, Failure> {
    let timing = config.timing();
    let mut export =
        BoothExport { config, timing, times: BoothTimes::from_timing(&timing), notes: Vec::new() };
    let text = export.render_booth_conf()?;
    // Parse the output, to catch anything that booth would reject.
    let file = BoothConf::parse(&text)
        .map_err(|w| unexportable_error(&format!("line {}: {}", w.line, w.message)))?;
    let compare = |ticket: &super::booth::parser::BoothTicket| {
        let budget = config.ticket(&ticket.name).and_then(|t| t.stop_budget);
        let budget = budget.map_or(timing.stop_budget, Duration::from);
        FailoverTimesComparison {
            ticket_name: ticket.name.clone(),
            before: FailoverTimes::for_tierce(&timing, budget, ticket.is_manual),
            after: FailoverTimes::for_booth(ticket),
        }
    };
    let tickets = file.tickets.iter().map(compare).collect();
    Ok(Conversion {
        generated_text: text,
        notes: export.notes,
        failover_comparisons: tickets,
        ..Conversion::default()
    })
}

fn unexportable_error(message: &str) -> Failure {
    Failure::new(
        codes::INVALID_FILE,
        format!("booth would reject the exported file: {message}"),
        "nothing was written",
        Tierce::ConfigShow,
        remedy!("change it in the site's file, or leave the ticket out there"),
    )
}

struct BoothExport<'a> {
    config: &'a Config,
    timing: Timing,
    times: BoothTimes,
    notes: Vec<ConversionNote>,
}

impl BoothExport<'_> {
    fn add_note(&mut self, key: &str, level: DiagnosticLevel, message: impl Into<String>) {
        self.notes.push(ConversionNote::new(None, key, level, message.into()));
    }

    fn render_booth_conf(&mut self) -> Result<String, Failure> {
        let (config, mut output) = (self.config, ConfigWriter::default());
        output.push_line(EXPORT_HEADER);
        output.push_blank_line();
        output.push_line(&format!("name=\"{}\"", config.tenant));
        let port =
            config.listen_address().port().checked_sub(1).filter(|port| *port > 0).unwrap_or(9929);
        output.push_line(&format!("port=\"{port}\""));
        self.add_note("port", Info, format!("{port}: both can run side by side"));
        self.add_note(
            "authfile",
            Warning,
            "booth does not use certificates, and without a shared key it accepts commands from \
             anybody: run booth-keygen, copy the key to all members, and add \
             authfile=\"/etc/booth/authkey\"",
        );
        for member in &config.members {
            output.push_line(&self.format_member(member)?);
        }
        output.push_blank_line();
        output.push_line("ticket=\"__defaults__\"");
        output.push_line(&format!("  expire={}", format_booth_time(self.times.expire_ms)));
        output.push_line(&format!("  timeout={}", format_booth_time(self.times.timeout_ms)));
        output.push_line(&format!("  retries={BOOTH_RETRIES}"));
        let expire_note = format!(
            "T = {}; renewed at half that interval",
            format_exact_duration(self.timing.promise)
        );
        self.add_note("expire", Info, expire_note);
        if config.timing != TimingConfig::default() {
            let message = "booth cannot express all of it: an import of this file takes a \
                        profile's times, so keep the old agent.toml";
            self.add_note("timing", Warning, message);
        }
        if config.cluster.as_ref().is_some_and(|c| c.manager == Manager::Pacemaker) {
            let message = "these are the nodes' own addresses: if booth's address moved among a \
                        site's nodes, write that one, as the old booth.conf had it";
            self.add_note("site", Warning, message);
        }
        for ticket in &config.tickets {
            self.write_ticket(&mut output, ticket);
        }
        Ok(output.into_string())
    }

    fn format_member(&mut self, member: &MemberConfig) -> Result<String, Failure> {
        let MemberConfig { name, role, addresses, .. } = member;
        let host = addresses.first().and_then(|address| address.rsplit_once(':'));
        let Some((host, _)) = host else {
            return Err(unexportable_error(&format!("the member {name} has no address")));
        };
        if addresses.len() > 1 {
            let dropped = addresses[1..].join(", ");
            self.add_note(
                role.word(),
                Warning,
                format!("{name}: booth takes one address, so the export drops {dropped}"),
            );
        }
        Ok(format!("{role}=\"{}\" # {name}", host.trim_matches(['[', ']'])))
    }

    fn write_ticket(&mut self, output: &mut ConfigWriter, ticket: &TicketConfig) {
        let name = ticket.name.as_str();
        if name.contains(['_', '.']) {
            let message =
                format!("{name} is left out: booth's names have A-Z, a-z, 0-9 and - / only");
            return self.add_note("ticket", Warning, message);
        }
        output.push_blank_line();
        output.push_line(&format!("ticket=\"{name}\""));
        let is_auto = ticket.mode == FailoverMode::Auto;
        output.push_line(if is_auto { "  mode=auto" } else { "  mode=manual" });
        let budget = ticket.stop_budget.map_or(self.timing.stop_budget, Duration::from);
        output.push_line(&format!(
            "  acquire-after={}",
            format_booth_time(self.times.acquire_after_ms(budget))
        ));
        for (attribute, value) in &ticket.require {
            for grant in ["auto", "manual"] {
                self.write_quoted_word_list_key(
                    output,
                    name,
                    "attr-prereq",
                    &[grant, attribute, "eq", value],
                );
            }
        }
        if let Some(gate) = ticket.gates.first() {
            let words: Vec<&str> = gate.handler.iter().map(String::as_str).collect();
            self.write_quoted_word_list_key(output, name, "before-acquire-handler", &words);
        }
        if !is_auto {
            let message = "manual: such a ticket never expires with booth; before a grant -F \
                        elsewhere, make sure that the old site is down";
            self.add_note("mode", Warning, message);
        }
        for (key, message) in unsupported_settings(ticket) {
            self.add_note(key, Warning, format!("{name}: {message}"));
        }
    }

    /// Warns and omits the key if booth could not parse the value back into the same words.
    fn write_quoted_word_list_key(
        &mut self,
        output: &mut ConfigWriter,
        ticket: &str,
        key: &str,
        words: &[&str],
    ) {
        let value = words.join(" ");
        let quote = ['"', '\''].into_iter().find(|quote| !value.contains(*quote));
        let is_splittable =
            words.iter().all(|word| !word.is_empty() && !word.contains(char::is_whitespace));
        match quote.filter(|_| is_splittable && value.len() <= MAX_VALUE_BYTES) {
            Some(quote) => output.push_line(&format!("  {key}={quote}{value}{quote}")),
            None => self.add_note(
                key,
                Warning,
                format!(
                    "{ticket}: {value:?} is left out: booth takes words without blanks, \
                    {MAX_VALUE_BYTES} bytes in all"
                ),
            ),
        }
    }
}

/// Returns (key, advice) for each setting of the ticket that booth cannot express.
fn unsupported_settings(t: &TicketConfig) -> Vec<(&'static str, &'static str)> {
    let is_auto = t.mode == FailoverMode::Auto;
    let is_rate_limited = is_auto && t.move_cooldown.is_none_or(|span| !span.0.is_zero());
    let needs_proof = t.regrant != RegrantCondition::Lapse;
    let has_loss_policy = t.loss_policy != LossPolicy::Stop;
    let has_endpoint = t.has_endpoint();
    let all = [
        (!t.prefer.is_empty(), "prefer", "booth cannot prefer or exclude sites"),
        (is_rate_limited, "one-move-per", "booth moves it as often as it is lost"),
        (
            needs_proof,
            "regrant",
            "booth waits for no proof that the old site is down, only for its times",
        ),
        (has_loss_policy, "loss-policy", "write it into the rsc_ticket constraint"),
        (t.root == Some(true), "root", "booth does not run before root is mounted"),
        (
            t.data.is_some(),
            "data",
            "booth does not track replication: use a promotable clone in Pacemaker",
        ),
        (t.lend.is_some(), "lend", "booth lends no ticket: run the program under Pacemaker"),
        (
            t.gates.len() > 1,
            "gate",
            "booth runs one handler: put all into one folder and name that",
        ),
        (
            !t.resources.is_empty(),
            "resource",
            "booth runs nothing: put them into Pacemaker, with an rsc_ticket constraint",
        ),
        (
            has_endpoint,
            "address",
            "address, names and routes are for resources in Pacemaker: docs/how-to/switchover.md",
        ),
    ];
    all.into_iter()
        .filter(|(applies, ..)| *applies)
        .map(|(_, key, message)| (key, message))
        .collect()
}

/// For round-trip tests. Returns the booth.conf, and whether anything was left out of it.
#[cfg(test)]
pub(super) fn export_agent_toml_text(text: &str) -> Result<(String, bool), Failure> {
    let conversion = convert_to_booth_conf(&super::validate_generated_config(text)?)?;
    let left_out = conversion.notes.iter().any(|f| f.message.contains("left out"));
    Ok((conversion.generated_text, left_out))
}
