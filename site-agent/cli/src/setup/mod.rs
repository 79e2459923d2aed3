//! `tierce init`, `invite` and `join`: from empty machines to a cluster.
//!
//! The operator writes one file on the first machine. `init` makes the keys there, starts the
//! agent and invites the other machines. On each of those, `join` fetches file, keys and
//! certificate, and starts the daemon.
//!
//! The key of a site's ring never leaves that site. So the authority invites only the first node
//! of another site, and that node invites the others.

mod invite;
mod join;
mod service;

use std::path::Path;

use clap::Args;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tierce_config::Config;
use tierce_link::pki::CERT_FILE;
use tierce_link::{Ca, Role, Tenant};
use tierce_remedy::{Tierce, remedy};

pub(crate) use self::invite::{InviteArgs, invite};
pub(crate) use self::join::{JoinArgs, join};
use crate::Ctx;
use crate::codes::{self, Exit};
use crate::config::load;
use crate::failure::Failure;
use crate::limits::INVITE_TTL;
use crate::local::{foreign_gates, usual_config};
use crate::pki;
use crate::protection::{check_protection, missing_bpf, require_choice};

/// What an invitation brings, as JSON.
#[derive(Serialize, Deserialize)]
struct Setup {
    /// The text of agent.toml.
    file: String,
    /// Tables of the inviter's file that this one lacks.
    left_out: Vec<String>,
    credentials: Credentials,
}

#[derive(Serialize, Deserialize)]
enum Credentials {
    /// A site asks the authority for its certificate, with this join string.
    Site(String),
    /// A node gets copies: the files of [`PKI_FILES`] where they exist, and the keys of the ring.
    Node { pki: [Option<Vec<u8>>; 4], ring: Vec<Vec<u8>> },
}

/// The certificate comes last: a folder that has it is complete.
const PKI_FILES: [&str; 4] = {
    use tierce_link::pki::{CA_FILE, CRL_FILE, KEY_FILE};
    [CA_FILE, CRL_FILE, KEY_FILE, CERT_FILE]
};

const INIT_HELP: &str = "\
Write /etc/tierce/agent.toml first. An example is in /usr/share/doc/tierce/examples.
Type this command on one machine only. All others join with an invitation.";

/// What is made.
#[derive(Clone, Debug, Args)]
#[command(after_help = INIT_HELP)]
pub(crate) struct InitArgs {
    /// Do not start the agent. The invitations work as soon as it runs.
    #[arg(long)]
    no_start: bool,
}

/// Makes the first machine of a cluster.
pub(crate) fn init(ctx: &Ctx, args: &InitArgs) -> Result<Exit, Failure> {
    let path = usual_config();
    let config = load(&path)?;
    has_not_joined(&config.pki_dir())?;
    require_choice(&check_protection(&config))?;
    let dir = config.ca.clone().unwrap_or_else(|| config.first_authority());
    let ca = if dir.join(tierce_link::pki::CA_FILE).exists() {
        pki::open(&dir)?
    } else {
        let tenant = Tenant::new(&config.tenant).map_err(|e| pki::identity(&e))?;
        Ca::init(&dir, &tenant).map_err(|e| pki::failed(&e))?
    };
    make_ring_keys(&config)?;
    let issued = ca.issue_to(Role::Site, &pki::name(&config.site)?, &config.pki_dir());
    issued.map_err(|e| pki::failed(&e))?;
    eprintln!("made the certificate authority of {}; back up {}", config.tenant, dir.display());
    let others = config.members.iter().map(|m| &m.name).filter(|name| **name != config.site);
    finish(ctx, &path, others.chain(other_nodes(&config)), args.no_start)
}

/// Starts the agent, and invites these members and nodes.
fn finish<'a>(
    ctx: &Ctx,
    path: &Path,
    names: impl Iterator<Item = &'a String>,
    no_start: bool,
) -> Result<Exit, Failure> {
    let invitations = names.map(|name| invite::by_name(path, name, INVITE_TTL));
    let invitations = invitations.collect::<Result<Vec<_>, _>>()?;
    let config = load(path)?;
    if let Some(warning) = missing_bpf(&config) {
        eprintln!("warning: {}; {}", warning.what, warning.next);
    }
    if let Some((what, next)) = foreign_gates(&config) {
        eprintln!("warning: {what}; {next}");
    }
    let started = if no_start { Ok(false) } else { service::start_agent(path) };
    // They are shown even if the start has failed: they work as soon as the agent runs.
    if !ctx.out.is_json() {
        invite::show(ctx, &invitations)?;
    } else if let Ok(started) = started {
        ctx.out.json(&json!({ "file": path, "started": started, "invitations": invitations }))?;
    }
    started.map(|_| Exit::Ok)
}

fn other_nodes(config: &Config) -> impl Iterator<Item = &String> {
    let names = config.own_nodes().iter().map(|node| &node.name);
    names.filter(|name| Some(*name) != config.node.as_ref())
}

fn make_ring_keys(config: &Config) -> Result<(), Failure> {
    let keys = config.node_settings().into_iter().flat_map(|node| node.keys);
    keys.filter(|key| !key.exists()).try_for_each(|key| pki::make_ring_key(&key))
}

fn has_not_joined(pki: &Path) -> Result<(), Failure> {
    if !pki.join(CERT_FILE).exists() {
        return Ok(());
    }
    Err(Failure::new(
        codes::NOT_NOW,
        format!("this machine belongs to a cluster already: {} has a certificate", pki.display()),
        "nothing was changed",
        remedy!("{}; {}", Tierce::Status, Tierce::Pki),
        remedy!(
            "to start it: service tierce-agent start; to invite another machine: {}",
            Tierce::Invite(&"NAME")
        ),
    ))
}

fn unwritten(path: &Path, e: &std::io::Error) -> Failure {
    Failure::new(
        codes::ERROR,
        format!("{}: {e}", path.display()),
        "this machine is not set up",
        remedy!("ls -ld {}; df", path.parent().unwrap_or(path).display()),
        remedy!("type the command as root, on a disk that has room"),
    )
}

/// Makes the folder that a file will be in. Only its owner may enter a new one.
fn make_folder_of(path: &Path) -> Result<(), Failure> {
    use std::os::unix::fs::DirBuilderExt as _;
    let Some(folder) = path.parent() else { return Ok(()) };
    let made = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(folder);
    made.map_err(|e| unwritten(path, &e))
}
