//! Talks to a directory through OpenLDAP's `ldapsearch` and `ldapmodify`.

use std::io;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use clap::Args;
use tierce_ldap::{Error, MAX_CIB_BYTES, SiteTree};
use tierce_remedy::{Remedy, Verb, remedy};
use tierce_sys::process::{CaptureLimit, ProgramRunner};

use crate::failure::Failure;
use crate::format::{escape_controls, format_duration};
use crate::{CliContext, codes, pki};

/// One run of `ldapmodify` gets this many records. The timeout applies to each run.
const LDIF_RECORDS_PER_BATCH: usize = 100;
const MAX_STDERR_BYTES: usize = 4096;

// `ldapsearch` and `ldapmodify` use these LDAP result codes (RFC 4511) as their exit codes.
const SIZE_LIMIT_EXCEEDED: i32 = 4;
const STRONGER_AUTH_REQUIRED: i32 = 8;
const REFERRAL: i32 = 10;
const NO_SUCH_ATTRIBUTE: i32 = 16;
const UNDEFINED_ATTRIBUTE_TYPE: i32 = 17;
const INVALID_SYNTAX: i32 = 21;
const NO_SUCH_OBJECT: i32 = 32;
const INVALID_CREDENTIALS: i32 = 49;
const INSUFFICIENT_ACCESS_RIGHTS: i32 = 50;
const ENTRY_ALREADY_EXISTS: i32 = 68;

#[derive(Clone, Debug)]
struct LdapUrl {
    server: String,
    dn: String,
}

fn parse_url(text: &str) -> Result<LdapUrl, &'static str> {
    const SYNTAX_HINT: &str =
        "write ldaps://HOST/cn=SITE,BASE, or the same with ldap:// or ldapi://";
    let (scheme, rest) = text.split_once("://").ok_or(SYNTAX_HINT)?;
    let (host, dn) = rest.split_once('/').ok_or(SYNTAX_HINT)?;
    let is_site = dn.to_ascii_lowercase().starts_with("cn=");
    if !["ldap", "ldaps", "ldapi"].contains(&scheme) || host.contains([' ', ',', '@']) || !is_site {
        return Err(SYNTAX_HINT);
    }
    if dn.contains(['?', '%']) {
        return Err("write the entry's name as it is, without a query or percent-encoding");
    }
    Ok(LdapUrl { server: format!("{scheme}://{host}"), dn: dn.to_owned() })
}

/// The location of a site's LDAP entries, and the credentials for them.
#[derive(Clone, Debug, Args)]
pub(super) struct LdapDirectory {
    /// The site's entry, such as `ldaps://host/cn=paris,dc=example,dc=org`. The scheme ldap
    /// requires StartTLS, and ldapi is a local socket.
    #[arg(value_parser = parse_url)]
    url: LdapUrl,
    /// Log in with this name [default: the Unix user with ldapi, and otherwise anonymous].
    #[arg(long, value_name = "DN", requires = "password_file")]
    bind: Option<String>,
    /// The file with the password. It must not end with a line break.
    #[arg(long, value_name = "PATH", requires = "bind")]
    password_file: Option<PathBuf>,
    /// Trust the certificate authorities in this file [default: those of ldap.conf].
    #[arg(long, value_name = "PATH")]
    ca_file: Option<PathBuf>,
}

/// A failed run of `ldapsearch` or `ldapmodify`.
struct LdapToolError {
    /// `None` if the program did not start, timed out or was killed.
    exit_code: Option<i32>,
    message: String,
}

impl LdapDirectory {
    pub(super) fn dn(&self) -> &str {
        &self.url.dn
    }

    /// Reads the site's LDAP entry and its children. Returns `None` if that entry does not exist.
    pub(super) fn read_tree(&self, ctx: &CliContext) -> Result<Option<SiteTree>, Failure> {
        let mut text = String::new();
        for (scope, class) in [("base", "tierceSite"), ("one", "tierceObject")] {
            let filter = format!("(objectClass={class})");
            let args = ["-LLL", "-a", "never", "-b", self.dn(), "-s", scope, &filter];
            match pki::block_on(self.run_ldap_tool(ctx, "ldapsearch", &args, ""))? {
                Ok(ldif) => text += &ldif,
                Err(LdapToolError { exit_code: Some(NO_SUCH_OBJECT), .. }) => return Ok(None),
                Err(error) => return Err(self.tool_failure(&error)),
            }
        }
        SiteTree::from_ldif(&text).map(Some).map_err(|e| self.invalid_tree_failure(&e))
    }

    /// Applies the records in order, and stops at the first that fails.
    pub(super) fn apply_ldif_records(
        &self,
        ctx: &CliContext,
        records: &[String],
    ) -> Result<(), Failure> {
        for (n, batch) in records.chunks(LDIF_RECORDS_PER_BATCH).enumerate() {
            if n > 0 {
                eprintln!("wrote {} of {} entries", n * LDIF_RECORDS_PER_BATCH, records.len());
            }
            let result =
                pki::block_on(self.run_ldap_tool(ctx, "ldapmodify", &[], &batch.concat()))?;
            result.map_err(|error| self.tool_failure(&error))?;
        }
        Ok(())
    }

