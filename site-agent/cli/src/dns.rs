//! `tierce dns`: shows which site a name points to, and tests whether a failover could update it.
//!
//! The command queries the name servers directly, with the settings from agent.toml or from the
//! command line. It needs no daemon. `test` does every step of a failover, including an update,
//! but changes no record.

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use tierce_config::{Config, DnsConfig};
use tierce_dns::{
    CheckResult, DnsError, Peer, Served, Settings, Severity, client_bound, look, look_at_primary,
    preflight,
};
use tierce_remedy::{Diagnose, Tierce, remedy};
use tokio::time::Instant;

use crate::Ctx;
use crate::codes::{self, Exit};
use crate::config::load;
use crate::failure::Failure;
use crate::format::plain;
use crate::limits::NAME_SERVERS;
use crate::local::usual_config;
use crate::table::{Cell, Paint, Table};

/// Without a command, `tierce dns` shows all names.
#[derive(Clone, Debug, Args)]
pub(crate) struct DnsArgs {
    #[command(subcommand)]
    command: Option<DnsCommand>,
}

#[derive(Clone, Debug, Subcommand)]
enum DnsCommand {
    /// Shows which site each DNS name points to. This is the default.
    Show(Selection),
    /// Tests everything that a failover needs from the name servers, including an update. Changes
    /// no record.
    Test(Selection),
}

/// The names to query: those in agent.toml, or one that the options describe.
#[derive(Clone, Debug, Default, Args)]
struct Selection {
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

/// A name with the ticket it follows; without a file it stands for itself.
pub(crate) struct Named {
    pub(crate) ticket: String,
    pub(crate) settings: Settings,
}

/// Does what was asked.
pub(crate) fn run(ctx: &Ctx, args: DnsArgs) -> Result<Exit, Failure> {
    let command = args.command.unwrap_or_else(|| DnsCommand::Show(Selection::default()));
    let (DnsCommand::Show(selection) | DnsCommand::Test(selection)) = &command;
    let names = selection.names()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|e| {
        let what = format!("the system gives no timers or sockets: {e}");
        Failure::new(
            codes::ERROR,
            what,
            "nothing was asked",
            remedy!("ulimit -n"),
            remedy!("free some and repeat"),
        )
    })?;
    let patience = ctx.globals.timeout.unwrap_or(NAME_SERVERS);
    if matches!(command, DnsCommand::Test(_)) {
        return test(ctx, &names, |settings| {
            runtime.block_on(preflight(settings, Instant::now() + patience))
        });
    }
    let seen = names.iter().map(|n| runtime.block_on(everywhere(&n.settings, patience)));
    show(ctx, &names, &seen.collect::<Vec<_>>())
}

impl Selection {
    fn names(&self) -> Result<Vec<Named>, Failure> {
        if let (Some(server), Some(zone), Some(name)) = (self.server, &self.zone, &self.name) {
            let dns = DnsConfig {
                server: Some(server),
                route53: None,
                zone: zone.clone(),
                name: name.clone(),
                addresses: Vec::new(),
                ttl: None,
                key_file: self.key_file.clone(),
                verify: self.verify.clone(),
            };
            // Nothing is written under this site's name.
            return Ok(vec![Named::new(name, &dns, "test")?]);
        }
        let path = &self.config.clone().unwrap_or_else(usual_config);
        let config = load(path)?;
        let wanted = |name: &str| self.ticket.as_deref().is_none_or(|ticket| ticket == name);
        let found = config.tickets.iter().filter(|t| wanted(&t.name));
        let names: Result<Vec<Named>, Failure> = found
            .filter_map(|t| Some((&t.name, t.dns.as_deref()?)))
            .map(|(ticket, dns)| Named::new(ticket, dns, &config.site))
            .collect();
        match names? {
            none if none.is_empty() => Err(self.nothing(path, &config)),
            names => Ok(names),
        }
    }

