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
use tierce_api::control::ControlOp;
use tierce_api::health::CERTIFICATE_EXPIRY_MARGIN;
use tierce_config::Config;
use tierce_link::join;
use tierce_link::pki::{
    InvitationState, IssuedCertInfo, KEY_FILE, KeyList, MemberCredentials, RevocationTarget, Serial,
};
use tierce_link::{
    Ca, CertInfo, IdentityError, JoinError, JoinRefusal, Name, PkiError, Role, Tenant,
};
use tierce_remedy::{Diagnose, Tierce, remedy};
use tierce_store::secret;
use tierce_sys::fs::AtomicWrite;

use crate::CliContext;
use crate::codes::{self, Exit};
use crate::confirm;
use crate::failure::Failure;
use crate::format::{format_time_with_age, format_utc};
use crate::local::{self, default_config_path};
use crate::node::print_success;
use crate::table::{Cell, Table, Tone};
use crate::tickets::confirm_and_submit;

/// Arguments of `tierce pki`.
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
    ///
    /// If the site of the old authority is not connected, it is removed from the cluster.
    NewAuthority,
    /// Writes a new key for the ring. Whoever has the key is root on all nodes of the site.
    NewRingKey {
        /// The file to write. It must not exist.
        file: PathBuf,
    },
    /// Replaces a member's key and certificate.
    ///
    /// Without an option, it replaces the key of this machine. Certificates are renewed without it.
    Rotate(RotateArgs),
    /// Revokes one certificate, all certificates of a member, or a borrower's credential.
    #[command(group(ArgGroup::new("what").required(true).args(["serial", "name"])))]
    Revoke {
        /// The authority's folder [default: the authority in agent.toml].
        #[arg(long, value_name = "DIR")]
        ca: Option<PathBuf>,
        /// Revoke the certificate with this serial number.
        #[arg(long, value_name = "HEX")]
        serial: Option<String>,
        /// Revoke all certificates of this member. With --ticket, the credential of this name.
        #[arg(long, value_name = "NAME")]
        name: Option<String>,
        /// Revoke a credential that this site has issued for this ticket.
        #[arg(long, requires = "name", conflicts_with_all = ["ca", "serial"])]
        ticket: Option<String>,
    },
}

/// Arguments of `tierce pki rotate`.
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

impl PkiArgs {
    /// Names the change for the audit trail, unless the agent makes and records it.
    pub(crate) fn local_action(&self) -> Option<String> {
        Some(match self.command.as_ref()? {
            PkiCommand::Init { tenant, .. } => format!("pki init {tenant}"),
            PkiCommand::Issue { name, role, .. } => format!("pki issue {name} as {role}"),
            PkiCommand::NewRingKey { .. } => "pki new-ring-key".to_owned(),
            PkiCommand::Rotate(RotateArgs { member_dir, dir, .. }) => {
                match member_dir.as_ref().or(dir.as_ref()) {
                    Some(dir) => format!("pki rotate {}", dir.display()),
                    None => "pki rotate".to_owned(),
                }
            }
            PkiCommand::Revoke { serial, name, ticket: None, .. } => {
                format!("pki revoke {}", name.as_ref().or(serial.as_ref())?)
            }
            PkiCommand::NewAuthority | PkiCommand::Revoke { .. } => return None,
        })
    }
}

