//! Redaction removes every secret, and keeps the useful parts of a text.

use tierce_trace::Redactor;

/// Each line contains one of two secrets. `geheimnis` looks like an ordinary word, so the redactor
/// can recognize it only by its context. `Geh3imnis` is recognizable by its mix of letters and
/// digits.
const LINES_WITH_SECRETS: &[&str] = &[
    "password=geheimnis",
    "passwd: geheimnis",
    "the password is geheimnis.",
    "the password for adm was geheimnis",
    "mysql -pgeheimnis -e status",
    "wrong password geheimnis for user adm",
    r#"{"user":"adm","password":"geheimnis"}"#,
    r#""fields":{"message":"{\"token\": \"geheimnis\"}"}"#,
    r#"params: {"ip": "10.0.0.9", "passwd": "geheimnis"}"#,
    r#"<nvpair id="p" name="passwd" value="geheimnis"/>"#,
    r#"{"name": "api_token", "value": "geheimnis"}"#,
    "lag --user adm --password geheimnis --now",
    "lag --password='geheimnis with a space' --now",
    r#"["lag", "--password", "geheimnis"]"#,
    "curl -H 'Authorization: Bearer geheimnis' http://web",
    "curl -H 'Authorization: Basic geheimnis geheimnis' http://web",
    "> Cookie: sid=geheimnis; theme=geheimnis",
    "X-Auth-Token: geheimnis",
    "curl -u adm:geheimnis http://web",
    "<password>geheimnis</password>",
    r#"Device { password: Some("geheimnis"), ip: "10.0.0.9" }"#,
    r#"password: Some(\"geheimnis\")"#,
    "Bearer geheimnis",
    "GET https://adm:geheimnis@db.example:5432/shop",
    "GET https://geheimnis@db.example/",
    "GET https://web.example/hook?token=geheimnis&x=1",
    "POST https://hooks.example/services/geheimnis/geheimnis",
    "mount adm:geheimnis@files",
    "mysql://root:geheimnis@tcp(db.example:3306)/shop",
    "PGPASSWORD=geheimnis psql",
    "DB_PASS=geheimnis",
    "-----BEGIN PRIVATE KEY-----\ngeheimnis\ngeheimnis\n-----END PRIVATE KEY-----",
    "the agent said: Geh3imnis",
    "mysql -pGeh3imnis -e status",
    "x = Geh3imnis!",
    "(using password: YES)geheimnis",
    "log geheimnis.000002",
    "log Geh3imnis-bin.000002",
    "secret \"Geh3imnis+/=\";",
];

/// Taken from real logs and command output.
const HARMLESS_LINES: &[&str] = &[
    concat!(
        r#"{"time":"2026-12-24T07:58:26.123456Z","level":"INFO","process":"agent@paris","#,
        r#""target":"tierce_agent::runner","fields":{"message":"web starts","#,
        r#""term":6,"took":"593ms"}}"#,
    ),
    "2026-12-24T07:58:26.123456+0000 n1 tierce-agent[1234]: the ticket web is granted to rome, \
     term 8",
    "    inet 192.0.2.10/32 scope global eth0",
    "    link/ether 52:54:00:ab:cd:ef brd ff:ff:ff:ff:ff:ff",
    "    inet6 fe80::5054:ff:feab:cdef/64 scope link",
    "ocf:heartbeat:IPaddr2 monitor: not running (rc 7) after 1.5 s",
    "#0  0x00007f0123456789 n/a (libc.so.6 + 0x8a)",
    "10.0.0.9:7800 does not answer: connection refused (os error 111)",
    "/var/lib/tierce/pki/cert.pem expires in 30 days",
    "decided: Granted { ticket: TicketId1, term: Term6, site: paris } peer=tierce://lab/site/rome",
    "timeout: failed to run command ‘coredumpctl’: No such file or directory",
    "Could not execute Write_rows_v1 event on table shop.k; Duplicate entry '1' for key \
     'PRIMARY', Error_code: 1062; the event's master log binlog.000002, end_log_pos 0",
    "ERROR 1045 (28000): Access denied for user 'tierce'@'10.0.0.2' (using password: YES)",
    "ERROR 1146 (42S02): Table 'shop.k' doesn't exist",
    "the password file is missing",
    "the password has expired",
    "the token was lost; a new ring forms",
    "see [removed 3] and password=[removed 3]",
];

