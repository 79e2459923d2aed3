//! The demo's cluster: its directory, certificates, configuration files and processes.
//!
//! Each daemon is this binary (`tierce-lab agent …`) in its own process group.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::{Pid, geteuid};
use tierce_link::pki::MemberCredentials;
use tierce_link::{Ca, Name, Role, Tenant};
use tierce_ticket::timing::Profile;

use super::limits::SHUTDOWN_TIMEOUT;
use super::processes::{
    KEEP_DIR_MARKER, REMOVE_DIR_MARKER, child_pid, detached_command, kill_demo_processes,
    set_parent_death_signal,
};
use super::relay::MEMBER_COUNT;
use super::stores::SiteStores;

pub(super) const SITES: [&str; 2] = ["paris", "rome"];
pub(super) const ARBITRATOR_NAME: &str = "zurich";
/// Indexed by member: the sites first, then the arbitrator.
pub(super) const MEMBER_NAMES: [&str; MEMBER_COUNT] = [SITES[0], SITES[1], ARBITRATOR_NAME];
pub(super) const ARBITRATOR_INDEX: usize = 2;
/// The ticket's name is this prefix plus the demo's PID. The PID keeps it distinct from any
/// production ticket, which matters because Tierce finds a service's processes by ticket and site
/// name.
pub(super) const TICKET_NAME_PREFIX: &str = "web";
pub(super) const SERVICE_NAME: &str = "web.demo.test.";
pub(super) const DNS_ZONE: &str = "demo.test.";
/// From the documentation range of RFC 5737.
pub(super) const ROUTE_PREFIX: &str = "192.0.2.10/32";
pub(super) const ROUTE_COLLECTOR_ASN: u32 = 64_512;
/// Limits the path of the demo's directory, so that the sockets below it fit into the 107 bytes of
/// a Unix socket path.
const MAX_DIR_PATH_BYTES: usize = 107 - "/london/london-1/guard.sock".len();

#[derive(Debug)]
pub(super) struct DemoError(pub(super) String);

impl std::fmt::Display for DemoError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

pub(super) fn error_context<E: std::fmt::Display>(context: &str) -> impl FnOnce(E) -> DemoError {
    move |e| DemoError(format!("{context}: {e}"))
}

pub(super) fn toml_quote(path: &Path) -> String {
    toml::Value::from(path.to_string_lossy().as_ref()).to_string()
}

pub(super) fn shell_quote(path: &Path) -> String {
    // Quoting fails only for a NUL byte, which no path contains.
    shlex::try_quote(&path.to_string_lossy()).unwrap_or_default().into_owned()
}

/// Writes an executable script that runs `command`, and creates its directory.
pub(super) fn write_script(path: &Path, command: &str) -> std::io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path.with_file_name(""))?;
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o755).open(path)?;
    writeln!(file, "#!/bin/sh\n# Written by tierce demo.\nexec {command}")
}

pub(super) struct ClusterConfig {
    pub(super) member_relay_addrs: [SocketAddr; MEMBER_COUNT],
    pub(super) store_relay_addrs: [SocketAddr; 2],
    pub(super) dns_addr: SocketAddr,
    pub(super) route_collector_addr: SocketAddr,
    pub(super) profile: Profile,
}

pub(super) struct DemoCluster {
    dir: PathBuf,
    keep_dir: bool,
    exe: PathBuf,
    tenant: String,
    pub(super) ticket: String,
    pub(super) member_listen_addrs: [SocketAddr; MEMBER_COUNT],
    pub(super) service_addrs: [SocketAddr; 2],
    children: BTreeMap<&'static str, Child>,
    reaper_process: Option<Child>,
}