    fn nothing(&self, path: &Path, config: &Config) -> Failure {
        let what = match &self.ticket {
            Some(name) if config.tickets.iter().all(|t| t.name != *name) => {
                format!("{} has no ticket {name:?}", path.display())
            }
            Some(name) => format!("ticket {name:?} has no [ticket.dns] in {}", path.display()),
            None => format!("no ticket in {} has a [ticket.dns]", path.display()),
        };
        Failure::new(
            codes::NO_SUCH,
            what,
            "no name server was asked",
            Tierce::ConfigShowFile(&path.display()),
            remedy!("add [ticket.dns], or describe the name: --server, --zone, --name, --key-file"),
        )
    }
}

impl Named {
    /// Reads its key.
    pub(crate) fn new(ticket: &str, dns: &DnsConfig, site: &str) -> Result<Self, Failure> {
        let inspect = remedy!("{}; ls -l on the file", Tierce::ConfigCheck);
        let settings = dns
            .settings(site)
            .map_err(|e| Failure::diagnosed(codes::CONFIG, e.diagnose(), inspect))?;
        Ok(Self { ticket: ticket.to_owned(), settings })
    }
}

// ----- test ----------------------------------------------------------------------------------

fn test(
    ctx: &Ctx,
    names: &[Named],
    ask: impl Fn(&Settings) -> Vec<CheckResult>,
) -> Result<Exit, Failure> {
    let found: Vec<Vec<CheckResult>> = names.iter().map(|name| ask(&name.settings)).collect();
    if ctx.out.is_json() {
        let tickets: Vec<Value> = names.iter().zip(&found).map(|(n, f)| test_json(n, f)).collect();
        let writable = found.iter().flatten().all(|f| f.severity != Severity::Error);
        ctx.out.json(&json!({ "writable": writable, "names": tickets }))?;
    } else {
        let parts = names.iter().zip(&found).map(|(n, f)| test_text(n, f, ctx.out.colour()));
        ctx.out.text(&parts.collect::<Vec<_>>().join("\n"))?;
    }
    Ok(verdict(&found))
}

/// 0: every name can be written. 69: what stands against it is only that servers do not answer.
fn verdict(found: &[Vec<CheckResult>]) -> Exit {
    let mut errors = found.iter().flatten().filter(|f| f.severity == Severity::Error).peekable();
    if errors.peek().is_none() {
        return Exit::Ok;
    }
    let away = errors.all(|finding| finding.check == "reach");
    Exit::Unwell(if away { codes::UNAVAILABLE } else { codes::ERROR })
}

fn test_json(name: &Named, found: &[CheckResult]) -> Value {
    let findings: Vec<Value> = found
        .iter()
        .map(|f| {
            json!({ "check": f.check, "severity": f.severity.to_string(), "what": f.what,
                    "effect": f.effect, "next": f.next })
        })
        .collect();
    json!({ "ticket": name.ticket, "name": name.settings.name.to_string(),
            "server": name.settings.primary.peer().to_string(), "findings": findings })
}

fn test_text(name: &Named, found: &[CheckResult], colour: bool) -> String {
    let subject = format!("{} ({})", name.ticket, name.settings.name);
    let error = found.iter().find(|f| f.severity == Severity::Error);
    let mut out = match error {
        None => format!("{subject}: a switch can write this name\n\n"),
        Some(f) => format!("{subject}: a switch can NOT write this name: {}\n\n", plain(&f.what)),
    };
    let mut table = Table::new(&["CHECK", "RESULT", "FOUND"]);
    for f in found {
        let result = Cell::painted(&f.severity.to_string(), paint(f.severity));
        table.row(vec![f.check.into(), result, (&f.what).into()]);
    }
    out.push_str(&table.text(colour));
    for f in found.iter().filter(|f| !f.effect.is_empty() || !f.next.is_empty()) {
        let level = paint(f.severity).put(&f.severity.to_string(), colour);
        let rest = [f.effect.as_str(), f.next.as_str()].map(plain);
        let rest: Vec<&str> = rest.iter().map(String::as_str).filter(|t| !t.is_empty()).collect();
        let _ = write!(out, "\n{level}: {}: {}", f.check, rest.join("; "));
    }
    if !out.ends_with('\n') {
        out.push('\n');
    }
    out
}

fn paint(severity: Severity) -> Paint {
    match severity {
        Severity::Ok => Paint::Good,
        Severity::Info => Paint::Plain,
        Severity::Warning => Paint::Warn,
        Severity::Error => Paint::Bad,
    }
}