#[test]
fn redact_text_removes_all_secrets() {
    for line in LINES_WITH_SECRETS {
        let redacted = Redactor::default().redact_text(line);
        let leaked = ["geheimnis", "Geh3imnis"].iter().any(|secret| redacted.contains(secret));
        assert!(!leaked && redacted.contains("[removed "), "{line}\n{redacted}");
    }
}

#[test]
fn redact_text_keeps_harmless_lines_unchanged() {
    let mut redactor = Redactor::default();
    for name in ["n1", "eth0", "web"] {
        redactor.allow_name(name);
    }
    for line in HARMLESS_LINES {
        assert_eq!(redactor.redact_text(line), *line);
    }
}

#[test]
fn redacted_value_is_removed_in_every_encoding() {
    let mut redactor = Redactor::default();
    redactor.allow_name("paris");
    let secret = r#"a <"b'> & ü/c"#;
    assert_eq!(redactor.redact_unknown_value(secret), "[removed 1]");
    assert_eq!(redactor.redact_unknown_value("geheim"), "[removed 2]");
    assert_eq!(redactor.redact_unknown_value(secret), "[removed 1]");
    assert_eq!(redactor.redact_field("password", "paris"), "paris", "allowed names are kept");
    let redactions = redactor.build_redactions();
    for input in [
        secret,
        r#"{"x":"a <\"b'> & ü/c"}"#,
        "a%20%3C%22b%27%3E%20%26%20%C3%BC%2Fc",
        "a+%3C%22b%27%3E+%26+%C3%BC%2Fc",
        "a &lt;&quot;b'&gt; &amp; ü/c",
        r#"'a <"b'\''> & ü/c'"#,
    ] {
        assert!(redactions.remove_secrets_from(input).contains("[removed 1]"), "{input}");
    }
    for (input, redacted) in [
        ("ungeheim, geheim", "ungeheim, [removed 2]"),
        ("Z2VoZWlt", "[removed 2]"),
        ("paris", "paris"),
    ] {
        assert_eq!(redactions.remove_secrets_from(input), redacted);
    }
    assert_eq!(redactions.without_placeholder_numbers().remove_secrets_from("geheim"), "[removed]");
}

#[test]
fn second_pass_removes_short_secrets_and_fragments() {
    let mut redactor = Redactor::default();
    redactor.redact_if_secret_key("pw", "qwz");
    redactor.redact_unknown_value(r#"{"k": ["nested"]}"#);
    redactor.redact_unknown_value("first\nsecond");
    let redacted = redactor
        .build_redactions()
        .without_placeholder_numbers()
        .remove_secrets_from("qwz nested second stays");
    assert_eq!(redacted, "[removed] [removed] [removed] stays");
}

#[test]
fn names_derived_from_an_allowed_dns_name_stay() {
    let mut redactor = Redactor::default();
    redactor.allow_name("www.K8s.example.net.");
    for (text, stays) in [
        ("_ticket.www.k8s.example.net. is in the zone k8s.example.net.", true),
        ("hunter2.k8s.example.net", false),
        ("_hunter2.k8s.example.net", false),
        ("_ticket.hunter2", false),
        ("password=k8s.example.net", false),
        ("k8s", false),
    ] {
        assert_eq!(redactor.redact_text(text) == text, stays, "{text}");
    }
}

#[test]
fn a_path_stays_unless_a_part_of_it_looks_like_a_secret() {
    for (text, stays) in [
        ("on socket \"/var/run/postgresql/.s.PGSQL.5432\" failed", true),
        ("/etc/mysql/mariadb.conf.d/90-tierce.cnf: Permission denied", true),
        ("see 90-tierce.cnf", true),
        ("saved in /var/lib/postgresql/17/main.saved-20260131T120000Z", true),
        ("/var/lib/hooks/x7Kq9ZpL2mW4", false),
        ("/hooks/summer-2024", false),
        ("/var/lib/db?key=summer-2024", false),
    ] {
        assert_eq!(Redactor::default().redact_text(text) == text, stays, "{text}");
    }
}
