//! Operations on the local CTDB instance that the agent's actions and the keeper share.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::ifaddrs::getifaddrs;
use nix::sys::socket::SockaddrStorage;
use tierce_gate::vip::VipManager;
use tierce_gate::{Deadline, Gate, IntentStore};
use tierce_lock::wire::{self, CTDB_HELPER_NAME, LockName, LockStatus};
use tokio::time::{Instant, sleep};

use super::client::LockClient;
use super::config;
use super::process_set::ProcessSet;
use crate::call::{ActionError, AgentCall, OcfCode, Result};
use crate::files;
use crate::limits::{CTDB_MIN_DEAD_TIME, KEEPER_REQUEST_TIMEOUT, STATE_POLL_INTERVAL};

pub(super) fn boottime_now() -> Duration {
    Duration::from_nanos(Deadline::after(Duration::ZERO).0)
}

pub(super) fn find_program_in_path(name: &str) -> Result<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let found = std::env::split_paths(&path)
        .map(|dir| dir.join(name))
        .find(|candidate| candidate.is_file());
    found.ok_or_else(|| {
        ActionError::new(OcfCode::NotInstalled, format!("{name} is missing; install it"))
    })
}

pub(super) struct CtdbInstance {
    pub(super) lock_name: LockName,
    pub(super) config_dir: PathBuf,
    pub(super) ctdbd_socket_path: PathBuf,
    pub(super) smb_conf: PathBuf,
    pub(super) configured_dead_time: Option<Duration>,
}

impl CtdbInstance {
    pub(super) fn process_set(&self) -> Result<ProcessSet> {
        ProcessSet::for_resource(&self.lock_name.to_string())
    }

    pub(super) async fn connect_lock_client(&self) -> Result<LockClient> {
        let control = std::env::var_os("TIERCE_SITE_SOCKET").ok_or_else(|| {
            ActionError::new(
                OcfCode::NotInstalled,
                "this agent runs only on the nodes of a Tierce site",
            )
        })?;
        let path = wire::lock_socket_path(Path::new(&control));
        LockClient::connect(&path).await.map_err(|error| {
            let path = path.display();
            ActionError::generic(format!(
                "the node serves no locks: {path}: {error}; restart the node"
            ))
        })
    }

    pub(super) async fn query_lock_status(&self) -> Result<LockStatus> {
        Ok(self.connect_lock_client().await?.query_lock_status(&self.lock_name, None).await?)
    }

    /// Returns the configured dead time, or the minimum if none is configured. The minimum is at
    /// least twice the ring's token timeout, because the ring must free a dead leader's cluster
    /// lock well within the dead time. Otherwise the other nodes would shut down their daemons too.
    pub(super) async fn effective_dead_time(&self) -> Result<Duration> {
        let ring = (self.query_lock_status().await?.token_timeout * 2).as_millis().div_ceil(1000);
        let min = Duration::from_secs(ring as u64).max(CTDB_MIN_DEAD_TIME);
        match self.configured_dead_time {
            Some(time) if time < min => Err(ActionError::not_configured(format!(
                "dead_time is less than twice the ring's token timeout; set {min:?} or more"
            ))),
            time => Ok(time.unwrap_or(min)),
        }
    }

    pub(super) fn write_lock_and_timeout_settings(&self, dead_time: Duration) -> Result<()> {
        let cluster = [
            // `env` finds the helper in `PATH`, because CTDB requires the same setting on all
            // nodes, while the helper's directory may differ between them.
            format!("\tcluster lock = !/usr/bin/env {CTDB_HELPER_NAME} {}", self.lock_name),
            format!("\tleader timeout = {}", dead_time.as_secs() + 1),
        ];
        config::upsert_settings_in_file(
            &self.config_dir.join("ctdb.conf"),
            Some("[cluster]"),
            &cluster,
        )?;
        let tunables = [
            "KeepaliveInterval=1".to_owned(),
            format!("KeepaliveLimit={}", dead_time.as_secs()),
            "RerecoveryTimeout=0".to_owned(),
        ];
        config::upsert_settings_in_file(&self.config_dir.join("ctdb.tunables"), None, &tunables)
    }

