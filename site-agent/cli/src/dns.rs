//! `tierce dns`: shows which site a name points to, and tests whether a failover could update it.
//!
//! The command queries the name servers directly, with the settings from agent.toml or from the
//! command line. It needs no daemon. `test` does every step of a failover, including an update,
//! but changes only the fence record's nonce. If the agent runs, the command also reports the
//! holder's failed updates, and `test` compares the fence record with the ledger.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::time::Duration;

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use tierce_api::control::{StatusView, TicketState};
use tierce_api::finding::{Cause, Finding};
use tierce_config::{Config, DnsConfig};
use tierce_dns::{
    CheckResult, DnsEndpoint, DnsError, DnsTerm, LaggingSecondary, Primary, ServedRecords,
    Settings, Severity, StorageTestOutcome, ZONE_TRANSFER_TIMEOUT, find_lagging_secondary,
    format_client_delay, preflight_with_term_check, query_primary, query_served_records,
    test_storage,
};
use tierce_remedy::{Diagnose, Diagnosis, Tierce, remedy};
use tierce_ticket::ids::Term;
use tokio::time::{Instant, timeout_at};

use crate::CliContext;
use crate::client::ProgressLine;
use crate::codes::{self, Exit};
use crate::config::load_config;
use crate::failure::Failure;
use crate::format::escape_controls;
use crate::limits::DEFAULT_DNS_TIMEOUT;
use crate::local::{daemon_client, default_config_path};
use crate::table::{Cell, Table, Tone};

/// Without a command, `tierce dns` shows all names.
#[derive(Clone, Debug, Args)]
pub(crate) struct DnsArgs {
    #[command(subcommand)]
    command: Option<DnsCommand>,
}

#[derive(Clone, Debug, Subcommand)]
enum DnsCommand {
    /// Shows which site each DNS name points to. This is the default.
    Show(DnsNameSelection),
    /// Tests the access that a failover needs to the name servers, including an update. Changes
    /// no address.
    Test(DnsNameSelection),
}

/// The names to query: those in agent.toml, or one that the options describe.
#[derive(Clone, Debug, Default, Args)]
struct DnsNameSelection {
    /// The ticket [default: all tickets with a DNS name].
    #[arg(conflicts_with = "server")]
    ticket: Option<String>,
    /// The configuration file [default: /etc/tierce/agent.toml].
    #[arg(long, value_name = "PATH", conflicts_with = "server")]
    config: Option<PathBuf>,
    /// Query this primary name server, and do not read agent.toml.
    #[arg(long, value_name = "ADDRESS:PORT", requires_all = ["zone", "name"])]
    server: Option<SocketAddr>,
    /// The zone on that server.
    #[arg(long, requires = "server")]
    zone: Option<String>,
    /// The DNS name of the service in that zone.
    #[arg(long, requires = "server")]
    name: Option<String>,
    /// The file with the TSIG key, in BIND's format.
    #[arg(long, value_name = "PATH", requires = "server")]
    key_file: Option<PathBuf>,
    /// Another authoritative name server to check. May be repeated.
    #[arg(long, value_name = "ADDRESS:PORT", requires = "server")]
    verify: Vec<SocketAddr>,
}

/// The DNS settings of one ticket. For a name given with `--name`, `ticket` holds that name.
pub(crate) struct TicketDnsName {
    pub(crate) ticket: String,
    /// The settings for the first primary.
    pub(crate) settings: Settings,
    other_primaries: Vec<Settings>,
}

