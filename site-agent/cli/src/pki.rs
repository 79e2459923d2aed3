//! `tierce pki`: the tenant's certificate authority, and members' certificates.
//!
//! An invitation is printed alone on stdout, so that it can be piped to where it is used. The notes
//! for the operator go to stderr.

use std::collections::BTreeMap;
use std::fs::{DirBuilder, File};
use std::io::Read as _;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use clap::{ArgGroup, Args, Subcommand};
use serde_json::{Value, json};
use tierce_api::control::Ask;
use tierce_api::rules::CERTIFICATE_MARGIN;
use tierce_config::Config;
use tierce_link::join;
use tierce_link::limits::MAX_ADDRESSES;
use tierce_link::pki::{InviteState, IssuedInfo, KEY_FILE, MemberDir, Revoke, Serial};
use tierce_link::{
    Ca, CertInfo, IdentityError, JoinError, JoinRefusal, Name, PkiError, Role, Tenant,
};
use tierce_remedy::{Diagnose, Tierce, remedy};
use tierce_store::secret;
use tierce_sys::fs::AtomicWrite;

use crate::Ctx;
use crate::approve;
use crate::codes::{self, Exit};
use crate::failure::Failure;
use crate::format::{moment, utc};
use crate::local::{self, usual_config};
use crate::node::done;
use crate::table::{Cell, Paint, Table};
use crate::tickets::small;

