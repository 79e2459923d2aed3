//! `tierce init`, `invite` and `join`: turn freshly installed machines into a cluster.
//!
//! The operator writes agent.toml on the first machine. There, `init` creates the keys, starts the
//! agent and invites the other machines. On each of those, `join` fetches agent.toml, the keys and
//! a certificate, and starts the daemon.
//!
//! The key of a site's ring must never leave that site. So the first machine invites only one node
//! of each other site. That node creates the ring key, and invites the site's remaining nodes.

mod invite;
mod join;
mod service;

use std::path::Path;
use std::time::Instant;

use clap::Args;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tierce_config::Config;
use tierce_link::pki::CERT_FILE;
use tierce_link::{Ca, JoinError, Role, Tenant};
use tierce_remedy::{Tierce, Verb, remedy};

pub(crate) use self::invite::{InviteArgs, invite};
pub(crate) use self::join::{JoinArgs, join};
use crate::CliContext;
use crate::codes::{self, Exit};
use crate::config::load_config;
use crate::failure::Failure;
use crate::limits::{DEFAULT_INVITE_TTL, JOIN_RETRY_INTERVAL, JOIN_TIMEOUT};
use crate::local::{default_config_path, stale_gates_warning};
use crate::pki;
use crate::protection::{check_overlap_protection, fail_on_protection_error, missing_bpf_warning};

/// The JSON payload that a machine fetches with its invitation.
#[derive(Serialize, Deserialize)]
struct SetupBundle {
    config_text: String,
    /// Site-specific tables of the inviter's agent.toml that were not copied.
    omitted_tables: Vec<String>,
    credentials: InviteeCredentials,
}

#[derive(Serialize, Deserialize)]
enum InviteeCredentials {
    /// A site asks the authority for its certificate, with this join string.
    Site(String),
    /// A further node of the inviter's site also gets copies of the ring's keys.
    Node { join_string: String, ring_keys: Vec<Vec<u8>> },
}

const INIT_HELP: &str = "\
Write /etc/tierce/agent.toml first. An example is in /usr/share/doc/tierce/examples.
Type this command on one machine only. All others join with an invitation.";

/// Arguments of `tierce init`.
#[derive(Clone, Debug, Args)]
#[command(after_help = INIT_HELP)]
pub(crate) struct InitArgs {
    /// Do not start the agent. The invitations work as soon as it runs.
    #[arg(long)]
    no_start: bool,
}

/// Sets up the first machine: creates the authority, keys and certificate, starts the agent, and
/// invites the other machines.
pub(crate) fn init_first_machine(ctx: &CliContext, args: &InitArgs) -> Result<Exit, Failure> {
    let path = default_config_path();
    let config = load_config(&path)?;
    ensure_not_joined(&config.pki_dir())?;
    fail_on_protection_error(&check_overlap_protection(&config))?;
    let dir = config.ca_dir.clone().unwrap_or_else(|| config.initial_ca_dir());
    let ca = if dir.join(tierce_link::pki::CA_FILE).exists() {
        pki::open_ca(&dir)?
    } else if tierce_agent::has_ledger(&config) {
        // Such a node could still come to act for its site, and no member would answer it.
        return Err(Failure::new(
            codes::INVALID_STATE,
            "this machine has the ledger of a cluster, whose members would refuse a new authority",
            "nothing was changed",
            remedy!("on another machine: {}", Tierce::Status),
            remedy!(
                "on another machine: {} if the authority is lost, and {}; then here: {} --replace; \
                 for a new cluster, move {} away",
                Tierce::PkiNewAuthority,
                Tierce::Invite(config.node.as_ref().unwrap_or(&config.site)),
                Verb::Join,
                config.data.display()
            ),
        ));
    } else {
        let tenant = Tenant::new(&config.tenant).map_err(|e| pki::invalid_identity_failure(&e))?;
        Ca::init(&dir, &tenant).map_err(|e| pki::pki_failure(&e))?
    };
    create_missing_ring_keys(&config)?;
    let issued = ca.issue_machine_to_dir(
        Role::Site,
        &pki::parse_member_name(&config.site)?,
        config.node.as_deref(),
        &config.pki_dir(),
    );
    issued.map_err(|e| pki::pki_failure(&e))?;
    eprintln!("created the certificate authority of {}; back up {}", config.tenant, dir.display());
    let others = config.members.iter().map(|m| &m.name).filter(|name| **name != config.site);
    invite_and_start_agent(ctx, &path, others.chain(peer_node_names(&config)), args.no_start)
}

