//! Checks the keys, certificates, programs and users that `agent.toml` refers to, and that secrets
//! are not readable by other users.
//!
//! The results depend on the state of the machine, so loading or reloading the configuration does
//! not run these checks. `tierce config check` and `tierce doctor` run them.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;

use nix::unistd::User;
use tierce_link::pki::{CRL_FILE, KEY_FILE, MemberCredentials};
use tierce_link::{Ca, PkiError};
use tierce_remedy::{Tierce, Verb};
use tierce_store::secret;
use tierce_trace::is_secret_key;

use crate::check::{Diagnostic, DiagnosticLevel};
use crate::types::Config;

/// Checks the `pki` and `ca` directories, ring keys, alert programs and the config file's
/// permissions. Skips files that the caller cannot read.
pub fn check_referenced_files(config: &Config, file: &Path) -> Vec<Diagnostic> {
    let mut diagnostics = Vec::new();
    let mut report = |level, location: &str, message: String, next: String| {
        diagnostics.push(Diagnostic {
            level,
            message,
            location: location.to_owned(),
            line: None,
            hint: next,
        });
    };
    let pki = config.pki_dir();
    let key = pki.join(KEY_FILE);
    if is_readable_by_others(&key) {
        let message = format!("others may read {}: the agent does not start", key.display());
        report(DiagnosticLevel::Error, "pki", message, format!("chmod 600 {}", key.display()));
    }
    match MemberCredentials::load(&pki).map(|member| member.cert_info.identity) {
        Ok(identity)
            if identity.tenant.as_str() != config.tenant
                || identity.name.as_str() != config.site =>
        {
            let message = format!("{} has the certificate of {identity}", pki.display());
            report(
                DiagnosticLevel::Error,
                "pki",
                message,
                "install this site's certificate there".to_owned(),
            );
        }
        Err(_) if config.cluster.is_some() && matches!(key.try_exists(), Ok(false)) => {
            let message = "this node has no certificate: its agent does not start".to_owned();
            let next =
                format!("on the first machine: {}; on any other: {}", Verb::Init, Verb::Join);
            report(DiagnosticLevel::Warning, "pki", message, next);
        }
        Err(PkiError::InvalidFile { path, reason: message }) => {
            let next = if path.ends_with(CRL_FILE) {
                "delete that file: the agent fetches the list again"
            } else {
                "restore it from a backup, or issue the certificate again"
            };
            let message = format!("{}: {message}: the agent does not start", path.display());
            report(DiagnosticLevel::Error, "pki", message, next.to_owned());
        }
        Ok(_) | Err(_) => {}
    }
    if let Some(dir) = config.current_ca_dir()
        && let Some(CaProblem { reason, hint }) = diagnose_ca_dir(dir, &pki)
    {
        let message = format!("{reason}: no member can join, and no certificate is renewed");
        report(DiagnosticLevel::Warning, "ca", message, hint);
    }
    for key in config.node_settings().into_iter().flat_map(|node| node.key_files) {
        if matches!(key.try_exists(), Ok(false)) {
            let message = format!("{} is missing: the node does not start", key.display());
            // `init` and `join` refuse a machine that is a member already.
            let next = if pki.join(KEY_FILE).exists() {
                format!(
                    "on a site's first node: {}; on any other, copy it from a node with scp -p",
                    Tierce::PkiNewRingKey(&key.display())
                )
            } else {
                format!("on the first machine: {}; on any other: {}", Verb::Init, Verb::Join)
            };
            report(DiagnosticLevel::Warning, "[cluster] keys", message, next);
        } else if is_readable_by_others(&key) {
            let message = format!("others may read {}: the node does not start", key.display());
            report(
                DiagnosticLevel::Error,
                "[cluster] keys",
                message,
                format!("chmod 600 {}", key.display()),
            );
        }
    }
    for (location, message) in find_missing_files_and_users(config) {
        report(
            DiagnosticLevel::Warning,
            &location,
            message,
            "create it, or correct the name".to_owned(),
        );
    }
    if let Some(location) = find_table_with_secret(config)
        && is_readable_by_others(file)
    {
        let message = "it holds a password, and others may read the file".to_owned();
        report(
            DiagnosticLevel::Warning,
            &location,
            message,
            format!("chmod 600 {}", file.display()),
        );
    }
    diagnostics
}

