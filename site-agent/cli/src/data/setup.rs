//! `tierce data setup`: puts a running database under a ticket, and seeds its standbys.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufRead as _, Read as _};
use std::path::PathBuf;
use std::process::Command;
use std::time::Instant;

use clap::Args;
use data_encoding::{BASE64URL_NOPAD, HEXLOWER};
use serde::{Deserialize, Serialize};
use tierce_agent::primary::count_primary_resources_by_ticket;
use tierce_api::control::{ControlOp, CopyState, Role};
use tierce_config::Config;
use tierce_driver_protocol::setup::{SetupPlan, SetupRequest};
use tierce_output::args::parse_name_value;
use tierce_remedy::{Tierce, remedy};
use tierce_sys::fs::AtomicWrite;

use super::config_file::{ConfigEdit, inline_table};
use super::procedure::{Procedure, Report, is_following, site_of};
use crate::codes::{self, Exit};
use crate::config::load_config;
use crate::failure::Failure;
use crate::limits::{COPY_POLL_INTERVAL, COPY_REPORT_TIMEOUT, MAX_STDIN_LINE_BYTES};
use crate::local::default_config_path;
use crate::{CliContext, node};

#[derive(Clone, Debug, Args)]
pub(crate) struct SetupArgs {
    /// The ticket. It is created if it does not exist.
    ticket: String,
    /// Become a standby, with the token that the first machine has printed. The token contains a
    /// password, so `-` reads it from standard input.
    #[arg(long, value_name = "TOKEN", conflicts_with_all = ["driver", "max_loss", "copy"])]
    join: Option<String>,
    /// The kind of database [default: the one that is installed].
    #[arg(long, value_name = "NAME", value_parser = ["postgresql", "mariadb", "valkey", "redis"])]
    driver: Option<String>,
    /// What a failover may lose [default: 0, or "about 16MiB" for Valkey and Redis].
    #[arg(long, value_name = "AMOUNT")]
    max_loss: Option<String>,
    /// A machine that gets a copy, as SITE or SITE.NODE, and its address for replication. May be
    /// repeated [default: each machine of each site, at its first address].
    #[arg(long, value_name = "NAME=HOST", value_parser = parse_name_value)]
    copy: Vec<(String, String)>,
    /// A parameter of the driver, such as directory=/srv/db. May be repeated.
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_name_value)]
    param: Vec<(String, String)>,
    /// Show what would happen, and change nothing.
    #[arg(long)]
    plan: bool,
}

/// For each driver, the usual directories of its store.
const STORE_DIRECTORIES: [(&str, &[&str]); 4] = [
    ("postgresql", &["/var/lib/postgresql", "/var/lib/pgsql"]),
    ("mariadb", &["/var/lib/mysql", "/var/lib/mariadb"]),
    ("valkey", &["/var/lib/valkey"]),
    ("redis", &["/var/lib/redis"]),
];

/// What all machines of one set-up share. It travels with the operator, because the arbitrator must
/// not learn the password, and no site may write another site's files.
#[derive(Default, Serialize, Deserialize)]
struct Token {
    cluster: String,
    ticket: String,
    /// The copy that has the data.
    source: String,
    driver: String,
    max_loss: String,
    rejoin: String,
    password: String,
    hosts: BTreeMap<String, String>,
    params: BTreeMap<String, String>,
    sites: BTreeMap<String, String>,
    size_bytes: u64,
}

impl Token {
    fn decode(text: &str) -> Option<Self> {
        serde_json::from_slice(&BASE64URL_NOPAD.decode(text.trim().as_bytes()).ok()?).ok()
    }

    fn encode(&self) -> String {
        BASE64URL_NOPAD.encode(&serde_json::to_vec(self).unwrap_or_default())
    }
}

struct Setup<'a> {
    procedure: Procedure<'a>,
    args: &'a SetupArgs,
    config: Config,
    local: String,
}