    pub(super) fn read_public_addresses(&self) -> Result<Vec<IpAddr>> {
        config::read_public_addresses(&self.config_dir)
    }

    /// Installs the gate under a file lock, because the installation takes several steps that must
    /// not interleave with those of another agent.
    pub(super) async fn install_gate(&self, call: &AgentCall) -> Result<Gate> {
        let path = call.state_dir.join("tierce-gate.lock");
        let lock = files::wait_for_lock(&path, Instant::now() + KEEPER_REQUEST_TIMEOUT).await?;
        let _lock =
            lock.ok_or_else(|| ActionError::generic("another process holds the gate lock"))?;
        Ok(Gate::install_with_intents(IntentStore::new(&call.state_dir))?)
    }

    /// Puts each address in `new` behind the gate, and appends it to `pool`. The pool is saved in a
    /// state file, so that the stop action knows which addresses to remove.
    pub(super) fn put_addresses_behind_gate(
        call: &AgentCall,
        gate: &mut Gate,
        pool: &mut Vec<IpAddr>,
        new: Vec<IpAddr>,
    ) -> Result<()> {
        for address in new {
            if !pool.contains(&address) {
                gate.guard_address(address)?;
                pool.push(address);
                let lines: Vec<String> = pool.iter().map(ToString::to_string).collect();
                files::write_state_file(&call.state_file_path("pool"), &lines.join("\n"))?;
            }
        }
        Ok(())
    }

    /// Kills this instance's processes, and removes from the interfaces the addresses in `pool` and
    /// in the `pool` state file. Repeats until nothing is left, and fails if `deadline` passes
    /// first.
    pub(super) async fn kill_daemons_and_remove_addresses(
        &self,
        call: &AgentCall,
        mut pool: Vec<IpAddr>,
        deadline: Instant,
    ) -> Result<()> {
        let mut processes = self.process_set()?;
        pool.extend(config::read_address_file(&call.state_file_path("pool"))?);
        loop {
            let leftover = match (processes.kill_all()?, remove_addresses(&pool)?) {
                (None, None) => return files::remove_if_exists(&call.state_file_path("pool")),
                (Some(pid), _) => format!("process {pid} does not end"),
                (_, Some(address)) => format!("{address} cannot be removed"),
            };
            if Instant::now() >= deadline {
                return Err(ActionError::generic(format!(
                    "{leftover}; this node has to be fenced"
                )));
            }
            sleep(STATE_POLL_INTERVAL).await;
        }
    }
}

pub(super) struct AssignedAddress {
    pub(super) interface: String,
    pub(super) address: IpAddr,
    prefix_len: u8,
}

pub(super) fn find_assigned_addresses(pool: &[IpAddr]) -> Result<Vec<AssignedAddress>> {
    let ip = |address: Option<SockaddrStorage>| {
        let v4 = address?.as_sockaddr_in().map(|addr| IpAddr::V4(addr.ip()));
        v4.or(address?.as_sockaddr_in6().map(|addr| IpAddr::V6(addr.ip())))
    };
    let mut found = Vec::new();
    for entry in getifaddrs().map_err(std::io::Error::from)? {
        let Some(address) = ip(entry.address).filter(|addr| pool.contains(addr)) else { continue };
        let prefix = ip(entry.netmask).map_or(0, |mask| match mask {
            IpAddr::V4(mask) => mask.to_bits().count_ones(),
            IpAddr::V6(mask) => mask.to_bits().count_ones(),
        });
        found.push(AssignedAddress {
            interface: entry.interface_name,
            address,
            prefix_len: prefix as u8,
        });
    }
    Ok(found)
}

/// Removes the addresses in `pool` from all interfaces. Returns one of the removed addresses, or
/// `None` if none was assigned.
fn remove_addresses(pool: &[IpAddr]) -> Result<Option<IpAddr>> {
    let mut found = None;
    for AssignedAddress { interface, address, prefix_len } in find_assigned_addresses(pool)? {
        let mut vip = VipManager::open()?;
        let link = vip.find_link(&interface)?;
        vip.delete_address(link, address, prefix_len)?;
        found = Some(address);
    }
    Ok(found)
}
