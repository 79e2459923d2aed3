//! `tierce invite`: an invitation for a site, an arbitrator, or a node of this site.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use serde::Serialize;
use serde_json::json;
use tierce_config::{Config, InvitedFile, NodeConfig, read_text, read_toml};
use tierce_link::join::Invitation;
use tierce_link::pki::MemberDir;
use tierce_link::{Identity, Role};
use tierce_output::args::duration;
use tierce_remedy::{Remedy, Tierce, Verb, remedy};
use tierce_store::secret;

use super::{Credentials, PKI_FILES, Setup, other_nodes};
use crate::Ctx;
use crate::codes::{self, Exit};
use crate::config::load;
use crate::failure::Failure;
use crate::format::{span, utc};
use crate::limits::{INVITE_TTL, MAX_INVITE_TTL};
use crate::local::usual_config;
use crate::pki;

const HELP: &str = "\
Invite a site or an arbitrator on the machine that has the authority. Invite a node on any other
node of its site. The agent of this machine must run until the invitation is used. A new invitation
for a site or a node replaces the one that this machine made before.";

/// Who is invited.
#[derive(Clone, Debug, Args)]
#[command(after_help = HELP)]
pub(crate) struct InviteArgs {
    /// The name of a member or a node in agent.toml.
    name: String,
    /// How long the invitation is valid [default: 24h].
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    ttl: Option<Duration>,
    #[command(flatten)]
    only: CertificateOnly,
}

#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Only a certificate, without agent.toml")]
struct CertificateOnly {
    /// The folder of the authority.
    #[arg(long, value_name = "DIR", requires_all = ["role", "addresses"])]
    ca: Option<PathBuf>,
    /// The role of the member: site or arbitrator.
    #[arg(long, value_name = "ROLE", requires = "ca")]
    role: Option<Role>,
    /// The address of the agent that has the authority. Several addresses are tried in order.
    #[arg(long = "address", value_name = "HOST:PORT", value_delimiter = ',', requires = "ca")]
    addresses: Vec<String>,
}

/// An invitation, with the machine that it is for.
#[derive(Debug, Serialize)]
pub(super) struct Invited {
    machine: String,
    invitation: String,
    expires: String,
}

/// Does what was asked.
pub(crate) fn invite(ctx: &Ctx, args: &InviteArgs) -> Result<Exit, Failure> {
    let ttl = args.ttl.unwrap_or(INVITE_TTL);
    if ttl > MAX_INVITE_TTL || ttl < Duration::from_secs(1) {
        return Err(Failure::new(
            codes::USAGE,
            format!("an invitation of {} is refused", span(ttl)),
            "no invitation was made",
            Tierce::InviteHelp,
            remedy!("choose --ttl from 1s to {}", span(MAX_INVITE_TTL)),
        ));
    }
    let CertificateOnly { ca, role, addresses } = &args.only;
    if let (Some(ca), Some(role)) = (ca, role) {
        return pki::invite(ctx, ca, *role, &args.name, addresses, ttl);
    }
    let invited = [by_name(&usual_config(), &args.name, ttl)?];
    if ctx.out.is_json() {
        ctx.out.json(&json!({ "invitations": invited }))?;
    } else {
        show(ctx, &invited)?;
    }
    Ok(Exit::Ok)
}

pub(super) fn show(ctx: &Ctx, all: &[Invited]) -> Result<(), Failure> {
    if let Some(first) = all.first() {
        eprintln!("each invitation is a secret, and works once until {}", first.expires);
    }
    for Invited { machine, invitation, .. } in all {
        ctx.out.text(&format!("\n# at {machine}\n{}\n", Tierce::Join(&invitation)))?;
    }
    Ok(())
}

