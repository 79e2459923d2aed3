//! Makes machines into heads of a file server: their files, and the network of their clients.

use std::fmt::Write as _;
use std::fs;
use std::net::Ipv4Addr;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

use super::{Kind, NODES, public};
use crate::limits::INTERFACE;
use crate::net::{Namespace, Net};
use crate::{Machine, Result, RigError, directory, sites};

/// The interface towards the clients.
const PUBLIC: &str = "pub0";

/// See the module. Each three machines form one CTDB. All have the same public addresses and share.
#[derive(Debug)]
pub struct Heads {
    clients: Namespace,
    windows: Vec<Namespace>,
    dir: TempDir,
}

fn hardware(n: usize) -> String {
    format!("02:00:00:00:08:{n:02x}")
}

impl Heads {
    /// Writes the files of so many machines, and makes the clients' network.
    pub fn new(kind: Kind, machines: usize) -> Result<Self> {
        let clients = Namespace::new()?;
        clients.ip(&["link", "add", "br0", "address", &hardware(254), "up", "type", "bridge"])?;
        clients.ip(&["address", "add", "10.8.0.254/24", "dev", "br0"])?;
        let mut heads = Self { clients, windows: Vec::new(), dir: directory("samba-")? };
        for n in 0..machines {
            heads.write(kind, n).map_err(RigError::system("writing the files of Samba"))?;
            let window = Namespace::new()?;
            heads.plug(&format!("window{n}"), &window)?;
            window.ip(&["address", "add", &format!("10.8.0.{}/24", 201 + n), "dev", PUBLIC])?;
            for address in (0..NODES).map(|a| public(a).to_string()) {
                window.ip(&[
                    "neighbour",
                    "add",
                    &address,
                    "lladdr",
                    &hardware(n),
                    "dev",
                    PUBLIC,
                ])?;
            }
            heads.windows.push(window);
        }
        Ok(heads)
    }

    fn plug(&self, port: &str, space: &Namespace) -> Result<()> {
        self.clients.cable(port, space, PUBLIC)?;
        self.clients.ip(&["link", "set", port, "master", "br0"])
    }

    /// Prepares machine `n` after it got power. Starts no daemon.
    pub fn boot(&self, n: usize, machine: &Machine) -> Result<()> {
        if machine.space().ip(&["link", "show", PUBLIC]).is_err() {
            self.plug(&format!("node{n}"), machine.space())?;
            machine.space().ip(&["link", "set", PUBLIC, "address", &hardware(n)])?;
        }
        let mut boot = Command::new("sh");
        boot.args(["-c", include_str!("boot.sh"), "boot"]).arg(self.folder(n));
        boot.arg(Self::fixed(n).to_string());
        machine.run(boot).map(drop)
    }

    /// Makes a machine silent while it has no power.
    pub fn silence_when_off(machine: &mut Machine) {
        machine.unplug_when_off(&[INTERFACE, PUBLIC]);
    }

    /// The address of a machine in the clients' network that never moves.
    pub fn fixed(n: usize) -> Ipv4Addr {
        Ipv4Addr::new(10, 8, 0, 101 + n as u8)
    }

    /// The network of ordinary clients, which find an address by ARP.
    pub fn clients(&self) -> &Namespace {
        &self.clients
    }

    /// The network of a client that sends to machine `n`, whichever public address it wants.
    /// A real client does so while its ARP cache is stale.
    pub fn window(&self, n: usize) -> &Namespace {
        &self.windows[n]
    }

    /// The folder that all machines see. Its `data` is the share of that name.
    pub fn root(&self) -> &Path {
        self.dir.path()
    }

    /// A machine's files: `etc/ctdb`, `etc/samba`, `var/log/samba` and so on.
    pub fn folder(&self, n: usize) -> PathBuf {
        self.root().join(format!("n{n}"))
    }

    fn write(&self, kind: Kind, n: usize) -> std::io::Result<()> {
        let (ctdb, samba) = (self.folder(n).join("etc/ctdb"), self.folder(n).join("etc/samba"));
        for folder in [&ctdb.join("events/legacy"), &samba, &self.root().join("data")] {
            fs::create_dir_all(folder)?;
        }
        fs::create_dir(ctdb.join("events/notification"))?;
        fs::set_permissions(self.root(), fs::Permissions::from_mode(0o755))?;
        for file in ["functions", "notify.sh"] {
            fs::copy(Path::new("/etc/ctdb").join(file), ctdb.join(file))?;
        }
        // Tierce's agent starts smbd itself.
        let smbd = (kind != Kind::Tierce).then_some("50.samba");
        for script in ["00.ctdb", "10.interface"].into_iter().chain(smbd) {
            let script = format!("events/legacy/{script}.script");
            symlink(Path::new("/usr/share/ctdb").join(&script), ctdb.join(script))?;
        }
        let (mut nodes, mut addresses) = (String::new(), String::new());
        for other in sites::machines(n / NODES) {
            let _ = writeln!(nodes, "{}", Net::address(other));
            let _ = writeln!(addresses, "{}/24 {PUBLIC}", public(other % NODES));
        }
        fs::write(ctdb.join("nodes"), nodes)?;
        fs::write(ctdb.join("public_addresses"), addresses)?;
        let root = self.root().display();
        let mut settings = "[logging]\n\tlocation = file:/var/log/samba/ctdb.log\n\
                            \tlog level = NOTICE\n[legacy]\n\trealtime scheduling = false\n"
            .to_owned();
        if kind != Kind::Tierce {
            let _ = writeln!(settings, "[cluster]\n\tcluster lock = {root}/lock");
        }
        if kind == Kind::Tuned {
            settings += "\tleader timeout = 2\n";
            fs::write(ctdb.join("ctdb.tunables"), "KeepaliveInterval=1\nKeepaliveLimit=3\n")?;
        }
        fs::write(ctdb.join("ctdb.conf"), settings)?;
        let settings = format!(
            "[global]\nclustering = yes\nnetbios name = files\nmap to guest = bad user\n\
             load printers = no\nprinting = bsd\nprintcap name = /dev/null\nsmb ports = 445\n\
             [data]\npath = {root}/data\nguest ok = yes\nread only = no\nforce user = root\n"
        );
        fs::write(samba.join("smb.conf"), settings)
    }
}