// ----- show ----------------------------------------------------------------------------------

/// What each authority said.
pub(crate) type Seen = Vec<(Peer, Result<Served, DnsError>)>;

/// The primary first, then the further authorities.
pub(crate) async fn everywhere(settings: &Settings, patience: Duration) -> Seen {
    let until = Instant::now() + patience;
    let mut seen = vec![(settings.primary.peer(), look_at_primary(settings, until).await)];
    for &server in &settings.verify {
        seen.push((server.into(), look(server, settings, until).await));
    }
    seen
}

fn show(ctx: &Ctx, names: &[Named], seen: &[Seen]) -> Result<Exit, Failure> {
    if ctx.out.is_json() {
        let all: Vec<Value> = names.iter().zip(seen).map(|(n, s)| show_json(n, s)).collect();
        ctx.out.json(&json!({ "names": all }))?;
    } else {
        let head = ["TICKET", "NAME", "AUTHORITY", "SITE", "TERM", "ADDRESSES", "TTL", "STATE"];
        let mut table = Table::new(&head);
        for (name, seen) in names.iter().zip(seen) {
            let primary = seen.first().and_then(|(_, served)| served.as_ref().ok());
            for (server, served) in seen {
                table.row(row(name, *server, served, primary));
            }
        }
        let mut text = table.text(ctx.out.colour());
        for name in names {
            let bound = client_bound(name.settings.ttl, name.settings.primary.propagation());
            let _ = write!(text, "\n{}: clients follow a switch within {bound}", name.ticket);
        }
        ctx.out.line(&text)?;
    }
    // Without the primary nobody knows who holds the name.
    let primaries = seen.iter().filter_map(|seen| seen.first()?.1.as_ref().err());
    let away = |e: &DnsError| matches!(e, DnsError::Unreachable { .. } | DnsError::NoAnswer { .. });
    let codes = primaries.map(|e| if away(e) { codes::UNAVAILABLE } else { codes::ERROR });
    // What answers and is wrong is worse than what does not answer.
    Ok(codes.min().map_or(Exit::Ok, Exit::Unwell))
}

fn row(
    name: &Named,
    server: Peer,
    served: &Result<Served, DnsError>,
    primary: Option<&Served>,
) -> Vec<Cell> {
    let mut row: Vec<Cell> = vec![
        (&name.ticket).into(),
        name.settings.name.to_string().into(),
        server.to_string().into(),
    ];
    let (state, paint) = standing(served, primary);
    let served = served.as_ref().ok();
    let fence = served.and_then(|served| served.fence.as_ref());
    let addresses = served.map(|served| served.addresses.iter().map(ToString::to_string));
    row.push(fence.map(|fence| &fence.site).into());
    row.push(fence.map(|fence| fence.term).into());
    row.push(addresses.map(|all| all.collect::<Vec<_>>().join(" ")).into());
    row.push(served.and_then(|served| served.ttl).into());
    row.push(Cell::painted(&state, paint));
    row
}

/// How an authority is beside the primary, in words.
pub(crate) fn standing(
    served: &Result<Served, DnsError>,
    primary: Option<&Served>,
) -> (String, Paint) {
    let (text, paint) = match (served, primary) {
        (Ok(served), Some(primary)) if !served.same(primary) => ("BEHIND", Paint::Warn),
        (Ok(Served { fence: None, .. }), _) => ("no holder yet", Paint::Plain),
        (Ok(_), _) => ("in step", Paint::Good),
        (Err(error), _) => return (error.to_string(), Paint::Bad),
    };
    (text.to_owned(), paint)
}

fn show_json(name: &Named, seen: &Seen) -> Value {
    let authorities: Vec<Value> = seen
        .iter()
        .map(|(server, served)| match served {
            Ok(served) => json!({
                "server": server.to_string(),
                "term": served.fence.as_ref().map(|fence| fence.term.0),
                "site": served.fence.as_ref().map(|fence| fence.site.as_str()),
                "addresses": served.addresses, "ttl": served.ttl,
            }),
            Err(error) => json!({ "server": server.to_string(), "error": error.to_string() }),
        })
        .collect();
    json!({ "ticket": name.ticket, "name": name.settings.name.to_string(),
            "authorities": authorities })
}
