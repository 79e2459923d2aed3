//! Collects this machine's part of `tierce report`, whether the command runs here or at another
//! site.
//!
//! A report contains no secrets, because `Redactor` keeps only values that are known to be
//! harmless. Configurations are redacted key by key (`redact`), and everything else as text.

pub(crate) mod redact;

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Mutex, PoisonError};

use serde_json::json;
use tierce_api::control::{API_VERSION, Reply};
use tierce_api::query::GetStatus;
use tierce_config::Config;
use tierce_rpc::{CallError, blocking};
use tierce_sys::clock::{boottime, unix_time};
use tierce_sys::process::{CaptureLimit, ProgramRunner};
use tierce_trace::{Redactions, Redactor, ReportArchive};

pub(crate) use self::redact::is_harmless_parameter;
use crate::backend;
use crate::format::format_utc;
use crate::limits::{DIAGNOSTIC_QUERY_TIMEOUT, MAX_DIAGNOSTIC_OUTPUT_BYTES};

/// Pairs of a file name in the report and the command whose output fills that file.
const DIAGNOSTIC_COMMANDS: &[(&str, &[&str])] = &[
    (
        "log.txt",
        &["journalctl", "--no-pager", "-o", "short-iso-precise", "-n", "20000", "-u", "tierce*"],
    ),
    (
        "cores.txt",
        &[
            "coredumpctl",
            "--no-pager",
            "info",
            "COREDUMP_COMM=tierce-agent",
            "COREDUMP_COMM=tierce-guard",
            "COREDUMP_COMM=tierce-driver",
            "COREDUMP_COMM=tierce-site-nod",
        ],
    ),
    ("addresses.txt", &["ip", "-details", "-statistics", "address"]),
    ("routes.txt", &["ip", "route", "show", "table", "all"]),
    ("gate.txt", &["nft", "list", "table", "inet", "tierce"]),
    ("processes.txt", &["ps", "-eo", "pid,ppid,stat,etime,rss,wchan:20,comm"]),
];

/// Collects the report, which takes a few seconds at most. A part that cannot be collected contains
/// the error instead. Also returns the redactions, so that the caller can remove the same secrets
/// from other machines' reports.
pub fn collect_diagnostics(config: &Config) -> (ReportArchive, Redactions) {
    let mut archive = ReportArchive::default();
    archive.add_file("status.json", fetch_status_json(&config.control_socket()));
    let outputs = std::thread::scope(|scope| {
        let threads = DIAGNOSTIC_COMMANDS
            .iter()
            .map(|(name, argv)| (*name, scope.spawn(|| capture_command_transcript(argv))));
        let threads: Vec<_> = threads.collect();
        threads.into_iter().map(|(name, output)| (name, output.join())).collect::<Vec<_>>()
    });
    for (name, output) in outputs {
        archive.add_file(name, output.unwrap_or_default());
    }
    let cib =
        backend::select_backend(config).add_diagnostics(&mut archive, capture_command_transcript);
    let default_dir = tierce_trace::default_recorder_dir().ok();
    add_flight_recordings(&mut archive, config, default_dir.as_deref());
    add_configs_and_redact(archive, config, cib.as_deref())
}

/// Returns a redactor that has learned the harmless names and the secrets in `config`.
pub(crate) fn build_redactor(config: &Config) -> Redactor {
    let mut redactor = Redactor::default();
    redact::redact_config(config, &mut redactor);
    let copies = config.tickets.iter().flat_map(|t| &t.data).flat_map(|data| data.sites.keys());
    copies.for_each(|copy| redactor.allow_name(copy));
    // Tierce's tables and protocols in BIRD have a digit, so they look like secrets.
    for table in ["tierce4", "tierce6"] {
        for suffix in ["", "_kernel", "_pipe"] {
            redactor.allow_word(&format!("{table}{suffix}"));
        }
    }
    redactor
}

/// Like [`build_redactor`], but reads the key files only once after each reload. So the main loop
/// can call it without waiting for a disk.
pub(crate) fn cached_redactor(config: &Arc<Config>) -> Redactor {
    static CACHE: Mutex<Option<(Arc<Config>, Redactor)>> = Mutex::new(None);
    let mut cache = CACHE.lock().unwrap_or_else(PoisonError::into_inner);
    cache.take_if(|(cached_config, _)| !Arc::ptr_eq(cached_config, config));
    cache.get_or_insert_with(|| (config.clone(), build_redactor(config))).1.clone()
}

