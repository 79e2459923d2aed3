//! Runs BIND, Knot or PowerDNS on loopback, in a temporary directory, for the duration of a test.

use std::fmt::Write as _;
use std::net::{IpAddr, SocketAddr, TcpListener, UdpSocket};
use std::ops::Range;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tierce_dns::{FencedUpdate, Primary, RecordType, ResponseCode, Settings, TsigKey, query};
use tierce_rig::FakeWallClock;
use tierce_tests::skip::has_programs;
use tierce_tests::wait::Wait;

use crate::common::{dns_name, unsigned_update, with_tsig_key};

/// Shared by the keys `site.`, which may update the service's name, and `other.`, which may not.
pub(crate) const TSIG_SECRET: &str = "c2VjcmV0LXNlY3JldC1zZWNyZXQtc2VjcmV0LXNlYzE=";
const SOA_RDATA: &str = "ns hostmaster 1 60 60 3600 1";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ServerKind {
    Bind,
    Knot,
    PowerDns,
}

impl ServerKind {
    pub(crate) const ALL: [Self; 3] = [Self::Bind, Self::Knot, Self::PowerDns];

    fn executable(self) -> &'static str {
        match self {
            Self::Bind => "/usr/sbin/named",
            Self::Knot => "/usr/sbin/knotd",
            Self::PowerDns => "/usr/sbin/pdns_server",
        }
    }
}

/// The default is a standalone primary on a free port of 127.0.0.1.
#[derive(Default)]
pub(crate) struct ServerOptions {
    pub(crate) listen_addr: Option<SocketAddr>,
    /// Makes the server a secondary of this primary.
    pub(crate) primary: Option<SocketAddr>,
    /// Only for a secondary.
    pub(crate) forwards_updates: bool,
    pub(crate) notify_target: Option<SocketAddr>,
    pub(crate) clock_offset_secs: Option<i64>,
    /// Further records of the zone: full name, type and data, with names lacking the final dot.
    pub(crate) records: &'static [[&'static str; 3]],
}

pub(crate) struct NameServerProcess {
    pub(crate) addr: SocketAddr,
    kind: ServerKind,
    dir: tempfile::TempDir,
    clock: Option<FakeWallClock>,
    child: Option<Child>,
}

impl Drop for NameServerProcess {
    fn drop(&mut self) {
        self.kill();
    }
}

impl NameServerProcess {
    /// Starts a standalone primary. Returns `None` if the server is not installed and the test may
    /// be skipped.
    pub(crate) async fn start(kind: ServerKind) -> Option<Self> {
        Self::start_with(kind, ServerOptions::default()).await
    }

    pub(crate) async fn start_with(kind: ServerKind, options: ServerOptions) -> Option<Self> {
        if !has_programs(&[kind.executable()]) {
            return None;
        }
        let dir = tempfile::tempdir().unwrap();
        let addr = options.listen_addr.unwrap_or_else(|| free_socket_addr([127, 0, 0, 1]));
        let clock = options.clock_offset_secs.map(|seconds| {
            let clock = FakeWallClock::new(dir.path().join("clock")).unwrap();
            clock.set_offset(seconds).unwrap();
            clock
        });
        match kind {
            ServerKind::Bind => write_bind_config(dir.path(), addr, &options),
            ServerKind::Knot => write_knot_config(dir.path(), addr, &options),
            ServerKind::PowerDns => write_powerdns_config(dir.path(), addr, &options),
        }
        let mut server = Self { addr, kind, dir, clock, child: None };
        server.spawn_and_wait().await;
        Some(server)
    }

