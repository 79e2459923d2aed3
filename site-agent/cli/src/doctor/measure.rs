//! Collects the facts for `tierce doctor`, without evaluating them.

use std::io::Write as _;
use std::net::ToSocketAddrs as _;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::Value;
use tierce_config::Config;
use tierce_fencing::{Fencer, FencerSettings};
use tierce_remedy::remedy;
use tierce_sys::process::ProgramRunner;

use crate::codes;
use crate::failure::Failure;

/// Enough to catch the outliers of a shared disk, and done within a second on most disks.
const SAMPLE_WRITE_COUNT: usize = 50;
/// The size of a typical journal write.
const SAMPLE_WRITE_BYTES: usize = 4_096;

/// Times synced writes to a temporary file in `data_dir`. The result is sorted in ascending order.
pub(super) fn measure_write_latencies(data_dir: &Path) -> std::io::Result<Vec<Duration>> {
    let mut file = tempfile::tempfile_in(data_dir)?;
    let mut latencies = Vec::with_capacity(SAMPLE_WRITE_COUNT);
    for _ in 0..SAMPLE_WRITE_COUNT {
        let started_at = Instant::now();
        file.write_all(&[0; SAMPLE_WRITE_BYTES])?;
        file.sync_data()?;
        latencies.push(started_at.elapsed());
    }
    latencies.sort();
    Ok(latencies)
}

/// The start of the kernel's route to another member.
pub(super) struct FirstHop {
    pub(super) member: String,
    /// For example `eth0 via 10.0.0.1`, or just `eth0` if the route has no gateway.
    pub(super) interface_and_gateway: String,
}

/// Runs `ip route get` for each other member. Members without an address or route are omitted.
pub(super) fn look_up_first_hops(config: &Config) -> Vec<FirstHop> {
    let others = config.members.iter().filter(|m| m.name != config.site);
    let first_hop = |addresses: &[String]| {
        let address = addresses.iter().find_map(|a| a.to_socket_addrs().ok()?.next())?.ip();
        let mut ip = Command::new("ip");
        ip.args(["-j", "route", "get", &address.to_string()]);
        let output = ProgramRunner::foreground(tierce_output::limits::DEFAULT_IDLE_TIMEOUT)
            .blocking_output(&mut ip);
        let routes: Value = serde_json::from_slice(&output.ok()?.stdout).ok()?;
        let interface = routes[0]["dev"].as_str()?;
        Some(match routes[0]["gateway"].as_str() {
            Some(gateway) => format!("{interface} via {gateway}"),
            None => interface.to_owned(),
        })
    };
    others
        .filter_map(|m| {
            Some(FirstHop {
                member: m.name.clone(),
                interface_and_gateway: first_hop(&m.addresses)?,
            })
        })
        .collect()
}

#[derive(Debug, thiserror::Error)]
pub(super) enum FenceDeviceError {
    #[error(transparent)]
    Setup(#[from] tierce_fencing::FencingError),
    #[error("{0}")]
    Monitor(tierce_fencing::Failure),
}

/// The outcome of a fence device's `monitor` action.
pub(super) struct FenceMonitorResult {
    pub(super) site: String,
    pub(super) device: String,
    pub(super) result: Result<(), FenceDeviceError>,
}

/// Runs the `monitor` action of each fence device in agent.toml. These devices fence other sites;
/// the `nodes` module checks those of this site's own nodes.
pub(super) fn monitor_fence_devices(config: &Config) -> Result<Vec<FenceMonitorResult>, Failure> {
    if config.fences.is_empty() {
        return Ok(Vec::new());
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|e| {
        let message = format!("no runtime: {e}");
        Failure::new(
            codes::ERROR,
            message,
            "fence devices were not checked",
            remedy!("ulimit -a"),
            remedy!("try again"),
        )
    })?;
    Ok(runtime.block_on(async {
        let mut results = Vec::new();
        for fence in &config.fences {
            let site = &fence.site;
            let setup = fence.build_devices_and_levels().and_then(|(devices, levels)| {
                let names: Vec<_> = devices.iter().map(|d| d.name().to_owned()).collect();
                let settings =
                    FencerSettings { local_node: config.site.clone(), ..FencerSettings::default() };
                Ok((names, Fencer::new(settings, devices, levels)?))
            });
            match setup {
                Ok((names, fencer)) => {
                    for name in names {
                        let result = match fencer.monitor_device(&name).await {
                            Ok(Ok(())) => Ok(()),
                            Ok(Err(failure)) => Err(FenceDeviceError::Monitor(failure)),
                            Err(e) => Err(e.into()),
                        };
                        results.push(FenceMonitorResult {
                            site: site.clone(),
                            device: name,
                            result,
                        });
                    }
                }
                Err(e) => results.push(FenceMonitorResult {
                    site: site.clone(),
                    device: "a device".to_owned(),
                    result: Err(e.into()),
                }),
            }
        }
        results
    }))
}
