//! One CTDB on this node: what the agent's actions and its keeper both do with it.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::ifaddrs::getifaddrs;
use nix::sys::socket::SockaddrStorage;
use tierce_gate::vip::Vip;
use tierce_gate::{Deadline, Gate, Intents};
use tierce_lock::wire::{self, HELPER, Name, Standing};
use tokio::time::{Instant, sleep};

use super::client::Node;
use super::config;
use super::family::Family;
use crate::call::{Call, Code, Failure, Result};
use crate::files;
use crate::limits::{LOOK, MIN_DEAD_TIME, ONE_QUESTION};

/// The time on `CLOCK_BOOTTIME`.
pub(super) fn now() -> Duration {
    Duration::from_nanos(Deadline::after(Duration::ZERO).0)
}

/// Finds a program in `PATH`.
pub(super) fn program(name: &str) -> Result<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let found = std::env::split_paths(&path).map(|dir| dir.join(name)).find(|it| it.is_file());
    found.ok_or_else(|| Failure::new(Code::NotInstalled, format!("{name} is missing; install it")))
}

/// The settings of one resource.
pub(super) struct Instance {
    pub(super) name: Name,
    pub(super) config_dir: PathBuf,
    pub(super) socket: PathBuf,
    pub(super) smb_conf: PathBuf,
    pub(super) dead_time: Option<Duration>,
}

impl Instance {
    pub(super) fn family(&self) -> Result<Family> {
        Family::of(&self.name.to_string())
    }

    pub(super) async fn node(&self) -> Result<Node> {
        let control = std::env::var_os("TIERCE_SITE_SOCKET").ok_or_else(|| {
            Failure::new(Code::NotInstalled, "this agent runs only on the nodes of a Tierce site")
        })?;
        let path = wire::socket(Path::new(&control));
        Node::connect(&path).await.map_err(|error| {
            let path = path.display();
            Failure::error(format!("the node serves no locks: {path}: {error}; restart the node"))
        })
    }

    pub(super) async fn standing(&self) -> Result<Standing> {
        Ok(self.node().await?.look(&self.name, None).await?)
    }

    /// The ring must replace a dead leader well within this time, or its followers end too.
    pub(super) async fn dead_time(&self) -> Result<Duration> {
        let ring = (self.standing().await?.token * 2).as_millis().div_ceil(1000);
        let least = Duration::from_secs(ring as u64).max(MIN_DEAD_TIME);
        match self.dead_time {
            Some(time) if time < least => Err(Failure::config(format!(
                "dead_time is less than twice the ring's token timeout; set {least:?} or more"
            ))),
            time => Ok(time.unwrap_or(least)),
        }
    }

    pub(super) fn configure(&self, dead: Duration) -> Result<()> {
        let cluster = [
            // CTDB wants the same text on all nodes, but their folders may differ.
            format!("\tcluster lock = !/usr/bin/env {HELPER} {}", self.name),
            format!("\tleader timeout = {}", dead.as_secs() + 1),
        ];
        config::set(&self.config_dir.join("ctdb.conf"), Some("[cluster]"), &cluster)?;
        let tunables = [
            "KeepaliveInterval=1".to_owned(),
            format!("KeepaliveLimit={}", dead.as_secs()),
            "RerecoveryTimeout=0".to_owned(),
        ];
        config::set(&self.config_dir.join("ctdb.tunables"), None, &tunables)
    }

    pub(super) fn pool(&self) -> Result<Vec<IpAddr>> {
        config::pool(&self.config_dir)
    }

    /// Sets the gate up. One process does so at a time, because it takes several steps.
    pub(super) async fn gate(&self, call: &Call) -> Result<Gate> {
        let path = call.dir.join("tierce-gate.lock");
        let lock = files::lock(&path, Instant::now() + ONE_QUESTION).await?;
        let _lock = lock.ok_or_else(|| Failure::error("another process works on the gate"))?;
        Ok(Gate::open_recorded(Intents::new(&call.dir))?)
    }

    /// Puts new public addresses under the gate and into `pool`, and notes them for the stop.
    pub(super) fn cover(
        call: &Call,
        gate: &mut Gate,
        pool: &mut Vec<IpAddr>,
        new: Vec<IpAddr>,
    ) -> Result<()> {
        for address in new {
            if !pool.contains(&address) {
                gate.protect(address)?;
                pool.push(address);
                let lines: Vec<String> = pool.iter().map(ToString::to_string).collect();
                files::write(&call.file("pool"), &lines.join("\n"))?;
            }
        }
        Ok(())
    }

    /// Kills the processes, removes the noted addresses and `pool`, and verifies both.
    pub(super) async fn end(&self, call: &Call, mut pool: Vec<IpAddr>, by: Instant) -> Result<()> {
        let mut family = self.family()?;
        pool.extend(config::addresses(&call.file("pool"))?);
        loop {
            let left = match (family.kill()?, remove(&pool)?) {
                (None, None) => return files::remove(&call.file("pool")),
                (Some(pid), _) => format!("process {pid} does not end"),
                (_, Some(address)) => format!("{address} cannot be removed"),
            };
            if Instant::now() >= by {
                return Err(Failure::error(format!("{left}; this node has to be fenced")));
            }
            sleep(LOOK).await;
        }
    }
}

/// Interface, address and prefix length of each of these addresses that this node has.
pub(super) fn assigned(pool: &[IpAddr]) -> Result<Vec<(String, IpAddr, u8)>> {
    let ip = |address: Option<SockaddrStorage>| {
        let v4 = address?.as_sockaddr_in().map(|it| IpAddr::V4(it.ip()));
        v4.or(address?.as_sockaddr_in6().map(|it| IpAddr::V6(it.ip())))
    };
    let mut found = Vec::new();
    for one in getifaddrs().map_err(std::io::Error::from)? {
        let Some(address) = ip(one.address).filter(|it| pool.contains(it)) else { continue };
        let prefix = ip(one.netmask).map_or(0, |mask| match mask {
            IpAddr::V4(mask) => mask.to_bits().count_ones(),
            IpAddr::V6(mask) => mask.to_bits().count_ones(),
        });
        found.push((one.interface_name, address, prefix as u8));
    }
    Ok(found)
}

/// Removes these addresses from all interfaces, and returns one that was still there.
fn remove(pool: &[IpAddr]) -> Result<Option<IpAddr>> {
    let mut found = None;
    for (interface, address, prefix) in assigned(pool)? {
        let mut vip = Vip::open()?;
        let link = vip.link(&interface)?;
        vip.delete(link, address, prefix)?;
        found = Some(address);
    }
    Ok(found)
}