    fn connection_args(&self) -> Vec<&str> {
        let server = self.url.server.as_str();
        let mut args = vec!["-H", server];
        args.extend(server.starts_with("ldap:").then_some("-ZZ"));
        match (&self.bind, &self.password_file) {
            (Some(dn), Some(file)) => {
                args.extend(["-x", "-D", dn, "-y", file.to_str().unwrap_or_default()]);
            }
            _ if server.starts_with("ldapi:") => args.extend(["-Q", "-Y", "EXTERNAL"]),
            _ => args.push("-x"),
        }
        args
    }

    async fn run_ldap_tool(
        &self,
        ctx: &CliContext,
        program: &str,
        args: &[&str],
        input: &str,
    ) -> Result<String, LdapToolError> {
        let mut command = Command::new(program);
        command.args(self.connection_args()).args(args).env("LDAPTLS_REQCERT", "demand");
        command.envs(self.ca_file.iter().map(|file| ("LDAPTLS_CACERT", file)));
        let timeout: Duration =
            ctx.globals.timeout.unwrap_or(tierce_output::limits::DEFAULT_IDLE_TIMEOUT);
        let runner = ProgramRunner {
            stdin: input.as_bytes(),
            stdout_limit: CaptureLimit::Head(MAX_CIB_BYTES),
            stderr_limit: CaptureLimit::Head(MAX_STDERR_BYTES),
            ..ProgramRunner::foreground(timeout)
        };
        let (code, message) = match runner.output(&mut command).await {
            Ok(out) if out.status.success() => {
                return Ok(String::from_utf8_lossy(&out.stdout).into_owned());
            }
            Ok(out) if out.stderr.is_empty() => (out.status.code(), out.status.to_string()),
            Ok(out) => {
                let error = String::from_utf8_lossy(&out.stderr);
                (out.status.code(), error.split_whitespace().collect::<Vec<_>>().join(" "))
            }
            Err(e) if e.kind() == io::ErrorKind::NotFound => {
                (None, format!("{e}; the package ldap-utils or openldap-clients has it"))
            }
            Err(e) if e.kind() == io::ErrorKind::TimedOut => {
                (None, format!("no answer within {}", format_duration(timeout)))
            }
            Err(e) => (None, e.to_string()),
        };
        Err(LdapToolError { exit_code: code, message: format!("{program}: {message}") })
    }

    fn tool_failure(&self, error: &LdapToolError) -> Failure {
        let (code, next) = match error.exit_code.unwrap_or_default() {
            SIZE_LIMIT_EXCEEDED => {
                (codes::UNAVAILABLE, remedy!("raise the server's size limit for this account"))
            }
            REFERRAL => {
                (codes::UNAVAILABLE, remedy!("if you trust the other server, name it in the URL"))
            }
            NO_SUCH_ATTRIBUTE | ENTRY_ALREADY_EXISTS => {
                (codes::TRY_AGAIN, remedy!("another export ran; compare, then try again"))
            }
            UNDEFINED_ATTRIBUTE_TYPE | INVALID_SYNTAX => (
                codes::UNAVAILABLE,
                remedy!("load /usr/share/tierce/ldap/schema.ldif into the server"),
            ),
            NO_SUCH_OBJECT => {
                (codes::NOT_FOUND, remedy!("check that the parent entry exists, and try again"))
            }
            STRONGER_AUTH_REQUIRED | INVALID_CREDENTIALS | INSUFFICIENT_ACCESS_RIGHTS => (
                codes::UNAVAILABLE,
                remedy!("check --bind, its rights, and that the password has no line break"),
            ),
            _ => {
                (codes::UNAVAILABLE, remedy!("check the URL, the server, --ca-file and --timeout"))
            }
        };
        self.failure_with_search_hint(code, &error.message, next)
    }

    pub(super) fn invalid_tree_failure(&self, error: &Error) -> Failure {
        let next = if let Error::NoSiteEntry = error {
            remedy!("check the URL and the rights of the account")
        } else {
            remedy!("wait for a running export or a replica, or repair it: {}", Verb::CibLdapExport)
        };
        self.failure_with_search_hint(codes::INVALID_FILE, &error.to_string(), next)
    }

    pub(super) fn failure_with_search_hint(
        &self,
        code: u8,
        message: &str,
        next: Remedy,
    ) -> Failure {
        let args = [vec!["ldapsearch"], self.connection_args(), vec!["-b", self.dn(), "tierceId"]]
            .concat();
        let inspect = remedy!("{}", shlex::try_join(args).unwrap_or_default());
        let message = escape_controls(&format!("{}: {message}", self.dn()));
        Failure::new(code, message, "nothing was changed", inspect, next)
    }
}