impl DemoCluster {
    /// Creates the directory, picks free ports, and spawns the reaper, which cleans up if the demo
    /// is killed. Starts no member.
    pub(super) fn new(keep_dir: bool) -> Result<Self, DemoError> {
        let exe =
            std::env::current_exe().map_err(error_context("cannot locate this executable"))?;
        let pid = std::process::id();
        let (tenant, ticket) = (format!("demo-{pid}"), format!("{TICKET_NAME_PREFIX}-{pid}"));
        let ports =
            find_free_ports().map_err(error_context("cannot find free ports on 127.0.0.1"))?;
        let service_addrs = find_free_service_addrs()
            .map_err(error_context("cannot find a free port on 127.0.0.2 and 127.0.0.3"))?;
        let dir = create_private_dir(pid)
            .map_err(error_context("cannot create a temporary directory"))?;
        let listen_addrs = ports.map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
        let children = BTreeMap::new();
        let mut cluster = Self {
            dir,
            keep_dir,
            exe,
            tenant,
            ticket,
            member_listen_addrs: listen_addrs,
            service_addrs,
            children,
            reaper_process: None,
        };
        let reaper = cluster
            .own_binary_command(&["demo-service", "tidy", "--listen", "127.0.0.1:0", "--owner"])
            .arg(pid.to_string())
            .arg("--pidfile")
            .arg(cluster.path(if keep_dir { KEEP_DIR_MARKER } else { REMOVE_DIR_MARKER }))
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn();
        cluster.reaper_process =
            Some(reaper.map_err(error_context("cannot start the cleanup process"))?);
        Ok(cluster)
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    pub(super) fn control_socket(&self, site: usize) -> PathBuf {
        self.dir.join(SITES[site]).join("control.sock")
    }

    /// Writes the certificates, the resource agent, the site configurations and the arbitrator's
    /// tenant.
    pub(super) fn write_certificates_and_configs(
        &self,
        config: &ClusterConfig,
        stores: &SiteStores,
    ) -> Result<(), DemoError> {
        let tenant = Tenant::new(&self.tenant).map_err(error_context("invalid tenant name"))?;
        Ca::init(&self.ca_dir(0), &tenant).map_err(error_context("cannot create the authority"))?;
        for member in 0..MEMBER_COUNT {
            self.issue_certificate(member, 0)?;
        }
        self.copy_ca_dir(0, 1).map_err(error_context("cannot copy the authority"))?;
        let agent = self.path("ocf/resource.d/tierce/demo-service");
        write_script(&agent, r#""$OCF_RESKEY_program" demo-service "$1""#)
            .map_err(error_context("cannot write the resource agent"))?;
        for (site, name) in SITES.iter().enumerate() {
            let path = self.path(&format!("{name}.toml"));
            fs::write(&path, self.render_site_config(site, config, stores))
                .map_err(error_context("cannot write a site's configuration"))?;
        }
        Ok(())
    }

    /// Each site has a copy of the CA directory, so that whichever site survives a disaster can
    /// still sign certificates.
    fn ca_dir(&self, site: usize) -> PathBuf {
        self.path(&format!("ca-{}", SITES[site]))
    }

    fn copy_ca_dir(&self, from: usize, to: usize) -> std::io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(self.ca_dir(to))?;
        for file in fs::read_dir(self.ca_dir(from))? {
            let file = file?;
            fs::copy(file.path(), self.ca_dir(to).join(file.file_name()))?;
        }
        Ok(())
    }

    /// Checks the revocation list that the member itself has stored.
    pub(super) fn knows_own_revocation(&self, member: usize) -> bool {
        let mut dir = self.path(MEMBER_NAMES[member]);
        if member == ARBITRATOR_INDEX {
            dir = dir.join("tenants").join(&self.tenant);
        }
        MemberCredentials::load(&dir.join("pki")).is_ok_and(|member| member.is_revoked())
    }

    /// Deletes the member's persistent state, and has the CA at site `ca_site` issue it a new
    /// certificate. The member must be down.
    pub(super) fn wipe_member(&self, member: usize, ca_site: usize) -> Result<(), DemoError> {
        let data_dir = self.path(MEMBER_NAMES[member]);
        if member == ARBITRATOR_INDEX {
            fs::remove_dir_all(data_dir)
                .map_err(error_context("cannot remove the arbitrator's old data"))?;
            return self.issue_certificate(member, ca_site);
        }
        for dir in ["store", "index", "pki"] {
            fs::remove_dir_all(data_dir.join(dir))
                .map_err(error_context("cannot remove a site's old data"))?;
        }
        self.issue_certificate(member, ca_site)?;
        self.copy_ca_dir(ca_site, member).map_err(error_context("cannot copy the authority"))
    }

    fn issue_certificate(&self, member: usize, ca_site: usize) -> Result<(), DemoError> {
        let ca =
            Ca::open(&self.ca_dir(ca_site)).map_err(error_context("cannot open the authority"))?;
        let name = Name::new(MEMBER_NAMES[member]).map_err(error_context("invalid member name"))?;
        let issue = |role, dir: PathBuf| {
            ca.issue_to_dir(role, &name, &dir).map_err(error_context("cannot issue a certificate"))
        };
        if member != ARBITRATOR_INDEX {
            return issue(Role::Site, self.path(MEMBER_NAMES[member]).join("pki")).map(drop);
        }
        issue(Role::Arbitrator, self.path("arbitrator-pki"))?;
        // Create the data directory first, so that it belongs to the current user. `tenant add`
        // would create it for the user tierce, who cannot enter the parent directory.
        fs::create_dir(self.path(ARBITRATOR_NAME))
            .map_err(error_context("cannot create the arbitrator's directory"))?;
        let output = self
            .own_binary_command(&["arbitrator", "tenant", "add", &self.tenant])
            .arg("--data")
            .arg(self.path(ARBITRATOR_NAME))
            .arg("--member-dir")
            .arg(self.path("arbitrator-pki"))
            .output()
            .map_err(error_context("tierce-arbitrator tenant add"))?;
        if !output.status.success() {
            let stderr = String::from_utf8_lossy(&output.stderr);
            return Err(DemoError(format!("tierce-arbitrator tenant add: {}", stderr.trim())));
        }
        Ok(())
    }

    fn render_site_config(
        &self,
        site: usize,
        config: &ClusterConfig,
        stores: &SiteStores,
    ) -> String {
        let name = SITES[site];
        let mut text = format!(
            "# Written by tierce demo.\n\
             tenant = \"{tenant}\"\nsite = \"{name}\"\ndata = {data}\nlisten = \"{listen}\"\n\
             profile = \"{profile}\"\nca = {ca}\nocf-root = {ocf}\nrecorder = {recorder}\n\
             accept-differences = [\"ticket.{ticket}.resource.{TICKET_NAME_PREFIX}.pidfile\"]\n\n\
             [guard]\nlast-resort = \"kill\"\nprogram = [{exe}, \"guard\"]\n",
            tenant = self.tenant,
            ticket = self.ticket,
            data = toml_quote(&self.path(name)),
            listen = self.member_listen_addrs[site],
            profile = config.profile,
            ca = toml_quote(&self.ca_dir(site)),
            ocf = toml_quote(&self.path("ocf")),
            recorder = toml_quote(&self.path(&format!("recorder-{name}"))),
            exe = toml_quote(&self.exe),
        );
        for (member, relay_addr) in MEMBER_NAMES.iter().zip(config.member_relay_addrs) {
            let role = if *member == ARBITRATOR_NAME { "arbitrator" } else { "site" };
            let member = format!(
                "\n[[member]]\nname = \"{member}\"\nrole = \"{role}\"\naddresses = \
                 [\"{relay_addr}\"]\n"
            );
            text.push_str(&member);
        }
        let (service, database) = (self.service_addrs[site], stores.endpoint(site));
        let postgresql =
            database.postgresql_dir.map(|path| format!("postgresql = {}\n", toml_quote(&path)));
        let ticket = format!(
            "\n[[ticket]]\nname = \"{ticket}\"\nmode = \"auto\"\none-move-per = \"0s\"\n\
             accept-uncontained = [\"*\"]\n\n\
             [[ticket.resource]]\nid = \"{TICKET_NAME_PREFIX}\"\nagent \
             = \"ocf:tierce:demo-service\"\n\
             monitor-interval = \"1s\"\n\n\
             [ticket.resource.params]\nprogram = {exe}\nlisten = \"{service}\"\n\
             pidfile = {pidfile}\nowner = \"{owner}\"\nstore = \"{store}\"\n{postgresql}\n\
             [ticket.dns]\nserver = \"{dns}\"\nzone = \"{DNS_ZONE}\"\nname = \"{SERVICE_NAME}\"\n\
             addresses = [\"{ip}\"]\nttl = 1\n\n\
             [ticket.bgp]\nlocal-as = {own_as}\nrouter-id = \"10.0.0.{number}\"\n\
             prefix = \"{ROUTE_PREFIX}\"\n\
             next-hop = \"{ip}\"\nhold-time = \"3s\"\n\
             [[ticket.bgp.peer]]\naddress = \"{bgp}\"\nas = {ROUTE_COLLECTOR_ASN}\n",
            exe = toml_quote(&self.exe),
            pidfile = toml_quote(&self.path(&format!("{name}.pid"))),
            owner = std::process::id(),
            store = database.address,
            postgresql = postgresql.unwrap_or_default(),
            dns = config.dns_addr,
            ip = service.ip(),
            own_as = 64_513 + site,
            number = site + 1,
            bgp = config.route_collector_addr,
            ticket = self.ticket,
        );
        text + &ticket + &stores.render_ticket_data_config(site, config.store_relay_addrs[1 - site])
    }

    fn own_binary_command(&self, args: &[&str]) -> Command {
        let mut command = detached_command(&self.exe);
        command.args(args);
        command
    }

    pub(super) fn start_member(&mut self, member: usize) -> Result<(), DemoError> {
        let name = MEMBER_NAMES[member];
        let log =
            OpenOptions::new().create(true).append(true).open(self.path(&format!("{name}.log")));
        let log: File = log.map_err(error_context("cannot open a log"))?;
        let mut command;
        if member == ARBITRATOR_INDEX {
            command = self.own_binary_command(&["arbitrator", "run", "--listen"]);
            command.arg(self.member_listen_addrs[member].to_string());
            command.arg("--data").arg(self.path(name));
            // When started as root, the arbitrator switches to the user tierce by default. That
            // user cannot read the demo's directory, so the arbitrator has to stay root.
            if geteuid().is_root() {
                command.args(["--user", "root"]);
            }
            let recorder = self.path(&format!("recorder-{name}"));
            DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(&recorder)
                .map_err(error_context("cannot create the recorder directory"))?;
            command.env("RUNTIME_DIRECTORY", recorder);
        } else {
            command = self.own_binary_command(&["agent", "run", "--config"]);
            command.arg(self.path(&format!("{name}.toml")));
        }
        set_parent_death_signal(&mut command);
        let child = command.stdout(Stdio::null()).stderr(log).spawn();
        let child = child.map_err(error_context("cannot start a member"))?;
        self.children.insert(name, child);
        Ok(())
    }

    /// Starts `tierce web` on both sites' control sockets, and returns its URL.
    pub(super) fn start_web_ui(&mut self) -> Result<String, DemoError> {
        let [paris, rome] = [0, 1].map(|site| self.control_socket(site));
        let tierce = self.exe.with_file_name("tierce");
        if !tierce.is_file() {
            let path = tierce.display();
            return Err(DemoError(format!(
                "{path} is missing, and --web needs it; build it (cargo build --bin tierce), or \
                 leave --web out"
            )));
        }
        let mut command = detached_command(&tierce);
        command.args(["web", "--listen", "127.0.0.1:0", "--socket"]);
        command.arg(paris).arg("--observer").arg(rome);
        set_parent_death_signal(&mut command);
        let child = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn();
        let mut child = child.map_err(error_context("cannot start tierce web"))?;
        let mut url = String::new();
        if let Some(stdout) = child.stdout.take() {
            BufReader::new(stdout)
                .read_line(&mut url)
                .map_err(error_context("cannot read the web page's URL"))?;
        }
        self.children.insert("the page", child);
        if url.trim().is_empty() {
            return Err(DemoError(
                "the web page did not start; run tierce web to see the error".to_owned(),
            ));
        }
        Ok(url.trim().to_owned())
    }

    pub(super) fn member_pid(&self, member: usize) -> Result<Pid, DemoError> {
        let name = MEMBER_NAMES[member];
        self.children.get(name).map(child_pid).ok_or_else(|| DemoError(format!("{name} is not up")))
    }

    fn signal_member(&self, member: usize, signal: Signal) -> Result<(), DemoError> {
        let name = MEMBER_NAMES[member];
        kill(self.member_pid(member)?, signal)
            .map_err(error_context(&format!("{signal} to {name}")))
    }

    /// Sends SIGKILL to the member only. Its guard and its service keep running.
    pub(super) fn kill_member(&mut self, member: usize) -> Result<(), DemoError> {
        self.signal_member(member, Signal::SIGKILL)?;
        if let Some(mut child) = self.children.remove(MEMBER_NAMES[member]) {
            let _ = child.wait();
        }
        Ok(())
    }

    /// Sends SIGSTOP or SIGCONT.
    pub(super) fn set_frozen(&self, member: usize, frozen: bool) -> Result<(), DemoError> {
        self.signal_member(member, if frozen { Signal::SIGSTOP } else { Signal::SIGCONT })
    }

    /// Finds only unexpected exits, because `kill_member` removes the members that it kills from
    /// `children`.
    pub(super) fn find_exited_child(&mut self) -> Option<(&'static str, ExitStatus)> {
        self.children.iter_mut().find_map(|(name, c)| Some((*name, c.try_wait().ok()??)))
    }

    pub(super) fn log_tail(&self, member: &str, lines: usize) -> String {
        let text = fs::read_to_string(self.path(&format!("{member}.log"))).unwrap_or_default();
        let all_lines: Vec<&str> = text.lines().collect();
        all_lines[all_lines.len().saturating_sub(lines)..].join("\n")
    }

    /// Returns `None` if the directory is removed on drop.
    pub(super) fn kept_dir(&self) -> Option<&Path> {
        self.keep_dir.then_some(self.dir.as_path())
    }

    /// Keeps the demo's directory when the cluster is dropped, so that a failure can be
    /// investigated.
    pub(super) fn preserve_dir(&mut self) {
        self.keep_dir = true;
    }

    fn have_all_exited(&mut self) -> bool {
        self.children.values_mut().all(|c| matches!(c.try_wait(), Ok(Some(_)) | Err(_)))
    }

    /// Sends SIGTERM, then SIGKILL after `SHUTDOWN_TIMEOUT`.
    fn shut_down(&mut self) {
        for child in self.children.values() {
            let _ = kill(child_pid(child), Signal::SIGCONT);
            let _ = kill(child_pid(child), Signal::SIGTERM);
        }
        let deadline = Instant::now() + SHUTDOWN_TIMEOUT;
        while !self.have_all_exited() && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(10));
        }
        for child in self.children.values_mut() {
            let _ = killpg(child_pid(child), Signal::SIGKILL);
            let _ = child.wait();
        }
        self.children.clear();
        // Guards and services are designed to outlive a killed agent, so they must be killed
        // separately.
        kill_demo_processes(&self.dir, std::process::id());
    }
}

