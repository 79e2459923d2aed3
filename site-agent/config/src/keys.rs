//! Checks the keys, certificates, programs and users that the file names, and who may read the
//! keys. They are not part of the file: a start can depend on them, but a reload does not.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;

use nix::unistd::User;
use tierce_link::pki::{CRL_FILE, KEY_FILE, MemberDir};
use tierce_link::{Ca, PkiError};
use tierce_remedy::Verb;
use tierce_store::secret;
use tierce_trace::is_secret_key;

use crate::check::{Diagnostic, Level};
use crate::types::Config;

/// Checks the folders `pki` and `ca`, and the file itself. Skips what does not exist yet or is not
/// readable by the caller.
pub fn check_keys(config: &Config, file: &Path) -> Vec<Diagnostic> {
    let mut found = Vec::new();
    let mut say = |level, place: &str, what: String, next: String| {
        found.push(Diagnostic { level, what, place: place.to_owned(), line: None, next });
    };
    let pki = config.pki_dir();
    let key = pki.join(KEY_FILE);
    if is_open(&key) {
        let what = format!("others may read {}: the agent does not start", key.display());
        say(Level::Error, "pki", what, format!("chmod 600 {}", key.display()));
    }
    match MemberDir::load(&pki).map(|member| member.info.identity) {
        Ok(who) if who.tenant.as_str() != config.tenant || who.name.as_str() != config.site => {
            let what = format!("{} has the certificate of {who}", pki.display());
            say(Level::Error, "pki", what, "put this site's own folder there".to_owned());
        }
        Err(_) if config.cluster.is_some() && matches!(key.try_exists(), Ok(false)) => {
            let what = "this node has no certificate: its agent does not start".to_owned();
            let next =
                format!("on the first machine: {}; on any other: {}", Verb::Init, Verb::Join);
            say(Level::Warning, "pki", what, next);
        }
        Err(PkiError::Damaged { path, what }) => {
            let next = if path.ends_with(CRL_FILE) {
                "delete that file: the agent fetches the list again"
            } else {
                "restore it from a copy, or issue the folder again"
            };
            let what = format!("{}: {what}: the agent does not start", path.display());
            say(Level::Error, "pki", what, next.to_owned());
        }
        Ok(_) | Err(_) => {}
    }
    if let Some(dir) = &config.ca
        && let Some((why, next)) = unusable(dir, &pki)
    {
        let what = format!("{why}: no member can join, and no certificate is renewed");
        say(Level::Warning, "ca", what, next);
    }
    for key in config.node_settings().into_iter().flat_map(|node| node.keys) {
        if matches!(key.try_exists(), Ok(false)) {
            let what = format!("{} is missing: the node does not start", key.display());
            let next =
                format!("on the first machine: {}; on any other: {}", Verb::Init, Verb::Join);
            say(Level::Warning, "[cluster] keys", what, next);
        } else if is_open(&key) {
            let what = format!("others may read {}: the node does not start", key.display());
            say(Level::Error, "[cluster] keys", what, format!("chmod 600 {}", key.display()));
        }
    }
    for (place, what) in absent(config) {
        say(Level::Warning, &place, what, "create it, or correct the name".to_owned());
    }
    if let Some(place) = secret_in(config)
        && is_open(file)
    {
        let what = "it holds a password, and others may read the file".to_owned();
        say(Level::Warning, &place, what, format!("chmod 600 {}", file.display()));
    }
    found
}

/// What alerts and names need, and this machine lacks: the place in the file, and a sentence.
fn absent(config: &Config) -> Vec<(String, String)> {
    let file = |path: &Path| {
        matches!(path.try_exists(), Ok(false)).then(|| format!("{} is missing", path.display()))
    };
    let user = |name: &str| {
        matches!(User::from_name(name), Ok(None)).then(|| format!("there is no user {name}"))
    };
    let alerts = config.alerts.iter().filter_map(|alert| {
        let why = file(alert.program.first()?.as_ref()).or_else(|| user(alert.user.as_ref()?))?;
        Some((format!("[[alert]] {}", alert.name), format!("{why}: the alert is never sent")))
    });
    let names = config.tickets.iter().filter_map(|t| {
        let why = file(t.dns.as_ref()?.route53.as_ref()?.ca_file.as_ref()?)?;
        Some((format!("[[ticket]] {}", t.name), format!("{why}: the name cannot be changed")))
    });
    alerts.chain(names).collect()
}

/// Whether other users may read it. An OS error does not count as readable.
fn is_open(path: &Path) -> bool {
    secret::check(path).is_err_and(|e| e.raw_os_error().is_none())
}

/// Why the authority's folder does not serve this member, and what to do.
fn unusable(dir: &Path, pki: &Path) -> Option<(String, String)> {
    let key = dir.join("ca-key.pem");
    if is_open(&key) {
        let why = format!("others may read {}", key.display());
        return Some((why, format!("chmod 600 {}", key.display())));
    }
    let restore = "restore the folder from a copy, or see docs/trust.md for a new authority";
    match Ca::open(dir).and_then(|ca| ca.has_made(pki)) {
        Err(PkiError::File { path, source })
            if source.kind() == ErrorKind::NotFound && path.starts_with(dir) =>
        {
            Some((format!("{} is missing", path.display()), restore.to_owned()))
        }
        Err(PkiError::Damaged { path, what }) => {
            Some((format!("{}: {what}", path.display()), restore.to_owned()))
        }
        Err(PkiError::OtherAuthority { .. }) => Some((
            format!("the authority in {} did not make {}", dir.display(), pki.display()),
            "name the folder of the one that did, then restart the agent".to_owned(),
        )),
        Ok(()) | Err(_) => None,
    }
}