pub(crate) fn run(ctx: &CliContext, args: PkiArgs) -> Result<Exit, Failure> {
    match (args.command, args.ca, args.dir) {
        (None, Some(ca), _) => list_certificates_and_invitations(ctx, &ca),
        (None, _, Some(dir)) => show_member_certificate(ctx, &dir),
        (None, ..) => {
            let config = load_local_config("")?;
            config.current_ca_dir().map_or_else(
                || show_member_certificate(ctx, &config.pki_dir()),
                |ca| list_certificates_and_invitations(ctx, ca),
            )
        }
        (Some(PkiCommand::Init { tenant, dir }), None, None) => init_ca(ctx, &tenant, &dir),
        (Some(PkiCommand::Issue { name, ca, role, dir, force }), None, None) => {
            issue_certificate(ctx, &ca, role, &name, &dir, force)
        }
        (Some(PkiCommand::NewAuthority), None, None) => replace_authority(ctx),
        (Some(PkiCommand::NewRingKey { file }), None, None) => {
            create_ring_key(&file)?;
            let hint = "copy it to every node with scp -p, and add it to `keys` in [cluster]";
            print_success(
                ctx,
                &format!("{} has a new key, which is not in use yet; {hint}", file.display()),
            )
        }
        (Some(PkiCommand::Rotate(args)), None, None) => rotate_certificate(ctx, &args),
        (Some(PkiCommand::Revoke { ticket: Some(ticket), name: Some(name), .. }), None, None) => {
            crate::credential::revoke(ctx, ticket, name)
        }
        (Some(PkiCommand::Revoke { ca, serial, name: member, .. }), None, None) => {
            let ca = match ca {
                Some(ca) => ca,
                None => load_local_config(" revoke")?
                    .current_ca_dir()
                    .map(PathBuf::from)
                    .ok_or_else(|| {
                        let hint = remedy!(
                            "type it on the machine that has it, or name its folder with --ca"
                        );
                        let message = "this machine has no authority";
                        Failure::new(
                            codes::INVALID_STATE,
                            message,
                            "nothing was revoked",
                            Tierce::Pki,
                            hint,
                        )
                    })?,
            };
            revoke_certificates(ctx, &ca, serial.as_deref(), member.as_deref())
        }
        (Some(_), ..) => Err(Failure::misplaced_option(Tierce::Pki, "a folder")),
    }
}