/// Returns a location and a message for each program, user or CA file that an alert or a DNS update
/// needs and this machine lacks.
fn find_missing_files_and_users(config: &Config) -> Vec<(String, String)> {
    let missing_file = |path: &Path| {
        matches!(path.try_exists(), Ok(false)).then(|| format!("{} is missing", path.display()))
    };
    let missing_user = |name: &str| {
        matches!(User::from_name(name), Ok(None)).then(|| format!("there is no user {name}"))
    };
    let alerts = config.alerts.iter().filter_map(|alert| {
        let reason = missing_file(alert.program.first()?.as_ref())
            .or_else(|| missing_user(alert.user.as_ref()?))?;
        Some((format!("[[alert]] {}", alert.name), format!("{reason}: the alert is never sent")))
    });
    let names = config.tickets.iter().filter_map(|t| {
        let reason =
            t.dns.iter().find_map(|dns| missing_file(dns.route53.as_ref()?.ca_file.as_ref()?))?;
        Some((format!("[[ticket]] {}", t.name), format!("{reason}: the name cannot be changed")))
    });
    alerts.chain(names).collect()
}

/// Returns false if the file cannot be inspected.
fn is_readable_by_others(path: &Path) -> bool {
    secret::check_permissions(path).is_err_and(|e| e.raw_os_error().is_none())
}

struct CaProblem {
    reason: String,
    hint: String,
}

/// Checks that the authority in `dir` is private and intact, and issued the certificate in `pki`.
fn diagnose_ca_dir(dir: &Path, pki: &Path) -> Option<CaProblem> {
    let key = dir.join("ca-key.pem");
    if is_readable_by_others(&key) {
        let reason = format!("others may read {}", key.display());
        return Some(CaProblem { reason, hint: format!("chmod 600 {}", key.display()) });
    }
    let restore =
        "restore the directory from a backup, or see docs/explanation/trust.md for a new authority";
    match Ca::open(dir).and_then(|ca| ca.ensure_trusted_by(pki)) {
        Err(PkiError::Io { path, source })
            if source.kind() == ErrorKind::NotFound && path.starts_with(dir) =>
        {
            Some(CaProblem {
                reason: format!("{} is missing", path.display()),
                hint: restore.to_owned(),
            })
        }
        Err(PkiError::InvalidFile { path, reason: message }) => Some(CaProblem {
            reason: format!("{}: {message}", path.display()),
            hint: restore.to_owned(),
        }),
        Err(PkiError::AuthorityMismatch { .. }) => Some(CaProblem {
            reason: format!("the authority in {} did not issue {}", dir.display(), pki.display()),
            hint: "set `ca` to the issuing authority, then restart the agent".to_owned(),
        }),
        Ok(()) | Err(_) => None,
    }
}