/// Where the file says a password, if it does.
fn secret_in(config: &Config) -> Option<String> {
    let tells = |params: &BTreeMap<String, String>| {
        params.iter().any(|(name, value)| is_secret_key(name) && !value.is_empty())
    };
    let fence = config.fences.iter().find(|f| f.devices.iter().any(|d| tells(&d.params)));
    let resources = config.tickets.iter().flat_map(|t| t.resources.iter().map(move |r| (t, r)));
    let mut resources = resources.filter(|(_, r)| tells(&r.params));
    // The URL of a webhook is its password.
    let is_url = |recipient: &String| recipient.contains("://");
    let alert = config.alerts.iter().find(|a| tells(&a.params) || a.recipient.iter().any(is_url));
    let alert = alert.map(|alert| format!("[[alert]] {}", alert.name));
    fence.map(|f| format!("[[fence]] {}", f.site)).or(alert).or_else(|| {
        resources.next().map(|(t, r)| format!("[[ticket]] {}, resource {}", t.name, r.id))
    })
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt as _;

    use tierce_link::pki::Revoke;
    use tierce_link::{Name, Role, Tenant};

    use super::*;
    use crate::tests::{changed, sound};

    fn allow(path: &Path, mode: u32) {
        fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
    }

    /// A site's folders, which others may enter, and its configuration.
    fn site(dir: &Path) -> (Ca, Config) {
        allow(dir, 0o755);
        let ca = Ca::init(&dir.join("ca"), &Tenant::new("shop").unwrap()).unwrap();
        let pki = dir.join("pki");
        ca.issue_to(Role::Site, &Name::new("paris").unwrap(), &pki).unwrap();
        for folder in ["ca", "pki"] {
            allow(&dir.join(folder), 0o755);
        }
        (ca, Config { pki: Some(pki), ca: Some(dir.join("ca")), ..sound() })
    }

    fn said(config: &Config) -> Vec<String> {
        check_keys(config, Path::new("/none/agent.toml")).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn what_would_refuse_a_start_is_an_error_before_it() {
        let dir = tempfile::tempdir().unwrap();
        let (ca, config) = site(dir.path());
        assert_eq!(said(&config), [] as [&str; 0]);
        let one = |word: &str, level: &str| {
            let said = said(&config);
            assert!(said.len() == 1 && said[0].starts_with(level), "{word}: {said:?}");
            assert!(said[0].contains(word), "{word}: {said:?}");
        };
        let pki = dir.path().join("pki");
        allow(&pki.join("key.pem"), 0o644);
        one("chmod 600", "error");
        allow(&pki.join("key.pem"), 0o600);
        // The list of another authority.
        let other = tempfile::tempdir().unwrap();
        let (theirs, _) = site(other.path());
        theirs.revoke(&Revoke::Member(Name::new("paris").unwrap())).unwrap();
        fs::copy(other.path().join("ca/crl.pem"), pki.join("crl.pem")).unwrap();
        one("did not sign", "error");
        fs::remove_file(pki.join("crl.pem")).unwrap();
        ca.issue_to(Role::Site, &Name::new("rome").unwrap(), &pki).unwrap();
        one("certificate of", "error");
    }

    #[test]
    fn an_alert_or_a_name_that_could_never_work_here_is_reported() {
        let alert = "[[alert]]\nname = 'a'\nprogram = ['/bin/sh']\nuser = 'root'\n";
        let name = "[[ticket]]\nname = 'n'\n[ticket.dns]\nzone = 'z.'\nname = 'n.z.'\nttl = 5\n\
                    addresses = ['::1']\nroute53 = { hosted-zone = 'Z1', ca-file = '/dev/null' }";
        for (old, new, words) in [
            ("", "", "[]"),
            ("/bin/sh", "/none", "/none is missing"),
            ("root", "rooot", "no user rooot"),
            ("/dev/null", "/none", "/none is missing"),
            ("= 5", "= 4294967295", "TTL"),
        ] {
            let text = crate::SOUND.to_owned() + &[alert, name].concat().replace(old, new);
            let said = Config::parse(&text, "x".as_ref())
                .map_or_else(|e| e.to_string(), |config| format!("{:?}", absent(&config)));
            assert!(said.contains(words), "{new}: {said}");
        }
    }

    #[test]
    fn an_authority_that_does_not_serve_is_a_warning() {
        let (dir, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let ((_, config), (_, theirs)) = (site(dir.path()), site(other.path()));
        for (ca, word) in [(theirs.ca, "did not make"), (Some("/none".into()), "missing")] {
            let said = said(&Config { ca, ..config.clone() });
            assert!(said.len() == 1 && said[0].starts_with("warning: ca: "), "{said:?}");
            assert!(said[0].contains(word), "{said:?}");
        }
        allow(&dir.path().join("ca/ca-key.pem"), 0o640);
        assert!(said(&config)[0].contains("ca-key.pem"));
    }

    #[test]
    fn a_file_with_a_password_is_for_its_owner() {
        let dir = tempfile::tempdir().unwrap();
        allow(dir.path(), 0o755);
        let file = dir.path().join("agent.toml");
        fs::write(&file, "").unwrap();
        let with = changed("state = ", "passwd = \"x\", state = ");
        for (config, mode, warnings) in
            [(sound(), 0o644, 0), (with.clone(), 0o644, 1), (with, 0o600, 0)]
        {
            allow(&file, mode);
            let found = check_keys(&config, &file);
            assert_eq!(found.len(), warnings, "{mode:o}: {found:?}");
            assert!(found.iter().all(|f| f.level == Level::Warning), "{found:?}");
        }
    }
}