pub(crate) fn run(ctx: &CliContext, args: DnsArgs) -> Result<Exit, Failure> {
    let command = args.command.unwrap_or_else(|| DnsCommand::Show(DnsNameSelection::default()));
    let (DnsCommand::Show(selection) | DnsCommand::Test(selection)) = &command;
    let (names, config) = selection.load_names()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|e| {
        let message = format!("cannot start the async runtime: {e}");
        Failure::new(
            codes::ERROR,
            message,
            "no name server was queried",
            remedy!("ulimit -n"),
            remedy!("free some file descriptors and try again"),
        )
    })?;
    let timeout = ctx.globals.timeout.unwrap_or(DEFAULT_DNS_TIMEOUT);
    let status = config.and_then(|config| query_quorate_status(ctx, &config));
    let findings = status.iter().flat_map(|status| &status.findings);
    let failed_updates: Vec<&Finding> = findings
        .filter(|finding| finding.cause == Cause::NameNotWritten)
        .filter(|finding| names.iter().any(|name| finding.ticket.as_ref() == Some(&name.ticket)))
        .collect();
    if matches!(command, DnsCommand::Test(_)) {
        let names: Vec<_> = names.into_iter().flat_map(TicketDnsName::split_by_primary).collect();
        let applied = status.as_ref().map(|status| status.applied_index);
        let is_foreign = |term: DnsTerm| applied.is_some_and(|at| Term(term.0).index().0 > at);
        let mut lagging_by_zone = BTreeMap::new();
        return run_preflight_checks(ctx, &names, |name| {
            let deadline = Instant::now() + timeout;
            let mut results =
                runtime.block_on(preflight_with_term_check(&name.settings, &is_foreign, deadline));
            if let Some(status) = &status
                && let Some(owner) = results.iter_mut().find(|r| r.check_name == "owner")
                && owner.severity == Severity::Ok
                && let Some(failure) = runtime.block_on(find_blocking_fence(name, status, timeout))
            {
                *owner = failure;
            }
            if results.iter().all(|result| result.severity != Severity::Error) {
                let test = test_storage(&name.settings, Instant::now() + timeout);
                let failed_update =
                    failed_updates.iter().find(|f| f.ticket.as_ref() == Some(&name.ticket));
                let outcome = runtime.block_on(test);
                let is_stored = outcome == Ok(StorageTestOutcome::Stored);
                results.push(judge_storage_test(outcome, failed_update.copied()));
                let Settings { primary, zone, verify_servers, .. } = &name.settings;
                if is_stored && matches!(primary, Primary::Server(_)) && !verify_servers.is_empty()
                {
                    // Each further name of a zone would wait for the primary's next notification.
                    let lagging = lagging_by_zone
                        .entry((zone.clone(), verify_servers.clone()))
                        .or_insert_with(|| runtime.block_on(check_zone_transfer(&name.settings)));
                    results
                        .extend(lagging.map(|server| failed_check("transfer", server.diagnose())));
                }
            }
            results
        });
    }
    let responses = names.iter().map(|n| runtime.block_on(query_authoritative_servers(n, timeout)));
    print_records(ctx, &names, &responses.collect::<Vec<_>>(), &failed_updates)
}

/// `failed_update` comes from status. It counts only if there was no fence record to test with.
fn judge_storage_test(
    outcome: Result<StorageTestOutcome, DnsError>,
    failed_update: Option<&Finding>,
) -> CheckResult {
    let result = |severity, message: &str, remedy: String| CheckResult {
        check_name: "store",
        severity,
        message: message.to_owned(),
        effect: String::new(),
        remedy,
    };
    match (outcome, failed_update) {
        (Ok(StorageTestOutcome::Stored), _) => {
            result(Severity::Ok, "a new nonce was stored in the fence record", String::new())
        }
        (Ok(StorageTestOutcome::NoFence), None) => {
            result(Severity::Info, "not tested before the name's first update", String::new())
        }
        (Ok(StorageTestOutcome::NoFence), Some(finding)) => {
            result(Severity::Error, &finding.text, finding.remedy.to_string())
        }
        (Err(error), _) => {
            let diagnosis = error.diagnose();
            result(Severity::Error, &diagnosis.cause, diagnosis.remedy.unwrap_or_default().into())
        }
    }
}

fn failed_check(check_name: &'static str, diagnosis: Diagnosis) -> CheckResult {
    CheckResult {
        check_name,
        severity: Severity::Error,
        message: diagnosis.cause,
        effect: diagnosis.effect.unwrap_or_default(),
        remedy: diagnosis.remedy.unwrap_or_default().into(),
    }
}