/// Invites a member or a node of the file at `path`.
pub(super) fn by_name(path: &Path, name: &str, ttl: Duration) -> Result<Invited, Failure> {
    let config = load(path)?;
    let refused = |code, what: String, next: Remedy| {
        Failure::new(code, what, "no invitation was made", Tierce::ConfigShow, next)
    };
    let broken = |e: &dyn std::fmt::Display| {
        refused(codes::ERROR, e.to_string(), remedy!("do what {} says", Tierce::ConfigCheck))
    };
    let inviter = MemberDir::load(&config.pki_dir()).map_err(|e| {
        let next = remedy!("on the first machine: {}; on any other: {}", Verb::Init, Verb::Join);
        refused(codes::NOT_NOW, format!("this machine has no certificate: {e}"), next)
    })?;
    // Without defaults, and with relative paths as they are.
    let text = read_text(path).map_err(|e| broken(&e))?;
    let written = read_toml::<Config>(&text, path).map_err(|e| broken(&e))?;
    let deposit = |machine: &str, who: Identity, file: InvitedFile, credentials| {
        Config::parse(&file.text, path).map_err(|e| broken(&e))?;
        let setup = Setup { file: file.text, left_out: file.left_out, credentials };
        let setup = serde_json::to_vec(&setup).map_err(|e| broken(&e))?;
        let (folder, here) = (config.invitations(), own_addresses(&config));
        let made = Invitation::make(&folder, machine, &inviter, who, here, ttl, setup);
        let made = made.map_err(|e| pki::failed(&e))?;
        let expires = utc(made.0.expires);
        Ok(Invited { machine: machine.to_owned(), invitation: made.to_string(), expires })
    };

    if other_nodes(&config).any(|node| node == name) {
        let keys = config.node_settings().into_iter().flat_map(|node| node.keys);
        let read = |key: PathBuf| secret::read(&key).map_err(|e| format!("{}: {e}", key.display()));
        let ring = keys.map(read).collect::<Result<_, _>>().map_err(|e| broken(&e))?;
        let pki = PKI_FILES.map(|file| std::fs::read(config.pki_dir().join(file)).ok());
        let file = written.for_node(&text, name).map_err(|e| broken(&e))?;
        return deposit(name, inviter.info.identity.clone(), file, Credentials::Node { pki, ring });
    }
    let others = || config.members.iter().filter(|member| member.name != config.site);
    let Some(member) = others().find(|member| member.name == name) else {
        let site = others().find(|member| member.nodes.iter().any(|node| node.name == name));
        let names = others().map(|m| &m.name).chain(other_nodes(&config)).map(String::as_str);
        let next = if let Some(site) = site.map(|member| &member.name) {
            remedy!("type it on a node of {site}; if none has joined: {}", Tierce::Invite(&site))
        } else {
            remedy!("name one of: {}", names.collect::<Vec<_>>().join(", "))
        };
        let what = format!("{name} is neither another member nor another node of this site");
        return Err(refused(codes::NO_SUCH, what, next));
    };
    let Some(ca) = &config.ca else {
        let next = remedy!("type it on the machine where you typed {}", Verb::Init);
        return Err(refused(codes::NOT_NOW, "this machine has no authority".to_owned(), next));
    };
    let role = pki::certificate_role(member);
    let string = pki::open(ca)?.invite(role, &pki::name(name)?, &own_addresses(&config), ttl);
    let string = string.map_err(|e| pki::failed(&e))?;
    if role == Role::Arbitrator {
        let expires = utc(string.expires);
        return Ok(Invited { machine: name.to_owned(), invitation: string.to_string(), expires });
    }
    let file = written.for_site(&text, member).map_err(|e| broken(&e))?;
    let machine = member.nodes.first().map_or(name, |node| &node.name);
    deposit(machine, string.identity.clone(), file, Credentials::Site(string.to_string()))
}

/// Where the agent of this machine is reached. The other nodes of the site lack its invitations.
fn own_addresses(config: &Config) -> Vec<String> {
    let mut all = config.own_member().map(|member| member.addresses.clone()).unwrap_or_default();
    let own = config.own_nodes().iter().find(|node| config.node.as_ref() == Some(&node.name));
    let own = own.and_then(NodeConfig::member_address).map(|address| address.to_string());
    if let Some(own) = own.filter(|own| all.contains(own)) {
        all = vec![own];
    }
    all
}
