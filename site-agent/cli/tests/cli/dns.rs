//! Tests `tierce dns` against a name server with TSIG, and against a fake Route 53.

use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use tempfile::{TempDir, tempdir};
use tierce_dns::{DnsTerm, Name, PreparedUpdate, Primary, Settings, SiteName, TsigKey};
use tierce_servers::dns::EmbeddedNameServer;
use tierce_tests::skip::has_programs;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::oneshot;

use super::loopback::{lone_site_config, path_str};
use super::support::run_tierce;

const TSIG_KEY_FILE_TEXT: &str =
    "key \"site.\" {\n\talgorithm hmac-sha256;\n\tsecret \"c2VjcmV0LXNlY3JldC1zZWNyZXQ=\";\n};\n";

/// An authoritative name server, and a directory with its key and a matching `agent.toml`.
pub(super) struct DnsFixture {
    server_address: SocketAddr,
    dir: TempDir,
    /// Dropping the sender stops the server.
    server_thread: Option<(oneshot::Sender<()>, std::thread::JoinHandle<()>)>,
}

fn build_runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}

fn dns_name(text: &str) -> Name {
    Name::from_ascii(text).unwrap()
}

fn write_key_file(path: &Path, text: &str, mode: u32) -> PathBuf {
    std::fs::write(path, text).unwrap();
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode)).unwrap();
    path.to_owned()
}

impl DnsFixture {
    pub(super) fn new() -> Self {
        let runtime = build_runtime();
        let key = TsigKey::parse(TSIG_KEY_FILE_TEXT).unwrap();
        let any = "127.0.0.1:0".parse().unwrap();
        let zone = dns_name("demo.test.");
        let authority =
            runtime.block_on(EmbeddedNameServer::bind_with_tsig(any, &zone, &[], key)).unwrap();
        let server = authority.local_addr();
        let (stop, stopped) = oneshot::channel::<()>();
        let thread = std::thread::spawn(move || {
            runtime.block_on(authority.serve(async {
                let _ = stopped.await;
            }));
        });
        let dir = tempdir().unwrap();
        let root = dir.path().display();
        let dns = format!(
            "[ticket.dns]\nserver = \"{server}\"\nzone = \"demo.test\"\n\
             name = \"www.demo.test\"\naddresses = [\"192.0.2.10\"]\nkey-file = \"{root}/key\"\n\
             verify = [\"{server}\"]\n"
        );
        std::fs::write(dir.path().join("agent.toml"), lone_site_config(dir.path(), &dns)).unwrap();
        write_key_file(&dir.path().join("key"), TSIG_KEY_FILE_TEXT, 0o600);
        Self { server_address: server, dir, server_thread: Some((stop, thread)) }
    }

    fn stop_server(&mut self) {
        if let Some((stop, thread)) = self.server_thread.take() {
            drop(stop);
            thread.join().unwrap();
        }
    }

    pub(super) fn config_path(&self) -> String {
        path_str(&self.dir.path().join("agent.toml")).to_owned()
    }

    pub(super) fn point_dns_name_at_rome(&self, term: u64) {
        let mut update = PreparedUpdate::new(Settings {
            primary: Primary::server(
                self.server_address,
                Some(TsigKey::parse(TSIG_KEY_FILE_TEXT).unwrap()),
            ),
            verify_servers: Vec::new(),
            zone: dns_name("demo.test."),
            name: dns_name("www.demo.test."),
            addrs: vec!["192.0.2.10".parse().unwrap()],
            ttl: 5,
            site: SiteName::new("rome").unwrap(),
        })
        .unwrap();
        let deadline = tokio::time::Instant::now() + std::time::Duration::from_secs(20);
        build_runtime().block_on(update.write(DnsTerm(term), deadline)).unwrap();
    }
}