/// Waits up to 15 s for the new certificates, because a `join` fails until they are in use.
fn replace_authority(ctx: &CliContext) -> Result<Exit, Failure> {
    let pki = load_local_config("").ok().map(|config| config.pki_dir());
    let load_list = || KeyList::load(pki.as_ref()?);
    let old_version = load_list().map(|list| list.version());
    let message = "Open invitations stop working. If the site of the old authority is not \
                   connected, it is removed for good. Go on?";
    let client = local::daemon_client(ctx);
    let exit = confirm_and_submit(ctx, &client, message, ControlOp::NewAuthority)?;
    let is_pending = |list: KeyList| {
        Some(list.version()) == old_version
            || list.certificates().any(|c| list.needs_renewal(c, SystemTime::now()))
    };
    for _ in 0..150 {
        if !matches!(exit, Exit::Ok) || !load_list().is_some_and(is_pending) {
            break;
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    Ok(exit)
}

/// Writes 32 random bytes to a file that only its owner can read. Fails if the file exists.
pub(crate) fn create_ring_key(to: &Path) -> Result<(), Failure> {
    let mut key = [0; 32];
    let result = File::open("/dev/urandom").and_then(|mut random| random.read_exact(&mut key));
    let dir = |dir| DirBuilder::new().recursive(true).mode(0o700).create(dir);
    let result = result.and_then(|()| to.parent().map_or(Ok(()), dir));
    result.and_then(|()| AtomicWrite::durable().create_new().write(to, key.as_slice())).map_err(
        |e| {
            let exists = e.kind() == std::io::ErrorKind::AlreadyExists;
            Failure::new(
                if exists { codes::INVALID_STATE } else { codes::ERROR },
                format!("cannot create the key {}: {e}", to.display()),
                "nothing was changed",
                remedy!("ls -l {}", to.display()),
                remedy!("name a new file in a folder that you may write"),
            )
        },
    )
}

fn issue_certificate(
    ctx: &CliContext,
    ca: &Path,
    role: Role,
    member: &str,
    dir: &Path,
    force: bool,
) -> Result<Exit, Failure> {
    let name = parse_member_name(member)?;
    if !force && dir.join(KEY_FILE).exists() {
        return Err(key_exists_error(dir));
    }
    let info = open_ca(ca)?.issue_to_dir(role, &name, dir).map_err(|e| pki_failure(&e))?;
    print_certificate(ctx, &info, dir, "made")
}

/// Loads agent.toml, for commands that were given no directory. `command` is the `pki` subcommand
/// to show in the help hint, with a leading space.
fn load_local_config(command: &str) -> Result<Config, Failure> {
    let path = default_config_path();
    Config::load(&path).map_err(|_| {
        Failure::new(
            codes::USAGE,
            format!("no directory was given, and {} cannot be loaded", path.display()),
            "nothing was done",
            remedy!("{}{command} --help", Tierce::Pki),
            remedy!("--ca with the authority's folder, or --dir with a member's"),
        )
    })
}

fn key_exists_error(dir: &Path) -> Failure {
    let dir_name = dir.display();
    Failure::new(
        codes::INVALID_STATE,
        format!("{dir_name} has a member's key already"),
        "nothing was changed",
        Tierce::PkiDir(&dir_name),
        remedy!("choose another folder; --force replaces the key and its certificate"),
    )
}

pub(crate) fn open_ca(dir: &Path) -> Result<Ca, Failure> {
    let path = dir.join("ca-key.pem");
    secret::check_permissions(&path)
        .map_err(|source| pki_failure(&PkiError::Io { path, source }))?;
    Ca::open(dir).map_err(|e| pki_failure(&e))
}

fn init_ca(ctx: &CliContext, tenant: &str, dir: &Path) -> Result<Exit, Failure> {
    let tenant = Tenant::new(tenant).map_err(|e| invalid_identity_failure(&e))?;
    let ca = Ca::init(dir, &tenant).map_err(|e| pki_failure(&e))?;
    let fingerprint = ca.fingerprint().to_string();
    if ctx.out.is_machine_readable() {
        ctx.out.print_serialized(
            &json!({ "tenant": tenant, "dir": dir, "fingerprint": fingerprint }),
        )?;
    } else {
        ctx.out.print_line(&format!("authority of tenant {tenant} made in {}", dir.display()))?;
        ctx.out.print_line(&format!("fingerprint {fingerprint}"))?;
        eprintln!(
            "keep that folder private and copy it to a safe place: it can certify new members"
        );
        let dir_name = dir.display();
        eprintln!("next: {}", Tierce::PkiIssue(&"NAME", &dir_name, &"site", &"DIR"));
    }
    Ok(Exit::Ok)
}

/// Creates and prints an invitation with which a member gets only its certificate, and no
/// configuration.
pub(crate) fn print_certificate_only_invitation(
    ctx: &CliContext,
    ca: &Path,
    role: Role,
    member: &str,
    addresses: &[String],
    ttl: Duration,
) -> Result<Exit, Failure> {
    let invitation = open_ca(ca)?
        .invite(role, &parse_member_name(member)?, addresses, ttl)
        .map_err(|e| pki_failure(&e))?;
    let expires = format_utc(invitation.expires_at);
    if ctx.out.is_machine_readable() {
        ctx.out.print_serialized(&json!({
            "joinString": invitation.to_string(),
            "identity": invitation.identity.to_uri(),
            "addresses": invitation.addresses,
            "ca": invitation.ca_fingerprint.to_string(),
            "expires": expires,
        }))?;
    } else {
        eprintln!("invitation of {}; it works once, until {expires}:", invitation.identity);
        ctx.out.print_line(&invitation.to_string())?;
        eprintln!("next, at the new member: {}, and paste it", Tierce::JoinFromStdin(&"DIR"));
    }
    Ok(Exit::Ok)
}

fn list_certificates_and_invitations(ctx: &CliContext, dir: &Path) -> Result<Exit, Failure> {
    let ca = open_ca(dir)?;
    let listing = ca.inventory().map_err(|e| pki_failure(&e))?;
    let now = SystemTime::now();
    let in_use = current_serial_by_identity(&listing.certificates);
    let state = |c: &IssuedCertInfo| {
        certificate_state_label(c, in_use.get(&machine_of(c)) == Some(&&c.serial), now)
    };
    let label = |s: InvitationState| match s {
        InvitationState::Open => "open",
        InvitationState::Used => "used",
        InvitationState::Expired => "expired",
    };
    let warnings: Vec<String> = listing
        .certificates
        .iter()
        .filter(|c| matches!(state(c).0, "ending" | "ended"))
        .map(|c| {
            format!(
                "the certificate of {} ends {}",
                c.identity,
                format_time_with_age(c.not_after, now)
            )
        })
        .collect();
    if ctx.out.is_machine_readable() {
        let certificates: Vec<Value> = listing
            .certificates
            .iter()
            .map(|c| {
                json!({ "identity": c.identity.to_uri(), "serial": c.serial.to_string(),
                        "node": c.node, "ends": format_utc(c.not_after), "state": state(c).0,
                        "revoked": c.is_revoked })
            })
            .collect();
        let invites: Vec<Value> = listing
            .invitations
            .iter()
            .map(|i| {
                json!({ "identity": i.identity.to_uri(), "expires": format_utc(i.expires_at),
                        "state": label(i.state) })
            })
            .collect();
        ctx.out.print_serialized(&json!({
            "tenant": ca.tenant(), "fingerprint": ca.fingerprint().to_string(),
            "certificates": certificates, "invitations": invites, "warnings": warnings,
        }))?;
        return Ok(Exit::Ok);
    }
    let colour = ctx.out.uses_colour();
    let mut text = format!("tenant {}, authority {}\n", ca.tenant(), ca.fingerprint());
    let mut table = Table::new(&["MEMBER", "ROLE", "STATE", "ENDS", "SERIAL"]);
    for c in &listing.certificates {
        let (label, tone) = state(c);
        let (name, role) = (machine_of(c), c.identity.role.as_str());
        let (state, ends) = (Cell::with_tone(label, tone), format_time_with_age(c.not_after, now));
        table.push_row(vec![
            name.into(),
            role.into(),
            state,
            ends.into(),
            c.serial.to_string().into(),
        ]);
    }
    let mut invites = Table::new(&["INVITED", "ROLE", "STATE", "EXPIRES"]);
    for i in &listing.invitations {
        let (name, role) = (i.identity.name.as_str(), i.identity.role.as_str());
        let expires = format_time_with_age(i.expires_at, now);
        invites.push_row(vec![name.into(), role.into(), label(i.state).into(), expires.into()]);
    }
    for table in [table, invites] {
        let rendered = table.render(colour);
        if !rendered.is_empty() {
            text.push('\n');
            text.push_str(&rendered);
        }
    }
    ctx.out.print(&text)?;
    for warning in warnings {
        eprintln!("warning: {warning}; {}", Tierce::Status);
    }
    Ok(Exit::Ok)
}

fn machine_of(c: &IssuedCertInfo) -> String {
    c.node
        .as_ref()
        .map_or_else(|| c.identity.name.to_string(), |node| format!("{}/{node}", c.identity.name))
}

/// Maps each machine to the serial of its most recent unrevoked certificate.
fn current_serial_by_identity(certificates: &[IssuedCertInfo]) -> BTreeMap<String, &Serial> {
    let live = certificates.iter().filter(|c| !c.is_revoked);
    live.map(|c| (machine_of(c), &c.serial)).collect()
}

fn certificate_state_label(
    c: &IssuedCertInfo,
    in_use: bool,
    now: SystemTime,
) -> (&'static str, Tone) {
    let remaining = c.not_after.duration_since(now).unwrap_or_default();
    match (c.is_revoked, in_use, remaining) {
        (true, ..) => ("revoked", Tone::Plain),
        (_, false, _) => ("replaced", Tone::Plain),
        (_, true, Duration::ZERO) => ("ended", Tone::Bad),
        (_, true, remaining) if remaining < CERTIFICATE_EXPIRY_MARGIN => ("ending", Tone::Warn),
        _ => ("good", Tone::Good),
    }
}

fn revoke_certificates(
    ctx: &CliContext,
    dir: &Path,
    serial: Option<&str>,
    member: Option<&str>,
) -> Result<Exit, Failure> {
    let ca = open_ca(dir)?;
    let (target, text) = match (serial, member) {
        (Some(serial), _) => {
            let parsed = serial.parse::<Serial>().map_err(|e| {
                Failure::from_diagnosis(codes::USAGE, e.diagnose(), Tierce::PkiCa(&"DIR"))
            })?;
            (RevocationTarget::Serial(parsed), format!("certificate {serial}"))
        }
        (None, Some(member)) => (
            RevocationTarget::Member(parse_member_name(member)?),
            format!("every certificate of {member}"),
        ),
        (None, None) => {
            return Err(Failure::new(
                codes::USAGE,
                "no certificate was specified",
                "nothing was revoked",
                Tierce::PkiCa(&"DIR"),
                remedy!("--serial with its number, or --name for all of a member"),
            ));
        }
    };
    confirm::confirm_change(
        ctx,
        &format!("{text} of tenant {} will be revoked. Go on?", ca.tenant()),
    )?;
    let count = ca.revoke(&target).map_err(|e| pki_failure(&e))?;
    if ctx.out.is_machine_readable() {
        ctx.out.print_serialized(&json!({ "revoked": count }))?;
    } else {
        ctx.out.print_line(&format!("{text} revoked ({count})"))?;
        eprintln!("sites enforce it within 10 minutes, arbitrators within an hour");
    }
    Ok(Exit::Ok)
}

fn rotate_certificate(ctx: &CliContext, args: &RotateArgs) -> Result<Exit, Failure> {
    let (info, dir) = match (&args.ca, &args.member_dir, &args.dir) {
        (Some(ca), Some(member), _) => {
            (open_ca(ca)?.rotate_member_credentials(member).map_err(|e| pki_failure(&e))?, member)
        }
        (_, _, Some(dir)) => {
            let renewed = block_on(join::replace_key(dir, &args.addresses))?;
            (renewed.map_err(|e| join_failure(&e))?, dir)
        }
        _ => {
            let config = load_local_config(" rotate")?;
            let info = rotate_local_key(&config)?;
            return print_certificate(ctx, &info, &config.pki_dir(), "renewed");
        }
    };
    print_certificate(ctx, &info, dir, "renewed")
}

/// The nodes of a site may share a key, which must stay valid for the others. So each node asks for
/// a key under its own name.
fn rotate_local_key(config: &Config) -> Result<CertInfo, Failure> {
    let host_name = || std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let node_name = || config.node.clone().unwrap_or_else(|| host_name().trim().to_owned());
    let (node, dir) = (config.cluster.is_some().then(node_name), config.pki_dir());
    if let Some(ca) = config.current_ca_dir() {
        let rotated = open_ca(ca)?.rotate_machine_credentials(&dir, node.as_deref());
        return rotated.map_err(|e| pki_failure(&e));
    }
    block_on(join::replace_machine_key(&dir, node, &config.authority_addresses()))?
        .map_err(|e| join_failure(&e))
}

fn show_member_certificate(ctx: &CliContext, dir: &Path) -> Result<Exit, Failure> {
    let info = MemberCredentials::load(dir).map_err(|e| pki_failure(&e))?.cert_info;
    print_certificate(ctx, &info, dir, "found")
}

pub(crate) fn print_certificate(
    ctx: &CliContext,
    info: &CertInfo,
    dir: &Path,
    verb: &str,
) -> Result<Exit, Failure> {
    let now = SystemTime::now();
    if ctx.out.is_machine_readable() {
        ctx.out.print_serialized(&json!({
            "identity": info.identity.to_uri(), "dir": dir, "serial": info.serial.to_string(),
            "begins": format_utc(info.not_before), "ends": format_utc(info.not_after),
            "fingerprint": info.fingerprint.to_string(), "ending": info.needs_expiry_warning(now),
        }))?;
    } else {
        let ends = format_time_with_age(info.not_after, now);
        let (identity, dir_name) = (&info.identity, dir.display());
        ctx.out.print_line(&format!(
            "certificate of {identity} {verb} in {dir_name}; it ends {ends}"
        ))?;
    }
    if info.needs_expiry_warning(now) {
        eprintln!(
            "warning: it ends {}; {}",
            format_time_with_age(info.not_after, now),
            Tierce::PkiRotate
        );
    }
    Ok(Exit::Ok)
}

pub(crate) fn block_on<F: Future>(future: F) -> Result<F::Output, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|e| {
        Failure::new(
            codes::ERROR,
            format!("cannot start the async runtime: {e}"),
            "no request was sent and nothing was changed",
            remedy!("ulimit -n"),
            remedy!("raise the limit, then try again"),
        )
    })?;
    let output = runtime.block_on(future);
    // Do not wait for a DNS lookup that is still pending.
    runtime.shutdown_background();
    Ok(output)
}

