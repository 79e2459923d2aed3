//! Collects this machine's part of `tierce report`, whether the command runs here or at another
//! site.
//!
//! A report contains no secrets: it shows only what is known to be harmless ([`Redactor`]).
//! Configurations are redacted by the meaning of their keys (`shown`), and everything else as text.

mod shown;

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::Command;

use serde_json::json;
use tierce_api::control::{API_VERSION, Reply};
use tierce_api::query::GetStatus;
use tierce_config::Config;
use tierce_rpc::{CallError, blocking};
use tierce_sys::clock::{boottime, unix_time};
use tierce_sys::process::{Keep, Runner};
use tierce_trace::{Parcel, Redactions, Redactor};

use crate::backend;
use crate::format::utc;
use crate::limits::{REPORT_ASKS, REPORT_TEXT_BYTES};

/// What the system is asked, and the file for its answer.
const SYSTEM: &[(&str, &[&str])] = &[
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
            "COREDUMP_COMM=tierce-site-nod",
        ],
    ),
    ("addresses.txt", &["ip", "-details", "-statistics", "address"]),
    ("routes.txt", &["ip", "route", "show", "table", "all"]),
    ("gate.txt", &["nft", "list", "table", "inet", "tierce"]),
    ("processes.txt", &["ps", "-eo", "pid,ppid,stat,etime,rss,wchan:20,comm"]),
];

/// Collects the report. It takes as long as the slowest query, a few seconds at most. A missing
/// part says why. Also returns what was redacted, to look for in the reports of other machines.
pub fn gather(config: &Config) -> (Parcel, Redactions) {
    let mut parcel = Parcel::default();
    parcel.add("status.json", told(&config.control_path()));
    let answers = std::thread::scope(|scope| {
        let asked = SYSTEM.iter().map(|(name, words)| (*name, scope.spawn(|| said(words))));
        let asked: Vec<_> = asked.collect();
        asked.into_iter().map(|(name, answer)| (name, answer.join())).collect::<Vec<_>>()
    });
    for (name, answer) in answers {
        parcel.add(name, answer.unwrap_or_default());
    }
    let cib = backend::select(config).add_diagnostics(&mut parcel, said);
    let usual = tierce_trace::default_recorder_dir().ok();
    recordings(&mut parcel, config, usual.as_deref());
    without_secrets(parcel, config, cib.as_deref())
}

/// Knows the names and the secrets in the agent's file.
pub(crate) fn redactor(config: &Config) -> Redactor {
    let mut redactor = Redactor::default();
    shown::file(config, &mut redactor);
    let copies = config.tickets.iter().flat_map(|t| &t.data).flat_map(|data| data.sites.keys());
    copies.for_each(|copy| redactor.name(copy));
    redactor
}

/// Redacts a fault for other sites. It keeps the units that the text's own advice names, which
/// would look like secrets if they have a digit.
pub(crate) fn redact_fault(redactor: &mut Redactor, text: &str) -> String {
    let words: Vec<_> = text.split([' ', ';']).collect();
    for window in words.windows(3) {
        let unit = match window {
            ["systemctl", _, unit] | ["journalctl", "-u", unit] => unit,
            [_, "rm", record] if record.starts_with("/run/tierce/") => record,
            _ => continue,
        };
        if tierce_executor::unit_name(unit) == *unit {
            redactor.word(unit);
        }
    }
    redactor.text(text)
}

/// The parcel with the configurations, and with no secret.
fn without_secrets(
    mut parcel: Parcel,
    config: &Config,
    cib: Option<&[u8]>,
) -> (Parcel, Redactions) {
    let mut redactor = Redactor::default();
    let interfaces = std::fs::read_dir("/sys/class/net").into_iter().flatten().flatten();
    interfaces.for_each(|one| redactor.name(&one.file_name().to_string_lossy()));
    let machine = machine(config);
    for known in ["host", "kernel", "id"] {
        redactor.name(machine[known].as_str().unwrap_or_default());
    }
    if let Ok(place) = tierce_trace::default_recorder_dir() {
        redactor.word(&place.display().to_string());
    }
    // Learn the secrets from the configurations before redacting the logs.
    let file = shown::file(config, &mut redactor);
    let cib = cib.map(|text| shown::cib(&String::from_utf8_lossy(text), &mut redactor));
    parcel.redact(&mut redactor);
    parcel.add("machine.json", machine.to_string());
    parcel.add("agent.toml", file);
    if let Some(cib) = cib {
        parcel.add("cib.xml", cib);
    }
    let sought = redactor.sought();
    parcel.remove(&sought);
    (parcel, sought)
}

