//! Sets up machines as Samba file servers: their CTDB and Samba config, and the client network.

use std::fmt::Write as _;
use std::fs;
use std::net::Ipv4Addr;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

use super::{CtdbSetup, NODES_PER_SITE, public_address};
use crate::limits::TUN_INTERFACE;
use crate::net::{Namespace, VirtualNetwork};
use crate::{Machine, Result, RigError, create_temp_dir, sites};

const PUBLIC_INTERFACE: &str = "pub0";

/// Each group of three machines forms one CTDB cluster. All clusters use the same public addresses
/// and the same share.
#[derive(Debug)]
pub struct FileServers {
    client_namespace: Namespace,
    static_arp_namespaces: Vec<Namespace>,
    dir: TempDir,
}

fn mac_address(n: usize) -> String {
    format!("02:00:00:00:08:{n:02x}")
}

impl FileServers {
    /// Writes the config of each machine, and creates the client network.
    pub fn new(setup: CtdbSetup, machines: usize) -> Result<Self> {
        let clients = Namespace::new()?;
        clients.run_ip(&[
            "link",
            "add",
            "br0",
            "address",
            &mac_address(254),
            "up",
            "type",
            "bridge",
        ])?;
        clients.run_ip(&["address", "add", "10.8.0.254/24", "dev", "br0"])?;
        let mut servers = Self {
            client_namespace: clients,
            static_arp_namespaces: Vec::new(),
            dir: create_temp_dir("samba-")?,
        };
        for n in 0..machines {
            servers
                .write_ctdb_and_samba_config(setup, n)
                .map_err(RigError::io("writing the Samba configuration"))?;
            let pinned = Namespace::new()?;
            servers.attach_to_bridge(&format!("window{n}"), &pinned)?;
            pinned.run_ip(&[
                "address",
                "add",
                &format!("10.8.0.{}/24", 201 + n),
                "dev",
                PUBLIC_INTERFACE,
            ])?;
            for address in (0..NODES_PER_SITE).map(|a| public_address(a).to_string()) {
                pinned.run_ip(&[
                    "neighbour",
                    "add",
                    &address,
                    "lladdr",
                    &mac_address(n),
                    "dev",
                    PUBLIC_INTERFACE,
                ])?;
            }
            servers.static_arp_namespaces.push(pinned);
        }
        Ok(servers)
    }

    fn attach_to_bridge(&self, port: &str, namespace: &Namespace) -> Result<()> {
        self.client_namespace.connect_veth(port, namespace, PUBLIC_INTERFACE)?;
        self.client_namespace.run_ip(&["link", "set", port, "master", "br0"])
    }

    /// Must run after each power-on. Starts no daemon.
    pub fn prepare_machine(&self, n: usize, machine: &Machine) -> Result<()> {
        if machine.namespace().run_ip(&["link", "show", PUBLIC_INTERFACE]).is_err() {
            self.attach_to_bridge(&format!("node{n}"), machine.namespace())?;
            machine.namespace().run_ip(&[
                "link",
                "set",
                PUBLIC_INTERFACE,
                "address",
                &mac_address(n),
            ])?;
        }
        let mut boot = Command::new("sh");
        boot.args(["-c", include_str!("boot.sh"), "boot"]).arg(self.node_dir(n));
        boot.arg(Self::fixed_address(n).to_string());
        machine.run(boot).map(drop)
    }

    pub fn set_interfaces_down_when_off(machine: &mut Machine) {
        machine.set_interfaces_down_when_off(&[TUN_INTERFACE, PUBLIC_INTERFACE]);
    }

    /// Unlike a public address, this address in the client network never moves.
    pub fn fixed_address(n: usize) -> Ipv4Addr {
        Ipv4Addr::new(10, 8, 0, 101 + n as u8)
    }

    /// Clients in this namespace resolve the public addresses by ARP.
    pub fn client_namespace(&self) -> &Namespace {
        &self.client_namespace
    }

    /// Static ARP entries in this namespace point every public address at machine `n`. This models
    /// a client with a stale ARP cache.
    pub fn static_arp_namespace(&self, n: usize) -> &Namespace {
        &self.static_arp_namespaces[n]
    }

    /// Visible to all machines. The subdirectory `data` backs the SMB share.
    pub fn shared_dir(&self) -> &Path {
        self.dir.path()
    }

    /// Holds the machine's `etc/ctdb`, `etc/samba`, `var/log/samba` and so on.
    pub fn node_dir(&self, n: usize) -> PathBuf {
        self.shared_dir().join(format!("n{n}"))
    }

    fn write_ctdb_and_samba_config(&self, setup: CtdbSetup, n: usize) -> std::io::Result<()> {
        let (ctdb, samba) = (self.node_dir(n).join("etc/ctdb"), self.node_dir(n).join("etc/samba"));
        for dir in [&ctdb.join("events/legacy"), &samba, &self.shared_dir().join("data")] {
            fs::create_dir_all(dir)?;
        }
        fs::create_dir(ctdb.join("events/notification"))?;
        fs::set_permissions(self.shared_dir(), fs::Permissions::from_mode(0o755))?;
        for file in ["functions", "notify.sh"] {
            fs::copy(Path::new("/etc/ctdb").join(file), ctdb.join(file))?;
        }
        // Under Tierce, omit CTDB's script for smbd, because the resource agent starts smbd itself.
        let smbd = (setup != CtdbSetup::Tierce).then_some("50.samba");
        for script in ["00.ctdb", "10.interface"].into_iter().chain(smbd) {
            let script = format!("events/legacy/{script}.script");
            symlink(Path::new("/usr/share/ctdb").join(&script), ctdb.join(script))?;
        }
        let (mut nodes, mut addresses) = (String::new(), String::new());
        for other in sites::site_machine_indices(n / NODES_PER_SITE) {
            let _ = writeln!(nodes, "{}", VirtualNetwork::address(other));
            let _ = writeln!(
                addresses,
                "{}/24 {PUBLIC_INTERFACE}",
                public_address(other % NODES_PER_SITE)
            );
        }
        fs::write(ctdb.join("nodes"), nodes)?;
        fs::write(ctdb.join("public_addresses"), addresses)?;
        let root = self.shared_dir().display();
        let mut settings = "[logging]\n\tlocation = file:/var/log/samba/ctdb.log\n\
                            \tlog level = NOTICE\n[legacy]\n\trealtime scheduling = false\n"
            .to_owned();
        if setup != CtdbSetup::Tierce {
            let _ = writeln!(settings, "[cluster]\n\tcluster lock = {root}/lock");
        }
        if setup == CtdbSetup::Tuned {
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
