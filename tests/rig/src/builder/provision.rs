//! Writes a cluster's configuration, certificates and keys to disk.

use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::net::{Ipv4Addr, SocketAddrV4, UdpSocket};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::process::Command;

use tierce_link::{Ca, Name, Role, Tenant};

use super::{ClusterBuilder, DaemonPlacement, Member, MemberKind};
use crate::{Programs, Result, RigError};

impl ClusterBuilder {
    /// Calls [`Self::enroll_members`], and writes the configuration: `SITE.toml` for a single
    /// machine, and `NODE/agent.toml` for a node.
    pub fn provision(&self, programs: &Programs) -> Result<()> {
        self.enroll_members(programs)?;
        let context = || RigError::io("writing a cluster's files");
        for member in &self.members {
            if member.kind == MemberKind::SingleMachine {
                let file = self.dir.join(&member.name).with_extension("toml");
                fs::write(file, self.render_agent_config(&member.name)).map_err(context())?;
            }
            for node in member.nodes() {
                let node_dir = self.dir.join(&node.name);
                fs::create_dir_all(&node_dir).map_err(context())?;
                fs::write(node_dir.join("agent.toml"), self.render_agent_config(&node.name))
                    .map_err(context())?;
            }
        }
        Ok(())
    }

    /// Calls [`Self::issue_identities`], and adds the tenant to each arbitrator.
    pub fn enroll_members(&self, programs: &Programs) -> Result<()> {
        self.issue_identities()?;
        for member in self.members.iter().filter(|m| m.kind == MemberKind::Arbitrator) {
            let data_dir = self.dir.join(&member.name);
            let mut add = Command::new(programs.path("tierce-arbitrator")?);
            add.args(["tenant", "add", &self.tenant, "--member-dir"]).arg(data_dir.join("pki"));
            crate::proc::require_success(
                format!("{add:?}"),
                add.arg("--data").arg(data_dir).output(),
            )?;
        }
        Ok(())
    }

    /// Creates the certificate authority in `ca`, each member's certificate and key in
    /// `MEMBER/pki`, and the ring key of each native cluster in `SITE.key`.
    ///
    /// # Panics
    /// If the cluster has no placement.
    pub fn issue_identities(&self) -> Result<()> {
        assert!(self.placement.is_some(), "a cluster without a placement can only be rendered");
        let issue = || -> std::result::Result<(), Box<dyn std::error::Error + Send + Sync>> {
            let ca = Ca::init(&self.dir.join("ca"), &Tenant::new(&self.tenant)?)?;
            for (Member { name, kind, .. }, key_byte) in self.members.iter().zip(7..) {
                let is_site = *kind != MemberKind::Arbitrator;
                let role = if is_site { Role::Site } else { Role::Arbitrator };
                ca.issue_to_dir(role, &Name::new(name)?, &self.dir.join(name).join("pki"))?;
                if let MemberKind::NativeCluster(_) = kind {
                    write_secret_key(&self.dir.join(format!("{name}.key")), [key_byte; 32])?;
                }
            }
            Ok(())
        };
        issue().map_err(io::Error::other).map_err(RigError::io("issuing identities"))
    }

    /// The command that runs an arbitrator, or the agent of a single machine.
    pub fn daemon_command(&self, programs: &Programs, name: &str) -> Result<Command> {
        let (member, member_dir) = (self.member_for_machine(name), self.dir.join(name));
        if member.kind != MemberKind::Arbitrator {
            let mut agent = Command::new(programs.path("tierce-agent")?);
            agent.args(["run", "--config"]).arg(member_dir.with_extension("toml"));
            return Ok(agent);
        }
        let mut arbitrator = Command::new(programs.path("tierce-arbitrator")?);
        let mut listen = member.addresses[0];
        if self.placement == Some(DaemonPlacement::Machines) {
            listen.set_ip(crate::net::unspecified_address_like(listen.ip()));
            arbitrator.env("RUNTIME_DIRECTORY", "/run/tierce");
        }
        arbitrator.args(["run", "--listen", &listen.to_string(), "--data"]).arg(member_dir);
        arbitrator.args(nix::unistd::geteuid().is_root().then_some("--user=root"));
        Ok(arbitrator)
    }
}

/// `count` loopback addresses with distinct UDP ports that are free at this moment.
pub fn free_loopback_addresses(count: usize) -> io::Result<Vec<SocketAddrV4>> {
    let sockets: io::Result<Vec<_>> = (0..count).map(|_| UdpSocket::bind("0.0.0.0:0")).collect();
    let address = |port| SocketAddrV4::new(Ipv4Addr::LOCALHOST, port);
    sockets?.iter().map(|socket| Ok(address(socket.local_addr()?.port()))).collect()
}

/// Creates the file with mode 0600, and fails if it exists.
pub fn write_secret_key(path: &Path, bytes: [u8; 32]) -> io::Result<()> {
    OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?.write_all(&bytes)
}