#[test]
fn writable_name_passes_test_and_shows_holder() {
    let fixture = DnsFixture::new();
    fixture.point_dns_name_at_rome(41);
    let file = fixture.config_path();
    let run = run_tierce(&["dns", "test", "web", "--config", &file]).assert_success();
    assert!(
        run.stdout.starts_with("web (www.demo.test.): ") && run.stdout.contains("permits updates"),
        "{run:#?}"
    );
    let json =
        run_tierce(&["-o", "json", "dns", "test", "--config", &file]).assert_success().parse_json();
    assert_eq!(json["permitted"], true);
    let findings = json["names"][0]["findings"].as_array().unwrap();
    assert!(findings.iter().any(|f| f["check"] == "write" && f["severity"] == "ok"), "{json:#}");
    assert!(findings.iter().any(|f| f["check"] == "store" && f["severity"] == "ok"), "{json:#}");

    let run = run_tierce(&["dns", "show", "--config", &file]).assert_success();
    for expected in ["rome", "41", "192.0.2.10", "in sync", "within 5 s"] {
        assert!(run.stdout.contains(expected), "{expected}: {run:#?}");
    }
    let json =
        run_tierce(&["-o", "json", "dns", "show", "--config", &file]).assert_success().parse_json();
    let authorities = json["names"][0]["authorities"].as_array().unwrap();
    assert_eq!(authorities.len(), 2);
    assert!(authorities.iter().all(|a| a["term"] == 41 && a["site"] == "rome"), "{json:#}");
}

#[test]
fn unwritable_name_reports_cause_and_exit_code() {
    let mut fixture = DnsFixture::new();
    let server = fixture.server_address.to_string();
    let wrong_key = TSIG_KEY_FILE_TEXT.replace("c2Vj", "AAAA");
    let wrong_key = write_key_file(&fixture.dir.path().join("wrong"), &wrong_key, 0o600);
    let server_args = ["--server", &server, "--zone", "demo.test", "--name", "www.demo.test"];
    let test_with_key = |key: &Path| {
        let key = path_str(key).to_owned();
        run_tierce(&[&["dns", "test"][..], &server_args, &["--key-file", &key]].concat())
    };
    let run = test_with_key(&wrong_key);
    assert_eq!(run.exit_code, 1, "{run:#?}");
    assert!(run.stdout.contains("would NOT follow") && run.stdout.contains("BADSIG"), "{run:#?}");
    assert!(run.stdout.contains("compare the key's secret"), "{run:#?}");
    test_with_key(&write_key_file(&fixture.dir.path().join("open"), TSIG_KEY_FILE_TEXT, 0o644))
        .assert_failure(78);
    test_with_key(&fixture.dir.path().join("key")).assert_success();

    let file = fixture.config_path();
    run_tierce(&["dns", "test", "mail", "--config", &file]).assert_failure(105);
    run_tierce(&["dns", "test", "mial", "--config", &file]).assert_failure(105);
    run_tierce(&["dns", "test", "--server", &server]).assert_failure(64);
    fixture.stop_server();
    let run = test_with_key(&fixture.dir.path().join("key"));
    assert_eq!(run.exit_code, 69, "{run:#?}");
    let run = run_tierce(&["dns", "show", "--config", &file]);
    assert_eq!(run.exit_code, 69, "{run:#?}");
}

#[test]
fn route53_name_is_tested_and_times_include_propagation() {
    if !has_programs(&tierce_tests::route53::FakeRoute53::REQUIRED_PROGRAMS) {
        return;
    }
    let fixture = DnsFixture::new();
    let mut aws = tierce_tests::route53::FakeRoute53::start(fixture.dir.path());
    aws.send_command("put www.demo.test. A 192.0.2.77");
    let file = fixture.config_path();
    let old = std::fs::read_to_string(&file).unwrap();
    let new = format!("{}{}", old.split("[[ticket]]").next().unwrap(), aws.ticket_config_toml());
    std::fs::write(&file, &new).unwrap();
    let test = || run_tierce(&["dns", "test", "--config", &file]);
    let check = || run_tierce(&["config", "check", &file]);
    let show_run = run_tierce(&["dns", "show", "--config", &file]).assert_success();
    assert!(
        show_run.stdout.contains("Route 53") && show_run.stdout.contains("192.0.2.77"),
        "{show_run:#?}"
    );
    for run in [show_run, test().assert_success(), check()] {
        assert!(run.stdout.contains(" 65 s") && run.stdout.contains("browsers 120 s"), "{run:#?}");
    }
    aws.write_credentials("READER", "secret");
    assert!(test().stdout.contains("NOT follow a switch: Route 53 refused with AccessDenied"));
    std::fs::write(&file, new + "server = '127.0.0.1:53'\n").unwrap();
    assert!(check().stdout.contains("either `server` or `route53`"));
}