/// Redacts a fault message before other sites receive it. Keeps the systemd unit names in suggested
/// commands and this machine's interfaces, which would look like secrets if they contain a digit.
pub(crate) fn redact_fault(redactor: &mut Redactor, text: &str) -> String {
    let words: Vec<_> = text.split([' ', ';']).collect();
    for window in words.windows(3) {
        let unit = match window {
            ["systemctl", _, unit] | ["journalctl", "-u", unit] => unit,
            [_, "interface", name] if is_local_interface(name) => {
                redactor.allow_word(name);
                continue;
            }
            [_, "rm", record] if record.starts_with("/run/tierce/") => record,
            _ => continue,
        };
        if tierce_executor::full_unit_name(unit) == *unit {
            redactor.allow_word(unit);
        }
    }
    redactor.redact_text(text)
}

fn is_local_interface(name: &str) -> bool {
    !name.contains('/') && std::fs::exists(format!("/sys/class/net/{name}")).unwrap_or(false)
}

fn add_configs_and_redact(
    mut archive: ReportArchive,
    config: &Config,
    cib: Option<&[u8]>,
) -> (ReportArchive, Redactions) {
    let mut redactor = Redactor::default();
    let interfaces = std::fs::read_dir("/sys/class/net").into_iter().flatten().flatten();
    interfaces.for_each(|interface| redactor.allow_name(&interface.file_name().to_string_lossy()));
    let machine = machine_info(config);
    for key in ["host", "kernel", "id"] {
        redactor.allow_name(machine[key].as_str().unwrap_or_default());
    }
    if let Ok(dir) = tierce_trace::default_recorder_dir() {
        redactor.allow_word(&dir.display().to_string());
    }
    // Learn the secrets from the configurations before redacting the logs.
    let file = redact::redact_config(config, &mut redactor);
    let cib = cib.map(|text| redact::redact_cib(&String::from_utf8_lossy(text), &mut redactor));
    archive.redact(&mut redactor);
    archive.add_file("machine.json", machine.to_string());
    archive.add_file("agent.toml", file);
    if let Some(cib) = cib {
        archive.add_file("cib.xml", cib);
    }
    let redactions = redactor.build_redactions();
    archive.remove_known_secrets(&redactions);
    (archive, redactions)
}

/// Adds the flight recordings of this cluster, but not those of other clusters on the machine.
/// `default_dir` is searched too, because the node process records there.
fn add_flight_recordings(archive: &mut ReportArchive, config: &Config, default_dir: Option<&Path>) {
    let mut dirs = vec![("dumps", config.data.join("dumps"))];
    for dir in config.recorder_dir.as_deref().into_iter().chain(default_dir) {
        dirs.extend([("recorder", dir.to_owned()), ("dumps", dir.join("dumps"))]);
    }
    let dirs: Vec<_> = dirs.iter().map(|(name, dir)| (*name, dir.as_path())).collect();
    let node = backend::select_backend(config).node_flight_recorder_owner().unwrap_or_default();
    let agent = format!("agent@{}", config.site);
    let is_ours = |process: &str, owner: &str| match owner {
        // A recording without an owner comes from a daemon that has not restarted since an upgrade.
        "" => process == agent || !node.is_empty() && process.starts_with("site@"),
        owner if process.starts_with("site@") => owner == node,
        owner => owner == config.tenant,
    };
    archive.add_recordings(&dirs, &is_ours, &|_| true);
}

/// Collects and packs the report for a remote requester. Returns no bytes if packing fails.
pub(crate) fn collect_packed_diagnostics(config: &Config) -> Vec<u8> {
    collect_diagnostics(config).0.pack("report").unwrap_or_else(|e| {
        tracing::warn!("cannot create the report: {e}");
        Vec::new()
    })
}

/// Describes this machine. `id` is the same whichever address the requester used, so a machine that
/// was reached twice can be recognized.
fn machine_info(config: &Config) -> serde_json::Value {
    let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default().trim().to_owned();
    let data = std::fs::metadata(&config.data).map(|m| format!("{:x}-{:x}", m.dev(), m.ino()));
    let boot = tierce_sys::boot_id().unwrap_or_default();
    let now = unix_time();
    json!({
        "apiVersion": API_VERSION,
        "member": config.site,
        "id": format!("{boot}-{}", data.unwrap_or_default()),
        "host": read("/proc/sys/kernel/hostname"),
        "kernel": read("/proc/sys/kernel/osrelease"),
        "version": env!("CARGO_PKG_VERSION"),
        "at": format_utc(u64::try_from(now.as_millis()).unwrap_or_default()),
        "upSeconds": boottime().as_millis() as f64 / 1e3,
    })
}