    /// Starts or restarts the process from its files, and waits until it serves the zone.
    pub(crate) async fn spawn_and_wait(&mut self) {
        let dir = self.dir.path();
        let log = std::fs::File::create(dir.join("log")).unwrap();
        let mut command = Command::new(self.kind.executable());
        match self.kind {
            ServerKind::Bind => command.args(["-g", "-n", "2", "-c"]).arg(dir.join("named.conf")),
            ServerKind::Knot => command.arg("-c").arg(dir.join("knot.conf")),
            ServerKind::PowerDns => command.arg(format!("--config-dir={}", dir.display())),
        };
        if let Some(clock) = &self.clock {
            command.envs(clock.faketime_env_vars());
        }
        command.stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log);
        self.child = Some(command.spawn().unwrap());
        Wait::new(self.kind.executable(), Duration::from_secs(90))
            .with_interval(Duration::from_millis(25))
            .with_diagnostics(|| {
                std::fs::read_to_string(self.dir.path().join("log")).unwrap_or_default()
            })
            .until_async(async || {
                let deadline = tokio::time::Instant::now() + Duration::from_millis(200);
                let response =
                    query(self.addr, &dns_name("demo.test."), RecordType::SOA, deadline).await;
                response.is_ok_and(|a| a.code == ResponseCode::NoError && !a.records.is_empty())
            })
            .await;
    }

    /// Sends SIGKILL, so the server cannot save any state.
    pub(crate) fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    /// Restarts a BIND secondary without its copy of the zone.
    pub(crate) async fn transfer_zone_anew(&mut self) {
        self.kill();
        for file in ["demo.zone", "demo.zone.jnl"] {
            let _ = std::fs::remove_file(self.dir.path().join(file));
        }
        self.spawn_and_wait().await;
    }

    pub(crate) fn signed_update(&self, site: usize, term: u64) -> FencedUpdate {
        with_tsig_key(unsigned_update(self.addr, site, term), &authorized_tsig_key())
    }

    pub(crate) fn site_settings(&self, site: usize) -> Settings {
        settings_from_update(self.signed_update(site, 0))
    }
}

pub(crate) fn authorized_tsig_key() -> TsigKey {
    TsigKey::from_base64("site.", TSIG_SECRET).unwrap()
}

pub(crate) fn settings_from_update(update: FencedUpdate) -> Settings {
    Settings {
        primary: Primary::server(update.server, update.tsig_key),
        verify_servers: Vec::new(),
        zone: update.zone,
        name: update.name,
        addrs: update.addrs,
        ttl: update.ttl,
        site: update.site,
    }
}

/// The port is free for both UDP and TCP, but is not reserved. It is below the kernel's ephemeral
/// range, so that a query cannot take it as its source port while the server starts.
pub(crate) fn free_socket_addr(ip: impl Into<IpAddr>) -> SocketAddr {
    const PORTS: Range<u16> = 10_000..32_768;
    static CALL_COUNT: AtomicUsize = AtomicUsize::new(0);
    // Tests that share a network start their searches far apart.
    let offset = std::process::id() as usize * 101 + CALL_COUNT.fetch_add(1, Ordering::Relaxed) * 7;
    let ip = ip.into();
    let ports = PORTS.cycle().skip(offset % PORTS.len()).take(PORTS.len());
    ports
        .map(|port| SocketAddr::new(ip, port))
        .find(|addr| TcpListener::bind(addr).is_ok() && UdpSocket::bind(addr).is_ok())
        .expect("no port is free")
}

fn write_zone_file(path: &Path, options: &ServerOptions) {
    let mut zone = format!("$TTL 1\n@ SOA {SOA_RDATA}\n@ NS ns\nns A 127.0.0.1\n$ORIGIN .\n");
    for record in options.records {
        let _ = writeln!(zone, "{}", record.join(" "));
    }
    std::fs::write(path, zone).unwrap();
}

fn write_bind_config(dir: &Path, addr: SocketAddr, options: &ServerOptions) {
    let (path, ip, port) = (dir.display(), addr.ip(), addr.port());
    let mut zone = format!("file \"{path}/demo.zone\";\n");
    if let Some(primary) = options.primary {
        let _ = write!(zone, "type secondary; primaries port {} {{ ", primary.port());
        // The secondary listens on IPv6, so NOTIFY messages come from ::1.
        let _ = writeln!(zone, "{}; }}; allow-notify {{ ::1; }};", primary.ip());
        if options.forwards_updates {
            zone += "allow-update-forwarding { any; };\n";
        }
    } else {
        write_zone_file(&dir.join("demo.zone"), options);
        zone += "type primary; update-policy {\n grant site. name www.demo.test. A AAAA;\n \
                 grant site. name _ticket.www.demo.test. TXT;\n};\n";
    }
    if let Some(target) = options.notify_target {
        let _ = writeln!(
            zone,
            "notify explicit; also-notify port {} {{ {}; }};",
            target.port(),
            target.ip()
        );
    }
    let listen = match addr {
        SocketAddr::V4(_) => {
            format!("listen-on port {port} {{ {ip}; }}; listen-on-v6 {{ none; }};")
        }
        SocketAddr::V6(_) => {
            format!("listen-on {{ none; }}; listen-on-v6 port {port} {{ {ip}; }};")
        }
    };
    let config = format!(
        r#"
key "site." {{ algorithm hmac-sha256; secret "{TSIG_SECRET}"; }};
key "other." {{ algorithm hmac-sha256; secret "{TSIG_SECRET}"; }};
options {{
    directory "{path}";
    {listen}
    pid-file "{path}/named.pid";
    session-keyfile "{path}/session.key";
    managed-keys-directory "{path}";
    recursion no;
    notify no;
    notify-delay 0;
    dnssec-validation no;
    allow-transfer {{ 127.0.0.1; ::1; }};
}};
controls {{ }};
zone "demo.test" {{
{zone}}};
"#
    );
    std::fs::write(dir.join("named.conf"), config).unwrap();
}