pub(super) fn run(ctx: &CliContext, args: &SetupArgs) -> Result<Exit, Failure> {
    let procedure = Procedure::new(ctx, &args.ticket);
    let (config, local) = (load_config(&default_config_path())?, procedure.local_copy()?);
    let setup = Setup { procedure, args, config, local };
    let (procedure, mut token) = (&setup.procedure, setup.obtain_token()?);
    let mut plan = SetupPlan::default();
    let mut edit = None;
    if setup.is_configured() {
        plan.changes.push("complete the earlier set-up, if anything is left".to_owned());
    } else {
        plan = setup.prepare_server(&token, false)?;
        edit = Some(setup.plan_config(&mut token, &mut plan)?);
    }
    let server = Some(plan.server.clone()).filter(|server| !server.is_empty());
    let mut report = Report { server, changes: plan.changes.clone(), ..Report::default() };
    if !procedure.confirm(&report, args.plan)? {
        return Ok(Exit::Ok);
    }
    procedure.effect.set("the set-up is incomplete, and no data was removed");
    if let Some(edit) = edit {
        let saved = AtomicWrite::durable().write(&setup.token_path(), token.encode());
        saved.map_err(|e| procedure.retryable_failure(format!("cannot save the token: {e}")))?;
        setup.prepare_server(&token, true)?;
        edit.apply(procedure)?;
    }
    if setup.config.cluster.is_some() {
        setup.add_primary_resource(ctx)?;
    }
    let is_complete = setup.start_copies(&token, &plan)?;
    if setup.local == token.source {
        let text = token.encode();
        report.next = remedy!(
            "on each other machine, except an arbitrator (the token is a secret, so better type - \
             in its place, and paste it): {}",
            Tierce::DataSetupJoin(&args.ticket, &text)
        );
        report.token = Some(text);
    } else if !is_complete {
        report.next = remedy!("type the same command on the remaining machines");
    }
    procedure.finish(report)
}

