//! A node whose power a real BMC controls, and fencers for it.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tierce_fencing::{Device, Fencer, Level, Settings, Target, World};
use tierce_rig::bmc::{Bmc, USER};
pub use tierce_rig::may_run;
use tierce_rig::net::Namespace;
use tierce_rig::{Machine, Programs};

pub const PASSWORD: &str = USER.1;
pub const SOON: Duration = Duration::from_secs(20);

/// Whether IPMI can be tried.
pub fn may_run_ipmi() -> bool {
    may_run(&["/usr/bin/ipmi_sim", "/usr/bin/ipmitool", "/usr/sbin/fence_ipmilan"])
}

/// The management network: everything of a test talks in it, and nothing from outside.
pub fn network() -> Arc<Namespace> {
    Arc::new(Namespace::new().unwrap())
}

/// Runs a test inside the management network.
pub fn inside<T: Send>(network: &Namespace, test: impl Future<Output = T> + Send) -> T {
    let run = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(test)
    };
    network.with(run).unwrap()
}

/// A node that works, and its BMC at the usual port of the network's loopback.
pub struct Node {
    pub name: String,
    pub bmc: Bmc,
}

impl Node {
    pub fn new(name: &str, network: &Arc<Namespace>) -> Self {
        let tool = Programs::folder().unwrap().path("tierce-rig-tool").unwrap();
        let own = Arc::new(Namespace::new().unwrap());
        let machine = Machine::new(name, &tool, &own).unwrap();
        let at = SocketAddrV4::new(Ipv4Addr::LOCALHOST, 623);
        let bmc = Bmc::new(machine, network, at, work).unwrap();
        Self { name: name.to_owned(), bmc }
    }

    pub fn is_on(&self) -> bool {
        self.bmc.machine().is_on()
    }

    /// Processes that work on the machine.
    pub fn working(&self) -> usize {
        self.bmc.machine().processes().len()
    }

    /// `fence_ipmilan` for this node, changed by more parameters.
    pub fn ipmilan(&self, name: &str, more: &[(&str, &str)]) -> Device {
        let mut parameters = vec![
            ("ip", "127.0.0.1"),
            ("username", USER.0),
            ("password", PASSWORD),
            ("lanplus", "1"),
            ("cipher", "3"),
            ("pcmk_host_list", self.name.as_str()),
        ];
        parameters.extend(more);
        Device::new(name, "stonith:fence_ipmilan", parameters).unwrap()
    }
}

/// Something that goes on working in ways that a polite end would not reach.
fn work(machine: &Machine) {
    let mut work = Command::new("sh");
    work.args(["-c", "trap '' TERM HUP; setsid sleep 600 & while :; do sleep 0.05; done"]);
    let work = machine.start("work", work, Path::new("/dev/null")).unwrap();
    // The machine's power ends it.
    std::mem::forget(work);
}

pub fn fencer(devices: Vec<Device>, levels: Vec<Level>) -> Fencer {
    fencer_in(World::Live, devices, levels)
}

pub fn fencer_in(world: World, devices: Vec<Device>, levels: Vec<Level>) -> Fencer {
    let settings = Settings { node: "here".to_owned(), world, ..Settings::default() };
    Fencer::new(settings, devices, levels).unwrap()
}

pub fn level(node: &str, index: u8, devices: &[&str]) -> Level {
    let devices = devices.iter().map(|d| (*d).to_owned()).collect();
    Level { target: Target::Node(node.to_owned()), index, devices }
}

/// Time that something took, with its result.
pub async fn timed<T>(what: impl Future<Output = T>) -> (Duration, T) {
    let begun = Instant::now();
    let result = what.await;
    (begun.elapsed(), result)
}