/// Returns the agent's status in the format of `tierce status -o json`, or the error as JSON.
fn fetch_status_json(socket: &Path) -> Vec<u8> {
    let encoded =
        match blocking::call(socket, GetStatus { linear: false }, DIAGNOSTIC_QUERY_TIMEOUT) {
            Ok(status) => serde_json::to_vec(&Reply::Status(Box::new(status))),
            Err(CallError::Refused(error)) => serde_json::to_vec(&Reply::Error(error)),
            Err(error) => serde_json::to_vec(&json!({ "error": error.to_string() })),
        };
    encoded.unwrap_or_default()
}

/// Runs a command with time and size limits. Returns the command line, followed by stdout and
/// stderr or by the error.
fn capture_command_transcript(argv: &[&str]) -> Vec<u8> {
    // Keep the tail, because the newest log lines are the most useful.
    let runner = ProgramRunner {
        stdout_limit: CaptureLimit::Tail(MAX_DIAGNOSTIC_OUTPUT_BYTES),
        ..ProgramRunner::new(DIAGNOSTIC_QUERY_TIMEOUT)
    };
    let mut transcript = format!("$ {}\n", argv.join(" ")).into_bytes();
    match runner.blocking_run(Command::new(argv[0]).args(&argv[1..])) {
        Ok(output) => {
            transcript.extend(output.stdout.bytes);
            transcript.extend(output.stderr.bytes);
        }
        Err(e) => transcript.extend(e.to_string().into_bytes()),
    }
    transcript
}

#[cfg(test)]
mod tests {
    use tierce_trace::{Recorder, RecorderOptions};

    use super::*;
    use crate::VALID_TEST_CONFIG;

    #[test]
    fn redact_fault_keeps_unit_names_in_suggested_commands() {
        let redact = |text| redact_fault(&mut Redactor::default(), text);
        for advice in [
            "systemctl stop session-c1.scope; or: rm /run/tierce/scopes/my_2dapp.service",
            "pg@17-main.service has failed; see: journalctl -u pg@17-main.service",
        ] {
            assert_eq!(redact(advice), advice);
        }
        for secret in [
            "systemctl stop hunter2",
            "the interface hunter2",
            "hunter2@db.service",
            "password=hunter2.scope",
        ] {
            assert!(!redact(secret).contains("hunter2"), "{secret}");
        }
    }

    #[test]
    fn redacted_start_failure_keeps_reason_and_drops_passwords() {
        let resource = "[[ticket.resource]]\nid = \"db\"\nagent = \"ocf:heartbeat:pgsql\"\n\
                        params = { password = \"hunter2\" }\n";
        let text = format!("{VALID_TEST_CONFIG}{resource}");
        let config = Config::parse(&text, Path::new("agent.toml")).unwrap();
        let message = "db: start failed (exit 1: cannot log in to postgres://svc:s3cr3tpw@db/shop)";
        let mut redactor = build_redactor(&config);
        let redacted = redactor.redact_text(message);
        assert!(
            redacted.starts_with("db: start failed (exit 1: cannot log in to postgres://"),
            "{redacted}"
        );
        assert!(!redacted.contains("s3cr3tpw"), "{redacted}");
        assert!(!redactor.redact_text("login with hunter2 failed").contains("hunter2"));
        let plain = "web: start failed (exit 5: the service did not answer within 20s)";
        assert_eq!(redactor.redact_text(plain), plain);
    }