/// Runs [`find_lagging_secondary`], and shows its progress if it takes long.
async fn check_zone_transfer(settings: &Settings) -> Option<LaggingSecondary> {
    let (mut progress, now) = (ProgressLine::default(), Instant::now());
    let mut search = pin!(find_lagging_secondary(settings, now + ZONE_TRANSFER_TIMEOUT));
    let lagging = if let Ok(lagging) = timeout_at(now + Duration::from_secs(1), &mut search).await {
        lagging
    } else {
        progress.update(&format!("waiting for the secondaries of {}", settings.zone));
        search.await
    };
    progress.clear();
    lagging
}

/// Returns a failed check if the fence record refuses the ticket's current holder.
async fn find_blocking_fence(
    name: &TicketDnsName,
    status: &StatusView,
    timeout: Duration,
) -> Option<CheckResult> {
    let ticket = status.tickets.iter().find(|ticket| ticket.name == name.ticket)?;
    if !matches!(ticket.state, TicketState::Held | TicketState::Hold | TicketState::Blocked) {
        return None;
    }
    let (holder, term) = (ticket.site.as_deref()?, DnsTerm(ticket.term?));
    let fence = query_primary(&name.settings, Instant::now() + timeout).await.ok()?.fence?;
    if fence.term < term || fence.term == term && fence.site.as_str() == holder {
        return None;
    }
    let record = tierce_dns::fence_record_name(&name.settings.name).ok()?.to_string();
    let error = DnsError::Superseded { record, term: fence.term, site: fence.site };
    Some(failed_check("owner", error.diagnose_for_holder(&name.ticket)))
}

/// Returns `None` unless the agent of `config` runs and has a majority.
fn query_quorate_status(ctx: &CliContext, config: &Config) -> Option<StatusView> {
    let socket = ctx.globals.socket.clone().unwrap_or_else(|| config.control_socket());
    let status = daemon_client(ctx).with_socket(socket).fetch_status(false).ok()?;
    (status.quorate && status.tenant == config.tenant).then_some(status)
}

impl DnsNameSelection {
    /// Also returns the configuration, unless the options describe the name.
    fn load_names(&self) -> Result<(Vec<TicketDnsName>, Option<Config>), Failure> {
        if let (Some(server), Some(zone), Some(name)) = (self.server, &self.zone, &self.name) {
            let dns = DnsConfig {
                servers: vec![server],
                route53: None,
                zone: zone.clone(),
                name: name.clone(),
                addresses: Vec::new(),
                ttl: None,
                key_file: self.key_file.clone(),
                verify: self.verify.clone(),
            };
            // The site name is a placeholder, and is never written to a record.
            return Ok((vec![TicketDnsName::new(name, &dns, "test")?], None));
        }
        let path = &self.config.clone().unwrap_or_else(default_config_path);
        let config = load_config(path)?;
        let is_selected = |name: &str| self.ticket.as_deref().is_none_or(|ticket| ticket == name);
        let tickets = config.tickets.iter().filter(|t| is_selected(&t.name));
        let names: Result<Vec<TicketDnsName>, Failure> = tickets
            .flat_map(|t| t.dns.iter().map(|dns| (&t.name, dns)))
            .map(|(ticket, dns)| TicketDnsName::new(ticket, dns, &config.site))
            .collect();
        match names? {
            none if none.is_empty() => Err(self.no_names_failure(path, &config)),
            names => Ok((names, Some(config))),
        }
    }

    fn no_names_failure(&self, path: &Path, config: &Config) -> Failure {
        let message = match &self.ticket {
            Some(name) if config.tickets.iter().all(|t| t.name != *name) => {
                format!("{} has no ticket {name:?}", path.display())
            }
            Some(name) => format!("ticket {name:?} has no [ticket.dns] in {}", path.display()),
            None => format!("no ticket in {} has a [ticket.dns]", path.display()),
        };
        Failure::new(
            codes::NOT_FOUND,
            message,
            "no name server was asked",
            Tierce::ConfigShowFile(&path.display()),
            remedy!("add [ticket.dns], or describe the name: --server, --zone, --name, --key-file"),
        )
    }
}