impl Drop for DemoCluster {
    fn drop(&mut self) {
        self.shut_down();
        if let Some(mut reaper) = self.reaper_process.take() {
            let _ = reaper.kill();
            let _ = reaper.wait();
        }
        if geteuid().is_root() {
            // Under root, resource agents keep state in /run. Removing it affects no other cluster,
            // because the tenant name is unique to this run.
            for site in SITES {
                let _ = fs::remove_dir_all(format!("/run/tierce/{}-{site}", self.tenant));
            }
        }
        if !self.keep_dir {
            let _ = fs::remove_dir_all(&self.dir);
        }
    }
}

/// The directory is always new, and has mode 0700.
fn create_private_dir(pid: u32) -> std::io::Result<PathBuf> {
    let temp_dir = std::env::temp_dir();
    // Fall back to /tmp if the temporary directory's path is too long for the Unix sockets below
    // it.
    let base = if temp_dir.as_os_str().len() + 32 > MAX_DIR_PATH_BYTES {
        PathBuf::from("/tmp")
    } else {
        temp_dir
    };
    for n in 0..1_000 {
        let dir = base.join(format!("tierce-demo-{pid}-{n}"));
        match DirBuilder::new().mode(0o700).create(&dir) {
            Ok(()) => return dir.canonicalize(),
            Err(e) if e.kind() == std::io::ErrorKind::AlreadyExists => {}
            Err(e) => return Err(e),
        }
    }
    Err(std::io::ErrorKind::AlreadyExists.into())
}