/// What is done with certificates.
#[derive(Clone, Debug, Args)]
pub(crate) struct PkiArgs {
    #[command(subcommand)]
    command: Option<PkiCommand>,
    /// List the certificates and invitations of the authority in this folder [default: the
    /// authority in agent.toml].
    #[arg(long, value_name = "DIR", conflicts_with = "dir")]
    ca: Option<PathBuf>,
    /// Show the member's certificate in this folder.
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

#[derive(Clone, Debug, Subcommand)]
enum PkiCommand {
    /// Creates a certificate authority, without reading agent.toml.
    Init {
        /// The tenant whose members the authority certifies.
        #[arg(long, value_name = "NAME")]
        tenant: String,
        /// The new folder for the authority.
        #[arg(long, value_name = "DIR")]
        dir: PathBuf,
    },
    /// Writes a member's key and certificate into a folder, so that you can copy them by hand.
    Issue {
        /// The name of the member.
        #[arg(long, value_name = "NAME")]
        name: String,
        /// The folder of the authority.
        #[arg(long, value_name = "DIR")]
        ca: PathBuf,
        /// The role of the member: site or arbitrator.
        #[arg(long, value_name = "ROLE")]
        role: Role,
        /// The folder for the key and the certificate.
        #[arg(long, value_name = "DIR")]
        dir: PathBuf,
        /// Overwrite an existing key in that folder.
        #[arg(long)]
        force: bool,
    },
    /// Creates a new authority at this site, and moves all members to it.
    NewAuthority,
    /// Writes a new key for the ring. Whoever has the key is root on all nodes of the site.
    NewRingKey {
        /// The file to write. It must not exist.
        file: PathBuf,
    },
    /// Replaces a member's key and certificate.
    ///
    /// Without an option, it renews the certificate of this machine.
    Rotate(RotateArgs),
    /// Revokes one certificate, or all certificates of a member.
    #[command(group(ArgGroup::new("what").required(true).args(["serial", "name"])))]
    Revoke {
        /// The authority's folder [default: the authority in agent.toml].
        #[arg(long, value_name = "DIR")]
        ca: Option<PathBuf>,
        /// Revoke the certificate with this serial number.
        #[arg(long, value_name = "HEX")]
        serial: Option<String>,
        /// Revoke all certificates of this member.
        #[arg(long, value_name = "NAME")]
        name: Option<String>,
    },
}

/// What to replace, and how to reach the authority.
#[derive(Clone, Debug, Args)]
struct RotateArgs {
    /// Renew with the authority in this local folder.
    #[arg(long, value_name = "DIR", requires = "member_dir")]
    ca: Option<PathBuf>,
    /// The folder with the certificate to renew, for use with --ca.
    #[arg(long, value_name = "DIR", requires = "ca")]
    member_dir: Option<PathBuf>,
    /// The folder with the certificate to renew over the network, for use with --address.
    #[arg(long, value_name = "DIR", requires = "addresses", conflicts_with = "ca")]
    dir: Option<PathBuf>,
    /// The address of the agent that has the authority. Several addresses are tried in order.
    #[arg(long = "address", value_name = "HOST:PORT", value_delimiter = ',')]
    addresses: Vec<String>,
}

/// Does what was asked.
pub(crate) fn run(ctx: &Ctx, args: PkiArgs) -> Result<Exit, Failure> {
    match (args.command, args.ca, args.dir) {
        (None, Some(ca), _) => list(ctx, &ca),
        (None, _, Some(dir)) => own(ctx, &dir),
        (None, ..) => {
            let config = of_this_site("")?;
            config.ca.as_ref().map_or_else(|| own(ctx, &config.pki_dir()), |ca| list(ctx, ca))
        }
        (Some(PkiCommand::Init { tenant, dir }), None, None) => init(ctx, &tenant, &dir),
        (Some(PkiCommand::Issue { name, ca, role, dir, force }), None, None) => {
            issue(ctx, &ca, role, &name, &dir, force)
        }
        (Some(PkiCommand::NewAuthority), None, None) => {
            let what = "All certificates and invitations of the old authority stop working. Go on?";
            small(ctx, &local::client(ctx), what, Ask::NewAuthority)
        }
        (Some(PkiCommand::NewRingKey { file }), None, None) => {
            make_ring_key(&file)?;
            let next = "copy it to every node with scp -p, and add it to `keys` in [cluster]";
            done(ctx, &format!("{} has a new key, which is not in use yet; {next}", file.display()))
        }
        (Some(PkiCommand::Rotate(args)), None, None) => rotate(ctx, &args),
        (Some(PkiCommand::Revoke { ca, serial, name: member }), None, None) => {
            let ca = match ca {
                Some(ca) => ca,
                None => of_this_site(" revoke")?.ca.ok_or_else(|| {
                    let next =
                        remedy!("type it on the machine that has it, or name its folder with --ca");
                    let what = "this machine has no authority";
                    Failure::new(codes::NOT_NOW, what, "nothing was revoked", Tierce::Pki, next)
                })?,
            };
            revoke(ctx, &ca, serial.as_deref(), member.as_deref())
        }
        (Some(_), ..) => Err(Failure::misplaced(Tierce::Pki, "a folder")),
    }
}

/// Makes a key for a site's ring, in a new file that others may not read.
pub(crate) fn make_ring_key(to: &Path) -> Result<(), Failure> {
    let mut key = [0; 32];
    let made = File::open("/dev/urandom").and_then(|mut random| random.read_exact(&mut key));
    let folder = |folder| DirBuilder::new().recursive(true).mode(0o700).create(folder);
    let made = made.and_then(|()| to.parent().map_or(Ok(()), folder));
    made.and_then(|()| AtomicWrite::durable().create_new().write(to, key.as_slice())).map_err(|e| {
        let exists = e.kind() == std::io::ErrorKind::AlreadyExists;
        Failure::new(
            if exists { codes::NOT_NOW } else { codes::ERROR },
            format!("no key was made in {}: {e}", to.display()),
            "nothing was changed",
            remedy!("ls -l {}", to.display()),
            remedy!("name a new file in a folder that you may write"),
        )
    })
}

/// Makes a member's folder with key and certificate.
fn issue(
    ctx: &Ctx,
    ca: &Path,
    role: Role,
    member: &str,
    dir: &Path,
    force: bool,
) -> Result<Exit, Failure> {
    let name = name(member)?;
    if !force && dir.join(KEY_FILE).exists() {
        return Err(occupied(dir));
    }
    let info = open(ca)?.issue_to(role, &name, dir).map_err(|e| failed(&e))?;
    certificate(ctx, &info, dir, "made")
}

/// The agent's file, where the command names no folder.
fn of_this_site(command: &str) -> Result<Config, Failure> {
    let path = usual_config();
    Config::load(&path).map_err(|_| {
        Failure::new(
            codes::USAGE,
            format!("no folder is named, and {} says none", path.display()),
            "nothing was done",
            remedy!("{}{command} --help", Tierce::Pki),
            remedy!("--ca with the authority's folder, or --dir with a member's"),
        )
    })
}

fn occupied(dir: &Path) -> Failure {
    let at = dir.display();
    Failure::new(
        codes::NOT_NOW,
        format!("{at} has a member's key already"),
        "nothing was changed",
        Tierce::PkiDir(&at),
        remedy!("choose another folder; --force replaces the key and its certificate"),
    )
}

// ----- the authority -------------------------------------------------------------------------

pub(crate) fn open(dir: &Path) -> Result<Ca, Failure> {
    let path = dir.join("ca-key.pem");
    secret::check(&path).map_err(|source| failed(&PkiError::File { path, source }))?;
    Ca::open(dir).map_err(|e| failed(&e))
}

fn init(ctx: &Ctx, tenant: &str, dir: &Path) -> Result<Exit, Failure> {
    let tenant = Tenant::new(tenant).map_err(|e| identity(&e))?;
    let ca = Ca::init(dir, &tenant).map_err(|e| failed(&e))?;
    let fingerprint = ca.fingerprint().to_string();
    if ctx.out.is_json() {
        ctx.out.json(&json!({ "tenant": tenant, "dir": dir, "fingerprint": fingerprint }))?;
    } else {
        ctx.out.line(&format!("authority of tenant {tenant} made in {}", dir.display()))?;
        ctx.out.line(&format!("fingerprint {fingerprint}"))?;
        eprintln!("keep that folder private and copy it to a safe place: it makes members");
        let at = dir.display();
        eprintln!("next: {}", Tierce::PkiIssue(&"NAME", &at, &"site", &"DIR"));
    }
    Ok(Exit::Ok)
}

/// Prints a join string, which brings a certificate and nothing else.
pub(crate) fn invite(
    ctx: &Ctx,
    ca: &Path,
    role: Role,
    member: &str,
    addresses: &[String],
    ttl: Duration,
) -> Result<Exit, Failure> {
    let string = open(ca)?.invite(role, &name(member)?, addresses, ttl).map_err(|e| failed(&e))?;
    let expires = utc(string.expires);
    if ctx.out.is_json() {
        ctx.out.json(&json!({
            "joinString": string.to_string(),
            "identity": string.identity.uri(),
            "addresses": string.addresses,
            "ca": string.ca.to_string(),
            "expires": expires,
        }))?;
    } else {
        eprintln!("invitation of {}; it works once, until {expires}:", string.identity);
        ctx.out.line(&string.to_string())?;
        eprintln!("next, at the new member: {}, and paste it", Tierce::JoinFromStdin(&"DIR"));
    }
    Ok(Exit::Ok)
}

fn list(ctx: &Ctx, dir: &Path) -> Result<Exit, Failure> {
    let ca = open(dir)?;
    let listing = ca.list().map_err(|e| failed(&e))?;
    let now = SystemTime::now();
    let in_use = newest(&listing.certificates);
    let state =
        |c: &IssuedInfo| state_of(c, in_use.get(&c.identity.uri()) == Some(&&c.serial), now);
    let word = |s: InviteState| match s {
        InviteState::Open => "open",
        InviteState::Used => "used",
        InviteState::Expired => "expired",
    };
    let warnings: Vec<String> = listing
        .certificates
        .iter()
        .filter(|c| matches!(state(c).0, "ending" | "ended"))
        .map(|c| format!("the certificate of {} ends {}", c.identity, moment(c.not_after, now)))
        .collect();
    if ctx.out.is_json() {
        let certificates: Vec<Value> = listing
            .certificates
            .iter()
            .map(|c| {
                json!({ "identity": c.identity.uri(), "serial": c.serial.to_string(),
                        "ends": utc(c.not_after), "state": state(c).0, "revoked": c.revoked })
            })
            .collect();
        let invites: Vec<Value> = listing
            .invites
            .iter()
            .map(|i| {
                json!({ "identity": i.identity.uri(), "expires": utc(i.expires),
                        "state": word(i.state) })
            })
            .collect();
        ctx.out.json(&json!({
            "tenant": ca.tenant(), "fingerprint": ca.fingerprint().to_string(),
            "certificates": certificates, "invitations": invites, "warnings": warnings,
        }))?;
        return Ok(Exit::Ok);
    }
    let colour = ctx.out.colour();
    let mut text = format!("tenant {}, authority {}\n", ca.tenant(), ca.fingerprint());
    let mut table = Table::new(&["MEMBER", "ROLE", "STATE", "ENDS", "SERIAL"]);
    for c in &listing.certificates {
        let (word, paint) = state(c);
        let (name, role) = (c.identity.name.as_str(), c.identity.role.as_str());
        let (state, ends) = (Cell::painted(word, paint), moment(c.not_after, now));
        table.row(vec![name.into(), role.into(), state, ends.into(), c.serial.to_string().into()]);
    }
    let mut invites = Table::new(&["INVITED", "ROLE", "STATE", "EXPIRES"]);
    for i in &listing.invites {
        let (name, role) = (i.identity.name.as_str(), i.identity.role.as_str());
        let expires = moment(i.expires, now);
        invites.row(vec![name.into(), role.into(), word(i.state).into(), expires.into()]);
    }
    for table in [table, invites] {
        let shown = table.text(colour);
        if !shown.is_empty() {
            text.push('\n');
            text.push_str(&shown);
        }
    }
    ctx.out.text(&text)?;
    for warning in warnings {
        eprintln!("warning: {warning}; {}", Tierce::PkiRotate);
    }
    Ok(Exit::Ok)
}

/// The certificate of each member that counts: the last one that was not taken back.
fn newest(certificates: &[IssuedInfo]) -> BTreeMap<String, &Serial> {
    let live = certificates.iter().filter(|c| !c.revoked);
    live.map(|c| (c.identity.uri(), &c.serial)).collect()
}

fn state_of(c: &IssuedInfo, in_use: bool, now: SystemTime) -> (&'static str, Paint) {
    let left = c.not_after.duration_since(now).unwrap_or_default();
    match (c.revoked, in_use, left) {
        (true, ..) => ("revoked", Paint::Plain),
        (_, false, _) => ("replaced", Paint::Plain),
        (_, true, Duration::ZERO) => ("ended", Paint::Bad),
        (_, true, left) if left < CERTIFICATE_MARGIN => ("ending", Paint::Warn),
        _ => ("good", Paint::Good),
    }
}

fn revoke(
    ctx: &Ctx,
    dir: &Path,
    serial: Option<&str>,
    member: Option<&str>,
) -> Result<Exit, Failure> {
    let ca = open(dir)?;
    let (what, text) = match (serial, member) {
        (Some(serial), _) => {
            let parsed = serial.parse::<Serial>().map_err(|e| {
                Failure::diagnosed(codes::USAGE, e.diagnose(), Tierce::PkiCa(&"DIR"))
            })?;
            (Revoke::Serial(parsed), format!("certificate {serial}"))
        }
        (None, Some(member)) => {
            (Revoke::Member(name(member)?), format!("every certificate of {member}"))
        }
        (None, None) => {
            return Err(Failure::new(
                codes::USAGE,
                "it is not said which certificate",
                "nothing was taken back",
                Tierce::PkiCa(&"DIR"),
                remedy!("--serial with its number, or --name for all of a member"),
            ));
        }
    };
    approve::ordinary(ctx, &format!("{text} of tenant {} is taken back. Go on?", ca.tenant()))?;
    let count = ca.revoke(&what).map_err(|e| failed(&e))?;
    if ctx.out.is_json() {
        ctx.out.json(&json!({ "revoked": count }))?;
    } else {
        ctx.out.line(&format!("{text} taken back ({count})"))?;
        eprintln!("sites enforce it within 10 minutes, arbitrators within an hour");
    }
    Ok(Exit::Ok)
}

// ----- members -------------------------------------------------------------------------------

fn rotate(ctx: &Ctx, args: &RotateArgs) -> Result<Exit, Failure> {
    let (info, dir) = match (&args.ca, &args.member_dir, &args.dir) {
        (Some(ca), Some(member), _) => (open(ca)?.rotate(member).map_err(|e| failed(&e))?, member),
        (_, _, Some(dir)) => {
            let renewed = block_on(join::renew(dir, &args.addresses))?;
            (renewed.map_err(|e| joining(&e))?, dir)
        }
        _ => {
            let config = of_this_site(" rotate")?;
            let (ca, dir) = (config.ca.clone(), config.pki_dir());
            let others = config.members.iter().filter(|m| m.name != config.site);
            let addresses = others.flat_map(|m| m.addresses.clone()).take(MAX_ADDRESSES).collect();
            let (member_dir, dir) =
                if ca.is_some() { (Some(dir), None) } else { (None, Some(dir)) };
            return rotate(ctx, &RotateArgs { ca, member_dir, dir, addresses });
        }
    };
    certificate(ctx, &info, dir, "renewed")
}

fn own(ctx: &Ctx, dir: &Path) -> Result<Exit, Failure> {
    let info = MemberDir::load(dir).map_err(|e| failed(&e))?.info;
    certificate(ctx, &info, dir, "found")
}

pub(crate) fn certificate(
    ctx: &Ctx,
    info: &CertInfo,
    dir: &Path,
    verb: &str,
) -> Result<Exit, Failure> {
    let now = SystemTime::now();
    if ctx.out.is_json() {
        ctx.out.json(&json!({
            "identity": info.identity.uri(), "dir": dir, "serial": info.serial.to_string(),
            "begins": utc(info.not_before), "ends": utc(info.not_after),
            "fingerprint": info.fingerprint.to_string(), "ending": info.is_expiring(now),
        }))?;
    } else {
        let ends = moment(info.not_after, now);
        let (who, at) = (&info.identity, dir.display());
        ctx.out.line(&format!("certificate of {who} {verb} in {at}; it ends {ends}"))?;
    }
    if info.is_expiring(now) {
        eprintln!("warning: it ends {}; {}", moment(info.not_after, now), Tierce::PkiRotate);
    }
    Ok(Exit::Ok)
}

pub(crate) fn block_on<F: Future>(work: F) -> Result<F::Output, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|e| {
        Failure::new(
            codes::ERROR,
            format!("no socket can be used: {e}"),
            "nothing was asked and nothing was changed",
            remedy!("ulimit -n"),
            remedy!("raise the limit, then try again"),
        )
    })?;
    let output = runtime.block_on(work);
    // A name that is still being looked up does not keep the command.
    runtime.shutdown_background();
    Ok(output)
}