impl TicketDnsName {
    /// Fails if the settings are invalid or the key file cannot be read.
    pub(crate) fn new(ticket: &str, dns: &DnsConfig, site: &str) -> Result<Self, Failure> {
        let load = |dns: &DnsConfig| {
            let inspect = remedy!("{}; ls -l on the file", Tierce::ConfigCheck);
            dns.load_update_settings(site)
                .map_err(|e| Failure::from_diagnosis(codes::INVALID_FILE, e.diagnose(), inspect))
        };
        let other_primaries =
            dns.split_by_primary().iter().skip(1).map(load).collect::<Result<_, _>>()?;
        Ok(Self { ticket: ticket.to_owned(), settings: load(dns)?, other_primaries })
    }

    fn split_by_primary(self) -> impl Iterator<Item = Self> {
        let Self { ticket, settings, other_primaries } = self;
        let all = std::iter::once(settings).chain(other_primaries);
        all.map(move |settings| Self { ticket: ticket.clone(), settings, other_primaries: vec![] })
    }
}

fn run_preflight_checks(
    ctx: &CliContext,
    names: &[TicketDnsName],
    run_checks: impl FnMut(&TicketDnsName) -> Vec<CheckResult>,
) -> Result<Exit, Failure> {
    let results: Vec<Vec<CheckResult>> = names.iter().map(run_checks).collect();
    if ctx.out.is_machine_readable() {
        let tickets: Vec<Value> =
            names.iter().zip(&results).map(|(n, f)| preflight_to_json(n, f)).collect();
        let permitted = results.iter().flatten().all(|f| f.severity != Severity::Error);
        ctx.out.print_serialized(&json!({ "permitted": permitted, "names": tickets }))?;
    } else {
        let parts =
            names.iter().zip(&results).map(|(n, f)| format_preflight(n, f, ctx.out.uses_colour()));
        ctx.out.print(&parts.collect::<Vec<_>>().join("\n"))?;
    }
    Ok(preflight_exit_code(&results))
}

/// Returns 0 if every name passes, 69 if the only errors are unreachable servers, and 1
/// otherwise.
fn preflight_exit_code(results: &[Vec<CheckResult>]) -> Exit {
    let mut errors = results.iter().flatten().filter(|f| f.severity == Severity::Error).peekable();
    if errors.peek().is_none() {
        return Exit::Ok;
    }
    let is_unreachable = errors.all(|finding| finding.check_name == "reach");
    Exit::Unhealthy(if is_unreachable { codes::UNAVAILABLE } else { codes::ERROR })
}

fn preflight_to_json(name: &TicketDnsName, results: &[CheckResult]) -> Value {
    let findings: Vec<Value> = results
        .iter()
        .map(|f| {
            json!({ "check": f.check_name, "severity": f.severity.to_string(), "what": f.message,
                    "effect": f.effect, "next": f.remedy })
        })
        .collect();
    json!({ "ticket": name.ticket, "name": name.settings.name.to_string(),
            "server": name.settings.primary.endpoint().to_string(), "findings": findings })
}

fn format_preflight(name: &TicketDnsName, results: &[CheckResult], colour: bool) -> String {
    let subject = format!("{} ({})", name.ticket, name.settings.name);
    let primary = name.settings.primary.endpoint();
    let error = results.iter().find(|f| f.severity == Severity::Error);
    let mut out = match error {
        None => format!("{subject}: {primary} permits updates of this name\n\n"),
        Some(f) => format!(
            "{subject}: this name would NOT follow a switch: {}\n\n",
            escape_controls(&f.message)
        ),
    };
    let mut table = Table::new(&["CHECK", "RESULT", "FOUND"]);
    for f in results {
        let result = Cell::with_tone(&f.severity.to_string(), severity_tone(f.severity));
        table.push_row(vec![f.check_name.into(), result, (&f.message).into()]);
    }
    out.push_str(&table.render(colour));
    for f in results.iter().filter(|f| !f.effect.is_empty() || !f.remedy.is_empty()) {
        let level = severity_tone(f.severity).colourize(&f.severity.to_string(), colour);
        let rest = [f.effect.as_str(), f.remedy.as_str()].map(escape_controls);
        let rest: Vec<&str> = rest.iter().map(String::as_str).filter(|t| !t.is_empty()).collect();
        let _ = write!(out, "\n{level}: {}: {}", f.check_name, rest.join("; "));
    }
    if !out.ends_with('\n') {
        out.push('\n');
    }
    out
}