fn invite_and_start_agent<'a>(
    ctx: &CliContext,
    path: &Path,
    mut names: impl Iterator<Item = &'a String>,
    no_start: bool,
) -> Result<Exit, Failure> {
    // This machine is set up by now, so it starts even if it cannot invite the others.
    let mut invitations = Vec::new();
    let invited = names.try_for_each(|name| {
        let invitation = invite::create_invitation(path, name, DEFAULT_INVITE_TTL);
        invitations.push(invitation.map_err(|mut failure| {
            let invite = Tierce::Invite(&name);
            failure.view.effect = format!("this machine is set up, but you must repeat: {invite}");
            failure
        })?);
        Ok(())
    });
    let config = load_config(path)?;
    if let Some(warning) = missing_bpf_warning(&config) {
        eprintln!("warning: {}; {}", warning.message, warning.hint);
    }
    if let Some((message, hint)) = stale_gates_warning(&config) {
        eprintln!("warning: {message}; {hint}");
    }
    let started = if no_start { Ok(false) } else { service::start_agent_if_default_config(path) };
    // Print the invitations even if the start failed, because they work as soon as the agent runs.
    if !ctx.out.is_machine_readable() {
        invite::print_invitations(ctx, &invitations)?;
    } else if let (Ok(started), Ok(())) = (&started, &invited) {
        ctx.out.print_serialized(
            &json!({ "file": path, "started": started, "invitations": invitations }),
        )?;
    }
    started.and(invited).map(|()| Exit::Ok)
}

/// Retries connection errors until `JOIN_TIMEOUT`, because an agent is briefly unreachable while it
/// becomes its site's active agent.
fn call_authority<T, F: Future<Output = Result<T, JoinError>>>(
    request: impl Fn() -> F,
) -> Result<T, Failure> {
    let started_at = Instant::now();
    loop {
        match pki::block_on(request())? {
            Err(JoinError::Unreachable { .. } | JoinError::HandshakeRefused { .. })
                if started_at.elapsed() < JOIN_TIMEOUT =>
            {
                eprintln!("waiting for the authority");
                std::thread::sleep(JOIN_RETRY_INTERVAL);
            }
            result => return result.map_err(|e| pki::join_failure(&e)),
        }
    }
}

fn peer_node_names(config: &Config) -> impl Iterator<Item = &String> {
    let names = config.local_site_nodes().iter().map(|node| &node.name);
    names.filter(|name| Some(*name) != config.node.as_ref())
}

fn create_missing_ring_keys(config: &Config) -> Result<(), Failure> {
    let keys = config.node_settings().into_iter().flat_map(|node| node.key_files);
    keys.filter(|key| !key.exists()).try_for_each(|key| pki::create_ring_key(&key))
}

fn ensure_not_joined(pki: &Path) -> Result<(), Failure> {
    if !pki.join(CERT_FILE).exists() {
        return Ok(());
    }
    Err(Failure::new(
        codes::INVALID_STATE,
        format!("this machine belongs to a cluster already: {} has a certificate", pki.display()),
        "nothing was changed",
        remedy!("{}; {}", Tierce::Status, Tierce::Pki),
        remedy!(
            "to start it: service tierce-agent start; to invite another machine: {}; to replace \
             its key: {} --replace",
            Tierce::Invite(&"NAME"),
            Verb::Join
        ),
    ))
}

fn unwritable_path_failure(path: &Path, e: &std::io::Error) -> Failure {
    Failure::new(
        codes::ERROR,
        format!("{}: {e}", path.display()),
        "this machine is not set up",
        remedy!("ls -ld {}; df", path.parent().unwrap_or(path).display()),
        remedy!("type the command as root, on a disk that has room"),
    )
}

/// New directories get mode 0700, because they may hold keys.
fn create_parent_dir(path: &Path) -> Result<(), Failure> {
    use std::os::unix::fs::DirBuilderExt as _;
    let Some(dir) = path.parent() else { return Ok(()) };
    let result = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(dir);
    result.map_err(|e| unwritable_path_failure(path, &e))
}