/// Returns the name of one table that contains a plain-text password or a webhook URL. Fence
/// devices are searched first, then alerts, then resources.
fn find_table_with_secret(config: &Config) -> Option<String> {
    let has_secret = |params: &BTreeMap<String, String>| {
        params.iter().any(|(name, value)| is_secret_key(name) && !value.is_empty())
    };
    let fence = config.fences.iter().find(|f| f.devices.iter().any(|d| has_secret(&d.params)));
    let resources = config.tickets.iter().flat_map(|t| t.resources.iter().map(move |r| (t, r)));
    let mut resources = resources.filter(|(_, r)| has_secret(&r.params));
    // A recipient that is a URL counts as a secret, because anyone who knows a webhook's URL can
    // post to it.
    let is_url = |recipient: &String| recipient.contains("://");
    let alert =
        config.alerts.iter().find(|a| has_secret(&a.params) || a.recipient.iter().any(is_url));
    let alert = alert.map(|alert| format!("[[alert]] {}", alert.name));
    fence.map(|f| format!("[[fence]] {}", f.site)).or(alert).or_else(|| {
        resources.next().map(|(t, r)| format!("[[ticket]] {}, resource {}", t.name, r.id))
    })
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt as _;

    use tierce_link::pki::RevocationTarget;
    use tierce_link::{Name, Role, Tenant};

    use super::*;
    use crate::tests::{unvalidated_config_with_edit, valid_config};

    fn chmod(path: &Path, mode: u32) {
        fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
    }

    /// Creates an authority and a certificate for the site paris under `dir`. The directories are
    /// made world-searchable, so that only the file modes protect the keys.
    fn create_site_pki(dir: &Path) -> (Ca, Config) {
        chmod(dir, 0o755);
        let ca = Ca::init(&dir.join("ca"), &Tenant::new("shop").unwrap()).unwrap();
        let pki = dir.join("pki");
        ca.issue_to_dir(Role::Site, &Name::new("paris").unwrap(), &pki).unwrap();
        for subdir in ["ca", "pki"] {
            chmod(&dir.join(subdir), 0o755);
        }
        (ca, Config { pki: Some(pki), ca_dir: Some(dir.join("ca")), ..valid_config() })
    }

    fn diagnostic_messages(config: &Config) -> Vec<String> {
        check_referenced_files(config, Path::new("/none/agent.toml"))
            .iter()
            .map(ToString::to_string)
            .collect()
    }

    #[test]
    fn exposed_key_foreign_crl_and_wrong_certificate_are_errors() {
        let dir = tempfile::tempdir().unwrap();
        let (ca, config) = create_site_pki(dir.path());
        assert_eq!(diagnostic_messages(&config), [] as [&str; 0]);
        let assert_single_diagnostic = |expected: &str, level: &str| {
            let messages = diagnostic_messages(&config);
            assert!(
                messages.len() == 1 && messages[0].starts_with(level),
                "{expected}: {messages:?}"
            );
            assert!(messages[0].contains(expected), "{expected}: {messages:?}");
        };
        let pki = dir.path().join("pki");
        chmod(&pki.join("key.pem"), 0o644);
        assert_single_diagnostic("chmod 600", "error");
        chmod(&pki.join("key.pem"), 0o600);
        // Install a revocation list signed by another authority.
        let other = tempfile::tempdir().unwrap();
        let (foreign, _) = create_site_pki(other.path());
        foreign.revoke(&RevocationTarget::Member(Name::new("paris").unwrap())).unwrap();
        fs::copy(other.path().join("ca/crl.pem"), pki.join("crl.pem")).unwrap();
        assert_single_diagnostic("did not sign", "error");
        fs::remove_file(pki.join("crl.pem")).unwrap();
        ca.issue_to_dir(Role::Site, &Name::new("rome").unwrap(), &pki).unwrap();
        assert_single_diagnostic("certificate of", "error");
    }

    #[test]
    fn missing_program_user_or_ca_file_and_bad_ttl_are_reported() {
        let alert = "[[alert]]\nname = 'a'\nprogram = ['/bin/sh']\nuser = 'root'\n";
        let name = "[[ticket]]\nname = 'n'\n[ticket.dns]\nzone = 'z.'\nname = 'n.z.'\nttl = 5\n\
                    addresses = ['::1']\nroute53 = { hosted-zone = 'Z1', ca-file = '/dev/null' }";
        for (old, new, expected) in [
            ("", "", "[]"),
            ("/bin/sh", "/none", "/none is missing"),
            ("root", "rooot", "no user rooot"),
            ("/dev/null", "/none", "/none is missing"),
            ("= 5", "= 4294967295", "TTL"),
        ] {
            let text = crate::VALID_TOML.to_owned() + &[alert, name].concat().replace(old, new);
            let messages = Config::parse(&text, "x".as_ref()).map_or_else(
                |e| e.to_string(),
                |config| format!("{:?}", find_missing_files_and_users(&config)),
            );
            assert!(messages.contains(expected), "{new}: {messages}");
        }
    }

    #[test]
    fn foreign_missing_or_exposed_ca_is_a_warning() {
        let (dir, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let ((_, config), (_, foreign)) =
            (create_site_pki(dir.path()), create_site_pki(other.path()));
        for (ca, expected) in [(foreign.ca_dir, "did not issue"), (Some("/none".into()), "missing")]
        {
            let messages = diagnostic_messages(&Config { ca_dir: ca, ..config.clone() });
            assert!(
                messages.len() == 1 && messages[0].starts_with("warning: ca: "),
                "{messages:?}"
            );
            assert!(messages[0].contains(expected), "{messages:?}");
        }
        chmod(&dir.path().join("ca/ca-key.pem"), 0o640);
        assert!(diagnostic_messages(&config)[0].contains("ca-key.pem"));
    }

    #[test]
    fn world_readable_config_with_password_warns() {
        let dir = tempfile::tempdir().unwrap();
        chmod(dir.path(), 0o755);
        let file = dir.path().join("agent.toml");
        fs::write(&file, "").unwrap();
        let with_password = unvalidated_config_with_edit("state = ", "passwd = \"x\", state = ");
        for (config, mode, warnings) in [
            (valid_config(), 0o644, 0),
            (with_password.clone(), 0o644, 1),
            (with_password, 0o600, 0),
        ] {
            chmod(&file, mode);
            let diagnostics = check_referenced_files(&config, &file);
            assert_eq!(diagnostics.len(), warnings, "{mode:o}: {diagnostics:?}");
            assert!(
                diagnostics.iter().all(|f| f.level == DiagnosticLevel::Warning),
                "{diagnostics:?}"
            );
        }
    }
}