// ----- errors --------------------------------------------------------------------------------

pub(crate) fn name(text: &str) -> Result<Name, Failure> {
    Name::new(text).map_err(|e| identity(&e))
}

pub(crate) fn identity(e: &IdentityError) -> Failure {
    Failure::diagnosed(codes::USAGE, e.diagnose(), Tierce::PkiHelp)
}

pub(crate) fn failed(e: &PkiError) -> Failure {
    let code = match e {
        PkiError::Identity(_) | PkiError::BadInvite(_) => codes::USAGE,
        PkiError::NothingToRevoke(_) => codes::NO_SUCH,
        PkiError::Damaged { .. } => codes::CONFIG,
        PkiError::File { source, .. } if source.kind() == std::io::ErrorKind::NotFound => {
            codes::NO_SUCH
        }
        _ => codes::ERROR,
    };
    Failure::diagnosed(code, e.diagnose(), remedy!("{}; ls -l the folder", Tierce::Pki))
}

pub(crate) fn joining(e: &JoinError) -> Failure {
    let code = match e {
        JoinError::Pki(e) => return failed(e),
        JoinError::Unreachable { .. } | JoinError::Refused(JoinRefusal::Internal) => {
            codes::UNAVAILABLE
        }
        JoinError::Addresses(_) => codes::USAGE,
        JoinError::Refused(JoinRefusal::Expired) => codes::EXPIRED,
        JoinError::Refused(JoinRefusal::UnknownSecret) => codes::NO_SUCH,
        _ => codes::ERROR,
    };
    let inspect = remedy!("{}, at the authority", Tierce::PkiCa(&"DIR"));
    let diagnosis = match e {
        // Nobody but this side can say what a refusal changed here.
        JoinError::Refused(_) => e.diagnose().effect("nothing was changed here"),
        _ => e.diagnose(),
    };
    Failure::diagnosed(code, diagnosis, inspect)
}