fn write_knot_config(dir: &Path, addr: SocketAddr, options: &ServerOptions) {
    let (path, ip, port) = (dir.display(), addr.ip(), addr.port());
    write_zone_file(&dir.join("demo.test.zone"), options);
    std::fs::create_dir(dir.join("db")).unwrap();
    let config = format!(
        "server:
    rundir: {path}
    listen: {ip}@{port}
    udp-workers: 1
    tcp-workers: 1
    background-workers: 1
log:
  - target: stderr
    any: info
database:
    storage: {path}/db
key:
  - id: site.
    algorithm: hmac-sha256
    secret: {TSIG_SECRET}
  - id: other.
    algorithm: hmac-sha256
    secret: {TSIG_SECRET}
acl:
  - id: site
    key: site.
    action: update
    update-owner: name
    update-owner-match: equal
    update-owner-name: [ www, _ticket.www ]
zone:
  - domain: demo.test
    storage: {path}
    acl: site
"
    );
    std::fs::write(dir.join("knot.conf"), config).unwrap();
}

/// Also creates the SQLite database, with the schema from the backend's package.
fn write_powerdns_config(dir: &Path, addr: SocketAddr, options: &ServerOptions) {
    let (path, ip, port) = (dir.display(), addr.ip(), addr.port());
    let schema = "/usr/share/doc/pdns-backend-sqlite3/schema.sqlite3.sql";
    let mut zone = format!(
        ".read {schema}
INSERT INTO domains (id, name, type) VALUES (1, 'demo.test', 'NATIVE');
INSERT INTO records (domain_id, name, type, ttl, content) VALUES
  (1, 'demo.test', 'SOA', 1, 'ns.demo.test hostmaster.demo.test 1 60 60 3600 1'),
  (1, 'demo.test', 'NS', 1, 'ns.demo.test'), (1, 'ns.demo.test', 'A', 1, '127.0.0.1');
INSERT INTO tsigkeys (name, algorithm, secret) VALUES
  ('site', 'hmac-sha256', '{TSIG_SECRET}'), ('other', 'hmac-sha256', '{TSIG_SECRET}');
INSERT INTO domainmetadata (domain_id, kind, content) VALUES (1, 'TSIG-ALLOW-DNSUPDATE', 'site');
"
    );
    for [name, kind, data] in options.records {
        let insert = "INSERT INTO records (domain_id, name, type, ttl, content)";
        let _ = writeln!(zone, "{insert} VALUES (1, '{name}', '{kind}', 1, '{data}');");
    }
    std::fs::write(dir.join("zone.sql"), zone).unwrap();
    let output = Command::new("sqlite3")
        .arg("-bail")
        .arg(dir.join("db"))
        .stdin(std::fs::File::open(dir.join("zone.sql")).unwrap())
        .output()
        .expect("sqlite3 runs (Debian package sqlite3)");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let config = format!(
        "launch=gsqlite3
gsqlite3-database={path}/db
gsqlite3-dnssec=no
local-address={ip}
local-port={port}
socket-dir={path}
dnsupdate=yes
allow-dnsupdate-from=127.0.0.0/8
disable-syslog=yes
"
    );
    std::fs::write(dir.join("pdns.conf"), config).unwrap();
}