/// Another program could take a port before it is used, but that is unlikely on loopback.
pub(super) fn find_free_ports() -> std::io::Result<[u16; MEMBER_COUNT]> {
    let mut ports = [0; MEMBER_COUNT];
    // The relay could get an ephemeral port again before its member binds it. The kernel's choice
    // only keeps concurrent demos apart.
    let random = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?.port();
    let mut free = (12_000 + random % 20_000..32_768)
        .filter(|port| UdpSocket::bind((Ipv4Addr::LOCALHOST, *port)).is_ok());
    for port in &mut ports {
        *port = free.next().ok_or(std::io::ErrorKind::AddrInUse)?;
    }
    Ok(ports)
}

/// Returns one loopback address per site, both with the same port.
fn find_free_service_addrs() -> std::io::Result<[SocketAddr; 2]> {
    let ips = [Ipv4Addr::new(127, 0, 0, 2), Ipv4Addr::new(127, 0, 0, 3)];
    for _ in 0..100 {
        let first = UdpSocket::bind((ips[0], 0))?;
        let port = first.local_addr()?.port();
        if UdpSocket::bind((ips[1], port)).is_ok() {
            return Ok(ips.map(|ip| SocketAddr::from((ip, port))));
        }
    }
    Err(std::io::ErrorKind::AddrInUse.into())
}