/// Adds the recordings of this cluster only; the machine may have others. `usual` is the default
/// folder for recordings, which daemons such as the site's node use.
fn recordings(parcel: &mut Parcel, config: &Config, usual: Option<&Path>) {
    let mut folders = vec![("dumps", config.data.join("dumps"))];
    for place in config.recorder.as_deref().into_iter().chain(usual) {
        folders.extend([("recorder", place.to_owned()), ("dumps", place.join("dumps"))]);
    }
    let folders: Vec<_> = folders.iter().map(|(name, place)| (*name, place.as_path())).collect();
    let node = backend::select(config).recorder_owner().unwrap_or_default();
    let agent = format!("agent@{}", config.site);
    let ours = |process: &str, owner: &str| match owner {
        // A daemon that an upgrade has not restarted yet.
        "" => process == agent || !node.is_empty() && process.starts_with("site@"),
        owner if process.starts_with("site@") => owner == node,
        owner => owner == config.tenant,
    };
    parcel.add_recordings(&folders, &ours, &|_| true);
}

/// The same, packed for whoever asks over the link.
pub(crate) fn packed(config: &Config) -> Vec<u8> {
    gather(config).0.pack("report").unwrap_or_else(|e| {
        tracing::warn!("there is no report: {e}");
        Vec::new()
    })
}

/// Which machine it is. `id` is the same whoever asks, and by whatever address.
fn machine(config: &Config) -> serde_json::Value {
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
        "at": utc(u64::try_from(now.as_millis()).unwrap_or_default()),
        "upSeconds": boottime().as_millis() as f64 / 1e3,
    })
}

/// What the agent says of the cluster, as `tierce status -o json` has it.
fn told(socket: &Path) -> Vec<u8> {
    let encoded = match blocking::call(socket, GetStatus { linear: false }, REPORT_ASKS) {
        Ok(status) => serde_json::to_vec(&Reply::Status(Box::new(status))),
        Err(CallError::Refused(error)) => serde_json::to_vec(&Reply::Error(error)),
        Err(error) => serde_json::to_vec(&json!({ "error": error.to_string() })),
    };
    encoded.unwrap_or_default()
}

/// A command's output, including errors, within limits of time and size.
fn said(words: &[&str]) -> Vec<u8> {
    // The end of a log is worth more than its beginning.
    let runner = Runner { stdout: Keep::Tail(REPORT_TEXT_BYTES), ..Runner::new(REPORT_ASKS) };
    let mut answer = format!("$ {}\n", words.join(" ")).into_bytes();
    match runner.blocking_run(Command::new(words[0]).args(&words[1..])) {
        Ok(output) => {
            answer.extend(output.stdout.bytes);
            answer.extend(output.stderr.bytes);
        }
        Err(e) => answer.extend(e.to_string().into_bytes()),
    }
    answer
}

#[cfg(test)]
mod tests {
    use tierce_trace::{Recorder, RecorderOptions};

    use super::*;
    use crate::SOUND;

    #[test]
    fn other_members_read_the_units_in_advice() {
        let redact = |text| redact_fault(&mut Redactor::default(), text);
        for advice in [
            "systemctl stop session-c1.scope; or: rm /run/tierce/scopes/my_2dapp.service",
            "pg@17-main.service has failed; see: journalctl -u pg@17-main.service",
        ] {
            assert_eq!(redact(advice), advice);
        }
        for secret in ["systemctl stop hunter2", "hunter2@db.service", "password=hunter2.scope"] {
            assert!(!redact(secret).contains("hunter2"), "{secret}");
        }
    }

    #[test]
    fn other_members_read_why_a_start_failed_and_no_password() {
        let resource = "[[ticket.resource]]\nid = \"db\"\nagent = \"ocf:heartbeat:pgsql\"\n\
                        params = { password = \"hunter2\" }\n";
        let text = format!("{SOUND}{resource}");
        let config = Config::parse(&text, Path::new("agent.toml")).unwrap();
        let said = "db: start failed (exit 1: cannot log in to postgres://svc:s3cr3tpw@db/shop)";
        let mut redactor = redactor(&config);
        let told = redactor.text(said);
        assert!(
            told.starts_with("db: start failed (exit 1: cannot log in to postgres://"),
            "{told}"
        );
        assert!(!told.contains("s3cr3tpw"), "{told}");
        assert!(!redactor.text("login with hunter2 failed").contains("hunter2"));
        let plain = "web: start failed (exit 5: the service did not answer within 20s)";
        assert_eq!(redactor.text(plain), plain);
    }