impl Setup<'_> {
    fn is_configured(&self) -> bool {
        self.config.ticket(&self.args.ticket).is_some_and(|ticket| ticket.data.is_some())
    }

    /// The saved token lets a repeated command print the same one.
    fn token_path(&self) -> PathBuf {
        default_config_path()
            .with_file_name(format!("{}.token", self.args.ticket.replace('/', "%")))
    }

    fn obtain_token(&self) -> Result<Token, Failure> {
        let (procedure, name) = (&self.procedure, &self.args.ticket);
        // A script gets here while the members that it has just joined still form their cluster.
        let deadline = Instant::now() + COPY_REPORT_TIMEOUT;
        let status = loop {
            match procedure.client.fetch_status(true) {
                Err(e) if e.view.exit_code == codes::NO_QUORUM && Instant::now() < deadline => {
                    std::thread::sleep(COPY_POLL_INTERVAL);
                }
                result => break result?,
            }
        };
        let refusal = |message: &str| procedure.failure(message, Tierce::DataSetupHelp);
        let text = match self.args.join.as_deref() {
            _ if self.is_configured() => {
                let SetupArgs { max_loss, copy, .. } = self.args;
                let text = std::fs::read_to_string(self.token_path()).unwrap_or_default();
                let is_repetition = Token::decode(&text).is_some_and(|token| {
                    max_loss.as_ref().is_none_or(|limit| *limit == token.max_loss)
                        && (copy.is_empty() || token.hosts == copy.iter().cloned().collect())
                });
                let message = "the ticket has a database already; change it in agent.toml";
                is_repetition.then_some(text).ok_or_else(|| refusal(message))?
            }
            Some("-") => {
                let mut line = String::new();
                let _ = std::io::stdin().lock().take(MAX_STDIN_LINE_BYTES).read_line(&mut line);
                line
            }
            Some(text) => text.to_owned(),
            None => {
                return match status.tickets.iter().find(|ticket| ticket.name == *name) {
                    Some(ticket) if !ticket.copies.is_empty() => Err(refusal(
                        "the ticket has a database already; pass --join with the token, which this \
                         command prints again on the first machine",
                    )),
                    Some(ticket) if ticket.site.is_some() => {
                        Err(procedure.failure("the ticket is in use", Tierce::TicketsRevoke(name)))
                    }
                    _ => self.create_token(status.cluster_id),
                };
            }
        };
        let token = Token::decode(&text).ok_or_else(|| refusal("the token is incomplete"))?;
        if token.cluster != status.cluster_id || token.ticket != *name {
            return Err(refusal("the token belongs to another cluster or ticket"));
        }
        if token.source == self.local && !self.is_configured() {
            return Err(refusal("the token is for the other machines"));
        }
        Ok(token)
    }

    fn create_token(&self, cluster: String) -> Result<Token, Failure> {
        let (procedure, args) = (&self.procedure, self.args);
        let mut hosts: BTreeMap<_, _> = args.copy.iter().cloned().collect();
        if hosts.is_empty() {
            hosts = default_hosts(&self.config);
        }
        if !hosts.contains_key(&self.local) {
            return Err(procedure.retryable_failure("--copy must also name this machine"));
        }
        let mut password = [0; 20];
        let read = File::open("/dev/urandom").and_then(|mut file| file.read_exact(&mut password));
        read.map_err(|e| procedure.retryable_failure(e))?;
        // The server may already have the password of an interrupted set-up.
        let saved = std::fs::read_to_string(self.token_path()).unwrap_or_default();
        let earlier = Token::decode(&saved).filter(|token| token.cluster == cluster);
        let mut token = Token {
            cluster,
            ticket: args.ticket.clone(),
            source: self.local.clone(),
            password: earlier.map_or_else(|| HEXLOWER.encode(&password), |token| token.password),
            hosts,
            ..Token::default()
        };
        token.driver = args.driver.clone().map_or_else(|| self.detect_driver(), Ok)?;
        Ok(token)
    }

    fn detect_driver(&self) -> Result<String, Failure> {
        let exists = |path: &&str| std::path::Path::new(path).exists();
        let installed = STORE_DIRECTORIES.iter().filter(|(_, paths)| paths.iter().any(exists));
        let message = match &installed.map(|(name, _)| *name).collect::<Vec<_>>()[..] {
            [name] => return Ok((*name).to_owned()),
            [] => "no database was found on this machine".to_owned(),
            names => format!("this machine has several databases: {}", names.join(", ")),
        };
        Err(self.procedure.failure(message, remedy!("choose one with --driver")))
    }

    /// A node without a copy needs only the ticket.
    fn prepare_server(&self, token: &Token, apply: bool) -> Result<SetupPlan, Failure> {
        let mut params = token.params.clone();
        params.extend(self.args.param.iter().cloned());
        if !token.hosts.contains_key(&self.local) {
            return Ok(SetupPlan { params, ..SetupPlan::default() });
        }
        let request = SetupRequest {
            params,
            local_copy: self.local.clone(),
            hosts: token.hosts.clone(),
            source_sites: token.sites.clone(),
            is_source: self.local == token.source,
            password: token.password.clone(),
            apply,
        };
        self.procedure.call_driver("setup", &token.driver, &request)
    }

    /// Completes the driver's plan, and at the source also the token.
    fn plan_config(&self, token: &mut Token, plan: &mut SetupPlan) -> Result<ConfigEdit, Failure> {
        let (name, local) = (&self.args.ticket, &self.local);
        if *local == token.source {
            (token.params, token.sites) = (plan.params.clone(), plan.sites.clone());
            token.size_bytes = plan.size_bytes;
            let max_loss = self.args.max_loss.as_deref().or(plan.max_loss.as_deref());
            max_loss.unwrap_or("0").clone_into(&mut token.max_loss);
            token.rejoin =
                plan.rejoin.map_or_else(|| "rewind".to_owned(), |rejoin| rejoin.to_string());
        }
        plan.size_bytes = token.size_bytes;
        if let (Some(actual), Some(expected)) = (plan.sites.get(local), token.sites.get(local))
            && actual != expected
        {
            let message = format!("this server is at `{actual}`, but must be at `{expected}`");
            return Err(self.procedure.retryable_failure(message));
        }
        let is_same_store = |data: &tierce_config::DataConfig| {
            data.driver.as_str() == token.driver
                && data.params.get("directory") == plan.params.get("directory")
        };
        let mut tickets = self.config.tickets.iter();
        if let Some(other) = tickets.find(|t| t.data.as_deref().is_some_and(is_same_store)) {
            let message = format!("this server belongs to the ticket {}", other.name);
            return Err(self.procedure.retryable_failure(message));
        }
        let keys = [
            ("driver", token.driver.as_str().into()),
            ("max-loss", token.max_loss.as_str().into()),
            ("rejoin", token.rejoin.as_str().into()),
            ("params", inline_table(&plan.params)),
            ("sites", inline_table(&token.sites)),
        ];
        let edit = ConfigEdit::new(&self.procedure, &keys)?;
        let (path, max_loss) = (edit.path.display(), &token.max_loss);
        plan.changes.push(format!("add {name} with max-loss = \"{max_loss}\" to {path}"));
        if self.config.cluster.is_some() {
            plan.changes.push("add the primary's resource to the site's cluster".to_owned());
        }
        if *local == token.source && local != site_of(local) && plan.leaves_server_stopped {
            plan.changes.push("leave the server STOPPED until all machines are set up".to_owned());
        } else if *local == token.source {
            plan.changes.push("restart the server under the ticket; its sessions end".to_owned());
        } else if token.hosts.contains_key(local) {
            plan.changes.push(format!("copy about {} MiB from the primary", plan.size_bytes >> 20));
        }
        Ok(edit)
    }

    fn add_primary_resource(&self, ctx: &CliContext) -> Result<(), Failure> {
        let (socket, name) = (node::socket_path(ctx), self.args.ticket.as_str());
        if !count_primary_resources_by_ticket(&node::fetch_cib(&socket)?).contains_key(name) {
            // That command prints a report of its own, which must stay out of this one's output.
            let mut command = Command::new(tierce_sys::program::installed_path());
            command.args(["cluster", "add", "primary", "--yes", "--ticket", name]);
            self.procedure.run_program(command.arg("--node-socket").arg(socket), &[])?;
        }
        Ok(())
    }

    /// Returns false if the ledger still waits for the files of other machines.
    ///
    /// A source on a single machine is taken over at once. One on a node waits until all sites have
    /// the ticket, and the command that completes them grants it.
    fn start_copies(&self, token: &Token, plan: &SetupPlan) -> Result<bool, Failure> {
        let (procedure, source) = (&self.procedure, token.source.as_str());
        if self.local == site_of(source) {
            procedure.submit(ControlOp::ConfigureData { name: token.ticket.clone() })?;
        } else if !self.appears_in_ledger(source)? {
            return Ok(false);
        }
        if procedure.fetch_ticket()?.site.is_none() {
            let copy = procedure.wait_for_copy(source, None, |copy| {
                // Without a holder, a primary is the original server, which the agent will demote.
                let is_held = || procedure.fetch_ticket().is_ok_and(|ticket| ticket.site.is_some());
                copy.state == CopyState::Standby || copy.state == CopyState::Primary && is_held()
            })?;
            // Only before the first promotion does a standby have no lag.
            if copy.state == CopyState::Standby && copy.lag.is_none() {
                procedure.grant_as_source(source)?;
            }
        }
        if !token.hosts.contains_key(&self.local) {
            return Ok(true);
        }
        let is_known = self.appears_in_ledger(&self.local)?;
        if is_known {
            procedure.wait_for_copy(&self.local, Some(plan), |copy| {
                copy.state == CopyState::Primary || is_following(copy)
            })?;
        }
        Ok(is_known)
    }

    fn appears_in_ledger(&self, copy: &str) -> Result<bool, Failure> {
        let start = Instant::now();
        while self.procedure.fetch_copy(copy)?.site != copy {
            if start.elapsed() > COPY_REPORT_TIMEOUT {
                return Ok(false);
            }
            std::thread::sleep(COPY_POLL_INTERVAL);
        }
        Ok(true)
    }
}

fn default_hosts(config: &Config) -> BTreeMap<String, String> {
    let mut hosts = BTreeMap::new();
    for site in config.members.iter().filter(|member| member.role == Role::Site) {
        hosts.extend(site.nodes.iter().filter_map(|node| {
            Some((format!("{}.{}", site.name, node.name), node.addresses.first()?.ip().to_string()))
        }));
        let address = site.addresses.first().filter(|_| site.nodes.is_empty());
        if let Some((host, _port)) = address.and_then(|address| address.rsplit_once(':')) {
            hosts.insert(site.name.clone(), host.trim_matches(['[', ']']).to_owned());
        }
    }
    hosts
}