pub(crate) fn parse_member_name(text: &str) -> Result<Name, Failure> {
    Name::new(text).map_err(|e| invalid_identity_failure(&e))
}

pub(crate) fn invalid_identity_failure(e: &IdentityError) -> Failure {
    Failure::from_diagnosis(codes::USAGE, e.diagnose(), Tierce::PkiHelp)
}

pub(crate) fn pki_failure(e: &PkiError) -> Failure {
    let code = match e {
        PkiError::InvalidIdentity(_) | PkiError::InvalidInvitation(_) => codes::USAGE,
        PkiError::NothingToRevoke(_) => codes::NOT_FOUND,
        PkiError::InvalidFile { .. } => codes::INVALID_FILE,
        PkiError::Io { source, .. } if source.kind() == std::io::ErrorKind::NotFound => {
            codes::NOT_FOUND
        }
        _ => codes::ERROR,
    };
    Failure::from_diagnosis(code, e.diagnose(), remedy!("{}; ls -l the folder", Tierce::Pki))
}

pub(crate) fn join_failure(e: &JoinError) -> Failure {
    let code = match e {
        JoinError::Pki(e) => return pki_failure(e),
        JoinError::Unreachable { .. } | JoinError::Refused(JoinRefusal::Internal) => {
            codes::UNAVAILABLE
        }
        JoinError::InvalidAddresses(_) => codes::USAGE,
        JoinError::Refused(JoinRefusal::NotListed) => codes::INVALID_STATE,
        JoinError::Refused(JoinRefusal::Expired | JoinRefusal::Voided) => codes::INVITATION_EXPIRED,
        JoinError::Refused(JoinRefusal::UnknownSecret) => codes::NOT_FOUND,
        _ => codes::ERROR,
    };
    let inspect = remedy!("{}, at the authority", Tierce::PkiCa(&"DIR"));
    let diagnosis = match e {
        // The authority's refusal cannot describe the effect on this machine, so add it here.
        JoinError::Refused(_) => e.diagnose().with_effect("nothing was changed here"),
        _ => e.diagnose(),
    };
    Failure::from_diagnosis(code, diagnosis, inspect)
}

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
    fn only_current_certificate_is_flagged_as_expiring() {
        let now = UNIX_EPOCH + Duration::from_hours(1_000_000);
        let issued = |serial: &str, days: u64, revoked: bool| IssuedCertInfo {
            identity: Identity::new("shop", Role::Site, "paris").unwrap(),
            node: None,
            serial: serial.parse().unwrap(),
            not_after: now + Duration::from_hours(days * 24),
            is_revoked: revoked,
        };
        let all = [issued("01", 5, false), issued("02", 10, false), issued("03", 80, true)];
        let in_use = current_serial_by_identity(&all);
        let states: Vec<&str> = all
            .iter()
            .map(|c| {
                certificate_state_label(c, in_use.get(&machine_of(c)) == Some(&&c.serial), now).0
            })
            .collect();
        assert_eq!(states, ["replaced", "ending", "revoked"]);
        assert_eq!(certificate_state_label(&issued("04", 80, false), true, now).0, "good");
        assert_eq!(certificate_state_label(&issued("05", 0, false), true, now).0, "ended");
    }

    #[test]
    fn join_refusals_map_to_exit_codes() {
        let code = |r: JoinRefusal| join_failure(&JoinError::Refused(r)).view.exit_code;
        assert_eq!(code(JoinRefusal::Expired), codes::INVITATION_EXPIRED);
        assert_eq!(code(JoinRefusal::UnknownSecret), codes::NOT_FOUND);
        assert_eq!(code(JoinRefusal::AlreadyUsed), codes::ERROR);
        let used = join_failure(&JoinError::Refused(JoinRefusal::AlreadyUsed)).view;
        assert_eq!(used.effect, "nothing was changed here");
        assert!(used.safer_alternative.contains("revoke that member"), "{used:?}");
        let e = JoinError::Unreachable { failed_attempts: "a:1: no answer in time".to_owned() };
        assert_eq!(join_failure(&e).view.exit_code, codes::UNAVAILABLE);
    }
}
