//! `tierce join`: sets up this machine from an invitation.

use std::io::{BufRead as _, IsTerminal as _, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Instant, SystemTime};

use clap::Args;
use serde_json::json;
use tierce_config::Config;
use tierce_link::join::{self, Invitation, JoinStringError};
use tierce_link::{JoinError, JoinString, Role};
use tierce_remedy::{Diagnose, Tierce, Verb, remedy};
use tierce_sys::fs::AtomicWrite;

use super::{Credentials, PKI_FILES, Setup, finish, has_not_joined, make_folder_of};
use super::{make_ring_keys, other_nodes, service, unwritten};
use crate::codes::{self, Exit};
use crate::config::load;
use crate::failure::Failure;
use crate::format::{moment, plain};
use crate::limits::{JOIN_AGAIN, JOIN_PATIENCE, MAX_TYPED_BYTES, MEMBERSHIP_POLL};
use crate::local::{DEFAULT_CONFIG, usual_config};
use crate::{Ctx, node, pki, programs};

const HELP: &str = "\
The command fetches agent.toml, the keys and a certificate. It keeps an existing agent.toml.
On the first node of a site, it also prints invitations for the other nodes of that site.";

/// Which invitation.
#[derive(Clone, Debug, Args)]
#[command(after_help = HELP)]
pub(crate) struct JoinArgs {
    /// The invitation that `tierce init` or `tierce invite` printed. Use - to read it from standard
    /// input, which hides it from other users of this machine.
    invitation: String,
    /// Do not start the daemon.
    #[arg(long)]
    no_start: bool,
    /// Only fetch a certificate into this folder. The invitation must be from `tierce invite --ca`.
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

/// Does what was asked.
pub(crate) fn join(ctx: &Ctx, args: &JoinArgs) -> Result<Exit, Failure> {
    let text = if args.invitation == "-" { pasted() } else { args.invitation.clone() };
    let unread =
        |e: JoinStringError| Failure::diagnosed(codes::USAGE, e.diagnose(), Tierce::InviteHelp);
    let string: JoinString = match text.parse::<Invitation>() {
        Ok(invitation) if args.dir.is_none() => return set_up(ctx, &invitation, args.no_start),
        Err(e) if e != JoinStringError::Prefix => return Err(unread(e)),
        _ => text.parse().map_err(unread)?,
    };
    is_valid(&string)?;
    let dir = match &args.dir {
        Some(dir) => dir.clone(),
        None if string.identity.role == Role::Arbitrator => {
            return arbitrate(ctx, &string, args.no_start);
        }
        None => load(&usual_config())?.pki_dir(),
    };
    let info = pki::block_on(join::join(&string, &dir))?.map_err(|e| pki::joining(&e))?;
    pki::certificate(ctx, &info, &dir, "fetched")
}

fn pasted() -> String {
    if std::io::stdin().is_terminal() {
        eprintln!("paste the invitation:");
    }
    let mut line = String::new();
    // What cannot be read is no invitation, and is refused as such.
    let _ = std::io::stdin().lock().take(MAX_TYPED_BYTES).read_line(&mut line);
    line
}

fn is_valid(string: &JoinString) -> Result<(), Failure> {
    let now = SystemTime::now();
    if !string.is_expired(now) {
        return Ok(());
    }
    Err(Failure::new(
        codes::EXPIRED,
        format!("the invitation expired {}", moment(string.expires, now)),
        "nothing was asked and nothing was changed",
        remedy!("date"),
        remedy!("ask for a new one: {}", Tierce::Invite(&"NAME")),
    ))
}

fn set_up(ctx: &Ctx, invitation: &Invitation, no_start: bool) -> Result<Exit, Failure> {
    let (path, invited) = (usual_config(), &invitation.0.identity);
    // An invitation works once, so all that can be checked is checked before it is used.
    is_valid(&invitation.0)?;
    let has_file = path.exists();
    if has_file {
        let own = load(&path)?;
        has_not_joined(&own.pki_dir())?;
        if (own.tenant.as_str(), own.site.as_str())
            != (invited.tenant.as_str(), invited.name.as_str())
        {
            let what = format!("{} is for {} of {}", path.display(), own.site, own.tenant);
            return Err(misfit(&format!("the invitation is for {invited}, but {what}"), &path));
        }
    }
    make_folder_of(&path)?;
    let folder = path.parent().filter(|folder| folder.is_dir()).unwrap_or(Path::new("."));
    tempfile::tempfile_in(folder).map_err(|e| unwritten(&path, &e))?;

    eprintln!("asking {}", plain(&invitation.0.addresses.join(", ")));
    let setup = pki::block_on(join::fetch_setup(invitation))?.map_err(|e| pki::joining(&e))?;
    let spent = |mut failure: Failure| {
        if has_file != path.exists() {
            failure.view.effect = format!("{} was written, but no certificate", path.display());
        }
        failure.view.effect += "; the invitation is used up, so ask for a new one: ";
        failure.view.effect += &Verb::Invite.to_string();
        failure
    };
    let setup: Setup = serde_json::from_slice(&setup).map_err(|e| {
        let what = format!("the set-up cannot be read: {e}");
        let next = remedy!("install the same release on both machines");
        spent(Failure::new(codes::ERROR, what, "nothing was changed", Tierce::Version, next))
    })?;
    let config = install(&path, has_file, &setup).map_err(spent)?;
    let here = config.node.as_ref().map_or(String::new(), |node| format!("node {node} of "));
    eprintln!("this machine is {here}site {} of {}", config.site, config.tenant);
    let is_first = matches!(setup.credentials, Credentials::Site(_));
    let exit = finish(ctx, &path, other_nodes(&config).filter(|_| is_first), no_start)?;
    if !is_first && !no_start && path == Path::new(DEFAULT_CONFIG) {
        await_membership(ctx, &config);
    }
    Ok(exit)
}

/// Waits until this node shares a CIB with another one, so that the next command can name it.
fn await_membership(ctx: &Ctx, config: &Config) {
    let Some(own) = &config.node else { return };
    let (socket, started) = (node::socket(ctx), Instant::now());
    let is_listed = |name: &String| node::cib_with(&socket, name).is_ok();
    eprintln!("waiting until {own} has met the other nodes");
    while !(is_listed(own) && other_nodes(config).any(is_listed)) {
        if started.elapsed() >= JOIN_PATIENCE {
            return eprintln!(
                "warning: {own} has met no other node yet; inspect: {}",
                Tierce::Nodes
            );
        }
        std::thread::sleep(MEMBERSHIP_POLL);
    }
}

fn misfit(what: &str, file: &Path) -> Failure {
    let next = remedy!("use this machine's own invitation, or move {} away", file.display());
    Failure::new(codes::NOT_NOW, what, "nothing was changed", Tierce::ConfigShow, next)
}

/// Writes file, keys and certificate. The certificate comes last, so a failed try can be repeated.
fn install(path: &Path, has_file: bool, setup: &Setup) -> Result<Config, Failure> {
    let put = |path: &Path, bytes: &[u8]| {
        make_folder_of(path)?;
        AtomicWrite::durable().write(path, bytes).map_err(|e| unwritten(path, &e))
    };
    let offered = Config::parse(&setup.file, path).map_err(|e| {
        let next = remedy!("install the same version as the member that made the invitation");
        Failure::new(codes::CONFIG, e.to_string(), "nothing was changed", Tierce::Version, next)
    })?;
    let config = if has_file { load(path)? } else { offered.clone() };
    has_not_joined(&config.pki_dir())?;
    if let Some(node) = offered.node.as_ref().filter(|_| offered.node != config.node) {
        return Err(misfit(&format!("the invitation is for the node {node}"), path));
    }
    if let Some(own) = offered.own_nodes().iter().find(|n| Some(&n.name) == offered.node.as_ref())
        && let Some(address) = own.member_address()
        && std::net::UdpSocket::bind((address.ip(), 0)).is_err()
    {
        let what =
            format!("the invitation is for {}, and this machine lacks its address", own.name);
        let next = remedy!("type it on the machine with the address {}", address.ip());
        return Err(Failure::new(
            codes::NOT_NOW,
            what,
            "nothing was changed",
            remedy!("ip address"),
            next,
        ));
    }
    if has_file {
        eprintln!("{} stays as it is", path.display());
    } else {
        put(path, setup.file.as_bytes())?;
        eprintln!("wrote {}", path.display());
        for table in &setup.left_out {
            eprintln!("warning: it has no {}; each site needs its own", plain(table));
        }
    }
    match &setup.credentials {
        Credentials::Site(string) => {
            let string =
                string.parse().map_err(|e: JoinStringError| misfit(&e.to_string(), path))?;
            make_ring_keys(&config)?;
            fetch_certificate(&string, &config.pki_dir())?;
        }
        Credentials::Node { pki, ring } => {
            let keys = config.node_settings().map(|node| node.keys).unwrap_or_default();
            if keys.len() != ring.len() {
                return Err(misfit("the inviter has another number of ring keys", path));
            }
            keys.iter().zip(ring).try_for_each(|(path, key)| put(path, key))?;
            for (name, bytes) in PKI_FILES.iter().zip(pki) {
                bytes.iter().try_for_each(|bytes| put(&config.pki_dir().join(name), bytes))?;
            }
        }
    }
    Ok(config)
}

/// The inviter's agent is away for a moment when it begins to act for its site.
fn fetch_certificate(string: &JoinString, dir: &Path) -> Result<(), Failure> {
    let begun = Instant::now();
    loop {
        match pki::block_on(join::join(string, dir))? {
            Err(JoinError::Unreachable { .. } | JoinError::Link { .. })
                if begun.elapsed() < JOIN_PATIENCE =>
            {
                eprintln!("waiting for the authority");
                std::thread::sleep(JOIN_AGAIN);
            }
            joined => return joined.map(drop).map_err(|e| pki::joining(&e)),
        }
    }
}

/// Adds the tenant to this machine's arbitrator, and starts that.
#[expect(clippy::disallowed_methods, reason = "the program uses the operator's terminal")]
fn arbitrate(ctx: &Ctx, string: &JoinString, no_start: bool) -> Result<Exit, Failure> {
    const NAME: &str = "tierce-arbitrator";
    let mut add = Command::new(programs::path(NAME)?);
    add.args(["tenant", "add", string.identity.tenant.as_str(), "--join", "-"]);
    let added =
        add.stdin(Stdio::piped()).stdout(std::io::stderr()).spawn().and_then(|mut child| {
            child.stdin.take().map(|mut input| writeln!(input, "{string}")).transpose()?;
            child.wait()
        });
    match added.map_err(|e| programs::failed(NAME, &e))?.code() {
        Some(0) => {}
        // It has said why.
        code => {
            return Ok(Exit::Unwell(code.and_then(|c| c.try_into().ok()).unwrap_or(codes::ERROR)));
        }
    }
    if !no_start {
        service::start(NAME)?;
    }
    if ctx.out.is_json() {
        ctx.out.json(&json!({ "identity": string.identity.uri(), "started": !no_start }))?;
    }
    Ok(Exit::Ok)
}
