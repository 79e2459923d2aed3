//! Runs the distribution's keepalived on two machines, as a baseline for benchmarks.
//!
//! VRRP version 3 passes through the switch as unicast, and moves the address of a `ClientLan`. The
//! daemon has real-time priority and locked memory, so that it is measured at its best.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use tempfile::TempDir;

use crate::client_lan::{SERVICE_ADDRESS, SERVICE_INTERFACE};
use crate::error::{Result, RigError};
use crate::limits::TUN_INTERFACE;
use crate::net::{LinkRule, VirtualNetwork};
use crate::tierce::MEMBER_NAMES;
use crate::{ChildProcess, Machine, Programs, create_temp_dir};

const KEEPALIVED_PATH: &str = "/usr/sbin/keepalived";
/// The master-down interval is 3 + (256 − priority) / 256 advertisement intervals (RFC 5798). This
/// priority makes it 10/3.
const VRRP_PRIORITY: u8 = 171;

/// Dropping the pair kills its processes and removes its files.
#[derive(Debug)]
pub struct KeepalivedPair {
    daemons: [Option<ChildProcess>; 2],
    machines: [Machine; 2],
    net: VirtualNetwork,
    dir: TempDir,
    master_down_interval: Duration,
}

impl KeepalivedPair {
    /// Starts no daemon: attach a `ClientLan`, then call `power_on`. `master_down_interval` must be
    /// a multiple of 100 ms, because VRRP counts in centiseconds.
    pub fn new(master_down_interval: Duration, rule: &LinkRule, seed: u64) -> Result<Self> {
        if !Path::new(KEEPALIVED_PATH).exists() {
            let remedy = "apt-get install keepalived".to_owned();
            return Err(RigError::ProgramMissing { path: KEEPALIVED_PATH.into(), remedy });
        }
        let tool = Programs::locate()?.rig_tool_path()?;
        let net = VirtualNetwork::new(2, rule, seed)?;
        let [a, b] = [0, 1].map(|n| Machine::new(MEMBER_NAMES[n], &tool, net.namespace(n)));
        let dir = create_temp_dir("keepalived-")?;
        Ok(Self { daemons: [None, None], machines: [a?, b?], net, dir, master_down_interval })
    }

    pub fn net(&self) -> &VirtualNetwork {
        &self.net
    }

    pub fn log_path(&self, site: usize) -> PathBuf {
        self.dir.path().join(format!("{}.log", MEMBER_NAMES[site]))
    }

    pub fn power_on(&mut self, site: usize) -> Result<()> {
        let log = self.log_path(site);
        let config = log.with_extension("conf");
        fs::write(&config, self.render_config(site))
            .map_err(RigError::io("writing keepalived's configuration"))?;
        self.machines[site].power_on()?;
        self.net.end_isolation(site);
        let mut command = Command::new(KEEPALIVED_PATH);
        command.args(["--dont-fork", "--log-console", "--no-syslog", "--vrrp", "-f"]).arg(config);
        self.daemons[site] =
            Some(self.machines[site].start_process("keepalived", command, &log)?);
        Ok(())
    }

    /// Isolates the site first, so that its dying processes cannot send anything.
    pub fn power_off(&mut self, site: usize) {
        self.net.isolate(site);
        self.machines[site].power_off();
        self.daemons[site] = None;
    }

    /// Lists the states that the site has entered, oldest first: true for master.
    pub fn state_changes(&self, site: usize) -> Vec<bool> {
        let log = fs::read_to_string(self.log_path(site)).unwrap_or_default();
        log.split("Entering ").skip(1).map(|state| state.starts_with("MASTER")).collect()
    }

    fn render_config(&self, site: usize) -> String {
        let [local, peer] = [site, 1 - site].map(VirtualNetwork::address);
        let interval = self.master_down_interval.as_secs_f64() * 0.3;
        let service = SERVICE_ADDRESS.ip();
        format!(
            "global_defs {{
                vrrp_version 3
                vrrp_rt_priority 30
                vrrp_no_swap
            }}
            vrrp_instance web {{
                state BACKUP
                nopreempt
                interface {TUN_INTERFACE}
                virtual_router_id 1
                priority {VRRP_PRIORITY}
                advert_int {interval:.2}
                unicast_src_ip {local}
                unicast_peer {{
                    {peer}
                }}
                virtual_ipaddress {{
                    {service}/32 dev {SERVICE_INTERFACE}
                }}
            }}\n"
        )
    }
}