fn severity_tone(severity: Severity) -> Tone {
    match severity {
        Severity::Ok => Tone::Good,
        Severity::Info => Tone::Plain,
        Severity::Warning => Tone::Warn,
        Severity::Error => Tone::Bad,
    }
}

/// One entry per authoritative server, the first primary first.
pub(crate) type NameServerResponses = Vec<(DnsEndpoint, Result<ServedRecords, DnsError>)>;

/// Queries the primaries and then the `verify` servers. All queries share one deadline.
pub(crate) async fn query_authoritative_servers(
    TicketDnsName { settings, other_primaries, .. }: &TicketDnsName,
    timeout: Duration,
) -> NameServerResponses {
    let (deadline, mut responses) = (Instant::now() + timeout, Vec::new());
    for settings in std::iter::once(settings).chain(other_primaries) {
        responses.push((settings.primary.endpoint(), query_primary(settings, deadline).await));
    }
    for &server in &settings.verify_servers {
        responses.push((server.into(), query_served_records(server, settings, deadline).await));
    }
    responses
}

fn print_records(
    ctx: &CliContext,
    names: &[TicketDnsName],
    responses: &[NameServerResponses],
    failed_updates: &[&Finding],
) -> Result<Exit, Failure> {
    if ctx.out.is_machine_readable() {
        let all: Vec<Value> =
            names.iter().zip(responses).map(|(n, s)| records_to_json(n, s)).collect();
        ctx.out.print_serialized(&json!({ "names": all, "findings": failed_updates }))?;
    } else {
        let head = ["TICKET", "NAME", "AUTHORITY", "SITE", "TERM", "ADDRESSES", "TTL", "STATE"];
        let mut table = Table::new(&head);
        for (name, responses) in names.iter().zip(responses) {
            let primary = responses.first().and_then(|(_, served)| served.as_ref().ok());
            for (server, served) in responses {
                table.push_row(name_server_row(name, *server, served, primary));
            }
        }
        let mut text = table.render(ctx.out.uses_colour());
        for name in names {
            let bound =
                format_client_delay(name.settings.ttl, name.settings.primary.propagation_delay());
            let _ =
                write!(text, "\n{}: clients follow a switch within {bound}", name.settings.name);
        }
        for finding in failed_updates {
            let line = format!("{}; {}", finding.text, finding.remedy);
            let _ = write!(text, "\nerror: {}", escape_controls(&line));
        }
        ctx.out.print_line(&text)?;
    }
    // Among the name servers, only the primary affects the exit code. Its answer alone is enough to
    // tell which site the name points to.
    let primaries = responses.iter().filter_map(|responses| responses.first()?.1.as_ref().err());
    let is_unreachable =
        |e: &DnsError| matches!(e, DnsError::Unreachable { .. } | DnsError::NoResponse { .. });
    let codes =
        primaries.map(|e| if is_unreachable(e) { codes::UNAVAILABLE } else { codes::ERROR });
    // A bad response (1) takes precedence over no response (69).
    let code = codes.min().or(failed_updates.first().map(|_| codes::ERROR));
    Ok(code.map_or(Exit::Ok, Exit::Unhealthy))
}