    /// What operators write into the agent's file; `§` and a number is a secret.
    const FILE: &str = concat!(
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

    /// The same for a CIB.
    const CIB: &str = concat!(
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

    /// The same for logs. The last lines have secrets that only the configurations tell.
    const LOG: &str = concat!(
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

    /// Three kinds of secrets by turns: all letters, a password, a key.
    fn planted(text: &str) -> String {
        let kinds = ["geheimnis", "Pa55+w0rd/", "c2VjcmV0LWtleQ"];
        let letters =
            |n: usize| n.to_string().bytes().map(|b| char::from(b + 49)).collect::<String>();
        (1..=40).rev().fold(text.to_owned(), |text, n| {
            text.replace(&format!("§{n}"), &format!("{}{}", kinds[n % 3], letters(n)))
        })
    }

    #[test]
    fn a_password_is_removed_from_the_wrong_line_and_where_it_is_a_common_word() {
        let resource = concat!(
            r#"
[[ticket.resource]]
id = "db"
agent = "ocf:heartbeat:pgsql"
params = { login = "root:toor", user = "AKIAIOSFODNN7", port = "Tr0ub4dor", pass = "paris", "#,
            r#"token = "web", secret = "42", username = "db_admin", ipport = "5432" }
"#,
        );
        let config = Config::parse(&format!("{SOUND}{resource}"), Path::new("x.toml")).unwrap();
        let file = shown::file(&config, &mut Redactor::default());
        for secret in ["toor", "AKIA", "Tr0ub", "pass = \"paris", "token = \"web", "\"42\""] {
            assert!(!file.contains(secret), "{secret}: {file}");
        }
        assert!(file.contains("db_admin") && file.contains("5432"), "{file}");
        assert!(file.contains("site = \"paris\""), "{file}");
    }

    #[test]
    fn of_forty_secrets_none_is_in_a_report_and_what_helps_is() {
        let dir = tempfile::tempdir().unwrap();
        let text = SOUND.to_owned() + &planted(FILE);
        let mut config = Config::parse(&text, Path::new("x.toml")).unwrap();
        config.recorder = Some(dir.path().into());
        for (process, owner) in [("agent@paris", "shop"), ("agent@oslo", "another")] {
            let options = RecorderOptions::new(process, dir.path());
            let recorder =
                Recorder::create(RecorderOptions { owner: owner.into(), ..options }).unwrap();
            let said = planted("connect to ldap://cn=adm:§39@ldap.example failed");
            let params = planted(r#"{"ip": "10.0.0.9", "secret": "§40", "passwd": "§1"}"#);
            let fields =
                [("ticket", "web".into()), ("term", 8_u64.into()), ("said", (&said).into())];
            recorder.record("alarm", &[&fields[..], &[("params", (&params).into())]].concat());
        }
        let mut parcel = Parcel::default();
        parcel.add("log.txt", planted(LOG));
        parcel.add("status.json", r#"{"member":"paris","tickets":[{"name":"web","term":8}]}"#);
        recordings(&mut parcel, &config, None);
        let (parcel, _) = without_secrets(parcel, &config, Some(planted(CIB).as_bytes()));

        let (recordings, _) = parcel.recordings();
        assert_eq!(recordings.iter().map(|r| &*r.process).collect::<Vec<_>>(), ["agent@paris"]);
        let mut texts: Vec<_> =
            parcel.files().map(|(_, text)| String::from_utf8_lossy(text).into_owned()).collect();
        let secrets: Vec<_> = (1..=40).map(|n| planted(&format!("§{n}"))).collect();
        let found: Vec<_> =
            secrets.iter().filter(|s| texts.iter().any(|t| t.contains(*s))).collect();
        assert!(found.is_empty(), "{found:?} in {texts:#?}");

        texts.push(tierce_trace::render(&recordings[0].entries));
        let all = texts.join("\n");
        for helps in [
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
            assert!(all.contains(helps), "{helps} is not in {all}");
        }
        let passwd =
            all.lines().find_map(|line| line.strip_prefix("passwd = ")).unwrap().trim_matches('"');
        assert!(all.contains(&format!("no entry for {passwd}, ")), "{passwd}: {all}");
    }

    #[test]
    fn what_cannot_be_had_says_why() {
        let mut redactor = Redactor::default();
        let config = Config::parse(SOUND, Path::new("/etc/tierce/agent.toml")).unwrap();
        assert!(shown::file(&config, &mut redactor).contains("tenant = "));
        assert!(String::from_utf8(told(Path::new("/nonexistent"))).unwrap().contains("error"));
        let answer = String::from_utf8(said(&["no-such-program"])).unwrap();
        assert!(answer.contains("no-such-program") && answer.lines().count() > 1, "{answer}");
        assert!(shown::cib("not reached", &mut redactor).contains("no CIB"));
    }
}