    /// In all templates, `§N` is a placeholder that `fill_secret_placeholders` replaces with secret
    /// number N.
    const CONFIG_TEMPLATE: &str = concat!(
        r#"
[[ticket.resource]]
id = "db"
agent = "ocf:heartbeat:pgsql"
params = { passwd = "§1", config = "§2", monitor_password = "§3", "#,
        r#"environ = "PGPASSWORD=§4 LANG=C", ip = "10.0.0.9", "#,
        r#"conninfo = "postgres://repl:§5@db/shop?sslkey=§6", note = "ask adm, §7" }
start-timeout = "25s"
[[ticket.gate]]
handler = ["/usr/bin/curl", "-u", "adm:§8", "-H", "Authorization: Bearer §9", "--token", "§10", "#,
        r#""https://hooks.example/§11/x"]
[[ticket.gate]]
handler = ["/bin/sh", "-c", "mysql -p§12 -e 'show replica status'"]
[[fence]]
site = "rome"
[[fence.device]]
machine = "rome-n1"
agent = "fence_ipmilan"
params = { ipaddr = "10.1.0.9", login = "operator", password = "§13", hexadecimal_kg = "§14", "#,
        r#"snmp_priv_passwd = "§15", ssh_options = "-i /root/k -o ProxyCommand=§16" }
"#,
    );

    const CIB_TEMPLATE: &str = concat!(
        r#"<?xml version="1.0"?><!-- was §17 --><cib epoch="7" validate-with="pacemaker-3.9">"#,
        r#"<!-- old password §18 --><configuration>
<crm_config/><nodes><node id="1" uname="n1"><instance_attributes id="na">"#,
        r#"<nvpair id="na-1" name="ipmi" value="§19"/></instance_attributes>
<utilization id="u"><nvpair id="u-1" name="passwd" value="§19"/></utilization></node></nodes>
<resources><primitive id="vip" class="ocf" provider="heartbeat" type="IPaddr2" "#,
        r#"description="login with §20"><instance_attributes id="ia">
<nvpair id="ia-1" name="ip" value="192.0.2.10"/><nvpair id="ia-2" name="passwd" value="§21"/>"#,
        r#"<nvpair id="ia-3" name="config" value="§22"/>"#,
        r#"<nvpair id="ia-4" name="extra" value="-D §23 --secret &quot;§24&quot;"/>
</instance_attributes><meta_attributes id="ma"><nvpair id="ma-1" name="target-role" "#,
        r#"value="Started"/><nvpair id="ma-2" name="owner" value="§25"/></meta_attributes>"#,
        r#"</primitive>
<bundle id="b"><podman image="shop:1" options="--env DB=§26" run-command="/app --key §27"/>"#,
        r#"</bundle></resources><constraints/>
<alerts><alert id="al" path="/usr/bin/alert"><recipient id="al-1" "#,
        r#"value="https://chat.example/hooks/§28"/></alert></alerts></configuration>
<status><node_state id="1" uname="n1"><lrm id="1"><lrm_resources><lrm_resource id="vip">"#,
        r#"<lrm_rsc_op id="vip_last_0" operation="start" rc-code="1" "#,
        r#"op-digest="f2317cad3d54cec5d7d7aa7d0bf35cf8" "#,
        r#"exit-reason="login failed: password=§29"/></lrm_resource></lrm_resources></lrm>"#,
        "</node_state></status></cib>",
    );

    /// Some secrets in this log are recognizable only because they also appear in the
    /// configurations.
    const LOG_TEMPLATE: &str = concat!(
        r#"2026-12-24T07:58:26.123456+0000 n1 tierce-agent[1234]: {"level":"WARN","#,
        r#""fields":{"message":"db: start failed","said":"cannot log in with password '§30'"}}
2026-12-24T07:58:26.123456+0000 n1 tierce-agent[1234]: GET "#,
        "https://adm:§31@web.example/health?token=§32
2026-12-24T07:58:26.123456+0000 n1 tierce-agent[1234]: > X-Api-Key: §33
2026-12-24T07:58:26.123456+0000 n1 tierce-agent[1234]: nsupdate -y hmac-sha256:site:§34 failed, ",
        r#"secret "§35";
2026-12-24T07:58:26.123456+0000 n1 tierce-agent[1234]: AWS_SECRET_ACCESS_KEY=§36
2026-12-24T07:58:26.123456+0000 n1 tierce-agent[1234]: db: FATAL: no entry for §1, §2, §13, §21 "#,
        "and §28
    Command Line: /usr/bin/lag --user adm --password §37 --verbose
-----BEGIN EC PRIVATE KEY-----
§38
-----END EC PRIVATE KEY-----
",
    );

    /// Replaces each `§N` with a unique secret. The shapes alternate between plain letters, a
    /// password and a base64 key.
    fn fill_secret_placeholders(text: &str) -> String {
        let kinds = ["geheimnis", "Pa55+w0rd/", "c2VjcmV0LWtleQ"];
        let letters =
            |n: usize| n.to_string().bytes().map(|b| char::from(b + 49)).collect::<String>();
        (1..=40).rev().fold(text.to_owned(), |text, n| {
            text.replace(&format!("§{n}"), &format!("{}{}", kinds[n % 3], letters(n)))
        })
    }

    #[test]
    fn misplaced_and_common_word_passwords_are_redacted() {
        let resource = concat!(
            r#"
[[ticket.resource]]
id = "db"
agent = "ocf:heartbeat:pgsql"
params = { login = "root:toor", user = "AKIAIOSFODNN7", port = "Tr0ub4dor", pass = "paris", "#,
            r#"token = "web", secret = "42", username = "db_admin", ipport = "5432" }
"#,
        );
        let config =
            Config::parse(&format!("{VALID_TEST_CONFIG}{resource}"), Path::new("x.toml")).unwrap();
        let file = redact::redact_config(&config, &mut Redactor::default());
        for secret in ["toor", "AKIA", "Tr0ub", "pass = \"paris", "token = \"web", "\"42\""] {
            assert!(!file.contains(secret), "{secret}: {file}");
        }
        assert!(file.contains("db_admin") && file.contains("5432"), "{file}");
        assert!(file.contains("site = \"paris\""), "{file}");
    }

    #[test]
    fn report_drops_all_secrets_and_keeps_diagnostics() {
        let dir = tempfile::tempdir().unwrap();
        let text = VALID_TEST_CONFIG.to_owned() + &fill_secret_placeholders(CONFIG_TEMPLATE);
        let mut config = Config::parse(&text, Path::new("x.toml")).unwrap();
        config.recorder_dir = Some(dir.path().into());
        for (process, owner) in [("agent@paris", "shop"), ("agent@oslo", "another")] {
            let options = RecorderOptions::new(process, dir.path());
            let recorder =
                Recorder::create(RecorderOptions { owner: owner.into(), ..options }).unwrap();
            let message =
                fill_secret_placeholders("connect to ldap://cn=adm:§39@ldap.example failed");
            let params =
                fill_secret_placeholders(r#"{"ip": "10.0.0.9", "secret": "§40", "passwd": "§1"}"#);
            let fields =
                [("ticket", "web".into()), ("term", 8_u64.into()), ("said", (&message).into())];
            recorder.record("alarm", &[&fields[..], &[("params", (&params).into())]].concat());
        }
        let mut archive = ReportArchive::default();
        archive.add_file("log.txt", fill_secret_placeholders(LOG_TEMPLATE));
        archive
            .add_file("status.json", r#"{"member":"paris","tickets":[{"name":"web","term":8}]}"#);
        add_flight_recordings(&mut archive, &config, None);
        let (archive, _) = add_configs_and_redact(
            archive,
            &config,
            Some(fill_secret_placeholders(CIB_TEMPLATE).as_bytes()),
        );

        let (recordings, _) = archive.parse_recordings();
        assert_eq!(
            recordings.iter().map(|r| &*r.process_name).collect::<Vec<_>>(),
            ["agent@paris"]
        );
        let mut texts: Vec<_> =
            archive.files().map(|(_, text)| String::from_utf8_lossy(text).into_owned()).collect();
        let secrets: Vec<_> =
            (1..=40).map(|n| fill_secret_placeholders(&format!("§{n}"))).collect();
        let found: Vec<_> =
            secrets.iter().filter(|s| texts.iter().any(|t| t.contains(*s))).collect();
        assert!(found.is_empty(), "{found:?} in {texts:#?}");

        texts.push(tierce_trace::format_entries(&recordings[0].entries));
        let all = texts.join("\n");
        for expected in [
            "agent = \"ocf:heartbeat:pgsql\"",
            "ip = \"10.0.0.9\"",
            "start-timeout = \"25s\"",
            "machine = \"rome-n1\"",
            "login = \"operator\"",
            "rome.example:7800",
            "/usr/bin/curl",
            "name=\"ip\" value=\"192.0.2.10\"",
            "type=\"IPaddr2\"",
            "value=\"Started\"",
            "rc-code=\"1\"",
            "login failed: password=[removed",
            "2026-12-24T07:58:26.123456+0000 n1 tierce-agent[1234]",
            "db: start failed",
            "@web.example",
            "ticket=web term=8",
            "\"name\":\"web\"",
        ] {
            assert!(all.contains(expected), "{expected} is not in {all}");
        }
        let passwd =
            all.lines().find_map(|line| line.strip_prefix("passwd = ")).unwrap().trim_matches('"');
        assert!(all.contains(&format!("no entry for {passwd}, ")), "{passwd}: {all}");
    }

    #[test]
    fn unavailable_report_parts_contain_the_error() {
        let mut redactor = Redactor::default();
        let config = Config::parse(VALID_TEST_CONFIG, Path::new("/etc/tierce/agent.toml")).unwrap();
        assert!(redact::redact_config(&config, &mut redactor).contains("tenant = "));
        assert!(
            String::from_utf8(fetch_status_json(Path::new("/nonexistent")))
                .unwrap()
                .contains("error")
        );
        let output = String::from_utf8(capture_command_transcript(&["no-such-program"])).unwrap();
        assert!(output.contains("no-such-program") && output.lines().count() > 1, "{output}");
        assert!(redact::redact_cib("not reached", &mut redactor).contains("invalid CIB"));
    }
}