fn name_server_row(
    name: &TicketDnsName,
    server: DnsEndpoint,
    served: &Result<ServedRecords, DnsError>,
    primary: Option<&ServedRecords>,
) -> Vec<Cell> {
    let mut row: Vec<Cell> = vec![
        (&name.ticket).into(),
        name.settings.name.to_string().into(),
        server.to_string().into(),
    ];
    let (state, tone) = describe_sync_with_primary(&name.settings, served, primary);
    let served = served.as_ref().ok();
    let fence = served.and_then(|served| served.fence.as_ref());
    let addresses = served.map(|served| served.addresses.iter().map(ToString::to_string));
    row.push(fence.map(|fence| &fence.site).into());
    row.push(fence.map(|fence| fence.term).into());
    row.push(addresses.map(|all| all.collect::<Vec<_>>().join(" ")).into());
    row.push(served.and_then(|served| served.ttl).into());
    row.push(Cell::with_tone(&state, tone));
    row
}

/// Compares a server's records with the first primary's, and with `settings` if this site has
/// written them. Returns the label and colour to display.
pub(crate) fn describe_sync_with_primary(
    settings: &Settings,
    served: &Result<ServedRecords, DnsError>,
    primary: Option<&ServedRecords>,
) -> (String, Tone) {
    let (text, tone) = match (served, primary) {
        (Ok(served), Some(primary)) if !served.eq_ignoring_ttl(primary) => ("BEHIND", Tone::Warn),
        (Ok(ServedRecords { cname: Some(target), .. }), _) => {
            return (format!("CNAME to {target}"), Tone::Bad);
        }
        (Ok(ServedRecords { fence: None, .. }), _) => ("not written", Tone::Plain),
        (Ok(served), _) if served.addresses.is_empty() => ("NO ADDRESS", Tone::Bad),
        (Ok(ServedRecords { fence: Some(fence), addresses, .. }), _)
            if fence.site == settings.site
                && !settings.addrs.is_empty()
                && *addresses != settings.sorted_addresses() =>
        {
            ("WRONG ADDRESS", Tone::Bad)
        }
        (Ok(_), _) => ("in sync", Tone::Good),
        (Err(error), _) => return (error.to_string(), Tone::Bad),
    };
    (text.to_owned(), tone)
}

fn records_to_json(name: &TicketDnsName, responses: &NameServerResponses) -> Value {
    let authorities: Vec<Value> = responses
        .iter()
        .map(|(server, served)| match served {
            Ok(served) => json!({
                "server": server.to_string(),
                "term": served.fence.as_ref().map(|fence| fence.term.0),
                "site": served.fence.as_ref().map(|fence| fence.site.as_str()),
                "addresses": served.addresses, "ttl": served.ttl,
                "cname": served.cname.as_ref().map(ToString::to_string),
            }),
            Err(error) => json!({ "server": server.to_string(), "error": error.to_string() }),
        })
        .collect();
    json!({ "ticket": name.ticket, "name": name.settings.name.to_string(),
            "authorities": authorities })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_or_changed_records_are_not_in_sync() {
        let table = "server = '127.0.0.1:53'\nzone = 't'\nname = 'w.t'\naddresses = ['192.0.2.1']";
        let dns: DnsConfig = toml::from_str(table).unwrap();
        let settings = dns.load_update_settings("paris").unwrap();
        for (site, address, cname, expected) in [
            ("paris", "192.0.2.1", None, "in sync"),
            ("rome", "192.0.2.2", None, "in sync"),
            ("paris", "192.0.2.2", None, "WRONG ADDRESS"),
            ("rome", "", None, "NO ADDRESS"),
            ("rome", "", Some("old.t."), "CNAME to old.t."),
        ] {
            let served = ServedRecords {
                fence: format!("v=1 term=7 site={site} nonce={:032}", 0).parse().ok(),
                addresses: address.parse().into_iter().collect(),
                ttl: None,
                cname: cname.map(|name| name.parse().unwrap()),
            };
            // Independent primaries differ in the nonce.
            let mut primary = served.clone();
            primary.fence.as_mut().unwrap().nonce.0[0] = 1;
            let state = describe_sync_with_primary(&settings, &Ok(served), Some(&primary));
            assert_eq!(state.0, expected);
        }
    }
}