/// The role that a member's certificate states.
pub(crate) fn certificate_role(member: &tierce_config::MemberConfig) -> Role {
    match member.role {
        tierce_ticket::configuration::Role::Site => Role::Site,
        tierce_ticket::configuration::Role::Arbitrator => Role::Arbitrator,
    }
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use tierce_link::Identity;

    use super::*;

    #[test]
    fn only_the_certificate_in_use_is_warned_about() {
        let now = UNIX_EPOCH + Duration::from_hours(1_000_000);
        let made = |serial: &str, days: u64, revoked: bool| IssuedInfo {
            identity: Identity::new("shop", Role::Site, "paris").unwrap(),
            serial: serial.parse().unwrap(),
            not_after: now + Duration::from_hours(days * 24),
            revoked,
        };
        let all = [made("01", 5, false), made("02", 10, false), made("03", 80, true)];
        let in_use = newest(&all);
        let states: Vec<&str> = all
            .iter()
            .map(|c| state_of(c, in_use.get(&c.identity.uri()) == Some(&&c.serial), now).0)
            .collect();
        assert_eq!(states, ["replaced", "ending", "revoked"]);
        assert_eq!(state_of(&made("04", 80, false), true, now).0, "good");
        assert_eq!(state_of(&made("05", 0, false), true, now).0, "ended");
    }

    #[test]
    fn each_refusal_of_a_join_has_its_exit_code() {
        let code = |r: JoinRefusal| joining(&JoinError::Refused(r)).view.code;
        assert_eq!(code(JoinRefusal::Expired), codes::EXPIRED);
        assert_eq!(code(JoinRefusal::UnknownSecret), codes::NO_SUCH);
        assert_eq!(code(JoinRefusal::Used), codes::ERROR);
        let used = joining(&JoinError::Refused(JoinRefusal::Used)).view;
        assert_eq!(used.effect, "nothing was changed here");
        assert!(used.safer.contains("revoke that member"), "{used:?}");
        let e = JoinError::Unreachable { tried: "a:1: no answer in time".to_owned() };
        assert_eq!(joining(&e).view.code, codes::UNAVAILABLE);
    }
}
