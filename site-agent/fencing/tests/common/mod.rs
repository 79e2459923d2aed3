//! Test fixtures: a machine whose power is controlled by OpenIPMI's BMC simulator, and fencers for
//! it.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tierce_fencing::{Device, Fencer, FencerSettings, FencingLevel, IoMode, LevelTarget};
use tierce_rig::bmc::{Bmc, IPMI_CREDENTIALS};
pub use tierce_rig::has_root_and_programs;
use tierce_rig::net::Namespace;
use tierce_rig::{Machine, Programs};

pub const BMC_PASSWORD: &str = IPMI_CREDENTIALS.1;
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(20);

pub fn has_ipmi_prerequisites() -> bool {
    has_root_and_programs(&["/usr/bin/ipmi_sim", "/usr/bin/ipmitool", "/usr/sbin/fence_ipmilan"])
}

/// Creates a new network namespace, so that parallel tests can each run a BMC on the same address
/// and port.
pub fn new_management_network() -> Arc<Namespace> {
    Arc::new(Namespace::new().unwrap())
}

pub fn block_on_in_namespace<T: Send>(
    network: &Namespace,
    test: impl Future<Output = T> + Send,
) -> T {
    let run = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(test)
    };
    network.run_inside(run).unwrap()
}

/// A machine with a running workload. Its BMC listens on 127.0.0.1:623 in the management network.
pub struct BmcNode {
    pub name: String,
    pub bmc: Bmc,
}

impl BmcNode {
    pub fn new(name: &str, network: &Arc<Namespace>) -> Self {
        let tool = Programs::locate().unwrap().path("tierce-rig-tool").unwrap();
        let namespace = Arc::new(Namespace::new().unwrap());
        let machine = Machine::new(name, &tool, &namespace).unwrap();
        let address = SocketAddrV4::new(Ipv4Addr::LOCALHOST, 623);
        let bmc = Bmc::new(machine, network, address, start_workload).unwrap();
        Self { name: name.to_owned(), bmc }
    }

    pub fn is_on(&self) -> bool {
        self.bmc.lock_machine().is_on()
    }

    pub fn process_count(&self) -> usize {
        self.bmc.lock_machine().processes().len()
    }

    /// `overrides` adds or replaces parameters.
    pub fn ipmilan_device(&self, name: &str, overrides: &[(&str, &str)]) -> Device {
        let mut parameters = vec![
            ("ip", "127.0.0.1"),
            ("username", IPMI_CREDENTIALS.0),
            ("password", BMC_PASSWORD),
            ("lanplus", "1"),
            ("cipher", "3"),
            ("pcmk_host_list", self.name.as_str()),
        ];
        parameters.extend(overrides);
        Device::new(name, "stonith:fence_ipmilan", parameters).unwrap()
    }
}

/// The workload ignores SIGTERM and detaches a child, so that only a real power-off ends all of its
/// processes.
fn start_workload(machine: &Machine) {
    let mut workload = Command::new("sh");
    workload.args(["-c", "trap '' TERM HUP; setsid sleep 600 & while :; do sleep 0.05; done"]);
    let workload = machine.start_process("work", workload, Path::new("/dev/null")).unwrap();
    // Leak the handle: the workload must run until the machine is powered off.
    std::mem::forget(workload);
}

pub fn live_fencer(devices: Vec<Device>, levels: Vec<FencingLevel>) -> Fencer {
    fencer_with_io_mode(IoMode::Live, devices, levels)
}

pub fn fencer_with_io_mode(
    io_mode: IoMode,
    devices: Vec<Device>,
    levels: Vec<FencingLevel>,
) -> Fencer {
    let settings =
        FencerSettings { local_node: "here".to_owned(), io_mode, ..FencerSettings::default() };
    Fencer::new(settings, devices, levels).unwrap()
}

pub fn fencing_level_for_node(node: &str, index: u8, devices: &[&str]) -> FencingLevel {
    let devices = devices.iter().map(|d| (*d).to_owned()).collect();
    FencingLevel { target: LevelTarget::Node(node.to_owned()), index, devices }
}

pub async fn timed<T>(future: impl Future<Output = T>) -> (Duration, T) {
    let started_at = Instant::now();
    let result = future.await;
    (started_at.elapsed(), result)
}
